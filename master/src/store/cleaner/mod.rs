//! The cleaner: frees the memory of dead entries, while clients read and write (`docs/design/cleaner.md`).
//!
//! An overwrite or a removal leaves a dead entry behind, but memory is reused only in whole segments. So the
//! cleaner *relocates* the live entries of mostly dead segments, the *sources*, into a new segment, the
//! *survivor*. Say that three segments of 8 MiB are each a quarter live:
//!
//! ```text
//!  sources    |a...b...|  |..c....d|  |.e..f...|      24 MiB
//!  survivor   |abcdef  |                               8 MiB
//!
//!  choose a source -> verify it -> relocate it in batches -> seal a full survivor
//! ```
//!
//! Copying 6 MiB has gained 18: two segments, and the 2 MiB that are left in the survivor. At three quarters
//! live, the same gain would take 54 MiB of copies, which all go to the backups too. So waiting saves copies,
//! but dead entries take RAM here and on each backup, which keeps each replica in a *frame*.
//!
//! The method is from Rumble et al., FAST'14, section 3. That paper also compacts segments in the master's
//! memory alone. This cleaner does not, because the replicas are in memory too, and would keep the dead
//! entries.
//!
//! # When the cleaner runs, and what it picks
//! Between two sources, [`Cleaner::begin`] takes the first row that applies:
//!
//! ```text
//!  situation                                           next source
//!  few segments are free, or backups lack frames       the segment with the best score
//!  dead bytes exceed 1/3 of the live bytes (*)         the segment with the best score
//!  writes pause, and dead bytes exceed 1/8             the same, but at most five a second (packing)
//!  a segment has no live entry                         that segment, which needs no copying
//!  the master is quiet, and two segments are sparse    both segments
//!  otherwise                                           none: the cleaner is idle
//!
//!  (*) 11/8 under heavy writes. With `--prefault`, the second and third rows do not apply.
//! ```
//!
//! During a replay or a snapshot, only the first row applies. A *sparse* segment is at most 7/16 live. A
//! segment's *score* is gain times age, divided by cost (`score` in `log/leaving.rs`).
//!
//! # How fast it runs, and when writers wait
//! The *margin* is the number of bytes by which the log can still grow before it reaches the end of the
//! memory, or a *ceiling* a little above the dead bytes that the table above allows. So writers can be
//! throttled while much memory is free. As the margin falls below its target, the cleaner gets more of its
//! thread's time. Below half of the target, the master also throttles the writers. Writers never clean, and a
//! write that finds no free segment gets `RetryLater`. `state/cleaner_pace/mod.rs` has an example with
//! numbers.
//!
//! # When memory is freed
//! An emptied source still takes memory, because a recovery would still replay it. The master first waits
//! until the survivor is on its backups' disks, and then appends a digest (the list of the log's segments)
//! without the source. When the backups have that digest in memory, the source *leaves* the log, and its
//! memory is free. Its replicas are freed when the digest is on their disks.
//!
//! # Files
//! ```text
//!  mod.rs                                  the steps: choose, verify, relocate, seal
//!  shrinking.rs                            chooses sources while memory is not short
//!  batch.rs                                decides which entries are live, and copies them
//!  aside.rs                                copies a source that a snapshot still needs
//!  log/usage.rs                            counts the live bytes of each segment
//!  log/leaving.rs                          scores segments, and frees the emptied sources
//!  log/frames.rs                           stops the log's growth while backups lack frames
//!  state/cleaner_pace/                     the garbage limit, the cleaner's share of time, the write throttle
//!  state/memory.rs                         the account of memory, which keeps space free for cleaning
//!  store/engine/limits.rs                  the limits of writers and cleaner that follow from the account
//!  store/engine/maintenance.rs             returns the pages of free segments to the operating system
//!  services/server/src/shell/cleaning.rs   the thread that calls the cleaner
//! ```
//!
//! # Invariants
//! 1. The cleaner verifies the checksums of a whole segment before it relocates any entry. Otherwise corrupt
//!    bytes would get a valid certificate as a part of the survivor.
//! 2. The cleaner holds the writer's lock for at most one batch: [`batch::ENTRIES`] entries, or about
//!    [`batch::BYTES`] bytes.
//! 3. A survivor takes entries only from segments with lower ids. `log/leaving.rs` gives the reason.
//! 4. A corrupt segment stays until a backup supplies an intact copy. The cleaner then relocates
//!    from that copy.
//! 5. The cleaner frees a segment without reading it only if the segment has no live object, tombstone or
//!    completion (rule `free-unread-only-if-dead`).
//!
//! This module starts no thread. The server or the simulator calls [`Store::clean_and_shrink`] in a loop, and
//! each call does one short step.
//!
//! # Limits
//! - The cleaner copies x / (1 - x) bytes per written byte, where x is the live fraction of a source. In
//!   theory, under uniform overwrites, the live fraction of the whole log is (1 - x) / -ln x. The measured
//!   cost is higher.
//! - Reads verify no checksum. A client can read corrupted memory until the master repairs it from
//!   a replica. An object with a corrupted key seems absent. If a client then writes that key, the
//!   repair restores the old object beside the new one.
//! - If a survivor is corrupted after it is certified and before it is sent, its replicas are
//!   useless. Its sources are still freed.
//! - If all replicas of the last head are lost, the previous digest may name cleaned segments. The
//!   operator must give them up, although their survivors exist.
//! - The master assumes that the end of each segment stays unused, by the length of the longest small object
//!   ever written. That costs up to 1/64 of the capacity.
//! - While four survivors wait for backups, the cleaner begins no further source.
//! - While clients write, a dead segment with a higher id than the open survivor is not chosen (invariant 3).
//!   It stays until that survivor is sealed, which may not happen before memory is short.

