//! Rule `check-owner-after-lookup`: a table is dropped while a worker of its master stalls in the middle of a batch.
//!
//! A simulated process never stops while it handles an input, so these scenarios play the worker.

use std::cell::RefCell;
use std::time::Duration;

use ramkeep_master::store::{DataSession, MasterLease, WallClock};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::coordinator::{Answer, Request};
use ramkeep_wire::data::{
    self, Attributes, Item, Op, RejectRules, ResponseItem, ScanCursor, Status,
};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{ClientLease, KeyHash, Party, RpcId, Spot, WallTime};

use super::Played;
use super::stage::{ScenarioStage, ensure};
use crate::trace::Lines;

const KEYS: usize = 100;

/// *The worker has checked that it owns the table. The table is dropped and swept. The worker then
/// finds no object.*
pub(super) fn safety_a_read_that_races_a_drop_calls_nothing_absent(lines: Lines) -> Played {
    let mut stage = filled(lines)?;
    let keys = keys();
    let reads: Vec<_> = keys.iter().map(|key| (key.as_bytes(), &[][..])).collect();
    let answers = work(&mut stage, Op::Read, &reads, drop_and_sweep)?;
    let statuses: Vec<_> = answers.into_iter().map(|(status, _)| status).collect();
    let mut expected = vec![Status::WrongServer; KEYS];
    expected[0] = Status::Ok;
    ensure(statuses == expected, &format!("the reads after the stall were answered {statuses:?}"))
}

/// *The same in the last step of a page, which then lacks objects.*
pub(super) fn safety_a_scan_that_races_a_drop_leaves_nothing_out(lines: Lines) -> Played {
    let mut stage = filled(lines)?;
    let mut cursor = Vec::new();
    ScanCursor {
        hashes: vec![KeyHash(0)..=KeyHash(u64::MAX)],
        // One step is enough for the rest of the table.
        at: Spot(u64::MAX - u64::MAX / 8),
        after: b"",
    }
    .write(&mut cursor);
    let scan = [(&[][..], &cursor[..])];
    let whole = work(&mut stage, Op::Scan, &scan, |_| Ok(()))?;
    ensure(matches!(whole[..], [(Status::Ok, _)]), "a page is shown")?;
    let raced = work(&mut stage, Op::Scan, &scan, drop_and_sweep)?;
    ensure(
        raced == [(Status::WrongServer, 0)],
        &format!("the page {whole:?} was answered {raced:?} after the stall"),
    )
}

fn keys() -> Vec<String> {
    (0..KEYS).map(|number| format!("k{number}")).collect()
}

/// A cluster whose objects have deadlines, so that a lookup reads the wall clock.
fn filled(lines: Lines) -> Result<ScenarioStage, String> {
    let mut stage = ScenarioStage::new(3, lines)?;
    let keys = keys();
    let writes: Vec<_> = keys.iter().map(|key| (key.as_bytes(), &b"v"[..])).collect();
    work(&mut stage, Op::Write, &writes, |_| Ok(()))?;
    stage.write("last", "durable after all others")?;
    ensure(objects(&stage) == KEYS as u64 + 1, "all is written")?;
    Ok(stage)
}

fn objects(stage: &ScenarioStage) -> u64 {
    let master = stage.world.master(stage.master);
    master.map_or(0, |master| master.stats().objects)
}

fn drop_and_sweep(stage: &mut ScenarioStage) -> Played {
    let state = stage.state()?;
    let record = state.tables().by_id(stage.table()).ok_or("no table")?;
    let name = record.table.name.clone();
    let dropped = stage.ask(Request::DropTable { name, once: None })?;
    ensure(dropped == Answer::Dropped, "the table is dropped")?;
    stage.until("the table is swept", |stage| objects(stage) == 0)
}

/// Runs one envelope of (key, value) items on the master. The worker stalls when it first reads the
/// wall clock, and `meanwhile` happens. Returns the status and value length of each answer that
/// need not wait.
fn work(
    stage: &mut ScenarioStage,
    op: Op,
    items: &[(&[u8], &[u8])],
    meanwhile: fn(&mut ScenarioStage) -> Played,
) -> Result<Vec<(Status, usize)>, String> {
    let request = request(stage, op, items);
    let master = stage.world.server(stage.master);
    let master = master.and_then(|node| node.core.master().cloned());
    let master = master.ok_or("no master")?;
    let now = stage.world.with_server(stage.master, |_, context| context.wall());
    let now: WallTime = now.ok_or("no master")?;
    let stall = RefCell::new((stage, None));
    let wall = || {
        let (stage, played) = &mut *stall.borrow_mut();
        played.get_or_insert_with(|| meanwhile(stage));
        now
    };

    let mut session = DataSession::new(None);
    let mut out = Vec::new();
    let mut batch = session.begin(master.store(), WallClock(&wall), &mut out);
    let header = Header::new(Kind::DataRequest, 1, Party::NONE, Party::NONE);
    let done = batch.run_envelope(&header, &request);
    done.map_err(|error| error.to_string())?;
    batch.end(|| MasterLease::Held);
    stall.into_inner().1.ok_or("the worker never stalled")??;

    let mut rest = &out[..];
    let mut answers = Vec::new();
    while let Ok(Some((reply, len))) = envelope::parse(rest) {
        let mut reader = Reader(reply.payload);
        while let Ok(Some(item)) = ResponseItem::read(&mut reader) {
            answers.push((item.status, item.value.len()));
        }
        rest = &rest[len..];
    }
    Ok(answers)
}

fn request(stage: &ScenarioStage, op: Op, items: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut request = Vec::new();
    let start = data::begin_request(&mut request, ClientLease::NONE, RpcId(0));
    let attributes =
        Attributes { ttl: (op == Op::Write).then_some(Duration::from_secs(3_600)), counter: false };
    for (id, &(key, value)) in (0..).zip(items) {
        Item {
            op,
            id,
            table: stage.table(),
            rpc: RpcId(0),
            rules: RejectRules::default(),
            key,
            value,
            attributes,
        }
        .write(&mut request);
    }
    data::set_count(&mut request, start, items.len() as u32);
    request
}
