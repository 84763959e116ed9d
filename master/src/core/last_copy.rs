//! The log of a master that stops while no backup has all of it (rule `keep-the-last-copy`).
//!
//! # Invariants
//! 1. The master is fenced first, so it acknowledges nothing beyond the log that it hands out.
//! 2. The replicas are those of a backup that has received every byte. So a recovery treats them like
//!    any others, also if the real backups return.

use std::collections::BTreeSet;

use ramkeep_memory::{Guard, Slot};
use ramkeep_wire::certificate::{Certifier, Claim};
use ramkeep_wire::last_copy::LogCopies;
use ramkeep_wire::replicate::{Replicate, flags};
use ramkeep_wire::{Certificate, ServerId};

use super::Master;
use crate::replication::{all_holders, count_trusted};

/// All segments of a fenced master.
pub struct FinalLog<'a> {
    master: &'a Master,
    guard: Guard,
    /// The messages lack their bytes, and those of open heads their certificates.
    segments: Vec<(Replicate<'static>, Slot)>,
}

impl Master {
    /// Counts the copies on the backups that the caller `trusts` to have kept them. `None` if no
    /// recovery would read this log.
    pub fn log_copies(&self, trusts: &dyn Fn(ServerId) -> bool) -> Option<LogCopies> {
        (self.has_backups() && self.tablets() > 0).then(|| LogCopies {
            master: self.me(),
            is_running: true,
            backups: count_trusted(&self.control.lock().replication.map, trusts),
        })
    }

    /// The backups that [`Self::log_copies`] could count.
    pub fn holders(&self) -> BTreeSet<ServerId> {
        all_holders(&self.control.lock().replication.map)
    }

    /// Fences this master, and returns its log.
    pub fn final_log(&self) -> FinalLog<'_> {
        self.fence();
        let control = self.control.lock();
        let writer = self.store.writer();
        let log = writer.log();
        let segments = log.segments().map(|segment| {
            let (info, slot) = log.info(segment).zip(log.slot_of(segment)).expect("it is listed");
            let closed = info.sealed.filter(|_| log.previous_head() != Some(segment));
            let message = Replicate {
                segment,
                epoch: control.replication.map.epoch_of(segment),
                offset: 0,
                length: info.length,
                kind: info.kind,
                flags: flags::OPEN | flags::COMPLETE | closed.map_or(0, |_| flags::CLOSED),
                certificate: closed.unwrap_or(Certificate::NONE),
                bytes: &[],
            };
            (message, slot)
        });
        FinalLog { master: self, segments: segments.collect(), guard: self.store.pin() }
    }
}

impl FinalLog<'_> {
    /// One message for each whole segment. The heads come last, so a part of the log never looks like
    /// its end.
    pub fn messages(&self) -> impl ExactSizeIterator<Item = Replicate<'_>> {
        self.segments.iter().map(|(message, slot)| {
            let memory = self.master.store.memory();
            let bytes = memory.slice(&self.guard, *slot, 0..message.length as usize);
            let mut message = Replicate { bytes: bytes.expect("they were appended"), ..*message };
            if !message.has(flags::CLOSED) {
                message.certificate = self.certify_open(&message);
            }
            message
        })
    }

    fn certify_open(&self, head: &Replicate<'_>) -> Certificate {
        let config = &self.master.config;
        let mut certifier = Certifier::new(&config.key);
        certifier.update(head.bytes);
        certifier.certify(&Claim {
            cluster: config.cluster,
            master: config.me,
            segment: head.segment,
            kind: head.kind,
            epoch: head.epoch,
            length: head.length,
            closed: false,
        })
    }
}
