//! One attempt to cut all logs at one instant.
//!
//! A *cut* is the part of a log that belongs to the snapshot. Say that a client writes x on master
//! 1, and then y on master 2. If 1 were cut before both writes and 2 after them, the snapshot would
//! have y without x, which no reader could ever see. So the masters pause their writes, and the
//! pauses overlap:
//!
//! ```text
//!  master 1   writes --|== paused =========|-- writes
//!  master 2   writes -------|== paused =======|-- writes
//!                           ^ the instant of the snapshot
//!  phase      Preparing, Pausing,     Resuming,     Checking, Listing
//! ```
//!
//! # Invariants
//! 1. No master is asked to resume before all have paused, and each confirms that it ran no mutation
//!    in between. So all cuts show the instant at which the last master paused (rule `snapshot-at-one-instant`).
//! 2. The tablet map is the same after that instant as before it. So the masters that were cut owned
//!    all tablets then (rule `snapshot-keeps-its-map`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::limits::{MAX_SEGMENTS_PER_LOG, SEGMENT_SIZE};
use ramkeep_wire::snapshot::{LogId, SnapshotResponse, SnapshotStep};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use super::catalog::{Catalog, CatalogVersion};
use super::cut::{MasterCut, SegmentName};
use super::error::Obstacle;
use super::masters::{MasterReply, Masters, RESPONSE_TIMEOUT, obstacle};

/// Delay before a retry with a master whose cut is not durable yet.
const LIST_RETRY_DELAY: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CutPhase {
    /// Connections are opened, so that the pause lasts only one round trip.
    Preparing,
    Pausing,
    Resuming,
    /// The catalog is read again.
    Checking,
    /// Masters list their segments, until this deadline.
    Listing(Micros),
}

#[derive(Debug)]
pub(super) struct Cutting {
    phase: CutPhase,
    catalog: CatalogVersion,
    /// The masters that have not finished the phase.
    awaited: BTreeSet<ServerId>,
    /// The time at which to retry each master's listing.
    retries: BTreeMap<ServerId, Micros>,
    segments: BTreeMap<ServerId, Vec<SegmentName>>,
    /// When the masters were asked to pause.
    pub(super) paused_at: Option<Micros>,
    pub(super) paused: Duration,
}

impl Cutting {
    pub(super) fn new(
        now: Micros,
        masters: &mut Masters,
        catalog: CatalogVersion,
        write_delay: Duration,
    ) -> Self {
        let mut cutting = Self {
            phase: CutPhase::Preparing,
            catalog,
            awaited: BTreeSet::new(),
            retries: BTreeMap::new(),
            segments: BTreeMap::new(),
            paused_at: None,
            paused: Duration::ZERO,
        };
        let write_delay_us = (Micros(0) + write_delay).0;
        cutting.send_all(now, masters, &SnapshotStep::Prepare { write_delay_us });
        cutting
    }

    fn send_all(&mut self, now: Micros, masters: &mut Masters, step: &SnapshotStep) {
        self.awaited = masters.servers();
        let mut at_once = usize::MAX;
        planted::hook!(CUT_ONE_BY_ONE if *step == SnapshotStep::Pause => at_once = 1);
        for server in self.awaited.iter().take(at_once) {
            masters.send(now, *server, step.clone());
        }
    }

    /// Begins the next phase if all masters have finished this one. Returns the cuts after the last.
    pub(super) fn advance(
        &mut self,
        now: Micros,
        masters: &mut Masters,
        catalog: &mut Catalog,
    ) -> Option<Vec<MasterCut>> {
        while self.awaited.is_empty() {
            match self.phase {
                CutPhase::Preparing => {
                    self.phase = CutPhase::Pausing;
                    self.paused_at = Some(now);
                    self.send_all(now, masters, &SnapshotStep::Pause);
                }
                CutPhase::Pausing => {
                    self.phase = CutPhase::Resuming;
                    self.send_all(now, masters, &SnapshotStep::Resume);
                }
                CutPhase::Resuming => {
                    self.phase = CutPhase::Checking;
                    self.paused = now.since(self.paused_at.unwrap_or(now));
                    catalog.refresh(now);
                }
                // This phase waits for the coordinators, not for masters. `handle_refreshed` ends
                // it.
                CutPhase::Checking => break,
                CutPhase::Listing(_) => {
                    let all = std::mem::take(&mut self.segments).into_iter();
                    let cut = |(master, segments)| MasterCut { master, segments };
                    return Some(all.map(cut).collect());
                }
            }
        }
        None
    }

