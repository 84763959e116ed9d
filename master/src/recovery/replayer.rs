//! The CPU-bound half of a recovery: verifies segments and replays them.
//!
//! The master serves its own clients meanwhile, and they need the same writer's lock and the same
//! links to backups. So the replayer is a state machine that does one short step in each call. A segment
//! of 2 MiB takes one step to verify, without a lock, and many steps to append.
//!
//! ```text
//!  Purge ──► CatchUp* ──► Idle ──► Job ──┬──► Measure ──────────────────────┬──► Idle
//!                                        ├──► KeepTombstones* ──► Replay ───┘
//!  * only on a standby                   └──► Over, after the last job or an error
//! ```
//!
//! # Invariants
//! 1. Verification holds no lock. Replaying holds the writer's lock for one batch at a time. The
//!    recoveries are locked only to take a job or report its result.
//! 2. Entries of an unverified segment are never used.
//! 3. The step that detects a failed or abandoned replay also ends it.
//! 4. A replay runs at most its window and one batch ahead of the durable position, because client
//!    writes queue behind it. Client writes do not count toward the window.

use std::ops::DerefMut;

use ramkeep_wire::entry::{DigestItem, Entry};
use ramkeep_wire::order::{Estimate, LastReport, RecoveryOrder};
use ramkeep_wire::segment::LogKeys;
use ramkeep_wire::segment::{OwnedSegment, SegmentError, VerifiedSegment};
use ramkeep_wire::standby::AdoptedLog;
use ramkeep_wire::{LogPosition, Micros, SegmentId, ServerId};

use super::AttemptInputs;
use super::gather::{FetchedReplica, ReplayJob};
use super::{RecoveryId, RecoveryMaster, ReplayerTask};
use crate::store::Follower;
use crate::store::ReplayLead;
use crate::store::{FinishedReplay, IndexGrowth, Replay, ReplayError, ReplayStep, Store};

/// The result of a replayer's job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplayerOutcome {
    /// The end is verified.
    Digest {
        /// The segments that its digest names.
        items: Vec<DigestItem>,
        /// Whether the replay is admitted without measuring.
        admitted: bool,
    },
    /// All segments are verified, and their live data fits in memory.
    Admitted,
    /// The keys have not fitted in memory, so all segments must be verified once more.
    MeasureAgain,
    /// The live data does not fit in memory. Nothing was appended.
    NoRoom {
        /// Bytes needed.
        needs: u64,
        /// Bytes available.
        room: u64,
    },
    /// A replica matches its certificate.
    Verified {
        segment: SegmentId,
        /// The segment's buffer, for reuse.
        memory: Vec<u8>,
    },
    /// All live entries of a segment are in the log.
    Replayed {
        segment: SegmentId,
        /// The segment's buffer, for reuse: fresh memory costs as much time as the replay.
        memory: Vec<u8>,
    },
    /// A replica does not match its certificate.
    Bad {
        segment: SegmentId,
        /// The backup that sent the replica.
        from: ServerId,
    },
    /// All entries are in the log.
    Finished(FinishedReplay),
    /// The replay failed. No further outcome follows.
    Failed(String),
}

/// The result of [`Replayer::drive`], which tells the caller how to continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayerStatus {
    /// There is more to do.
    Worked,
    /// The replayer reported a result, so the recovery may have new requests for backups.
    Reported,
    /// The log is rolling over, or its backups lag. Continue after they have acknowledged.
    WaitsForBackups,
    /// The cleaner must free memory first. Continue soon.
    WaitsForCleaner,
    /// Continue when segments have arrived.
    WaitsForSegments,
    /// The replay is complete and ends at this log position. Stop driving.
    Finished(LogPosition),
    /// The replay failed or was abandoned; its objects are swept later. Stop driving.
    Ended,
}

