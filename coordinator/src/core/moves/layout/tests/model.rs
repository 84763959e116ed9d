//! A model of a cluster, for tests of the planner. A table can have *lumps*, which are many bytes under one key
//! hash, so a range may hold far more bytes than its width suggests.

use ramkeep_wire::coordinator::TabletState;
use ramkeep_wire::limits::MAX_TABLETS;
use ramkeep_wire::{KeyHash, LogPosition};

use super::super::*;
use crate::core::moves::fills::tests::master;
use crate::state::{grant, width};

/// A figure of a table that the masters share out.
type Measure = fn(&ModelTable) -> u64;

/// A move's goal, source and target, and its size rounded to MiB.
type MadeMove = (MoveGoal, u64, u64, u64);

pub(super) const MIB: u64 = 1 << 20;
const SEGMENT_SIZE: u32 = 2 << 20;
pub(super) const ONE_MASTER: Option<Placement> = Some(Placement::OneMaster);

#[derive(Debug)]
pub(super) struct ModelMaster {
    capacity: u64,
    /// Memory that is taken, but belongs to no table.
    pub(super) overhead: u64,
    is_absent: bool,
}

#[derive(Debug, Default)]
pub(super) struct ModelTable {
    pub(super) placement: Option<Placement>,
    pub(super) tablets: Vec<Tablet>,
    /// The bytes that are spread evenly over the hashes.
    pub(super) bytes: u64,
    /// Further bytes, as pairs of a key hash and the bytes under that hash.
    pub(super) lumps: Vec<(u64, u64)>,
    pub(super) rate: u64,
    pub(super) growth: Growth,
    pub(super) cache_limit: Option<u64>,
    pub(super) is_together: bool,
    pub(super) is_served: bool,
}

impl ModelTable {
    fn bytes_in(&self, tablet: &Tablet) -> u64 {
        let lumps =
            self.lumps.iter().filter(|(hash, _)| (tablet.first.0..=tablet.last.0).contains(hash));
        ((u128::from(self.bytes) * width(tablet)) >> 64) as u64 + lumps.map(|it| it.1).sum::<u64>()
    }

    fn size(&self) -> TableSize {
        let mut size = TableSize::default();
        size.follow(&self.tablets);
        for tablet in &self.tablets {
            *size.parts.get_mut(&tablet.owner).unwrap().bytes.get_or_insert(0) +=
                self.bytes_in(tablet);
        }
        size.add_up();
        size.grows_until = Micros((self.growth > Growth::None).into());
        size.grows_fast_until = Micros((self.growth == Growth::Fast).into());
        size
    }

    /// Gives a range to another owner, and merges neighbours.
    fn give(&mut self, range: &TabletGrant, from: ServerId, to: ServerId) {
        let mut tablets = Vec::new();
        for tablet in &self.tablets {
            let first = tablet.first.max(range.first);
            let last = tablet.last.min(range.last);
            if first > last {
                tablets.push(*tablet);
                continue;
            }
            assert_eq!(tablet.owner, from, "the owner of {range:?}");
            tablets.push(Tablet { first, last, owner: to, ..*tablet });
            let rest = grant(tablet).without(range);
            tablets.extend(rest.map(|it| Tablet { first: it.first, last: it.last, ..*tablet }));
        }
        tablets.sort_by_key(|tablet| tablet.first);
        self.tablets = tablets;
    }

    fn merge(&mut self) {
        self.tablets.dedup_by(|next, kept| {
            kept.last = if next.owner == kept.owner { next.last } else { kept.last };
            next.owner == kept.owner
        });
    }
}

/// The ids of masters and tables are their indexes.
#[derive(Debug)]
pub(super) struct ModelCluster {
    pub(super) masters: Vec<ModelMaster>,
    pub(super) tables: Vec<ModelTable>,
    pub(super) backup_bytes: Option<u64>,
    pub(super) max_tablets: usize,
    pub(super) balances: bool,
    pub(super) history: MoveHistory,
}

impl ModelCluster {
    pub(super) fn new(capacities: impl IntoIterator<Item = u64>) -> Self {
        let mut new = Self {
            masters: Vec::new(),
            tables: Vec::new(),
            backup_bytes: None,
            max_tablets: MAX_TABLETS,
            balances: true,
            history: MoveHistory::default(),
        };
        capacities.into_iter().for_each(|capacity| new.join(capacity));
        new
    }

    pub(super) fn join(&mut self, capacity: u64) {
        self.masters.push(ModelMaster { capacity, overhead: 0, is_absent: false });
        self.history = MoveHistory::default();
    }

