//! Merges neighbouring tablets.
//!
//! # Invariants
//! 1. A merged tablet has the lowest takeover of its parts, so more of the log counts for the others.
//!    They merge only if that part of the log has nothing stale of them (SAFETY 62).

use ramkeep_wire::order::{RecoveredTablet, TabletGrant};
use ramkeep_wire::{KeyHash, LogPosition, SegmentId};

use crate::mutants;
use crate::store::Store;
use crate::store::tablets::{OwnedTablet, overlap};
use crate::store::writer::Writer;

impl Writer {
    /// Whether a recovery may find entries of a tablet from before its takeover, if it can find
    /// segments from `oldest` on.
    fn has_stale(&self, tablet: &OwnedTablet, oldest: SegmentId) -> bool {
        let range = tablet.range;
        let start = TabletGrant { first: KeyHash(0), last: KeyHash(0), ..range };
        let mut of_table =
            self.moves.discarded.range(start..).take_while(|one| one.table == range.table);
        of_table.any(|one| overlap(one, &range))
            && oldest <= tablet.takeover.segment()
            && !mutants::MERGE_STALE.is_planted()
    }
}

impl Store {
    /// Merges the neighbours in `spans`. Returns the tablets that are there afterwards, and
    /// where the log stands. `kept` is the oldest cleaned segment that backups still keep.
    pub(crate) fn merge(
        &self,
        spans: &[TabletGrant],
        kept: Option<SegmentId>,
    ) -> (Vec<RecoveredTablet>, LogPosition) {
        let writer = self.writer();
        let oldest = writer.log.oldest_segment().min(kept.unwrap_or(SegmentId::END));
        let is_asked = |one: &OwnedTablet| spans.iter().any(|span| overlap(span, &one.range));
        self.change_tablets(&writer, |tablets| {
            tablets.merge(|one, next| {
                let later = if one.takeover < next.takeover { next } else { one };
                // Recovery tells the adopted tablets by their takeover.
                writer.adoptions.active.is_none()
                    && is_asked(one)
                    && is_asked(next)
                    && (one.takeover == next.takeover || !writer.has_stale(later, oldest))
            });
        });
        let told = |&OwnedTablet { range, takeover }| RecoveredTablet { range, takeover };
        let tablets = self.tablets().iter().filter(|one| is_asked(one)).map(told).collect();
        (tablets, writer.log.appended_position())
    }
}
