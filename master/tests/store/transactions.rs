//! Locks, votes and decisions on one master.

use std::time::Duration;

use ramkeep_master::store::{Store, Tablets};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::limits::MAX_COMMIT_GRACE_PERIOD;
use ramkeep_wire::order::{RecoveredTablet, TabletGrant};
use ramkeep_wire::transaction::{
    Change, Decision, Intent, Participant, Prepare, Priority, RecordKind, Shrinks, TransactionId,
    Vote, Watch, write_peer,
};
use ramkeep_wire::{
    ClientId, KeyHash, KeyHasher, LogPosition, RpcId, SegmentId, ServerId, TableId, Version,
    WallTime,
};

use super::scan::everything;
use crate::rig::{
    Connection, MASTER, Reply, TABLE, ask, call, call_of, call_or_park, config, limit, log_of,
    make_durable, plain, recover_table, recovered, segments, store,
};

/// The primary of the first transaction of a client.
pub(crate) fn participant(client: u64, key: &[u8]) -> Participant {
    Participant {
        table: TABLE,
        hash: KeyHasher::default().hash(TABLE, key),
        transaction: TransactionId { client: ClientId(client), first: RpcId(1) },
        index: 0,
    }
}

/// The value of its prepare, with one peer in another table.
pub(crate) fn prepare_item(change: Change, value: &[u8], shrinks: Shrinks) -> Vec<u8> {
    let mut item = Vec::new();
    let mut peers = Vec::new();
    write_peer(&mut peers, TableId(2), KeyHash(7));
    let prepare = Prepare {
        priority: Priority::default(),
        shrinks,
        commits: false,
        is_fast: false,
        is_add: false,
        grace_period: Duration::ZERO,
        intent: Intent { change, index: 0, peers: &peers, value },
    };
    prepare.write(&mut item);
    item
}

fn prepare(store: &Store, client: u64, key: &[u8], change: Change, value: &[u8]) -> Reply {
    let item = prepare_item(change, value, Shrinks::default());
    call_of(ClientId(client), store, 0, 1, ask(Op::Prepare, key, &item))
}

/// Whether that prepare votes yes.
pub(crate) fn locks(store: &Store, client: u64, key: &[u8], change: Change, value: &[u8]) -> bool {
    let reply = prepare(store, client, key, change, value);
    reply.status == Status::Ok && reply.version != Version(0)
}

pub(crate) fn decide(store: &Store, client: u64, key: &[u8], decision: Decision) {
    assert!((0..100).any(|_| {
        make_durable(store);
        store.decide(&participant(client, key), decision)
    }));
}

fn vote(store: &Store, client: u64, key: &[u8]) -> Option<Vote> {
    store.votes(&[participant(client, key)]).votes[0]
}

fn watch(store: &Store, key: &[u8]) -> Reply {
    reserve(store, &mut Connection::default(), key, Priority::default())
}

pub(crate) const NOW: WallTime = WallTime(10_000_000);

/// Reserves a key while `client` is open.
pub(crate) fn reserve(
    store: &Store,
    client: &mut Connection,
    key: &[u8],
    priority: Priority,
) -> Reply {
    reserve_or_park(store, client, key, priority).unwrap()
}

/// `None` if the read is parked, because it is not among the first three in line.
fn reserve_or_park(
    store: &Store,
    client: &mut Connection,
    key: &[u8],
    priority: Priority,
) -> Option<Reply> {
    let watch = Watch { priority, hold: Duration::from_millis(100), ..Watch::default() };
    let mut item = Vec::new();
    watch.write(&mut item);
    client.wall = NOW;
    call_or_park(store, client, ask(Op::Watch, key, &item))
}

pub(crate) fn filled() -> Store {
    let store = store(true, 4_096, 8);
    assert_eq!(plain(&store, Op::Write, b"k", b"old").status, Status::Ok);
    store
}

#[test]
fn a_key_that_is_locked_for_a_change_is_not_read_scanned_or_changed() {
    let store = filled();
    assert!(locks(&store, 1, b"k", Change::Write, b"new"));
    for op in [Op::Read, Op::Write, Op::Remove, Op::Touch] {
        assert_eq!(plain(&store, op, b"k", b"").status, Status::RetryLater);
    }
    assert_eq!(watch(&store, b"k").status, Status::RetryLater);
    let mut scanner = Connection::default();
    scanner.send(&store, &[ask(Op::Scan, b"", &everything())]);
    (0..100).for_each(|_| scanner.release(&store));
    assert_eq!(scanner.replies()[&0].value.len(), 8, "a page without objects");
    assert!(!locks(&store, 2, b"k", Change::Read, b""));
    decide(&store, 1, b"k", Decision::Commit);
    assert_eq!(plain(&store, Op::Read, b"k", b""), Reply::new(Status::Ok, 2, b"new"));
}

