//! Gathers a crashed master's segments: first the backups' inventories, then the log's end and its
//! digest, then all other segments, newest first, from several backups at a time.
//!
//! A replay that runs out of memory halfway has filled the log with entries that nobody will serve. So
//! memory is reserved first, which is called *admission*. Say that a log of 400 MiB has 90 MiB of live
//! data. With 2 GiB free, the replay starts at once. With 150 MiB free and no estimate from the leader,
//! a first pass only verifies the segments and measures the 90 MiB. A second pass fetches them again.
//!
//! ```text
//!                the log or its estimate fits
//!  end verified ─────────────────────────────────────────► Replay ──► finished
//!       │ otherwise                                         ▲  │
//!       ▼         all verified          the live data fits  │  │ a segment is lost
//!     Verify ─────────────────► Admit ──────────────────────┘  ▼
//!       │ a segment is lost       │ it does not              Verify
//!       ▼                         ▼
//!   CannotProve                 NoRoom
//! ```
//!
//! # Invariants
//! 1. A replica is fetched only if its inventory entry matches the decided end or the digest.
//! 2. A segment is done when it is replayed. A damaged replica is excluded and the next one is
//!    fetched. If none is left, the segment is lost and the replay stops. The other segments are
//!    still verified, so that one failure names all lost segments.
//! 3. At most `MAX_FETCHES` segments are being fetched or wait for the replayer. At most
//!    [`MAX_BACKUP_REQUESTS`] requests are in flight.
//! 4. The replay starts only after admission. If the whole log fits in memory, admission is
//!    immediate. Otherwise the log is verified and measured first, then fetched again
//!    (rule `check-room-before-replay`).

mod fetching;
mod missing;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::coordinator::{DamagedReplica, ServerList};
use ramkeep_wire::entry::DigestItem;
use ramkeep_wire::limits::SEGMENT_SIZE;
use ramkeep_wire::order::{LogEnd, OrderReply, RecoveryOrder};
use ramkeep_wire::{Certificate, ClusterId, Micros, SegmentId, ServerId};

use super::inventory::Inventory;

/// Segments that one recovery fetches ahead of its replayer. Each takes a buffer of fresh memory.
pub(super) const MAX_FETCHES: usize = 6;
/// Requests in flight for one recovery.
pub const MAX_BACKUP_REQUESTS: usize = 16;

/// Identifies a request of one recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupRequestId(u64);

/// A segment's bytes, not verified yet.
#[derive(Clone, Debug)]
pub(super) struct FetchedReplica {
    /// The backup that sent the bytes.
    pub(super) from: ServerId,
    /// The expected identity and length of the segment.
    pub(super) claim: Claim,
    /// The certificate that the claim and the bytes must match.
    pub(super) certificate: Certificate,
    pub(super) contents: Vec<u8>,
}

/// Work for a replayer.
#[derive(Clone, Debug)]
pub(super) enum ReplayJob {
    /// Verify the end, report its digest, and keep its bytes.
    End(FetchedReplica),
    /// All segments are verified: check that the live data fits in memory.
    Admit,
    ReplayEnd,
    /// Verify a segment and measure its live data.
    Verify(FetchedReplica),
    /// Verify a segment and replay it.
    Segment(FetchedReplica),
    /// All segments are replayed: finish the replay.
    Finish,
}

/// The phase of a recovery, which decides what happens to fetched segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GatherPhase {
    /// Segments are only verified: the replay is not admitted yet, or a segment is lost.
    Verify,
    /// The recovery waits for admission.
    Admit,
    /// Segments are verified and replayed.
    Replay,
}

#[derive(Clone, Copy, Debug)]
struct NeededSegment {
    length: u32,
    certificate: Certificate,
    /// Being fetched, or with the replayer.
    taken: bool,
    /// Whether a replica has been verified.
    verified: bool,
}

/// A segment being fetched.
#[derive(Debug)]
struct Fetch {
    from: ServerId,
    claim: Claim,
    certificate: Certificate,
    contents: Vec<u8>,
    is_requested: bool,
}

#[derive(Clone, Copy, Debug)]
enum FetchTarget {
    Inventory,
    /// A segment's bytes from this offset.
    Bytes(SegmentId, u32),
}

/// A request in flight.
#[derive(Debug)]
struct SentBackupRequest {
    to: ServerId,
    target: FetchTarget,
    at: Micros,
}

