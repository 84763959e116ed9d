//! A key that has expired is handed to a front once, however a move of its range ends.

use std::time::Duration;

use ramkeep_master::core::{Master, MasterConfig};
use ramkeep_master::mutants;
use ramkeep_master::store::{MasterLease, WallClock};
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::data::{Departure, EvictionTask, Op, Status, TableUsage, UsageRequest};
use ramkeep_wire::moves::{Move, MoveStage};
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::{Ballot, KeyHash, LogPosition, Micros, MoveId, ServerId, WallTime, postcards};

use crate::rig::{Connection, TABLE, ask, master_config, send_list, whole};

const SOURCE: ServerId = ServerId(1);
const TARGET: ServerId = ServerId(2);
/// They fill several pages.
const KEYS: usize = 2_000;
const TTL: Duration = Duration::from_micros(100);
const AFTER_DEADLINE: WallTime = WallTime(200);

fn keys() -> Vec<Vec<u8>> {
    (0..KEYS).map(|number| format!("key {number}").into_bytes()).collect()
}

fn request() -> Vec<u8> {
    let hashes = vec![(KeyHash(0), KeyHash(u64::MAX))];
    postcards::encode(&UsageRequest { hashes, errand: Some(EvictionTask::TakeDepartures) })
}

fn keys_in(answer: &[u8]) -> Vec<Vec<u8>> {
    let (_, rest) = postcards::decode_front::<TableUsage>(answer).unwrap();
    let page: Vec<Departure> = postcards::decode(rest).unwrap();
    page.into_iter().map(|departure| departure.key).collect()
}

/// Takes all departures of the table, as a front does.
fn take_departures(master: &Master) -> Vec<Vec<u8>> {
    let mut taken = Vec::new();
    loop {
        let mut front = Connection { wall: AFTER_DEADLINE, ..Connection::default() };
        let reply = front.call(master.store(), ask(Op::Usage, &[0; 8], &request()));
        assert_eq!(reply.status, Status::Ok);
        let page = keys_in(&reply.value);
        if page.is_empty() {
            return taken;
        }
        taken.extend(page);
    }
}

/// A source whose keys have all expired since a front last asked, and an empty target.
fn masters() -> [Master; 2] {
    let [source, target] = [SOURCE, TARGET].map(|me| {
        let master = Master::new(MasterConfig { me, ..master_config(0) }).unwrap();
        send_list(&master, 1, &[(1, ServerState::Up), (2, ServerState::Up)]);
        master
    });
    let store = source.store();
    store.take_tablets(&[whole(TABLE)]).unwrap();
    assert!(take_departures(&source).is_empty());
    let mut writer = Connection::default();
    let mut reader = Connection { wall: AFTER_DEADLINE, ..Connection::default() };
    for key in keys() {
        writer.gives.ttl = Some(TTL);
        assert_eq!(writer.write(store, &key, b"v").unwrap().status, Status::Ok);
        assert_eq!(reader.read(store, &key).unwrap().status, Status::Absent);
    }
    [source, target]
}

fn order(master: &Master, id: MoveId, stage: MoveStage) -> OrderReply {
    let ranges = vec![whole(TABLE)];
    let command = OrderCommand::Move(Move { id, ranges, from: SOURCE, to: TARGET, stage });
    master.handle_order(Order { ballot: Ballot::default(), command })
}

/// Lets the target copy everything. Only then does the move end, in the stage that `end` gives.
fn run_move([source, target]: &[Master; 2], id: MoveId, end: fn(LogPosition) -> MoveStage) {
    assert_eq!(order(source, id, MoveStage::Copying), OrderReply::Moving(0));
    for now in (0..1_000).map(|millis| Micros(millis * 1_000)) {
        if let OrderReply::Moved { takeover, .. } = order(target, id, MoveStage::Copying) {
            order(source, id, end(takeover));
            order(target, id, end(takeover));
            return;
        }
        if let Some((_, pull)) = target.poll_pull(now) {
            let mut part = Vec::new();
            source.handle_pull(now, TARGET, &pull, &mut part);
            target.handle_pulled(now, &pull, Some(&part));
        }
        target.drive_move(now);
    }
    panic!("the move is stuck: {:?}", order(target, id, MoveStage::Copying));
}

#[test]
fn the_target_of_a_committed_move_hands_out_the_expired_keys() {
    let masters = masters();
    run_move(&masters, MoveId(1), MoveStage::Committed);
    assert!(take_departures(&masters[1]) == keys());
}

#[test]
fn only_the_source_of_an_aborted_move_hands_out_the_expired_keys() {
    let masters = masters();
    run_move(&masters, MoveId(1), |_| MoveStage::Aborted);
    assert!(take_departures(&masters[0]) == keys());
    run_move(&masters, MoveId(2), MoveStage::Committed);
    assert!(take_departures(&masters[1]).is_empty());
}

#[test]
fn a_thread_that_wakes_with_an_old_time_ends_no_subscription() {
    let [master, _] = masters();
    let mut front =
        Connection { wall: AFTER_DEADLINE + Duration::from_secs(2), ..Connection::default() };
    let mut taken = keys_in(&front.call(master.store(), ask(Op::Usage, &[0; 8], &request())).value);
    master.store().remove_overdue(AFTER_DEADLINE);
    taken.extend(take_departures(&master));
    assert!(taken == keys());
}

#[test]
fn a_master_without_its_lease_hands_out_the_expired_keys_and_nothing_else() {
    let [master, _] = masters();
    let store = master.store();
    let request = request();
    let read = || ask(Op::Read, b"k", b"");
    let mut front = Connection { wall: AFTER_DEADLINE, ..Connection::default() };
    let mut taken = Vec::new();
    loop {
        let asks = [read(), ask(Op::Usage, &[0; 8], &request), read()];
        let ids = front.send_under(store, MasterLease::Gone, &asks);
        front.session.release(store, WallClock::STOPPED, || MasterLease::Gone, &mut front.out);
        let replies = front.replies();
        let [first, usage, last] = [0, 1, 2].map(|at| &replies[&ids[at]]);
        assert_eq!([first.status, last.status], [Status::WrongServer; 2]);
        if usage.status == Status::WrongServer {
            break;
        }
        let page = keys_in(&usage.value);
        assert!(!page.is_empty());
        taken.extend(page);
    }
    assert!(taken == keys());
}

planted::caught! {
    mutants::DEPARTURES_NEED_LEASE => a_master_without_its_lease_hands_out_the_expired_keys_and_nothing_else,
    mutants::COMMIT_DROPS_DEPARTURES => the_target_of_a_committed_move_hands_out_the_expired_keys,
    mutants::ABORT_DROPS_DEPARTURES => only_the_source_of_an_aborted_move_hands_out_the_expired_keys,
}