    /// Handles the catalog that was read after the pause. Fails if it has changed.
    pub(super) fn handle_refreshed(
        &mut self,
        now: Micros,
        masters: &mut Masters,
        catalog: CatalogVersion,
    ) -> Result<(), Obstacle> {
        let has_changed = catalog != self.catalog;
        planted::hook!(CUT_IGNORES_MAP => let has_changed = false);
        if has_changed {
            return Err(Obstacle::Changed);
        }
        self.phase = CutPhase::Listing(now + RESPONSE_TIMEOUT);
        self.send_all(now, masters, &SnapshotStep::List { from: SegmentId(0) });
        Ok(())
    }

    pub(super) fn handle_reply(
        &mut self,
        now: Micros,
        masters: &mut Masters,
        server: ServerId,
        reply: MasterReply<'_>,
    ) -> Result<(), Obstacle> {
        use CutPhase::{Listing, Pausing, Preparing, Resuming};
        match (self.phase, &reply) {
            (Preparing | Pausing | Resuming, Ok((SnapshotResponse::Done, _))) => {
                planted::hook!(CUT_ONE_BY_ONE if self.resume_alone(now, masters, server) => return Ok(()));
                self.awaited.remove(&server);
            }
            (Listing(until), Ok((SnapshotResponse::NotYet, _))) => {
                if now >= until {
                    return Err(Obstacle::NotDurable(server));
                }
                self.retries.insert(server, now + LIST_RETRY_DELAY);
            }
            (Listing(_), Ok((SnapshotResponse::Segments { log, page, more }, _))) => {
                if !self.add_page(server, *log, page) {
                    return Err(obstacle(server, reply));
                } else if *more {
                    self.list(now, masters, server);
                } else {
                    self.awaited.remove(&server);
                }
            }
            _ => return Err(obstacle(server, reply)),
        }
        Ok(())
    }

    /// The planted fault: a master resumes before the next one pauses. Returns false in other phases.
    fn resume_alone(&mut self, now: Micros, masters: &mut Masters, server: ServerId) -> bool {
        if !matches!(self.phase, CutPhase::Pausing) {
            return false;
        }
        if self.awaited.first() == Some(&server) && self.segments.insert(server, vec![]).is_none() {
            masters.send(now, server, SnapshotStep::Resume);
            return true;
        }
        self.awaited.remove(&server);
        if let Some(next) = self.awaited.first() {
            masters.send(now, *next, SnapshotStep::Pause);
        }
        true
    }

    /// Adds a page of a master's listing. Returns whether the listing is still valid.
    fn add_page(&mut self, server: ServerId, log: LogId, page: &[(SegmentId, u32)]) -> bool {
        let all = self.segments.entry(server).or_default();
        all.extend(page.iter().map(|&(segment, length)| SegmentName { log, segment, length }));
        let fits = |name: &SegmentName| {
            name.segment < SegmentId::END && (1..=SEGMENT_SIZE).contains(&(name.length as usize))
        };
        // A master that sent empty pages, or pages without end, would be asked forever.
        !page.is_empty()
            && all.len() <= MAX_SEGMENTS_PER_LOG
            && all.iter().all(fits)
            && all.is_sorted_by(|name, next| name.segment < next.segment)
    }

    fn list(&self, now: Micros, masters: &mut Masters, server: ServerId) {
        let last = self.segments.get(&server).and_then(|all| all.last());
        let from = SegmentId(last.map_or(0, |last| last.segment.0 + 1));
        masters.send(now, server, SnapshotStep::List { from });
    }

    pub(super) fn handle_tick(&mut self, now: Micros, masters: &mut Masters) {
        let due: Vec<_> = self.retries.extract_if(.., |_, at| *at <= now).collect();
        for (server, _) in due {
            self.list(now, masters, server);
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.retries.values().copied().min()
    }
}
