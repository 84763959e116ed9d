//! Reassembles large Redis collections from the rows of an export.
//!
//! A large collection is several objects: a *root* under its key, and numbered *parts* under its id.
//! A scan prints them in any order and reads them at different times, so they may not fit together.
//! Such a collection is *torn*. Say that the root of `cart` names parts 1 and 2 of id 7:
//!
//! ```text
//!  row               spool        cart
//!  part 1 of 7       7: 1
//!  root of cart      7: 1         waiting
//!  part 2 of 7       7: 1 2       waiting
//!  end of the input  7: 1 2       ready: assembled, checked and stored
//! ```
//!
//! `export` prints the parts before their root, which is then ready at once.
//!
//! # Invariants
//! 1. A collection is ready when its key's row and all parts that it names have come, in any order.
//! 2. One that is still torn at the end of the input is stored only with `--salvage`.
//! 3. Of the rows with one key, the last one stays.

use std::collections::{BTreeMap, HashSet};

use futures_util::future::join_all;
use ramkeep_command_runtime::Failure;
use ramkeep_command_runtime::connect::operation_failed;
use ramkeep_command_runtime::output::escaped;
use ramkeep_resp::core::collections::AssembledCollection;
use ramkeep_resp::data::{CollectionDamage, CollectionRoot, GatheredParts, part_key, part_of};
use ramkeep_wire::plural;

use super::chunks::CHUNK_BYTES;
use super::row::Row;
use super::spool::{PartSpool, spool_failed};
use crate::Observer;
use crate::collections::{Collections, damage_text};

/// Maximum number of collections that are stored concurrently.
const MAX_CONCURRENT_COLLECTIONS: usize = 32;

/// Rows of parts, and the bytes of their keys and values.
#[derive(Clone, Copy, Default)]
pub(super) struct PartRows {
    pub(super) rows: usize,
    pub(super) bytes: usize,
}

/// A collection that is to be stored.
pub(super) struct ReadyCollection {
    /// The row of the collection's key.
    pub(super) row: Row,
    pub(super) collection: AssembledCollection,
    pub(super) parts: PartRows,
}

/// A root with the parts received for it.
struct ReadyRoot {
    row: Row,
    root: CollectionRoot,
    parts: GatheredParts,
    counted: PartRows,
}

/// Puts large collections together from the rows of an export.
pub(super) struct CollectionRows<'a> {
    pub(super) collections: &'a Collections,
    table: &'a str,
    salvages: bool,
    observer: &'a dyn Observer,
    spool: PartSpool,
    /// Counts of the rows that no collection has claimed yet, by collection id.
    unclaimed: BTreeMap<u64, PartRows>,
    /// The ids of all roots.
    owned: HashSet<u64>,
    ready: Vec<ReadyRoot>,
    /// The roots that lack parts, by their keys.
    waiting: BTreeMap<Vec<u8>, (Row, CollectionRoot)>,
    /// Number of torn collections that were skipped.
    pub(super) torn: usize,
    /// Number of rows that were skipped because they have expired, with the parts of their collections.
    pub(super) expired: usize,
    /// The ids of the roots among them.
    expired_ids: HashSet<u64>,
}

impl<'a> CollectionRows<'a> {
    pub(super) fn new(
        collections: &'a Collections,
        table: &'a str,
        salvages: bool,
        observer: &'a dyn Observer,
    ) -> Self {
        Self {
            collections,
            table,
            salvages,
            observer,
            spool: PartSpool::new(),
            unclaimed: BTreeMap::new(),
            owned: HashSet::new(),
            ready: Vec::new(),
            waiting: BTreeMap::new(),
            torn: 0,
            expired: 0,
            expired_ids: HashSet::new(),
        }
    }

    /// Whether a collection with this key is ready. It must be stored before a later row of the key.
    pub(super) fn is_ready(&self, key: &[u8]) -> bool {
        self.ready.iter().any(|root| root.row.key == key)
    }

    /// Whether the ready collections fill a batch.
    pub(super) fn is_full(&self) -> bool {
        let bytes: usize = self.ready.iter().map(|root| root.counted.bytes).sum();
        self.ready.len() >= MAX_CONCURRENT_COLLECTIONS || bytes >= CHUNK_BYTES
    }

    /// Takes the row and returns true if it belongs to a large collection. The caller stores other
    /// rows.
    pub(super) fn take(&mut self, row: &Row) -> Result<bool, Failure> {
        // Only an export has collections. Another file's row may merely look like a part.
        if row.version.is_none() {
            return Ok(false);
        }
        if let Some((id, number)) = part_of(&row.key) {
            // `export` writes one collection after the other, so the spool stays small.
            if self.unclaimed.is_empty() && self.waiting.is_empty() && !self.spool.has(id) {
                self.spool = PartSpool::new();
            }
            let added = self.spool.add(id, number, &row.value);
            added.map_err(|error| spool_failed(&error))?;
            let unclaimed = self.unclaimed.entry(id).or_default();
            unclaimed.rows += 1;
            unclaimed.bytes += row.size();
            return Ok(true);
        }
        // The last row of a key stays, so an earlier root must not be stored at the end.
        self.waiting.remove(&row.key);
        let Some(root) = row.large_collection() else {
            return Ok(false);
        };
        self.owned.insert(root.id());
        let mut parts = self.parts_of(&root)?;
        if parts.lacking(&root).is_empty() {
            self.make_ready(row.clone(), root, parts);
        } else {
            self.waiting.insert(row.key.clone(), (row.clone(), root));
        }
        Ok(true)
    }

