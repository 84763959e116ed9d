//! Chooses the next moves that empty draining masters, or even out the masters by bytes.
//!
//! Masters differ in memory, so equal bytes would fill the small ones first. With 400 MiB of data:
//!
//! ```text
//! master   capacity   live   share   slack
//! 1         400 MiB    200     100       5     100 too much
//! 2         400 MiB    100     100       5     even
//! 3         800 MiB    100     200      10     100 too little
//! ```
//!
//! The next move takes 100 MiB from the master with the largest excess to that with the largest deficit.
//!
//! # Invariants
//! 1. A master's *share* is the same part of its capacity for all that stay. That leaves the most room
//!    for a recovery.
//! 2. A move brings a master that is uneven nearer to its share, and makes no other uneven. So no byte
//!    goes back, if sources give what they are asked for. `settling/` is for those that cannot.

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::limits::MAX_VALUE;

use crate::limits::MAX_OPEN_MOVES;

/// Masters are even if each is within its *slack* of its share. The slack is the share over this.
const SLACK_DIVISOR: u64 = 20;
/// Minimum slack, which allows for a few large objects. It is capped at one segment.
const MIN_SLACK_BYTES: u64 = 2 * MAX_VALUE as u64;
/// A master with less than `1 / NEARLY_FULL_DIVISOR` of its capacity free gives at most that
/// fraction in one move. So all full masters accept writes again soon.
const NEARLY_FULL_DIVISOR: u64 = 16;
/// Balancing leaves `1 / HEADROOM_DIVISOR` of a target's capacity free. The target requires 1/8.
const HEADROOM_DIVISOR: u64 = 7;

/// The planner's view of a master.
#[derive(Clone, Copy, Debug)]
pub(super) struct MasterFill {
    pub(super) server: ServerId,
    pub(super) stats: MasterStats,
    /// The absolute change of its live bytes since the last check.
    pub(super) change: u64,
    /// Whether its live bytes have decreased.
    pub(super) shrinks: bool,
    pub(super) drains: bool,
    pub(super) has_tablets: bool,
    /// Whether the master was the target of the last move and that failed, or cannot reach a
    /// draining server. A drain then prefers another target.
    pub(super) has_failed: bool,
}

impl MasterFill {
    pub(super) fn capacity(&self) -> u64 {
        self.stats.live + self.stats.room
    }

    /// The live bytes that balancing may add. Their index and tombstones may take as much again.
    pub(super) fn headroom(&self) -> u64 {
        self.stats.room.saturating_sub(self.capacity() / HEADROOM_DIVISOR) / 2
    }
}

/// How far a master may be from a share of this many bytes.
pub(super) fn slack_of_share(share: u64, segment_size: u32) -> u64 {
    MIN_SLACK_BYTES.min(segment_size.into()).max(share / SLACK_DIVISOR)
}

/// Leaves out the masters that keep failing, unless they are full or a drain needs their room.
pub(super) fn without_failing(
    masters: Vec<MasterFill>,
    keeps_failing: impl Fn(ServerId) -> bool,
) -> Vec<MasterFill> {
    let mut healthy = masters.clone();
    healthy
        .retain(|master| master.drains || master.headroom() == 0 || !keeps_failing(master.server));
    let room: u64 = healthy.iter().filter(|master| !master.drains).map(MasterFill::headroom).sum();
    let lacks_room =
        |master: &MasterFill| master.drains && master.has_tablets && master.stats.live >= room;
    if healthy.iter().any(lacks_room) { masters } else { healthy }
}

/// A move whose ranges the source is to choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WantedMove {
    pub(super) from: ServerId,
    pub(super) to: ServerId,
    /// The bytes to move; `u64::MAX` means all tablets.
    pub(super) bytes: u64,
}

impl WantedMove {
    fn new(source: &MasterFill, target: &MasterFill, bytes: u64) -> Self {
        Self { from: source.server, to: target.server, bytes }
    }
}

/// The masters and their shares.
#[derive(Debug)]
pub(super) struct Shares<'a> {
    masters: &'a [MasterFill],
    live: u128,
    capacity: u128,
    segment_size: u32,
    /// The number of times that the slack is multiplied by 1.5.
    widenings: u32,
    /// The bytes by which reports may differ only because they were taken at different times.
    skew: u64,
}

impl<'a> Shares<'a> {
    pub(super) fn of(masters: &'a [MasterFill], segment_size: u32) -> Self {
        let staying = || masters.iter().filter(|master| !master.drains);
        let mut changes = Vec::from_iter(staying().map(|master| master.change));
        changes.sort_unstable();
        Self {
            masters,
            live: masters.iter().map(|master| u128::from(master.stats.live)).sum(),
            capacity: staying().map(|master| u128::from(master.capacity())).sum(),
            segment_size,
            widenings: 0,
            // Use the second largest change: if one master grows alone, that is no skew.
            skew: changes.iter().rev().nth(1).copied().unwrap_or(0),
        }
    }

