//! Lets a connection read what it has just committed, without a wait for the backups.
//!
//! A client sends the decision of a commit in the background, so its next read arrives right behind.
//!
//! # Invariants
//! 1. A change is tracked only if a crash cannot undo what a read of it shows (rule `show-only-repeatable-commits`).
//! 2. Only the connection that sent the decision reads early, so a false decision misleads no
//!    other.
//!
//! # Limits
//! - A read right behind a decision waits for the backups if the commit has created the key,
//!   because the next master could choose another version. So do scans, ranges, and reads on
//!   another connection.
//! - In a cluster that has accepted a loss or restored very high versions, a crash right after such
//!   a read can raise the object's version. Its value stays, and a write that expects the earlier
//!   version is rejected.

use std::collections::VecDeque;

use ramkeep_wire::LogPosition;

use crate::log::{Durability, Durable, Visibility};
use crate::store::ops::CertainChange;

/// Maximum changes tracked per connection. Reads of further changes wait for the backups.
const MAX_DECIDED_CHANGES: usize = 256;

/// The sorted end positions of a connection's latest commits, each with proof that its basis is
/// durable.
#[derive(Debug, Default)]
pub(super) struct DecidedChanges(VecDeque<(LogPosition, Durable)>);

impl DecidedChanges {
    /// Remembers a change, and forgets those that have become durable.
    pub(super) fn record(&mut self, change: CertainChange, durability: &Durability) {
        let basis = self.visibility(change.basis);
        let durable = durability.position();
        let over = self.0.partition_point(|(end, _)| *end <= durable);
        self.0.drain(..over);
        if let Visibility::Now(proof) = basis
            && self.0.len() < MAX_DECIDED_CHANGES
        {
            self.0.push_back((change.end, proof));
        }
    }

    /// When this connection may see the result of a read of one key.
    #[inline]
    pub(super) fn visibility(&self, to_others: Visibility) -> Visibility {
        to_others.awaited().map_or(to_others, |position| self.find(position))
    }

    #[inline(never)]
    fn find(&self, position: LogPosition) -> Visibility {
        match self.0.binary_search_by_key(&position, |(end, _)| *end) {
            Ok(at) => Visibility::Now(self.0[at].1),
            Err(_) => Visibility::After(position),
        }
    }
}
