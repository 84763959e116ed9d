//! Chooses recovery masters, and splits a crashed master's tablets into partitions for them.
//!
//! The leader does not know the keys, but hashes spread them evenly. So an equal share of a table's
//! hashes is about an equal share of its data. Say that hashes run from 0 to 99, and three masters
//! share two lost tablets of one table:
//!
//! ```text
//!  lost tablets   |0                 29|     |70                99|
//!  partitions     |0         19|20   29|     |70   79|80        99|
//!  master               A          B             B         C
//! ```
//!
//! A small table that belongs on one master goes to one as a whole, so that no move has to gather it.
//!
//! Each recovery master reads the whole log. More masters divide only the appending, the indexing and
//! the replication, so a small log goes to one. So does each log of a cold start, where no master is idle.
//!
//! # Invariants
//! 1. The pieces of a tablet cover it completely, and are all in one command.
//! 2. Each command, and each table after the splits, stays within its limits.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ramkeep_wire::coordinator::Tablet;
use ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{BootId, KeyHash, ServerId, TableId};

use crate::limits::{
    CORES_PER_REPLAY, MAX_PARTITIONS, MAX_PLANNED_TABLETS, PARTITION_BYTES, PARTITION_OBJECTS,
};
use crate::state::{grant, width};

/// A table of `1 / WHOLE_IN_MARGIN_DIVISOR` of a share stays whole also if room is short. The margin of the
/// plan covers it.
const WHOLE_IN_MARGIN_DIVISOR: u64 = 32;
/// A table of this size is replayed in too short a time to be worth splitting.
const MIN_WHOLE_BYTES: u64 = 8 << 20;

/// A log gets a further master only if it has work for most of one.
const ROUNDING: f64 = 0.25;

/// A master that could replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) server: ServerId,
    /// The master's free memory in bytes, as far as is known.
    pub(super) free: u64,
    /// Bytes of its log for which other backups have frames.
    pub(super) copied: u64,
    /// Partitions that it replays already.
    pub(super) busy: usize,
    /// Better candidates would keep all cores of its machine busy.
    pub(super) lacks_cores: bool,
}

/// The parameters that decide how many masters share a log.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Partitioning {
    /// The size of a partition, if the operator has chosen one.
    pub(in crate::core) bytes: Option<u64>,
    /// The cores of the leader's machine. The servers' machines are taken to have as many.
    pub(in crate::core) cores: usize,
}

/// One recovery master's share of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) by: ServerId,
    /// Relative to the sum of all weights.
    pub(super) weight: u64,
}

impl Share {
    /// Its part of `whole`, among `all` shares.
    pub(super) fn of(&self, whole: u64, all: &[Self]) -> u64 {
        let weights: u128 = all.iter().map(|share| u128::from(share.weight)).sum();
        // No part is larger than the whole.
        (u128::from(whole) * u128::from(self.weight) / weights.max(1)) as u64
    }
}

/// The partitions of one command.
pub(super) type Parts = Vec<(Vec<TabletGrant>, ServerId)>;

impl Candidate {
    /// Bytes that the master can both replay and replicate.
    pub(super) fn holds(&self) -> u64 {
        self.free.min(self.copied)
    }
}

/// The best candidates first.
pub(super) fn rank(candidates: &mut [Candidate]) {
    candidates.sort_by_key(|master| {
        (
            master.copied == 0,
            master.busy,
            Reverse(master.holds()),
            Reverse(master.free),
            master.server,
        )
    });
}

/// Marks the ranked candidates for which a machine has no `cores` left, and puts them behind the
/// others that have frames.
pub(super) fn share_machines(
    candidates: &mut [Candidate],
    cores: usize,
    machine: impl Fn(ServerId) -> Option<BootId>,
) {
    let mut replays: BTreeMap<Option<BootId>, usize> = BTreeMap::new();
    for master in candidates.iter_mut() {
        let count = replays.entry(machine(master.server)).or_default();
        *count += 1;
        master.lacks_cores = *count > (cores / CORES_PER_REPLAY).max(1);
    }
    candidates.sort_by_key(|master| (master.copied == 0, master.busy, master.lacks_cores));
}

