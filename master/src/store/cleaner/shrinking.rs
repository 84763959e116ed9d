//! Cleaning that costs little or nothing, and needs no limit: dead and sparse segments leave, so that
//! memory is reused before fresh pages are taken.
//!
//! # Invariants
//! 1. While clients write, only dead segments leave. That copies and reads nothing.
//! 2. A quiet master also cleans sparse segments, but only two or more together. Two fit one
//!    survivor, so the log gets shorter and the cleaning ends.

use ramkeep_wire::{Micros, SegmentId};

use super::{Cleaned, Cleaner, CleanerChoice, MOST_WAITING};
use crate::store::writer::Writer;

/// A segment is sparse if at most so many sixteenths of it are live.
const SPARSE_SIXTEENTHS: u64 = 7;

/// While this stays the same, another search for a segment would find nothing new.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogOutline {
    head: SegmentId,
    segments: usize,
    live_segments: u64,
    /// The period in which the master is quiet.
    quiet: Option<Micros>,
}

fn sparse_bytes(writer: &Writer) -> u64 {
    writer.log.segment_size() as u64 * SPARSE_SIXTEENTHS / 16
}

impl Cleaner {
    /// The second of two sparse segments, if the first was chosen last (invariant 2).
    pub(super) fn choose_partner(&mut self, writer: &Writer) -> Option<CleanerChoice> {
        if !std::mem::take(&mut self.wants_partner) {
            return None;
        }
        let sparse = sparse_bytes(writer);
        let mut found = writer.log.sources_with_at_most(sparse, |slot| writer.live_bytes(slot));
        found.next().map(CleanerChoice::Clean)
    }

    /// What to do while enough segments are free. At `most` so many sources wait for a survivor.
    pub(super) fn choose_to_shrink(&mut self, writer: &Writer, most: usize) -> CleanerChoice {
        let log = &writer.log;
        let quiet = writer.write_rate.quiet_period();
        let size = log.segment_size() as u64;
        let outline = LogOutline {
            head: log.head(),
            segments: log.segment_count(),
            live_segments: writer.account.live / size,
            quiet,
        };
        // Sources leave in order, so a survivor holds up the dead segments behind its own.
        if log.survivor_holds_up(most) {
            return CleanerChoice::Seal;
        }
        if self.searched == Some(outline) {
            return CleanerChoice::Idle(Cleaned::Rests);
        }
        let sparse = u64::from(quiet.is_some()) * sparse_bytes(writer);
        let held = log.held_sources();
        let mut found = log.sources_with_at_most(sparse, |slot| writer.live_bytes(slot));
        let first = found.next();
        let gains = |source: &_| held > 0 || writer.is_dead(source) || found.next().is_some();
        match first.filter(gains) {
            Some(source) if held < MOST_WAITING || writer.is_dead(&source) => {
                self.wants_partner = held == 0 && !writer.is_dead(&source);
                CleanerChoice::Clean(source)
            }
            _ if held > 0 && quiet.is_some() => CleanerChoice::Seal,
            _ => {
                self.searched = Some(outline);
                CleanerChoice::Idle(Cleaned::Rests)
            }
        }
    }
}