    pub(super) fn widened(self, widenings: u32) -> Self {
        Self { widenings, ..self }
    }

    pub(super) fn staying(&self) -> impl Iterator<Item = &'a MasterFill> + use<'a> {
        self.masters.iter().filter(|master| !master.drains)
    }

    fn share(&self, master: &MasterFill) -> u64 {
        (self.live * u128::from(master.capacity()) / self.capacity.max(1)) as u64
    }

    /// How far a master may be from its share.
    pub(super) fn slack(&self, master: &MasterFill) -> u64 {
        (0..self.widenings).fold(self.usual_slack(master), |slack, _| slack + slack / 2)
    }

    fn usual_slack(&self, master: &MasterFill) -> u64 {
        slack_of_share(self.share(master), self.segment_size)
    }

    fn deficit(&self, master: &MasterFill) -> u64 {
        self.share(master).saturating_sub(master.stats.live)
    }

    fn excess(&self, master: &MasterFill) -> u64 {
        master.stats.live.saturating_sub(self.share(master))
    }

    /// Whether all are near their shares, however far apart in time their reports may be. A move that
    /// has just ended changes two masters, which looks like such a skew.
    pub(super) fn are_near(&self) -> bool {
        self.staying()
            .all(|master| self.excess(master).max(self.deficit(master)) <= 2 * self.slack(master))
    }

    /// The largest move that leaves both masters well within their slack.
    pub(super) fn largest_even_move(&self, source: &MasterFill, target: &MasterFill) -> WantedMove {
        let gives = (self.excess(source) + self.slack(source)).saturating_sub(self.deficit(source));
        let takes = (self.deficit(target) + self.slack(target)).saturating_sub(self.excess(target));
        WantedMove::new(source, target, (gives.min(takes) / 2).min(target.headroom()))
    }

    /// The next move. Unless `balances` is set, it only drains.
    ///
    /// # Errors
    /// If a move is due, and no master can take it.
    pub(super) fn next_move(&self, balances: bool) -> Result<Option<WantedMove>, String> {
        match self.masters.iter().find(|master| master.drains && master.has_tablets) {
            Some(source) => self.drain(source).map(Some),
            None if balances => self.rebalance(),
            None => Ok(None),
        }
    }

    /// `first`, and the moves of other masters that can run beside it.
    pub(super) fn round_with(&self, first: WantedMove) -> Vec<WantedMove> {
        let mut round = vec![first];
        while round.len() < MAX_OPEN_MOVES
            && let Some(next) = self.parallel_move(&round)
        {
            round.push(next);
        }
        round
    }

    /// A move that can run in parallel with `round`. Both of its masters must need it, because
    /// their best partners may be busy.
    fn parallel_move(&self, round: &[WantedMove]) -> Option<WantedMove> {
        let is_free = |master: &&MasterFill| {
            round.iter().all(|other| other.from != master.server && other.to != master.server)
        };
        let is_far = |master: &MasterFill, bytes: u64| bytes > self.slack(master) + self.skew;
        let targets =
            self.staying().filter(is_free).filter(|master| is_far(master, self.deficit(master)));
        let target = targets.max_by_key(|master| self.deficit(master))?;
        let draining = || self.masters.iter().filter(|master| master.drains && master.has_tablets);
        if draining().next().is_some() {
            return draining().find(is_free).map(|source| self.drain_to(source, target));
        }
        let sources =
            self.staying().filter(is_free).filter(|master| is_far(master, self.excess(master)));
        self.level(sources.max_by_key(|master| self.excess(master))?, target).ok()
    }

    fn drain(&self, source: &MasterFill) -> Result<WantedMove, String> {
        let rank =
            |master: &&MasterFill| (!master.has_failed, self.deficit(master), master.stats.room);
        let Some(target) = self.staying().max_by_key(rank) else {
            return Err(format!(
                "no other master is ready for the tablets of server {0}: add a server, or run \
                 `ramkeep undrain {0}`",
                source.server
            ));
        };
        Ok(self.drain_to(source, target))
    }

    fn drain_to(&self, source: &MasterFill, target: &MasterFill) -> WantedMove {
        let deficit = self.deficit(target);
        let more = self.usual_slack(target) / 2;
        // A small remainder is not worth a move of its own.
        let takes_all = source.stats.live <= deficit + more;
        let bytes = if takes_all { u64::MAX } else { deficit.max(more) };
        WantedMove::new(source, target, bytes)
    }