/// The result of one step.
#[derive(Debug)]
enum ReplayerStep {
    /// There is more to do.
    Worked,
    /// The log is rolling over, or lacks a free segment. Retry later.
    Wait,
    /// The replayer needs a job.
    Idle,
    /// The replayer has a result to report.
    Report(ReplayerOutcome),
}

#[derive(Debug)]
enum ReplayerState {
    Purge,
    /// The follower indexes its remaining replicas.
    CatchUp,
    Idle,
    Job(ReplayJob),
    Measure(OwnedSegment),
    KeepTombstones {
        verified: OwnedSegment,
        at: usize,
    },
    Replay {
        verified: OwnedSegment,
        at: usize,
    },
    Over,
}

/// Verifies and replays the fetched segments of one recovery.
#[derive(Debug)]
pub struct Replayer {
    keys: LogKeys,
    /// The log whose segments the crashed master had adopted, until the replay knows of it.
    adopted: Option<AdoptedLog>,
    follower: Option<Follower>,
    replay: Replay,
    /// The end, once it is verified and until it is replayed.
    end: Option<OwnedSegment>,
    /// The crashed master's last report.
    last: Option<LastReport>,
    estimate: Option<Estimate>,
    /// Whether memory is reserved for the whole replay.
    admitted: bool,
    lead: ReplayLead,
    work: ReplayerState,
}

impl Replayer {
    pub(super) fn new(order: &RecoveryOrder, inputs: AttemptInputs, mut replay: Replay) -> Self {
        if order.given_up.is_some() {
            // Clients may have seen versions that only the lost part had. None may be used again.
            replay.skip_lost_versions();
        }
        let AttemptInputs { estimate, adopted, mut follower } = inputs;
        if let Some(follower) = &mut follower {
            follower.follow_tablets(&order.tablets);
        }
        let adopted_key = adopted.as_ref().map(|log| (log.master, log.key));
        Self {
            keys: LogKeys { own: order.key, adopted: adopted_key },
            adopted,
            follower,
            replay,
            end: None,
            last: order.last,
            estimate,
            admitted: false,
            lead: ReplayLead::new(),
            work: ReplayerState::Purge,
        }
    }

    /// Does one step: verifies a segment, replays a batch, takes a job, or reports a result. The
    /// caller stops after [`ReplayerStatus::Finished`] or [`ReplayerStatus::Ended`].
    pub fn drive<R: DerefMut<Target = RecoveryMaster>>(
        &mut self,
        now: Micros,
        id: RecoveryId,
        store: &Store,
        recoveries: impl FnOnce() -> R,
    ) -> ReplayerStatus {
        let appended = || store.writer().log().appended_position();
        if self.lead.must_wait(now, store.durability().position(), appended) {
            return ReplayerStatus::WaitsForBackups;
        }
        if store.are_recoveries_paused(now) {
            return ReplayerStatus::WaitsForCleaner;
        }
        match self.step(store) {
            ReplayerStep::Worked => ReplayerStatus::Worked,
            ReplayerStep::Wait if store.lacks_segments() => ReplayerStatus::WaitsForCleaner,
            ReplayerStep::Wait => ReplayerStatus::WaitsForBackups,
            ReplayerStep::Idle => match recoveries().next_job(id) {
                ReplayerTask::Job(job) => {
                    assert!(matches!(self.work, ReplayerState::Idle), "a job at a time");
                    self.work = ReplayerState::Job(job);
                    ReplayerStatus::Worked
                }
                ReplayerTask::Nothing => ReplayerStatus::WaitsForSegments,
                ReplayerTask::Ended => self.abandon(store),
            },
            ReplayerStep::Report(outcome) => self.report(id, store, &mut recoveries(), outcome),
        }
    }

    /// Whether the replay has measured the log, and freed the memory for that.
    #[must_use]
    pub fn has_measured(&self) -> bool {
        self.replay.is_measured()
    }

