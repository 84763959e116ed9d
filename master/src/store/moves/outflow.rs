//! What the source of a move has yet to send. `source.rs` reads it out.
//!
//! # Invariants
//! 1. A key of the ranges is ahead of the walk, or noted as changed, or the target was sent its
//!    present state (SAFETY 57).

use std::collections::BTreeMap;

use ramkeep_wire::{Spot, TableId, Version};

use crate::mutants;
use crate::store::tablets::{Owned, Tablets};

/// Memory for the keys that have changed since they were sent. Beyond it the move fails, so that
/// clients never wait for it.
pub(crate) const MAX_BEHIND: usize = 32 << 20;
/// Bytes of memory for a noted key, beside the key itself.
const NOTE_BYTES: usize = 96;

/// The ranges that leave this master.
#[derive(Debug)]
pub(in crate::store) struct Outflow {
    pub(super) ranges: Tablets,
    /// The next spot of the walk through the index; `None` after the last.
    pub(super) cursor: Option<Spot>,
    /// The keys to send again, each with the highest version that was removed of it.
    changed: BTreeMap<(TableId, Vec<u8>), Version>,
    /// Bytes of memory for `changed`. It stays above [`MAX_BEHIND`] once it is.
    pub(super) behind: usize,
    /// Parts that were made.
    pub(super) parts: u64,
}

impl Outflow {
    pub(super) fn new(ranges: Tablets) -> Self {
        Self { ranges, cursor: Some(Spot(0)), changed: BTreeMap::new(), behind: 0, parts: 0 }
    }

    /// A key has a new object, or its object of version `removed` is gone.
    #[inline(never)]
    pub(in crate::store) fn changed(&mut self, owned: Owned<'_>, removed: Version) {
        let is_sent = self.cursor.is_none_or(|next| owned.hash().spot() < next);
        let is_missed = removed > Version(0) && mutants::MOVE_MISSES_REMOVALS.is_planted();
        let tablet = self.ranges.tablet_of(owned.table().base(), owned.hash());
        if is_sent && !is_missed && tablet.is_some() {
            self.send_later(owned.table(), owned.key(), removed);
        }
    }

    pub(super) fn send_later(&mut self, table: TableId, key: &[u8], removed: Version) {
        if self.behind <= MAX_BEHIND {
            let known = self.changed.entry((table, key.to_vec())).or_insert_with(|| {
                self.behind += NOTE_BYTES + key.len();
                removed
            });
            *known = removed.max(*known);
        }
    }

    /// Takes one of the keys to send.
    pub(super) fn pop(&mut self) -> Option<(TableId, Vec<u8>, Version)> {
        if self.behind > MAX_BEHIND {
            return None;
        }
        let ((table, key), removed) = self.changed.pop_first()?;
        self.behind -= NOTE_BYTES + key.len();
        Some((table, key, removed))
    }
}