    fn rebalance(&self) -> Result<Option<WantedMove>, String> {
        let furthest = |by: fn(&Self, &MasterFill) -> u64| {
            let rank =
                |master| (by(self, master) > self.slack(master) + self.skew, by(self, master));
            let master = self.staying().max_by_key(|master| rank(master))?;
            Some((master, rank(master).0))
        };
        let Some(((source, is_over), (target, is_under))) =
            furthest(Self::excess).zip(furthest(Self::deficit))
        else {
            return Ok(None);
        };
        if !(is_over || is_under) || source.server == target.server {
            return Ok(None);
        }
        // The others may not have swept a dropped table yet, and their bytes are no excess.
        let empties =
            |master: &&MasterFill| master.shrinks && master.change > self.usual_slack(master);
        if let Some(master) = self.staying().find(empties) {
            return Err(format!("server {} is freeing memory", master.server));
        }
        self.level(source, target).map(Some)
    }

    /// The move that brings two masters nearer to their shares.
    fn level(&self, source: &MasterFill, target: &MasterFill) -> Result<WantedMove, String> {
        // A new master lacks much, while each of many others has only a tiny excess. Giving at least
        // half the slack fills it with a few moves, instead of one move from every master.
        let gives = self.excess(source).max(self.slack(source) / 2).min(source.stats.live);
        let mut bytes = gives.min(self.deficit(target).max(self.slack(target) / 2));
        if source.stats.room < source.capacity() / NEARLY_FULL_DIVISOR {
            bytes = bytes.min(source.capacity() / NEARLY_FULL_DIVISOR);
        }
        if target.headroom() < bytes.min(self.usual_slack(target) / 2) {
            return Err("no master has room for a move: add a server".to_owned());
        }
        Ok(WantedMove::new(source, target, bytes.min(target.headroom())))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    const GIB: u64 = 1 << 30;

    pub(crate) fn master(id: u64, capacity: u64, live: u64) -> MasterFill {
        MasterFill {
            server: ServerId(id),
            stats: MasterStats { live, room: capacity - live, ..MasterStats::default() },
            change: 0,
            shrinks: false,
            drains: false,
            has_tablets: true,
            has_failed: false,
        }
    }

    pub(crate) fn shares(masters: &[MasterFill]) -> Shares<'_> {
        Shares::of(masters, 2 << 20)
    }

    /// Makes all moves that are wanted.
    fn settle(masters: &mut [MasterFill]) -> Vec<WantedMove> {
        let mut made = Vec::new();
        while let Some(next) = shares(masters).next_move(true).unwrap() {
            let source = &mut masters[next.from.0 as usize];
            let bytes = next.bytes.min(source.stats.live);
            source.has_tablets = next.bytes != u64::MAX;
            source.stats.live -= bytes;
            source.stats.room += bytes;
            let target = &mut masters[next.to.0 as usize].stats;
            target.live += bytes;
            target.room -= bytes;
            made.push(next);
            assert!(made.len() <= 4 * masters.len(), "{made:?}");
        }
        made
    }

    /// The sources and targets of the next round.
    fn round(masters: &[MasterFill]) -> Vec<(u64, u64)> {
        let all = shares(masters);
        let moves = all.round_with(all.next_move(true).unwrap().unwrap());
        moves.iter().map(|wanted| (wanted.from.0, wanted.to.0)).collect()
    }

    #[test]
    fn masters_that_need_a_move_make_it_side_by_side() {
        let fill = |(id, mib): (u64, u64)| master(id, GIB, mib << 20);
        let mut masters = Vec::from_iter((0..).zip([400, 300, 202, 198, 100, 0]).map(fill));
        assert_eq!(round(&masters), [(0, 5), (1, 4)]);
        masters[2].drains = true;
        assert_eq!(round(&masters), [(2, 5)]);
        masters[3].drains = true;
        assert_eq!(round(&masters), [(2, 5), (3, 4)]);
        let many = Vec::from_iter((0..40).map(|id| master(id, GIB, id % 2 * GIB / 2)));
        assert_eq!(round(&many).len(), MAX_OPEN_MOVES);
    }

    #[test]
    fn a_master_that_keeps_failing_gets_data_only_if_a_drain_needs_its_room() {
        let target = |live, drains| {
            let first = MasterFill { drains, ..master(0, GIB, live) };
            let all = vec![first, master(1, GIB, live), master(2, GIB, 0)];
            let fills = without_failing(all, |server| server == ServerId(2));
            shares(&fills).next_move(true).unwrap().map(|wanted| wanted.to.0)
        };
        assert_eq!(target(GIB / 2, false), None);
        assert_eq!(target(GIB / 8, true), Some(1));
        assert_eq!(target(GIB / 2, true), Some(2));
    }