    fn report(
        &mut self,
        id: RecoveryId,
        store: &Store,
        recoveries: &mut RecoveryMaster,
        outcome: ReplayerOutcome,
    ) -> ReplayerStatus {
        let driven = match &outcome {
            ReplayerOutcome::Failed(_) | ReplayerOutcome::NoRoom { .. } => self.abandon(store),
            ReplayerOutcome::Finished(finished) => ReplayerStatus::Finished(finished.end),
            _ => ReplayerStatus::Reported,
        };
        recoveries.handle_outcome(id, outcome);
        driven
    }

    fn step(&mut self, store: &Store) -> ReplayerStep {
        match self.try_step(store) {
            Ok(stepped) => stepped,
            Err(ReplayError::NoRoom { needs, room }) => {
                self.work = ReplayerState::Over;
                ReplayerStep::Report(ReplayerOutcome::NoRoom { needs, room })
            }
            Err(error) => self.fail(format!("the replay failed: {error}")),
        }
    }

    fn abandon(&self, store: &Store) -> ReplayerStatus {
        store.end_replay(self.replay.id());
        ReplayerStatus::Ended
    }

    fn fail(&mut self, reason: String) -> ReplayerStep {
        self.work = ReplayerState::Over;
        ReplayerStep::Report(ReplayerOutcome::Failed(reason))
    }

    fn try_step(&mut self, store: &Store) -> Result<ReplayerStep, ReplayError> {
        // Each arm that goes on sets the next state. So an error leaves the replayer in `Over`.
        match std::mem::replace(&mut self.work, ReplayerState::Over) {
            ReplayerState::Purge => {
                if let Some(log) = self.adopted.take() {
                    self.replay.add_adopted(&log)?;
                }
                // An earlier attempt or ownership may have left objects of these tablets in the
                // index. They must not compete with the versions in the crashed log.
                self.work = match self.replay.purge(store)? {
                    true => ReplayerState::Purge,
                    false if self.follower.is_some() => ReplayerState::CatchUp,
                    false => ReplayerState::Idle,
                };
                Ok(ReplayerStep::Worked)
            }
            ReplayerState::CatchUp => {
                let more =
                    self.follower.as_mut().is_some_and(|follower| follower.step() == Ok(true));
                self.work = if more { ReplayerState::CatchUp } else { ReplayerState::Idle };
                Ok(ReplayerStep::Worked)
            }
            ReplayerState::Idle => {
                self.work = ReplayerState::Idle;
                Ok(ReplayerStep::Idle)
            }
            ReplayerState::Job(job) => self.run_job(store, job),
            ReplayerState::Measure(verified) => {
                self.work = ReplayerState::Idle;
                self.measure(store, &verified);
                let segment = verified.segment().claim().segment;
                let memory = verified.into_contents();
                Ok(ReplayerStep::Report(ReplayerOutcome::Verified { segment, memory }))
            }
            ReplayerState::KeepTombstones { verified, at } => {
                self.keep_tombstones(store, verified, at)
            }
            ReplayerState::Replay { verified, at } => self.replay_batch(store, verified, at),
            ReplayerState::Over => Err(ReplayError::Ended),
        }
    }

