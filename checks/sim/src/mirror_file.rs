//! The file in which a server keeps its mirror of the journal, and the thread that writes it.
//!
//! # Invariants
//! 1. A write takes time, and is lost if the process dies meanwhile.

use std::time::Duration;

use ramkeep_backup::MemoryStore;
use ramkeep_server::core::{MirrorWrite, ServerCore};
use ramkeep_wire::Micros;

use crate::connections::OutboundCarrier;

/// The times of a sync, of which each process gets one, in microseconds.
pub(crate) const MIRROR_SYNCS: [u64; 4] = [100, 300, 2_000, 15_000];

/// A mirror's file while its server runs.
#[derive(Debug)]
pub(crate) struct MirrorFile {
    /// What the disk has.
    pub(crate) synced: Vec<u8>,
    /// The time of a write.
    pub(crate) takes: Duration,
    /// The write under way, and when it ends.
    writing: Option<(Micros, MirrorWrite)>,
}

impl MirrorFile {
    pub(crate) fn new(takes: Duration) -> Self {
        Self { synced: Vec::new(), takes, writing: None }
    }

    /// Ends the write that is due, and begins the next.
    pub(crate) fn act(&mut self, now: Micros, core: &mut ServerCore<MemoryStore, OutboundCarrier>) {
        if let Some((_, write)) = self.writing.take_if(|(end, _)| *end <= now) {
            write.apply_to(&mut self.synced);
            core.handle_mirror_written(&write, true);
        }
        if self.writing.is_none() {
            self.writing = core.take_mirror_write().map(|write| (now + self.takes, write));
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Micros> {
        self.writing.as_ref().map(|(end, _)| *end)
    }
}
