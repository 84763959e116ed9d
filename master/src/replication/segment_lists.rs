//! Sends the list of the log's segments as the first message of each connection to a backup.
//!
//! A request to free a replica is lost if its connection breaks. The backup frees each replica of this log
//! whose segment is not in the list, so a lost request leaks no frame.

use std::collections::BTreeSet;

use ramkeep_wire::ServerId;

use super::map::ReplicaMap;
use super::syncing::Syncing;
use super::{ReplicatedLog, ReplicationOutput};

#[derive(Debug, Default)]
pub(super) struct SegmentLists {
    owed: BTreeSet<ServerId>,
}

impl SegmentLists {
    pub(super) fn connected(&mut self, server: ServerId) {
        self.owed.insert(server);
    }

    pub(super) fn is_owed_to(&self, server: ServerId) -> bool {
        self.owed.contains(&server)
    }

    #[inline]
    pub(super) fn is_due(&self) -> bool {
        !self.owed.is_empty()
    }

    pub(super) fn run(
        &mut self,
        map: &mut ReplicaMap,
        syncing: &Syncing,
        log: &impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) {
        for to in std::mem::take(&mut self.owed) {
            planted::hook!(FREE_ONLY_ONCE => continue);
            if map.backups.is_connected(to) {
                let mut segments = log.all();
                planted::hook!(KEEP_NO_NEW_SURVIVORS => drop_new_survivors(map, &mut segments));
                for id in syncing.leaving() {
                    planted::hook!(KEEP_FORGETS_LEAVING => break);
                    segments.push(id);
                    // The list keeps this segment only until a sync, and no second list follows. The backup
                    // may have inherited a replica of it, so schedule an explicit request to free that
                    // replica.
                    map.abandoned.add(to, id);
                }
                segments.sort_unstable();
                send(ReplicationOutput::Keep { to, segments });
            }
        }
    }
}

/// The mistake of a planted fault.
fn drop_new_survivors(map: &ReplicaMap, segments: &mut Vec<ramkeep_wire::SegmentId>) {
    segments.retain(|id| !map.segments.get(id).is_some_and(|segment| segment.is_new_survivor));
}
