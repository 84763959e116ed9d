//! Fetches segments: chooses the next segment and its backup, and collects the bytes.
//!
//! # Invariants
//! 1. A segment is fetched from one backup at a time.

use ramkeep_wire::backup::{BackupRequest, ReplicaInfo, part_lengths};
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::{Micros, SegmentId, SegmentKind, ServerId};

use super::{AskId, Fetch, FetchAim, FetchTarget, FetchedReplica, Gather, Inventory, MAX_FETCHES};
use crate::recovery::windows::MIN_PART;

impl Gather {
    pub(super) fn ask_bytes(&mut self, now: Micros) -> Option<(ServerId, AskId, BackupRequest)> {
        let backups = &self.inventory.backups;
        let may_ask = |fetch: &&mut Fetch| {
            let backup = backups.get(&fetch.from);
            !fetch.asked && backup.is_some_and(|backup| backup.may_ask(now))
        };
        let fetch = self.fetches.iter_mut().find(may_ask)?;
        let size = backups.get(&fetch.from)?.part_size.bytes();
        fetch.asked = true;
        let offset = fetch.contents.len() as u32;
        let request = BackupRequest::Fetch {
            master: self.master,
            segment: fetch.claim.segment,
            offset,
            length: (fetch.claim.length - offset).min(size as u32),
        };
        let from = fetch.from;
        let segment = fetch.claim.segment;
        Some(self.ask(now, from, FetchTarget::Bytes(segment, offset), request))
    }

    /// Begins to fetch the newest segment that has a copy within reach, if there is room.
    pub(super) fn begin_fetch(&mut self, now: Micros) -> bool {
        // A member of a team replays extracts between its own segments.
        let most = MAX_FETCHES.div_ceil(self.team.size());
        if self.fetches.len() + self.fetched.len() >= most {
            return false;
        }
        let mut chosen = None;
        for (&segment, needed) in self.needed.iter().rev() {
            let is_done = needed.proved && self.aim == FetchAim::Prove;
            if needed.taken || is_done || self.team.supplies(segment) {
                continue;
            }
            let usable = |(server, info): &(ServerId, &ReplicaInfo)| {
                let backup = self.inventory.backups.get(server);
                self.fits(segment, needed, info) && backup.is_some_and(|b| b.may_ask(now))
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
        self.needed.entry(segment).and_modify(|one| one.taken = true);
        if let Some(backup) = self.inventory.backups.get_mut(&from) {
            backup.fetches += 1;
        }
        let mut contents = self.spare.pop().unwrap_or_default();
        ramkeep_memory::reserve_huge(&mut contents, (length as usize).next_power_of_two());
        self.fetches.push(Fetch {
            from,
            claim: self.claim(segment, kind, length),
            certificate: needed.certificate,
            contents,
            asked: false,
        });
        true
    }

    pub(super) fn ask_again(&mut self, asked: FetchTarget) {
        if let FetchTarget::Bytes(segment, _) = asked
            && let Some(fetch) =
                self.fetches.iter_mut().find(|fetch| fetch.claim.segment == segment)
        {
            fetch.asked = false;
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
        let of_this = |fetch: &Fetch| {
            fetch.claim.segment == segment
                && fetch.from == from
                && fetch.contents.len() == offset as usize
        };
        let Some(at) = self.fetches.iter().position(of_this) else {
            return;
        };
        let Some(needed) = self.needed.get(&segment).copied() else {
            return;
        };
        let fetch = &self.fetches[at];
        let left = fetch.claim.length as usize - fetch.contents.len();
        let right = replica.segment == segment && self.fits(segment, &needed, replica);
        let least = MIN_PART.min(*part_lengths(fetch.claim.length as usize, left).start());
        if !right || !(least..=left).contains(&bytes.len()) {
            self.handle_bad(segment, from);
            return;
        }
        let fetch = &mut self.fetches[at];
        fetch.contents.extend_from_slice(bytes);
        fetch.asked = false;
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

    /// The claim that a segment's certificate must prove.
    fn claim(&self, segment: SegmentId, kind: SegmentKind, length: u32) -> Claim {
        let closed = Claim::closed(self.cluster, self.master, segment, kind, length);
        let is_end = segment == self.end.segment;
        if is_end && !self.end.is_closed() {
            Claim { kind: SegmentKind::Head, epoch: self.end.epoch, closed: false, ..closed }
        } else {
            closed
        }
    }

    pub(super) fn give_up_fetch(&mut self, segment: SegmentId) {
        if let Some(at) = self.fetches.iter().position(|fetch| fetch.claim.segment == segment) {
            self.fetches.swap_remove(at);
            self.release(segment);
        }
    }

    pub(super) fn give_up_where(&mut self, given_up: impl Fn(&Inventory, &Fetch) -> bool) {
        let inventory = &self.inventory;
        let is_given_up = |fetch: &mut Fetch| given_up(inventory, fetch);
        let fetches: Vec<_> = self.fetches.extract_if(.., is_given_up).collect();
        fetches.iter().for_each(|fetch| self.release(fetch.claim.segment));
    }

    /// A segment is neither being fetched nor with the replayer any more.
    pub(super) fn release(&mut self, segment: SegmentId) {
        if let Some(needed) = self.needed.get_mut(&segment) {
            needed.taken = false;
        }
        self.is_searched = false;
    }
}
