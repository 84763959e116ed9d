//! The ranges that are recovered here: which replay may still append, and where it began.
//!
//! # Invariants
//! 1. Ranges of different replays do not overlap, nor do they overlap a tablet that is owned.
//! 2. A replay that was ended appends nothing more; what it has put into the index is swept.
//! 3. A range is handed over only as a whole, and only when its replay is finished.

mod error;

use std::collections::BTreeSet;

use ramkeep_wire::large::SizeClasses;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, LogPosition, TableId, Version};

use crate::log::Log;
use crate::state::memory::{Account, MemoryNeed};
use crate::state::tablets::{Overlap, first_overlap, single_hash};

pub use error::ReplayError;
pub(crate) use error::retry_or_fail;

/// Identifies a replay within this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplayId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplayPhase {
    /// Old objects of the ranges are being swept.
    Purging,
    /// Entries are being replayed. Holds the takeover position.
    Replaying(LogPosition),
    /// All entries are in the log. Holds the takeover position.
    Finished(LogPosition),
}

#[derive(Debug)]
struct RegisteredReplay {
    id: ReplayId,
    /// The replayed ranges, sorted.
    ranges: Vec<TabletGrant>,
    /// Tables dropped during the replay. Their objects are swept when it finishes.
    dropped: BTreeSet<TableId>,
    phase: ReplayPhase,
    /// Whether the replay may have added to the index.
    has_appended: bool,
    /// Bytes that the replay keeps outside the log.
    kept: u64,
    /// Bytes of the keys that it has while it measures.
    measuring: u64,
    /// The memory still reserved for the replay.
    promised: MemoryNeed,
    /// The safe version that its tablets need, once it is finished.
    safe: Version,
}

/// The part of a reservation that was released for one append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Withdrawal {
    /// The bytes of the entry, and how many of them were reserved.
    bytes: u64,
    taken: u64,
    was_large: bool,
    /// Whether the append may use up bytes that are reserved for the ends of segments.
    pub(crate) leaves_ends: bool,
}

/// All replays whose ranges were not taken yet. The [`Account`] has the sums of their memory.
#[derive(Debug, Default)]
pub(crate) struct Replays {
    last: u64,
    known: Vec<RegisteredReplay>,
}

impl Replays {
    /// The takeover of the finished replay of exactly this range; `None` if no replay overlaps it.
    pub(crate) fn takeover(&self, grant: &TabletGrant) -> Result<Option<LogPosition>, Overlap> {
        let overlapping = |known: &&RegisteredReplay| first_overlap(&known.ranges, grant).is_some();
        match self.known.iter().find(overlapping) {
            None => Ok(None),
            Some(RegisteredReplay { phase: ReplayPhase::Finished(at), ranges, .. })
                if ranges.binary_search(grant).is_ok() =>
            {
                Ok(Some(*at))
            }
            Some(_) => Err(Overlap { grant: *grant }),
        }
    }

    /// A replay that overlaps these sorted ranges.
    pub(crate) fn overlapping(&self, ranges: &[TabletGrant]) -> Option<ReplayId> {
        let is_wanted = |range: &TabletGrant| first_overlap(ranges, range).is_some();
        let mut known = self.known.iter();
        Some(known.find(|known| known.ranges.iter().any(is_wanted))?.id)
    }

    /// Whether a replay has neither ended nor handed all its ranges over.
    pub(crate) fn has(&self, id: ReplayId) -> bool {
        self.known.iter().any(|known| known.id == id)
    }

    /// Whether a replay may still append.
    pub(crate) fn are_running(&self) -> bool {
        let runs = |known: &RegisteredReplay| !matches!(known.phase, ReplayPhase::Finished(_));
        self.known.iter().any(runs)
    }

    pub(crate) fn ranges(&self) -> impl Iterator<Item = &TabletGrant> {
        self.known.iter().flat_map(|known| &known.ranges)
    }

    #[inline]
    fn known_mut(&mut self, id: ReplayId) -> Option<&mut RegisteredReplay> {
        self.known.iter_mut().find(|known| known.id == id)
    }

    /// A replay's phase, or an error if it was ended.
    pub(crate) fn phase(&self, id: ReplayId) -> Result<ReplayPhase, ReplayError> {
        let known = self.known.iter().find(|known| known.id == id);
        known.map(|known| known.phase).ok_or(ReplayError::Ended)
    }

