//! A page of a frame fails after any read of any reader. That costs a repair, and changes no answer
//! (rule `copy-then-verify`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ramkeep_master::core::{Master, MasterConfig};
use ramkeep_master::mutants;
use ramkeep_master::store::{FollowedLog, Follower, ReplayError, StandbyStep, Store};
use ramkeep_wire::access::Access;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::data::{Op, RangeHeader, RejectRules, SortedObject, Status};
use ramkeep_wire::eviction::EvictionPolicy;
use ramkeep_wire::moves::{Move, MoveStage};
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::transaction::{Change, Decision, Shrinks};
use ramkeep_wire::{
    Ballot, ClientId, KeyHash, Micros, MoveId, ServerId, Spot, Version, WallTime, postcards,
};

use super::master;
use crate::rig::{
    Ask, Connection, CrashedLog, MASTER, PageFault, Reply, TABLE, after_every_read, ask, call,
    caller, empty, make_durable, master_config, plain, recovered, send_list, value_of, whole,
};
use crate::store::calls::ONE;
use crate::store::one_phase::{encoded, write};
use crate::store::ranges::{definitions, index, request};
use crate::store::scan::{EVERYTHING, cursor, read_page};
use crate::store::transactions::{decide, locks, participant, prepare_item};

planted::caught! {
    mutants::ADOPTED_READ_AGAIN => a_read_outlasts_a_failed_page,
    mutants::ADOPTED_READ_AGAIN => a_scan_outlasts_a_failed_page,
    mutants::ADOPTED_READ_AGAIN => a_range_outlasts_a_failed_page,
    mutants::ADOPTED_READ_AGAIN => a_move_outlasts_a_failed_page,
    mutants::ADOPTED_READ_AGAIN => changes_outlast_a_failed_page,
    mutants::ADOPTED_READ_AGAIN => transactions_outlast_a_failed_page,
    mutants::ADOPTED_READ_AGAIN => the_copying_outlasts_a_failed_page,
    mutants::ADOPTED_READ_AGAIN => a_follower_and_its_takeover_fail_or_outlast_a_failed_page,
}

const KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"count", b"gone", b"new"];
/// More attempts than any operation here needs.
const MAX_ATTEMPTS: usize = 200;
const TTL: Duration = Duration::from_micros(100);

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

/// A value with an indexed field, which spans several small pages.
fn value(n: u32) -> Vec<u8> {
    format!(r#"{{"filler":"{}","n":{n}}}"#, "x".repeat(80)).into_bytes()
}

/// A master whose first segment has an older `a` and the removed `gone`. `c` has a deadline.
fn filled() -> Store {
    let master = master();
    plain(&master, Op::Write, b"a", &value(9));
    plain(&master, Op::Write, b"gone", &value(9));
    close_head(&master);
    plain(&master, Op::Write, b"a", &value(1));
    plain(&master, Op::Write, b"b", &value(2));
    let mut client = Connection::default();
    client.gives.ttl = Some(TTL);
    call(&master, &mut client, ask(Op::Write, b"c", &value(3)));
    plain(&master, Op::Increment, b"count", ONE);
    plain(&master, Op::Remove, b"gone", b"");
    close_head(&master);
    master
}

fn close_head(master: &Store) {
    master.writer().close_head();
    make_durable(master);
}

fn values_in(store: &Store) -> Values {
    KEYS.iter().filter_map(|key| Some((key.to_vec(), value_of(store, key)?))).collect()
}

fn listing(fault: &Arc<PageFault>, master: &Store) -> FollowedLog {
    FollowedLog { indexes: definitions(true), ..fault.listing(master) }
}

/// A standby that has taken over, and the values that it must have.
struct Serving<'a> {
    standby: &'a Store,
    crashed: CrashedLog,
    values: Values,
}