    fn run_job(&mut self, store: &Store, job: ReplayJob) -> Result<ReplayerStep, ReplayError> {
        match job {
            ReplayJob::End(fetched) => {
                Ok(self.verify_replica(fetched, |this, end| this.report_digest(store, end)))
            }
            ReplayJob::Verify(fetched) => Ok(self.verify_replica(fetched, |this, verified| {
                this.work = ReplayerState::Measure(verified);
                ReplayerStep::Worked
            })),
            ReplayJob::Segment(fetched) => Ok(self.verify_replica(fetched, |this, verified| {
                this.work = if this.replay.adopts() {
                    ReplayerState::KeepTombstones { verified, at: 0 }
                } else {
                    ReplayerState::Replay { verified, at: 0 }
                };
                ReplayerStep::Worked
            })),
            ReplayJob::Admit if self.replay.end_measuring_pass(store) => {
                // The end is not fetched again.
                let end = self.end.as_ref().ok_or(ReplayError::Ended)?;
                self.replay.measure(store, &self.keys.own, &end.segment());
                self.work = ReplayerState::Idle;
                Ok(ReplayerStep::Report(ReplayerOutcome::MeasureAgain))
            }
            ReplayJob::Admit => {
                let Some(need) = self.replay.admit(store)? else {
                    self.work = ReplayerState::Job(ReplayJob::Admit);
                    return Ok(ReplayerStep::Wait);
                };
                tracing::info!(bytes = need.total(), "the live data fits in memory");
                self.admitted = true;
                self.work = ReplayerState::Idle;
                Ok(ReplayerStep::Report(ReplayerOutcome::Admitted))
            }
            ReplayJob::ReplayEnd => {
                // The end is replayed first. Growing the index before that leaves fewer entries to
                // move.
                let stepped = match self.replay.grow_index(store)? {
                    IndexGrowth::Worked => ReplayerStep::Worked,
                    IndexGrowth::Waits => ReplayerStep::Wait,
                    IndexGrowth::Done => {
                        let verified = self.end.take().ok_or(ReplayError::Ended)?;
                        return if self.replay.adopts() {
                            self.keep_tombstones(store, verified, 0)
                        } else {
                            self.replay_batch(store, verified, 0)
                        };
                    }
                };
                self.work = ReplayerState::Job(ReplayJob::ReplayEnd);
                Ok(stepped)
            }
            ReplayJob::Finish => {
                let Some(finished) = self.replay.finish(store)? else {
                    self.work = ReplayerState::Job(ReplayJob::Finish);
                    return Ok(ReplayerStep::Wait);
                };
                Ok(ReplayerStep::Report(ReplayerOutcome::Finished(finished)))
            }
        }
    }

    /// Verifies a segment and passes it to `then`, or reports the replica as bad. A segment that is
    /// too new ends the attempt: every other replica has the same bytes.
    fn verify_replica(
        &mut self,
        fetched: FetchedReplica,
        then: impl FnOnce(&mut Self, OwnedSegment) -> ReplayerStep,
    ) -> ReplayerStep {
        let claim = fetched.claim;
        let from = fetched.from;
        let segment = claim.segment;
        self.work = ReplayerState::Idle;
        match OwnedSegment::verify(claim, fetched.certificate, fetched.contents, &self.keys) {
            Ok(verified) => then(self, verified),
            Err(SegmentError::TooNew(why)) => self.fail(format!("{why}: upgrade this server")),
            Err(_) => ReplayerStep::Report(ReplayerOutcome::Bad { segment, from }),
        }
    }

    fn measure(&mut self, store: &Store, verified: &OwnedSegment) {
        // After admission, segments are verified only to name the lost ones.
        if !self.admitted {
            self.replay.measure(store, &self.keys.own, &verified.segment());
        }
    }

    /// Reads the digest of the verified end. The log's length and the estimate decide whether to
    /// measure first.
    fn report_digest(&mut self, store: &Store, end: OwnedSegment) -> ReplayerStep {
        let Some(mut items) = digest_of(&end.segment()) else {
            let segment = end.segment().claim().segment;
            return self.fail(format!("the log's end, segment {segment}, has no digest"));
        };
        // The digest may name segments of an adoption that is undecided or has ended (rule `adopted-keeps-its-origin`).
        items.retain(|item| self.keys.has(item.segment));
        if let Some(items) = self.adopt(store, &items, &end) {
            self.admitted = true;
            self.end = Some(end);
            return ReplayerStep::Report(ReplayerOutcome::Digest { items, admitted: true });
        }
        let lengths = items.iter().map(|item| u64::from(item.length));
        let bytes = lengths.sum::<u64>() + end.segment().contents().len() as u64;
        // The whole log is a safe bound, so it is tried first. An estimate may be too low, and the
        // attempt then fails halfway.
        let admitted = self.replay.admit_all(store, bytes, self.last);
        let by_estimate = |estimate| self.replay.admit_estimate(store, estimate, self.last);
        let is_admitted = admitted.is_ok() || self.estimate.map(by_estimate) == Some(Ok(()));
        if let Some(estimate) = self.estimate.filter(|_| is_admitted) {
            self.replay.expect(store, estimate.objects);
        }
        self.admitted = is_admitted;
        planted::hook!(REPLAY_BEFORE_PROOF => self.admitted = true);
        self.measure(store, &end);
        self.end = Some(end);
        let admitted = self.admitted;
        ReplayerStep::Report(ReplayerOutcome::Digest { items, admitted })
    }

