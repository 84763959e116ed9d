//! The cleaner: moves the live entries of mostly dead segments into survivors, while clients read
//! and write (Rumble et al., FAST'14, section 3; without compaction, since replicas are in memory,
//! too).
//!
//! An overwrite leaves a dead entry behind, but memory is reused only in whole segments. Say that three
//! segments of 8 MiB are each a quarter live:
//!
//! ```text
//!  sources    |a...b...|  |..c....d|  |.e..f...|      24 MiB
//!  survivor   |abcdef  |                               8 MiB
//!
//!  choose a source -> verify it -> relocate it in batches -> seal a full survivor
//! ```
//!
//! Copying 6 MiB has gained 18. At three quarters live, the same gain would take 54 MiB of copies, which all
//! go to the backups too. So waiting saves copies, but dead entries take RAM here and on each backup.
//!
//! The cleaner works when free segments run short, or the log has too much garbage (`shrinking.rs`). Its pace
//! is set in `state/cleaner_pace/`. `log/leaving.rs` tells how the sources are then freed.
//!
//! # Invariants
//! 1. The cleaner verifies a whole segment before it relocates any entry, so corrupt memory never
//!    gets a new certificate.
//! 2. The writer's lock is held for [`batch::ENTRIES`] entries or [`batch::BYTES`] at a time.
//! 3. A survivor has content only of segments with lower ids ([`crate::log`]).
//! 4. A corrupt segment stays until a backup supplies an intact copy. The cleaner then relocates
//!    from that copy.
//! 5. A segment leaves unread only if it has no live object, tombstone or completion (rule `free-unread-only-if-dead`).
//!
//! The cleaner has no thread of its own: the shell or the simulator drives it.
//!
//! # Limits
//! - The cleaner copies x / (1 - x) bytes per written byte, where x is the live part of a source.
//!   In theory, uniform writes give utilization = (1 - x) / -ln x. The measured cost is higher.
//! - Reads verify no checksum. A client can read corrupted memory until the master repairs it from
//!   a replica. An object with a corrupted key seems absent. If a client then writes that key, the
//!   repair restores the old object beside the new one.
//! - If a survivor is corrupted after it is certified and before it is sent, its replicas are
//!   useless. Its sources are still freed.
//! - If all replicas of the last head are lost, the previous digest may name cleaned segments. The
//!   operator must give them up, although their survivors exist.
//! - The longest small object ever written reduces the capacity of each segment, by up to 1/64.
//! - While four survivors wait for backups, the cleaner frees nothing. Under writes, a dead segment
//!   that is newer than an open survivor stays until memory is short.

mod aside;
mod batch;
mod shrinking;

use ramkeep_wire::{SegmentId, entry};

use crate::log::{CleanableSegment, FrameBudget, OpenSegment};
use crate::store::engine::{Store, Writer};
use aside::SnapshotCopy;
use batch::{RelocationBatch, RelocationProgress};
use shrinking::LogFingerprint;

/// Number of emptied sources after which their survivor is sealed early. A larger log allows 1 /
/// [`WAITING_DIVISOR`] of its segments.
const MIN_WAITING_SOURCES: usize = 2;
const WAITING_DIVISOR: usize = 16;
const MAX_WAITING_SOURCES: usize = 16;

/// Maximum number of survivors that wait for replication. Each uses memory and frames before its
/// sources are freed.
const MAX_UNREPLICATED: usize = 4;

/// Bytes of a source that one step verifies. A whole segment takes milliseconds.
const VERIFIED_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleaned {
    /// There is more to do.
    Worked,
    /// A survivor was sealed and needs replication. There is more to do.
    Sealed,
    /// The cleaner waits for answers from backups, or for a snapshot to be fetched.
    Waits,
    /// Enough is free, or nothing can be gained.
    Idle,
}

#[derive(Clone, Copy, Debug, Default)]
struct CleanerGoal {
    /// Number of segments to keep free for clients. `None` derives it from the log.
    free: Option<usize>,
    /// Whether to remove dead and sparse segments too.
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
    /// The log's state when a search last found nothing to shrink.
    searched: Option<LogFingerprint>,
    /// Whether one more segment may be packed.
    may_pack: bool,
    /// Whether a sparse segment was chosen that gains nothing without a second one.
    wants_partner: bool,
}

