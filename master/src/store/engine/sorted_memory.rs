//! Divides memory between sorted indexes and data, by the rules in `state/sorted/memory.rs`.

use ramkeep_memory::Guard;
use ramkeep_wire::TableId;

use super::Writer;
use crate::index::Reference;
use crate::state::{
    BuildState, Owned, RebuildCondition, RefusedOp, SortedIndexes, build_headroom,
    cost_of_sort_keys,
};

/// Evicts indexes until `data` bytes fit in the log, and `more` bytes too if possible. Evicts
/// nothing if the data would not fit anyway.
#[inline]
pub(crate) fn make_room(writer: &mut Writer, data: u64, more: u64) {
    planted::hook!(INDEXES_BEFORE_DATA => return);
    if writer.indexes.bytes > 0 {
        evict_indexes_for(writer, data, more);
    }
}

#[inline(never)]
fn evict_indexes_for(writer: &mut Writer, data: u64, more: u64) {
    while writer.room(data) < data + more
        && writer.room_for_data(data) >= data
        && let Some((table, at)) = writer.indexes.largest(|_, index| index.set.bytes() > 0)
    {
        evict_index(writer, table, at);
    }
}

/// Empties an index, which then waits for memory.
pub(crate) fn evict_index(writer: &mut Writer, table: TableId, at: usize) {
    let set = std::mem::take(&mut writer.indexes.at(table, at).set);
    writer.indexes.discard(set);
    let awaited = RebuildCondition {
        room: writer.room(0) + build_headroom(writer.account()),
        table_bytes: writer.quotas().used(table).div_ceil(2),
    };
    let index = writer.indexes.at(table, at);
    index.state = BuildState::NoRoom(awaited);
    let name = &index.name;
    tracing::warn!(%table, name, "no memory for an index: add a server, or drop the index");
}

/// Refuses a client's value whose sort keys do not fit. It replaces the object at `old`.
#[inline(never)]
pub(crate) fn admit_value(
    writer: &mut Writer,
    guard: &Guard,
    owned: Owned<'_>,
    old: Option<Reference>,
    value: &[u8],
) -> Result<(), RefusedOp> {
    let room = writer.room(0);
    if room >= SortedIndexes::max_cost(owned.key()) {
        return Ok(());
    }
    let sort_keys = |value| writer.indexes.sort_keys(owned.table(), owned.key(), value);
    let old = old.and_then(|old| writer.entries(guard).object(old));
    let old = old.map(|old| sort_keys(old.value)).unwrap_or_default();
    let new = sort_keys(value);
    writer.charge(old.parsed + new.parsed);
    if cost_of_sort_keys(&new) <= room + cost_of_sort_keys(&old) {
        Ok(())
    } else {
        Err(writer.no_memory())
    }
}
