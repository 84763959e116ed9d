//! The features that learn of each change of the index. `state/changes.rs` describes the seam.

use ramkeep_wire::{KeyHash, TableId};

use super::Writer;
use crate::index::Reference;
use crate::state::{
    ChangeObserver, ChangeSource, Entries, KeyChange, OldObject, Owned, WrittenObject,
};

/// Reports that the index had `old` for a key, and has `new`. [`KeyChange`] explains the arguments.
#[inline(always)]
pub(super) fn notify(
    writer: &mut Writer,
    table: TableId,
    hash: KeyHash,
    served: Option<Owned<'_>>,
    source: ChangeSource,
    old: Option<OldObject>,
    new: Option<WrittenObject<'_>>,
) {
    let change = KeyChange { table, hash, served, source, old, new, memory: writer.log.memory() };
    writer.moves.key_changed(&change);
    writer.small_tables.key_changed(&change);
    writer.quotas.key_changed(&change);
    writer.evictor.key_changed(&change);
    writer.redis_garbage.key_changed(&change);
    writer.waits.key_changed(&change);
    if table.is_shadow() || writer.indexes.covers(table) {
        notify_of_values(writer, table, old.map(|old| old.reference), new.map(|new| new.reference));
    }
}

/// Locks and sorted indexes need the whole objects, which are read only for their tables.
#[inline(never)]
fn notify_of_values(
    writer: &mut Writer,
    table: TableId,
    old: Option<Reference>,
    new: Option<Reference>,
) {
    let guard = writer.log.memory().pin();
    let entries = Entries::new(&writer.hasher, writer.log.memory(), &guard);
    let old = old.and_then(|old| entries.object(old));
    let new = new.and_then(|new| entries.object(new));
    if !table.is_shadow() {
        writer.charged += writer.indexes.changed(table, old.as_ref(), new.as_ref());
        return;
    }
    let records = &mut writer.transactions.records;
    let quotas = &mut writer.quotas;
    old.iter().for_each(|old| records.removed(old, quotas));
    new.iter().for_each(|new| records.added(new, quotas));
}
