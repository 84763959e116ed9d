//! Requests other than replication: listing, fetching and freeing replicas, and securing a log's end.

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::disk::DiskState;
use ramkeep_wire::limits::MAX_REPLICATE_BYTES;
use ramkeep_wire::order::LogEnd;
use ramkeep_wire::replicate::{Replicate, ReplicateStatus, flags};
use ramkeep_wire::{Certificate, Micros, Party, ServerId};

use crate::core::{Backup, empty_ack};
use crate::disk::FrameLocation;
use crate::replica::ReplicaName;
use crate::replicas::{adopted_by, names_of};
use crate::store::FrameStore;

/// Retry delay while the replicas are being synced.
const SYNC_WAIT_US: u64 = 2_000;
/// Retry delay for the fetch of a replica that is being loaded from the disk.
const LOAD_WAIT_US: u64 = 2_000;

/// A response and the bytes that follow it.
#[derive(Debug, PartialEq, Eq)]
pub struct BackupAnswer<'a> {
    /// The first part of the payload.
    pub response: BackupResponse,
    /// The rest of the payload; empty unless the response is `Bytes`.
    pub bytes: &'a [u8],
}

impl From<BackupResponse> for BackupAnswer<'_> {
    fn from(response: BackupResponse) -> Self {
        Self { response, bytes: &[] }
    }
}

impl<S: FrameStore> Backup<S> {
    /// Answers a request of `from`, received at `now`.
    pub fn handle_request(
        &mut self,
        now: Micros,
        from: Party,
        request: BackupRequest,
    ) -> BackupAnswer<'_> {
        self.serve(now, from, request).unwrap_or_else(BackupAnswer::from)
    }

    fn serve(
        &mut self,
        now: Micros,
        from: Party,
        request: BackupRequest,
    ) -> Result<BackupAnswer<'_>, BackupResponse> {
        let response = match request {
            BackupRequest::Free { master, segments } => {
                self.masters.check_may_free(from, master)?;
                for segment in segments {
                    self.replicas.free(&mut self.storage, (master, segment));
                }
                BackupResponse::Done
            }
            BackupRequest::Keep { master, mut segments } => {
                self.masters.check_may_free(from, master)?;
                // A search in a list that is out of order would miss listed replicas, and free them.
                segments.sort_unstable();
                self.replicas.free_except(&mut self.storage, master, &segments);
                BackupResponse::Done
            }
            BackupRequest::Inventory { master, after } => {
                self.masters.check_access(now, from, master)?;
                BackupResponse::Inventory(self.replicas.inventory(master, after))
            }
            BackupRequest::InventoryWith { master, adopted, after } => {
                self.masters.check_access(now, from, master)?;
                self.masters.check_access(now, from, adopted)?;
                BackupResponse::Inventory(self.replicas.inventory_with(master, adopted, after))
            }
            BackupRequest::Fetch { master, segment, offset, length } => {
                self.masters.check_access(now, from, master)?;
                return Ok(self.fetch(now, (master, segment), offset, length));
            }
            BackupRequest::FetchWith { master, adopted, segment, offset, length } => {
                // An adopted segment stays here under the name that its writer gave it.
                let writer = if segment.is_adopted() { adopted } else { master };
                self.masters.check_access(now, from, writer)?;
                let mut answer = self.fetch(now, (writer, segment.original()), offset, length);
                if let BackupResponse::Bytes { replica, .. } = &mut answer.response
                    && writer != master
                {
                    *replica = adopted_by(master, replica);
                }
                return Ok(answer);
            }
            BackupRequest::SecureEnd { .. } if from.as_server().is_some() => {
                refused("only the leader secures an end")
            }
            BackupRequest::SecureEnd { master, end, part } => {
                self.masters.check_access(now, from, master)?;
                self.secure_end(now, master, &end, part)
            }
            BackupRequest::ReturnLease { master } if from.as_server() == Some(master) => {
                self.masters.release_lease(master);
                BackupResponse::Done
            }
            BackupRequest::ReturnLease { .. } => refused("only a master returns its own lease"),
        };
        Ok(response.into())
    }

    fn fetch(
        &mut self,
        now: Micros,
        name: ReplicaName,
        offset: u32,
        length: u32,
    ) -> BackupAnswer<'_> {
        let Some((frame, replica)) = self.replicas.complete(name) else {
            return BackupResponse::Unknown.into();
        };
        let wanted = length.min(MAX_REPLICATE_BYTES as u32);
        let end = offset.saturating_add(wanted).min(replica.length);
        let start = offset.min(end);
        let is_last = end == replica.length;
        match self.disk_mut().map(|disk| disk.fetch(now, frame, is_last)) {
            None | Some(FrameLocation::Memory(_)) => {}
            Some(FrameLocation::Unreadable) => return BackupResponse::Unknown.into(),
            // Touching the mapping would wait for the disk, under the lock that every write needs.
            Some(FrameLocation::Disk | FrameLocation::Loading) => {
                let wait_us = LOAD_WAIT_US;
                return BackupResponse::NotYet { wait_us }.into();
            }
        }
        let response = BackupResponse::Bytes { replica, length: end - start };
        let bytes = &self.storage.frames.contents(frame)[start as usize..end as usize];
        BackupAnswer { response, bytes }
    }

    /// Brings the replica of a crashed master's last head up to the end that the leader chose, and
    /// syncs it. Otherwise two partitions could replay to different ends (rule `one-end-for-all-partitions`).
    fn secure_end(
        &mut self,
        now: Micros,
        master: ServerId,
        end: &LogEnd,
        part: Option<(u32, Vec<u8>)>,
    ) -> BackupResponse {
        if let Some((offset, bytes)) = part
            && let Some(replica) = self.short_replica(master, end)
            && !self.extend(now, &replica, end, offset, &bytes)
        {
            return refused("the replica cannot be extended");
        }
        if self.short_replica(master, end).is_some() {
            // An inherited replica never changes, so a new copy supersedes it.
            let held = self
                .replicas
                .current()
                .get(&(master, end.segment))
                .map_or(0, |replica| replica.held);
            return BackupResponse::Lacks(held.min(end.length));
        }
        self.finalize(names_of(master));
        planted::hook!(SECURED_UNSYNCED => return BackupResponse::Done);
        if self.is_syncing(now, master) {
            BackupResponse::NotYet { wait_us: SYNC_WAIT_US }
        } else {
            BackupResponse::Done
        }
    }

    /// The replica of the last head, if it is here and lacks the end.
    fn short_replica(&self, master: ServerId, end: &LogEnd) -> Option<ReplicaInfo> {
        let (_, replica) = self.replicas.complete((master, end.segment))?;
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
        let name = (replica.master, end.segment);
        let mut ack = empty_ack(end.segment, ReplicateStatus::Refused);
        !self.is_sealing
            && self.well_formed(replica.master, &message)
            && self.replicas.replicate(
                &mut self.storage,
                &self.masters,
                now,
                name,
                &message,
                &mut ack,
            ) == ReplicateStatus::Done
    }

    /// Whether a replica of this master waits for a disk that keeps up.
    fn is_syncing(&mut self, now: Micros, master: ServerId) -> bool {
        let Some(disk) = &mut self.storage.disk else { return false };
        let mut frames = self.replicas.frames(names_of(master));
        // A disk that hangs must not hold up the recovery.
        !matches!(disk.state(now), DiskState::Slow | DiskState::Failed)
            && frames.any(|(_, frame)| disk.awaited(frame).is_some())
    }
}

fn refused(reason: &str) -> BackupResponse {
    BackupResponse::Refused(reason.to_owned())
}
