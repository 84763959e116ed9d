//! Finds the kept tables that must spread because of memory, while there is still room to move them. `load.rs`
//! finds those that must spread because of load. A kept table spreads in four cases:
//!
//! ```text
//!  large_caches            It evicts, and its quota would let it outgrow one master.
//!  too_large               It is too large for an average master, alone or with the other large kept tables.
//!  filling_their_masters   Writes are about to fill the master on which it lies.
//!  last_in_tight_memory    Memory is tight on every master, so a later spread might find no room.
//! ```
//!
//! *Large* kept tables may take a quarter of the memory that the other tables leave free. Say that three masters
//! have 1,024 MiB each, and spread tables take 672 MiB in all. That leaves 800 MiB per master, so a kept table
//! spreads above 200 MiB. Small tables have no such limit, because moving them whole keeps the masters even.
//!
//! # Invariants
//! 1. A spread is never undone. So the decision does not depend on temporary facts: on which master a table lies,
//!    or which masters are absent. The exception is a master that writes are about to fill.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::placement::SpreadCause;
use ramkeep_wire::{ServerId, TableId};

use super::{Growth, Layout, PlanDraft, PlannedTable};
use crate::core::moves::thresholds::{
    KEPT_FRAMES_DIVISOR, KEPT_LIMIT_DIVISOR, LARGE_TABLE_DIVISOR,
};

/// One kept table, or all tables that are kept together. The limits apply to a group's total.
#[derive(Clone, Copy, Debug)]
struct KeptGroup {
    bytes: u64,
    /// The group's largest table. Only this table spreads if the group exceeds a limit.
    largest: TableId,
    owner: ServerId,
    growth: Growth,
}

/// The limits of kept tables, computed as if all absent masters were present.
#[derive(Debug)]
struct SizeLimits {
    masters: u64,
    /// The bytes of the whole cluster that no table takes.
    free: u64,
    /// The bytes up to which a table is small.
    small: u64,
    /// The bytes of large kept tables that the backups' frames allow on one master.
    of_frames: u64,
}

impl SizeLimits {
    fn of(layout: &Layout<'_>) -> Self {
        let present = &layout.fills.masters;
        let mut absent = &layout.fills.absent[..];
        planted::hook!(SPREAD_WHILE_AWAY => absent = &[]);
        let masters = (present.len() + absent.len()).max(1) as u64;
        let capacity = sum(present.iter().map(|it| it.capacity).chain(absent.iter().copied()));
        let taken = sum(layout.tables.iter().map(PlannedTable::bytes));
        let of_frames = layout.backup_bytes.map_or(u64::MAX, |bytes| bytes / KEPT_FRAMES_DIVISOR);
        let small = of_frames.min(capacity / masters / LARGE_TABLE_DIVISOR);
        Self { masters, free: capacity.saturating_sub(taken), small, of_frames }
    }

    /// The bytes that large kept tables may take on one master, if they take `bytes` in the whole cluster.
    fn on_each_master(&self, bytes: u64) -> u64 {
        let free = self.free.saturating_add(bytes) / self.masters;
        (free / KEPT_LIMIT_DIVISOR).min(self.of_frames).max(self.small)
    }
}

fn sum(bytes: impl Iterator<Item = u64>) -> u64 {
    bytes.fold(0, u64::saturating_add)
}

/// The kept tables that must spread, and why. A plan has only one cause, so tables with another cause wait
/// for a later plan.
pub(super) fn tables_to_spread(
    layout: &Layout<'_>,
    draft: &PlanDraft,
) -> Option<(Vec<TableId>, SpreadCause)> {
    let limits = SizeLimits::of(layout);
    let mut groups = Vec::from_iter(layout.kept_groups().iter().filter_map(|tables| {
        let largest = tables.iter().max_by_key(|table| table.bytes())?;
        Some(KeptGroup {
            bytes: sum(tables.iter().map(|table| table.bytes())),
            largest: largest.id,
            owner: largest.tablets[0].owner,
            growth: tables.iter().map(|table| layout.growth(table)).max()?,
        })
    }));
    groups.sort_by_key(|group| Reverse(group.bytes));

    let large = groups.partition_point(|group| group.bytes > limits.small);
    let mut for_size = too_large(&groups[..large], &limits);
    for_size.extend(filling_their_masters(layout, draft, &groups, &limits));
    let by_cause = [
        (large_caches(layout, &limits), SpreadCause::Eviction),
        (Vec::from_iter(for_size), SpreadCause::Size),
        (last_in_tight_memory(layout), SpreadCause::Memory),
    ];
    by_cause.into_iter().find(|(tables, _)| !tables.is_empty())
}

