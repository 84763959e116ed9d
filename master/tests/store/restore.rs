//! The restore: an object gets the version that it brings, and keeps it through cleaning and
//! recovery.

use std::time::Duration;

use ramkeep_master::store::{Cleaned, Store};
use ramkeep_wire::data::{Op, RejectRules, Status};
use ramkeep_wire::limits::{MAX_REMOVED_KEYS, MAX_RESTORED_VERSION};
use ramkeep_wire::{ClientId, LogPosition, RpcId, ServerId, TableId, Version, WallTime};

use crate::rig::{
    Ask, Connection, MASTER, Reply, TABLE, ask, call, empty, log_of, lost, make_durable, mutate,
    put, recover, recovered, segments, store, whole,
};

fn restoring<'a>(key: &'a [u8], value: &'a [u8], version: u64) -> Ask<'a> {
    let rules = RejectRules { unless_version: Some(Version(version)), ..RejectRules::default() };
    Ask { rules, ..ask(Op::Restore, key, value) }
}

fn run(store: &Store, ask: Ask<'_>) -> (Status, u64) {
    let reply = call(store, &mut Connection::default(), ask);
    (reply.status, reply.version.0)
}

fn restore(store: &Store, key: &[u8], version: u64) -> (Status, u64) {
    run(store, restoring(key, b"restored", version))
}

#[test]
fn a_restore_applies_only_above_the_keys_version_and_raises_the_safe_version() {
    let store = store(true, 4_096, 8);
    assert_eq!(restore(&store, b"k", 50), (Status::Ok, 50));
    assert_eq!(restore(&store, b"low", 1), (Status::Ok, 1));
    for version in [49, 50] {
        assert_eq!(restore(&store, b"k", version), (Status::Rejected, 50));
    }
    assert_eq!(restore(&store, b"k", 70), (Status::Ok, 70));
    for version in [0, MAX_RESTORED_VERSION + 1, u64::MAX] {
        assert_eq!(restore(&store, b"absurd", version), (Status::Invalid, 0));
    }
    for store in [&recovered(&store), &store] {
        assert_eq!(run(store, ask(Op::Write, b"new", b"")), (Status::Ok, 71));
        assert_eq!(run(store, ask(Op::Write, b"k", b"")), (Status::Ok, 71));
        assert_eq!(restore(store, b"late", 1), (Status::Ok, 1));
    }
}

#[test]
fn a_restore_runs_once_and_brings_its_kind_and_an_absolute_deadline() {
    let store = store(true, 4_096, 8);
    let number = 9i64.to_le_bytes();
    let mut client =
        Connection { client: ClientId(1), wall: WallTime(400), ..Connection::default() };
    let mut again = |store: &Store| {
        client.rpc = RpcId(1);
        client.gives.ttl = Some(Duration::from_micros(1_000));
        client.gives.counter = true;
        let reply = call(store, &mut client, restoring(b"k", &number, 8));
        assert_eq!(reply, Reply::new(Status::Ok, 8, b""));
        let read = call(store, &mut client, ask(Op::Read, b"k", b""));
        assert_eq!(read, Reply::new(Status::Ok, 8, &number));
        assert_eq!(client.told.ttl, Some(Duration::from_micros(600)));
        assert!(client.told.counter);
    };
    again(&store);
    again(&store);
    again(&recovered(&store));
}

/// Sends a marker. Returns the version that a new key of the table would get.
fn mark(store: &Store, version: u64) -> u64 {
    let mut marker = restoring(b"marker", b"", version);
    marker.rules.exists = true;
    let mut operator = Connection::default();
    operator.gives.ttl = Some(Duration::ZERO);
    let reply = call(store, &mut operator, marker);
    assert_eq!(reply.status, Status::Ok);
    reply.version.0
}

#[test]
fn reserved_versions_wait_for_a_write_to_their_table_and_outlive_a_crash() {
    const RESERVED: u64 = 1 << 40;
    const REPLACED: TableId = TableId(7);
    let store = store(true, 4_096, 8);
    store.take_tablets(&[whole(REPLACED)]).unwrap();
    assert_eq!(restore(&store, b"k", 3), (Status::Ok, 3));
    assert_eq!([1, RESERVED, 1].map(|version| mark(&store, version)), [4, RESERVED, RESERVED]);
    assert_eq!(run(&store, ask(Op::Read, b"marker", b"")), (Status::Absent, 0));
    let guard = store.pin();
    let tablets = store.tablets();
    let replaced = tablets.owned(REPLACED, b"k").unwrap();
    let written = store.writer().write(&guard, replaced, b"v", RejectRules::default());
    assert_eq!(written.version, Version(4));
    make_durable(&store);
    for store in [&recovered(&store), &store] {
        assert_eq!(run(store, ask(Op::Write, b"k", b"")), (Status::Ok, RESERVED));
        assert_eq!(run(store, ask(Op::Write, b"new", b"")), (Status::Ok, RESERVED));
    }
}

