//! Moves of tablets, servers that drain, and whether the leader balances.
//!
//! A move (a migration) takes three decisions, and only the second changes the tablet map:
//!
//! ```text
//! BeginMove ──> Copying ──EndMove──> Committed or Aborted ──CloseMove──> closed
//!
//! the commit of hashes 40..=59, from server 1 to server 2:
//! before  |                 0..=99 on 1                 |
//! after   | 0..=39 on 1 | 40..=59 on 2 |  60..=99 on 1  |
//! ```
//!
//! # Invariants
//! 1. The map names a move's source until the commit, which is the only change of the map.
//! 2. A server is in one open move at most. A move is open until both masters have confirmed its end.
//! 3. A move that is copying has all its ranges served by its source: any crash, and a drop of one of
//!    its tables, aborts it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use ramkeep_wire::coordinator::{MappedTable, Refused, Tablet, TabletState};
use ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
use ramkeep_wire::moves::{Balancing, MAX_MOVED_RANGES, Move, MoveReport, MoveStage};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{LogPosition, MoveId, ServerId, TableId, plural};
use serde::{Deserialize, Serialize};

use super::earlier::DoubtedMoves;
use super::{Changed, SKIPPED_IDS, Servers, Tables, grant, invalid};
use crate::limits::{CLOSED_MOVES_KEPT, MAX_OPEN_MOVES, RESERVED_TABLETS};

/// The suffix of the refusal of a move that would create too many tablets.
pub(crate) const MOVE_WHOLE: &str = "move whole ones";

/// The replicated state of moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moves {
    last: MoveId,
    pub(super) open: BTreeMap<MoveId, MoveReport>,
    closed: VecDeque<MoveReport>,
    /// The draining servers. All are live.
    draining: BTreeSet<ServerId>,
    /// `None` until an operator or the leader has set it.
    balancing: Option<Balancing>,
    /// Empty, except in the replay of an earlier release's journal.
    pub(super) doubts: DoubtedMoves,
}

impl Moves {
    /// The open moves, by id.
    pub fn open(&self) -> impl Iterator<Item = &Move> {
        self.open.values().map(|report| &report.what)
    }

    /// The last closed moves, and then the open ones.
    pub fn reports(&self) -> impl Iterator<Item = &MoveReport> {
        self.closed.iter().chain(self.open.values())
    }

    /// The servers that get no tablets and no replicas, and lose those that they have.
    #[must_use]
    pub fn draining(&self) -> &BTreeSet<ServerId> {
        &self.draining
    }

    /// Whether the leader evens out the masters; `None` if that was never set.
    #[must_use]
    pub fn balancing(&self) -> Option<Balancing> {
        self.balancing
    }

    /// Whether the leader evens out the masters at present.
    #[must_use]
    pub fn is_balancing(&self) -> bool {
        matches!(self.balancing, Some(Balancing::Once | Balancing::On))
    }

    /// Aborts the moves that are copying, and that `these` selects.
    pub(super) fn abort(&mut self, why: &str, these: impl Fn(&Move) -> bool) {
        for (id, report) in &mut self.open {
            if report.what.stage == MoveStage::Copying
                && !self.doubts.has(*id)
                && these(&report.what)
            {
                report.what.stage = MoveStage::Aborted;
                report.why = Some(why.to_owned());
            }
        }
    }

    /// Aborts all copying moves, because the recovery needs their memory and frames.
    pub(super) fn server_crashed(&mut self, server: ServerId) {
        self.draining.remove(&server);
        planted::hook!(CRASH_ABORTS_NO_MOVE => return);
        self.abort(&format!("server {server} crashed"), |_| true);
    }

    pub(super) fn check_droppable(&self, table: TableId) -> Result<(), Refused> {
        self.check_undoubted(|open: &Move| open.ranges.iter().any(|range| range.table == table))
    }

    /// Aborts the moves of a table that is to be dropped.
    pub(super) fn drop_table(&mut self, table: TableId) {
        let has_it = |open: &Move| open.ranges.iter().any(|range| range.table == table);
        self.abort("one of its tables was dropped", has_it);
    }

