//! The cleaner: empties segments of which little counts into survivors, while clients read and write
//! (Rumble et al., FAST'14, section 3, but for compaction in memory: replicas are memory here, too).
//!
//! # Invariants
//! 1. Nothing is taken of a segment unless all of it is what was written: memory that rots is not passed on under
//!    a new certificate.
//! 2. The writer's lock is held for [`batch::ENTRIES`] entries or [`batch::BYTES`] at a time.
//! 3. A survivor has content only of segments with lower ids ([`super::log`]).
//! 4. A segment whose memory rots stays until a backup has shown what was written: that is relocated instead.
//!
//! Pure: whoever drives it brings a thread, or steps of a simulator.

mod batch;

use ramkeep_wire::{SegmentId, segment};

use super::Store;
use super::log::{CleanableSegment, FrameBudget, OpenSegment};
use super::writer::Writer;
use crate::mutants;
use batch::{RelocationBatch, RelocationProgress};

/// So many sources are kept waiting by a survivor that is not full, at most; in a larger log one part in
/// [`WAITING_PART`] of its segments.
const WAITING: usize = 2;
const WAITING_PART: usize = 16;
const MOST_WAITING: usize = 16;

/// Survivors that are not on all their backups yet, at most: each has memory and frames that nothing was given back
/// for so far.
const MOST_UNSAFE: usize = 4;

/// Of the segments that hold nothing alive when all is cleaned one in so many is usually free, and no more than that.
const FREE_PART: usize = 8;
const MOST_FREE: usize = 16;

/// Who writes goes through so many bytes of segments for each that it wrote, when no segment is free any more. At 94 %
/// live as many have to be for one to come free.
const HELP: u64 = 16;
/// Bytes that it goes through at a time, at most: half a millisecond.
const MOST_HELP: u64 = 256 << 10;

/// How a step of the cleaner went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleaned {
    /// There is more to do.
    Worked,
    /// A survivor is to be replicated. There is more to do.
    Sealed,
    /// It goes on when backups have answered.
    Waits,
    /// Enough is free, or nothing can be gained.
    Rests,
}

/// What is being cleaned, and into what.
#[derive(Debug, Default)]
pub(super) struct Cleaner {
    source: Option<CleanableSegment>,
    /// What was written to the source, or is to the next one, if memory does not have it any more.
    copy: Option<(SegmentId, Vec<u8>)>,
    survivor: Option<OpenSegment>,
    /// What is relocated next.
    batch: RelocationBatch,
    /// There was nothing to do, and so much help was not wanted since.
    spared: Option<u64>,
}

impl Store {
    /// Does a piece of the cleaner's work, unless `free` segments are free for clients; as many as suits the log
    /// if that is not said.
    pub fn clean(&self, free: Option<usize>) -> Cleaned {
        self.cleaner.lock().step(self, free)
    }

    /// Cleans for who wrote, as much as [`Writer::owes_help`] said, unless somebody cleans just now: to wait for a thread
    /// that may not have a core would hold up reads as well.
    pub fn help(&self, owes: u64) -> Cleaned {
        let Some(mut cleaner) = self.cleaner.try_lock() else {
            return Cleaned::Worked;
        };
        // To look costs the writers' lock.
        if let Some(spared) = &mut cleaner.spared {
            *spared += owes;
            if *spared < self.memory().slot_size() as u64 {
                return Cleaned::Rests;
            }
        }
        let mut done = 0;
        loop {
            done += cleaner.batch.bytes();
            let cleaned = cleaner.step(self, None);
            if cleaned != Cleaned::Worked || done >= owes {
                return cleaned;
            }
        }
    }

    /// The memory of a segment is not what was written: nothing is relocated from there.
    pub fn set_rotten(&self, segment: SegmentId) {
        self.writer().log.set_rotten(segment);
    }

    /// What was written to a rotten segment, as its certificate proves: the cleaner empties it from there.
    pub fn mend(&self, segment: SegmentId, contents: Vec<u8>) {
        let mut cleaner = self.cleaner.lock();
        if cleaner.copy.is_none() {
            cleaner.copy = Some((segment, contents));
        }
    }
}

impl Writer {
    /// How much whoever wrote since this was asked last is to help the cleaner, which falls behind: not at all while as
    /// much is free as usually is, and the more the less there is. So writers slow down before they have to wait; and who
    /// has to wait helps.
    pub fn owes_help(&mut self) -> u64 {
        let work = self.account.cleaning;
        let before = std::mem::replace(&mut self.account.helped, work);
        if work.waits > before.waits {
            return MOST_HELP;
        }
        let clients = self.segments_of_clients();
        let free = clients.saturating_sub(self.log.clients_segments());
        let usual = self.usually_free(clients);
        let lacking = usual.saturating_sub(free) as u64;
        let news = work.written - before.written;
        (news * HELP * lacking / usual as u64).min(MOST_HELP)
    }

    /// Segments that are to be free for clients, so that they need not wait for the cleaner: few, for the longer a
    /// segment stays the less of it is left to relocate. Where backups have few frames half of what is dead is given
    /// back, for others need them.
    fn usually_free(&self, segments: usize) -> usize {
        let live = self.account.live / self.log.segment_size() as u64;
        let dead = segments.saturating_sub(live as usize);
        match self.log.frames.are_few() {
            true => (dead / 2).max(1),
            false => (dead / FREE_PART).clamp(1, MOST_FREE),
        }
    }
}

