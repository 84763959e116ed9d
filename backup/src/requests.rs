//! Requests other than replication: listing, fetching and freeing replicas.

use std::ops::Bound;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::limits::{MAX_INVENTORY, MAX_REPLICATE_BYTES};
use ramkeep_wire::{Certificate, Micros, Party, SegmentId, ServerId};

use crate::checkpoint::FINAL;
use crate::core::{Backup, Inherited};
use crate::disk::FrameLocation;
use crate::frames::{Certified, FrameId};
use crate::mutants;
use crate::replica::ReplicaName;
use crate::replica::StoredReplica;
use crate::store::FrameStore;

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
        match request {
            BackupRequest::Free { master, segments } => self
                .change_own(from, master, |own| {
                    let named = segments.iter().map(|segment| (master, *segment));
                    named.for_each(|name| own.free_replica(name));
                })
                .into(),
            BackupRequest::Keep { master, segments } => self
                .change_own(from, master, |own| {
                    let is_known = |name: &ReplicaName| segments.binary_search(&name.1).is_ok();
                    own.free_matching(master, |name| !is_known(name));
                })
                .into(),
            BackupRequest::Inventory { master, after } => {
                match self.check_access(now, from, master) {
                    Ok(()) => BackupResponse::Inventory(self.inventory(master, after)).into(),
                    Err(refusal) => refusal.into(),
                }
            }
            BackupRequest::Fetch { master, segment, offset, length } => {
                match self.check_access(now, from, master) {
                    Ok(()) => self.fetch(now, (master, segment), offset, length),
                    Err(refusal) => refusal.into(),
                }
            }
            BackupRequest::InventoryWith { master, adopted, after } => {
                match self
                    .check_access(now, from, master)
                    .and(self.check_access(now, from, adopted))
                {
                    Ok(()) => {
                        BackupResponse::Inventory(self.inventory_with(master, adopted, after))
                            .into()
                    }
                    Err(refusal) => refusal.into(),
                }
            }
            BackupRequest::FetchWith { master, adopted, segment, offset, length } => {
                let writer = if segment.is_adopted() { adopted } else { master };
                let segment = segment.original();
                let fetch = BackupRequest::Fetch { master: writer, segment, offset, length };
                let mut answer = self.handle_request(now, from, fetch);
                if let BackupResponse::Bytes { replica, .. } = &mut answer.response
                    && writer != master
                {
                    *replica = adopted_by(master, replica);
                }
                answer
            }
            BackupRequest::SecureEnd { master, end, part } => {
                self.secure_end(now, from, master, &end, part).into()
            }
            BackupRequest::ReturnLease { master } if from.as_server() == Some(master) => {
                self.masters.release_lease(master);
                BackupResponse::Done.into()
            }
            BackupRequest::ReturnLease { .. } => {
                refused("only a master returns its own lease").into()
            }
        }
    }

    /// Only a live master may free its replicas. Recovery needs those of a fenced master.
    fn change_own(
        &mut self,
        from: Party,
        master: ServerId,
        change: impl FnOnce(&mut Self),
    ) -> BackupResponse {
        if from.as_server() != Some(master) {
            return refused("only a master frees its own replicas");
        }
        if self.masters.is_fenced(master) {
            return refused("the master was declared crashed");
        }
        change(self);
        BackupResponse::Done
    }

    /// A master sees its own replicas. Anyone else sees them for recovery: the master is fenced
    /// here first, and the last lease granted to it has run out (SAFETY 5).
    pub(crate) fn check_access(
        &self,
        now: Micros,
        from: Party,
        master: ServerId,
    ) -> Result<(), BackupResponse> {
        if !self.masters.is_fenced(master) {
            return if from.as_server() == Some(master) {
                Ok(())
            } else {
                Err(refused("this backup has not fenced the master"))
            };
        }
        let left = self.masters.lease_left(now, master);
        if left.is_zero() {
            return Ok(());
        }
        let wait_us = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
        Err(BackupResponse::NotYet { wait_us })
    }

    /// Complete replicas of `master` after a segment, at most [`MAX_INVENTORY`], in order.
    fn inventory(&self, master: ServerId, after: Option<SegmentId>) -> Vec<ReplicaInfo> {
        let after = (master, after.unwrap_or(SegmentId(0)));
        let range = (Bound::Excluded(after), Bound::Included((master, SegmentId(u64::MAX))));
        let fresh = self.replicas.range(range);
        let fresh = fresh.filter_map(|(_, replica)| self.fresh_info(replica));
        let old = self.inherited.range(range);
        let old = old.map(|(_, inherited)| self.inherited_info(inherited));
        let mut page: Vec<ReplicaInfo> = fresh.take(MAX_INVENTORY).collect();
        page.extend(old.take(MAX_INVENTORY));
        page.sort_by_key(|replica| replica.segment);
        page.truncate(MAX_INVENTORY);
        page
    }

    /// As [`Self::inventory`], followed by the closed replicas of `adopted`.
    fn inventory_with(
        &self,
        master: ServerId,
        adopted: ServerId,
        after: Option<SegmentId>,
    ) -> Vec<ReplicaInfo> {
        let mut page = self.inventory(master, after);
        let mut after = after.filter(|id| id.is_adopted()).map(SegmentId::original);
        while page.len() < MAX_INVENTORY {
            let more = self.inventory(adopted, after);
            let Some(last) = more.last() else { break };
            after = Some(last.segment);
            let closed = more.iter().filter(|replica| replica.closed);
            page.extend(closed.map(|replica| adopted_by(master, replica)));
        }
        page.truncate(MAX_INVENTORY);
        page
    }

    fn fetch(
        &mut self,
        now: Micros,
        name: ReplicaName,
        offset: u32,
        length: u32,
    ) -> BackupAnswer<'_> {
        let Some((frame, replica)) = self.complete(name) else {
            return BackupResponse::Unknown.into();
        };
        let wanted = length.min(MAX_REPLICATE_BYTES as u32);
        let end = offset.saturating_add(wanted).min(replica.length);
        let start = offset.min(end);
        let is_last = end == replica.length;
        match self.disk.as_mut().map(|disk| disk.fetch(now, frame, is_last)) {
            None | Some(FrameLocation::Memory(_)) => {}
            Some(FrameLocation::Unreadable) => return BackupResponse::Unknown.into(),
            Some(FrameLocation::Disk | FrameLocation::Loading) => {
                let wait_us = LOAD_WAIT_US;
                return BackupResponse::NotYet { wait_us }.into();
            }
        }
        let response = BackupResponse::Bytes { replica, length: end - start };
        let bytes = &self.frames.contents(frame)[start as usize..end as usize];
        BackupAnswer { response, bytes }
    }

    /// Frees the frames whose replicas are gone and whose loans have ended since.
    pub fn free_returned_frames(&mut self) {
        self.frames.reap();
    }

    /// The bytes of a complete replica, for a checker. Unlike a fetch, this loads nothing.
    #[must_use]
    pub fn peek(&self, master: ServerId, segment: SegmentId) -> Option<&[u8]> {
        let (frame, replica) = self.complete((master, segment))?;
        Some(&self.frames.contents(frame)[..replica.length as usize])
    }

    /// The complete replica with this name: the new one if there is one, else the inherited one.
    pub(crate) fn complete(&self, name: ReplicaName) -> Option<(FrameId, ReplicaInfo)> {
        let fresh = self
            .replicas
            .get(&name)
            .and_then(|replica| Some((replica.frame, self.fresh_info(replica)?)));
        fresh.or_else(|| {
            let inherited = self.inherited.get(&name)?;
            Some((inherited.frame, self.inherited_info(inherited)))
        })
    }

    fn fresh_info(&self, replica: &StoredReplica) -> Option<ReplicaInfo> {
        let under_way = Certified {
            epoch: replica.epoch,
            length: replica.held,
            closed: false,
            certificate: Certificate::NONE,
        };
        let shown = mutants::SHOW_INCOMPLETE.is_planted().then_some(under_way);
        let state = replica.certified.or(shown)?;
        Some(ReplicaInfo {
            master: replica.identity.master,
            segment: replica.identity.segment,
            kind: replica.identity.kind,
            epoch: state.epoch,
            length: state.length,
            closed: state.closed,
            certificate: state.certificate,
            boot: self.frames.boot(),
            inherited: false,
        })
    }

    /// Describes an inherited replica. A final checkpoint counts as of this boot (SAFETY 45).
    fn inherited_info(&self, inherited: &Inherited) -> ReplicaInfo {
        let slot = &inherited.slot;
        ReplicaInfo {
            master: slot.master,
            segment: slot.segment,
            kind: slot.kind,
            epoch: slot.epoch,
            length: slot.length,
            closed: slot.closed,
            certificate: slot.certificate,
            boot: if slot.boot == FINAL { self.boot() } else { slot.boot },
            inherited: true,
        }
    }
}

/// A replica as it is named in the log that has adopted it.
fn adopted_by(master: ServerId, replica: &ReplicaInfo) -> ReplicaInfo {
    ReplicaInfo { master, segment: replica.segment.adopted(), ..*replica }
}

fn refused(reason: &str) -> BackupResponse {
    BackupResponse::Refused(reason.to_owned())
}
