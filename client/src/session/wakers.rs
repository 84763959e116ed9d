//! The part of a session that only async drivers need: wakers, and for a driver that wants it the
//! choice of one call that receives for all (the leader).

use std::task::Waker;

use ramkeep_wire::Micros;

use super::{CallId, ClientSession, OpenConnection};
use crate::core::Target;

impl<L: Clone> ClientSession<L> {
    /// Calls with operations that are not over.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.calls.waiting()
    }

    /// Registers `waker`, which is woken when the call is over or becomes the leader.
    pub fn follow(&mut self, call: CallId, waker: &Waker) {
        self.calls.follow(call, waker);
    }

    /// Undoes [`ClientSession::follow`].
    #[cfg(feature = "shell")]
    pub(crate) fn unfollow(&mut self, call: CallId) {
        self.calls.unfollow(call);
    }

    /// Chooses a waiting call as the next leader and wakes it. `None`: no waiting call may lead.
    pub fn pass_lead(&mut self) -> Option<CallId> {
        let (call, waker) = self.calls.next_leader()?;
        self.wakes.push(waker);
        Some(call)
    }

    /// The caller waits for room, or for a map. It is woken at `deadline` at the latest.
    pub fn wait_for_room(&mut self, waker: &Waker, deadline: Micros) {
        self.room.push(waker.clone());
        self.room_until = Some(self.room_until.map_or(deadline, |at| at.min(deadline)));
    }

    /// Wakes the callers that wait for room or for a map, so that they look again.
    #[inline]
    pub(super) fn wake_room(&mut self) {
        if self.room_until.take().is_some() {
            self.wakes.append(&mut self.room);
        }
    }

    /// Whether a caller waits for anything.
    #[must_use]
    pub fn has_callers(&self) -> bool {
        self.waiting() > 0 || !self.room.is_empty()
    }

    /// Wakes one task.
    pub fn wake(&mut self, waker: Waker) {
        self.wakes.push(waker);
    }

    /// Wakes every caller that waits.
    pub fn wake_callers(&mut self) {
        self.calls.wake_all(&mut self.wakes);
        self.wake_room();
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

    /// How many of the latest calls in a row opened while no other was open.
    #[must_use]
    pub fn lone_calls(&self) -> u32 {
        self.calls.lone()
    }

    /// Whether [`ClientSession::next_send`] or [`ClientSession::next_timeout`] needs checking,
    /// because something began to wait for a timer or a coordinator. Resets the flag.
    pub fn take_attention(&mut self) -> bool {
        self.core.take_attention()
    }

    /// Whether [`ClientSession::poll_connect`] may return something.
    #[must_use]
    pub fn has_wishes(&self) -> bool {
        self.connections.has_wishes()
    }

    /// All connections that are up.
    pub fn connections(&self) -> impl Iterator<Item = (Target, &OpenConnection<L>)> {
        self.connections.after(None)
    }

    /// Whether `target` owes an answer.
    #[must_use]
    pub fn expects(&self, target: Target) -> bool {
        self.core.expects(target)
    }

    /// The first connection after `after` on which an answer is owed.
    #[must_use]
    pub fn next_expecting(&self, after: Option<Target>) -> Option<(Target, &OpenConnection<L>)> {
        let mut up = self.connections.after(after);
        up.find(|(target, _)| self.core.expects(*target))
    }
}