    #[test]
    fn a_full_master_that_keeps_failing_gives_data_away() {
        let mut full = master(0, GIB, GIB / 2);
        full.stats.room = 0;
        let fills = without_failing(vec![full, master(1, GIB, 0)], |server| server == ServerId(0));
        assert_eq!(round(&fills), [(0, 1)]);
    }

    #[test]
    fn one_more_among_a_thousand_is_filled_by_few_moves() {
        let mut masters = Vec::from_iter((0..1_000).map(|id| master(id, GIB, GIB / 2)));
        masters.push(master(1_000, GIB, 0));
        assert!((1..=40).contains(&settle(&mut masters).len()));
    }

    #[test]
    fn every_full_master_is_relieved_before_one_is_even() {
        let fill = |id| master(id, GIB, if id < 3 { GIB } else { 0 });
        let made = settle(&mut Vec::from_iter((0..6).map(fill)));
        let mut first =
            Vec::from_iter(made[..3].iter().map(|wanted| (wanted.from.0, wanted.bytes)));
        first.sort_unstable();
        assert_eq!(first, [0, 1, 2].map(|id| (id, GIB / NEARLY_FULL_DIVISOR)));
    }

    #[test]
    fn masters_that_fill_together_are_even_although_their_reports_differ() {
        let next = |changes: [u64; 2]| {
            let fills = [(0, 10 << 20), (1, 20 << 20)].map(|(id, live)| MasterFill {
                change: changes[id as usize],
                ..master(id, GIB, live)
            });
            shares(&fills).next_move(true).unwrap()
        };
        assert_eq!(next([10 << 20, 10 << 20]), None);
        assert_eq!(next([0, 10 << 20]).map(|wanted| wanted.bytes), Some(5 << 20));
    }

    #[test]
    fn a_move_that_has_just_ended_does_not_make_masters_look_near() {
        let fills = [(0, 60 << 20), (1, 40 << 20), (2, 0)].map(|(id, live)| MasterFill {
            change: if id < 2 { 40 << 20 } else { 0 },
            ..master(id, GIB, live)
        });
        assert_eq!(shares(&fills).next_move(true), Ok(None));
        assert!(!shares(&fills).are_near());
        assert!(shares(&[master(0, GIB, 100 << 20), master(1, GIB, 104 << 20)]).are_near());
    }

    #[test]
    fn nothing_moves_to_a_master_that_has_swept_a_dropped_table_first() {
        let swept = MasterFill { change: GIB / 2, shrinks: true, ..master(0, GIB, 0) };
        let next = shares(&[swept, master(1, GIB, GIB / 2)]).next_move(true);
        assert_eq!(next.unwrap_err(), "server 0 is freeing memory");
    }

    #[test]
    fn a_cluster_without_room_for_a_move_says_so() {
        let fills = [master(0, GIB, GIB), master(1, GIB, GIB / 100 * 85)];
        assert!(shares(&fills).next_move(true).unwrap_err().contains("add a server"));
    }

    #[test]
    fn a_drain_without_another_master_says_so() {
        let alone = MasterFill { drains: true, ..master(7, GIB, GIB / 2) };
        let why = shares(&[alone]).next_move(false).unwrap_err();
        assert!(why.contains("`ramkeep undrain 7`"), "{why}");
    }

    proptest! {
        #[test]
        fn few_moves_drain_and_even_out_and_no_master_gives_and_then_takes(
            drawn in prop::collection::vec((1..5_u64, 0..600_u64, prop::bool::weighted(0.2)), 1..12),
        ) {
            let fill = |(id, &(size, fill, drains)): (u64, &(u64, u64, bool))| MasterFill {
                drains: drains && id > 0,
                ..master(id, size * GIB, size * GIB * fill / 2_400)
            };
            let mut masters = Vec::from_iter((0..).zip(&drawn).map(fill));
            let Shares { live, capacity, .. } = shares(&masters);
            prop_assume!(live < capacity * 7 / 10);
            let made = settle(&mut masters);
            for (at, next) in made.iter().enumerate() {
                prop_assert!(made[..at].iter().all(|earlier| earlier.from != next.to), "{made:?}");
            }
            let mean = live as f64 / capacity as f64;
            for settled in &masters {
                let fill = settled.stats.live as f64 / settled.capacity() as f64;
                let is_even = (fill - mean).abs() <= (0.051 * mean).max(0.002);
                prop_assert!(if settled.drains { !settled.has_tablets } else { is_even }, "{masters:?}");
            }
        }
    }
}