#[test]
fn readers_share_a_lock_that_keeps_writers_out() {
    let store = filled();
    assert!(locks(&store, 1, b"k", Change::Read, b"") && locks(&store, 2, b"k", Change::Read, b""));
    assert_eq!(plain(&store, Op::Read, b"k", b"").value, b"old");
    assert!(!locks(&store, 3, b"k", Change::Remove, b""));
    decide(&store, 1, b"k", Decision::Abort);
    assert_eq!(plain(&store, Op::Write, b"k", b"").status, Status::RetryLater);
    decide(&store, 2, b"k", Decision::Commit);
    assert_eq!(plain(&store, Op::Write, b"k", b"").version, Version(2));
}

#[test]
fn a_thousand_shared_locks_outlive_a_crash_and_crowd_no_bucket() {
    let crashed = store(true, 64 << 10, 32);
    assert!((1..=1_000).all(|client| locks(&crashed, client, b"k", Change::Read, b"")));
    let store = Store::new(config(ServerId(8), 4 << 20, 64 << 10)).unwrap();
    recover_table(&store, LogPosition::ZERO, &log_of(&crashed, MASTER));
    for client in 1..=1_000 {
        assert_eq!(plain(&store, Op::Write, b"k", b"new").status, Status::RetryLater);
        assert_eq!(vote(&store, client, b"k"), Some(Vote::Locked));
        decide(&store, client, b"k", Decision::Commit);
    }
    // The key is created beside a thousand commit records.
    assert_eq!(plain(&store, Op::Write, b"k", b"new").status, Status::Ok);
}

#[test]
fn the_sweep_removes_no_lock_before_its_object() {
    let store = store(true, 64 << 10, 16);
    let keys = Vec::from_iter((1..=50_u64).map(|client| (client, client.to_le_bytes())));
    for (client, key) in &keys {
        assert_eq!(plain(&store, Op::Write, key, b"old").status, Status::Ok);
        assert!(locks(&store, *client, key, Change::Write, b"new"));
    }
    // A reader that has stalled still has these tablets.
    let tablets = Tablets::clone(&store.tablets());
    _ = store.drop_tables(&[TABLE]);
    while store.writer().sweep(&store.pin(), 1) {
        for (client, key) in &keys {
            let has_object =
                store.read(&store.pin(), tablets.owned(TABLE, key).unwrap()).object.is_some();
            let lock = store.peers_of(participant(*client, key), RecordKind::Lock);
            assert!(lock.is_some() || !has_object, "key {client} is unlocked");
        }
    }
    assert_eq!(store.next_record(), None);
}

#[test]
fn a_locked_key_does_not_expire() {
    let store = filled();
    let mut client = Connection::default();
    client.gives.ttl = Some(Duration::from_secs(1));
    call(&store, &mut client, ask(Op::Write, b"k", b"short"));
    assert!(locks(&store, 1, b"k", Change::Read, b""));
    client.wall = WallTime(2_000_000);
    assert_eq!(call(&store, &mut client, ask(Op::Read, b"k", b"")).status, Status::RetryLater);
    decide(&store, 1, b"k", Decision::Commit);
    assert_eq!(call(&store, &mut client, ask(Op::Read, b"k", b"")).status, Status::Absent);
}

#[test]
fn a_participant_that_was_called_gone_never_locks_also_after_a_crash() {
    let store = filled();
    assert_eq!(vote(&store, 1, b"k"), Some(Vote::Gone));
    make_durable(&store);
    for store in [&recovered(&store), &store] {
        assert!(!locks(store, 1, b"k", Change::Write, b"late"));
        assert_eq!(store.next_record(), None);
    }
}

#[test]
fn locks_and_commit_records_outlive_cleaning_and_crashes_and_a_commit_applies_once() {
    let store = filled();
    assert!(locks(&store, 1, b"k", Change::Write, b"new"));
    for _ in 0..400 {
        plain(&store, Op::Write, b"other", &[0; 200]);
    }
    assert!(segments(&store)[0] > SegmentId(1), "the lock was copied");
    let store = recovered(&store);
    assert_eq!(vote(&store, 1, b"k"), Some(Vote::Locked));
    assert!(locks(&store, 1, b"k", Change::Write, b"new"), "the saved vote");
    decide(&store, 1, b"k", Decision::Commit);
    assert_eq!(plain(&store, Op::Write, b"k", b"later").status, Status::Ok);
    let store = recovered(&store);
    assert_eq!(vote(&store, 1, b"k"), Some(Vote::Committed));
    assert_eq!(store.records_before(u64::MAX), [(participant(1, b"k"), RecordKind::Commit)]);
    for decision in [Decision::Commit, Decision::Abort, Decision::Forget, Decision::Commit] {
        decide(&store, 1, b"k", decision);
        assert_eq!(plain(&store, Op::Read, b"k", b"").value, b"later");
    }
    assert_eq!((store.next_record(), recovered(&store).next_record()), (None, None));
}