impl Cleaner {
    fn step(&mut self, store: &Store, goal: CleanerGoal) -> Cleaned {
        match self.source {
            // A source that a snapshot needs keeps all later ones in the log, so its copy comes
            // first.
            _ if self.aside.step(store) => Cleaned::Worked,
            None if self.copy.is_some() => self.begin_repairing(store),
            None => self.begin(store, goal),
            Some(source) => match self.verifying.take() {
                Some(at) => self.verify(store, source, at),
                None => self.relocate_batch(store, &source),
            },
        }
    }

    /// Chooses the next source, if the goal requires cleaning.
    fn begin(&mut self, store: &Store, goal: CleanerGoal) -> Cleaned {
        store.memory().reclaim();
        let mut writer = store.writer();
        writer.drop_cleaned();
        let clients = writer.client_segment_limit();
        // If backups have few frames, half of the dead space is freed for other masters.
        let live = writer.account().live as usize / writer.log().segment_size();
        let for_frames = (clients.saturating_sub(live) / 2).max(1);
        let is_enough = match goal.free.or(writer.log().frames.are_scarce().then_some(for_frames)) {
            Some(free) => writer.log().client_segment_count() + free <= clients,
            None => writer.free_space().is_enough(),
        };
        // `Full` is the result of an earlier search. Only another search can find that there is
        // garbage again.
        let is_needed = !is_enough || matches!(writer.log().frames, FrameBudget::Full { .. });
        let is_elastic = writer.pace().is_elastic;
        let may_shrink = (goal.shrinks || is_elastic)
            && !store.is_exporting()
            && !writer.replays().are_running();
        if !is_needed && !may_shrink {
            return Cleaned::Idle;
        }
        // If frames are scarce, the head has priority: no segment leaves until it is durable.
        let head_waits = writer.log().frames.are_scarce() && writer.log().previous_head().is_some();
        let is_ahead = writer.log().unreplicated_survivors() >= MAX_UNREPLICATED;
        if head_waits || is_ahead || writer.log().waits_for_export() {
            return if is_needed { Cleaned::Waits } else { Cleaned::Idle };
        }
        let length = if is_elastic && !is_needed { writer.log().segment_count() } else { clients };
        // Sources stay until their survivor is sealed. A low limit frees them sooner, but leaves
        // more survivors half empty.
        let limit = (length / WAITING_DIVISOR).clamp(MIN_WAITING_SOURCES, MAX_WAITING_SOURCES);
        let choice = if is_needed {
            self.choose(&mut writer, limit)
        } else {
            self.choose_partner(&writer)
                .or_else(|| self.choose_for_garbage_limit(&writer, limit))
                .unwrap_or_else(|| self.choose_to_shrink(&writer, limit))
        };
        match choice {
            // Nothing is copied from it, so it needs no verification.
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

    /// Chooses an action when free segments are short. At most `limit` sources await a survivor.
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
        // A registered source must leave the log, so it is registered only when all of it has
        // proved intact.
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
        // The open survivor is too old for these entries (invariant 3).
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
        // After an ordinary unlock, this thread could take the lock again before a sleeping worker
        // wakes.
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

/// Whether nothing in a segment would be relocated.
fn is_dead(writer: &Writer, source: &CleanableSegment) -> bool {
    let live = writer.live_bytes(source.slot);
    planted::hook!(UNREAD_WITH_TOMBSTONES => return live == writer.log().usage.tombstones(source.slot));
    live == 0
}

impl Store {
    /// Does one step of cleaning, unless `free` segments are free for clients. `None` chooses a
    /// target that suits the log.
    pub fn clean(&self, free: Option<usize>) -> Cleaned {
        self.cleaner.lock().step(self, CleanerGoal { free, shrinks: false })
    }

    /// Like [`Self::clean`] with the default target, but also frees segments that are cheap to
    /// clean.
    pub fn clean_and_shrink(&self) -> Cleaned {
        self.cleaner.lock().step(self, CleanerGoal { free: None, shrinks: true })
    }

    /// Lets the cleaner pack one more segment. So the caller sets the pace of packing. Returns whether
    /// the last permission was used.
    pub fn allow_packing(&self) -> bool {
        !std::mem::replace(&mut self.cleaner.lock().may_pack, true)
    }

    /// Supplies the verified contents of a corrupt segment. The cleaner relocates from this copy.
    pub fn repair(&self, segment: SegmentId, contents: Vec<u8>) {
        // A repair that is in progress keeps its copy.
        self.cleaner.lock().copy.get_or_insert((segment, contents));
    }
}
