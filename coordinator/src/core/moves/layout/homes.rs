//! Chooses the master of each kept table, its *home*, so that many kept tables use the whole cluster.
//!
//! A master's *burden* has three measures: the bytes, the operations per second, and the number of its kept
//! tables. In each measure, the master's *level* is its burden divided by its share, so a level of 1 is ideal. The
//! cost of a layout is the weighted sum of the squared levels, which is lowest when all levels are equal. A table
//! changes its home if that lowers the cost by more than [`LEVEL_TOLERANCE`] allows for.
//!
//! Say that three equal masters keep 8, 4 and 0 empty tables. A share is 4 tables, so each table adds 0.25 to a
//! level. Moving a table from the first master to the third gains in proportion to the gap between their levels,
//! less the table's own 0.25 and the tolerance of 0.1:
//!
//! ```text
//!  tables    levels           gap − 0.25 − 0.1
//!  8, 4, 0   2,    1, 0        1.65   a table moves
//!  5, 4, 3   1.25, 1, 0.75     0.15   a table moves
//!  4, 4, 4   1,    1, 1       −0.35   nothing moves
//! ```
//!
//! # Invariants
//! 1. The search starts each table at the master that has most of it, preferring masters with room for the rest.
//!    So the present layout wins ties.
//! 2. A table that grows fast keeps its home. Moving it whole would delay its spread, and could fill the target.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{Tablet, TabletState};

use super::{Growth, Layout, MoveGoal, NO_ROOM, PlanDraft, PlannedTable};
use crate::core::moves::thresholds::{
    BURDEN_WEIGHTS, HOME_CANDIDATES, HOT_RATE, LEVEL_TOLERANCE, MAX_HOME_PASSES,
    MIN_KEPT_SHARE_TOLERANCES,
};
use crate::state::{grant, width};

/// The bytes, the operations per second, and the number of tables, in this order.
type Burden = [f64; MEASURES];
const MEASURES: usize = 3;

/// The reasons, for operators, why a table cannot change its home at present.
const AWAITS_TABLE: &str =
    "a table is not served yet, or its size is not reported yet: wait, and it will move afterwards";
const GROWS_TOO_FAST: &str =
    "a table grows too fast to move as a whole: wait until it grows more slowly";

/// Tablets that need one common home: a kept table, the tables that are kept together, or one tablet of a
/// spread table that cannot be cut.
#[derive(Debug)]
struct HomeSeeker<'a> {
    /// Each tablet with its estimated bytes.
    tablets: Vec<(&'a Tablet, u64)>,
    bytes: u64,
    burden: Burden,
    /// The reason, for operators, why the tablets cannot change their home at present.
    pinned: Option<&'static str>,
    /// The index of the chosen home in `Fills::masters`.
    home: usize,
}

/// The masters' burdens while homes are chosen.
#[derive(Debug)]
struct Levels {
    burdens: Vec<Burden>,
    shares: Vec<Burden>,
    mean_share: Burden,
    /// What is left of each master's move budget.
    move_budget: Vec<u64>,
    /// For each measure, the masters that have a move budget, sorted by level. A key is the level's bits and
    /// the master's index. `f64` is not `Ord`, but the bits of non-negative floats sort as their values do.
    lowest: [BTreeSet<(u64, usize)>; MEASURES],
}

/// Plans the moves of the kept tables. `uncut` has the spread tables that cannot be cut because the map is
/// full. Each of their tablets is placed as if it were a kept table.
pub(super) fn share_out(layout: &Layout<'_>, uncut: &[&PlannedTable<'_>], draft: &mut PlanDraft) {
    let groups = layout.kept_groups().into_iter().map(|tables| {
        tables
            .into_iter()
            .flat_map(|it| it.tablets.iter().map(move |tablet| (it, tablet)))
            .collect()
    });
    let single =
        uncut.iter().flat_map(|it| it.tablets.iter().map(move |tablet| vec![(*it, tablet)]));
    let mut seekers =
        Vec::from_iter(groups.chain(single).filter_map(|it| HomeSeeker::new(layout, &it)));
    seekers.sort_by_key(|seeker| Reverse(seeker.bytes));
    let mut levels = Levels::of(layout, &seekers);
    for _ in 0..MAX_HOME_PASSES {
        let mut has_changed = false;
        for seeker in seekers.iter_mut().filter(|seeker| seeker.pinned.is_none()) {
            if let Some(home) = levels.better_home(layout, seeker) {
                levels.rehome(seeker, home);
                has_changed = true;
            }
        }
        if !has_changed {
            break;
        }
    }
    for seeker in &seekers {
        seeker.add_moves(layout, &levels, draft);
    }
}

