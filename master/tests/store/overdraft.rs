//! Transactions that shrink as a whole, on a master that is full or above a quota.

use std::ops::RangeFrom;

use ramkeep_master::store::Store;
use ramkeep_wire::ClientId;
use ramkeep_wire::access::Access;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::limits::COMMIT_WINDOW_BYTES;
use ramkeep_wire::transaction::{Change, Decision, Shrinks, Watch, WatchPurpose};

use super::transactions::{decide, locks, prepare_item};
use crate::rig::{TABLE, ask, call_of, make_durable, plain, recovered, store};

const SHRINKS: Shrinks = Shrinks { memory: true, table: true };
/// A quarter of it is the margin for locks, and an eighth the most debt.
const SEGMENT: u32 = 16 << 10;

pub(crate) fn with_retries(store: &Store, mut run: impl FnMut() -> Status) -> Status {
    let attempts = std::iter::repeat_with(|| {
        make_durable(store);
        run()
    });
    let answered = attempts.take(100).find(|status| *status != Status::RetryLater);
    answered.expect("the cleaner makes room")
}

fn prepare(store: &Store, client: u64, key: &[u8], len: usize, shrinks: Shrinks) -> Status {
    let item = prepare_item(Change::Write, &vec![1; len], shrinks);
    let run = || call_of(ClientId(client), store, 0, 1, ask(Op::Prepare, key, &item)).status;
    with_retries(store, run)
}

/// Commits a new object with the next client.
fn add(store: &Store, clients: &mut RangeFrom<u64>, len: usize, shrinks: Shrinks) -> Status {
    let client = clients.next().unwrap();
    let key = client.to_le_bytes();
    let status = prepare(store, client, &key, len, shrinks);
    if status == Status::Ok {
        decide(store, client, &key, Decision::Commit);
        decide(store, client, &key, Decision::Forget);
    }
    status
}

/// A full store. Its keys are numbers of four bytes, with values of 900 bytes from 0 on.
pub(crate) fn full() -> Store {
    let store = store(true, SEGMENT, 8);
    let mut keys = 0_u32..;
    for len in [900, 1] {
        let write = |key: u32| plain(&store, Op::Write, &key.to_le_bytes(), &vec![0; len]).status;
        keys.find(|key| with_retries(&store, || write(*key)) == Status::OutOfMemory);
    }
    store
}

fn remove(store: &Store, key: &[u8]) {
    let status = with_retries(store, || plain(store, Op::Remove, key, b"").status);
    assert_eq!(status, Status::Ok);
}

#[test]
fn a_full_master_admits_a_bounded_growth_for_transactions_that_shrink() {
    let store = full();
    let clients = &mut (1..);
    assert_eq!(add(&store, clients, 400, Shrinks::default()), Status::OutOfMemory);
    let admitted = (0..10).filter(|_| add(&store, clients, 400, SHRINKS) == Status::Ok);
    assert_eq!(admitted.count(), 4, "2 KiB, at 456 bytes each");
    // What is removed repays the debt, also while the master stays full.
    remove(&store, &0_u32.to_le_bytes());
    assert_eq!(add(&store, clients, 400, Shrinks::default()), Status::OutOfMemory);
    let admitted = (0..10).filter(|_| add(&store, clients, 400, SHRINKS) == Status::Ok);
    assert_eq!(admitted.count(), 2);
}

#[test]
fn aborts_and_locks_that_add_nothing_neither_use_up_nor_renew_the_overdraft() {
    let store = full();
    for client in 1..=10 {
        assert_eq!(prepare(&store, client, b"new", 1_500, SHRINKS), Status::Ok);
        decide(&store, client, b"new", Decision::Abort);
    }
    let clients = &mut (100..);
    let old = 0_u32.to_le_bytes();
    let admitted = (11..=20).filter(|client| {
        assert_eq!(prepare(&store, *client, &old, 900, SHRINKS), Status::Ok);
        let status = add(&store, clients, 400, SHRINKS);
        decide(&store, *client, &old, Decision::Abort);
        status == Status::Ok
    });
    assert_eq!(admitted.count(), 4);
}

#[test]
fn a_margin_that_other_locks_have_taken_is_a_conflict_and_no_lack_of_memory() {
    let store = full();
    let overwrite = |client, key: u32| prepare(&store, client, &key.to_le_bytes(), 900, SHRINKS);
    assert!((0..4).all(|key| overwrite(1 + u64::from(key), key) == Status::Ok));
    assert_eq!(overwrite(5, 4), Status::Rejected);
    assert_eq!(prepare(&store, 6, b"large", 5_000, SHRINKS), Status::OutOfMemory);
    decide(&store, 1, &0_u32.to_le_bytes(), Decision::Abort);
    assert_eq!(overwrite(7, 4), Status::Ok);
}

#[test]
fn a_table_far_above_its_quota_admits_a_bounded_growth_for_transactions_that_shrink_it() {
    const LEN: usize = COMMIT_WINDOW_BYTES / 4 - 8;
    let store = store(true, 4 << 20, 8);
    let clients = &mut (1..);
    assert!((0..5).all(|_| add(&store, clients, LEN, Shrinks::default()) == Status::Ok));
    let mut access = Access::default();
    access.set_quota(TABLE, Some(100)).unwrap();
    store.set_access(access.clone());
    let of_other_table = Shrinks { table: false, ..SHRINKS };
    assert_eq!(add(&store, clients, 1, of_other_table), Status::QuotaExceeded);
    assert!((0..4).all(|_| add(&store, clients, LEN, SHRINKS) == Status::Ok));
    store.set_access(access);
    assert_eq!(add(&store, clients, 1, SHRINKS), Status::QuotaExceeded);
    remove(&store, &1_u64.to_le_bytes());
    assert_eq!(add(&store, clients, LEN, SHRINKS), Status::Ok);
    assert_eq!(add(&store, clients, 1, SHRINKS), Status::QuotaExceeded);
}

#[test]
fn a_lock_does_not_store_that_its_transaction_shrinks() {
    let store = store(true, 4_096, 8);
    assert_eq!(prepare(&store, 1, b"k", 3, SHRINKS), Status::Ok);
    let store = recovered(&store);
    decide(&store, 1, b"k", Decision::Commit);
    assert_eq!(plain(&store, Op::Read, b"k", b"").value, [1; 3]);
}

#[test]
fn a_measure_tells_the_length_also_of_a_locked_key() {
    let store = store(true, 4_096, 8);
    plain(&store, Op::Write, b"k", &[0; 300]);
    assert!(locks(&store, 1, b"k", Change::Remove, b""));
    let watch = Watch { purpose: WatchPurpose::Measure, ..Watch::default() };
    let mut item = Vec::new();
    watch.write(&mut item);
    assert_eq!(plain(&store, Op::Watch, b"k", &item).value, 300_u32.to_le_bytes());
    assert_eq!(plain(&store, Op::Watch, b"none", &item).status, Status::Absent);
}

planted::caught! {
    ramkeep_master::mutants::OVERDRAW_WITHOUT_END => a_full_master_admits_a_bounded_growth_for_transactions_that_shrink,
}
