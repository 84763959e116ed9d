//! Replay: copies a crashed master's entries from verified segments into this master's log. `recovery/`
//! fetches and verifies the segments. Moves and a standby's takeover use the same replay.
//!
//! Segments arrive from many backups in parallel, in any order. Replaying them in the order of the log would
//! mean waiting for the slowest backup. So the versions decide, and not the order. Say that `x` was written
//! twice and then removed:
//!
//! ```text
//!  arrives               the replay
//!  x, version 4          appends it
//!  tombstone of x, 5     removes version 4, and remembers "dead up to 5"
//!  x, version 5          skips it
//! ```
//!
//! # Invariants
//! 1. For each key the highest version wins; at equal versions the tombstone wins. So the result does not
//!    depend on the order of segments, nor on repeats.
//! 2. Before the first entry is replayed, the index is *purged* of the tablets' objects from an earlier
//!    attempt or ownership. The end of the log at that time is the tablets' *takeover position*. The old
//!    entries are still in the log, but a later recovery ignores the tablets' entries before that position
//!    (rule `ignore-entries-before-takeover`).
//! 3. If the replay has appended an object and then finds it overwritten or removed, it appends a new
//!    tombstone. The crashed master's tombstone would not do, because it names a segment of the other log
//!    (rule `replay-writes-own-tombstones`).
//! 4. Afterwards, a new key gets a version above every removed version that the replay has seen, and at least
//!    the crashed master's safe version. So no version of a key repeats.
//! 5. Memory reserved at admission stays available to the replay, whatever clients write
//!    (rule `check-room-before-replay`). Sort keys have no reservation: an index that lacks memory is
//!    evicted.
//! 6. The replay holds the writer's lock for one batch or a few buckets at a time, within one budget of work.
//!
//! Clients see nothing of a replay until the master takes its tablets.
//!
//! A completion is the saved result of a call. Each completion also tells which earlier replies its client
//! has received, which makes most completions obsolete. So the replay collects them outside the log, and
//! appends only the remaining ones at the end.
//!
//! # Files
//! In the order in which a replay uses them:
//!
//! ```text
//!  scope.rs        which entries belong to the replayed tablets
//!  failover.rs     a standby adopts most segments instead of replaying them
//!  measure.rs      *admits* the replay: reserves its memory, after measuring the live data if necessary
//!  winners.rs      the newest entry of each key, while the log is measured
//!  growth.rs       grows the hash index in advance
//!  apply.rs        applies one batch of entries
//!  tombstones.rs   the removals that the replay remembers
//!  calls.rs        the completions
//!  lead.rs         keeps the replay from running far ahead of the backups
//! ```
//!
//! # Limits
//! - After a recovery, a restore can repeat a version whose tombstone was already cleaned.
//! - One thread verifies and replays. The entries of a failed attempt stay until they are cleaned.
//! - A replay fails if its remembered tombstones exceed the memory. Measuring first would avoid that, but a
//!   replay does not measure if the whole log fits. So the next attempt may fail in the same way.

mod apply;
mod calls;
mod failover;
mod growth;
mod lead;
mod measure;
mod scope;
mod tombstones;
mod winners;

use ramkeep_wire::entry::NewEntry;
use ramkeep_wire::limits::VERSION_STEP;
use ramkeep_wire::order::LostTablet;
use ramkeep_wire::segment::VerifiedSegment;
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{LogPosition, Version};

use crate::state::{
    Completions, MemoryNeed, Removals, ReplayError, ReplayId, ReplayPhase, retry_or_fail,
};
use crate::store::engine::{Store, settle_adoption};
use apply::{BatchProgress, ReplayBatch};
use scope::Scope;
use tombstones::Tombstones;
use winners::{ChosenObjects, Winners};

pub(crate) use growth::IndexGrowth;
pub(crate) use lead::ReplayLead;

/// Buckets swept under one hold of the writer's lock.
const PURGE_BUCKETS: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayStep {
    /// Continue at this offset.
    At(usize),
    /// The replay must wait for backups or the cleaner. Retry at this offset.
    Wait(usize),
    Done,
}

/// The log positions of a replay that has appended all its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedReplay {
    /// The log's end when the replay began: the takeover position of all its tablets.
    pub takeover: LogPosition,
    /// The log must be durable up to here before the tablets count as recovered.
    pub end: LogPosition,
}

/// One attempt to recover some tablets of a crashed master.
#[derive(Debug)]
pub struct Replay {
    id: ReplayId,
    scope: Scope,
    /// Whether this is a standby's replay that has adopted most of the log (`failover.rs`).
    adopts: bool,
    tombstones: Tombstones,
    /// Versions of new keys must be at least this.
    safe: Version,
    /// Whether an operator has accepted the loss of a part of the log.
    has_lost: bool,
    /// The highest removed version of each table.
    removals: Removals,
    batch: ReplayBatch,
    /// Results of calls that clients may still retry.
    calls: Completions,
    /// The newest entry of each key, while the log is measured.
    winners: Option<Winners>,
    /// After measuring: the only objects to replay.
    chosen: Option<ChosenObjects>,
    /// The number of entries to which the index is grown in advance.
    expected: u64,
}

impl Replay {
    pub fn id(&self) -> ReplayId {
        self.id
    }

    /// Registers a log whose segments the crashed master had adopted.
    ///
    /// # Errors
    /// If its tablets overlap.
    pub fn add_adopted(&mut self, log: &AdoptedLog) -> Result<(), ReplayError> {
        self.scope.add_adopted(log)
    }