impl<'a> Serving<'a> {
    fn new(standby: &'a Store, fault: &Arc<PageFault>) -> Self {
        let master = filled();
        index(standby, true);
        let mut follower = Follower::new(standby, MASTER).unwrap();
        follower.follow(listing(fault, &master));
        while follower.work().unwrap() {}
        let crashed = CrashedLog::of_master(&master);
        crashed.take_over(standby, follower).unwrap().unwrap();
        Self { standby, crashed, values: values_in(&master) }
    }

    /// Does what the backups do meanwhile: they acknowledge, and supply an intact replica.
    fn repair(&self) {
        make_durable(self.standby);
        if let Some(id) = self.standby.absorbing().and_then(|(_, progress)| progress.damaged) {
            let intact = self.crashed.segment(id).segment();
            let contents = intact.contents().to_vec();
            assert!(self.standby.repair_adopted(id, intact.claim().kind, contents));
        }
    }

    fn retry<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> T {
        let mut attempts = (0..MAX_ATTEMPTS).map(|_| attempt().ok_or_else(|| self.repair()));
        attempts.find_map(Result::ok).expect("the operation waits for ever")
    }

    fn call(&self, client: impl Fn() -> Connection, asked: Ask<'_>) -> Reply {
        self.retry(|| {
            let reply = call(self.standby, &mut client(), asked);
            (reply.status != Status::RetryLater).then_some(reply)
        })
    }

    fn plain(&self, op: Op, key: &[u8], value: &[u8]) -> Reply {
        self.call(Connection::default, ask(op, key, value))
    }

    fn assert_reads(&self) {
        for key in KEYS {
            let reply = self.plain(Op::Read, key, b"");
            let found = (reply.status != Status::Absent).then_some(&reply.value);
            assert_eq!(found, self.values.get(key), "{key:?}");
        }
    }

    /// Ends the adoption. The standby's log must then have the values, also after its crash.
    fn assert_copies(&self) {
        self.retry(|| (self.standby.absorb(Micros(0)) == StandbyStep::Idle).then_some(()));
        assert_eq!(values_in(self.standby), self.values);
        assert_eq!(values_in(&recovered(self.standby)), self.values);
    }
}

