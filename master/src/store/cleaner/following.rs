//! The limit that keeps a log near its live data, however large its budget is. Backups hold the dead
//! entries too, so each segment beyond the data costs its size several times.
//!
//! # Invariants
//! 1. The limit only starts cleaning. No write is refused or told to wait because of it.
//! 2. The limit leaves at least one segment for dead entries, so the cleaning ends.

use ramkeep_memory::{RecentPeak, slack_under_writes};
use ramkeep_wire::Micros;
use ramkeep_wire::coordinator::CleaningStats;

use super::write_rate::WriteRate;
use super::{
    ASSIST_PER_BYTE, Cleaned, Cleaner, CleanerChoice, MAX_ASSIST_BYTES, MAX_WAITING_SOURCES,
    free_target, is_dead,
};
use crate::store::Writer;
use crate::store::log::{Log, OpenSegment};
use crate::store::room::Account;

/// The dead bytes that a log may hold: `1 / part` of its live bytes, but at least `segments`
/// segments or `bytes` bytes, whichever is smaller.
#[derive(Clone, Copy, Debug)]
struct DeadAllowance {
    part: u64,
    segments: u64,
    bytes: u64,
}

/// The allowance under writes. Uniform overwrites then copy about one byte per written byte.
const WHILE_WRITING: DeadAllowance = DeadAllowance { part: 3, segments: 16, bytes: 32 << 20 };
/// The allowance while writes pause. Cleaning down to it is called *packing*.
const WHILE_PAUSED: DeadAllowance = DeadAllowance { part: 8, segments: 1, bytes: u64::MAX };
/// The allowance beyond which writers assist, because the cleaner's thread is falling behind.
const WITHOUT_ASSIST: DeadAllowance = DeadAllowance { part: 2, segments: 24, bytes: 48 << 20 };

/// Maximum bytes that writers clean per written byte. Each segment beyond [`WITHOUT_ASSIST`] adds
/// one. The maximum keeps up with the writes if sources are three quarters live.
const MAX_ASSIST_PER_BYTE: u64 = 4;

/// After a mass expiry, most of a log is dead through no fault of the writers. So they assist only if it is
/// too long for the most live bytes that it had in this time.
const LIVE_PEAK_SECONDS: u64 = 60;

/// Sets how much writers clean, and how much of the log stays resident.
#[derive(Debug, Default)]
pub(in crate::store) struct CleanerPace {
    /// Whether the resident memory grows and shrinks with the live data.
    pub(super) is_elastic: bool,
    pub(in crate::store) write_rate: WriteRate,
    /// Bytes that writers clean for each byte that they write, to keep an elastic log short.
    assist_rate: u64,
    /// The total bytes that the mutations of clients have appended.
    client_bytes: u64,
    /// The recent peak number of segments needed in RAM.
    resident: RecentPeak,
    live_bytes: RecentPeak<LIVE_PEAK_SECONDS>,
    /// The cleaner's statistics at the last call of [`Self::take_debt`].
    at_last_assist: CleaningStats,
}

impl CleanerPace {
    pub(crate) fn make_elastic(&mut self) {
        self.is_elastic = true;
    }

    /// Counts bytes that a client's mutation has appended. Expiry and moves append too, but they slow
    /// down together with the cleaner.
    #[inline]
    pub(crate) fn record_mutation(&mut self, bytes: u64) {
        self.client_bytes += bytes;
    }

    /// Updates the rates from the total bytes `written` to a log that has `live` bytes.
    pub(crate) fn update(&mut self, now: Micros, log: &Log, written: u64, live: u64) {
        self.write_rate.record_written(now, written, log.segment_size() as u64);
        self.write_rate.record_client_writes(now, self.client_bytes);
        if self.is_elastic {
            let peak = self.live_bytes.record(now.since(Micros(0)), live as usize) as u64;
            self.assist_rate = surplus_segments(log, peak, WITHOUT_ASSIST).min(MAX_ASSIST_PER_BYTE);
        }
    }

