//! Explains for `status` why the end of a log cannot be determined.

use ramkeep_wire::certificate::SegmentKind;
use ramkeep_wire::entry::DigestItem;
use ramkeep_wire::plural;

use super::{CrashedBackups, CrashedLog, EndFinder, HeldReplica};
use crate::core::recovery::text::first_few;

impl EndFinder {
    /// Names the first missing segment, and the backups that may have it.
    pub(super) fn describe_missing(
        &self,
        missing: &[&DigestItem],
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
    ) -> String {
        let Some(first) = missing.first() else {
            return String::new();
        };
        let is_damaged = self.quarantined().any(|(_, segment)| segment == first.segment);
        let what = if is_damaged { "has only damaged copies" } else { "is missing" };
        let mut why = format!("segment {} of {} bytes {what}", first.segment, first.length);
        if missing.len() > 1 {
            why += &format!(" (and {})", plural::count(missing.len() - 1, "more segment"));
        }
        let damaged =
            |held: &HeldReplica| self.quarantined().any(|bad| bad == (held.by, first.segment));
        let other =
            inventory.iter().find(|held| held.replica.segment == first.segment && !damaged(held));
        if let Some(held) = other {
            let state = if held.replica.closed { "closed" } else { "open" };
            let length = held.replica.length;
            why += &format!("; server {} has a different copy ({state}, {length} bytes)", held.by);
        }
        if let Some(by) = gone.held.get(&first.segment) {
            why += &format!("; server {by}, which crashed, held it");
        } else if !gone.backups.is_empty() {
            why += &format!("; {}", describe_holders(gone));
        }
        why
    }

    pub(super) fn no_head(&self, dead: &CrashedLog, inventory: &[HeldReplica]) -> String {
        let mut why = String::from("no backup has a valid copy of the newest segment of the log");
        let open =
            |held: &&HeldReplica| !held.replica.closed && held.replica.kind == SegmentKind::Head;
        let old = inventory.iter().filter(open).find(|held| !dead.counts(held));
        if let Some(held) = old {
            let segment = held.replica.segment;
            let by = held.by;
            let what = if held.is_from_before_boot() {
                "is from before a restart of its machine"
            } else {
                "was outdated by a change of backups"
            };
            why += &format!("; the copy of segment {segment} at server {by} {what}");
        }
        why
    }
}

pub(super) fn describe_holders(gone: &CrashedBackups) -> String {
    format!("these crashed backups may have a copy: {}", first_few("server", &gone.backups))
}