    /// The takeover of the replay that covers this hash, if any.
    pub(crate) fn replayed_since(&self, table: TableId, hash: KeyHash) -> Option<LogPosition> {
        let location = single_hash(table, hash);
        let mut known = self.known.iter();
        match known.find(|known| first_overlap(&known.ranges, &location).is_some())?.phase {
            ReplayPhase::Purging => None,
            ReplayPhase::Replaying(takeover) | ReplayPhase::Finished(takeover) => Some(takeover),
        }
    }

    /// Adds a replay of sorted ranges that no other replay has.
    pub(crate) fn register(&mut self, ranges: &[TabletGrant]) -> ReplayId {
        self.last += 1;
        let id = ReplayId(self.last);
        self.known.push(RegisteredReplay {
            id,
            ranges: ranges.to_vec(),
            dropped: BTreeSet::new(),
            phase: ReplayPhase::Purging,
            has_appended: false,
            kept: 0,
            measuring: 0,
            promised: MemoryNeed::default(),
            safe: Version(1),
        });
        id
    }

    /// Starts the replaying phase at the takeover `now`. Returns false until the ranges are swept.
    pub(crate) fn begin(
        &mut self,
        id: ReplayId,
        now: LogPosition,
        is_unswept: impl Fn(&TabletGrant) -> bool,
    ) -> bool {
        let Some(known) = self.known_mut(id) else { return false };
        let is_swept = !known.ranges.iter().any(is_unswept);
        if is_swept {
            known.phase = ReplayPhase::Replaying(now);
        }
        is_swept
    }

    /// Marks a replay as finished, and returns its takeover. `None` unless it was replaying.
    pub(crate) fn finish(&mut self, id: ReplayId, safe: Version) -> Option<LogPosition> {
        let known = self.known_mut(id)?;
        let ReplayPhase::Replaying(takeover) = known.phase else { return None };
        known.phase = ReplayPhase::Finished(takeover);
        known.safe = safe;
        Some(takeover)
    }

    /// Sets the memory that is reserved for a replay.
    pub(crate) fn promise(&mut self, account: &mut Account, id: ReplayId, need: MemoryNeed) {
        if let Some(known) = self.known_mut(id) {
            known.promised = need;
        }
        account.promised = self.promised_except(None);
    }

    /// The reservations of all replays except `id`.
    pub(crate) fn promised_except(&self, id: Option<ReplayId>) -> MemoryNeed {
        let others = self.known.iter();
        let others = others.filter(|known| Some(known.id) != id);
        others.fold(MemoryNeed::default(), |sum, known| sum.and(&known.promised))
    }

    /// Releases the reservation for an entry of `bytes` bytes that a replay is about to append.
    #[inline]
    pub(crate) fn withdraw(
        &mut self,
        account: &mut Account,
        id: ReplayId,
        scale: SizeClasses,
        bytes: u64,
    ) -> Option<Withdrawal> {
        let known = self.known_mut(id)?;
        known.has_appended = true;
        let taken = known.promised.bytes.min(bytes);
        let leaves_ends = known.promised.ends > 0 && scale.is_large(bytes);
        known.promised.bytes -= taken;
        account.promised.bytes -= taken;
        let was_large = known.promised.large.remove(scale, bytes);
        if was_large {
            account.promised.large.remove(scale, bytes);
        }
        Some(Withdrawal { bytes, taken, was_large, leaves_ends })
    }

    /// Charges an append for the `ends` of segments that it left unused. A `refund` returns to the
    /// reservation.
    #[inline]
    pub(crate) fn settle(
        &mut self,
        account: &mut Account,
        id: ReplayId,
        scale: SizeClasses,
        ends: u64,
        refund: Option<Withdrawal>,
    ) {
        let Some(known) = self.known_mut(id) else { return };
        let ends = known.promised.ends.min(ends);
        known.promised.ends -= ends;
        account.promised.ends -= ends;
        if let Some(Withdrawal { bytes, taken, was_large, .. }) = refund {
            known.promised.bytes += taken;
            account.promised.bytes += taken;
            if was_large {
                known.promised.large.add(scale, bytes);
                account.promised.large.add(scale, bytes);
            }
        }
    }

