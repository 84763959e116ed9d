//! Answers the operator who takes a snapshot (`docs/design/snapshots.md`).
//!
//! All masters pause their writes at once, and each notes where its log ends: its *cut*. Writes then
//! continue while the segments of the cut are exported. The operator's requests drive the phases:
//!
//! ```text
//!  Prepare           Pause         Resume          List              End
//!  ------> Prepared ------> Paused ------> Resumed -----> Exporting -----> no attempt
//! ```
//!
//! # Invariants
//! 1. A master takes part in one attempt at a time.
//! 2. Nothing of a cut is shown before its pause is confirmed, it is durable, and the master has
//!    held its lease after that pause (rule `export-only-durable-cuts`). Its votes must also be synced
//!    (rule `sync-each-commit-step`).
//! 3. An attempt holds nothing after [`SNAPSHOT_IDLE_TIMEOUT`] without a request, or after writes
//!    have waited for it longer than it allows (rule `bound-snapshot-holds`).

use std::time::Duration;

use ramkeep_wire::limits::{
    MAX_SNAPSHOT_LISTED, MAX_SNAPSHOT_PAUSE, MAX_SNAPSHOT_WRITE_DELAY, SNAPSHOT_IDLE_TIMEOUT,
};
use ramkeep_wire::snapshot::{
    CutId, LogId, SnapshotRefusal, SnapshotRequest, SnapshotResponse, SnapshotStep,
};
use ramkeep_wire::{LogPosition, Micros, SegmentId, TableId, postcards};

use super::Master;
use crate::store::MasterLease;

/// A write stall ends once no write was refused for this long. Clients retry within 8 ms.
const WRITE_STALL_GAP: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotPhase {
    Prepared,
    /// The log is cut at this position.
    Paused(LogPosition),
    /// The pause is confirmed.
    Resumed(LogPosition),
    Exporting,
    /// The attempt holds no resources. It is kept only to report the reason.
    Aborted(SnapshotRefusal),
}

/// Writes wait for a new head, and the export keeps the cleaner from freeing memory for it.
#[derive(Clone, Copy, Debug)]
struct WriteStall {
    since: Micros,
    /// When a write was last refused.
    last: Micros,
    head: SegmentId,
}

#[derive(Debug)]
pub(super) struct SnapshotAttempt {
    cut: CutId,
    phase: SnapshotPhase,
    last_request: Micros,
    /// Maximum duration of one write stall.
    write_delay: Duration,
    /// Total duration of all write stalls.
    delayed: Duration,
    /// The store's count of refused writes at the last tick.
    waits: Option<u64>,
    waiting: Option<WriteStall>,
}

impl SnapshotAttempt {
    fn new(now: Micros, cut: CutId, write_delay: Duration) -> Self {
        Self {
            cut,
            phase: SnapshotPhase::Prepared,
            last_request: now,
            write_delay,
            delayed: Duration::ZERO,
            waits: None,
            waiting: None,
        }
    }

    fn is_aborted(&self) -> bool {
        matches!(self.phase, SnapshotPhase::Aborted(_))
    }

    /// Takes the store's count of refused writes. Returns for how long writes have been waiting
    /// for the export, if they are.
    fn record_waits(
        &mut self,
        now: Micros,
        waits: u64,
        head: SegmentId,
        is_cause: bool,
    ) -> Option<Duration> {
        let were_refused = self.waits.replace(waits).is_some_and(|known| waits > known);
        // A new head shows that the writes have got their memory.
        let is_over =
            |wait: &mut WriteStall| wait.head != head || now >= wait.last + WRITE_STALL_GAP;
        self.waiting.take_if(is_over);
        if !were_refused {
            return None;
        }
        let begun = is_cause.then_some(WriteStall { since: now, last: now, head });
        self.waiting = self.waiting.or(begun);
        let wait = self.waiting.as_mut()?;
        self.delayed += now.since(std::mem::replace(&mut wait.last, now));
        is_cause.then(|| now.since(wait.since))
    }
}

type SnapshotAnswer = Result<SnapshotResponse, SnapshotRefusal>;

impl Master {
    /// Takes a step of a snapshot, and appends the payload of the answer to `out`.
    pub fn handle_snapshot(&self, now: Micros, request: &SnapshotRequest, out: &mut Vec<u8>) {
        let answer = self.snapshot_step(now, request);
        let answer = match (answer, &request.step) {
            (Ok(part), SnapshotStep::FetchUpTo { segment, offset, length }) => {
                let send = |bytes: &[u8]| {
                    out.extend(postcards::encode(&part));
                    out.extend_from_slice(&bytes[..bytes.len().min(*length as usize)]);
                };
                match self.store.exported_part(*segment, *offset, send) {
                    Some(()) => return,
                    None => Err(SnapshotRefusal::OutOfTurn),
                }
            }
            (answer, _) => answer,
        };
        let answer = answer.unwrap_or_else(SnapshotResponse::Refused);
        out.extend(postcards::encode(&answer));
    }

