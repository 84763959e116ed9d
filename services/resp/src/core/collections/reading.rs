//! Reads a large collection as it was at one instant, while fronts change it.
//!
//! The first pass reads the whole tree. A part that has changed meanwhile lacks the stamp that its parent
//! names. So each further pass takes the newest root, and reads only the changed nodes. For example, the
//! passes may read 10,000 nodes, then 300, then 10, and the last pass finds that all stamps match.
//!
//! If a pass reads at least half as many nodes as the pass before, the writers are too fast. The passes then
//! run as attempts of a transaction. After a conflict, the transaction reserves the key, which briefly holds
//! back the writers.
//!
//! # Invariants
//! 1. If all stamps match, the parts are the whole collection as it was when the root was read. It does not
//!    matter whether the root has changed since (rule `match-collection-stamps`).
//! 2. A missing part or a wrong stamp counts as damage only if the root was the same before and after that
//!    part was read.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use bytes::Bytes;
use ramkeep_client::{Error, Object, Version};

use super::TableCollections;
use crate::core::{FrontHost, HostTransaction};
use crate::data::{CollectionRoot, GatheredParts, part_key};

/// Parts that are read in one round trip.
const READ_BATCH: usize = 256;

/// The result of exporting one key.
#[derive(Debug)]
pub enum ExportedKey {
    /// The parts of the key's collection, followed by the key's own object. Empty if the key was removed
    /// meanwhile.
    Objects(Vec<(Bytes, Object)>),
    Damaged,
}

/// The parts of a collection that a read verifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckScope {
    /// Only the tree.
    Elements,
    /// Also part 0 and the free lists, on which later changes rely.
    AllParts,
}

/// The state of a key at one instant.
#[derive(Clone, Debug)]
pub(super) enum KeyState {
    /// The key is absent, or its value has no parts.
    Other(Option<Object>),
    Whole(Object, CollectionRoot),
    Damaged(CollectionRoot),
}

/// The parts that were read for a key.
#[derive(Debug, Default)]
pub(super) struct CollectionReading {
    /// The id of their collection.
    id: Cell<u64>,
    pub(super) parts: RefCell<GatheredParts>,
    /// The number of parts that the last pass has read.
    fetched: Cell<usize>,
}

impl CollectionReading {
    pub(super) fn of(root: &CollectionRoot, parts: GatheredParts) -> Self {
        Self { id: Cell::new(root.id()), parts: RefCell::new(parts), fetched: Cell::new(0) }
    }
}

fn part_object(value: Bytes, version: Version) -> Object {
    Object { value, version, ttl: None, is_counter: false }
}

impl<H: FrontHost> TableCollections<H> {
    /// The objects of a key as they were at one instant. `seen` is its object, as a scan has found it.
    ///
    /// # Errors
    /// If the transaction fails. It times out if the collection changes faster than it is read.
    pub async fn export(&self, key: &Bytes, seen: Object) -> Result<ExportedKey, Error> {
        let reading = CollectionReading::default();
        let (mut object, root) = match self.read(key, seen, &reading, CheckScope::Elements).await? {
            KeyState::Whole(object, root) => (object, root),
            KeyState::Damaged(_) => return Ok(ExportedKey::Damaged),
            KeyState::Other(object) => {
                let object = object.map(|object| (key.clone(), object));
                return Ok(ExportedKey::Objects(Vec::from_iter(object)));
            }
        };
        let Some(nodes) = reading.parts.borrow_mut().whole(&root) else {
            return Ok(ExportedKey::Damaged);
        };
        let first = part_object(root.registration(key).value().into(), object.version);
        let mut objects = vec![(part_key(root.id(), 0), first)];
        for (number, value, version) in nodes {
            let part = part_object(value, Version(version));
            objects.push((part_key(root.id(), number), part));
        }
        object.value = root.without_free_parts().value();
        objects.push((key.clone(), object));
        Ok(ExportedKey::Objects(objects))
    }

    /// Finds the state of a key, and leaves the parts of its collection in `reading`.
    pub(super) async fn read(
        &self,
        key: &Bytes,
        seen: Object,
        reading: &CollectionReading,
        scope: CheckScope,
    ) -> Result<KeyState, Error> {
        let mut object = Some(seen);
        let mut fetched_before = usize::MAX;
        loop {
            let state = self.pass(key, object, reading, scope).await?;
            let is_damaged = matches!(state, KeyState::Damaged(_));
            planted::hook!(DAMAGE_UNCHECKED => return Ok(state));
            if !is_damaged {
                return Ok(state);
            }
            if reading.fetched.get() >= fetched_before / 2 {
                return self.read_in_transaction(key, reading, scope).await;
            }
            fetched_before = reading.fetched.get();
            let mut transaction = self.host.transaction();
            object = transaction.read(&self.table.handle, key).await?;
        }
    }