#[test]
fn the_token_of_a_miss_changes_when_the_key_has_come_and_gone() {
    let store = filled();
    let miss = watch(&store, b"none");
    assert_eq!((miss.status, &watch(&store, b"none")), (Status::Absent, &miss));
    plain(&store, Op::Write, b"none", b"v");
    plain(&store, Op::Remove, b"none", b"");
    assert_ne!(watch(&store, b"none"), miss);
}

#[test]
fn a_commit_is_not_refused_when_memory_has_filled_since_its_prepare() {
    let store = filled();
    assert!(locks(&store, 1, b"large", Change::Write, &[1; 1_000]));
    let write = |key: &u32| loop {
        match plain(&store, Op::Write, &key.to_le_bytes(), &[0; 20]).status {
            Status::RetryLater => make_durable(&store),
            status => break status,
        }
    };
    assert!((0..10_000).any(|key| write(&key) == Status::OutOfMemory));
    assert_eq!(prepare(&store, 2, b"more", Change::Write, &[1; 999]).status, Status::OutOfMemory);
    decide(&store, 1, b"large", Decision::Commit);
    assert_eq!(plain(&store, Op::Read, b"large", b"").value, [1; 1_000]);
}

#[test]
fn a_lock_holds_its_share_of_the_quota() {
    let store = filled();
    limit(&store, 100);
    assert!(locks(&store, 1, b"a", Change::Write, &[0; 60]));
    assert_eq!(prepare(&store, 2, b"b", Change::Write, &[0; 60]).status, Status::QuotaExceeded);
    decide(&store, 1, b"a", Decision::Abort);
    assert!(locks(&store, 3, b"b", Change::Write, &[0; 60]));
    decide(&store, 3, b"b", Decision::Commit);
    assert_eq!(plain(&store, Op::Write, b"c", &[0; 35]).status, Status::QuotaExceeded);
    assert_eq!(plain(&store, Op::Write, b"c", &[0; 34]).status, Status::Ok);
}

#[test]
fn a_table_is_dropped_only_without_records_and_takes_no_new_lock_meanwhile() {
    let store = filled();
    assert!(locks(&store, 1, b"k", Change::Remove, b""));
    assert!(!store.close_tables(&[TABLE]));
    assert!(!locks(&store, 2, b"other", Change::Write, b""));
    decide(&store, 1, b"k", Decision::Commit);
    assert!(!store.close_tables(&[TABLE]));
    decide(&store, 1, b"k", Decision::Forget);
    assert!(store.close_tables(&[TABLE]));
}

#[test]
fn a_tablet_is_closed_only_if_it_is_served_and_has_no_record() {
    let store = filled();
    let whole = |table| TabletGrant { table, first: KeyHash(0), last: KeyHash(u64::MAX) };
    let closes = |table, takeover| {
        let tablet = RecoveredTablet { range: whole(table), takeover: LogPosition(takeover) };
        store.close_tablets(&[tablet]) == [whole(table)]
    };
    assert!(locks(&store, 1, b"k", Change::Write, b""));
    assert!(!closes(TABLE, 1));
    decide(&store, 1, b"k", Decision::Commit);
    assert!(!closes(TABLE, 1));
    decide(&store, 1, b"k", Decision::Forget);
    assert!(closes(TABLE, 1));
    assert!(!locks(&store, 2, b"other", Change::Write, b""));
    assert!(!closes(TableId(77), 1), "a replay may bring its records");
    assert!(closes(TableId(77), 0), "a new tablet has none");
}

