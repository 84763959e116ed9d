//! The cleaner: moves the live entries of mostly dead segments into survivors, while clients read
//! and write (Rumble et al., FAST'14, section 3; without compaction, since replicas are in memory,
//! too).
//!
//! # Invariants
//! 1. The cleaner verifies a whole segment before it relocates any entry, so corrupt memory never
//!    gets a new certificate.
//! 2. The writer's lock is held for [`batch::ENTRIES`] entries or [`batch::BYTES`] at a time.
//! 3. A survivor has content only of segments with lower ids ([`super::log`]).
//! 4. A corrupt ("rotten") segment stays until a backup supplies a good copy. The cleaner then
//!    relocates from that copy.
//! 5. A segment leaves unread only if it has no live object, tombstone or completion (SAFETY 65).
//!
//! The cleaner has no thread of its own: the shell or the simulator drives it.

mod aside;
mod batch;
mod following;
mod shrinking;

use ramkeep_memory::Slot;
use ramkeep_wire::{SegmentId, entry};

use super::Store;
use super::log::{CleanableSegment, FrameBudget, OpenSegment};
use super::writer::Writer;
use crate::mutants;
use aside::AsideCopy;
use batch::{RelocationBatch, RelocationProgress};
pub(super) use following::Following;
use shrinking::LogOutline;

/// A survivor is sealed early once this many emptied segments wait for it. A larger log allows 1 /
/// [`WAITING_PART`] of its segments.
const WAITING: usize = 2;
const WAITING_PART: usize = 16;
const MOST_WAITING: usize = 16;

/// The most survivors that may wait for replication. Each uses memory and frames before its sources
/// are freed.
const MOST_UNSAFE: usize = 4;

/// The cleaner keeps `1 / FREE_PART` of the reclaimable segments free, at most `MOST_FREE`. In a
/// full log it keeps twice that part, up to `STEADY_FREE`: with fewer, writers wait whenever a
/// survivor is on its way to the backups.
const FREE_PART: usize = 8;
const MOST_FREE: usize = 16;
const STEADY_FREE: usize = 4;

/// Bytes that a writer cleans per byte written when no segment is free. At 94 % utilization this
/// frees as much as was written.
const HELP: u64 = 16;
/// The most bytes that a writer cleans at a time: half a millisecond.
pub(super) const MOST_HELP: u64 = 256 << 10;

/// Bytes of a source that one step verifies. A whole segment takes milliseconds.
const VERIFIED_BYTES: usize = 32 << 10;

/// How a step of the cleaner went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleaned {
    /// There is more to do.
    Worked,
    /// A survivor is to be replicated. There is more to do.
    Sealed,
    /// The cleaner waits for answers from backups, or for a snapshot to be fetched.
    Waits,
    /// Enough is free, or nothing can be gained.
    Rests,
}

/// What the cleaner works for.
#[derive(Clone, Copy, Debug, Default)]
struct CleanerGoal {
    /// Segments that are free for clients. `None`: what suits the log.
    free: Option<usize>,
    /// No dead or sparse segments.
    shrinks: bool,
}

/// What the cleaner does between two sources.
#[derive(Clone, Copy, Debug)]
enum CleanerChoice {
    Clean(CleanableSegment),
    /// Seal the survivor, so that its sources can leave.
    Seal,
    Idle(Cleaned),
}

/// What is being cleaned, and into what.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    source: Option<CleanableSegment>,
    /// While the source is being verified: the offset of its next entry.
    verifying: Option<usize>,
    /// A backup's copy of a corrupt segment, which is the current source or the next.
    copy: Option<(SegmentId, Vec<u8>)>,
    survivor: Option<OpenSegment>,
    /// What is relocated next.
    batch: RelocationBatch,
    aside: AsideCopy,
    /// While the cleaner is idle: the bytes of help offered since its last step.
    spared: Option<u64>,
    /// The log when no segment was worth cleaning to shrink it.
    searched: Option<LogOutline>,
    /// Whether one more segment may be packed.
    may_pack: bool,
    /// Whether a sparse segment was chosen that gains nothing without a second one.
    wants_partner: bool,
}

