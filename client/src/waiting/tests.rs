//! The queue of a lock and the roster of a group, on a table in virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ramkeep_wire::{Micros, TableId, Version};

use super::{GroupKeys, Listing, LockHost, LockQueue, MemberView, WaitingHost};
use crate::{AnyOperation, Error, Object, Operation, Outcome, mutants};

const SECOND: Duration = Duration::from_secs(1);

type ValueAndDeadline = (Vec<u8>, Micros);

/// A table that only one contender uses at a time, so every wait lasts until its deadline.
#[derive(Default)]
struct VirtualTable {
    now: Cell<Micros>,
    objects: RefCell<BTreeMap<Vec<u8>, ValueAndDeadline>>,
}

impl VirtualTable {
    fn pass(&self, time: Duration) {
        self.now.set(self.now() + time);
        self.objects.borrow_mut().retain(|_, (_, deadline)| self.now() < *deadline);
    }

    fn put(&self, key: &[u8], value: Vec<u8>, ttl: Duration) {
        self.objects.borrow_mut().insert(key.to_vec(), (value, self.now() + ttl));
        self.pass(Duration::ZERO);
    }

    fn read(&self, key: &[u8]) -> Option<Object> {
        let (value, deadline) = self.objects.borrow().get(key)?.clone();
        let ttl = Some(deadline.since(self.now()));
        Some(Object { value: value.into(), version: Version(1), is_counter: false, ttl })
    }

    /// A waiter that has drawn a ticket.
    fn join(&self) -> LockQueue {
        let mut waiter = newcomer();
        finish(waiter.join(self));
        waiter
    }
}

impl WaitingHost for VirtualTable {
    fn table(&self) -> TableId {
        TableId(1)
    }

    fn now(&self) -> Micros {
        self.now.get()
    }

    fn operation_timeout(&self) -> Duration {
        SECOND
    }

    async fn run(&self, operation: AnyOperation<'_>, deadline: Micros) -> Result<Outcome, Error> {
        let AnyOperation::Basic(operation) = operation else {
            self.sleep_until(deadline).await;
            return Err(Error::Timeout { maybe_applied: false });
        };
        match operation {
            Operation::Read { key, .. } => return Ok(Outcome::Read(self.read(key))),
            Operation::Put { key, object, .. } => self.put(key, Vec::new(), object.ttl.unwrap()),
            Operation::Remove { key, .. } => self.put(key, Vec::new(), Duration::ZERO),
            Operation::Expire { key, ttl, .. } => {
                self.put(key, self.read(key).unwrap().value.into(), ttl.unwrap());
            }
            other => unreachable!("a queue needs no {other:?}"),
        }
        Ok(Outcome::Written(Version(1)))
    }
}

impl LockHost for VirtualTable {
    const DEADLINE_GRACE: Duration = Duration::ZERO;

    async fn sleep_until(&self, time: Micros) {
        self.pass(time.since(self.now()));
    }

    async fn edit(
        &self,
        key: &[u8],
        ttl: Duration,
        change: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<(), Error> {
        let new = change(&self.read(key).map(|old| old.value).unwrap_or_default());
        let ttl = if new.is_empty() { Duration::ZERO } else { ttl };
        self.put(key, new, ttl);
        Ok(())
    }
}

fn newcomer() -> LockQueue {
    LockQueue::new("lock".into(), 10 * SECOND, 7)
}

fn finish<T>(work: impl Future<Output = Result<T, Error>>) -> T {
    match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result.unwrap(),
        Poll::Pending => unreachable!("virtual time passes at once"),
    }
}

#[test]
fn a_newcomer_passes_dead_waiters_and_no_living_one() {
    let table = VirtualTable::default();
    let mut first = table.join();
    assert!(!finish(newcomer().is_vacant(&table)), "the waiter is just arriving");
    assert!(finish(first.wait_for_turn(&table)));
    (0..100).for_each(|_| drop(table.join()));
    table.pass(5 * SECOND);
    assert!(!finish(newcomer().is_vacant(&table)));
    table.pass(5 * SECOND);
    assert!(finish(newcomer().is_vacant(&table)));
    assert!(table.objects.borrow().is_empty());
}

