//! Fetches the decisions that a peer has missed, as pages of entries or of a snapshot.

use bytes::Bytes;

use super::context::PeerContext;
use crate::message::Body;
use crate::types::{PeerId, Slot, Time};

/// Maximum size of a snapshot that is received from another peer.
const MAX_SNAPSHOT: u64 = 1 << 30;

/// Tells apart the snapshots to which pages belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SnapshotLabel {
    pub(super) slot: Slot,
    pub(super) total: u64,
    pub(super) crc: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CatchUpTask {
    /// The highest slot that some peer is known to have decided.
    known: Slot,
    source: Option<PeerId>,
    due: Option<Time>,
    /// A snapshot, and its bytes that have arrived.
    partial: Option<(SnapshotLabel, Vec<u8>)>,
}

impl CatchUpTask {
    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    pub(super) fn fetches_from(&self, peer: PeerId) -> bool {
        self.source == Some(peer)
    }

    pub(super) fn is_behind(&self, decided: Slot) -> bool {
        decided < self.known
    }

    /// Records that all slots up to `known` are decided somewhere.
    pub(super) fn observe(&mut self, known: Slot) {
        self.known = self.known.max(known);
    }

    /// Plans a fetch from the leader, if this peer is behind.
    pub(super) fn fetch_soon(&mut self, cx: &PeerContext, leader: PeerId, decided: Slot) {
        self.source = Some(leader);
        if self.is_behind(decided) && self.due.is_none() {
            // The missing entries may only be late, so wait a little.
            self.due = Some(cx.now + cx.setup.timing.retry / 4);
        }
    }

    /// Requests the slots after `decided` from `peer`, or else from the last source.
    pub(super) fn fetch(&mut self, cx: &mut PeerContext, peer: Option<PeerId>, decided: Slot) {
        self.source = peer.or(self.source);
        let Some(source) = self.source else { return };
        let snapshot = self.partial.as_ref().map(|(label, bytes)| (label.slot, bytes.len() as u64));
        self.due = Some(cx.now + cx.setup.timing.retry);
        cx.send(source, Body::Learn { from: decided.next(), snapshot });
    }

    pub(super) fn handle_timeout(
        &mut self,
        cx: &mut PeerContext,
        leader: Option<PeerId>,
        has_ballot: bool,
        decided: Slot,
    ) {
        let is_due = self.due.take_if(|due| *due <= cx.now).is_some();
        // A peer with a ballot learns the missing slots from the promises.
        if !is_due || !self.is_behind(decided) || has_ballot {
            return;
        }
        let peer = leader.filter(|leader| *leader != cx.setup.me).or_else(|| {
            // Any one member may be dead, so each retry asks a random one.
            let others = cx.others();
            others.get(cx.rng.below(others.len() as u64) as usize).copied()
        });
        self.fetch(cx, peer, decided);
    }

    pub(super) fn received_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |(_, bytes)| bytes.len())
    }

    /// Adds a page of a snapshot. Returns the state once it is complete and matches its CRC.
    pub(super) fn receive(
        &mut self,
        label: SnapshotLabel,
        offset: u64,
        page: &[u8],
    ) -> Option<Bytes> {
        if label.total > MAX_SNAPSHOT {
            return None;
        }
        let begun = self.partial.take().filter(|(known, _)| *known == label);
        let mut bytes = begun.map(|(_, bytes)| bytes).unwrap_or_default();
        if offset == bytes.len() as u64 && offset + page.len() as u64 <= label.total {
            bytes.extend_from_slice(page);
        }
        if (bytes.len() as u64) < label.total {
            self.partial = Some((label, bytes));
            return None;
        }
        (crc_fast::crc32_iscsi(&bytes) == label.crc).then(|| Bytes::from(bytes))
    }
}