    async fn read_in_transaction(
        &self,
        key: &Bytes,
        reading: &CollectionReading,
        scope: CheckScope,
    ) -> Result<KeyState, Error> {
        let settled = RefCell::new(None::<KeyState>);
        let body = async |transaction: &mut H::Transaction| {
            // Read the key even if an earlier attempt has found the state. The validation of this read is
            // what releases the transaction's reservation of the key.
            let object = transaction.read(&self.table.handle, key).await?;
            if let Some(state) = settled.borrow().clone() {
                return Ok(state);
            }
            let state = self.pass(key, object, reading, scope).await?;
            match state {
                KeyState::Damaged(_) => transaction.check_every_read(),
                _ => *settled.borrow_mut() = Some(state.clone()),
            }
            Ok::<_, Error>(state)
        };
        let checked = self.host.transact(None, body).await;
        checked.or_else(|error| settled.take().ok_or(error))
    }

    /// One pass: reads the nodes of this root that `reading` lacks. The result `Damaged` is not final,
    /// because a concurrent change also looks like damage.
    async fn pass(
        &self,
        key: &Bytes,
        object: Option<Object>,
        reading: &CollectionReading,
        scope: CheckScope,
    ) -> Result<KeyState, Error> {
        let value = object.as_ref().map(|object| &object.value);
        let (object, root) = match (value.and_then(CollectionRoot::read_large), object) {
            (Some(root), Some(object)) => (object, root),
            (_, object) => return Ok(KeyState::Other(object)),
        };
        let is_valid = self.gather(&root, reading).await?
            && (scope == CheckScope::Elements || self.audit(key, &root, reading).await?);
        Ok(if is_valid { KeyState::Whole(object, root) } else { KeyState::Damaged(root) })
    }

    /// Reads each missing node of a root once. Returns whether the tree is then complete.
    pub(super) async fn gather(
        &self,
        root: &CollectionRoot,
        reading: &CollectionReading,
    ) -> Result<bool, Error> {
        // If the key now holds another collection, drop the parts read so far. The new collection uses the
        // same part numbers for other nodes.
        if reading.id.replace(root.id()) != root.id() {
            reading.parts.take();
        }
        let mut requested = BTreeSet::new();
        let mut wanted = Vec::new();
        loop {
            let lacking = reading.parts.borrow_mut().lacking(root);
            let is_whole = lacking.is_empty();
            wanted.extend(lacking);
            wanted.retain(|number| requested.insert(*number));
            if is_whole || wanted.is_empty() {
                reading.fetched.set(requested.len());
                return Ok(is_whole);
            }
            self.fetch(wanted.iter().copied(), reading).await?;
            let parts = reading.parts.borrow();
            let below = wanted.iter().flat_map(|number| parts.missing_children(*number));
            wanted = below.collect();
        }
    }

    /// Reads parts, whatever their stamps.
    pub(super) async fn fetch(
        &self,
        mut numbers: impl Iterator<Item = u32>,
        reading: &CollectionReading,
    ) -> Result<(), Error> {
        loop {
            let some = Vec::from_iter(numbers.by_ref().take(READ_BATCH));
            if some.is_empty() {
                return Ok(());
            }
            let keys =
                Vec::from_iter(some.iter().map(|number| part_key(reading.id.get(), *number)));
            let objects = self.table.multi_read(&keys).await?;
            let mut parts = reading.parts.borrow_mut();
            for (number, object) in some.into_iter().zip(objects) {
                // Copy the value, so that it does not pin a larger buffer.
                let copied = |part: Object| (Bytes::copy_from_slice(&part.value), part.version.0);
                parts.add(number, object.map(copied));
            }
        }
    }

    /// Verifies part 0 and the free lists of a complete collection.
    async fn audit(
        &self,
        key: &Bytes,
        root: &CollectionRoot,
        reading: &CollectionReading,
    ) -> Result<bool, Error> {
        let Some(mut free) = reading.parts.borrow_mut().free_numbers(root) else {
            return Ok(false);
        };
        while let Some(number) = free.next_part() {
            let part = self.table.read(&part_key(root.id(), number)).await?;
            if !part.is_some_and(|part| free.take_part(part.value)) {
                return Ok(false);
            }
        }
        let found = self.registration(root.id()).await?;
        Ok(found.is_some_and(|found| found.key == key && found.bound >= root.highest_part()))
    }
}
