//! Finds damaged collections, and *salvages* them: replaces each with a new collection of its readable
//! elements.
//!
//! # Invariants
//! 1. A repair changes no part. It writes a new collection, and switches the key to it only if the key still
//!    has the root that was salvaged. So no acknowledged change is lost (rule `repair-only-read-root`).
//! 2. If a client changes the collection during the repair, the repair [inverts](CollectionRoot::inverted)
//!    the stamps in the root, and starts again. Commands then find no part, and so cannot change the
//!    elements. The inversion is reversible, so nothing is lost even if the repair crashes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ramkeep_client::{Error, Object, Reject};

use super::TableCollections;
use super::reading::{CheckScope, CollectionReading, KeyState};
use crate::core::{FrontHost, HostTransaction};
use crate::data::{
    CollectionContents, CollectionDamage, CollectionRoot, KeyType, Registration, check_invariants,
    client_key, part_key, part_of, salvage,
};

/// A check's finding for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionFinding {
    /// The key, as Redis clients name it.
    pub key: Bytes,
    pub state: CollectionState,
}

/// The state of a collection that a check reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectionState {
    Damaged(KeyType, CollectionDamage),
    /// The key holds the salvaged elements. If there were none, the key was removed.
    Repaired(KeyType, CollectionDamage),
    /// The collection is intact, but its tree is too high or sparse, which costs time and memory.
    Unbalanced(KeyType),
    /// An unbalanced tree was rebuilt.
    Rebalanced(KeyType),
    /// The string is intact and fits one object, but is in pieces, which native clients cannot read.
    InPieces,
    /// A string that was in pieces is now stored as an ordinary object.
    Joined,
    /// The root object is malformed, so the elements are unknown.
    Unreadable(KeyType),
    /// The key is absent, but parts name it as their owner. The key was removed or lost, or is being loaded.
    Gone,
}

/// Why a check has stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckFailure {
    /// The key of the collection that was being checked.
    pub key: Option<Bytes>,
    pub error: Error,
}

impl From<Error> for CheckFailure {
    fn from(error: Error) -> Self {
        Self { key: None, error }
    }
}

impl<H: FrontHost> TableCollections<H> {
    /// Checks each collection, and reports findings to `on_result`. Returns the total number of
    /// collections. Nothing is changed unless `repairs` is set.
    ///
    /// # Errors
    /// If a request to the cluster fails. The findings reported so far are valid.
    pub async fn check(
        &self,
        repairs: bool,
        on_result: &mut dyn FnMut(CollectionFinding),
    ) -> Result<u64, CheckFailure> {
        let mut collections = 0;
        let mut owned = BTreeSet::new();
        let mut highest_parts = BTreeMap::<u64, u32>::new();
        let mut next = Some(0);
        while let Some(cursor) = next {
            let objects;
            (objects, next) = self.table.scan_step(cursor).await?;
            for (key, object) in objects {
                if let Some((id, number)) = part_of(&key) {
                    let highest = highest_parts.entry(id).or_default();
                    *highest = number.max(*highest);
                }
                let is_collection = KeyType::of(&object.value) != KeyType::String;
                let Some(name) = client_key(&key).filter(|_| is_collection) else {
                    continue;
                };
                collections += 1;
                owned.extend(CollectionRoot::read_large(&object.value).map(|root| root.id()));
                match self.check_key(&key, object, repairs).await {
                    Ok(None) => {}
                    Ok(Some(state)) => on_result(CollectionFinding { key: name, state }),
                    Err(error) => return Err(CheckFailure { key: Some(name), error }),
                }
            }
        }
        highest_parts.retain(|id, _| !owned.contains(id));
        for (id, highest) in highest_parts {
            match self.registration(id).await? {
                Some(registration) => self.check_owner(&registration, on_result).await?,
                None if repairs => self.hand_to_collector(id, highest).await?,
                None => {}
            }
        }
        Ok(collections)
    }

