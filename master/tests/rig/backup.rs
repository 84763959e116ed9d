//! A backup that keeps replicas in a map, and may be slow or silent.

use std::collections::BTreeMap;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::replicate::{Replicate, ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::{BootId, Micros, SegmentId};

use super::OWNER;

pub(crate) type Replica = (ReplicaInfo, Vec<u8>);

/// What a backup holds, and how it behaves.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Backup {
    pub(crate) replicas: BTreeMap<SegmentId, Replica>,
    /// Until then leases may be held.
    pub(crate) not_before: Micros,
    pub(crate) is_silent: bool,
    /// Lists its replicas, but answers every fetch with "not yet".
    pub(crate) stalls: bool,
    /// Bytes of a response to a fetch at most.
    pub(crate) page: Option<u32>,
}

impl Backup {
    pub(crate) fn with<'c>(copies: impl IntoIterator<Item = &'c Replica>) -> Self {
        let named = copies.into_iter().map(|copy| (copy.0.segment, copy.clone()));
        Self { replicas: named.collect(), page: Some(1_000), ..Self::default() }
    }

    pub(super) fn receive(&mut self, message: &Replicate<'_>) -> ReplicateAck {
        let info = ReplicaInfo {
            master: OWNER,
            segment: message.segment,
            kind: message.kind,
            epoch: message.epoch,
            length: 0,
            closed: false,
            certificate: message.certificate,
            boot: BootId([1; 16]),
            inherited: false,
        };
        let (info, bytes) = self.replicas.entry(message.segment).or_insert((info, Vec::new()));
        let known = bytes.len();
        let offset = message.offset as usize;
        assert!(offset <= known, "no gap");
        let repeated = known.min(message.length as usize) - offset;
        let status = if bytes[offset..offset + repeated] == message.bytes[..repeated] {
            ReplicateStatus::Done
        } else {
            ReplicateStatus::Refused
        };
        bytes.extend_from_slice(&message.bytes[repeated..]);
        if message.has(flags::COMPLETE) {
            info.length = message.length;
            info.epoch = message.epoch;
            info.certificate = message.certificate;
            info.closed |= message.has(flags::CLOSED);
        }
        ReplicateAck {
            segment: message.segment,
            epoch: message.epoch,
            length: message.length,
            status,
            flags: message.flags & (flags::COMPLETE | flags::CLOSED),
            lease_us: 0,
        }
    }

    pub(crate) fn answer(
        &self,
        now: Micros,
        request: &BackupRequest,
    ) -> Option<(BackupResponse, &[u8])> {
        if self.is_silent {
            return None;
        }
        if now < self.not_before {
            let wait_us = self.not_before.0 - now.0;
            return Some((BackupResponse::NotYet { wait_us }, &[]));
        }
        Some(match request {
            BackupRequest::Inventory { master, after } => {
                assert_eq!(*master, OWNER);
                let first = after.map_or(0, |after| after.0 + 1);
                let page = self.replicas.range(SegmentId(first)..).map(|(_, copy)| copy.0);
                (BackupResponse::Inventory(page.collect()), &[])
            }
            BackupRequest::Fetch { .. } if self.stalls => {
                (BackupResponse::NotYet { wait_us: u64::MAX }, &[])
            }
            BackupRequest::Fetch { master, segment, offset, length } => {
                assert_eq!(*master, OWNER);
                match self.replicas.get(segment) {
                    None => (BackupResponse::Unknown, &[]),
                    Some((replica, bytes)) => {
                        let start = (*offset as usize).min(bytes.len());
                        let length = self.page.unwrap_or(u32::MAX).min(*length);
                        let end = bytes.len().min(start + length as usize);
                        let part = &bytes[start..end];
                        let replica = *replica;
                        let length = part.len() as u32;
                        (BackupResponse::Bytes { replica, length }, part)
                    }
                }
            }
            other => panic!("a master has no reason to ask {other:?}"),
        })
    }
}
