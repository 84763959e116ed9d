//! Holds back the operations that servers of the cluster's version cannot read.
//!
//! # Invariants
//! 1. No item is sent before the cluster's version is known to allow it. That version never falls.
//! 2. An operation fails for the version only after a refresh of the map that was sent after the
//!    operation began. The leader tells the version before it answers.

use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::Item;
use ramkeep_wire::{Micros, ProtocolVersion};

use super::ClientSession;
use super::slots::{Awaited, OpId};
use crate::error::Error;
use crate::mutants;
use crate::operations::feature_of;

impl<L: Clone> ClientSession<L> {
    /// The cluster's version, as far as this client knows it.
    pub(crate) fn cluster_version(&self) -> ProtocolVersion {
        self.conversation.peers().cluster_version()
    }

    /// Whether all servers read the item.
    #[inline]
    pub(super) fn allows(&self, item: &Item<'_>) -> bool {
        let since = item.since();
        since == ProtocolVersion::OLDEST
            || since <= self.conversation.peers().cluster_version()
            || mutants::IGNORE_CLUSTER_VERSION.is_planted()
    }

    /// Whether all servers are known to read the bounds of a scan's page.
    #[cfg(feature = "shell")]
    pub(crate) fn has_scan_bounds(&self) -> bool {
        self.conversation.peers().cluster_version() >= ProtocolVersion::V14
    }

    /// Makes an operation wait until the leader has told the cluster's version.
    #[cold]
    pub(super) fn ask_version(&mut self, op: OpId) {
        let map = self.ask_for_map();
        self.wait(op, Awaited::ClusterVersion(map), Micros::NEVER);
    }

    /// Sends or fails an operation that has waited for the cluster's version.
    pub(super) fn pass_gate(&mut self, now: Micros, op: OpId) {
        let Some(slot) = self.slots.get(op) else {
            return;
        };
        let item = Item::read(&mut Reader(&slot.item)).expect("this client wrote it");
        if self.allows(&item) {
            return self.dispatch_anew(now, op);
        }
        let feature = feature_of(item.op);
        self.complete(op, Err(Error::NeedsUpgrade { feature }));
    }
}