    fn snapshot_step(&self, now: Micros, request: &SnapshotRequest) -> SnapshotAnswer {
        let current = &mut *self.snapshot.lock();
        // A cut has only the segments of the master's own log (rule `include-adopted-segments`).
        let lacks_objects = self.store.tablets().is_adopting()
            && matches!(request.step, SnapshotStep::Prepare { .. } | SnapshotStep::Pause);
        planted::hook!(SNAPSHOT_WHILE_ADOPTED => let lacks_objects = false);
        if self.is_fenced() || lacks_objects {
            self.store.hasten_absorbing();
            return Err(SnapshotRefusal::NoMaster);
        }
        if let SnapshotStep::Prepare { write_delay_us } = request.step {
            self.prepare(now, current, request.cut, write_delay_us)?;
        }
        let Some(running) = current.as_mut().filter(|running| running.cut == request.cut) else {
            return Err(SnapshotRefusal::Forgotten);
        };
        running.last_request = now;
        match (&request.step, running.phase) {
            (SnapshotStep::End { corrupt }, _) => {
                self.store.forget_cut();
                corrupt.inspect(|segment| self.store.mark_corrupt(*segment));
                *current = None;
            }
            (_, SnapshotPhase::Aborted(why)) => return Err(why),
            (SnapshotStep::Pause, SnapshotPhase::Prepared) => {
                running.phase = SnapshotPhase::Paused(self.store.cut(now + MAX_SNAPSHOT_PAUSE));
            }
            (SnapshotStep::Resume, SnapshotPhase::Paused(at)) => {
                if !self.store.resume(at) {
                    return Err(self.abort(running, SnapshotRefusal::PauseEnded));
                }
                running.phase = SnapshotPhase::Resumed(at);
            }
            (SnapshotStep::List { from }, SnapshotPhase::Resumed(at)) => {
                if !self.may_export(now, at) {
                    return Ok(SnapshotResponse::NotYet);
                }
                running.phase = SnapshotPhase::Exporting;
                return Ok(self.list_cut(*from));
            }
            (SnapshotStep::List { from }, SnapshotPhase::Exporting) => {
                return Ok(self.list_cut(*from));
            }
            (SnapshotStep::Advance { done }, SnapshotPhase::Exporting) => {
                return Ok(self.advance_export(done, running.delayed));
            }
            (SnapshotStep::FetchUpTo { .. }, SnapshotPhase::Exporting) => {
                return Ok(SnapshotResponse::Part);
            }
            // A retried request.
            (SnapshotStep::Prepare { .. }, _)
            | (SnapshotStep::Pause, SnapshotPhase::Paused(_))
            | (SnapshotStep::Resume, SnapshotPhase::Resumed(_)) => {}
            _ => return Err(SnapshotRefusal::OutOfTurn),
        }
        Ok(SnapshotResponse::Done)
    }

    /// Makes `cut` the current attempt, unless another snapshot or a later attempt is running.
    fn prepare(
        &self,
        now: Micros,
        current: &mut Option<SnapshotAttempt>,
        cut: CutId,
        write_delay_us: u64,
    ) -> Result<(), SnapshotRefusal> {
        if let Some(running) = current {
            if running.cut == cut {
                return Ok(());
            } else if running.cut.snapshot == cut.snapshot && running.cut.attempt > cut.attempt {
                return Err(SnapshotRefusal::OutOfTurn);
            } else if running.cut.snapshot != cut.snapshot && !running.is_aborted() {
                return Err(SnapshotRefusal::Busy);
            }
            self.store.forget_cut();
        }
        let write_delay = Duration::from_micros(write_delay_us).min(MAX_SNAPSHOT_WRITE_DELAY);
        *current = Some(SnapshotAttempt::new(now, cut, write_delay));
        Ok(())
    }

    /// Whether the cut may be exported. Checking a suspended lease makes the next tick renew it.
    fn may_export(&self, now: Micros, cut: LogPosition) -> bool {
        let is_held = self.lease(now) == MasterLease::Held;
        planted::hook!(EXPORT_WITHOUT_LEASE => let is_held = true);
        let is_durable = self.store.durability().reached(cut).is_some();
        planted::hook!(EXPORT_NOT_DURABLE => let is_durable = true);
        is_held && is_durable && self.store.are_votes_of_cut_synced()
    }

    fn list_cut(&self, from: SegmentId) -> SnapshotResponse {
        // The seed differs between processes, even if copies of the coordinators issue one key.
        let seed = self.config.seed.to_le_bytes();
        let log = LogId(self.config.key.fingerprint(TableId(0), &seed).to_le_bytes());
        let writer = self.store.writer();
        let mut all = writer.log().exported(from);
        let page = all.by_ref().take(MAX_SNAPSHOT_LISTED).collect();
        let more = all.next().is_some();
        SnapshotResponse::Segments { log, page, more }
    }

    fn advance_export(&self, done: &[SegmentId], delayed: Duration) -> SnapshotResponse {
        let mut writer = self.store.writer();
        let release = |id: &SegmentId| writer.log_mut().release_exported(*id);
        let copies: Vec<_> = done.iter().filter_map(release).collect();
        let segment = writer.log().next_exported();
        // Freeing the copies takes system calls.
        drop(writer);
        drop(copies);
        SnapshotResponse::Next { segment, delayed_us: (Micros(0) + delayed).0 }
    }

    fn abort(&self, running: &mut SnapshotAttempt, why: SnapshotRefusal) -> SnapshotRefusal {
        tracing::warn!(%why, "giving up a snapshot");
        self.store.forget_cut();
        running.phase = SnapshotPhase::Aborted(why);
        why
    }

    /// Enforces the snapshot's timeouts. Returns whether a snapshot is in progress.
    pub(super) fn watch_snapshot(&self, now: Micros) -> bool {
        let mut current = self.snapshot.lock();
        let Some(running) = current.as_mut().filter(|running| !running.is_aborted()) else {
            return false;
        };
        self.store.end_overdue_pause(|| now);
        let writer = self.store.writer();
        let log = writer.log();
        let waited = running.record_waits(now, writer.waits(), log.head(), log.waits_for_export());
        drop(writer);
        planted::hook!(SNAPSHOT_HOLDS_FOR_EVER => return true);
        if now.since(running.last_request) >= SNAPSHOT_IDLE_TIMEOUT {
            self.abort(running, SnapshotRefusal::Forgotten);
        } else if waited.is_some_and(|waited| waited >= running.write_delay) {
            self.abort(running, SnapshotRefusal::TooSlow);
        }
        true
    }
}