/// Chooses from the `large` groups, which are sorted with the largest first, until the remaining groups fit.
/// They fit if neither the largest of them nor their mean per master exceeds the limit.
fn too_large(large: &[KeptGroup], limits: &SizeLimits) -> BTreeSet<TableId> {
    let mut kept = sum(large.iter().map(|group| group.bytes));
    let exceeding = large.iter().take_while(|group| {
        let limit = limits.on_each_master(kept);
        let exceeds = group.bytes > limit || kept / limits.masters > limit;
        kept = kept.saturating_sub(group.bytes);
        exceeds
    });
    exceeding.map(|group| group.largest).collect()
}

/// The large tables whose master could run out of memory before balancing moves whole tables away. A table
/// also counts as large here if it is large only for its own small master. `all` has the largest group first.
fn filling_their_masters(
    layout: &Layout<'_>,
    draft: &PlanDraft,
    all: &[KeptGroup],
    limits: &SizeLimits,
) -> Vec<TableId> {
    let is_large = |group: &&KeptGroup| {
        let owner = layout.index_of(group.owner).map(|at| &layout.fills.masters[at]);
        owner.is_some_and(|it| group.bytes > limits.small.min(it.capacity / LARGE_TABLE_DIVISOR))
    };
    let mut by_owner = BTreeMap::<_, Vec<_>>::new();
    all.iter()
        .filter(is_large)
        .for_each(|group| by_owner.entry(group.owner).or_default().push(group));
    let growing = layout.tables.iter().filter(|table| layout.growth(table) > Growth::None);
    let filling = BTreeSet::from_iter(growing.flat_map(|table| table.size.parts.keys()));
    let mut tables = Vec::new();
    for master in layout.fills.masters.iter().filter(|master| filling.contains(&master.server)) {
        let Some(groups) = by_owner.get(&master.server) else { continue };
        let fast = || groups.iter().filter(|group| group.growth == Growth::Fast);
        let bytes = sum(fast().map(|group| group.bytes));
        // Fast-growing tables spread when they take a quarter of what the master's other data leaves free.
        // With slow growth, the largest table spreads only if the master has no move budget left, and no
        // planned move takes data from it.
        if bytes > limits.of_frames.min(master.free.saturating_add(bytes) / KEPT_LIMIT_DIVISOR) {
            tables.extend(fast().map(|group| group.largest));
        } else if layout.is_fresh
            && master.move_budget() == 0
            && !draft.has_source(master.server, layout.last_goal)
        {
            tables.push(groups[0].largest);
        }
    }
    tables
}

/// The kept tables that evict, and whose quota is absent or too large for one master. A master that runs out
/// of memory evicts keys without waiting for a move. So such a table must spread before it is large.
fn large_caches(layout: &Layout<'_>, limits: &SizeLimits) -> Vec<TableId> {
    let is_large =
        |table: &&PlannedTable<'_>| table.cache_limit > Some(limits.on_each_master(table.bytes()));
    unmarked(layout).filter(is_large).map(|table| table.id).collect()
}

/// All kept tables, if every master's memory is tight and the tables are small enough to move. This is their
/// last chance to spread: a table that began to grow later could use only its own master's memory.
fn last_in_tight_memory(layout: &Layout<'_>) -> Vec<TableId> {
    let masters = &layout.fills.masters;
    let is_tight = masters.iter().all(|it| it.is_tight()) && layout.fills.is_whole_cluster_tight();
    let is_cheap = || {
        let free = sum(masters.iter().map(|master| master.free));
        unmarked(layout).all(|table| table.size.bytes.is_some())
            && sum(unmarked(layout).map(PlannedTable::bytes)) <= free / KEPT_LIMIT_DIVISOR
    };
    if masters.len() > 1 && layout.is_fresh && is_tight && is_cheap() {
        unmarked(layout).map(|table| table.id).collect()
    } else {
        Vec::new()
    }
}

/// The kept tables, except those that an operator has marked with `table together`.
fn unmarked<'a>(layout: &'a Layout<'a>) -> impl Iterator<Item = &'a PlannedTable<'a>> {
    layout.tables.iter().filter(|table| table.is_kept() && !table.has_together_mark)
}