/// Runs `reader` with a page that fails after each of its reads in turn.
fn outlasts(reader: impl Fn(&mut Serving<'_>)) {
    after_every_read(|fault| {
        let standby = empty(45);
        let mut serving = Serving::new(&standby, fault);
        fault.arm();
        reader(&mut serving);
        let has_failed = fault.disarm();
        serving.assert_reads();
        serving.assert_copies();
        has_failed
    });
}

#[test]
fn a_read_outlasts_a_failed_page() {
    outlasts(|serving| serving.assert_reads());
}

#[test]
fn the_copying_outlasts_a_failed_page() {
    outlasts(|serving| serving.assert_copies());
}

#[test]
fn a_scan_outlasts_a_failed_page() {
    outlasts(|serving| {
        let mut found = Vec::new();
        let mut next = Some(Spot(0));
        while let Some(at) = next {
            let page = read_page(&serving.plain(Op::Scan, b"", &cursor(EVERYTHING, at, b"")).value);
            found.extend(page.objects);
            next = page.until.next();
        }
        found.sort();
        assert_eq!(found, Vec::from_iter(serving.values.clone()));
    });
}

#[test]
fn a_range_outlasts_a_failed_page() {
    outlasts(|serving| {
        let expected = [1, 2, 3].map(value);
        serving.retry(|| {
            let reply = serving.plain(Op::Range, &[0; 8], &request(KeyHash(u64::MAX)));
            let (RangeHeader { until, .. }, objects) =
                postcards::decode_front(&reply.value).unwrap();
            let mut reader = Reader(objects);
            let page = std::iter::from_fn(|| SortedObject::read(&mut reader).unwrap());
            let found = Vec::from_iter(page.map(|sorted| sorted.object.value.to_vec()));
            // A page ends before a damaged object.
            assert!(expected.starts_with(&found));
            until.is_none().then(|| assert_eq!(found, expected))
        });
    });
}

#[test]
fn a_move_outlasts_a_failed_page() {
    after_every_read(|fault| {
        let [source, target] = [(1, 1), (2, 0)].map(|(me, replicas)| {
            let config = MasterConfig { me: ServerId(me), ..master_config(replicas) };
            let master = Master::new(config).unwrap();
            send_list(&master, 1, &[(1, ServerState::Up), (2, ServerState::Up)]);
            master
        });
        let order = |master: &Master, stage| {
            let ranges = vec![whole(TABLE)];
            let moved = Move { id: MoveId(1), ranges, from: source.me(), to: target.me(), stage };
            let command = OrderCommand::Move(moved);
            master.handle_order(Order { ballot: Ballot::default(), command })
        };
        let serving = Serving::new(source.store(), fault);
        fault.arm();
        assert_eq!(order(&source, MoveStage::Copying), OrderReply::Moving(0));
        let mut now = Micros(0);
        let takeover = serving.retry(|| {
            now.0 += 1_000;
            if let OrderReply::Moved { takeover, .. } = order(&target, MoveStage::Copying) {
                return Some(takeover);
            }
            if let Some((_, pull)) = target.poll_pull(now) {
                let mut part = Vec::new();
                source.handle_pull(now, target.me(), &pull, &mut part);
                target.handle_pulled(now, &pull, Some(&part));
            }
            target.drive_move(now);
            None
        });
        order(&target, MoveStage::Committed(takeover));
        assert_eq!(values_in(target.store()), serving.values);
        fault.disarm()
    });
}

#[test]
fn changes_outlast_a_failed_page() {
    outlasts(|serving| {
        let write_if = |key, version| {
            let rules = RejectRules { unless_version: Some(version), ..RejectRules::default() };
            serving.call(Connection::default, Ask { rules, ..ask(Op::Write, key, b"v") }).status
        };
        let version = serving.plain(Op::Read, b"a", b"").version;
        assert_eq!(write_if(b"a", Version(version.0 - 1)), Status::Rejected);
        assert_eq!(write_if(b"a", version), Status::Ok);
        assert_eq!(serving.plain(Op::Remove, b"b", b"").status, Status::Ok);
        assert_eq!(serving.plain(Op::Touch, b"c", b"").status, Status::Ok);
        assert_eq!(serving.plain(Op::Touch, b"gone", b"").status, Status::Absent);
        assert_eq!(serving.plain(Op::Increment, b"count", ONE).status, Status::Ok);
        serving.values.insert(b"a".into(), b"v".into());
        serving.values.remove(&b"b"[..]);
        serving.values.insert(b"count".into(), 2_i64.to_le_bytes().into());
    });
}

#[test]
fn transactions_outlast_a_failed_page() {
    outlasts(|serving| {
        for (client, key, change) in [(1, b"a", Change::Remove), (2, b"c", Change::Read)] {
            let item = prepare_item(change, b"", Shrinks::default());
            let vote =
                serving.call(|| caller(ClientId(client), 0, 1), ask(Op::Prepare, key, &item));
            assert!(vote.status == Status::Ok && vote.version != Version(0), "{vote:?}");
            let locked = participant(client, key);
            serving.retry(|| serving.standby.decide(&locked, Decision::Commit).then_some(()));
        }
        let parts = encoded(&[write(b"b", b"v"), write(b"new", b"v")], true);
        let commit = serving.call(|| caller(ClientId(3), 0, 1), ask(Op::Commit, b"b", &parts));
        assert_eq!(commit.status, Status::Ok);
        serving.values.remove(&b"a"[..]);
        serving.values.extend([&b"b"[..], b"new"].map(|key| (key.into(), b"v".into())));
    });
}

#[test]
fn expiry_outlasts_a_failed_page() {
    let wall = WallTime(TTL.as_micros() as u64);
    outlasts(|serving| {
        let late = || Connection { wall, ..Connection::default() };
        assert_eq!(serving.call(late, ask(Op::Read, b"c", b"")).status, Status::Absent);
        serving.values.remove(&b"c"[..]);
    });
    outlasts(|serving| {
        // A rejected write copies the object, so that the background work finds its deadline.
        let rules = RejectRules { unless_version: Some(Version(99)), ..RejectRules::default() };
        serving.call(Connection::default, Ask { rules, ..ask(Op::Write, b"c", b"") });
        let mut now = wall;
        serving.retry(|| {
            now.0 += 100_000;
            (serving.standby.remove_overdue(now).removed == 1).then_some(())
        });
        serving.values.remove(&b"c"[..]);
    });
}

#[test]
fn eviction_outlasts_a_failed_page() {
    outlasts(|serving| {
        for key in serving.values.keys() {
            assert_eq!(serving.plain(Op::Touch, key, b"").status, Status::Ok);
        }
        let mut access = Access::default();
        access.set_quota(TABLE, Some(serving.standby.table_bytes(TABLE))).unwrap();
        access.set_eviction(TABLE, EvictionPolicy::All).unwrap();
        serving.standby.set_access(access);
        assert_eq!(serving.plain(Op::Write, b"new", &value(4)).status, Status::Ok);
        serving.values.retain(|key, _| value_of(serving.standby, key).is_some());
        assert!(serving.values.len() < 4, "a key was evicted");
        serving.values.insert(b"new".into(), value(4));
    });
}

/// The follower indexes two segments, sorts them, and replaces an object. The takeover
/// copies a lock, and replays a tail that changes adopted objects.
#[test]
fn a_follower_and_its_takeover_fail_or_outlast_a_failed_page() {
    after_every_read(|fault| {
        let master = filled();
        let standby = empty(45);
        index(&standby, true);
        let mut follower = Follower::new(&standby, MASTER).unwrap();
        let mut follow = |log| {
            follower.follow(log);
            while follower.work() == Ok(true) {}
        };
        fault.arm();
        follow(fault.listing(&master));
        follow(listing(fault, &master));
        plain(&master, Op::Write, b"b", &value(5));
        assert!(locks(&master, 1, b"new", Change::Write, &value(6)));
        // The replay removes its own copy of this key, and then looks for an adopted one.
        let write_and_remove = || {
            plain(&master, Op::Write, b"gone", &value(8));
            plain(&master, Op::Remove, b"gone", b"");
        };
        write_and_remove();
        close_head(&master);
        follow(listing(fault, &master));
        write_and_remove();
        plain(&master, Op::Write, b"a", &value(7));
        plain(&master, Op::Remove, b"c", b"");
        let crashed = CrashedLog::of_master(&master);
        let taken = crashed.take_over(&standby, follower);
        let has_failed = fault.disarm();
        if has_failed && matches!(taken, Ok(None) | Err(ReplayError::Damaged)) {
            return true;
        }
        taken.unwrap().unwrap();
        decide(&master, 1, b"new", Decision::Commit);
        let serving = Serving { standby: &standby, crashed, values: values_in(&master) };
        let locked = participant(1, b"new");
        serving.retry(|| standby.decide(&locked, Decision::Commit).then_some(()));
        serving.assert_reads();
        serving.assert_copies();
        has_failed
    });
}

#[test]
fn a_follower_that_drops_a_segment_names_a_failed_page_or_forgets_the_segment() {
    after_every_read(|fault| {
        let master = filled();
        let mut follower = Follower::new(&empty(45), MASTER).unwrap();
        let mut log = listing(fault, &master);
        follower.follow(log.clone());
        while follower.work().unwrap() {}
        let (dropped, _) = log.segments.pop_last().unwrap();
        follower.follow(log);
        fault.arm();
        let last = (0..MAX_ATTEMPTS).map(|_| follower.work()).find(|worked| *worked != Ok(true));
        let has_failed = fault.disarm();
        match last.expect("the follower never rests") {
            Ok(_) => assert!(!follower.flip(dropped, 0), "the replica is released"),
            Err(damaged) => {
                assert!(has_failed && damaged.0 == dropped && follower.is_invalidated());
            }
        }
        has_failed
    });
}