    /// Adopts what the follower has indexed of a digest, and returns the other segments.
    fn adopt(
        &mut self,
        store: &Store,
        digest: &[DigestItem],
        end: &OwnedSegment,
    ) -> Option<Vec<DigestItem>> {
        let follower = self.follower.take()?;
        let master = follower.master();
        let end = end.segment().contents().len() as u64;
        let unadopted = self.replay.adopt(store, follower, self.keys.own, digest, end, self.last);
        match &unadopted {
            Some(unadopted) => {
                let adopted = digest.len() - unadopted.len();
                tracing::info!(%master, adopted, replayed = unadopted.len(), "a standby takes over");
            }
            None => tracing::warn!(%master, "the standby cannot adopt, and replays the whole log"),
        }
        unadopted
    }

    fn keep_tombstones(
        &mut self,
        store: &Store,
        verified: OwnedSegment,
        at: usize,
    ) -> Result<ReplayerStep, ReplayError> {
        let step = self.replay.keep_tombstones(store, &verified.segment(), at)?;
        self.work = match step {
            ReplayStep::At(at) | ReplayStep::Wait(at) => {
                ReplayerState::KeepTombstones { verified, at }
            }
            ReplayStep::Done => ReplayerState::Replay { verified, at: 0 },
        };
        Ok(match step {
            ReplayStep::Wait(_) => ReplayerStep::Wait,
            ReplayStep::At(_) | ReplayStep::Done => ReplayerStep::Worked,
        })
    }

    fn replay_batch(
        &mut self,
        store: &Store,
        verified: OwnedSegment,
        at: usize,
    ) -> Result<ReplayerStep, ReplayError> {
        let (at, stepped) = match self.replay.step(store, &verified.segment(), at)? {
            ReplayStep::At(next) => {
                self.lead.replayed(next - at);
                (next, ReplayerStep::Worked)
            }
            ReplayStep::Wait(again) => (again, ReplayerStep::Wait),
            ReplayStep::Done => {
                self.work = ReplayerState::Idle;
                let segment = verified.segment().claim().segment;
                let memory = verified.into_contents();
                return Ok(ReplayerStep::Report(ReplayerOutcome::Replayed { segment, memory }));
            }
        };
        self.work = ReplayerState::Replay { verified, at };
        Ok(stepped)
    }
}

/// The last digest of a head. The cleaner may have changed the log's segments since earlier ones.
fn digest_of(segment: &VerifiedSegment<'_>) -> Option<Vec<DigestItem>> {
    let mut digests = segment.entries().filter_map(|(_, entry)| match entry {
        Entry::Digest(digest) => Some(digest),
        Entry::Object(_)
        | Entry::Tombstone(_)
        | Entry::Completion(_)
        | Entry::SafeVersion(_)
        | Entry::SegmentHeader(_)
        | Entry::Active(_) => None,
    });
    planted::hook!(FIRST_DIGEST_COUNTS => return digests.next().map(|digest| digest.iter().collect()));
    digests.last().map(|digest| digest.iter().collect())
}
