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
//!    entry whose key is absent, and nobody removes another's entry otherwise (SAFETY 135).
//! 2. The roster expires unless a member renews it, so a dead group leaves nothing behind.

use std::time::Duration;

use bytes::Bytes;

use super::watch::object_of;
use super::{LockHost, run};
use crate::{Error, Object, Operation, mutants};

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
        [&self.0[..], b"\0roster"].concat().into()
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

/// One member's part in the roster.
#[derive(Debug)]
pub struct Listing {
    /// Its group.
    pub keys: GroupKeys,
    /// A random number.
    pub id: u64,
}

impl Listing {
    /// Adds the member's entry, or raises its revision. Either wakes the watchers.
    ///
    /// # Errors
    /// Those of a transaction.
    pub async fn announce(&self, host: &impl LockHost) -> Result<(), Error> {
        let announcing =
            self.edit(host, |entries| match entries.iter_mut().find(|entry| entry.id == self.id) {
                Some(own) => own.revision = own.revision.wrapping_add(1),
                None => entries.push(RosterEntry { id: self.id, revision: 0 }),
            });
        announcing.await
    }

    /// Removes the member's entry.
    ///
    /// # Errors
    /// Those of a transaction. Other members remove the entry later.
    pub async fn withdraw(&self, host: &impl LockHost) -> Result<(), Error> {
        self.edit(host, |entries| entries.retain(|entry| entry.id != self.id)).await
    }

    /// Removes some dead entries, and renews the roster. Restores the member's own entry, which a power
    /// failure or a person may have removed.
    ///
    /// # Errors
    /// Those of operations.
    pub async fn check(&self, host: &impl LockHost) -> Result<(), Error> {
        let Some(roster) = read(host, &self.keys.roster()).await? else {
            return self.announce(host).await;
        };
        let ids = Vec::from_iter(RosterEntry::decode_all(&roster.value).map(|entry| entry.id));
        if !ids.contains(&self.id) || roster.ttl < Some(ROSTER_TTL / 2) {
            return self.announce(host).await;
        }
        let (before, after) = ids.split_at((self.id ^ host.now().0) as usize % ids.len());
        let mut dead = Vec::new();
        for &id in after.iter().chain(before).filter(|id| **id != self.id).take(PROBES) {
            if read(host, &self.keys.member(id)).await?.is_none()
                || mutants::UNLIST_THE_LIVING.is_planted()
            {
                dead.push(id);
            }
        }
        if dead.is_empty() {
            return Ok(());
        }
        self.edit(host, |entries| entries.retain(|entry| !dead.contains(&entry.id))).await
    }

    async fn edit(
        &self,
        host: &impl LockHost,
        change: impl Fn(&mut Vec<RosterEntry>),
    ) -> Result<(), Error> {
        let change_bytes = |bytes: &[u8]| {
            let mut entries = Vec::from_iter(RosterEntry::decode_all(bytes));
            change(&mut entries);
            Vec::from_iter(entries.into_iter().map(RosterEntry::encode)).into_flattened()
        };
        host.edit(&self.keys.roster(), ROSTER_TTL, change_bytes).await
    }
}

async fn read(host: &impl LockHost, key: &[u8]) -> Result<Option<Object>, Error> {
    object_of(run(host, Operation::Read { table: host.table(), key }).await?)
}
