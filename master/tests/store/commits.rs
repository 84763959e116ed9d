//! Commits of one key without a lock, and reads right behind a decision.

use std::time::Duration;

use ramkeep_master::store::Store;
use ramkeep_wire::data::{Op, RejectRules, Status};
use ramkeep_wire::transaction::{Change, Decision, Intent, Prepare, Priority, RecordKind, Shrinks};
use ramkeep_wire::{ClientId, RpcId, Version, WallTime};

use super::overdraft::{full, with_retries};
use super::transactions::{NOW, decide, filled, locks, participant, prepare_item, reserve};
use crate::rig::{Ask, Connection, Reply, ask, call, limit, make_durable, plain, recovered};

const TTL: Duration = Duration::from_secs(5);

fn client(id: u64) -> Connection {
    Connection { client: ClientId(id), rpc: RpcId(1), wall: NOW, ..Connection::default() }
}

/// A prepare that commits. It claims to shrink, which must gain it nothing.
fn at_once(change: Change, value: &[u8]) -> Prepare<'_> {
    Prepare {
        priority: Priority::default(),
        shrinks: Shrinks { memory: true, table: true },
        commits: true,
        is_fast: false,
        is_add: false,
        grace_period: Duration::ZERO,
        intent: Intent { change, index: 0, peers: &[], value },
    }
}

fn encoded(prepare: &Prepare<'_>) -> Vec<u8> {
    let mut item = Vec::new();
    prepare.write(&mut item);
    item
}

fn commit(store: &Store, client: &mut Connection, key: &[u8], prepare: &Prepare<'_>) -> Reply {
    call(store, client, ask(Op::Prepare, key, &encoded(prepare)))
}

/// A connection on which client 1 has just committed its lock of a key.
fn decided(store: &Store, key: &[u8]) -> Connection {
    // Decisions and reads have no rpc ids.
    let mut own = Connection { rpc: RpcId(0), ..client(1) };
    let record = participant(1, key).key(RecordKind::Lock);
    own.send(store, &[ask(Op::Decide, &record, &[Decision::Commit as u8])]);
    Connection { session: own.session, next_id: own.next_id, ..Connection::default() }
}

#[test]
fn a_commit_of_one_key_waits_only_for_backups_and_applies_once_also_after_a_crash() {
    let store = filled();
    store.durability().enable_disk_sync();
    let item = encoded(&at_once(Change::Write, b"new"));
    let rules = RejectRules { unless_version: Some(Version(1)), ..RejectRules::default() };
    let swap = || Ask { rules, ..ask(Op::Prepare, b"k", &item) };
    assert_eq!(client(1).try_call(&store, swap()), None);
    assert_eq!((store.next_record(), store.durability().awaited_sync()), (None, None));
    assert_eq!(client(2).call(&store, swap()).status, Status::Rejected, "the loser does not wait");
    make_durable(&store);
    for store in [&recovered(&store), &store] {
        assert_eq!(call(store, &mut client(1), swap()), Reply::new(Status::Ok, 2, b""));
        assert_eq!(plain(store, Op::Read, b"k", b""), Reply::new(Status::Ok, 2, b"new"));
    }
}

#[test]
fn the_removal_of_one_key_is_a_yes_even_if_the_key_is_absent() {
    let store = filled();
    for id in [1, 2] {
        let removed = commit(&store, &mut client(id), b"k", &at_once(Change::Remove, b""));
        assert_eq!(removed, Reply::new(Status::Ok, 1, b""));
        assert_eq!(plain(&store, Op::Read, b"k", b"").status, Status::Absent);
    }
}

#[test]
fn a_commit_of_one_key_yields_to_locks_and_older_reservations_and_ends_its_own() {
    let store = filled();
    let young = at_once(Change::Write, b"new");
    let status = |id, prepare: &Prepare<'_>| commit(&store, &mut client(id), b"k", prepare).status;
    assert!(locks(&store, 1, b"k", Change::Read, b""));
    assert_eq!(status(2, &young), Status::Rejected);
    decide(&store, 1, b"k", Decision::Abort);
    let ticket = Priority::ticket(WallTime(NOW.0 - 9_000), 0);
    let priority = Priority { ticket, age: Duration::from_millis(9) };
    let mut holder = Connection::default();
    assert_eq!(reserve(&store, &mut holder, b"k", priority).status, Status::Ok);
    assert_eq!(status(3, &young), Status::Rejected);
    assert_eq!(status(4, &Prepare { priority, ..young }), Status::Ok);
    assert_eq!(status(5, &young), Status::Ok);
}