/// The half of a recovery that talks to backups.
#[derive(Debug)]
pub(super) struct Gather {
    cluster: ClusterId,
    master: ServerId,
    /// The master whose segments the log has adopted.
    pub(super) adopted: Option<ServerId>,
    end: LogEnd,
    inventory: Inventory,
    phase: GatherPhase,
    /// Whether memory is reserved for the replay.
    admitted: bool,
    /// The replayer was asked for admission.
    admission_requested: bool,
    needed: BTreeMap<SegmentId, NeededSegment>,
    /// Needed segments that no backup can supply.
    lost: BTreeMap<SegmentId, NeededSegment>,
    /// Segments that an operator gave up; they may be missing.
    given_up: Vec<SegmentId>,
    has_digest: bool,
    /// The end is verified, and not replayed.
    end_waits: bool,
    fetches: Vec<Fetch>,
    max_fetches: usize,
    requests: BTreeMap<BackupRequestId, SentBackupRequest>,
    last_request: u64,
    /// Whole segments for the replayer.
    fetched: VecDeque<FetchedReplica>,
    /// No replica was lost since the last search for missing segments.
    is_searched: bool,
    replayed: (u32, u64),
    finishing: bool,
    /// Buffers of finished segments, kept for reuse.
    spare: Vec<Vec<u8>>,
    damaged: Vec<DamagedReplica>,
}

impl Gather {
    pub(super) fn new(cluster: ClusterId, order: &RecoveryOrder) -> Self {
        let end = NeededSegment {
            length: order.end.length,
            certificate: order.end.certificate,
            taken: false,
            verified: false,
        };
        // An operator may have given up the whole log.
        let nothing = order.end == LogEnd::NOTHING;
        let end = (!nothing).then_some((order.end.segment, end));
        Self {
            cluster,
            master: order.master,
            adopted: None,
            end: order.end,
            inventory: Inventory::default(),
            phase: GatherPhase::Replay,
            admitted: nothing,
            admission_requested: false,
            needed: end.into_iter().collect(),
            lost: BTreeMap::new(),
            given_up: order.given_up.clone().unwrap_or_default(),
            has_digest: nothing,
            end_waits: false,
            fetches: Vec::new(),
            max_fetches: MAX_FETCHES,
            requests: BTreeMap::new(),
            last_request: 0,
            fetched: VecDeque::new(),
            is_searched: false,
            replayed: (0, 0),
            finishing: false,
            spare: Vec::new(),
            damaged: Vec::new(),
        }
    }

    /// Segments replayed, segments in all (0: not known yet), bytes replayed.
    pub(super) fn progress(&self) -> (u32, u32, u64) {
        let (segments, bytes) = self.replayed;
        let of = segments + (self.needed.len() + self.lost.len()) as u32;
        (segments, if self.has_digest { of } else { 0 }, bytes)
    }

    /// Sets the segments that may be fetched ahead, as far as that is below [`MAX_FETCHES`].
    pub(super) fn limit_fetches(&mut self, segments: usize) {
        self.max_fetches = segments.min(MAX_FETCHES);
        self.spare.truncate(
            (self.max_fetches + 1).saturating_sub(self.fetches.len() + self.fetched.len()),
        );
    }

    /// Stops gathering and frees the buffers.
    pub(super) fn stop(&mut self) {
        self.fetches.clear();
        self.fetched.clear();
        self.spare.clear();
        self.requests.clear();
    }

    pub(super) fn take_list(&mut self, list: &ServerList) {
        self.inventory.take_list(list, self.master);
        self.is_searched = false;
        self.cancel_fetches(|inventory, fetch| !inventory.backups.contains_key(&fetch.from));
        let backups = &self.inventory.backups;
        self.requests.retain(|_, request| backups.contains_key(&request.to));
    }

    pub(super) fn take_damaged(&mut self) -> Vec<DamagedReplica> {
        std::mem::take(&mut self.damaged)
    }

    pub(super) fn next_job(&mut self) -> Option<ReplayJob> {
        if self.phase == GatherPhase::Admit {
            let requested = std::mem::replace(&mut self.admission_requested, true);
            return (!requested).then_some(ReplayJob::Admit);
        }
        let replays = self.phase == GatherPhase::Replay;
        // The end is the newest segment, so it goes first. The replayer has kept its bytes.
        if replays && std::mem::take(&mut self.end_waits) {
            return Some(ReplayJob::ReplayEnd);
        }
        let done = self.has_digest && self.needed.is_empty() && self.lost.is_empty();
        if done && !self.finishing {
            self.finishing = true;
            return Some(ReplayJob::Finish);
        }
        let fetched = self.fetched.pop_front()?;
        // Without the digest, the end is the only segment that is known and fetched.
        Some(if !self.has_digest {
            ReplayJob::End(fetched)
        } else if replays {
            ReplayJob::Segment(fetched)
        } else {
            ReplayJob::Verify(fetched)
        })
    }