    /// Skips the ids that lost coordinators may have issued.
    pub(super) fn skip_ids(&mut self) {
        self.last.0 += u64::from(SKIPPED_IDS);
    }

    pub(super) fn begin(
        &mut self,
        ranges: &[TabletGrant],
        from: ServerId,
        to: ServerId,
        servers: &Servers,
        tables: &Tables,
    ) -> Result<MoveId, Refused> {
        check_ranges(ranges)?;
        let id = MoveId(self.last.0 + 1);
        let stage = MoveStage::Copying;
        let what = Move { id, ranges: merged(ranges), from, to, stage };
        for other in self.open() {
            // A retry gets the id of the move that it has begun.
            if (Move { id, ..other.clone() }) == what {
                return Ok(other.id);
            }
            if let Some(busy) = [from, to].iter().find(|id| [other.from, other.to].contains(id)) {
                return Err(Refused::Limit(format!("server {busy} is in move {}", other.id)));
            }
        }
        self.check_masters(from, to, servers, tables)?;
        // A dry run of the commit refuses a bad move before any byte is copied.
        tablets_after(&what, LogPosition::ZERO, tables)?;
        self.last = id;
        let begun = MoveReport { what, is_closed: false, bytes: 0, why: None };
        self.open.insert(id, begun);
        Ok(id)
    }

    fn check_masters(
        &self,
        from: ServerId,
        to: ServerId,
        servers: &Servers,
        tables: &Tables,
    ) -> Result<(), Refused> {
        let is_ready =
            |id: &ServerId| servers.live_server(*id).is_ok_and(super::Server::is_ready_master);
        if let Some(unfit) = [from, to].iter().find(|id| !is_ready(id)) {
            Err(invalid(format!("server {unfit} is not a running master")))
        } else if from == to {
            Err(invalid(format!("server {to} has these ranges already")))
        } else if self.draining.contains(&to) {
            Err(invalid(format!("server {to} is being drained")))
        } else if self.doubts.search.is_some() || tables.lost().next().is_some() {
            Err(Refused::Limit("nothing moves while a recovery is under way".into()))
        } else if self.open.len() >= MAX_OPEN_MOVES {
            Err(Refused::Limit(format!("{MAX_OPEN_MOVES} moves at a time")))
        } else {
            Ok(())
        }
    }

    /// Commits a move with the target's takeover and bytes, or aborts it.
    pub(super) fn end(
        &mut self,
        id: MoveId,
        outcome: &Result<(LogPosition, u64), String>,
        tables: &mut Tables,
    ) -> Result<Changed, Refused> {
        self.end_with(id, outcome, tables, tablets_after)
    }

    /// As [`Self::end`], where `commit` gives the tablets of the move's tables, or refuses.
    pub(super) fn end_with(
        &mut self,
        id: MoveId,
        outcome: &Result<(LogPosition, u64), String>,
        tables: &mut Tables,
        commit: impl FnOnce(&Move, LogPosition, &Tables) -> Result<MovedTables, Refused>,
    ) -> Result<Changed, Refused> {
        let what = self.open.get(&id).map(|report| &report.what);
        let what = what.filter(|open| open.stage == MoveStage::Copying).ok_or(Refused::Unknown)?;
        let committed = outcome.clone().and_then(|(takeover, bytes)| {
            let mut counts = takeover;
            planted::hook!(MOVE_WITHOUT_TAKEOVER => counts = LogPosition::ZERO);
            let after = commit(what, counts, tables).map_err(|why| why.to_string())?;
            Ok((takeover, bytes, after))
        });
        match committed {
            Err(why) => self.abort(&why, |open| open.id == id),
            Ok((takeover, bytes, after)) => {
                for (table, tablets) in after {
                    tables.set_tablets(table, tablets);
                }
                self.open.entry(id).and_modify(|report| {
                    report.what.stage = MoveStage::Committed(takeover);
                    report.bytes = bytes;
                });
                return Ok(Changed::Map);
            }
        }
        Ok(Changed::Nothing)
    }