    /// The bytes to clean for the writes since the last call. Clients may use `clients` segments.
    #[inline]
    pub(crate) fn take_debt(&mut self, log: &Log, account: &Account, clients: usize) -> u64 {
        let work = account.cleaning;
        let before = std::mem::replace(&mut self.at_last_assist, work);
        if work.waits > before.waits {
            return MAX_ASSIST_BYTES;
        }
        let free = clients.saturating_sub(log.client_segment_count());
        let least = assist_threshold(log, account, clients);
        let lacking = least.saturating_sub(free) as u64;
        let written = work.written - before.written;
        let for_length = written * self.assist_rate;
        (written * ASSIST_PER_BYTE * lacking / least as u64).max(for_length).min(MAX_ASSIST_BYTES)
    }

    /// Whether a cleaner that pauses between slices would soon need the help of writers.
    pub(crate) fn is_urgent(&self, log: &Log, account: &Account, clients: usize) -> bool {
        let free = clients.saturating_sub(log.client_segment_count());
        free < assist_threshold(log, account, clients)
            || self.assist_rate > 0
            || self.write_rate.is_fast()
            || log.frames.are_scarce()
    }

    /// Whether the memory of the next head should be resident in advance.
    pub(crate) fn needs_next_head(&self) -> bool {
        !self.is_elastic || self.write_rate.is_writing()
    }

    /// Records that `needed` segments must be resident. Returns how many may stay resident.
    pub(crate) fn resident_limit(&mut self, now: Micros, needed: usize) -> usize {
        let slack = if self.write_rate.is_writing() { slack_under_writes(needed) } else { 0 };
        match self.is_elastic {
            true => self.resident.record(now.since(Micros(0)), needed).max(needed + slack),
            false => usize::MAX,
        }
    }
}

/// The number of free segments below which writers help the cleaner.
fn assist_threshold(log: &Log, account: &Account, clients: usize) -> usize {
    free_target(log, account, clients).div_ceil(2)
}

impl Cleaner {
    /// Chooses the next action, if any, that keeps the log near its live data. While clients write,
    /// at most `limit` sources wait for a survivor.
    pub(super) fn choose_for_size_limit(
        &mut self,
        writer: &Writer,
        limit: usize,
    ) -> Option<CleanerChoice> {
        let live = writer.pace().is_elastic.then(|| writer.live_log_bytes())?;
        if surplus_segments(writer.log(), live, WHILE_WRITING) > 0 {
            return self.choose_best(writer, limit);
        }
        if writer.pace().write_rate.is_writing() {
            return None;
        }
        if surplus_segments(writer.log(), live, WHILE_PAUSED) == 0 {
            return (writer.log().held_sources() > 0).then_some(CleanerChoice::Seal);
        }
        match self.choose_best(writer, MAX_WAITING_SOURCES)? {
            CleanerChoice::Clean(source)
                if !is_dead(writer, &source) && !std::mem::take(&mut self.may_pack) =>
            {
                Some(CleanerChoice::Idle(Cleaned::Idle))
            }
            choice => Some(choice),
        }
    }

    fn choose_best(&self, writer: &Writer, limit: usize) -> Option<CleanerChoice> {
        let log = writer.log();
        let held = log.held_sources();
        let left = self.survivor.as_ref().map_or(0, OpenSegment::left);
        // A survivor's unused end counts as dead, so a nearly full one waits for more sources.
        let limit = if left < log.segment_size() / 2 { 2 * limit } else { limit };
        if held >= limit || log.survivor_blocks(limit) {
            return Some(CleanerChoice::Seal);
        }
        match log.choose_source(left, |slot| writer.live_bytes(slot)) {
            Some(source) => Some(CleanerChoice::Clean(source)),
            None => (held > 0).then_some(CleanerChoice::Seal),
        }
    }
}

/// The segments beyond the `live` bytes and `allowance`. The head does not count, and neither do the
/// segments that are about to leave.
fn surplus_segments(log: &Log, live: u64, allowance: DeadAllowance) -> u64 {
    let size = log.segment_size() as u64;
    let dead = (live / allowance.part).max(allowance.bytes.min(allowance.segments * size));
    let staying = log.segment_count().saturating_sub(1 + log.waiting_sources());
    (staying as u64).saturating_sub((live + dead) / size)
}
