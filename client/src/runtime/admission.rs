//! The admission queue: callers that wait for capacity, first come, first served.
//!
//! A session limits its pending work by four resources, which together are its [`Capacity`]: slots (one for
//! each operation), bytes, rpc ids (one for each mutation), and requests to the coordinators. A caller that
//! lacks any of them draws a *ticket*, which is its position in the queue.
//!
//! To *admit* a caller is to reserve capacity for it and to wake it. The caller then begins its operations
//! itself. The queue cannot do that, because the caller's future only borrows the keys and values.
//!
//! This is the client's backpressure. Without the queue, small calls would take each slot as it comes
//! free, and a large batch would starve. Say that 100 slots are free, and no rpc id:
//!
//! ```text
//!  ticket  needs                 result
//!  1       1 slot, 1 rpc id      waits for an rpc id
//!  2       1 slot                passes, because it takes nothing that 1 lacks
//!  3       4,096 slots           waits for slots
//!  4       1 slot                waits, so that slots add up for 3
//! ```
//!
//! # Invariants
//! 1. A caller overtakes an earlier caller only if it needs none of the resources that the earlier caller
//!    lacks.
//! 2. A caller keeps its ticket until it begins, however often it has to wait.
//! 3. If an admitted caller's future is not polled, its reservation ends once the queue has stalled for
//!    [`STALL_TIMEOUT`]. So such a future cannot block other callers for long.

use std::collections::BTreeMap;
use std::task::Waker;
use std::time::Duration;

use ramkeep_wire::Micros;

use crate::session::Capacity;

/// The interval at which the queue checks for a *stall*: no caller was admitted or has begun. If no operation
/// is pending either, nothing will free capacity, so one such interval ends the reservations.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// How long a stall may last before the reservations end, if operations are pending. Those operations may
/// free capacity soon, or may wait for a recovery.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);

/// A caller's position in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Ticket(u64);

struct QueuedCaller {
    need: Capacity,
    deadline: Micros,
    waker: Option<Waker>,
}

/// The callers of a shard that wait for capacity, in the order of their tickets.
#[derive(Default)]
pub(super) struct AdmissionQueue {
    tickets: u64,
    /// One queue each for reads, mutations and requests, because they need different resources.
    waiting: [BTreeMap<Ticket, QueuedCaller>; 3],
    /// The callers that have reserved capacity and have not begun yet.
    admitted: BTreeMap<Ticket, QueuedCaller>,
    /// The sum of their needs.
    reserved: Capacity,
    /// A caller was admitted or has begun since the last check.
    has_progressed: bool,
    /// The time of the last check that found progress, or ended the reservations.
    stalled_since: Micros,
    /// The time of the next check. `None`: the queue is empty.
    check_at: Option<Micros>,
    /// A lower bound on the callers' deadlines.
    deadline: Micros,
}