impl Store {
    /// Does one step of cleaning, unless `free` segments are free for clients. `None` chooses a
    /// target that suits the log.
    pub fn clean(&self, free: Option<usize>) -> Cleaned {
        self.cleaner.lock().step(self, CleanerGoal { free, shrinks: false })
    }

    /// As [`Self::clean`] with the log's own target. Beyond that, it frees segments that cost little.
    pub fn clean_and_shrink(&self) -> Cleaned {
        self.cleaner.lock().step(self, CleanerGoal { free: None, shrinks: true })
    }

    /// Lets a writer clean `owes` bytes (see [`Writer::owes_help`]). Returns at once if another
    /// thread is cleaning: that thread may be descheduled, and waiting for it would delay reads,
    /// too.
    pub fn help(&self, owes: u64) -> Cleaned {
        let Some(mut cleaner) = self.cleaner.try_lock() else {
            return Cleaned::Worked;
        };
        // Check for work only rarely, because the check takes the writer's lock.
        if let Some(spared) = &mut cleaner.spared {
            *spared += owes;
            if *spared < self.memory().slot_size() as u64 {
                return Cleaned::Rests;
            }
        }
        let mut done = 0;
        loop {
            let verified = cleaner.verifying;
            let batch = cleaner.batch.bytes();
            let cleaned = cleaner.step(self, CleanerGoal::default());
            // Verifying frees nothing, so it counts only enough to bound the delay.
            done += verified
                .zip(cleaner.verifying)
                .map_or(batch, |(from, to)| (to - from) as u64 / HELP);
            done += u64::from(cleaner.aside.is_under_way()) * aside::STEP as u64;
            if cleaned != Cleaned::Worked || done >= owes {
                return cleaned;
            }
        }
    }

    /// Marks a segment's memory as corrupt, so that the cleaner does not relocate from it.
    pub fn set_rotten(&self, segment: SegmentId) {
        self.writer().log.set_rotten(segment);
    }

    /// Supplies the verified contents of a corrupt segment. The cleaner relocates from this copy.
    pub fn repair(&self, segment: SegmentId, contents: Vec<u8>) {
        let mut cleaner = self.cleaner.lock();
        if cleaner.copy.is_none() {
            cleaner.copy = Some((segment, contents));
        }
    }
}

impl Writer {
    /// Bytes that the caller should clean for the writes since the last call. The amount grows from
    /// zero as free segments fall below half of the target, so writers slow down before they must
    /// wait, and not while the cleaner's thread keeps up. A writer that had to wait owes the maximum.
    /// Writers also help when a log that follows its data is far too long.
    pub fn owes_help(&mut self) -> u64 {
        let work = self.account.cleaning;
        let before = std::mem::replace(&mut self.account.helped, work);
        if work.waits > before.waits {
            return MOST_HELP;
        }
        let clients = self.segments_of_clients();
        let free = clients.saturating_sub(self.log.clients_segments());
        let least = self.usually_free(clients).div_ceil(2);
        let lacking = least.saturating_sub(free) as u64;
        let written = work.written - before.written;
        let for_length = written * self.following.as_ref().map_or(0, |following| following.help);
        (written * HELP * lacking / least as u64).max(for_length).min(MOST_HELP)
    }

    /// Bytes of the live objects, tombstones and completions in a slot.
    fn live_bytes(&self, slot: Slot) -> u64 {
        self.log.usage().live(slot) + self.completions.bytes_in(slot)
    }

    /// Whether nothing in a segment would be relocated.
    fn is_dead(&self, source: &CleanableSegment) -> bool {
        let tombstones = self.log.usage().tombstones(source.slot);
        let forgotten = u64::from(mutants::UNREAD_WITH_TOMBSTONES.is_planted()) * tombstones;
        self.live_bytes(source.slot) == forgotten
    }

