//! Damages lent replicas, for tests. Their loans are copies, which no damage to a frame reaches.

use ramkeep_wire::SegmentId;

use super::Follower;
use super::replicas::ReplicaSlots;
use crate::store::Store;

impl ReplicaSlots {
    fn flip(&mut self, segment: SegmentId, offset: usize) -> Option<()> {
        let (slot, _) = self.iter().find(|(_, one)| one.id == segment)?;
        let contents = &mut self.at_mut(slot)?.replica.contents;
        let mut damaged = contents.to_vec();
        *damaged.get_mut(offset)? ^= 1;
        *contents = damaged.into();
        Some(())
    }
}

impl Follower {
    /// Flips a bit of an indexed replica. Returns false if there is no such byte.
    pub fn flip(&mut self, segment: SegmentId, offset: usize) -> bool {
        self.replicas.slots.flip(segment, offset).is_some()
    }
}

impl Store {
    /// Flips a bit of an adopted replica. Returns false if there is no such byte.
    pub fn flip_adopted(&self, segment: SegmentId, offset: usize) -> bool {
        let active = &mut self.writer().adoptions.active;
        active.as_mut().and_then(|one| one.replicas.slots.flip(segment, offset)).is_some()
    }
}