    /// The master `heir` takes over all tablets of the `crashed` one.
    pub(super) fn crash(&mut self, crashed: usize, heir: usize) {
        self.masters[crashed].is_absent = true;
        self.history = MoveHistory::default();
        let tablets = self.tables.iter_mut().flat_map(|table| &mut table.tablets);
        tablets
            .filter(|it| it.owner.0 == crashed as u64)
            .for_each(|it| it.owner = ServerId(heir as u64));
    }

    /// A crashed master returns empty.
    pub(super) fn restart(&mut self, master: usize) {
        self.masters[master].is_absent = false;
        self.history = MoveHistory::default();
    }

    /// Creates a table, and returns its index. Kept tables go to the masters in turn, and spread tables begin
    /// with equal parts.
    pub(super) fn create(&mut self, placement: Option<Placement>, bytes: u64) -> usize {
        let id = self.tables.len();
        let count = self.masters.len();
        let owners =
            if placement == ONE_MASTER { vec![id % count] } else { Vec::from_iter(0..count) };
        let border = |at: usize| ((at as u128) << 64) / owners.len() as u128;
        let tablet = |(at, owner): (usize, &usize)| Tablet {
            table: TableId(id as u32),
            first: KeyHash(border(at) as u64),
            last: KeyHash((border(at + 1) - 1) as u64),
            owner: ServerId(*owner as u64),
            takeover: LogPosition::ZERO,
            state: TabletState::Normal,
        };
        let tablets = owners.iter().enumerate().map(tablet).collect();
        self.tables.push(ModelTable {
            placement,
            tablets,
            bytes,
            is_served: true,
            ..ModelTable::default()
        });
        id
    }

    /// Sums a figure of each tablet by its master.
    fn by_master(&self, of: impl Fn(&ModelTable, &Tablet) -> u64) -> Vec<u64> {
        let mut sums = vec![0; self.masters.len()];
        for table in &self.tables {
            table.tablets.iter().for_each(|it| sums[it.owner.0 as usize] += of(table, it));
        }
        sums
    }

    fn bytes_in(&self, range: &TabletGrant) -> u64 {
        let table = &self.tables[range.table.0 as usize];
        table.bytes_in(&Tablet { first: range.first, last: range.last, ..table.tablets[0] })
    }

    pub(super) fn mebibytes(&self) -> Vec<u64> {
        self.by_master(ModelTable::bytes_in).iter().map(|bytes| bytes / MIB).collect()
    }

    pub(super) fn kept_counts(&self) -> Vec<u64> {
        self.by_master(|table, _| (table.placement == ONE_MASTER).into())
    }

    /// A table's placement, and the number of its masters.
    pub(super) fn place_of(&self, table: usize) -> (Option<Placement>, usize) {
        (self.tables[table].placement, self.tables[table].size().parts.len())
    }