/// The masters with cores that the other logs leave to one which is this `part` of all that are down.
pub(super) fn idle_masters(candidates: &[Candidate], part: f64) -> u64 {
    let with_cores = candidates.iter().filter(|master| !master.lacks_cores).count();
    ((with_cores as f64 * part + ROUNDING) as u64).max(1)
}

/// Chooses recovery masters from the ranked `candidates`. Takes one for each partition that the
/// log's size asks for, as far as so many are `idle` or `partition_bytes` is given, and more if they lack
/// room. If equal shares never fit, takes all, weighted by room.
pub(super) fn choose(
    candidates: &[Candidate],
    idle: u64,
    bytes: u64,
    objects: u64,
    partition_bytes: Option<u64>,
) -> Vec<Share> {
    let by_size = bytes.div_ceil(PARTITION_BYTES).max(objects.div_ceil(PARTITION_OBJECTS));
    let wanted = partition_bytes.map_or(by_size.min(idle), |size| bytes.div_ceil(size));
    let most = candidates.len().min(MAX_PARTITIONS);
    let least = usize::try_from(wanted).unwrap_or(usize::MAX).clamp(1, most.max(1));
    let fits = |count: &usize| {
        let share = bytes.div_ceil(*count as u64);
        let chosen = candidates.iter().filter(|master| master.holds() >= share);
        chosen.count() >= *count
    };
    let Some(count) = (least..=most).find(fits) else {
        return by_room(&candidates[..most], bytes);
    };
    let share = bytes.div_ceil(count as u64);
    let chosen = candidates.iter().filter(|master| master.holds() >= share);
    let even = |master: &Candidate| Share { by: master.server, weight: 1 };
    chosen.map(even).take(count).collect()
}

/// Weights all candidates by their room; by memory alone if their room is not enough anyway.
fn by_room(candidates: &[Candidate], bytes: u64) -> Vec<Share> {
    let sum =
        |room: fn(&Candidate) -> u64| candidates.iter().map(room).fold(0, u64::saturating_add);
    let room = if sum(Candidate::holds) >= bytes {
        Candidate::holds
    } else {
        |master: &Candidate| master.free
    };
    // If no master reports room, all get equal shares and check for themselves.
    let none = sum(room) == 0;
    let with_room = candidates.iter().filter(|master| room(master) > 0 || none);
    with_room.map(|master| Share { by: master.server, weight: room(master).max(1) }).collect()
}

/// What a plan knows of a table.
#[derive(Clone, Copy, Debug)]
pub(super) struct LostTable {
    /// The number of all its tablets.
    pub(super) tablets: usize,
    /// Its bytes, if one master is to get all of it.
    pub(super) whole: Option<u64>,
}

/// The bytes up to which a table stays whole, if `masters` share a log of `bytes`. It must not take one of
/// them beyond its room, nor make it replay much longer than the others.
pub(super) fn whole_table_limit(candidates: &[Candidate], masters: &[Share], bytes: u64) -> u64 {
    let limit = |share: &Share| {
        let holds = candidates.iter().find(|it| it.server == share.by).map_or(0, Candidate::holds);
        let part = share.of(bytes, masters);
        holds.saturating_sub(part).clamp(part / WHOLE_IN_MARGIN_DIVISOR, part.max(MIN_WHOLE_BYTES))
    };
    masters.iter().map(limit).min().unwrap_or(0)
}