#[test]
fn a_commit_of_one_key_sets_or_keeps_a_deadline_and_revives_no_expired_object() {
    let store = filled();
    let mut own = client(1);
    own.gives.ttl = Some(TTL);
    commit(&store, &mut own, b"k", &at_once(Change::Write, b"short"));
    let keeping = at_once(Change::WriteKeepingTtl, b"kept");
    assert_eq!(commit(&store, &mut own, b"k", &keeping), Reply::new(Status::Ok, 3, b""));
    own.wall = NOW + TTL;
    let item = encoded(&keeping);
    let rules = RejectRules { unless_version: Some(Version(3)), ..RejectRules::default() };
    let late = call(&store, &mut own, Ask { rules, ..ask(Op::Prepare, b"k", &item) });
    assert_eq!(late.status, Status::Rejected);
    assert_eq!(plain(&store, Op::Read, b"k", b"").status, Status::Absent);
}

#[test]
fn without_room_a_commit_of_one_key_may_add_a_deadline_but_no_data() {
    let limited = filled();
    let key = 0_u32.to_le_bytes();
    plain(&limited, Op::Write, &key, &[0; 900]);
    limit(&limited, 1);
    for (store, refusal) in [(full(), Status::OutOfMemory), (limited, Status::QuotaExceeded)] {
        let write = |id, value: &[u8]| {
            with_retries(&store, || {
                let mut own = client(id);
                own.gives.ttl = Some(TTL);
                commit(&store, &mut own, &key, &at_once(Change::Write, value)).status
            })
        };
        assert_eq!(write(1, &[1; 1_800]), refusal);
        assert_eq!(write(2, &[1; 900]), Status::Ok);
    }
}

#[test]
fn only_a_change_without_peers_commits_at_once_and_only_from_version_14() {
    let store = filled();
    let alone = Prepare { shrinks: Shrinks::default(), ..at_once(Change::Write, b"new") };
    let with_peer = Prepare { intent: Intent { peers: &[0; 12], ..alone.intent }, ..alone };
    for (id, prepare) in [(1, with_peer), (2, at_once(Change::Read, b""))] {
        assert_eq!(commit(&store, &mut client(id), b"k", &prepare).status, Status::Invalid);
    }
    assert_eq!(plain(&store, Op::Read, b"k", b"").value, b"old");
}

#[test]
fn a_connection_reads_its_own_commit_at_once_and_a_crash_gives_the_same_object() {
    let store = filled();
    assert!(locks(&store, 1, b"k", Change::Write, b"new"));
    let heir = recovered(&store);
    let mut own = decided(&store, b"k");
    let new = Reply::new(Status::Ok, 2, b"new");
    assert_eq!(own.read(&store, b"k"), Some(new.clone()));
    assert_eq!(Connection::default().read(&store, b"k"), None);
    assert_eq!(Connection::default().write(&store, b"k", b"later"), None);
    assert_eq!(own.read(&store, b"k"), None, "no lock stands for that write");
    decide(&heir, 1, b"k", Decision::Commit);
    assert_eq!(plain(&heir, Op::Read, b"k", b""), new);
}

#[test]
fn a_read_waits_for_a_commit_of_a_new_key_or_of_a_lock_that_is_not_durable() {
    let store = filled();
    assert!(locks(&store, 1, b"new", Change::Write, b"v"));
    assert_eq!(decided(&store, b"new").read(&store, b"new"), None);
    let store = filled();
    let item = prepare_item(Change::Write, b"v", Shrinks::default());
    client(1).send(&store, &[ask(Op::Prepare, b"k", &item)]);
    assert_eq!(decided(&store, b"k").read(&store, b"k"), None);
}

#[test]
fn a_miss_behind_a_decision_waits_only_for_the_removals_of_others() {
    for has_other_removal in [false, true] {
        let store = filled();
        plain(&store, Op::Write, b"other", b"v");
        assert!(locks(&store, 1, b"k", Change::Remove, b""));
        if has_other_removal {
            assert_eq!(Connection::default().remove(&store, b"other"), None);
        }
        let miss = decided(&store, b"k").read(&store, b"k").map(|reply| reply.status);
        assert_eq!(miss, (!has_other_removal).then_some(Status::Absent));
    }
}

planted::caught! {
    ramkeep_master::mutants::SHOW_UNCERTAIN_VERSION => a_read_waits_for_a_commit_of_a_new_key_or_of_a_lock_that_is_not_durable,
    ramkeep_master::mutants::OWN_REMOVAL_SHOWS_OTHERS => a_miss_behind_a_decision_waits_only_for_the_removals_of_others,
}