    /// The next request to send; if the recovery has failed, the reply that says why.
    pub(super) fn poll_backup_request(
        &mut self,
        now: Micros,
    ) -> Result<Option<(ServerId, BackupRequestId, BackupRequest)>, OrderReply> {
        // Do not wait for a backup in backoff: another backup may have the segment.
        self.cancel_fetches(|inventory, fetch| {
            inventory.is_lost(fetch.from)
                || (!fetch.is_requested && inventory.is_backing_off(fetch.from, now))
        });
        self.detect_missing(now);
        self.finish_verification(now)?;
        if self.requests.len() >= MAX_BACKUP_REQUESTS {
            return Ok(None);
        }
        // Inventories go first: each one widens the choice of backups, and no segment can be
        // reported missing without them.
        if let Some(request) = self.request_inventory(now) {
            return Ok(Some(request));
        }
        while self.begin_fetch(now) {}
        Ok(self.request_bytes(now))
    }

    fn track_request(
        &mut self,
        now: Micros,
        to: ServerId,
        target: FetchTarget,
        request: BackupRequest,
    ) -> (ServerId, BackupRequestId, BackupRequest) {
        self.last_request += 1;
        let id = BackupRequestId(self.last_request);
        self.requests.insert(id, SentBackupRequest { to, target, at: now });
        self.inventory.backups.get_mut(&to).expect("requests go to listed backups").in_flight += 1;
        (to, id, request.with_adopted(self.adopted))
    }

    fn request_inventory(
        &mut self,
        now: Micros,
    ) -> Option<(ServerId, BackupRequestId, BackupRequest)> {
        let (server, backup) =
            self.inventory.backups.iter_mut().find(|(_, backup)| {
                !backup.complete && !backup.is_requested && backup.may_send(now)
            })?;
        backup.is_requested = true;
        let server = *server;
        let after = backup.after;
        let request = BackupRequest::Inventory { master: self.master, after };
        Some(self.track_request(now, server, FetchTarget::Inventory, request))
    }

    /// Whether a replica, as its backup describes it, matches the needed segment.
    fn fits(&self, segment: SegmentId, needed: &NeededSegment, info: &ReplicaInfo) -> bool {
        if segment == self.end.segment && !self.end.is_closed() {
            // A replica of an open head may have grown past the decided end. Its own certificate
            // then differs, but its first bytes still verify against that of the end.
            return info.length >= needed.length;
        }
        info.closed && info.length == needed.length && info.certificate == needed.certificate
    }

    /// Handles a backup's answer (`None`: no answer).
    pub(super) fn handle_answer(
        &mut self,
        now: Micros,
        id: BackupRequestId,
        answer: Option<(BackupResponse, &[u8])>,
    ) {
        // A request is unknown if its backup has crashed since, or the attempt has stopped.
        let Some(SentBackupRequest { to: from, target, at }) = self.requests.remove(&id) else {
            return;
        };
        let backup =
            self.inventory.backups.get_mut(&from).expect("requests leave with their backup");
        backup.in_flight = backup.in_flight.checked_sub(1).expect("each open request is counted");
        if let FetchTarget::Inventory = target {
            backup.is_requested = false;
        }
        // The search visits every segment, so the usual answer, more bytes, must not repeat it.
        self.is_searched &= matches!(
            (target, &answer),
            (FetchTarget::Bytes(..), Some((BackupResponse::Bytes { .. }, _)))
        );
        match (target, answer) {
            (_, Some((BackupResponse::NotYet { wait_us }, _))) => {
                backup.postponed(now, Duration::from_micros(wait_us));
                self.schedule_retry(target);
            }
            (FetchTarget::Inventory, Some((BackupResponse::Inventory(page), _))) => {
                if self.inventory.take_page(from, self.master, &page) {
                    self.answered(from);
                    self.reject_mismatches();
                } else {
                    self.failed(now, from);
                }
            }
            (
                FetchTarget::Bytes(segment, offset),
                Some((BackupResponse::Bytes { replica, .. }, bytes)),
            ) => {
                backup.part_size.answered(bytes.len(), now.since(at));
                self.answered(from);
                self.handle_bytes(segment, offset, from, &replica, bytes);
            }
            (FetchTarget::Bytes(segment, _), Some((BackupResponse::Unknown, _))) => {
                self.answered(from);
                self.inventory.exclude(segment, from);
                self.cancel_fetch(segment);
            }
            _ => {
                self.failed(now, from);
                if let FetchTarget::Bytes(segment, _) = target {
                    self.cancel_fetch(segment);
                }
            }
        }
    }

