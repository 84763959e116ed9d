//! The limit that keeps a log near its live data, however large its budget is. Backups hold the dead
//! entries too, so each segment beyond the data costs its size several times.
//!
//! # Invariants
//! 1. The limit only starts cleaning. No write is refused or told to wait because of it.
//! 2. The limit leaves at least one segment for dead entries, so the cleaning ends.

use ramkeep_memory::RecentPeak;

use super::{Cleaned, Cleaner, CleanerChoice, MOST_WAITING};
use crate::store::Store;
use crate::store::log::OpenSegment;
use crate::store::writer::Writer;

/// The dead bytes that a log may hold: a part of its live bytes, but at least some segments.
/// Where segments are large, `bytes` take their place.
#[derive(Clone, Copy, Debug)]
struct DeadAllowance {
    part: u64,
    segments: u64,
    bytes: u64,
}

/// While clients write. Even overwrites then cost about one copied byte for each written byte.
const WHILE_WRITING: DeadAllowance = DeadAllowance { part: 3, segments: 16, bytes: 32 << 20 };
/// While the writes pause. Cleaning down to this is *packing*.
const WHILE_PAUSED: DeadAllowance = DeadAllowance { part: 8, segments: 1, bytes: u64::MAX };
/// Beyond this, the cleaner's thread does not keep up, and writers help.
const WITHOUT_HELP: DeadAllowance = DeadAllowance { part: 2, segments: 24, bytes: 48 << 20 };

/// Writers clean one byte per written byte for each segment beyond [`WITHOUT_HELP`], up to this. It
/// frees as much as was written from sources that are three quarters live.
const MOST_HELP_PER_BYTE: u64 = 4;

/// The state of a master whose RAM follows its data.
#[derive(Debug, Default)]
pub(in crate::store) struct Following {
    /// Bytes that writers clean for each byte that they write.
    pub(super) help: u64,
    /// The segments that were needed in RAM lately.
    pub(in crate::store) resident: RecentPeak,
}

impl Store {
    /// From now on the cleaner keeps the log near its live data, and free segments give their memory
    /// back. Otherwise a log grows to its budget, and stays resident.
    pub fn follow_data(&self) {
        self.writer().following.get_or_insert_default();
    }

    /// Lets the cleaner pack one more segment. So the caller sets the pace of packing. Returns whether
    /// the last permission was used.
    pub fn allow_packing(&self) -> bool {
        !std::mem::replace(&mut self.cleaner.lock().may_pack, true)
    }
}

impl Writer {
    /// Decides how much writers help until the next call.
    pub(in crate::store) fn review_help(&mut self) {
        let surplus = self.surplus_segments(WITHOUT_HELP);
        if let Some(following) = &mut self.following {
            following.help = surplus.min(MOST_HELP_PER_BYTE);
        }
    }

    /// The segments beyond the live data and `allowance`. The head does not count, and neither do the
    /// segments that are about to leave.
    fn surplus_segments(&self, allowance: DeadAllowance) -> u64 {
        if self.following.is_none() {
            return 0;
        }
        let log = &self.log;
        let size = log.segment_size() as u64;
        let objects = self.account.live + log.unused_ends(self.account.live);
        let live = objects + log.usage().all_tombstones() + self.completions.bytes();
        let dead = (live / allowance.part).max(allowance.bytes.min(allowance.segments * size));
        let staying = log.segment_count().saturating_sub(1 + log.waiting_sources());
        (staying as u64).saturating_sub((live + dead) / size)
    }
}

impl Cleaner {
    /// What to do for the limit, if anything. At `most` so many sources wait for a survivor while
    /// clients write.
    pub(super) fn choose_to_follow(
        &mut self,
        writer: &Writer,
        most: usize,
    ) -> Option<CleanerChoice> {
        if writer.surplus_segments(WHILE_WRITING) > 0 {
            return self.choose_best(writer, most);
        }
        if writer.following.is_none() || writer.write_rate.is_writing() {
            return None;
        }
        if writer.surplus_segments(WHILE_PAUSED) == 0 {
            return (writer.log.held_sources() > 0).then_some(CleanerChoice::Seal);
        }
        match self.choose_best(writer, MOST_WAITING)? {
            CleanerChoice::Clean(source)
                if !writer.is_dead(&source) && !std::mem::take(&mut self.may_pack) =>
            {
                Some(CleanerChoice::Idle(Cleaned::Rests))
            }
            choice => Some(choice),
        }
    }

    fn choose_best(&self, writer: &Writer, most: usize) -> Option<CleanerChoice> {
        let log = &writer.log;
        let held = log.held_sources();
        let left = self.survivor.as_ref().map_or(0, OpenSegment::left);
        // The unused end of a survivor counts as dead, so one that is soon full waits for more.
        let most = if left < log.segment_size() / 2 { 2 * most } else { most };
        if held >= most || log.survivor_holds_up(most) {
            return Some(CleanerChoice::Seal);
        }
        match log.choose_source(left, |slot| writer.live_bytes(slot)) {
            Some(source) => Some(CleanerChoice::Clean(source)),
            None => (held > 0).then_some(CleanerChoice::Seal),
        }
    }
}