impl AdmissionQueue {
    /// Whether a caller may begin without a ticket.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.check_at.is_none()
    }

    /// When [`AdmissionQueue::check`] is due.
    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.check_at.map(|at| at.min(self.deadline))
    }

    /// Issues a ticket for the end of the queue.
    pub(super) fn draw(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    /// Queues a caller at the position of its ticket.
    pub(super) fn join(&mut self, now: Micros, ticket: Ticket, need: Capacity, deadline: Micros) {
        if self.is_empty() {
            self.check_at = Some(now + CHECK_INTERVAL);
            self.deadline = deadline;
            self.stalled_since = now;
        }
        self.deadline = self.deadline.min(deadline);
        let kind = usize::from(need.rpc_ids > 0) + 2 * usize::from(need.requests > 0);
        self.waiting[kind].insert(ticket, QueuedCaller { need, deadline, waker: None });
    }

    /// If the caller must still wait, registers `waker` and returns true. Otherwise removes the caller from
    /// the queue and returns false, and the caller may try to begin.
    pub(super) fn waits(&mut self, ticket: Ticket, waker: &Waker) -> bool {
        match self.waiting.iter_mut().find_map(|waiters| waiters.get_mut(&ticket)) {
            Some(waiter) => waiter.waker = Some(waker.clone()),
            None => {
                self.leave(ticket);
                return false;
            }
        }
        true
    }

    /// Removes a caller, and ends its reservation.
    pub(super) fn leave(&mut self, ticket: Ticket) {
        for waiting in &mut self.waiting {
            waiting.remove(&ticket);
        }
        if let Some(waiter) = self.admitted.remove(&ticket) {
            self.reserved = self.reserved.minus(waiter.need);
            self.has_progressed = true;
        }
        self.clear_timer_if_empty();
    }

    fn clear_timer_if_empty(&mut self) {
        if self.admitted.is_empty() && self.waiting.iter().all(BTreeMap::is_empty) {
            self.check_at = None;
        }
    }

    /// Reserves capacity out of `free` for the first callers, and wakes them.
    pub(super) fn admit(&mut self, free: Capacity, mut wake: impl FnMut(Waker)) {
        let mut lacking = Capacity::NONE;
        let mut is_open = [true; 3];
        while let Some(kind) = (0..is_open.len())
            .filter(|kind| is_open[*kind] && !self.waiting[*kind].is_empty())
            .min_by_key(|kind| self.waiting[*kind].keys().next())
        {
            let first = self.waiting[kind].first_entry().expect("it is not empty");
            let need = first.get().need;
            let lacks = need.minus(free.minus(self.reserved));
            if lacks != Capacity::NONE || need.overlaps(lacking) {
                lacking = lacking.plus(lacks);
                is_open[kind] = false;
                continue;
            }
            let (ticket, mut waiter) = first.remove_entry();
            waiter.waker.take().map(&mut wake);
            self.reserved = self.reserved.plus(need);
            self.admitted.insert(ticket, waiter);
            self.has_progressed = true;
        }
    }

    /// Removes and wakes the callers whose deadline has passed. Returns true after a stall, which
    /// ends all reservations. `is_idle` means that no operation is pending.
    pub(super) fn check(
        &mut self,
        now: Micros,
        is_idle: bool,
        mut wake: impl FnMut(Waker),
    ) -> bool {
        if self.deadline <= now {
            self.deadline = Micros::NEVER;
            for callers in self.waiting.iter_mut().chain([&mut self.admitted]) {
                let late = callers.extract_if(.., |_, waiter| waiter.deadline <= now);
                late.filter_map(|(_, late)| late.waker).for_each(&mut wake);
                let deadlines = callers.values().map(|waiter| waiter.deadline);
                self.deadline = deadlines.fold(self.deadline, Micros::min);
            }
        }
        let mut is_stalled = false;
        if self.check_at.is_some_and(|at| at <= now) {
            self.check_at = Some(now + CHECK_INTERVAL);
            let has_progressed = std::mem::take(&mut self.has_progressed);
            is_stalled = !has_progressed && (is_idle || now >= self.stalled_since + STALL_TIMEOUT);
            if has_progressed || is_stalled {
                self.stalled_since = now;
            }
        }
        if is_stalled {
            // The admitted callers have not begun, so their futures may never be polled again. A caller that
            // is polled later still has its ticket, and has lost only its reservation.
            self.admitted.clear();
        }
        let needs = self.admitted.values().map(|waiter| waiter.need);
        self.reserved = needs.fold(Capacity::NONE, Capacity::plus);
        self.clear_timer_if_empty();
        is_stalled
    }

    /// Wakes all waiting callers. They keep their positions.
    pub(super) fn wake_all(&mut self, wake: impl FnMut(Waker)) {
        let all = self.waiting.iter_mut().flat_map(BTreeMap::values_mut);
        all.filter_map(|waiter| waiter.waker.take()).for_each(wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FREE: Capacity = Capacity { slots: 100, bytes: 10, rpc_ids: 100, requests: 1 };

    fn write(bytes: usize) -> Capacity {
        Capacity { slots: 1, bytes, rpc_ids: 1, requests: 0 }
    }

    fn read() -> Capacity {
        Capacity { rpc_ids: 0, ..write(1) }
    }

    fn queue_of<const N: usize>(needs: [Capacity; N]) -> (AdmissionQueue, [Ticket; N]) {
        let mut queue = AdmissionQueue::default();
        let tickets = needs.map(|need| {
            let ticket = queue.draw();
            queue.join(Micros(0), ticket, need, Micros(1_000_000));
            ticket
        });
        (queue, tickets)
    }

    fn admitted(queue: &mut AdmissionQueue, free: Capacity) -> Vec<Ticket> {
        queue.admit(free, drop);
        queue.admitted.keys().copied().collect()
    }

    #[test]
    fn small_callers_do_not_pass_a_large_one() {
        let (mut queue, [small, large, last, reader, request]) =
            queue_of([write(4), write(8), write(1), read(), Capacity::REQUEST]);
        assert_eq!(admitted(&mut queue, FREE), [small, request]);
        queue.leave(small);
        assert_eq!(admitted(&mut queue, FREE), [large, last, reader, request]);
    }

    #[test]
    fn a_read_passes_writes_that_lack_only_rpc_ids() {
        let (mut queue, [_, reader]) = queue_of([write(1), read()]);
        assert_eq!(admitted(&mut queue, Capacity { rpc_ids: 0, ..FREE }), [reader]);
    }

    #[test]
    fn an_unused_reservation_ends_only_at_a_standstill() {
        let (mut queue, [resting, next]) = queue_of([write(8), write(8)]);
        let after = |checks| Micros(0) + CHECK_INTERVAL * checks;
        assert_eq!(admitted(&mut queue, FREE), [resting]);
        assert!(!queue.check(after(1), true, drop), "it was just admitted");
        assert!(!queue.check(after(2), false, drop), "room will come free");
        assert!(queue.check(after(3), true, drop));
        assert_eq!(admitted(&mut queue, FREE), [next]);
        assert!(!queue.waits(resting, Waker::noop()), "it may still try");
        assert!(!queue.waits(next, Waker::noop()) && queue.is_empty());
    }

    #[test]
    fn a_caller_is_woken_at_its_deadline() {
        let (mut queue, [ticket]) = queue_of([write(99)]);
        assert!(queue.waits(ticket, Waker::noop()));
        let mut woken = 0;
        queue.check(Micros(999_999), false, |_| woken += 1);
        assert_eq!((woken, queue.next_timeout()), (0, Some(Micros(1_000_000))));
        queue.check(Micros(1_000_000), false, |_| woken += 1);
        assert!(woken == 1 && queue.is_empty());
    }
}