    /// Checks one key, and repairs it if requested. Returns `None` if its collection is sound.
    async fn check_key(
        &self,
        key: &Bytes,
        object: Object,
        repairs: bool,
    ) -> Result<Option<CollectionState>, Error> {
        if CollectionRoot::read(&object.value).is_none() {
            let kind = KeyType::of(&object.value);
            return Ok(Some(CollectionState::Unreadable(kind)));
        }
        let reading = CollectionReading::default();
        let state = self.read(key, object, &reading, CheckScope::AllParts).await?;
        let (root, is_whole) = match state {
            KeyState::Damaged(root) => (Some(root), false),
            KeyState::Whole(_, root) => (Some(root), true),
            KeyState::Other(object) => {
                (object.and_then(|object| CollectionRoot::read(&object.value)), true)
            }
        };
        let Some(root) = root else {
            return Ok(None);
        };
        if is_whole {
            let checked = check_invariants(&root, &reading.parts.borrow(), self.host.node_bytes());
            match checked {
                Ok(()) if root.kind == KeyType::LongString => {
                    return self.check_string(key, &root, &reading, repairs).await;
                }
                Ok(()) => return Ok(None),
                Err(fault) if fault.is_damage() => {}
                Err(_) if repairs && self.rebalance(key, &root, &reading).await? => {
                    return Ok(Some(CollectionState::Rebalanced(root.kind)));
                }
                Err(_) => return Ok(Some(CollectionState::Unbalanced(root.kind))),
            }
        }
        let (contents, damage) = self.salvage(&root, &reading).await?;
        let mut repaired = None;
        if repairs {
            repaired = if self.replace(key, &root, contents).await? {
                Some(damage.clone())
            } else {
                self.repair_inverted(key, &root, &reading).await?
            };
        }
        Ok(Some(match repaired {
            Some(damage) => CollectionState::Repaired(root.kind, damage),
            None => CollectionState::Damaged(root.kind, damage),
        }))
    }

    /// Reports an intact string that is in pieces although it fits in one object. With `repairs`, joins the
    /// pieces.
    async fn check_string(
        &self,
        key: &Bytes,
        root: &CollectionRoot,
        reading: &CollectionReading,
        repairs: bool,
    ) -> Result<Option<CollectionState>, Error> {
        let contents = reading.parts.borrow_mut().contents(root);
        if contents.and_then(|contents| contents.as_whole_string(self.host.node_bytes())).is_none()
        {
            return Ok(None);
        }
        Ok(Some(if repairs && self.rebalance(key, root, reading).await? {
            CollectionState::Joined
        } else {
            CollectionState::InPieces
        }))
    }

    /// Rebuilds an intact collection's tree. Returns false on a write conflict or for lack of
    /// space.
    async fn rebalance(
        &self,
        key: &Bytes,
        root: &CollectionRoot,
        reading: &CollectionReading,
    ) -> Result<bool, Error> {
        let Some(contents) = reading.parts.borrow_mut().contents(root) else {
            return Ok(false);
        };
        match self.replace(key, root, contents).await {
            Err(Error::OutOfMemory | Error::QuotaExceeded) => Ok(false),
            replaced => replaced,
        }
    }

    /// Salvages a collection from all its parts, including those that are newer than its root.
    async fn salvage(
        &self,
        root: &CollectionRoot,
        reading: &CollectionReading,
    ) -> Result<(CollectionContents, CollectionDamage), Error> {
        let registered = self.registration(root.id()).await?.map(|registration| registration.bound);
        let bound = root.bound().max(registered.unwrap_or(0));
        self.fetch(1..=bound, reading).await?;
        Ok(salvage(root, &reading.parts.borrow()))
    }

    /// Replaces `root` by `contents`. Returns false if the key has changed meanwhile.
    async fn replace(
        &self,
        key: &Bytes,
        root: &CollectionRoot,
        contents: CollectionContents,
    ) -> Result<bool, Error> {
        let is_replaced = match contents.is_empty() {
            true => self.swap(key, root, None).await?,
            false => {
                let publish = async |value: &[u8]| self.swap(key, root, Some(value)).await;
                self.store(key, contents, publish).await?
            }
        };
        if is_replaced && root.id() != 0 {
            self.release(key, root).await;
        }
        Ok(is_replaced)
    }