    pub(super) fn close(&mut self, id: MoveId) {
        let Moves { open, closed, .. } = self;
        for (_, ended) in
            open.extract_if(id..=id, |_, report| report.what.stage != MoveStage::Copying)
        {
            closed.push_back(MoveReport { is_closed: true, ..ended });
        }
        closed.drain(..closed.len().saturating_sub(CLOSED_MOVES_KEPT));
    }

    pub(super) fn set_draining(
        &mut self,
        server: ServerId,
        drains: bool,
        replicas: u8,
        servers: &Servers,
        probation: &BTreeSet<ServerId>,
    ) -> Result<Changed, Refused> {
        let unknown = |_| invalid(format!("server {server} is not a living server"));
        servers.live_server(server).map_err(unknown)?;
        if drains == self.draining.contains(&server) {
            return Ok(Changed::Nothing);
        }
        if drains {
            self.check_enough_stay(server, replicas, servers, probation)?;
            self.draining.insert(server);
            self.abort(&format!("server {server} is being drained"), |open| open.to == server);
        } else {
            self.draining.remove(&server);
        }
        Ok(Changed::List)
    }

    /// Checks that a master stays without `server`, and k other backups for each master that stays.
    fn check_enough_stay(
        &self,
        server: ServerId,
        replicas: u8,
        servers: &Servers,
        probation: &BTreeSet<ServerId>,
    ) -> Result<(), Refused> {
        let stays = |id| id != server && !self.draining.contains(&id) && !probation.contains(&id);
        let staying = servers.iter().filter(|(id, server)| stays(*id) && !server.is_crashed());
        let roles = Vec::from_iter(staying.map(|(_, server)| server.roles));
        if !roles.iter().any(|role| role.master) {
            return Err(invalid("no other master would be left: add a server first"));
        }
        let backups = roles.iter().filter(|role| role.backup).count();
        // A master cannot be its own backup.
        let others = backups - usize::from(roles.iter().any(|role| role.master && role.backup));
        if others < replicas.into() {
            return Err(invalid(format!(
                "a master needs {} with a backup, and {others} would be left: add a server first",
                plural::count(replicas, "other server")
            )));
        }
        Ok(())
    }

    pub(super) fn set_balancing(&mut self, wanted: Balancing) -> Changed {
        let present = self.balancing;
        // `Once` ends in `Off`, so it would switch off balancing that is meant to stay on.
        if present != Some(wanted) && (present, wanted) != (Some(Balancing::On), Balancing::Once) {
            self.balancing = Some(wanted);
            return Changed::List;
        }
        Changed::Nothing
    }

    pub(super) fn balance_by_default(&mut self) -> Changed {
        self.set_balancing(self.balancing.unwrap_or(Balancing::On))
    }

    pub(super) fn balanced(&mut self) -> Changed {
        match self.balancing {
            Some(Balancing::Once) => self.set_balancing(Balancing::Off),
            _ => Changed::Nothing,
        }
    }

    pub(super) fn check_invariants(&self, tables: &Tables) {
        let mut masters = BTreeSet::new();
        for open in self.open() {
            assert!(masters.insert(open.from), "the source of {open:?} is in two moves");
            assert!(masters.insert(open.to), "the target of {open:?} is in two moves");
            if open.stage != MoveStage::Copying || self.doubts(open.from) {
                continue;
            }
            for range in &open.ranges {
                let record = tables.by_id(range.table).expect("the table of a copying move exists");
                let overlaps =
                    |part: &&Tablet| part.first <= range.last && range.first <= part.last;
                for tablet in record.table.tablets.iter().filter(overlaps) {
                    assert_eq!(tablet.owner, open.from, "{open:?} copies another master's tablet");
                    assert_eq!(tablet.state, TabletState::Normal, "{open:?} copies {tablet:?}");
                }
            }
        }
    }
}

/// The tables of a move, each with all its tablets.
pub(super) type MovedTables = Vec<(TableId, Vec<Tablet>)>;