mod aside;
mod batch;
mod shrinking;

use ramkeep_wire::{SegmentId, entry};

use crate::log::{CleanableSegment, FrameBudget, OpenSegment};
use crate::store::engine::{Store, Writer};
use aside::SnapshotCopy;
use batch::{RelocationBatch, RelocationProgress};
use shrinking::LogFingerprint;

/// A source cannot leave while its survivor is open. So the cleaner seals a survivor early when too many
/// sources wait for it: `1 / WAITING_DIVISOR` of the log's segments, within these two bounds.
const MIN_WAITING_SOURCES: usize = 2;
const WAITING_DIVISOR: usize = 16;
const MAX_WAITING_SOURCES: usize = 16;

/// Maximum number of survivors that wait for replication. Each uses memory and frames before its
/// sources are freed.
const MAX_UNREPLICATED: usize = 4;

/// Bytes of a source that one step verifies. Verifying a whole segment would take milliseconds, which is too
/// long for one step.
const VERIFIED_BYTES: usize = 32 << 10;

/// The outcome of one step of the cleaner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleaned {
    /// There is more to do.
    Worked,
    /// A survivor was sealed and needs replication. There is more to do.
    Sealed,
    /// The cleaner waits for answers from backups, or for a snapshot to be fetched.
    Waits,
    /// Enough memory is free, or cleaning would free none.
    Idle,
}

/// What the caller of a step wants the cleaner to achieve.
#[derive(Clone, Copy, Debug, Default)]
struct CleanerGoal {
    /// Number of segments to keep free for clients. With `None`, the target of `FreeSpace` applies.
    free: Option<usize>,
    /// Whether to clean dead and sparse segments even while enough memory is free.
    shrinks: bool,
}

/// The cleaner's next action between two sources.
#[derive(Clone, Copy, Debug)]
enum CleanerChoice {
    Clean(CleanableSegment),
    /// Seal the survivor, so that its sources can leave.
    Seal,
    Idle(Cleaned),
}

/// The cleaner's state: its current source and survivor.
#[derive(Debug, Default)]
pub(crate) struct Cleaner {
    source: Option<CleanableSegment>,
    /// While the source is being verified: the offset of its next entry.
    verifying: Option<usize>,
    /// A backup's copy of a corrupt segment, which is the current source or the next.
    copy: Option<(SegmentId, Vec<u8>)>,
    survivor: Option<OpenSegment>,
    /// The next entries to relocate.
    batch: RelocationBatch,
    aside: SnapshotCopy,
    /// The log's state when `choose_to_shrink` last found no source. The search is repeated only after a
    /// change.
    searched: Option<LogFingerprint>,
    /// The permission to pack one segment, from [`Store::allow_packing`].
    may_pack: bool,
    /// Whether the last source was the first of two sparse segments. The second must follow, or cleaning the
    /// first has gained nothing.
    wants_partner: bool,
}

