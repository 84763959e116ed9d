//! Merges the commits of several transactions into one (group commit).
//!
//! Say that A reads the key `lock` and writes `a`, and B reads `lock` and writes `b`. One commit that reads
//! `lock` and writes both has the effect of A and then B. That does not hold if B has also read `a`: it has
//! not seen A's write.
//!
//! # Invariants
//! 1. Merged commits share only keys that all of them merely read, at one version (rule `merge-only-disjoint-commits`).

use std::collections::BTreeMap;

use bytes::Bytes;
use ramkeep_wire::TableId;
use ramkeep_wire::limits::{MAX_ONE_PHASE_BYTES, MAX_ONE_PHASE_KEYS};
use ramkeep_wire::transaction::Change;

use super::{PlannedKey, Prepares};

/// A merged commit stays well below what a master commits in one phase.
const MAX_MERGED_KEYS: usize = MAX_ONE_PHASE_KEYS / 2;
const MAX_MERGED_BYTES: usize = MAX_ONE_PHASE_BYTES / 4;

/// Why a commit was not merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MergeRefusal {
    /// It is of another kind, or too large.
    DoesNotFit,
    /// It competes for a key with a commit that was merged before.
    Overlaps,
}

/// The union of some commits.
#[derive(Debug)]
pub(crate) struct MergedCommit {
    first: Prepares,
    keys: BTreeMap<(TableId, Bytes), PlannedKey>,
    bytes: usize,
}

impl Prepares {
    /// Whether the commit has nothing of its own but its keys, such as a reservation, or an add whose failure
    /// would become that of the others.
    pub(crate) fn is_mergeable(&self) -> bool {
        self.priority.ticket == 0
            && !self.is_declared_shrinking
            && self.written.is_none()
            && !self.keys.iter().any(|key| key.is_add)
    }
}

impl MergedCommit {
    pub(crate) fn new(first: &Prepares) -> Self {
        let mut merged = Self { first: first.clone(), keys: BTreeMap::new(), bytes: 0 };
        merged.insert(first);
        merged
    }

    pub(crate) fn add(&mut self, next: &Prepares) -> Result<(), MergeRefusal> {
        let fits = self.keys.len() + next.keys.len() <= MAX_MERGED_KEYS
            && self.bytes + next.size() <= MAX_MERGED_BYTES;
        if !(fits
            && next.kind == self.first.kind
            && next.is_mergeable()
            && self.first.is_mergeable())
        {
            return Err(MergeRefusal::DoesNotFit);
        }
        let overlaps = |new: &PlannedKey| {
            self.keys.get(&(new.table, new.key.clone())).is_some_and(|old| {
                [old.change, new.change] != [Change::Read; 2] || old.rules != new.rules
            })
        };
        let has_overlap = next.keys.iter().any(overlaps);
        planted::hook!(MERGE_OVERLAPPING => let has_overlap = false);
        if has_overlap {
            return Err(MergeRefusal::Overlaps);
        }
        self.insert(next);
        Ok(())
    }

    fn insert(&mut self, prepares: &Prepares) {
        self.bytes += prepares.size();
        for planned in prepares.keys.iter() {
            self.keys
                .entry((planned.table, planned.key.clone()))
                .or_insert_with(|| planned.clone());
        }
    }

    pub(crate) fn finish(self) -> Prepares {
        Prepares { keys: self.keys.into_values().collect(), ..self.first }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::{Micros, Version};

    use super::*;
    use crate::transaction::{Attempt, CommitKind, Ending};

    fn commit(read: &'static str, version: u64, removed: &str) -> Prepares {
        let mut attempt = Attempt::new(Micros(0));
        attempt.put(TableId(1), removed.as_bytes(), None);
        attempt.require_version(TableId(1), read.into(), Version(version));
        let Ok(Ending::Commit(prepares)) = attempt.ending(Micros(0)) else {
            panic!("it changes a key")
        };
        prepares
    }

    #[test]
    fn merged_commits_share_only_equal_reads() {
        let mut merged = MergedCommit::new(&commit("lock", 1, "a"));
        for other in [
            commit("lock", 1, "a"),
            commit("lock", 2, "b"),
            commit("a", 1, "b"),
            commit("b", 1, "lock"),
        ] {
            assert_eq!(merged.add(&other), Err(MergeRefusal::Overlaps), "{other:?}");
        }
        let fast = Prepares { kind: CommitKind::Fast, ..commit("lock", 1, "b") };
        assert_eq!(merged.add(&fast), Err(MergeRefusal::DoesNotFit));
        assert_eq!(merged.add(&commit("lock", 1, "c")), Ok(()));
        assert!(merged.finish().keys.iter().map(|planned| &planned.key).eq(["a", "c", "lock"]));
    }

    planted::caught! {
        crate::mutants::MERGE_OVERLAPPING => merged_commits_share_only_equal_reads,
    }
}