/// Splits the tablets that are down into a share for each of `masters`, in one or more commands.
/// `down` is sorted by table. The map can take `spare_tablets` more tablets.
pub(super) fn plan(
    down: &[Tablet],
    masters: &[Share],
    tables: impl Fn(TableId) -> LostTable,
    mut spare_tablets: usize,
) -> Vec<Parts> {
    if masters.is_empty() {
        return Vec::new();
    }
    let mut batches = Batches::default();
    // The total hash width of the unsplit tablets that each master got, and the bytes of the whole tables.
    let mut given = vec![0_u128; masters.len()];
    let mut kept = vec![0_u128; masters.len()];
    let least = |sums: &[u128]| {
        let filled = |at: &usize| sums[*at] as f64 / masters[*at].weight as f64;
        (0..masters.len()).min_by(|at, other| filled(at).total_cmp(&filled(other))).unwrap_or(0)
    };
    let by_table = down.chunk_by(|tablet, next| tablet.table == next.table);
    let mut by_table = Vec::from_iter(by_table.map(|own| (tables(own[0].table), own)));
    by_table.sort_by_key(|(table, _)| Reverse(table.whole));
    for (table, own) in by_table {
        let own: Vec<&Tablet> = own.iter().collect();
        // Each other table is shared by itself. Its n shares have n - 1 borders, and each border adds at
        // most one tablet.
        let more = masters.len() - 1;
        if let Some(bytes) = table.whole {
            let least = least(&kept);
            // Empty tables are shared out too.
            kept[least] += u128::from(bytes) + 1;
            own.iter().for_each(|tablet| batches.add(vec![(grant(tablet), masters[least].by)]));
        } else if table.tablets + more <= MAX_TABLETS_PER_TABLE && more <= spare_tablets {
            spare_tablets -= more;
            for tablet in &own {
                batches.add(split(tablet, &own, masters));
            }
        } else {
            // The table or the map is full, so each tablet goes whole to the least loaded master.
            for tablet in own {
                let least = least(&given);
                // A whole table is 2^64 wide, so the sum over all tables fits `u128`.
                given[least] += width(tablet);
                batches.add(vec![(grant(tablet), masters[least].by)]);
            }
        }
    }
    batches.into_parts()
}

/// The pieces of `tablet`, when the tablets `own` are laid end to end and shared by weight.
fn split(tablet: &Tablet, own: &[&Tablet], masters: &[Share]) -> Vec<(TabletGrant, ServerId)> {
    let total: u128 = own.iter().map(|tablet| width(tablet)).sum();
    let before = own.iter().take_while(|other| other.first < tablet.first);
    let start: u128 = before.map(|other| width(other)).sum();
    let end = start + width(tablet);
    let weights: u128 = masters.iter().map(|share| u128::from(share.weight)).sum();
    // A whole table is 2^64 wide. Scale the weights down so that the product fits `u128`.
    let spread = weights.checked_ilog2().unwrap_or(0).saturating_sub(60);
    let bound = |weight: u128| total * (weight >> spread) / (weights >> spread).max(1);
    let mut pieces = Vec::new();
    let mut before = 0;
    for Share { by, weight } in masters {
        let from = bound(before).max(start);
        before += u128::from(*weight);
        let to = bound(before).min(end);
        if from < to {
            let first = tablet.first.0 + (from - start) as u64;
            let last = tablet.first.0 + (to - 1 - start) as u64;
            pieces.push((
                TabletGrant { first: KeyHash(first), last: KeyHash(last), ..grant(tablet) },
                *by,
            ));
        }
    }
    let widths = pieces.iter().map(|(piece, _)| u128::from(piece.last.0 - piece.first.0) + 1);
    debug_assert_eq!(widths.sum::<u128>(), width(tablet), "the pieces cover the tablet");
    pieces
}

/// Collects pieces into commands of limited size.
#[derive(Default)]
struct Batches {
    full: Vec<BTreeMap<ServerId, Vec<TabletGrant>>>,
    last: BTreeMap<ServerId, Vec<TabletGrant>>,
    count: usize,
}

impl Batches {
    fn add(&mut self, pieces: Vec<(TabletGrant, ServerId)>) {
        if self.count + pieces.len() > MAX_PLANNED_TABLETS {
            self.full.push(std::mem::take(&mut self.last));
            self.count = 0;
        }
        self.count += pieces.len();
        for (piece, by) in pieces {
            self.last.entry(by).or_default().push(piece);
        }
    }