    pub(super) fn with_layout<T>(&self, look: impl FnOnce(&Layout<'_>) -> T) -> T {
        let mut fills = Fills::default();
        for ((id, it), live) in (0..).zip(&self.masters).zip(self.by_master(ModelTable::bytes_in)) {
            if it.is_absent {
                fills.absent.push(it.capacity);
            } else {
                fills.masters.push(master(id, it.capacity, live + it.overhead));
            }
        }
        fills.retire_small(SEGMENT_SIZE);
        let sizes = Vec::from_iter(self.tables.iter().map(ModelTable::size));
        let tables = self.tables.iter().zip(&sizes).map(|(table, size)| PlannedTable {
            id: table.tablets[0].table,
            placement: table.placement,
            is_together: table.is_together,
            has_together_mark: table.is_together,
            cache_limit: table.cache_limit,
            tablets: &table.tablets,
            is_served: table.is_served,
            size,
            rate: table.rate,
        });
        let tablets: usize = self.tables.iter().map(|table| table.tablets.len()).sum();
        look(&Layout {
            now: Micros(0),
            fills: &fills,
            tables: tables.collect(),
            history: &self.history,
            is_fresh: true,
            last_goal: if self.balances { MoveGoal::Even } else { MoveGoal::Spread },
            spare_tablets: self.max_tablets.saturating_sub(tablets),
            segment_size: SEGMENT_SIZE,
            backup_bytes: self.backup_bytes,
        })
    }

    pub(super) fn plan(&self) -> LayoutPlan {
        self.with_layout(|layout| layout.plan())
    }

    /// Carries out plans until no move is left, in rounds whose moves share no master. Returns the number of
    /// moves.
    pub(super) fn settle(&mut self) -> usize {
        self.moves_until_rest().len()
    }

    /// Does what [`Self::settle`] does, and returns the moves in their order.
    pub(super) fn moves_until_rest(&mut self) -> Vec<MadeMove> {
        let mut given = BTreeMap::<_, Vec<TabletGrant>>::new();
        let mut moves = Vec::new();
        for _ in 0..5_000 {
            let mut plan = self.plan();
            if let Some((tables, placement)) = plan.placed {
                tables
                    .iter()
                    .for_each(|table| self.tables[table.0 as usize].placement = Some(placement));
                self.history = MoveHistory::default();
                given.clear();
                continue;
            }
            plan.moves.retain(|it| self.balances || it.goal == MoveGoal::Spread);
            if plan.moves.is_empty() {
                return moves;
            }
            let mut busy = BTreeSet::new();
            for PlannedMove { goal, from, to, ranges } in plan.moves {
                if busy.contains(&from) || busy.contains(&to) {
                    continue;
                }
                busy.extend([from, to]);
                let bytes = ranges.iter().map(|it| self.bytes_in(it)).sum::<u64>();
                moves.push((goal, from.0, to.0, (bytes + MIB / 2) / MIB));
                for range in ranges {
                    let mut earlier = given.get(&(to, range.table)).into_iter().flatten();
                    assert!(
                        earlier.all(|old| old.last < range.first || range.last < old.first),
                        "{range:?} returns"
                    );
                    let table = &mut self.tables[range.table.0 as usize];
                    table.give(&range, from, to);
                    if goal != MoveGoal::Spread {
                        self.history.record(from, range, &TableSize::default(), false);
                        given.entry((from, range.table)).or_default().push(range);
                    }
                }
            }
            self.tables.iter_mut().for_each(ModelTable::merge);
        }
        panic!("the moves never end");
    }

    /// Checks that each part of a table is within the planner's tolerance of the master's `fraction` of it.
    fn assert_even_parts(&self, table: &ModelTable, fraction: impl Fn(usize) -> f64) {
        let parts = table.size().parts;
        let of_share = |owner: ServerId| {
            parts[&owner].width as f64 / 2_f64.powi(64) / fraction(owner.0 as usize)
        };
        // A master that has given a little too much away cannot get it back, because of the move history.
        let is_barred = parts.keys().any(|&lacking| {
            let mut spare = table.tablets.iter().filter(|it| of_share(it.owner) > 1.001).peekable();
            of_share(lacking) < 1.0
                && spare.peek().is_some()
                && spare.all(|tablet| self.history.would_return(lacking, &grant(tablet)))
        });
        for &owner in parts.keys() {
            let share = table.bytes as f64 * fraction(owner.0 as usize);
            // These tolerances are a little wider than the planner's, because widths are rounded.
            let tolerance = match table.bytes < 8 * MIB * self.masters.len() as u64 {
                true => 0.126,
                false => (2.01 * MIB as f64 / share).clamp(0.051, 1.0),
            };
            assert!(
                (of_share(owner) - 1.0).abs()
                    <= if is_barred { 2.0 * tolerance } else { tolerance },
                "{owner} has {} of its share of {table:?}",
                of_share(owner)
            );
        }
    }

    /// Checks that spread tables lie on all masters, and that no master keeps far more than its share.
    pub(super) fn assert_shared_out(&self) {
        let fillable = |it: &ModelMaster| master(0, it.capacity, 0).fillable as f64;
        let all: f64 = self.masters.iter().map(fillable).sum();
        let fraction = |master: usize| fillable(&self.masters[master]) / all;
        let count = self.masters.len();
        for table in &self.tables {
            let parts = table.size().parts;
            if table.placement == ONE_MASTER {
                assert_eq!(parts.len(), 1, "{table:?} is split");
                continue;
            }
            let is_uncut = table.tablets.len() == ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
            assert!(parts.len() == count || is_uncut, "{table:?} lacks an owner");
            if table.lumps.is_empty() && !is_uncut {
                self.assert_even_parts(table, fraction);
            }
        }
        // One measure may be uneven for the sake of the others, and a table cannot be divided. So a master
        // may have twice its share of each, and two tables more.
        let measures: [(Measure, u64); 3] =
            [(|it| it.bytes, 8 * MIB), (|it| it.rate, 10_000), (|_| 1, 2)];
        for (measure, (of, least)) in measures.into_iter().enumerate() {
            let kept =
                |table: &ModelTable| if table.placement == ONE_MASTER { of(table) } else { 0 };
            let largest = self.tables.iter().map(kept).max().unwrap_or(0);
            let sums = self.by_master(|table, _| kept(table));
            let all = sums.iter().sum::<u64>() as f64;
            for (master, sum) in sums.iter().enumerate() {
                let share = all * fraction(master).max(1.0 / count as f64);
                let limit = 2.0 * share.max(least as f64) + 2.0 * largest as f64;
                assert!(
                    *sum as f64 <= limit,
                    "master {master} has {sum} of {all} in measure {measure}"
                );
            }
        }
    }
}
