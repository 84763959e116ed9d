//! Chooses sources while memory is not short, so that the log does not take more RAM than it needs.
//!
//! There are two reasons to clean then:
//!
//! - The log exceeds its garbage limit (`state/cleaner_pace/garbage_limit.rs`). The cleaner then takes the
//!   segments with the best score, as it does when memory is short.
//! - A segment is cheap to clean. A *dead* segment has no live entry, and a *sparse* one is at most 7/16
//!   live. The next head can then reuse its memory, instead of touching fresh pages.
//!
//! # Invariants
//! 1. While clients write and the log is within its garbage limit, the cleaner takes only dead segments. They
//!    need no copying.
//! 2. A quiet master (`WriteRate`) also cleans sparse segments, but only two or more together. Two sparse
//!    segments fit in one survivor, so the log gets shorter, and the cleaning cannot go on for ever.

use ramkeep_wire::{Micros, SegmentId};

use super::{Cleaned, Cleaner, CleanerChoice, MAX_WAITING_SOURCES, is_dead};
use crate::log::{Log, OpenSegment};
use crate::state::surplus_in_pause;
use crate::store::engine::Writer;

/// The largest live fraction of a sparse segment, in sixteenths.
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
    /// Chooses the second of two sparse segments, if the last source was the first (invariant 2).
    pub(super) fn choose_partner(&mut self, writer: &Writer) -> Option<CleanerChoice> {
        if !std::mem::take(&mut self.wants_partner) {
            return None;
        }
        let sparse = sparse_bytes(writer.log());
        let mut found = writer.log().sources_with_at_most(sparse, |slot| writer.live_bytes(slot));
        found.next().map(CleanerChoice::Clean)
    }

    /// Chooses a dead segment, or a sparse one if the master is quiet. Seals the open survivor if it keeps
    /// `limit` later sources from leaving.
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
        // A search visits every segment under the writer's lock, so it is skipped if the log has hardly
        // changed since the last search failed.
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

    /// Chooses the next action that brings the log down to its garbage limit. `None` if the limit demands
    /// nothing. While clients write, `limit` sources may wait for the open survivor.
    pub(super) fn choose_for_garbage_limit(
        &mut self,
        writer: &Writer,
        limit: usize,
    ) -> Option<CleanerChoice> {
        let live = writer.pace().is_elastic.then(|| writer.live_log_bytes())?;
        if writer.pace().garbage.surplus_under_writes(writer.log(), live) > 0 {
            return self.choose_best(writer, limit);
        }
        // No packing while clients write: it would copy entries that are about to be overwritten.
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

    /// Chooses the source with the best score. Seals the open survivor instead if about `limit` sources wait
    /// for it, or if no source is worth cleaning.
    fn choose_best(&self, writer: &Writer, limit: usize) -> Option<CleanerChoice> {
        let log = writer.log();
        let held = log.held_sources();
        let left = self.survivor.as_ref().map_or(0, OpenSegment::left);
        // Sealing a survivor early wastes its unused end, which then counts as garbage. So a survivor that is
        // more than half full may wait for twice as many sources, to fill up.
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