    /// Takes `bytes` outside the log from the replay's reservation. Returns whether some is left.
    pub(crate) fn spend_off_log(
        &mut self,
        account: &mut Account,
        id: ReplayId,
        bytes: u64,
    ) -> bool {
        let Some(known) = self.known_mut(id) else {
            return false;
        };
        let taken = known.promised.off_log.min(bytes);
        known.promised.off_log -= taken;
        account.promised.off_log -= taken;
        known.promised.off_log > 0
    }

    /// Sets the bytes with which a replay measures.
    pub(crate) fn set_measuring(&mut self, account: &mut Account, id: ReplayId, bytes: u64) {
        if let Some(known) = self.known_mut(id) {
            account.measuring =
                account.measuring + bytes - std::mem::replace(&mut known.measuring, bytes);
        }
    }

    /// The number of replays that measure.
    pub(crate) fn measuring_count(&self) -> u64 {
        self.known.iter().filter(|known| known.measuring > 0).count() as u64
    }

    /// Sets the bytes that a replay keeps outside the log. Returns whether they grew.
    pub(crate) fn set_kept(&mut self, account: &mut Account, id: ReplayId, bytes: u64) -> bool {
        let Some(known) = self.known_mut(id) else {
            return false;
        };
        let before = std::mem::replace(&mut known.kept, bytes);
        account.kept = account.kept + bytes - before;
        self.spend_off_log(account, id, bytes.saturating_sub(before));
        bytes > before
    }

    /// Removes a replay. Returns its ranges, and whether it may have added to the index.
    pub(crate) fn remove(
        &mut self,
        account: &mut Account,
        id: ReplayId,
    ) -> Option<(Vec<TabletGrant>, bool)> {
        let ended = self.known.swap_remove(self.known.iter().position(|known| known.id == id)?);
        account.kept -= ended.kept;
        account.promised = self.promised_except(None);
        Some((ended.ranges, ended.has_appended))
    }

    /// Removes a range from its finished replay, and raises the log's safe version for it. Returns
    /// that replay and its takeover.
    pub(crate) fn hand_over(
        &mut self,
        range: &TabletGrant,
        log: &mut Log,
    ) -> Option<(ReplayId, LogPosition)> {
        let mut taken = None;
        for known in &mut self.known {
            if let ReplayPhase::Finished(takeover) = known.phase
                && let Ok(at) = known.ranges.binary_search(range)
            {
                known.ranges.remove(at);
                log.raise_safe_version(known.safe);
                taken = Some((known.id, takeover));
            }
        }
        // A replay that only holds a reservation has no ranges either.
        self.known.retain(|known| {
            !known.ranges.is_empty() || !matches!(known.phase, ReplayPhase::Finished(_))
        });
        taken
    }

    /// Marks a table as dropped. Returns each of its replays, with whether that has no other table.
    pub(crate) fn drop_table(&mut self, table: TableId) -> Vec<(ReplayId, bool)> {
        let of_table =
            |known: &&mut RegisteredReplay| known.ranges.iter().any(|range| range.table == table);
        let mut concerned = Vec::new();
        for known in self.known.iter_mut().filter(of_table) {
            known.dropped.insert(table);
            let is_dropped = |range: &TabletGrant| known.dropped.contains(&range.table);
            let is_over = known.ranges.iter().all(is_dropped);
            planted::hook!(DROP_ENDS_REPLAY => let is_over = true);
            concerned.push((known.id, is_over));
        }
        concerned
    }

    /// The ranges of the tables that were dropped during a replay.
    pub(crate) fn dropped(&self, id: ReplayId) -> Vec<TabletGrant> {
        let Some(known) = self.known.iter().find(|known| known.id == id) else { return Vec::new() };
        known.ranges.iter().copied().filter(|range| known.dropped.contains(&range.table)).collect()
    }

    /// Removes and returns the ranges of dropped tables. `None` unless the replay is finished.
    pub(crate) fn take_dropped(&mut self, id: ReplayId) -> Option<Vec<TabletGrant>> {
        let RegisteredReplay { ranges, dropped, phase, .. } = self.known_mut(id)?;
        matches!(phase, ReplayPhase::Finished(_))
            .then(|| ranges.extract_if(.., |range| dropped.contains(&range.table)).collect())
    }
}
