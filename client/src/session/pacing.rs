//! Lets the transactions that have begun end before further ones read, while a popular key is being written.
//!
//! A read is cheap, and a commit is slow. So after a burst, all transactions read at once, and then wait for their
//! commits in one long queue. Each write of a key that they have read outdates that whole queue. They all run again,
//! which makes the queue longer still. With pacing, the backlog waits *before* its reads, where a write costs it nothing:
//!
//! ```text
//!  without   read --> 20,000 wait --> commit
//!  with      19,750 wait --> read --> 250 wait --> commit
//! ```
//!
//! # Invariants
//! 1. Only reads of a *popular* key are held: one that a transaction has reserved as shared within [`PACED_FOR`].
//!    Readers reserve a key only after conflicts, so pacing ends with the writes.
//! 2. A read with a reservation is never held. Of the others, the oldest transaction's goes first.
//! 3. An endless stream of other operations does not hold a read for ever.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Item, Op};
use ramkeep_wire::transaction::{UseMode, Watch, WatchPurpose};
use ramkeep_wire::{KeyHash, Micros};

use super::slots::{OpId, OperationSlot};

/// Number of unanswered reads and steps of commits at which further reads are held. A write outdates about this many
/// transactions, so the number is just large enough for full messages and shared syncs.
pub(super) const MAX_UNANSWERED: usize = 256;
/// Number of other operations after which a held read leaves in any case.
pub(super) const MAX_OVERTAKING: usize = 16;
pub(super) const PACED_FOR: Duration = Duration::from_secs(1);

/// The held reads of one server.
#[derive(Debug, Default)]
pub(super) struct ReadPacing {
    /// The popular keys, each with the time at which it ceases to be one.
    popular: BTreeMap<KeyHash, Micros>,
    prune_at: Micros,
    /// The reads, by when their transactions began. Those that have finished meanwhile are skipped when they are due.
    held: BinaryHeap<Reverse<(Micros, OpId)>>,
    /// The reads of popular keys, and the steps of commits, for which the server owes an answer.
    unanswered: usize,
    /// The operations that were sent since a read was last released.
    overtaking: usize,
}

impl ReadPacing {
    /// Takes an operation that is about to be queued, and marks in its slot whether it counts as unanswered once it is
    /// sent. Returns whether it is held instead of being queued.
    #[inline]
    pub(super) fn mark_and_hold(
        &mut self,
        now: Micros,
        op: OpId,
        slot: &mut OperationSlot,
    ) -> bool {
        slot.is_paced = slot.step.is_some();
        slot.op == Op::Watch && self.mark_and_hold_read(now, op, slot)
    }

    fn mark_and_hold_read(&mut self, now: Micros, op: OpId, slot: &mut OperationSlot) -> bool {
        let item = Item::read(&mut Reader(&slot.item)).ok();
        let watch = item.and_then(|item| Watch::read(item.value));
        let Some(watch) = watch.filter(|watch| watch.purpose == WatchPurpose::Read) else {
            return false;
        };
        if now >= self.prune_at {
            self.popular.retain(|_, until| now < *until);
            self.prune_at = now + PACED_FOR;
        }
        if watch.mode == UseMode::Shared {
            self.popular.insert(slot.hash, now + PACED_FOR);
            // Otherwise the whole backlog would move on into the key's queue while a writer waits there.
            slot.is_paced = true;
        }
        let is_popular = self.popular.get(&slot.hash).is_some_and(|until| now < *until);
        let is_held = is_popular && watch.priority.ticket == 0;
        if is_held {
            slot.is_paced = true;
            let began = Micros(now.0.saturating_sub(watch.priority.age.as_micros() as u64));
            self.held.push(Reverse((began, op)));
        }
        is_held
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    /// Whether a held read may leave, once the server's other operations have.
    #[inline]
    pub(super) fn has_due_read(&self) -> bool {
        !self.held.is_empty() && self.unanswered < MAX_UNANSWERED
    }

    /// The read that leaves next, if one goes before the server's other operations, or there are none.
    #[inline]
    pub(super) fn release(&mut self, has_others: bool) -> Option<OpId> {
        let is_due = self.overtaking >= MAX_OVERTAKING || (!has_others && self.has_due_read());
        if !is_due {
            return None;
        }
        self.overtaking = 0;
        self.held.pop().map(|Reverse((_, op))| op)
    }

    #[inline]
    pub(super) fn count_sent(&mut self, is_paced: bool) {
        self.unanswered += usize::from(is_paced);
        self.overtaking += 1;
    }

    #[inline]
    pub(super) fn count_answer(&mut self, is_paced: bool) {
        self.unanswered = self.unanswered.saturating_sub(usize::from(is_paced));
    }

    /// The connection has ended, so the server owes no answers.
    pub(super) fn link_down(&mut self) {
        self.unanswered = 0;
    }
}
