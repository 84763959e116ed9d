//! Finds the kept tables that must spread for the sake of memory, while there is still room to move them.
//!
//! The *large* kept tables of a master may take a quarter of what other tables leave free. The other
//! three quarters take the writes that arrive while they spread, and the parts that come from other masters.
//! Small tables have no such limit, because moving them whole keeps the masters even.

use ramkeep_wire::TableId;
use ramkeep_wire::placement::SpreadCause;

use super::gathering::home_of;
use super::kept::KeptTables;
use crate::core::moves::by_bytes::MasterFill;
use crate::state::State;

/// Tables may take `1 / FREE_DIVISOR` of what the other tables leave free of their master.
const FREE_DIVISOR: u64 = 4;
/// A table is large above `1 / CAPACITY_DIVISOR` of its master's capacity.
const CAPACITY_DIVISOR: u64 = 64;
/// A table may take `1 / FRAMES_DIVISOR` of the smallest backup. Among three servers, each backup of its
/// master holds all of it, and a move needs frames for another copy.
const FRAMES_DIVISOR: u64 = 8;
/// Memory is *tight* if less than `1 / TIGHT_DIVISOR` of it is free.
const TIGHT_DIVISOR: u64 = 3;

/// Whether a master would soon refuse the moves that spread a table.
pub(super) fn is_tight(room: u64, capacity: u64) -> bool {
    room < capacity / TIGHT_DIVISOR
}

/// What the rules of size look at. Sizes that are not known yet count as nothing, so a stream of new
/// tables cannot hold the rules up.
pub(super) struct SizeRules<'a> {
    pub(super) kept: &'a KeptTables,
    pub(super) state: &'a State,
    pub(super) fills: &'a [MasterFill],
    /// The bytes of the smallest backup's frames.
    pub(super) backup_bytes: Option<u64>,
}

impl SizeRules<'_> {
    /// Kept tables that must spread, and why.
    pub(super) fn tables_to_spread(&self) -> Option<(Vec<TableId>, SpreadCause)> {
        let of_groups = self.kept.groups_to_gather().filter_map(|group| self.outgrown_of(group));
        let too_large =
            of_groups.chain(self.fills.iter().flat_map(|master| self.outgrown_on(master)));
        let by_cause = [
            (self.large_caches(), SpreadCause::Eviction),
            (too_large.collect(), SpreadCause::Size),
            (self.last_in_tight_memory(), SpreadCause::Memory),
        ];
        by_cause.into_iter().find(|(tables, _)| !tables.is_empty())
    }

    /// A master's capacity with its kept tables, which its fill leaves out.
    fn capacity(&self, master: &MasterFill) -> u64 {
        master.capacity().saturating_add(self.kept.total_on(master.server))
    }

    /// The live bytes that tables may have, if they have `bytes` on their master.
    fn limit(&self, master: &MasterFill, bytes: u64) -> u64 {
        let free = master.stats.room.saturating_add(bytes);
        (free / FREE_DIVISOR).max(self.capacity(master) / CAPACITY_DIVISOR)
    }

    /// The largest table of a group that does not fit its home.
    fn outgrown_of(&self, group: &[TableId]) -> Option<TableId> {
        let bytes = |tables: &[TableId]| {
            let each = self.fills.iter().map(|master| self.kept.bytes_on(master.server, tables));
            each.fold(0, u64::saturating_add)
        };
        let largest = group.iter().copied().max_by_key(|table| bytes(&[*table]))?;
        let home = home_of(self.kept, group, self.fills)?;
        let limit = self.limit(home, self.kept.bytes_on(home.server, group));
        (self.fills.len() > 1 && bytes(group) > limit).then_some(largest)
    }

    /// The largest tables of a master whose large tables exceed their limit. The rest keeps within half
    /// of it, so that tables which grow side by side share their moves.
    fn outgrown_on(&self, master: &MasterFill) -> Vec<TableId> {
        let of_frames = self.backup_bytes.map_or(u64::MAX, |bytes| bytes / FRAMES_DIVISOR);
        let small = of_frames.min(self.capacity(master) / CAPACITY_DIVISOR);
        let mut large =
            Vec::from_iter(self.kept.sizes_on(master.server).filter(|(bytes, table)| {
                *bytes > small && self.kept.is_alone_on(master.server, *table)
            }));
        large.sort_unstable();
        let all = large.iter().map(|(bytes, _)| *bytes).fold(0, u64::saturating_add);
        let limit = self.limit(master, all).min(of_frames);
        let mut room = if all > limit { limit / 2 } else { all };
        large.retain(|(bytes, _)| {
            let stays = *bytes <= room;
            room = room.saturating_sub(*bytes);
            !stays
        });
        large.into_iter().map(|(_, table)| table).collect()
    }

    /// The kept tables that evict, and that no quota keeps small. A master evicts without waiting for a
    /// move, so such a table must not begin to spread only when it is large.
    fn large_caches(&self) -> Vec<TableId> {
        let access = self.state.access();
        let is_large = |&table: &TableId| {
            let home = self.fills.iter().find(|master| self.kept.is_on(master.server, table));
            home.is_some_and(|home| {
                let limit = self.limit(home, self.kept.bytes_on(home.server, &[table]));
                access.quota(table).is_none_or(|quota| quota > limit)
            })
        };
        let unmarked =
            access.evicting_tables().filter(|table| !self.state.has_together_mark(*table));
        unmarked.filter(is_large).collect()
    }

    /// The kept tables of a cluster whose memory gets tight, where they are cheap to move. One that began
    /// to grow later could use only its own master.
    fn last_in_tight_memory(&self) -> Vec<TableId> {
        // While one of k + 1 servers is away, the others are only full until it returns.
        let is_complete = self.fills.len() > usize::from(self.state.replicas());
        let mut masters = self.fills.iter();
        if !is_complete || !masters.all(|master| is_tight(master.stats.room, self.capacity(master)))
        {
            return Vec::new();
        }
        let is_cheap = |master: &&MasterFill| {
            self.kept.rest_of(master.server).is_some()
                && self.kept.total_on(master.server) <= master.stats.room / FREE_DIVISOR
        };
        let tables =
            self.fills.iter().filter(is_cheap).flat_map(|master| self.kept.on(master.server));
        tables.filter(|table| !self.state.has_together_mark(*table)).collect()
    }
}