impl Cleaner {
    fn step(&mut self, store: &Store, free: Option<usize>) -> Cleaned {
        let cleaned = match self.source {
            None if self.copy.is_some() => self.begin_mending(store),
            None => self.begin(store, free),
            Some(source) => self.go_on(store, &source),
        };
        let is_idle = matches!(cleaned, Cleaned::Waits | Cleaned::Rests);
        self.spared = is_idle.then_some(0);
        cleaned
    }

    /// Chooses the next segment to empty, if that is wanted.
    fn begin(&mut self, store: &Store, free: Option<usize>) -> Cleaned {
        store.memory().reclaim();
        let choice = {
            let mut writer = store.writer();
            writer.let_leave();
            let clients = writer.segments_of_clients();
            let free = free.unwrap_or_else(|| writer.usually_free(clients));
            let is_enough = writer.log.clients_segments() + free <= clients;
            let may_be_full = matches!(writer.log.frames, FrameBudget::Full { .. });
            if is_enough && !may_be_full {
                return Cleaned::Rests;
            }
            // Where frames are few the head comes first: nothing leaves the log before that is durable.
            let head_waits = writer.log.frames.are_few() && writer.log.previous_head().is_some();
            if head_waits || writer.log.unsafe_survivors() >= MOST_UNSAFE {
                return Cleaned::Waits;
            }
            let (waiting, held) = writer.log.waiting_sources();
            let left = self.survivor.as_ref().map(OpenSegment::left);
            let results = |slot| writer.completions.bytes_in(slot);
            let choice = writer.log.choose_source(left.unwrap_or(0), results);
            let most = (clients / WAITING_PART).clamp(WAITING, MOST_WAITING);
            match choice.filter(|_| held < most) {
                Some(choice) => {
                    let segments = writer.log.clients_segments();
                    writer.log.frames.can_be_cleaned(segments);
                    choice
                }
                None if held > 0 => {
                    drop(writer);
                    return self.seal(store);
                }
                None if waiting > 0 => return Cleaned::Waits,
                None => {
                    writer.log.frames.are_alive();
                    return Cleaned::Rests;
                }
            }
        };
        let guard = store.pin();
        let whole = 0..choice.length as usize;
        let contents = store.memory().slice(&guard, choice.slot, whole);
        let is_sound = |contents: &[u8]| {
            segment::entries(contents).all(|entry| entry.is_ok())
                || mutants::RELOCATE_UNVERIFIED.is_planted()
        };
        if let Some(contents) = contents.filter(|contents| is_sound(contents)) {
            store.writer().log.begin_source(choice.id);
            self.source = Some(choice);
            self.batch.collect(store, &choice, contents, 0);
        } else {
            store.set_rotten(choice.id);
        }
        Cleaned::Worked
    }

    /// Begins with the segment of which there is a copy.
    fn begin_mending(&mut self, store: &Store) -> Cleaned {
        let Some((id, contents)) = &self.copy else {
            return Cleaned::Worked;
        };
        if self.survivor.as_ref().is_some_and(|one| one.id <= *id) {
            return self.seal(store);
        }
        let choice = store.writer().log.mend(*id);
        match choice {
            Some(choice) => {
                self.source = Some(choice);
                self.batch.collect(store, &choice, contents, 0);
            }
            None => self.copy = None,
        }
        Cleaned::Worked
    }

    /// Relocates what was collected of a segment, and collects the next entries.
    fn go_on(&mut self, store: &Store, source: &CleanableSegment) -> Cleaned {
        let guard = store.pin();
        let whole = 0..source.length as usize;
        let contents = match &self.copy {
            Some((id, copy)) if *id == source.id && !mutants::RELOCATE_ROT.is_planted() => copy,
            _ => (store.memory().slice(&guard, source.slot, whole))
                .expect("only the cleaner has segments leave"),
        };
        let mut writer = store.writer();
        writer.let_leave();
        let (tablets, survivor) = (store.tablets(), &mut self.survivor);
        let moved = (self.batch).relocate(&mut writer, &tablets, source, contents, survivor);
        let next = self.batch.next();
        if moved == RelocationProgress::All && next == contents.len() {
            writer.log.emptied();
            writer.account.cleaning.emptied += u64::from(source.length);
            self.source = None;
        }
        parking_lot::MutexGuard::unlock_fair(writer);
        match moved {
            RelocationProgress::All => {
                self.batch.collect(store, source, contents, next);
                if self.source.is_none() {
                    self.copy.take_if(|(id, _)| *id == source.id);
                }
                Cleaned::Worked
            }
            RelocationProgress::Full => self.seal(store),
            RelocationProgress::NoSurvivor => Cleaned::Waits,
        }
    }

    /// Nothing more goes into the survivor.
    fn seal(&mut self, store: &Store) -> Cleaned {
        if let Some(mut survivor) = self.survivor.take() {
            let config = *store.writer().log.config();
            survivor.seal(&config, store.memory());
            store.writer().log.add_survivor(survivor);
        }
        Cleaned::Sealed
    }
}