#[test]
fn no_restore_is_acknowledged_that_a_tombstone_would_kill() {
    let first = store(true, 4_096, 8);
    for _ in 0..5 {
        run(&first, ask(Op::Write, b"k", b"old"));
    }
    run(&first, ask(Op::Remove, b"k", b""));
    for (store, id) in [(&recovered(&first), ServerId(8)), (&first, MASTER)] {
        for version in [1, 5] {
            assert_eq!(restore(store, b"k", version), (Status::BelowRemoval, 5));
        }
        assert_eq!(restore(store, b"k", 6), (Status::Ok, 6));
        let recovery_master = empty(40);
        let tablet = lost(whole(TABLE), LogPosition::ZERO);
        recover(&recovery_master, &[tablet], &log_of(store, id));
        recovery_master.take_tablets(&[whole(TABLE)]).unwrap();
        assert_eq!(run(&recovery_master, ask(Op::Read, b"k", b"")), (Status::Ok, 6));
    }
}

#[test]
fn a_new_table_takes_version_1_on_a_master_that_has_removed_high_versions() {
    let store = store(true, 4_096, 8);
    let busy = TableId(2);
    store.take_tablets(&[whole(busy)]).unwrap();
    for _ in 0..9 {
        put(&store, busy, b"k", b"v");
        mutate(&store, busy, b"k", None);
    }
    assert_eq!(store.writer().log().safe_version(), Version(10));
    assert_eq!(restore(&store, b"k", 1), (Status::Ok, 1));
    assert_eq!(restore(&recovered(&store), b"other", 1), (Status::Ok, 1));
}

#[test]
fn an_object_that_expires_during_a_restore_keeps_only_its_own_key_out() {
    let store = store(true, 4_096, 8);
    let mut client = Connection::default();
    client.gives.ttl = Some(Duration::ZERO);
    call(&store, &mut client, restoring(b"k", b"overdue", 50));
    assert_eq!(run(&store, ask(Op::Read, b"k", b"")), (Status::Absent, 0));
    assert_eq!(restore(&store, b"other", 2), (Status::Ok, 2));
    assert_eq!(restore(&store, b"k", 50), (Status::Rejected, 0));
    assert_eq!(restore(&recovered(&store), b"k", 50), (Status::BelowRemoval, 50));
}

#[test]
fn the_first_object_of_a_key_is_restored_below_the_removals_of_other_keys() {
    let store = store(true, 4_096, 8);
    assert_eq!(restore(&store, b"k", 50), (Status::Ok, 50));
    assert_eq!(run(&store, ask(Op::Remove, b"k", b"")).0, Status::Ok);
    let store = recovered(&store);
    let first = |version| {
        let mut ask = restoring(b"other", b"", version);
        ask.rules.exists = true;
        run(&store, ask)
    };
    assert_eq!(restore(&store, b"other", 2), (Status::BelowRemoval, 50));
    assert_eq!(first(2), (Status::Ok, 2));
    assert_eq!(first(3), (Status::Rejected, 2));
}

#[test]
#[ignore = "long"]
fn removed_keys_beyond_the_limit_count_for_the_whole_table() {
    let store = store(false, 1 << 20, 8);
    assert_eq!(restore(&store, b"k", 1), (Status::Ok, 1));
    for key in (0..MAX_REMOVED_KEYS).map(usize::to_le_bytes) {
        put(&store, TABLE, &key, b"");
        assert!(mutate(&store, TABLE, &key, None).appended);
    }
    let highest = MAX_REMOVED_KEYS as u64 + 1;
    for key in [&0usize.to_le_bytes()[..], b"other"] {
        assert_eq!(restore(&store, key, 2), (Status::BelowRemoval, highest));
    }
}

#[test]
fn a_version_that_a_restore_skipped_over_stays_dead_through_cleaning() {
    let store = store(true, 4_096, 12);
    let fill = |key: &[u8], rounds| {
        for _ in 0..rounds {
            run(&store, ask(Op::Write, key, &[0; 500]));
            while store.clean(Some(1_000)) == Cleaned::Worked {}
            make_durable(&store);
        }
    };
    for key in [&b"gone"[..], b"kept"] {
        run(&store, ask(Op::Write, key, b"old"));
    }
    // Live data keeps the old versions in the log, while the cleaner takes the restored ones.
    (0..7u8).for_each(|number| fill(&[number], 1));
    fill(b"churn", 10);
    for key in [&b"gone"[..], b"kept"] {
        assert_eq!(restore(&store, key, 900), (Status::Ok, 900));
    }
    let restored_in = *segments(&store).last().unwrap();
    run(&store, ask(Op::Remove, b"gone", b""));
    for _ in 0..20 {
        fill(b"churn", 10);
        let recovery_master = recovered(&store);
        assert_eq!(run(&recovery_master, ask(Op::Read, b"gone", b"")), (Status::Absent, 0));
        assert_eq!(run(&recovery_master, ask(Op::Read, b"kept", b"")), (Status::Ok, 900));
    }
    assert!(!segments(&store).contains(&restored_in));
}

planted::caught! {
    ramkeep_master::mutants::RESTORE_BELOW_REMOVAL => no_restore_is_acknowledged_that_a_tombstone_would_kill,
    ramkeep_master::mutants::RESTORE_REPEATS_VERSIONS => reserved_versions_wait_for_a_write_to_their_table_and_outlive_a_crash,
}
