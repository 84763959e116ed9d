//! Virtual time: a queue of future events in a stable order.
//!
//! # Invariants
//! 1. Events come out by time, and at one time in the order in which they were put in.
//! 2. Time never goes back: an event put in for the past happens now.

use std::collections::BTreeMap;

use ramkeep_wire::Micros;

/// The queue of future events.
#[derive(Debug)]
pub struct Events<E> {
    /// By time and sequence number.
    queue: BTreeMap<(Micros, u64), E>,
    now: Micros,
    sequence: u64,
}

impl<E> Default for Events<E> {
    fn default() -> Self {
        Self { queue: BTreeMap::new(), now: Micros(0), sequence: 0 }
    }
}

impl<E> Events<E> {
    /// The time of the event that came out last.
    #[must_use]
    pub fn now(&self) -> Micros {
        self.now
    }

    /// Schedules `event` for `at`, or for now if `at` is in the past.
    pub fn at(&mut self, at: Micros, event: E) {
        self.queue.insert((at.max(self.now), self.sequence), event);
        self.sequence += 1;
    }

    /// When the next event happens.
    #[must_use]
    pub(crate) fn next_at(&self) -> Option<Micros> {
        self.queue.keys().next().map(|(at, _)| *at)
    }

    /// Takes the next event and advances time to it.
    pub fn pop(&mut self) -> Option<E> {
        let ((at, _), event) = self.queue.pop_first()?;
        self.now = at;
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_out_by_time_then_in_the_order_put_in() {
        let mut events = Events::default();
        for (at, name) in [(5, "c"), (1, "a"), (5, "d"), (3, "b")] {
            events.at(Micros(at), name);
        }
        let order: Vec<_> = std::iter::from_fn(|| events.pop()).collect();
        assert_eq!(order, ["a", "b", "c", "d"]);
        assert_eq!(events.now(), Micros(5));
    }

    #[test]
    fn an_event_for_the_past_happens_now() {
        let mut events = Events::default();
        events.at(Micros(10), 1);
        events.pop();
        events.at(Micros(2), 2);
        assert_eq!(events.next_at(), Some(Micros(10)));
    }
}
