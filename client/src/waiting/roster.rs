//! The roster of a group, and a member's entry in it.
//!
//! ```text
//!  GROUP 0 "roster"      (id:u64 revision:u64)*   in the order of joining
//!  GROUP 0 "member" id   the member's value; a lock that the member holds
//! ```
//!
//! The member's key says whether it lives. The roster only tells watchers which keys to read, and when: a
//! member raises its revision after it has changed its value. So renewals wake no watcher.
//!
//! # Invariants
//! 1. A member makes its key before its entry, and never again once the key is gone. So anybody may remove an
//!    entry whose key is absent, and nobody removes another's entry otherwise (rule `key-goes-before-roster-entry`).
//! 2. The roster expires unless a member renews it, so a dead group leaves nothing behind.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::eviction::ROSTER_SUFFIX;

use super::{LockHost, read};
use crate::Error;

const ROSTER_TTL: Duration = Duration::from_hours(1);
/// The entries that one check tests. Each new member makes a check, so even if all members crash, at most about
/// a quarter of a roster stays dead.
const PROBES: usize = 4;
pub(crate) const ROSTER_ENTRY_LEN: usize = 16;

/// The keys of a group with this name.
#[derive(Clone, Debug)]
pub struct GroupKeys(pub Bytes);

impl GroupKeys {
    /// The key of the roster.
    #[must_use]
    pub fn roster(&self) -> Bytes {
        [&self.0[..], ROSTER_SUFFIX].concat().into()
    }

    /// The key of a member.
    #[must_use]
    pub fn member(&self, id: u64) -> Bytes {
        [&self.0[..], b"\0member", &id.to_be_bytes()].concat().into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RosterEntry {
    pub(super) id: u64,
    pub(super) revision: u64,
}

impl RosterEntry {
    pub(super) fn decode_all(roster: &[u8]) -> impl Iterator<Item = Self> {
        roster.as_chunks().0.iter().map(|bytes| {
            let both = u128::from_le_bytes(*bytes);
            Self { id: both as u64, revision: (both >> 64) as u64 }
        })
    }

    fn encode(self) -> [u8; ROSTER_ENTRY_LEN] {
        (u128::from(self.revision) << 64 | u128::from(self.id)).to_le_bytes()
    }
}

/// Changes of a roster, by the ids of members.
#[derive(Debug, Default)]
pub struct RosterChange {
    announced: Vec<u64>,
    removed: BTreeSet<u64>,
}

impl RosterChange {
    /// Adds a later change.
    pub fn merge(&mut self, later: Self) {
        self.announced.extend(later.announced);
        self.removed.extend(later.removed);
    }

    /// Changes the roster, which wakes its watchers.
    ///
    /// # Errors
    /// Those of a transaction.
    pub async fn apply(&self, host: &impl LockHost, keys: &GroupKeys) -> Result<(), Error> {
        if self.announced.is_empty() && self.removed.is_empty() {
            return Ok(());
        }
        host.edit(&keys.roster(), ROSTER_TTL, |roster| self.applied_to(roster)).await
    }

    fn applied_to(&self, roster: &[u8]) -> Vec<u8> {
        let mut unlisted = BTreeSet::from_iter(&self.announced);
        let mut entries = Vec::from_iter(RosterEntry::decode_all(roster));
        for entry in entries.iter_mut().filter(|entry| unlisted.remove(&entry.id)) {
            entry.revision = entry.revision.wrapping_add(1);
        }
        let new = self.announced.iter().filter(|id| unlisted.remove(id));
        entries.extend(new.map(|&id| RosterEntry { id, revision: 0 }));
        entries.retain(|entry| !self.removed.contains(&entry.id));
        Vec::from_iter(entries.into_iter().map(RosterEntry::encode)).into_flattened()
    }
}

/// One member's part in the roster.
#[derive(Debug)]
pub struct Listing {
    /// Its group.
    pub keys: GroupKeys,
    /// A random number.
    pub id: u64,
}

impl Listing {
    /// The change that adds the member's entry, or raises its revision.
    #[must_use]
    pub fn announcement(&self) -> RosterChange {
        RosterChange { announced: vec![self.id], ..RosterChange::default() }
    }

    /// The change that removes the member's entry.
    #[must_use]
    pub fn withdrawal(&self) -> RosterChange {
        RosterChange { removed: [self.id].into(), ..RosterChange::default() }
    }

    /// Finds the change that removes some dead entries, or renews the roster. It also restores the member's
    /// own entry, which a power failure or a person may have removed.
    pub async fn check(&self, host: &impl LockHost) -> Result<RosterChange, Error> {
        let Some(roster) = read(host, &self.keys.roster()).await? else {
            return Ok(self.announcement());
        };
        let ids = Vec::from_iter(RosterEntry::decode_all(&roster.value).map(|entry| entry.id));
        if !ids.contains(&self.id) || roster.ttl < Some(ROSTER_TTL / 2) {
            return Ok(self.announcement());
        }
        let (before, after) = ids.split_at((self.id ^ host.now().0) as usize % ids.len());
        let mut change = RosterChange::default();
        for &id in after.iter().chain(before).filter(|id| **id != self.id).take(PROBES) {
            let is_gone = read(host, &self.keys.member(id)).await?.is_none();
            planted::hook!(UNLIST_THE_LIVING => let is_gone = true);
            if is_gone {
                change.removed.insert(id);
            }
        }
        Ok(change)
    }
}