impl Cleaner {
    fn step(&mut self, store: &Store, goal: CleanerGoal) -> Cleaned {
        match self.source {
            // Sources leave in order, so a source that a snapshot still needs blocks all later sources.
            // Copying it aside therefore comes before any other work.
            _ if self.aside.step(store) => Cleaned::Worked,
            None if self.copy.is_some() => self.begin_repairing(store),
            None => self.begin(store, goal),
            Some(source) => match self.verifying.take() {
                Some(at) => self.verify(store, source, at),
                None => self.relocate_batch(store, &source),
            },
        }
    }

    /// Chooses the next source and begins to clean it, if there is a reason to clean. The module's header
    /// lists the reasons.
    fn begin(&mut self, store: &Store, goal: CleanerGoal) -> Cleaned {
        store.memory().reclaim();
        let mut writer = store.writer();
        writer.drop_cleaned();
        let clients = writer.client_segment_limit();
        // While backups lack frames, the target rises to half of the segments that hold no live data. Each
        // segment that leaves frees frames, which other masters need too.
        let live = writer.account().live as usize / writer.log().segment_size();
        let for_frames = (clients.saturating_sub(live) / 2).max(1);
        let is_enough = match goal.free.or(writer.log().frames.are_scarce().then_some(for_frames)) {
            Some(free) => writer.log().client_segment_count() + free <= clients,
            None => writer.free_space().is_enough(),
        };
        // `Full` means that the last search found nothing to clean. Entries may have died since, and only
        // another search can end that state.
        let is_needed = !is_enough || matches!(writer.log().frames, FrameBudget::Full { .. });
        let is_elastic = writer.pace().is_elastic;
        let may_shrink = (goal.shrinks || is_elastic)
            && !store.is_exporting()
            && !writer.replays_lift_garbage_limit();
        if !is_needed && !may_shrink {
            return Cleaned::Idle;
        }
        // While frames are scarce, a new head must get its frames before a survivor does. No source can leave
        // until a digest in that head is durable.
        let head_waits = writer.log().frames.are_scarce() && writer.log().previous_head().is_some();
        let is_ahead = writer.log().unreplicated_survivors() >= MAX_UNREPLICATED;
        if head_waits || is_ahead || writer.log().waits_for_export() {
            return if is_needed { Cleaned::Waits } else { Cleaned::Idle };
        }
        let length = if is_elastic && !is_needed { writer.log().segment_count() } else { clients };
        // Sources stay until their survivor is sealed. A low limit frees them sooner, but leaves more
        // survivors half empty. An elastic log may be far below its budget, so its limit follows its actual
        // length.
        let limit = (length / WAITING_DIVISOR).clamp(MIN_WAITING_SOURCES, MAX_WAITING_SOURCES);
        let choice = if is_needed {
            self.choose(&mut writer, limit)
        } else {
            self.choose_partner(&writer)
                .or_else(|| self.choose_for_garbage_limit(&writer, limit))
                .unwrap_or_else(|| self.choose_to_shrink(&writer, limit))
        };
        match choice {
            // A dead source needs no verification, because nothing is copied from it.
            CleanerChoice::Clean(source) if is_dead(&writer, &source) => {
                let is_begun = writer.log_mut().begin_source(source.id);
                debug_assert!(is_begun, "a segment that was chosen under this lock is not corrupt");
                writer.emptied(&source);
                Cleaned::Worked
            }
            CleanerChoice::Clean(source) => {
                // A closed segment never changes, so it is verified without the lock.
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

    /// Chooses an action when free segments are short. Seals the open survivor once `limit` sources wait for
    /// it, or if no further source is worth cleaning.
    fn choose(&self, writer: &mut Writer, limit: usize) -> CleanerChoice {
        let held = writer.log().held_sources();
        let left = self.survivor.as_ref().map(OpenSegment::left);
        let source = writer.log().choose_source(left.unwrap_or(0), |slot| writer.live_bytes(slot));
        let segments = writer.log().client_segment_count();
        match source.filter(|_| held < limit) {
            Some(source) => {
                writer.log_mut().frames.can_be_cleaned(segments);
                CleanerChoice::Clean(source)
            }
            None if held > 0 => CleanerChoice::Seal,
            // Memory is about to be freed, so it is too early to call the log full.
            None if writer.log().waiting_sources() > 0 => CleanerChoice::Idle(Cleaned::Waits),
            None => {
                writer.log_mut().frames.nothing_to_clean(segments);
                CleanerChoice::Idle(Cleaned::Idle)
            }
        }
    }

    /// Verifies a source's next entries from offset `at`. Relocation begins after the last.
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
                Err(_) => {
                    planted::hook!(RELOCATE_UNVERIFIED => { at = length; break; });
                    store.mark_corrupt(source.id);
                    return Cleaned::Worked;
                }
            }
        }
        // `begin_source` cannot be undone: the segment must then leave the log. So it is called only after
        // the whole segment is verified.
        if at < length {
            self.source = Some(source);
            self.verifying = Some(at);
        } else if store.writer().log_mut().begin_source(source.id) {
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
        // The open survivor's id is too low for this segment's entries (invariant 3).
        if self.survivor.as_ref().is_some_and(|survivor| survivor.id <= *id) {
            return self.seal(store);
        }
        let choice = store.writer().log_mut().repair(*id);
        match choice {
            Some(choice) => {
                self.source = Some(choice);
                self.batch.collect(store, contents, 0);
            }
            None => self.copy = None,
        }
        Cleaned::Worked
    }

    /// Relocates the current batch, and collects the next.
    fn relocate_batch(&mut self, store: &Store, source: &CleanableSegment) -> Cleaned {
        let guard = store.pin();
        let whole = 0..source.length as usize;
        let mut copy = self.copy.as_ref();
        planted::hook!(RELOCATE_ROT => copy = None);
        let contents = match copy {
            Some((id, copy)) if *id == source.id => copy,
            _ => store
                .memory()
                .slice(&guard, source.slot, whole)
                .expect("only the cleaner has segments leave"),
        };
        let mut writer = store.writer();
        writer.drop_cleaned();
        // Tablets change under the writer's lock, so these stay current for the whole batch.
        let tablets = store.tablets();
        let survivor = &mut self.survivor;
        let moved = self.batch.relocate(&mut writer, &tablets, source, contents, survivor);
        let next = self.batch.next();
        if moved == RelocationProgress::All && next == contents.len() {
            writer.emptied(source);
            self.source = None;
        }
        // A fair unlock hands the lock to a waiting worker. After an ordinary unlock, this thread could take
        // the lock again before that worker wakes.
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
            // The batch remembers its place, and goes on in the next survivor.
            RelocationProgress::Full => self.seal(store),
            RelocationProgress::NoSurvivor => Cleaned::Waits,
        }
    }

