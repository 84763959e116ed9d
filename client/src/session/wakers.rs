//! What an async driver must wake: callers, and itself.

use std::task::Waker;

use ramkeep_wire::Micros;

use super::ClientSession;

impl<L: Clone> ClientSession<L> {
    /// The caller waits for room, or for a map. It is woken at `deadline` at the latest.
    pub fn wait_for_room(&mut self, waker: &Waker, deadline: Micros) {
        self.room_waiters.push(waker.clone());
        self.room_until = Some(self.room_until.map_or(deadline, |at| at.min(deadline)));
    }

    /// Wakes the callers that wait for room or for a map, so that they look again.
    #[inline]
    pub(super) fn wake_room(&mut self) {
        if self.room_until.take().is_some() {
            self.wakes.append(&mut self.room_waiters);
        }
    }

    /// Whether a caller waits for anything.
    #[must_use]
    pub fn has_callers(&self) -> bool {
        self.waiting() > 0 || !self.room_waiters.is_empty()
    }

    /// Wakes one task.
    pub fn wake(&mut self, waker: Waker) {
        self.wakes.push(waker);
    }

    /// Whether there are wakers to wake.
    #[must_use]
    pub fn has_wakes(&self) -> bool {
        !self.wakes.is_empty()
    }

    /// Takes the wakers to wake. `empty` becomes the new buffer.
    pub fn take_wakes(&mut self, empty: Vec<Waker>) -> Vec<Waker> {
        debug_assert!(empty.is_empty());
        std::mem::replace(&mut self.wakes, empty)
    }

    /// Whether [`ClientSession::next_send`] or [`ClientSession::next_timeout`] needs checking,
    /// because something began to wait for a timer or a coordinator. Resets the flag.
    pub fn take_attention(&mut self) -> bool {
        std::mem::take(&mut self.attention)
    }
}
