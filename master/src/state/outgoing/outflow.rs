//! Tracks the keys that the source of a move has yet to send. `moves/parts.rs` encodes them.
//!
//! The source walks through its hash index once, and sends each object of the moving ranges. Clients keep writing
//! meanwhile. If a key changes after the walk has passed it, the key is marked *dirty*, and is sent again.
//!
//! # Invariants
//! 1. Each key of the ranges is ahead of the walk's cursor, is marked dirty, or was sent in its current
//!    state (rule `move-commits-only-synced`).

use std::collections::BTreeMap;

use ramkeep_wire::{Spot, TableId, Version};

use crate::state::tablets::{Owned, Tablets};

/// Bytes of memory per dirty key, in addition to the key itself.
const DIRTY_KEY_OVERHEAD: usize = 96;

/// The ranges that leave this master.
#[derive(Debug)]
pub(crate) struct Outflow {
    pub(crate) ranges: Tablets,
    /// The next spot of the walk through the index; `None` after the last.
    pub(crate) cursor: Option<Spot>,
    /// The dirty keys, each with its highest removed version.
    changed: BTreeMap<(TableId, Vec<u8>), Version>,
    /// The bytes of memory that `changed` takes. Once above `max_backlog`, it never falls, and the move
    /// fails.
    pub(crate) behind: usize,
    max_backlog: usize,
    /// The number of messages with entries that have been built for the target.
    pub(crate) parts: u64,
}

impl Outflow {
    pub(crate) fn new(ranges: Tablets, max_backlog: usize) -> Self {
        Self {
            ranges,
            cursor: Some(Spot(0)),
            changed: BTreeMap::new(),
            behind: 0,
            max_backlog,
            parts: 0,
        }
    }

    /// Whether changes were dropped, because too many keys are dirty.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.behind > self.max_backlog
    }

    /// Records a write to a key, or the removal of its version `removed`.
    #[inline(never)]
    pub(crate) fn changed(&mut self, owned: Owned<'_>, removed: Version) {
        // A key ahead of the cursor needs no mark, because the walk will send its latest state.
        let is_sent = self.cursor.is_none_or(|next| owned.spot() < next);
        planted::hook!(MOVE_MISSES_REMOVALS if removed > Version(0) => let is_sent = false);
        let tablet = self.ranges.tablet_of(owned.table().base(), owned.hash());
        if is_sent && tablet.is_some() {
            self.mark_dirty(owned.table(), owned.key(), removed);
        }
    }

    pub(crate) fn mark_dirty(&mut self, table: TableId, key: &[u8], removed: Version) {
        if !self.has_overflowed() {
            let known = self.changed.entry((table, key.to_vec())).or_insert_with(|| {
                self.behind += DIRTY_KEY_OVERHEAD + key.len();
                removed
            });
            *known = removed.max(*known);
        }
    }

    /// Takes one dirty key, with the highest version that was removed from it.
    pub(crate) fn pop(&mut self) -> Option<(TableId, Vec<u8>, Version)> {
        // Changes were dropped, so the move must fail. A falling backlog would hide that.
        if self.has_overflowed() {
            return None;
        }
        let ((table, key), removed) = self.changed.pop_first()?;
        self.behind -= DIRTY_KEY_OVERHEAD + key.len();
        Some((table, key, removed))
    }
}