    /// Records that a part of the log is lost. New versions will exceed any that it may have used.
    pub fn skip_lost_versions(&mut self) {
        self.has_lost = true;
    }

    /// Sweeps some old objects of the replay's ranges from the index. Returns true if work remains.
    ///
    /// # Errors
    /// If the replay was ended, or corrupt memory blocks the sweep. Another master can then try.
    pub fn purge(&mut self, store: &Store) -> Result<bool, ReplayError> {
        let guard = store.pin();
        let mut writer = store.writer();
        planted::hook!(STALLED_TRY_ENDS_REPLAY if writer.replays().phase(self.id).is_err() => writer.end_overlapping_replay(&self.scope.ranges()));
        if writer.replays().phase(self.id)? != ReplayPhase::Purging {
            return Ok(false);
        }
        if writer.begin_replaying(self.id) {
            return Ok(false);
        }
        writer.sweep(&guard, PURGE_BUCKETS);
        let more = !writer.begin_replaying(self.id);
        let waits = more && !writer.is_sweeping();
        parking_lot::MutexGuard::unlock_fair(writer);
        if waits { Err(ReplayError::Corrupt) } else { Ok(more) }
    }

    /// Replays a batch of the entries of a segment of the crashed master, from the one at `offset`
    /// on. Segments may come in any order, and more than once.
    ///
    /// # Errors
    /// If an entry does not fit in the memory or in a segment, or the replay was ended. The caller
    /// must then end the replay.
    pub fn step(
        &mut self,
        store: &Store,
        segment: &VerifiedSegment<'_>,
        offset: usize,
    ) -> Result<ReplayStep, ReplayError> {
        let contents = segment.contents();
        planted::hook!(REPLAY_REPEATS_BATCH => self.batch.start = None);
        if self.batch.start != Some((segment.claim().segment, offset)) {
            self.collect(store, segment, offset);
        }
        Ok(match self.apply(store, contents)? {
            BatchProgress::Waits => ReplayStep::Wait(offset),
            BatchProgress::Unfinished => ReplayStep::At(offset),
            BatchProgress::Applied => {
                self.batch.start = None;
                let next = self.batch.end;
                if next < contents.len() { ReplayStep::At(next) } else { ReplayStep::Done }
            }
        })
    }

    /// Appends the completions and the safe version after the last segment. Returns `None` if the
    /// caller must call again.
    ///
    /// # Errors
    /// If memory runs out, or the replay was ended.
    pub fn finish(&mut self, store: &Store) -> Result<Option<FinishedReplay>, ReplayError> {
        let mut writer = store.writer();
        let takeover = match writer.replays().phase(self.id)? {
            ReplayPhase::Purging => return Err(ReplayError::Ended),
            ReplayPhase::Replaying(takeover) | ReplayPhase::Finished(takeover) => takeover,
        };
        // No more objects come, so free the tombstones. The remaining appends may need the memory.
        self.tombstones = Tombstones::default();
        writer.set_kept(self.id, self.calls.len() as u64 * calls::CALL_BYTES);
        if !calls::append(&mut writer, &mut self.calls)? {
            return Ok(None);
        }
        if self.adopts && !settle_adoption(&mut writer, &store.pin())? {
            return Ok(None);
        }
        let mut safe = if self.has_lost {
            let next = self.safe.0.div_ceil(VERSION_STEP) + 1;
            Version(next.saturating_mul(VERSION_STEP))
        } else {
            self.safe
        };
        planted::hook!(REPLAY_FORGETS_SAFE_VERSION => safe = Version(1));
        // The new safe version is only recorded here. Keys get it when the tablets are served, by which time
        // this entry is synced. Otherwise a client could see such a version, and a power failure could then
        // lose the entry that keeps the version from being used again.
        planted::hook!(VERSIONS_BEFORE_SYNC => writer.log_mut().raise_safe_version(safe));
        let entry = NewEntry::SafeVersion(writer.log_mut().record_safe_version(safe));
        let end = match writer.append(&[entry], 0, 0) {
            Ok(appended) => appended.end,
            Err(refused) => return retry_or_fail(refused).map(|()| None),
        };
        writer.finish_replaying(self.id, safe, &self.removals);
        Ok(Some(FinishedReplay { takeover, end }))
    }
}

impl Store {
    /// Begins a replay of these tablets. Run [`Replay::purge`] to completion before replaying
    /// segments.
    ///
    /// # Errors
    /// If a tablet overlaps one that is served or replayed here, or another of the tablets.
    pub fn begin_replay(&self, lost: &[LostTablet]) -> Result<Replay, ReplayError> {
        let scope = Scope::new(*self.hasher(), lost)?;
        let ranges = scope.ranges();
        let mut writer = self.writer();
        let id = writer.register_replay(&ranges, &self.tablets())?;
        let calls = Completions::with_ended_clients(writer.completions().ended());
        drop(writer);
        Ok(Replay {
            id,
            scope,
            adopts: false,
            tombstones: Tombstones::default(),
            safe: Version(1),
            has_lost: false,
            removals: Removals::default(),
            batch: ReplayBatch::default(),
            calls,
            winners: None,
            chosen: None,
            expected: 0,
        })
    }

    /// Reserves memory for the absorber. Only replays can hold reservations, so this creates a replay that
    /// has no tablets and never finishes.
    pub(crate) fn reserve(&self, need: MemoryNeed) -> Result<Replay, ReplayError> {
        let replay = self.begin_replay(&[])?;
        let mut writer = self.writer();
        writer.begin_replaying(replay.id());
        writer.admit(replay.id(), need).inspect_err(|_| writer.end_replay(replay.id()))?;
        Ok(replay)
    }
}
