//! Chooses sources while enough segments are free. Dead and sparse segments cost little or nothing to
//! clean, and their memory is then reused before fresh pages are taken. A log above its garbage limit also
//! gives up fuller segments.
//!
//! # Invariants
//! 1. Within the garbage limit, only dead segments leave while clients write. That copies nothing.
//! 2. A quiet master also cleans sparse segments, but only two or more together. Two fit one
//!    survivor, so the log gets shorter and the cleaning ends.

use ramkeep_wire::{Micros, SegmentId};

use super::{Cleaned, Cleaner, CleanerChoice, MAX_WAITING_SOURCES, is_dead};
use crate::log::{Log, OpenSegment};
use crate::state::surplus_in_pause;
use crate::store::engine::Writer;

/// Maximum utilization of a sparse segment, in sixteenths.
const SPARSE_SIXTEENTHS: u64 = 7;

/// A summary of the log. While it is unchanged, another search for a source would find nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogFingerprint {
    head: SegmentId,
    segments: usize,
    live_segments: u64,
    /// The start of the current quiet period, if any.
    quiet: Option<Micros>,
}

fn sparse_bytes(log: &Log) -> u64 {
    log.segment_size() as u64 * SPARSE_SIXTEENTHS / 16
}

impl Cleaner {
    /// The second of two sparse segments, if the first was chosen last (invariant 2).
    pub(super) fn choose_partner(&mut self, writer: &Writer) -> Option<CleanerChoice> {
        if !std::mem::take(&mut self.wants_partner) {
            return None;
        }
        let sparse = sparse_bytes(writer.log());
        let mut found = writer.log().sources_with_at_most(sparse, |slot| writer.live_bytes(slot));
        found.next().map(CleanerChoice::Clean)
    }

    /// Chooses an action when enough segments are free. At most `limit` sources await a survivor.
    pub(super) fn choose_to_shrink(&mut self, writer: &Writer, limit: usize) -> CleanerChoice {
        let log = writer.log();
        let quiet = writer.pace().write_rate.quiet_period();
        let size = log.segment_size() as u64;
        let outline = LogFingerprint {
            head: log.head(),
            segments: log.segment_count(),
            live_segments: writer.account().live / size,
            quiet,
        };
        // Sources leave in order, so an open survivor blocks the dead segments after its sources.
        if log.survivor_blocks(limit) {
            return CleanerChoice::Seal;
        }
        // A search visits every segment under the writer's lock.
        if self.searched == Some(outline) {
            return CleanerChoice::Idle(Cleaned::Idle);
        }
        let sparse = u64::from(quiet.is_some()) * sparse_bytes(writer.log());
        let held = log.held_sources();
        let mut found = log.sources_with_at_most(sparse, |slot| writer.live_bytes(slot));
        let first = found.next();
        // One sparse segment alone would only turn into one sparse survivor.
        let gains = |source: &_| held > 0 || is_dead(writer, source) || found.next().is_some();
        match first.filter(gains) {
            Some(source) if held < MAX_WAITING_SOURCES || is_dead(writer, &source) => {
                self.wants_partner = held == 0 && !is_dead(writer, &source);
                CleanerChoice::Clean(source)
            }
            _ if held > 0 && quiet.is_some() => CleanerChoice::Seal,
            _ => {
                self.searched = Some(outline);
                CleanerChoice::Idle(Cleaned::Idle)
            }
        }
    }

    /// Chooses the next action, if any, that keeps the log near its live data. While clients write,
    /// at most `limit` sources wait for a survivor.
    pub(super) fn choose_for_garbage_limit(
        &mut self,
        writer: &Writer,
        limit: usize,
    ) -> Option<CleanerChoice> {
        let live = writer.pace().is_elastic.then(|| writer.live_log_bytes())?;
        if writer.pace().garbage.surplus_under_writes(writer.log(), live) > 0 {
            return self.choose_best(writer, limit);
        }
        // Under writes, entries keep dying. Packing would copy what would soon be free anyway.
        if writer.pace().write_rate.is_writing() {
            return None;
        }
        if surplus_in_pause(writer.log(), live) == 0 {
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
