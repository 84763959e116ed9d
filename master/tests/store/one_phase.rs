//! Commits in one phase.

use std::sync::mpsc::{self, TryRecvError};

use ramkeep_master::store::Store;
use ramkeep_wire::commit::{Commit, CommitPart};
use ramkeep_wire::data::{Attributes, Item, Op, RejectRules, Status};
use ramkeep_wire::entry::Entry;
use ramkeep_wire::transaction::{Change, Decision, Priority};
use ramkeep_wire::{ClientId, LogPosition, RpcId, TableId, Version};

use super::overdraft::full;
use super::transactions::{decide, filled, locks};
use crate::rig::{
    Connection, Reply, TABLE, ask, call, caller, each_entry, limit, make_durable, plain, recovered,
    segments, store, whole,
};

const OTHER: TableId = TableId(2);

pub(crate) fn write<'a>(key: &'a [u8], value: &'a [u8]) -> CommitPart<'a> {
    let item = Item {
        op: Op::Write,
        id: 0,
        table: TABLE,
        rpc: RpcId(0),
        rules: RejectRules::default(),
        key,
        value,
        attributes: Attributes::default(),
    };
    CommitPart { change: Change::Write, item }
}

pub(crate) fn encoded(parts: &[CommitPart<'_>], is_fast: bool) -> Vec<u8> {
    let mut value = Vec::new();
    Commit { priority: Priority::default(), is_fast, parts: parts.to_vec() }.write(&mut value);
    value
}

fn client(rpc: u64) -> Connection {
    caller(ClientId(7), rpc - 1, rpc)
}

fn commit(store: &Store, rpc: u64, parts: &[CommitPart<'_>]) -> Reply {
    call(store, &mut client(rpc), ask(Op::Commit, parts[0].item.key, &encoded(parts, true)))
}

fn read(store: &Store, key: &[u8]) -> Reply {
    plain(store, Op::Read, key, b"")
}

#[test]
fn a_commit_changes_all_keys_or_none_and_tells_their_versions() {
    let store = filled();
    let removal = |version| {
        let rules =
            RejectRules { unless_version: Some(Version(version)), ..RejectRules::default() };
        CommitPart { change: Change::Remove, item: Item { rules, ..write(b"k", b"").item } }
    };
    assert_eq!(commit(&store, 1, &[write(b"a", b"new"), removal(9)]).status, Status::Rejected);
    assert_eq!([b"a", b"k"].map(|key| read(&store, key).value), [&b""[..], b"old"]);
    let versions = commit(&store, 2, &[write(b"a", b"new"), removal(1)]).value;
    assert_eq!(versions, [read(&store, b"a").version.0, 0].map(u64::to_le_bytes).concat());
    let store = recovered(&store);
    assert_eq!([b"a", b"k"].map(|key| read(&store, key).value), [&b"new"[..], b""]);
    assert_eq!(commit(&store, 2, &[write(b"a", b"new"), removal(1)]).status, Status::Ok);
}

#[test]
fn the_entries_of_a_commit_share_a_head() {
    let store = store(true, 4_096, 40);
    for rpc in 1..40 {
        let value = [rpc; 150];
        let keys = [0, 1, 2, 3].map(|key| [rpc, key]);
        let parts = keys.each_ref().map(|key| write(key, &value));
        assert_eq!(commit(&store, rpc.into(), &parts).status, Status::Ok);
        let mut heads = Vec::new();
        each_entry(&store, LogPosition(u64::MAX), |end, entry| {
            if matches!(entry, Entry::Object(object) if object.value == value) {
                heads.push(end.segment());
            }
        });
        assert_eq!(heads, [heads[0]; 4]);
    }
    assert!(segments(&store).len() > 5);
}

#[test]
fn only_a_fast_commit_is_answered_before_the_sync_and_none_holds_a_lock() {
    for is_fast in [true, false] {
        let store = filled();
        store.durability().enable_disk_sync();
        let mut client = client(1);
        let value = encoded(&[write(b"a", b""), write(b"k", b"new")], is_fast);
        client.send(&store, &[ask(Op::Commit, b"a", &value)]);
        assert_eq!(read(&store, b"k").value, b"new");
        make_durable(&store);
        client.release(&store);
        if !is_fast {
            assert!(client.replies().is_empty());
            store.durability().set_synced(store.durability().awaited_sync().unwrap());
            client.release(&store);
        }
        assert_eq!(client.replies()[&0].status, Status::Ok);
    }
}

#[test]
fn a_resent_commit_gets_its_first_result_wherever_its_keys_are() {
    let store = filled();
    let mut parts = [write(b"k", b"new"), write(b"a", b"")];
    parts[1].item.table = OTHER;
    assert_eq!(commit(&store, 1, &parts).status, Status::NeedsTwoPhases);
    store.take_tablets(&[whole(OTHER)]).unwrap();
    assert_eq!(commit(&store, 1, &parts).status, Status::NeedsTwoPhases);
    assert_eq!(read(&store, b"k").value, b"old");
    assert_eq!(commit(&store, 2, &parts).status, Status::Ok);
    // This master takes only the first key's table.
    assert_eq!(commit(&recovered(&store), 2, &parts).status, Status::Ok);
}

#[test]
fn a_lock_of_two_phases_rejects_a_commit() {
    let store = filled();
    let parts = [write(b"a", b""), write(b"k", b"new")];
    assert!(locks(&store, 1, b"k", Change::Read, b""));
    assert_eq!(commit(&store, 1, &parts).status, Status::Rejected);
    decide(&store, 1, b"k", Decision::Abort);
    assert_eq!(commit(&store, 2, &parts).status, Status::Ok);
}

#[test]
fn a_commit_near_a_limit_is_declined_and_changes_nothing() {
    let limited = filled();
    limit(&limited, 300);
    for store in [limited, full()] {
        let parts = [write(b"a", &[1; 200]), write(b"b", &[1; 200])];
        assert_eq!(commit(&store, 1, &parts).status, Status::NeedsTwoPhases);
        assert_eq!(read(&store, b"a").value, b"");
    }
}

#[test]
fn without_backups_a_reader_sees_no_part_of_a_commit() {
    let store = store(false, 1 << 20, 16);
    let keys = Vec::from_iter((0..500_u16).map(u16::to_le_bytes));
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        let store = &store;
        let keys = &keys;
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                let [first, last] = [0, 499].map(|at| read(store, &keys[at]).value);
                assert!(first <= last, "{first:?} is newer than {last:?}");
            }
        });
        for rpc in 1..200 {
            let value = [rpc];
            let parts = Vec::from_iter(keys.iter().map(|key| write(key, &value)));
            assert_eq!(commit(store, rpc.into(), &parts).status, Status::Ok);
        }
    });
}

planted::caught! {
    ramkeep_master::mutants::COMMIT_SPANS_HEADS => the_entries_of_a_commit_share_a_head,
    ramkeep_master::mutants::COMMIT_BEFORE_SYNC => only_a_fast_commit_is_answered_before_the_sync_and_none_holds_a_lock,
    ramkeep_master::mutants::DECLINE_BEFORE_SAVED_RESULT => a_resent_commit_gets_its_first_result_wherever_its_keys_are,
    ramkeep_master::mutants::COMMIT_IGNORES_LOCKS => a_lock_of_two_phases_rejects_a_commit,
    ramkeep_master::mutants::COMMIT_SHOWS_PART => without_backups_a_reader_sees_no_part_of_a_commit,
}