#[test]
fn the_oldest_that_wants_a_key_goes_first_by_its_clients_clock_unless_that_is_far_off() {
    let store = filled();
    let mut clients = Vec::new();
    let mut place = |claimed: u64, age| {
        let ticket = Priority::ticket(WallTime(NOW.0 - 1_000 * claimed), 0);
        let age = Duration::from_millis(age);
        let client = clients.push_mut(Connection::default());
        let reply = reserve_or_park(&store, client, b"k", Priority { ticket, age })?;
        Some(if reply.status == Status::Ok { 0 } else { reply.version.0 })
    };
    assert_eq!(place(5, 5), Some(0));
    assert_eq!(place(4, 6), Some(2));
    assert_eq!(place(9, 1), Some(0));
    assert_eq!(place(3_001, 1), None, "it is the fourth");
    assert_eq!(place(4, 6), Some(3));
    assert_eq!(watch(&store, b"k").status, Status::Ok, "a first try does not wait");
}

#[test]
fn a_plain_write_that_comes_again_late_is_still_before_younger_transactions() {
    let store = filled();
    let mut writer = Connection::default();
    assert!(locks(&store, 1, b"k", Change::Write, b"new"));
    let mut write = |wall| {
        writer.wall = wall;
        call(&store, &mut writer, ask(Op::Write, b"k", b"")).status
    };
    assert_eq!(write(WallTime(NOW.0 - 50_000)), Status::RetryLater);
    decide(&store, 1, b"k", Decision::Commit);
    let ticket = Priority::ticket(WallTime(NOW.0 - 9_000), 0);
    let age = Duration::from_millis(9);
    let mut younger = Connection::default();
    let reply = reserve(&store, &mut younger, b"k", Priority { ticket, age });
    assert_eq!(reply.status, Status::RetryLater);
    assert_eq!(write(NOW), Status::Ok);
    assert_eq!(write(WallTime(NOW.0 + 11_000)), Status::RetryLater);
}

#[test]
fn the_locks_of_a_large_commit_are_left_to_its_client_for_a_bounded_time() {
    let store = filled();
    let usual = prepare_item(Change::Write, b"new", Shrinks::default());
    let mut item = Vec::new();
    Prepare { grace_period: 2 * MAX_COMMIT_GRACE_PERIOD, ..Prepare::read(&usual).unwrap() }
        .write(&mut item);
    assert_eq!(
        call_of(ClientId(1), &store, 0, 1, ask(Op::Prepare, b"k", &item)).status,
        Status::Ok
    );
    assert!(locks(&store, 2, b"other", Change::Write, b""));
    store.spend_grace_periods(MAX_COMMIT_GRACE_PERIOD / 2);
    assert_eq!(store.records_before(u64::MAX), [(participant(2, b"other"), RecordKind::Lock)]);
    store.spend_grace_periods(MAX_COMMIT_GRACE_PERIOD / 2);
    assert_eq!(store.records_before(u64::MAX).len(), 2);
}

planted::caught! {
    ramkeep_master::mutants::SWEEP_LOCK_FIRST => the_sweep_removes_no_lock_before_its_object,
    ramkeep_master::mutants::READERS_EXCLUDE_READERS => a_thousand_shared_locks_outlive_a_crash_and_crowd_no_bucket,
    ramkeep_master::mutants::NO_GRACE_PERIOD => the_locks_of_a_large_commit_are_left_to_its_client_for_a_bounded_time,
    ramkeep_master::mutants::READ_IGNORES_LOCK => a_key_that_is_locked_for_a_change_is_not_read_scanned_or_changed,
    ramkeep_master::mutants::SCAN_IGNORES_LOCKS => a_key_that_is_locked_for_a_change_is_not_read_scanned_or_changed,
    ramkeep_master::mutants::WRITE_IGNORES_LOCK => readers_share_a_lock_that_keeps_writers_out,
    ramkeep_master::mutants::READS_TAKE_NO_LOCK => readers_share_a_lock_that_keeps_writers_out,
    ramkeep_master::mutants::LOCKED_KEY_EXPIRES => a_locked_key_does_not_expire,
    ramkeep_master::mutants::GONE_WITHOUT_VETO => a_participant_that_was_called_gone_never_locks_also_after_a_crash,
    ramkeep_master::mutants::COMMIT_LEAVES_NO_RECORD => locks_and_commit_records_outlive_cleaning_and_crashes_and_a_commit_applies_once,
    ramkeep_master::mutants::MISS_FORGETS_REMOVALS => the_token_of_a_miss_changes_when_the_key_has_come_and_gone,
    ramkeep_master::mutants::COMMIT_NEEDS_ROOM => a_commit_is_not_refused_when_memory_has_filled_since_its_prepare,
    ramkeep_master::mutants::DROP_IGNORES_LOCKS => a_table_is_dropped_only_without_records_and_takes_no_new_lock_meanwhile,
    ramkeep_master::mutants::RESERVE_NOTHING => the_oldest_that_wants_a_key_goes_first_by_its_clients_clock_unless_that_is_far_off,
}