    fn answered(&mut self, from: ServerId) {
        if let Some(backup) = self.inventory.backups.get_mut(&from) {
            backup.answered();
        }
    }

    fn failed(&mut self, now: Micros, from: ServerId) {
        if let Some(backup) = self.inventory.backups.get_mut(&from) {
            backup.failed(now);
        }
    }

    /// Handles the digest of the verified end. `admitted`: the whole log fits in memory.
    pub(super) fn handle_digest(
        &mut self,
        items: Vec<DigestItem>,
        admitted: bool,
    ) -> Result<(), String> {
        self.has_digest = true;
        self.is_searched = false;
        self.end_waits = true;
        if let Some(end) = self.needed.get_mut(&self.end.segment) {
            end.verified = true;
        }
        for item in items {
            // The digest was written before its own head was complete. The order describes that
            // head.
            if item.segment == self.end.segment {
                continue;
            }
            if item.length as usize > SEGMENT_SIZE {
                return Err(format!(
                    "the digest names {} bytes of segment {}",
                    item.length, item.segment
                ));
            }
            let needed = NeededSegment {
                length: item.length,
                certificate: item.certificate,
                taken: false,
                verified: false,
            };
            self.needed.insert(item.segment, needed);
        }
        self.admitted = admitted;
        if !admitted {
            self.phase = GatherPhase::Verify;
        }
        self.reject_mismatches();
        Ok(())
    }

    /// Excludes closed replicas that do not match the digest: they are damaged.
    fn reject_mismatches(&mut self) {
        if !self.has_digest {
            return;
        }
        let mut mismatches = Vec::new();
        for (&segment, needed) in self.needed.iter().filter(|(_, needed)| !needed.taken) {
            let copies = self.inventory.copies(segment);
            // An open replica of a closed segment is outdated, not damaged.
            let wrong = copies.filter(|(_, info)| info.closed && !self.fits(segment, needed, info));
            mismatches.extend(wrong.map(|(server, _)| (segment, server)));
        }
        for (segment, server) in mismatches {
            self.handle_damaged(segment, server);
        }
    }

    /// Begins another pass over all segments but the end.
    pub(super) fn verify_again(&mut self) {
        self.phase = GatherPhase::Verify;
        self.admission_requested = false;
        for (segment, needed) in self.needed.iter_mut().chain(&mut self.lost) {
            needed.verified = *segment == self.end.segment;
        }
    }

    /// Starts the replay phase, once the live data is known to fit in memory.
    pub(super) fn handle_admitted(&mut self) {
        self.admitted = true;
        // If a segment was lost meanwhile, the phase is `Verify` again, and must stay so.
        if self.phase == GatherPhase::Admit {
            self.phase = GatherPhase::Replay;
        }
    }

    /// Marks a segment as replayed, and recycles its buffer.
    pub(super) fn handle_replayed(&mut self, segment: SegmentId, memory: Vec<u8>) {
        self.recycle(memory);
        if let Some(done) = self.needed.remove(&segment) {
            self.replayed.0 += 1;
            self.replayed.1 += u64::from(done.length);
        }
    }

    /// Marks a segment as verified, and recycles its buffer.
    pub(super) fn handle_verified(&mut self, segment: SegmentId, memory: Vec<u8>) {
        self.recycle(memory);
        self.release(segment);
        if let Some(needed) = self.needed.get_mut(&segment) {
            needed.verified = true;
        }
    }

    fn recycle(&mut self, mut memory: Vec<u8>) {
        memory.clear();
        self.spare.push(memory);
    }

    /// Excludes a damaged replica and records it for the next report.
    pub(super) fn handle_damaged(&mut self, segment: SegmentId, from: ServerId) {
        self.inventory.exclude(segment, from);
        self.damaged.push(DamagedReplica { backup: from, master: self.master, segment });
        self.fetches.retain(|fetch| fetch.claim.segment != segment);
        self.release(segment);
    }
}
