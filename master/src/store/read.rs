//! Reading without a lock.

use ramkeep_memory::Guard;
use ramkeep_wire::KeyHash;
use ramkeep_wire::data::Items;
use ramkeep_wire::entry::Object;

use crate::log::Visibility;
use crate::state::Owned;
use crate::store::engine::Store;

/// The result of a read, and when a client may see it.
#[derive(Clone, Copy, Debug)]
pub struct ReadAnswer<'g> {
    pub object: Option<Object<'g>>,
    pub visibility: Visibility,
}

impl Store {
    /// Looks up a key. `guard` keeps the object's memory from being freed. The caller must check
    /// whether the object is overdue.
    #[must_use]
    #[inline(always)]
    pub fn read<'g>(&'g self, guard: &'g Guard, owned: Owned<'_>) -> ReadAnswer<'g> {
        match self.entries(guard).find(self.index(), owned) {
            Some(found) => ReadAnswer {
                object: Some(found.object),
                visibility: self.durability().entry(found.reference.slot(), found.end()),
            },
            None => ReadAnswer { object: None, visibility: self.durability().miss() },
        }
    }

    /// Prefetches the bucket of the first key in a request's payload, and returns the key's hash.
    /// Only a hint, so the payload may be any bytes.
    #[must_use]
    pub fn prefetch_bucket(&self, payload: &[u8]) -> Option<KeyHash> {
        let mut first = None;
        let item = Items::read(payload).ok()?.next_into(&mut first).ok()??;
        let hash = self.hasher().hash(item.table, item.key);
        self.index().prefetch(hash.spot());
        Some(hash)
    }

    /// Prefetches the object of a key whose bucket was prefetched.
    pub fn prefetch_object(&self, hash: KeyHash) {
        self.entries(&self.pin()).prefetch_likely(self.index(), hash.spot());
    }

    /// Prefetches several keys together, so that their cache misses overlap. It is only a hint, and
    /// pays off for about a dozen keys.
    #[inline]
    pub fn prefetch(&self, guard: &Guard, keys: &[Owned<'_>]) {
        keys.iter().for_each(|owned| self.index().prefetch(owned.spot()));
        let entries = self.entries(guard);
        keys.iter().for_each(|owned| entries.prefetch_likely(self.index(), owned.spot()));
    }
}
