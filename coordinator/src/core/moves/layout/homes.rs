//! Chooses the master of each kept table, its *home*, so that many tables use the whole cluster.
//!
//! A master's burden has three measures: bytes, operations and the number of tables. In each, its *level* is
//! 1 if it has just its share. The cost of a layout is the sum of the squared levels, which is lowest when
//! all are equal. A table changes its home if that lowers the cost by a margin.
//!
//! Say that three masters keep 8, 4 and 0 empty tables. Each table adds 0.25 to a level:
//!
//! ```text
//!  levels 2, 1, 0            a move from the first to the third gains 0.25 × (2 − 0 − 0.25 − 0.1)
//!  levels 1.25, 1, 0.75      it gains 0.25 × (1.25 − 0.75 − 0.25 − 0.1)
//!  levels 1, 1, 1            any move loses
//! ```
//!
//! # Invariants
//! 1. A table begins with the master that has most of it. So the present layout wins ties.
//! 2. A table that grows fast stays. Its move would hold up its spread, and could fill the target.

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

/// Bytes, operations a second, and tables.
type Burden = [f64; MEASURES];
const MEASURES: usize = 3;

/// Tablets that belong on one master.
#[derive(Debug)]
struct HomeSeeker<'a> {
    /// Each with its estimated bytes.
    tablets: Vec<(&'a Tablet, u64)>,
    bytes: u64,
    burden: Burden,
    /// Why they cannot move at present.
    pinned: Option<&'static str>,
    /// Their home's index among the masters.
    home: usize,
}

/// The masters' burdens while homes are chosen.
#[derive(Debug)]
struct Levels {
    burdens: Vec<Burden>,
    shares: Vec<Burden>,
    mean_share: Burden,
    /// The bytes that each master may still get.
    move_budget: Vec<u64>,
    /// For each measure, the masters with headroom by the bits of their level, which sort as it does.
    lowest: [BTreeSet<(u64, usize)>; MEASURES],
}

/// Plans the moves of the kept tables, and of single tablets of the `uncut` tables.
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
    /// `None` if no master that stays has any of them. A drain or a recovery places those.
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
                seeker.pinned = Some("a table that is to move is not served or not reported yet");
            } else if layout.growth(table) == Growth::Fast {
                seeker.pinned = Some("a table that is to move grows too fast for that");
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
        // Tables that are split are slow, and stay so while they grow. Their gathering does not wait.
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
        // Nothing says that a master with more memory has more time.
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

    /// Changes a master's burden and headroom, and sorts it in again.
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

    /// By how much the cost falls, beyond the margin, if `seeker` goes to the master `to`.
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

    /// The master to which a move gains most, if any gains.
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
