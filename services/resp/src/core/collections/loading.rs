//! Assembles and loads collections from the roots and parts in an export.
//!
//! # Invariants
//! 1. One write switches a key from its old value to the complete collection.
//! 2. An exported part never overwrites a part in the table, because a key may still use that part.

use bytes::Bytes;
use ramkeep_client::{Error, Object, Operation, Reject};

use super::reading::{CheckScope, CollectionReading, KeyState};
use super::{TableCollections, unless_denied};
use crate::core::FrontHost;
use crate::data::{CollectionContents, CollectionDamage, CollectionRoot, GatheredParts, salvage};

/// A collection of an export, ready to be loaded.
#[derive(Debug)]
pub struct AssembledCollection {
    key: Bytes,
    contents: CollectionContents,
    /// The damage, if the exported collection is incomplete. A load then stores what is readable.
    pub damage: Option<CollectionDamage>,
    /// The exported root, if some of its parts were taken from the table because the export lacks them. The
    /// load then removes those parts, unless a key uses them.
    borrowed: Option<CollectionRoot>,
}

impl<H: FrontHost> TableCollections<H> {
    /// Puts a root together with its parts. Parts that the export lacks are looked up in the table, because
    /// an export may be split over several loads.
    pub async fn assemble(
        &self,
        key: Bytes,
        root: CollectionRoot,
        mut parts: GatheredParts,
    ) -> Result<AssembledCollection, Error> {
        let whole = |contents, borrowed| AssembledCollection {
            key: key.clone(),
            contents,
            damage: None,
            borrowed,
        };
        if let Some(contents) = parts.contents(&root) {
            return Ok(whole(contents, None));
        }
        let reading = CollectionReading::of(&root, parts.clone());
        unless_denied(self.gather(&root, &reading).await)?;
        if let Some(contents) = reading.parts.take().contents(&root) {
            return Ok(whole(contents, Some(root)));
        }
        let (contents, damage) = salvage(&root, &parts);
        Ok(AssembledCollection { key, contents, damage: Some(damage), borrowed: None })
    }

    /// Stores a non-empty collection. `publish` writes the root value under the key, and returns
    /// whether the write was applied. This function returns the same.
    ///
    /// # Errors
    /// If `publish` or a commit fails. The key then has its old value or the complete collection.
    ///
    /// # Panics
    /// If nothing of the collection is readable.
    pub async fn load(
        &self,
        collection: AssembledCollection,
        publish: impl AsyncFnOnce(&[u8]) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        assert!(!collection.contents.is_empty());
        let key = &collection.key;
        let old = unless_denied(self.table.read(key).await)?.flatten();
        if !self.store(key, collection.contents, publish).await? {
            return Ok(false);
        }
        let replaced = old.and_then(|old| CollectionRoot::read_large(&old.value));
        for root in replaced.iter().chain(&collection.borrowed) {
            self.release(key, root).await;
        }
        Ok(true)
    }

    /// Whether the collection's key in the table already holds the same elements. `found` is the key's
    /// object.
    ///
    /// # Errors
    /// If the read transaction fails.
    pub async fn holds(
        &self,
        collection: &AssembledCollection,
        found: Object,
    ) -> Result<bool, Error> {
        if collection.contents.as_whole_string(self.host.node_bytes()).as_ref()
            == Some(&found.value)
        {
            return Ok(true);
        }
        let reading = CollectionReading::default();
        let state = self.read(&collection.key, found, &reading, CheckScope::Elements);
        let root = match state.await? {
            KeyState::Whole(_, root) => Some(root),
            KeyState::Other(object) => {
                object.and_then(|object| CollectionRoot::read(&object.value))
            }
            KeyState::Damaged(_) => None,
        };
        let contents = root.and_then(|root| reading.parts.take().contents(&root));
        Ok(contents.as_ref() == Some(&collection.contents))
    }

    /// Stores parts whose root the export lacks, because a later load may bring the root. Parts that the
    /// table already has stay as they are.
    ///
    /// # Errors
    /// The first error of any write.
    pub async fn keep_parts(&self, parts: &[(Bytes, Bytes)]) -> Result<(), Error> {
        let write = |at: usize| Operation::Write {
            table: self.table.id,
            key: &parts[at].0,
            value: &parts[at].1,
            reject: Reject::exists(),
        };
        let results = self.table.run_all(parts.len(), write).await;
        let mut errors = results.into_iter().filter_map(Result::err);
        let failed = errors.find(|error| !matches!(error, Error::Rejected { .. }));
        failed.map_or(Ok(()), Err)
    }
}