    /// All live entries of the current source are in survivors.
    fn emptied(&mut self, source: &CleanableSegment) {
        self.log.emptied();
        self.account.cleaning.emptied += u64::from(source.length);
    }

    /// The target number of free segments. It is small, because an older segment has less to
    /// relocate. If backups have few frames, half of the dead space is freed for other masters.
    fn usually_free(&self, segments: usize) -> usize {
        let live = self.account.live / self.log.segment_size() as u64;
        let dead = segments.saturating_sub(live as usize);
        match self.log.frames.are_few() {
            true => (dead / 2).max(1),
            false => {
                let steady = STEADY_FREE.min(2 * dead / FREE_PART);
                (dead / FREE_PART).max(steady).clamp(1, MOST_FREE)
            }
        }
    }
}

impl Cleaner {
    fn step(&mut self, store: &Store, goal: CleanerGoal) -> Cleaned {
        let cleaned = match self.source {
            _ if self.aside.step(store) => Cleaned::Worked,
            None if self.copy.is_some() => self.begin_repairing(store),
            None => self.begin(store, goal),
            Some(source) => match self.verifying.take() {
                Some(at) => self.verify(store, source, at),
                None => self.relocate_batch(store, &source),
            },
        };
        let is_idle = matches!(cleaned, Cleaned::Waits | Cleaned::Rests);
        self.spared = is_idle.then_some(0);
        cleaned
    }

    /// Chooses the next segment to empty, if that is wanted.
    fn begin(&mut self, store: &Store, goal: CleanerGoal) -> Cleaned {
        store.memory().reclaim();
        let mut writer = store.writer();
        writer.drop_cleaned();
        let clients = writer.segments_of_clients();
        let wanted = goal.free.unwrap_or_else(|| writer.usually_free(clients));
        let is_enough = writer.log.clients_segments() + wanted <= clients;
        let is_needed = !is_enough || matches!(writer.log.frames, FrameBudget::Full { .. });
        let follows = writer.following.is_some();
        let may_shrink =
            (goal.shrinks || follows) && !store.is_exporting() && !writer.replays.are_running();
        if !is_needed && !may_shrink {
            return Cleaned::Rests;
        }
        // Where frames are few the head comes first: nothing leaves the log before that is durable.
        let head_waits = writer.log.frames.are_few() && writer.log.previous_head().is_some();
        let is_ahead = writer.log.unsafe_survivors() >= MOST_UNSAFE;
        if head_waits || is_ahead || writer.log.waits_for_export() {
            return if is_needed { Cleaned::Waits } else { Cleaned::Rests };
        }
        let length = if follows && !is_needed { writer.log.segment_count() } else { clients };
        let most = (length / WAITING_PART).clamp(WAITING, MOST_WAITING);
        let choice = match is_needed {
            true => self.choose(&mut writer, most),
            false => self
                .choose_partner(&writer)
                .or_else(|| self.choose_to_follow(&writer, most))
                .unwrap_or_else(|| self.choose_to_shrink(&writer, most)),
        };
        match choice {
            CleanerChoice::Clean(source) if writer.is_dead(&source) => {
                writer.log.begin_source(source.id);
                writer.emptied(&source);
                Cleaned::Worked
            }
            CleanerChoice::Clean(source) => {
                drop(writer);
                self.verify(store, source, 0)
            }
            CleanerChoice::Seal => {
                drop(writer);
                self.seal(store)
            }
            CleanerChoice::Idle(cleaned) => cleaned,
        }
    }

