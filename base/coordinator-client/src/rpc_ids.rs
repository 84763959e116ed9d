//! Allocates rpc ids, and tracks the ack id up to which all calls are finished.
//!
//! Calls finish in any order, but a master may forget results only up to the first unfinished call:
//!
//! ```text
//! rpc id   1      2      3      4      5
//!          done   done   open   done   open     the ack id is 2, and 4 once call 3 has finished
//! ```
//!
//! # Invariants
//! 1. Each rpc id is allocated once, in increasing order from 1.
//! 2. `ack()` is lower than every outstanding rpc id, by at most [`MAX_RPC_WINDOW`].

use std::collections::VecDeque;

use ramkeep_wire::RpcId;
use ramkeep_wire::limits::MAX_RPC_WINDOW;

/// Assigns rpc ids and tracks the outstanding ones. Does not allocate once warm.
#[derive(Debug)]
pub struct RpcIds {
    /// The lowest outstanding id, or the next id if none is outstanding.
    base: u64,
    /// Whether `base + i` is outstanding.
    outstanding: VecDeque<bool>,
}

impl Default for RpcIds {
    fn default() -> Self {
        Self { base: 1, outstanding: VecDeque::new() }
    }
}

impl RpcIds {
    /// Whether another id fits in the window of results that masters keep.
    #[inline]
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        (self.outstanding.len() as u64) < MAX_RPC_WINDOW
    }

    /// How many more ids fit in that window.
    #[must_use]
    pub fn available(&self) -> usize {
        (MAX_RPC_WINDOW as usize).saturating_sub(self.outstanding.len())
    }

    /// The number of ids from the oldest outstanding one to the newest.
    pub(crate) fn span(&self) -> usize {
        self.outstanding.len()
    }

    /// Allocates the next rpc id, which is outstanding until [`RpcIds::finish`]. The caller checks
    /// the capacity.
    #[inline]
    pub fn allocate(&mut self) -> RpcId {
        self.outstanding.push_back(true);
        RpcId(self.base + self.outstanding.len() as u64 - 1)
    }

    /// Marks a call as finished: its result has arrived, or the call is abandoned.
    #[inline]
    pub fn finish(&mut self, id: RpcId) {
        if let Some(flag) =
            id.0.checked_sub(self.base)
                .and_then(|at| self.outstanding.get_mut(usize::try_from(at).ok()?))
        {
            *flag = false;
        }
        while self.outstanding.front() == Some(&false) {
            self.outstanding.pop_front();
            self.base += 1;
        }
    }

    /// All rpc ids up to this one are finished.
    #[inline]
    #[must_use]
    pub fn ack(&self) -> RpcId {
        RpcId(self.base - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ack_id_stays_below_the_oldest_outstanding_call() {
        let mut ids = RpcIds::default();
        let [first, second, third] = [ids.allocate(), ids.allocate(), ids.allocate()];
        assert_eq!((first, second, third), (RpcId(1), RpcId(2), RpcId(3)));
        ids.finish(second);
        assert_eq!(ids.ack(), RpcId(0));
        ids.finish(first);
        assert_eq!(ids.ack(), RpcId(2));
        ids.finish(first);
        assert_eq!(ids.ack(), RpcId(2), "finishing twice changes nothing");
        ids.finish(third);
        assert_eq!((ids.ack(), ids.allocate()), (RpcId(3), RpcId(4)));
    }
}