impl<'a> HomeSeeker<'a> {
    /// Returns `None` if all the tablets are on masters that are draining or absent. The drain or the
    /// recovery chooses their master then.
    fn new(layout: &Layout<'_>, tablets: &[(&PlannedTable<'_>, &'a Tablet)]) -> Option<Self> {
        let mut holdings = BTreeMap::<usize, (u64, u128)>::new();
        let mut seeker =
            Self { tablets: Vec::new(), bytes: 0, burden: [0.0, 0.0, 1.0], pinned: None, home: 0 };
        for &(table, tablet) in tablets {
            let bytes = table.bytes_in(width(tablet));
            seeker.tablets.push((tablet, bytes));
            seeker.bytes = seeker.bytes.saturating_add(bytes);
            seeker.burden[0] += bytes as f64;
            seeker.burden[1] += ((u128::from(table.rate) * width(tablet)) >> u64::BITS) as f64;
            if !table.is_served || table.size.bytes.is_none() {
                seeker.pinned = Some(AWAITS_TABLE);
            } else if layout.growth(table) == Growth::Fast {
                seeker.pinned = Some(GROWS_TOO_FAST);
            }
            if let Some(at) = layout.index_of(tablet.owner) {
                let holding = holdings.entry(at).or_default();
                *holding = (holding.0.saturating_add(bytes), holding.1 + width(tablet));
            }
        }
        let masters = &layout.fills.masters;
        let staying = holdings.into_iter().filter(|(at, _)| !masters[*at].drains);
        let fits = |at: usize, held: u64| seeker.bytes - held < masters[at].move_budget();
        seeker.home = staying.max_by_key(|&(at, held)| (fits(at, held.0), held))?.0;
        Some(seeker)
    }

    /// Adds the moves that take all tablets home.
    fn add_moves(&self, layout: &Layout<'_>, levels: &Levels, draft: &mut PlanDraft) {
        let home = &layout.fills.masters[self.home];
        let mut by_owner = BTreeMap::<ServerId, (Vec<_>, u64)>::new();
        for &(tablet, bytes) in &self.tablets {
            let (ranges, sum) = by_owner.entry(tablet.owner).or_default();
            ranges.push(grant(tablet));
            *sum = sum.saturating_add(bytes);
        }
        let goal = if by_owner.len() > 1 { MoveGoal::Gather } else { MoveGoal::Even };
        by_owner.retain(|owner, _| *owner != home.server && layout.index_of(*owner).is_some());
        // Gather a split table even if it grows fast or is not reported yet. A split table is slower, and
        // waiting would leave it so for as long as it grows.
        let is_served = self.tablets.iter().all(|(tablet, _)| tablet.state == TabletState::Normal);
        if let Some(why) = self.pinned.filter(|_| goal == MoveGoal::Even || !is_served) {
            if !by_owner.is_empty() || levels.better_home(layout, self).is_some() {
                draft.waits.insert(goal, why);
            }
            return;
        }
        for (from, (ranges, bytes)) in by_owner {
            let key = (goal, from, home.server);
            if draft.bytes_of(key).saturating_add(bytes) < home.move_budget() {
                draft.add(key, &ranges, bytes);
            } else {
                draft.waits.insert(goal, NO_ROOM);
            }
        }
    }
}