    /// What to do while too few segments are free. At `most` so many sources wait for a survivor.
    fn choose(&self, writer: &mut Writer, most: usize) -> CleanerChoice {
        let held = writer.log.held_sources();
        let left = self.survivor.as_ref().map(OpenSegment::left);
        let source = writer.log.choose_source(left.unwrap_or(0), |slot| writer.live_bytes(slot));
        let segments = writer.log.clients_segments();
        match source.filter(|_| held < most) {
            Some(source) => {
                writer.log.frames.can_be_cleaned(segments);
                CleanerChoice::Clean(source)
            }
            None if held > 0 => CleanerChoice::Seal,
            None if writer.log.waiting_sources() > 0 => CleanerChoice::Idle(Cleaned::Waits),
            None => {
                writer.log.frames.nothing_to_clean(segments);
                CleanerChoice::Idle(Cleaned::Rests)
            }
        }
    }

    /// Verifies some entries of a source, from the offset `at` on. Relocation follows the last.
    fn verify(&mut self, store: &Store, source: CleanableSegment, mut at: usize) -> Cleaned {
        let guard = store.pin();
        let length = source.length as usize;
        let contents = store
            .memory()
            .slice(&guard, source.slot, 0..length)
            .expect("only the cleaner has segments leave");
        self.source = None;
        let until = length.min(at + VERIFIED_BYTES);
        while at < until {
            match entry::verify(&contents[at..]) {
                Ok(len) => at += len,
                Err(_) if mutants::RELOCATE_UNVERIFIED.is_planted() => at = length,
                Err(_) => {
                    store.set_rotten(source.id);
                    return Cleaned::Worked;
                }
            }
        }
        if at < length {
            self.source = Some(source);
            self.verifying = Some(at);
        } else if store.writer().log.begin_source(source.id) {
            self.source = Some(source);
            self.batch.collect(store, contents, 0);
        }
        Cleaned::Worked
    }

    /// Starts to clean the corrupt segment for which a copy has arrived.
    fn begin_repairing(&mut self, store: &Store) -> Cleaned {
        let Some((id, contents)) = &self.copy else {
            return Cleaned::Worked;
        };
        if self.survivor.as_ref().is_some_and(|one| one.id <= *id) {
            return self.seal(store);
        }
        let choice = store.writer().log.repair(*id);
        match choice {
            Some(choice) => {
                self.source = Some(choice);
                self.batch.collect(store, contents, 0);
            }
            None => self.copy = None,
        }
        Cleaned::Worked
    }

    /// Relocates what was collected of a segment, and collects the next entries.
    fn relocate_batch(&mut self, store: &Store, source: &CleanableSegment) -> Cleaned {
        let guard = store.pin();
        let whole = 0..source.length as usize;
        let contents = match &self.copy {
            Some((id, copy)) if *id == source.id && !mutants::RELOCATE_ROT.is_planted() => copy,
            _ => store
                .memory()
                .slice(&guard, source.slot, whole)
                .expect("only the cleaner has segments leave"),
        };
        let mut writer = store.writer();
        writer.drop_cleaned();
        let tablets = store.tablets();
        let survivor = &mut self.survivor;
        let moved = self.batch.relocate(&mut writer, &tablets, source, contents, survivor);
        let next = self.batch.next();
        if moved == RelocationProgress::All && next == contents.len() {
            writer.emptied(source);
            self.source = None;
        }
        parking_lot::MutexGuard::unlock_fair(writer);
        if let Some(survivor) = &mut self.survivor {
            survivor.hash_blocks(store.memory());
        }
        match moved {
            RelocationProgress::All => {
                self.batch.collect(store, contents, next);
                if self.source.is_none() {
                    self.copy.take_if(|(id, _)| *id == source.id);
                }
                Cleaned::Worked
            }
            RelocationProgress::Full => self.seal(store),
            RelocationProgress::NoSurvivor => Cleaned::Waits,
        }
    }

    /// Seals the survivor and adds it to the log.
    fn seal(&mut self, store: &Store) -> Cleaned {
        if let Some(mut survivor) = self.survivor.take() {
            let config = *store.writer().log.config();
            survivor.seal(&config, store.memory());
            store.writer().log.add_survivor(survivor);
        }
        Cleaned::Sealed
    }
}
