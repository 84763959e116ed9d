//! Secures the decided end of a crashed master's log, so that all partitions can replay up to it
//! (SAFETY 118).

use ramkeep_wire::backup::{BackupResponse, ReplicaInfo};
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::order::LogEnd;
use ramkeep_wire::replicate::{Replicate, ReplicateStatus, flags};
use ramkeep_wire::{Certificate, Micros, Party, SegmentId, ServerId};

use crate::core::{Backup, empty_ack};
use crate::mutants;
use crate::store::FrameStore;

/// Retry delay while the replicas are being synced.
const SYNC_WAIT_US: u64 = 2_000;

impl<S: FrameStore> Backup<S> {
    /// Handles a `SecureEnd` about a master, which must be fenced.
    pub(crate) fn secure_end(
        &mut self,
        now: Micros,
        from: Party,
        master: ServerId,
        end: &LogEnd,
        part: Option<(u32, Vec<u8>)>,
    ) -> BackupResponse {
        if from.as_server().is_some() {
            return BackupResponse::Refused("only the leader secures an end".to_owned());
        }
        if let Err(refusal) = self.check_access(now, from, master) {
            return refusal;
        }
        if let Some((offset, bytes)) = part
            && let Some(replica) = self.short_replica(master, end)
            && !self.extend(now, &replica, end, offset, &bytes)
        {
            return BackupResponse::Refused("the replica cannot be extended".to_owned());
        }
        if self.short_replica(master, end).is_some() {
            // An inherited replica never changes, so a new copy supersedes it.
            let held = self.replicas.get(&(master, end.segment)).map_or(0, |replica| replica.held);
            return BackupResponse::Lacks(held.min(end.length));
        }
        self.finalize(|name| name.0 == master);
        match self.is_syncing(now, master) && !mutants::SECURED_UNSYNCED.is_planted() {
            true => BackupResponse::NotYet { wait_us: SYNC_WAIT_US },
            false => BackupResponse::Done,
        }
    }

    /// The replica of the last head, if it is here and lacks the end.
    fn short_replica(&self, master: ServerId, end: &LogEnd) -> Option<ReplicaInfo> {
        let (_, replica) = self.complete((master, end.segment))?;
        (!replica.closed && (replica.length < end.length || end.is_closed())).then_some(replica)
    }

    /// Applies bytes of the head as if its master had sent them. Returns whether that worked.
    fn extend(
        &mut self,
        now: Micros,
        replica: &ReplicaInfo,
        end: &LogEnd,
        offset: u32,
        bytes: &[u8],
    ) -> bool {
        let length = offset.saturating_add(bytes.len() as u32);
        let (state, certificate) = match (length == end.length, end.is_closed()) {
            (false, _) => (0, Certificate::NONE),
            (true, false) => (flags::COMPLETE, end.certificate),
            (true, true) => (flags::COMPLETE | flags::CLOSED, end.certificate),
        };
        let message = Replicate {
            segment: end.segment,
            // The certificate of a closed segment has no epoch.
            epoch: if end.is_closed() { replica.epoch } else { end.epoch },
            offset,
            length,
            kind: replica.kind,
            flags: flags::OPEN | state,
            certificate,
            bytes,
        };
        let mut ack = empty_ack(end.segment, ReplicateStatus::Refused);
        !self.is_sealing
            && self.well_formed(replica.master, &message)
            && self.replicate(now, (replica.master, end.segment), &message, &mut ack)
                == ReplicateStatus::Done
    }

    /// Whether a replica of this master waits for a disk that keeps up.
    fn is_syncing(&mut self, now: Micros, master: ServerId) -> bool {
        let Some(disk) = &mut self.disk else { return false };
        let whole = (master, SegmentId(0))..=(master, SegmentId(u64::MAX));
        let fresh = self.replicas.range(whole.clone()).map(|(_, replica)| replica.frame);
        let mut frames =
            fresh.chain(self.inherited.range(whole).map(|(_, inherited)| inherited.frame));
        !matches!(disk.state(now), DiskState::Slow | DiskState::Failed)
            && frames.any(|frame| disk.awaited(frame).is_some())
    }
}