    /// Sets or removes the key if it still has the root `old`, and returns whether it had. The key keeps its
    /// time to live.
    async fn swap(
        &self,
        key: &[u8],
        old: &CollectionRoot,
        new: Option<&[u8]>,
    ) -> Result<bool, Error> {
        let table = &self.table.handle;
        // The pieces of a joined string are removed next. So the join counts as shrinking, and a full cluster
        // accepts it.
        let joins = old.id() != 0 && new.is_some_and(|value| KeyType::of(value) == KeyType::String);
        let old = old.value();
        let swap = async |transaction: &mut H::Transaction| {
            let found = transaction.read(table, key).await?;
            let root = found.and_then(|found| CollectionRoot::read(&found.value));
            let is_same = root.is_some_and(|root| root.value() == old);
            planted::hook!(REPAIR_OVERWRITES => let is_same = true);
            if !is_same {
                return Ok(false);
            }
            if joins {
                transaction.declare_shrinking();
            }
            match new {
                Some(value) => transaction.put_keeping_ttl(table, key, value),
                None => transaction.put(table, key, None),
            }
            Ok(true)
        };
        self.host.transact(None, swap).await
    }

    /// Repairs a collection that clients keep changing, by first inverting its root (invariant 2). Returns
    /// `None` if the key no longer holds this collection.
    async fn repair_inverted(
        &self,
        key: &Bytes,
        earlier: &CollectionRoot,
        reading: &CollectionReading,
    ) -> Result<Option<CollectionDamage>, Error> {
        let table = &self.table.handle;
        let invert = async |transaction: &mut H::Transaction| {
            let found = transaction.read(table, key).await?;
            let root = found.and_then(|found| CollectionRoot::read_large(&found.value));
            let root = root.filter(|root| root.id() == earlier.id());
            let root = root.map(CollectionRoot::inverted);
            if let Some(root) = &root {
                transaction.put_keeping_ttl(table, key, &root.value());
            }
            Ok::<_, Error>(root)
        };
        let Some(root) = self.host.transact(None, invert).await? else {
            return Ok(None);
        };
        let repair = async {
            let (contents, damage) = self.salvage(&root, reading).await?;
            Ok(self.replace(key, &root, contents).await?.then_some(damage))
        };
        let repaired = repair.await;
        // After a failure, undo the inversion. Otherwise clients could not even read the intact elements.
        if repaired.is_err() {
            let upright = root.clone().inverted().value();
            self.swap(key, &root, Some(&upright)).await?;
        }
        repaired
    }

    /// Reports parts whose key is absent.
    async fn check_owner(
        &self,
        registration: &Registration,
        on_result: &mut dyn FnMut(CollectionFinding),
    ) -> Result<(), Error> {
        let mut transaction = self.host.transaction();
        let object = transaction.read(&self.table.handle, &registration.key).await?;
        if object.is_none()
            && let Some(key) = client_key(&registration.key)
        {
            on_result(CollectionFinding { key, state: CollectionState::Gone });
        }
        Ok(())
    }

    /// Makes parts that have neither a key nor a part 0 visible to the collectors, by writing a part 0 and a
    /// registry entry. The entry has no mark, because a load may still write the key.
    async fn hand_to_collector(&self, id: u64, highest: u32) -> Result<(), Error> {
        // A front may have removed these parts since the scan. It removes part 0 last, and part 0 is missing,
        // so in that case all the parts are gone.
        if self.table.read(&part_key(id, highest)).await?.is_none() {
            return Ok(());
        }
        let Some(entry) = self.entry(id).await? else {
            return Ok(());
        };
        // The real key is unknown, so part 0 names itself as the owner. That key never holds a collection, so
        // the parts count as unused.
        let registration = Registration { id, bound: highest, key: part_key(id, 0) };
        let first = (registration.key.clone(), registration.value().into());
        self.keep_parts(&[first]).await?;
        match entry.registry.write(&entry.key, b"", Reject::exists()).await {
            Err(Error::Rejected { .. }) => Ok(()),
            listed => listed,
        }
    }
}