#[test]
fn many_stalled_waiters_cost_one_timeout_and_must_join_again() {
    let table = VirtualTable::default();
    let mut stalled = Vec::from_iter((0..200).map(|_| table.join()));
    assert!(finish(table.join().wait_for_turn(&table)));
    assert_eq!(table.now().since(Micros(0)).as_secs(), 2);
    assert!(!finish(stalled[0].wait_for_turn(&table)));
    finish(stalled[0].join(&table));
    assert!(finish(stalled[0].wait_for_turn(&table)));
}

#[test]
fn a_queue_lasts_while_its_waiter_lives_and_expires_after_its_death() {
    let table = VirtualTable::default();
    table.put(b"lock", Vec::new(), 600 * SECOND);
    assert!(finish(table.join().wait_for_turn(&table)));
    assert_eq!(table.now(), Micros(0) + 600 * SECOND);
    table.pass(20 * SECOND);
    assert!(table.objects.borrow().is_empty());
}

fn member(table: &VirtualTable, id: u64, seconds: u32) -> Listing {
    let listing = Listing { keys: GroupKeys("group".into()), id };
    table.put(&listing.keys.member(id), Vec::new(), seconds * SECOND);
    finish(listing.announcement().apply(table, &listing.keys));
    listing
}

/// Brings a view up to date, and returns the members whose keys that has read.
fn refresh(table: &VirtualTable, keys: &GroupKeys, view: &mut MemberView) -> Vec<u64> {
    view.handle_roster(table.read(&keys.roster()).as_ref());
    let due = Vec::from_iter(view.due(table.now()));
    view.handle_reads(table.now(), due.iter().map(|id| table.read(&keys.member(*id))).collect());
    due
}

#[test]
fn a_check_removes_only_dead_members_and_restores_its_own() {
    let table = VirtualTable::default();
    let [own, ..] = [(3, 9_000), (1, 1), (2, 9)].map(|(id, seconds)| member(&table, id, seconds));
    let listed = || refresh(&table, &own.keys, &mut MemberView::default());
    table.pass(2 * SECOND);
    finish(finish(own.check(&table)).apply(&table, &own.keys));
    assert_eq!(listed(), [3, 2]);
    table.put(&own.keys.roster(), Vec::new(), Duration::ZERO);
    for _ in 0..8 {
        finish(finish(own.check(&table)).apply(&table, &own.keys));
        table.pass(1_000 * SECOND);
        assert_eq!(listed(), [3]);
    }
    table.pass(3_600 * SECOND);
    assert!(table.objects.borrow().is_empty());
}

#[test]
fn a_watcher_reads_a_member_only_after_an_announcement_and_at_its_deadline() {
    let table = VirtualTable::default();
    let [_, second] = [(1, 2), (2, 9)].map(|(id, seconds)| member(&table, id, seconds));
    let mut view = MemberView::default();
    let mut after = |seconds| {
        table.pass(seconds * SECOND);
        (refresh(&table, &second.keys, &mut view), view.take_has_changed(), view.members().len())
    };
    assert_eq!(after(0), (vec![1, 2], true, 2));
    assert_eq!(after(1), (vec![], false, 2));
    assert_eq!(after(1), (vec![1], true, 1));
    finish(second.announcement().apply(&table, &second.keys));
    assert_eq!(after(1), (vec![2], false, 1));
    finish(second.withdrawal().apply(&table, &second.keys));
    assert_eq!(after(0), (vec![], true, 0));
}

planted::caught! {
    mutants::UNLIST_THE_LIVING => a_check_removes_only_dead_members_and_restores_its_own,
    mutants::LOCK_SKIPS_QUEUE => a_newcomer_passes_dead_waiters_and_no_living_one,
}
