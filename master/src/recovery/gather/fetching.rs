//! Fetches segments: chooses the next segment and its backup, and collects the bytes.
//!
//! # Invariants
//! 1. A segment is fetched from one backup at a time.

use ramkeep_wire::backup::{BackupRequest, ReplicaInfo, part_lengths};
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::{Micros, SegmentId, SegmentKind, ServerId};

use super::{BackupRequestId, Fetch, FetchTarget, FetchedReplica, Gather, GatherPhase, Inventory};
use crate::recovery::windows::MIN_PART;

impl Gather {
    pub(super) fn request_bytes(
        &mut self,
        now: Micros,
    ) -> Option<(ServerId, BackupRequestId, BackupRequest)> {
        let backups = &self.inventory.backups;
        let may_send = |fetch: &&mut Fetch| {
            let backup = backups.get(&fetch.from);
            !fetch.is_requested && backup.is_some_and(|backup| backup.may_send(now))
        };
        let fetch = self.fetches.iter_mut().find(may_send)?;
        let size = backups.get(&fetch.from)?.part_size.bytes();
        fetch.is_requested = true;
        let offset = fetch.contents.len() as u32;
        let request = BackupRequest::Fetch {
            master: self.master,
            segment: fetch.claim.segment,
            offset,
            length: (fetch.claim.length - offset).min(size as u32),
        };
        let from = fetch.from;
        let segment = fetch.claim.segment;
        Some(self.track_request(now, from, FetchTarget::Bytes(segment, offset), request))
    }

    /// Starts to fetch the newest segment with a reachable replica, if below the fetch limit.
    pub(super) fn begin_fetch(&mut self, now: Micros) -> bool {
        if self.fetches.len() + self.fetched.len() >= self.max_fetches {
            return false;
        }
        let mut chosen = None;
        // Newest first: the replay then meets a key's last version first, and skips the older ones
        // instead of appending them.
        for (&segment, needed) in self.needed.iter().rev() {
            let is_done = needed.verified && self.phase == GatherPhase::Verify;
            if needed.taken || is_done {
                continue;
            }
            let usable = |(server, info): &(ServerId, &ReplicaInfo)| {
                let backup = self.inventory.backups.get(server);
                self.fits(segment, needed, info) && backup.is_some_and(|b| b.may_send(now))
            };
            let load = |(server, _): &(ServerId, &ReplicaInfo)| {
                let backup = self.inventory.backups.get(server);
                backup.map_or((usize::MAX, u64::MAX), |b| (b.in_flight, b.fetches))
            };
            let copies = self.inventory.copies(segment).filter(usable);
            if let Some((from, info)) = copies.min_by_key(load) {
                chosen = Some((segment, *needed, from, info.kind));
                break;
            }
        }
        let Some((segment, needed, from, kind)) = chosen else {
            return false;
        };
        let length = needed.length;
        self.needed.entry(segment).and_modify(|needed| needed.taken = true);
        if let Some(backup) = self.inventory.backups.get_mut(&from) {
            backup.fetches += 1;
        }
        let mut contents = self.spare.pop().unwrap_or_default();
        // Segments differ a little in length. Rounding up lets the next one reuse the buffer.
        ramkeep_memory::reserve_huge(&mut contents, (length as usize).next_power_of_two());
        self.fetches.push(Fetch {
            from,
            claim: self.claim(segment, kind, length),
            certificate: needed.certificate,
            contents,
            is_requested: false,
        });
        true
    }

    pub(super) fn schedule_retry(&mut self, target: FetchTarget) {
        if let FetchTarget::Bytes(segment, _) = target
            && let Some(fetch) =
                self.fetches.iter_mut().find(|fetch| fetch.claim.segment == segment)
        {
            fetch.is_requested = false;
        }
    }

    pub(super) fn handle_bytes(
        &mut self,
        segment: SegmentId,
        offset: u32,
        from: ServerId,
        replica: &ReplicaInfo,
        bytes: &[u8],
    ) {
        // Ignore late answers to an abandoned fetch of the same segment.
        let is_current = |fetch: &Fetch| {
            fetch.claim.segment == segment
                && fetch.from == from
                && fetch.contents.len() == offset as usize
        };
        let Some(at) = self.fetches.iter().position(is_current) else {
            return;
        };
        let Some(needed) = self.needed.get(&segment).copied() else {
            return;
        };
        let fetch = &self.fetches[at];
        let left = fetch.claim.length as usize - fetch.contents.len();
        let right = replica.segment == segment && self.fits(segment, &needed, replica);
        // Without a minimum, a backup could hold up the recovery by sending a byte at a time.
        let min_len = MIN_PART.min(*part_lengths(fetch.claim.length as usize, left).start());
        if !right || !(min_len..=left).contains(&bytes.len()) {
            self.handle_damaged(segment, from);
            return;
        }
        let fetch = &mut self.fetches[at];
        fetch.contents.extend_from_slice(bytes);
        fetch.is_requested = false;
        if fetch.contents.len() == fetch.claim.length as usize {
            let fetch = self.fetches.swap_remove(at);
            self.fetched.push_back(FetchedReplica {
                from,
                claim: fetch.claim,
                certificate: fetch.certificate,
                contents: fetch.contents,
            });
        }
    }

    /// The claim against which a segment's certificate is verified.
    fn claim(&self, segment: SegmentId, kind: SegmentKind, length: u32) -> Claim {
        let closed = Claim::closed(self.cluster, self.master, segment, kind, length);
        let is_end = segment == self.end.segment;
        // The certificate of an open head also covers its epoch.
        if is_end && !self.end.is_closed() {
            Claim { kind: SegmentKind::Head, epoch: self.end.epoch, closed: false, ..closed }
        } else {
            closed
        }
    }

    pub(super) fn cancel_fetch(&mut self, segment: SegmentId) {
        if let Some(at) = self.fetches.iter().position(|fetch| fetch.claim.segment == segment) {
            self.fetches.swap_remove(at);
            self.release(segment);
        }
    }

    pub(super) fn cancel_fetches(&mut self, given_up: impl Fn(&Inventory, &Fetch) -> bool) {
        let inventory = &self.inventory;
        let is_aborted = |fetch: &mut Fetch| given_up(inventory, fetch);
        let fetches: Vec<_> = self.fetches.extract_if(.., is_aborted).collect();
        fetches.iter().for_each(|fetch| self.release(fetch.claim.segment));
    }

    /// Marks a segment as neither being fetched nor held by the replayer.
    pub(super) fn release(&mut self, segment: SegmentId) {
        if let Some(needed) = self.needed.get_mut(&segment) {
            needed.taken = false;
        }
        self.is_searched = false;
    }
}