    fn into_parts(mut self) -> Vec<Parts> {
        self.full.push(self.last);
        let batches = self.full.into_iter().filter(|batch| !batch.is_empty());
        let parts = |batch: BTreeMap<ServerId, Vec<TabletGrant>>| {
            batch.into_iter().map(|(by, grants)| (grants, by)).collect()
        };
        batches.map(parts).collect()
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::LogPosition;
    use ramkeep_wire::coordinator::TabletState;

    use super::*;

    fn tablet(table: u32, first: u64, last: u64) -> Tablet {
        Tablet {
            table: TableId(table),
            first: KeyHash(first),
            last: KeyHash(last),
            owner: ServerId(9),
            takeover: LogPosition::ZERO,
            state: TabletState::Down,
        }
    }

    fn candidates(free: &[u64]) -> Vec<Candidate> {
        let candidate = |(at, free): (usize, &u64)| Candidate {
            server: ServerId(at as u64 + 1),
            free: *free,
            copied: u64::MAX,
            busy: 0,
            lacks_cores: false,
        };
        free.iter().enumerate().map(candidate).collect()
    }

    fn shares(ids: &[u64]) -> Vec<Share> {
        let even = |id: &u64| Share { by: ServerId(*id), weight: 1 };
        ids.iter().map(even).collect()
    }

    fn spread(tablets: usize) -> impl Fn(TableId) -> LostTable {
        move |_| LostTable { tablets, whole: None }
    }

    /// The choice for the only log that is down.
    fn choose(all: &[Candidate], bytes: u64, objects: u64, partition: Option<u64>) -> Vec<Share> {
        super::choose(all, idle_masters(all, 1.0), bytes, objects, partition)
    }

    #[test]
    fn a_log_is_split_only_among_masters_that_no_other_needs() {
        let free = 8 << 30;
        let master = |id| Candidate {
            server: ServerId(id),
            free,
            copied: free,
            busy: 0,
            lacks_cores: false,
        };
        let all = [1, 2, 3, 4, 5].map(master);
        let masters = |part| super::choose(&all, idle_masters(&all, part), 4 << 30, 0, None).len();
        assert_eq!([0.01, 0.2, 0.3, 0.5, 0.99].map(masters), [1, 1, 1, 2, 5]);
    }

    #[test]
    fn small_tables_stay_whole_and_are_shared_out_by_their_bytes() {
        let down: Vec<_> = (1..=120).map(|table| tablet(table, 0, u64::MAX)).collect();
        let bytes = |table: TableId| u64::from(table.0).pow(2);
        let kept = |table| LostTable { tablets: 1, whole: Some(bytes(table)) };
        let parts = plan(&down, &shares(&[1, 2, 3]), kept, 1_000).concat();
        assert_eq!(parts.iter().map(|(grants, _)| grants.len()).sum::<usize>(), 120);
        let third = down.iter().map(|tablet| bytes(tablet.table)).sum::<u64>() / 3;
        for (grants, _) in parts {
            let sum: u64 = grants.iter().map(|grant| bytes(grant.table)).sum();
            assert!(sum.abs_diff(third) < third / 100, "{sum} of {third}");
        }
    }

    #[test]
    fn a_table_stays_whole_only_if_every_master_has_room_for_it() {
        let limit = |free: u64| {
            whole_table_limit(&candidates(&[u64::MAX, free << 20]), &shares(&[1, 2]), 640 << 20)
                >> 20
        };
        assert_eq!([1_000, 400, 320].map(limit), [320, 80, 10]);
    }

    #[test]
    fn a_small_log_goes_to_one_master_and_a_large_one_to_as_many_as_it_needs() {
        let plenty = candidates(&[u64::MAX; 5]);
        assert_eq!(choose(&plenty, 1 << 20, 1, None), shares(&[1]));
        assert_eq!(choose(&plenty, 3 * PARTITION_BYTES, 1, None).len(), 3);
        assert_eq!(choose(&plenty, 1, 4 * PARTITION_OBJECTS, None).len(), 4);
        assert_eq!(choose(&plenty, u64::MAX / 2, 1, None).len(), 5, "all there are");
        assert_eq!(choose(&[], 1, 1, None), shares(&[]));
    }

    #[test]
    fn servers_on_one_machine_share_a_log_only_if_it_has_the_cores_or_the_operator_asks() {
        let chosen = |cores, size| {
            let mut all = candidates(&[u64::MAX; 6]);
            share_machines(&mut all, cores, |id| Some(BootId([u8::from(id.0 > 3); 16])));
            choose(&all, 6 * PARTITION_BYTES, 1, size)
        };
        assert_eq!(chosen(2, None), shares(&[1, 4]));
        assert_eq!(chosen(2 * CORES_PER_REPLAY, None), shares(&[1, 2, 4, 5]));
        assert_eq!(chosen(2, Some(2 * PARTITION_BYTES)), shares(&[1, 4, 2]));
    }

    #[test]
    fn masters_without_memory_for_a_share_are_not_chosen() {
        let some = candidates(&[10, 600, 100, 700]);
        assert_eq!(choose(&some, 600, 0, None), shares(&[2]));
        assert_eq!(choose(&some, 1_200, 0, None), shares(&[2, 4]));
        // No master can hold an equal share, so shares are weighted by free memory.
        let weights = |bytes| {
            let all = choose(&some, bytes, 0, None);
            all.iter().map(|share| share.weight).collect::<Vec<_>>()
        };
        assert_eq!(weights(1_300), [10, 600, 100, 700]);
    }

    #[test]
    fn shares_are_even_and_tile_every_tablet() {
        let down =
            [tablet(1, 0, (1 << 62) - 1), tablet(1, 3 << 62, u64::MAX), tablet(2, 0, u64::MAX)];
        let masters = shares(&[1, 2, 3]);
        let plans = plan(&down, &masters, spread(4), 1_000);
        let [parts] = plans.as_slice() else {
            panic!("{plans:?}");
        };
        for (grants, by) in parts {
            let sum = |table: u32| -> u128 {
                let own = grants.iter().filter(|grant| grant.table == TableId(table));
                own.map(|g| u128::from(g.last.0 - g.first.0) + 1).sum()
            };
            assert!(sum(1).abs_diff((1 << 63) / 3) <= 2, "{by:?} {}", sum(1));
            assert!(sum(2).abs_diff((1 << 64) / 3) <= 2, "{by:?} {}", sum(2));
        }
        for tablet in &down {
            let mut own: Vec<_> = parts
                .iter()
                .flat_map(|(grants, _)| grants)
                .filter(|g| {
                    g.table == tablet.table && g.first >= tablet.first && g.last <= tablet.last
                })
                .collect();
            own.sort_unstable();
            assert_eq!(own.first().map(|g| g.first), Some(tablet.first));
            assert_eq!(own.last().map(|g| g.last), Some(tablet.last));
            assert!(own.windows(2).all(|two| two[0].last.0 + 1 == two[1].first.0));
        }
    }

    #[test]
    fn shares_are_as_the_weights_are() {
        let gib = 1_u64 << 30;
        let table = tablet(1, 0, u64::MAX);
        let weights = [gib, 2 * gib, 5 * gib, u64::MAX / 1_000];
        for count in [3, 4] {
            let weigh = |(by, weight): (u64, &u64)| Share { by: ServerId(by), weight: *weight };
            let masters: Vec<_> = (0..).zip(&weights[..count]).map(weigh).collect();
            let sum: u128 = masters.iter().map(|share| u128::from(share.weight)).sum();
            let pieces = split(&table, &[&table], &masters);
            for share in &masters {
                let own = pieces.iter().filter(|(_, by)| *by == share.by);
                let own: u128 = own.map(|(g, _)| u128::from(g.last.0 - g.first.0) + 1).sum();
                let due = (u128::from(share.weight) << 40) / sum;
                assert!((own >> 24).abs_diff(due) <= 1, "{share:?} {own}");
            }
        }
    }

    #[test]
    fn a_table_or_map_that_is_full_is_not_cut_further() {
        let down: Vec<_> = (0..1_024_u64)
            .map(|at| tablet(1, at << 54, ((at + 1) << 54).wrapping_sub(1)))
            .collect();
        let masters = shares(&[1, 2]);
        for room in [0, 1_000] {
            let plans = plan(&down, &masters, spread(1_024), room);
            let given: Vec<usize> = plans.iter().flatten().map(|(g, _)| g.len()).collect();
            assert_eq!(given, [512, 512]);
        }
    }

    #[test]
    fn very_many_tablets_take_several_commands() {
        let down: Vec<_> = (1..=12_000).map(|table| tablet(table, 0, u64::MAX)).collect();
        let plans = plan(&down, &shares(&[1, 2]), spread(1), 1_000);
        assert!(plans.len() > 3);
        let per: Vec<usize> =
            plans.iter().map(|parts| parts.iter().map(|(grants, _)| grants.len()).sum()).collect();
        assert!(per.iter().all(|given| *given <= MAX_PLANNED_TABLETS), "{per:?}");
        assert_eq!(per.iter().sum::<usize>(), 13_000, "as many splits as there is room for");
    }
}