    /// Counts a row that has expired. If it is a root, its parts are not stored either.
    pub(super) fn skip_expired(&mut self, row: &Row) {
        self.expired += 1;
        if let Some(root) = row.large_collection() {
            self.expired += self.unclaimed.remove(&root.id()).unwrap_or_default().rows;
            self.expired_ids.insert(root.id());
        }
    }

    fn parts_of(&mut self, root: &CollectionRoot) -> Result<GatheredParts, Failure> {
        let spooled = self.spool.parts(root.id());
        let mut parts = GatheredParts::default();
        for (number, value) in spooled.map_err(|error| spool_failed(&error))? {
            if number != 0 {
                parts.add(number, Some((value, 0)));
            }
        }
        Ok(parts)
    }

    fn make_ready(&mut self, row: Row, root: CollectionRoot, parts: GatheredParts) {
        self.ready.push(ReadyRoot {
            counted: self.unclaimed.remove(&root.id()).unwrap_or_default(),
            row,
            root,
            parts,
        });
    }

    /// Marks a batch of waiting collections as ready, after the end of the input. Returns whether
    /// any collection is ready.
    pub(super) fn flush_waiting(&mut self) -> Result<bool, Failure> {
        while !self.is_full()
            && let Some((_, (row, root))) = self.waiting.pop_first()
        {
            let parts = self.parts_of(&root)?;
            self.make_ready(row, root, parts);
        }
        Ok(!self.ready.is_empty())
    }

    /// Takes the ready collections that are to be stored, and warns of the torn ones.
    pub(super) async fn take_ready(&mut self) -> Result<Vec<ReadyCollection>, Failure> {
        let collections = self.collections;
        let table = self.table;
        let assemble = async |ready: ReadyRoot| {
            let key = ready.row.key.clone().into();
            let assembled = collections.assemble(key, ready.root, ready.parts).await;
            Ok::<_, Failure>(ReadyCollection {
                collection: assembled.map_err(|error| operation_failed(table, &error))?,
                row: ready.row,
                parts: ready.counted,
            })
        };
        let mut all = Vec::new();
        for pending in join_all(self.ready.drain(..).map(assemble)).await {
            let pending = pending?;
            let damage = pending.collection.damage.as_ref();
            if damage.is_none_or(|damage| self.accepts_torn(&pending.row, damage)) {
                all.push(pending);
            }
        }
        Ok(all)
    }

    fn accepts_torn(&mut self, row: &Row, damage: &CollectionDamage) -> bool {
        let is_stored = self.salvages && damage.kept > 0;
        let fate = if is_stored { "what is readable is stored" } else { "is not stored" };
        let message = format!(
            "line {}: the collection of key {} is torn, and {fate}: {}",
            row.line,
            escaped(&row.key),
            damage_text(damage)
        );
        self.observer.warn("torn", &message);
        self.torn += usize::from(!self.salvages);
        is_stored
    }

    /// Stores the parts whose key the input lacks. Returns the rows that no collection has counted.
    pub(super) async fn finish(&mut self) -> Result<PartRows, Failure> {
        let mut all = PartRows::default();
        let mut keyless = 0;
        for (id, unclaimed) in std::mem::take(&mut self.unclaimed) {
            if self.expired_ids.contains(&id) {
                self.expired += unclaimed.rows;
                continue;
            }
            all.rows += unclaimed.rows;
            all.bytes += unclaimed.bytes;
            // Its root was in the input, so these parts do not lack their key.
            if self.owned.contains(&id) {
                continue;
            }
            keyless += unclaimed.rows;
            let parts = self.spool.parts(id).map_err(|error| spool_failed(&error))?;
            let keyed = |(number, value)| (part_key(id, number), value);
            let parts = Vec::from_iter(parts.into_iter().map(keyed));
            let kept = self.collections.keep_parts(&parts).await;
            kept.map_err(|error| operation_failed(self.table, &error))?;
        }
        if keyless > 0 {
            let message = format!(
                "{} the input lacks: it is a piece of an export, or the keys were removed",
                plural::count_with(
                    keyless,
                    "row is a part of a collection whose key",
                    "rows are parts of collections whose keys"
                )
            );
            self.observer.warn("parts_without_key", &message);
        }
        Ok(all)
    }

    /// Adds the number of unstored collections to the failure of a load.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        match self.waiting.len() + self.ready.len() + self.torn {
            0 => failure,
            count => failure.because(format_args!("but {count} of the collections are not stored")),
        }
    }
}