/// The tablets of a move's tables after its commit.
fn tablets_after(
    what: &Move,
    takeover: LogPosition,
    tables: &Tables,
) -> Result<MovedTables, Refused> {
    let mut after = Vec::new();
    let mut spare = tables.spare_tablets().saturating_sub(RESERVED_TABLETS);
    for ranges in what.ranges.chunk_by(|range, other| range.table == other.table) {
        let record = tables.by_id(ranges[0].table).ok_or(Refused::NoSuchTable)?;
        let name = &record.table.name;
        if !record.is_normal() {
            return Err(Refused::Limit(format!("table {name} is not served in full yet")));
        }
        check_source(what.from, ranges, &record.table)?;
        let before = &record.table.tablets;
        let tablets = with_owner(before, ranges, what.to, takeover, TabletState::Normal);
        let added = tablets.len().saturating_sub(before.len());
        if added > spare || (added > 0 && tablets.len() > MAX_TABLETS_PER_TABLE) {
            return Err(Refused::Limit(format!("tablets of table {name}; {MOVE_WHOLE}")));
        }
        spare -= added;
        after.push((record.table.table, tablets));
    }
    Ok(after)
}

/// The positions of the tablets that overlap a range.
fn overlapping(tablets: &[Tablet], range: &TabletGrant) -> Range<usize> {
    let start = tablets.partition_point(|tablet| tablet.last < range.first);
    start..tablets.partition_point(|tablet| tablet.first <= range.last)
}

/// Checks that `source` owns all these ranges of a table.
pub(super) fn check_source(
    source: ServerId,
    ranges: &[TabletGrant],
    table: &MappedTable,
) -> Result<(), Refused> {
    let mut moved =
        ranges.iter().flat_map(|range| &table.tablets[overlapping(&table.tablets, range)]);
    if moved.any(|tablet| tablet.owner != source) {
        return Err(invalid(format!("server {source} lacks a range of table {}", table.name)));
    }
    Ok(())
}

/// Makes each range a tablet of `owner`. What is left of a tablet keeps its owner and its takeover.
pub(super) fn with_owner(
    tablets: &[Tablet],
    ranges: &[TabletGrant],
    owner: ServerId,
    takeover: LogPosition,
    state: TabletState,
) -> Vec<Tablet> {
    let narrowed = |like: Tablet, TabletGrant { first, last, .. }| Tablet { first, last, ..like };
    let mut tablets = tablets.to_vec();
    for range in ranges {
        let positions = overlapping(&tablets, range);
        let old = &tablets[positions.clone()];
        let moved = Tablet { owner, takeover, state, ..old[0] };
        let left = |&tablet: &Tablet| {
            grant(&tablet).without(range).map(move |part| narrowed(tablet, part))
        };
        let mut new = Vec::from_iter(old.iter().flat_map(left).chain([narrowed(moved, *range)]));
        new.sort_unstable_by_key(|tablet| tablet.first);
        tablets.splice(positions, new);
    }
    tablets
}

/// The checks of a move's ranges that need no state.
pub(crate) fn check_ranges(ranges: &[TabletGrant]) -> Result<(), Refused> {
    if ranges.len() > MAX_MOVED_RANGES {
        return Err(Refused::Limit(format!("{MAX_MOVED_RANGES} ranges in a move")));
    }
    if ranges.is_empty() || ranges.iter().any(|range| range.first > range.last) {
        return Err(invalid("a move needs ranges that are not empty"));
    }
    Ok(())
}

/// Sorts ranges, and merges those that touch. One replay gives them one takeover (rule `new-takeover-per-move`).
pub(super) fn merged(ranges: &[TabletGrant]) -> Vec<TabletGrant> {
    let mut merged = ranges.to_vec();
    merged.sort_unstable();
    merged.dedup_by(|next, kept| {
        let touches = next.table == kept.table && next.first.0.saturating_sub(1) <= kept.last.0;
        if touches {
            kept.last = kept.last.max(next.last);
        }
        touches
    });
    merged
}
