//! Chooses numbers of parts whose keys lie on the master of their root, so that a change of the collection
//! takes one phase. No result depends on it.
//!
//! Databases with a quota get no such placement, because each master evicts for its own writes,
//! which works best if the data lies evenly.

use std::fmt::Debug;
use std::rc::Rc;

use ramkeep_wire::ServerId;

use super::format::part_key;

/// Unused numbers that are tried for one part.
const MAX_TRIES: u32 = 64;
/// From this number on, parts lie anywhere. So one collection puts some tens of MiB on one master at most.
const MAX_PLACED_NUMBER: u32 = 1 << 16;

/// Tells where the objects of a database lie.
pub trait PartPlacement: Debug {
    /// The master on which the parts of this key should lie. `None` if they may lie anywhere.
    fn home_of(&self, db: u8, key: &[u8]) -> Option<ServerId>;

    /// The master of an object.
    fn master_of(&self, db: u8, key: &[u8]) -> Option<ServerId>;
}

/// The master on which the parts of one collection should lie.
pub(super) struct PartHome {
    pub(super) placement: Rc<dyn PartPlacement>,
    pub(super) db: u8,
    pub(super) collection: u64,
    pub(super) master: ServerId,
}

impl PartHome {
    fn has(&self, number: u32) -> bool {
        self.placement.master_of(self.db, &part_key(self.collection, number)) == Some(self.master)
    }

    /// A number above `highest` to take instead of `number`, if that one lies elsewhere.
    pub(super) fn better_than(&self, number: u32, highest: u32) -> Option<u32> {
        if highest >= MAX_PLACED_NUMBER || self.has(number) {
            return None;
        }
        (highest + 1..=highest + MAX_TRIES).find(|next| self.has(*next))
    }
}