    /// Seals the survivor and adds it to the log.
    fn seal(&mut self, store: &Store) -> Cleaned {
        if let Some(mut survivor) = self.survivor.take() {
            let config = *store.writer().log().config();
            // Sealing hashes the rest of the survivor, so it runs between two holds of the lock.
            survivor.seal(&config, store.memory());
            store.writer().log_mut().add_survivor(survivor);
        }
        Cleaned::Sealed
    }
}

/// Whether a segment has no live entry, so that the cleaner has nothing to relocate.
fn is_dead(writer: &Writer, source: &CleanableSegment) -> bool {
    let live = writer.live_bytes(source.slot);
    planted::hook!(UNREAD_WITH_TOMBSTONES => return live == writer.log().usage.tombstones(source.slot));
    live == 0
}

impl Store {
    /// Does one step of cleaning, unless `free` segments are free for clients. With `None`, the target is the
    /// usual one (`state/cleaner_pace/free_space.rs`).
    pub fn clean(&self, free: Option<usize>) -> Cleaned {
        self.cleaner.lock().step(self, CleanerGoal { free, shrinks: false })
    }

    /// Like [`Self::clean`] with the usual target, but also cleans dead and sparse segments while enough
    /// memory is free.
    pub fn clean_and_shrink(&self) -> Cleaned {
        self.cleaner.lock().step(self, CleanerGoal { free: None, shrinks: true })
    }

    /// Lets the cleaner *pack* one more segment, which means to clean it while writes pause. The caller
    /// limits the rate of packing by how often it calls. Returns whether the cleaner has used the previous
    /// permission.
    pub fn allow_packing(&self) -> bool {
        !std::mem::replace(&mut self.cleaner.lock().may_pack, true)
    }

    /// Supplies the verified contents of a corrupt segment. The cleaner relocates from this copy.
    pub fn repair(&self, segment: SegmentId, contents: Vec<u8>) {
        // A repair that is in progress keeps its copy.
        self.cleaner.lock().copy.get_or_insert((segment, contents));
    }
}