impl Levels {
    fn of(layout: &Layout<'_>, seekers: &[HomeSeeker<'_>]) -> Self {
        let masters = &layout.fills.masters;
        let mut burdens = vec![Burden::default(); masters.len()];
        let mut all = Burden::default();
        for (seeker, measure) in seekers.iter().flat_map(|it| (0..MEASURES).map(move |at| (it, at)))
        {
            burdens[seeker.home][measure] += seeker.burden[measure];
            all[measure] += seeker.burden[measure];
        }
        let count = layout.fills.staying().count() as f64;
        let capacity: f64 = layout.fills.staying().map(|master| master.capacity as f64).sum();
        let bytes = all[0].max((MIN_KEPT_SHARE_TOLERANCES * layout.min_tolerance()) as f64 * count);
        // All masters get the same share of the operations, because more memory does not imply more CPU time.
        let rate = (all[1] / count).max(HOT_RATE as f64);
        let fractions = masters.iter().map(|master| master.capacity as f64 / capacity);
        let mut levels = Self {
            burdens,
            shares: fractions.map(|part| [bytes * part, rate, all[2] * part]).collect(),
            mean_share: [bytes / count, rate, all[2] / count],
            move_budget: masters
                .iter()
                .map(|it| if it.drains { 0 } else { it.move_budget() })
                .collect(),
            lowest: Default::default(),
        };
        (0..masters.len()).for_each(|master| levels.change(master, |_, _| {}));
        levels
    }

    /// Changes a master's burden and move budget, and updates its place in `lowest`.
    fn change(&mut self, master: usize, change: impl FnOnce(&mut Burden, &mut u64)) {
        let shares = self.shares[master];
        let key =
            |burden: &Burden, at: usize| ((burden[at] / shares[at]).max(0.0).to_bits(), master);
        let before = self.burdens[master];
        change(&mut self.burdens[master], &mut self.move_budget[master]);
        for (measure, lowest) in self.lowest.iter_mut().enumerate() {
            lowest.remove(&key(&before, measure));
            lowest.extend(
                (self.move_budget[master] > 0).then(|| key(&self.burdens[master], measure)),
            );
        }
    }

    /// How much moving `seeker` to the master `to` lowers the cost, beyond the tolerance. In each measure,
    /// the gain is the moved amount times the gap between the two levels halfway through the move.
    fn gain(&self, seeker: &HomeSeeker<'_>, to: usize) -> f64 {
        let from = seeker.home;
        let of_measure = |at: usize| {
            let moved = seeker.burden[at];
            let level = |master: usize, change: f64| {
                (self.burdens[master][at] + change) / self.shares[master][at]
            };
            let gap = level(from, -moved / 2.0) - level(to, moved / 2.0);
            BURDEN_WEIGHTS[at] * moved / self.mean_share[at] * (gap - LEVEL_TOLERANCE)
        };
        (0..MEASURES).map(of_measure).sum()
    }

    /// The candidate master with the highest gain for `seeker`. `None` if no allowed move gains anything.
    fn better_home(&self, layout: &Layout<'_>, seeker: &HomeSeeker<'_>) -> Option<usize> {
        let lowest = self.lowest.iter().flat_map(|lowest| lowest.iter().take(HOME_CANDIDATES));
        let possible = lowest
            .map(|(_, master)| *master)
            .filter(|&master| master != seeker.home && seeker.bytes < self.move_budget[master]);
        let is_allowed = |(master, gain): &(usize, f64)| {
            let server = layout.fills.masters[*master].server;
            *gain > 0.0
                && !seeker
                    .tablets
                    .iter()
                    .any(|(it, _)| layout.history.would_return(server, &grant(it)))
        };
        let gains = possible.map(|master| (master, self.gain(seeker, master))).filter(is_allowed);
        gains.max_by(|best, other| best.1.total_cmp(&other.1)).map(|(master, _)| master)
    }

    fn rehome(&mut self, seeker: &mut HomeSeeker<'_>, home: usize) {
        let HomeSeeker { burden: moved, bytes, .. } = *seeker;
        self.change(seeker.home, |burden, _| (0..MEASURES).for_each(|at| burden[at] -= moved[at]));
        self.change(home, |burden, move_budget| {
            (0..MEASURES).for_each(|at| burden[at] += moved[at]);
            *move_budget -= bytes;
        });
        seeker.home = home;
    }
}
