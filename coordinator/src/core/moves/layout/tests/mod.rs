//! Tests of the planner alone, on a model in which every move succeeds at once.

mod model;

use std::time::Instant;

use proptest::prelude::*;
use ramkeep_wire::limits::MAX_TABLES;

use self::model::{MIB, ModelCluster, ONE_MASTER};
use super::*;
use crate::core::moves::thresholds::MIN_MOVED_WIDTH;

const GIB: u64 = 1 << 30;
const REQUESTED: Option<Placement> = Some(Placement::Spread(SpreadCause::Requested));

fn spread(cause: SpreadCause, masters: usize) -> (Option<Placement>, usize) {
    (Some(Placement::Spread(cause)), masters)
}

#[test]
fn the_example_in_thresholds_rs_holds() {
    use MoveGoal::{Even, Relieve, Spread};
    let mut cluster = ModelCluster::new([GIB; 3]);
    let [orders, users] = [0, 60].map(|mib| cluster.create(ONE_MASTER, mib * MIB));
    let grow_to = |cluster: &mut ModelCluster, mib: u64| {
        cluster.tables[orders].bytes = mib * MIB;
        cluster.moves_until_rest()
    };
    assert_eq!(grow_to(&mut cluster, 240), []);
    assert_eq!(grow_to(&mut cluster, 300), [(Spread, 0, 2, 100), (Spread, 0, 1, 100)]);

    assert_eq!(grow_to(&mut cluster, 1_200), []);
    cluster.join(GIB);
    assert_eq!(cluster.moves_until_rest(), [0, 1, 2].map(|from| (Even, from, 3, 100)));

    assert_eq!(grow_to(&mut cluster, 2_800), [0, 2, 3].map(|to| (Spread, 1, to, 15)));
    assert_eq!(cluster.place_of(users), spread(SpreadCause::Memory, 4));
    assert_eq!(grow_to(&mut cluster, 3_840), []);

    cluster.join(GIB);
    assert_eq!(cluster.plan().pressed.len(), 4);
    let mut moves = cluster.moves_until_rest();
    moves[..4].sort_unstable();
    assert_eq!(moves[..4], [0, 1, 2, 3].map(|from| (Relieve, from, 4, 64)));
    assert!(cluster.mebibytes().iter().all(|mib| mib.abs_diff(780) <= 15));
}

#[test]
fn a_table_spreads_evenly_over_fifty_masters_at_a_quarter_of_one_and_stays_so() {
    let mut cluster = ModelCluster::new([GIB; 50]);
    let table = cluster.create(ONE_MASTER, 255 * MIB);
    assert_eq!((cluster.settle(), cluster.place_of(table)), (0, (ONE_MASTER, 1)));
    cluster.tables[table].bytes = 275 * MIB;
    assert_eq!((cluster.settle(), cluster.place_of(table)), (49, spread(SpreadCause::Size, 50)));
    assert_eq!(cluster.mebibytes(), [5; 50]);
    cluster.tables[table].bytes = 0;
    assert_eq!(cluster.settle(), 0);
}

#[test]
fn a_table_spreads_sooner_if_backups_are_small() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    cluster.backup_bytes = Some(400 * MIB);
    let [small, large] = [49, 51].map(|mib| cluster.create(ONE_MASTER, mib * MIB));
    cluster.settle();
    assert_eq!(cluster.place_of(small), (ONE_MASTER, 1));
    assert_eq!(cluster.place_of(large), spread(SpreadCause::Size, 3));
}

#[test]
fn tables_that_grow_fast_side_by_side_spread_before_one_alone_is_too_large() {
    for (growth, spreading) in [(Growth::Slow, 0), (Growth::Fast, 2)] {
        let mut cluster = ModelCluster::new([GIB; 3]);
        for mib in [130, 0, 0, 130] {
            let table = cluster.create(ONE_MASTER, mib * MIB);
            cluster.tables[table].growth = growth;
        }
        cluster.settle();
        assert_eq!(
            cluster.tables.iter().filter(|it| it.placement != ONE_MASTER).count(),
            spreading
        );
        assert!(cluster.mebibytes().iter().all(|mib| *mib <= 130));
    }
}

#[test]
fn a_table_that_grows_fast_is_evened_out_only_if_its_parts_differ_much() {
    let moves = |lumps: u64, growth| {
        let mut cluster = ModelCluster::new([GIB; 3]);
        let table = cluster.create(REQUESTED, 300 * MIB);
        cluster.settle();
        cluster.tables[table].lumps = Vec::from_iter((0..lumps).map(|at| (at << 56, MIB)));
        cluster.tables[table].growth = growth;
        cluster.settle()
    };
    assert_eq!(moves(15, Growth::Fast), 0);
    assert!(moves(15, Growth::Slow) > 0 && moves(40, Growth::Fast) > 0);
}

#[test]
fn tables_spread_when_they_are_too_large_together_and_the_others_stay() {
    let mut cluster = ModelCluster::new([240 * MIB; 3]);
    let tables = [52, 50, 50, 50].map(|mib| cluster.create(ONE_MASTER, mib * MIB));
    cluster.settle();
    assert_eq!(tables.map(|table| cluster.place_of(table).1), [3, 1, 1, 1]);
}

#[test]
fn a_master_that_is_away_spreads_no_table() {
    let mut cluster = ModelCluster::new([240 * MIB; 3]);
    let tables = [50; 3].map(|mib| cluster.create(ONE_MASTER, mib * MIB));
    cluster.crash(0, 1);
    cluster.settle();
    cluster.restart(0);
    cluster.settle();
    assert_eq!(tables.map(|table| cluster.place_of(table)), [(ONE_MASTER, 1); 3]);
    assert_eq!(cluster.mebibytes(), [50; 3]);
}

#[test]
fn a_guest_spreads_only_if_writes_are_about_to_fill_its_master() {
    for (growth, expected) in
        [(Growth::None, ONE_MASTER), (Growth::Slow, spread(SpreadCause::Size, 0).0)]
    {
        let mut cluster = ModelCluster::new([240 * MIB; 8]);
        cluster.balances = false;
        let tables = [55, 54, 54, 54].map(|mib| cluster.create(ONE_MASTER, mib * MIB));
        cluster.tables[tables[1]].growth = growth;
        (1..4).for_each(|master| cluster.crash(master, 0));
        cluster.settle();
        assert_eq!(
            tables.map(|it| cluster.place_of(it).0),
            [expected, ONE_MASTER, ONE_MASTER, ONE_MASTER]
        );
    }
}

#[test]
fn an_empty_table_spreads_before_the_cluster_is_too_full_for_that_or_waits_for_room() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    let empty = cluster.create(ONE_MASTER, 0);
    let large = cluster.create(REQUESTED, 0);
    let waiting = (Some(Placement::Spreading(SpreadCause::Memory)), 1);
    for (percent, expected) in
        [(60, (ONE_MASTER, 1)), (90, waiting), (70, spread(SpreadCause::Memory, 3))]
    {
        cluster.tables[large].bytes = 3 * GIB * percent / 100;
        cluster.settle();
        assert_eq!(cluster.place_of(empty), expected);
        assert_eq!(
            cluster.plan().waits.get(&MoveGoal::Spread),
            (expected == waiting).then_some(&NO_ROOM)
        );
    }
}

#[test]
fn a_cache_spreads_while_it_is_empty_unless_its_quota_fits_one_master() {
    let evicts = spread(SpreadCause::Eviction, 3);
    for (limit, expected) in [(u64::MAX, evicts), (GIB, evicts), (MIB, (ONE_MASTER, 1))] {
        let mut cluster = ModelCluster::new([GIB; 3]);
        let table = cluster.create(ONE_MASTER, 0);
        cluster.tables[table].cache_limit = Some(limit);
        cluster.settle();
        assert_eq!(cluster.place_of(table), expected);
    }
}

#[test]
fn a_thousand_tables_use_all_masters_and_move_whole_to_a_new_one() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    (0..1_000).for_each(|_| _ = cluster.create(ONE_MASTER, 2 * MIB));
    assert_eq!(cluster.settle(), 0);
    cluster.join(GIB);
    assert!(cluster.settle() <= 4);
    assert!(cluster.mebibytes().iter().all(|mib| (450..=525).contains(mib)));
    assert!((0..1_000).all(|table| cluster.place_of(table) == (ONE_MASTER, 1)));
}

#[test]
fn small_tables_are_shared_out_by_number_and_a_small_spread_one_regains_its_owners() {
    let mut cluster = ModelCluster::new([240 * MIB; 3]);
    (0..12).for_each(|_| _ = cluster.create(ONE_MASTER, 1_000));
    let wide = cluster.create(REQUESTED, 1_000);
    for master in 0..3 {
        cluster.crash(master, (master + 1) % 3);
        cluster.restart(master);
    }
    cluster.settle();
    assert_eq!((cluster.kept_counts(), cluster.place_of(wide).1), (vec![4; 3], 3));
}

#[test]
fn two_large_or_two_busy_tables_do_not_share_a_master() {
    for (mib, rate) in [(100, 0), (0, 30_000)] {
        let mut cluster = ModelCluster::new([GIB; 3]);
        for is_heavy in [1, 0, 0, 1, 0, 0] {
            let table = cluster.create(ONE_MASTER, is_heavy * mib * MIB);
            cluster.tables[table].rate = is_heavy * rate;
        }
        cluster.settle();
        assert_ne!(cluster.tables[0].tablets[0].owner, cluster.tables[3].tablets[0].owner);
        assert_eq!(cluster.kept_counts(), [2; 3]);
    }
}

#[test]
fn split_tables_are_gathered_by_few_moves() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    for _ in 0..120 {
        let table = cluster.create(REQUESTED, MIB / 10);
        cluster.tables[table].placement = ONE_MASTER;
    }
    assert!(cluster.settle() <= 6);
    assert!((0..120).all(|table| cluster.place_of(table).1 == 1));
    assert!(cluster.kept_counts().iter().all(|count| (35..=45).contains(count)));
}

#[test]
fn tables_together_share_a_master_and_new_tables_hold_up_no_move() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    for number in 0..30 {
        let table = cluster.create(ONE_MASTER, MIB);
        cluster.tables[table].is_together = number < 3;
        cluster.tables[table].is_served = number < 24;
    }
    cluster.join(GIB);
    cluster.settle();
    assert!(
        (1..3).all(|at| cluster.tables[at].tablets[0].owner == cluster.tables[0].tablets[0].owner)
    );
    assert!(cluster.kept_counts()[3] >= 6);
}

#[test]
fn one_more_among_a_thousand_is_filled_by_few_moves() {
    let mut cluster = ModelCluster::new([GIB; 900]);
    cluster.create(REQUESTED, 450 * GIB);
    cluster.join(GIB);
    assert!((1..=40).contains(&cluster.settle()));
    assert!(cluster.mebibytes()[900] > 480);
}

#[test]
fn a_full_map_moves_whole_tablets_to_a_new_master() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    (0..100).for_each(|_| _ = cluster.create(None, 10 * MIB));
    cluster.max_tablets = 300;
    cluster.join(GIB);
    cluster.settle();
    assert!(
        cluster.mebibytes().iter().all(|mib| (220..=280).contains(mib)),
        "{:?}",
        cluster.mebibytes()
    );
}

#[test]
fn every_full_master_is_relieved_before_one_is_even() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    cluster.create(REQUESTED, 3 * GIB);
    (0..3).for_each(|_| cluster.join(GIB));
    let plan = cluster.plan();
    let first = plan.moves[..3].iter().filter(|it| it.goal == MoveGoal::Relieve);
    assert_eq!(BTreeSet::from_iter(first.flat_map(|it| [it.from, it.to])).len(), 6);
    cluster.settle();
    assert!(cluster.mebibytes().iter().all(|mib| (480..=540).contains(mib)));
}

#[test]
fn writers_wait_for_every_nearly_full_master_whose_move_is_due() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    let table = cluster.create(REQUESTED, 3 * GIB);
    assert_eq!(cluster.plan().pressed.len(), 0, "no master has room, so writers are refused");
    cluster.join(GIB);
    assert_eq!(cluster.plan().pressed.len(), 3, "two of these must wait for the only target");
    cluster.tables[table].bytes = 2 * GIB;
    let plan = cluster.plan();
    assert!(!plan.moves.is_empty() && plan.pressed.is_empty());
}

#[test]
fn a_master_that_indexes_have_filled_is_relieved_and_stays_so() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    cluster.create(REQUESTED, GIB);
    cluster.masters[0].overhead = 680 * MIB;
    assert_eq!(cluster.settle(), 1);
    assert!(cluster.mebibytes()[0] < 325 && cluster.plan().is_at_rest());
}

#[test]
fn a_master_that_is_too_small_for_a_move_gets_no_part() {
    let mut cluster = ModelCluster::new([GIB, GIB, 4 * MIB]);
    let table = cluster.create(ONE_MASTER, 600 * MIB);
    cluster.settle();
    assert_eq!(cluster.place_of(table), spread(SpreadCause::Size, 2));
    assert!(cluster.plan().is_at_rest());
}

#[test]
fn a_spread_that_waits_for_a_full_master_is_evened_among_the_others() {
    let mut cluster = ModelCluster::new([GIB; 4]);
    cluster.masters[3].overhead = GIB / 8 * 7;
    let table = cluster.create(ONE_MASTER, 960 * MIB);
    cluster.settle();
    cluster.tables[table].bytes = 2_000 * MIB;
    cluster.settle();
    assert_eq!(cluster.place_of(table), (Some(Placement::Spreading(SpreadCause::Size)), 3));
    assert!(cluster.mebibytes().iter().all(|mib| *mib < 720), "{:?}", cluster.mebibytes());
}

#[test]
fn a_table_that_is_small_for_the_cluster_spreads_before_it_fills_a_small_master() {
    let mut cluster = ModelCluster::new([64 * MIB, 64 * GIB, 64 * GIB]);
    let table = cluster.create(ONE_MASTER, 20 * MIB);
    cluster.tables[table].growth = Growth::Fast;
    cluster.settle();
    assert_eq!(cluster.place_of(table), spread(SpreadCause::Size, 3));
}

#[test]
fn relief_tries_each_target_and_says_so_if_all_have_given_the_ranges_away() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    let table = cluster.create(REQUESTED, GIB);
    cluster.masters[0].overhead = 680 * MIB;
    let range = crate::state::grant(&cluster.tables[table].tablets[0]);
    let mut bar = |target| {
        cluster.history.record(ServerId(target), range, &TableSize::default(), false);
        let plan = cluster.plan();
        let relief = plan.moves.iter().find(|it| it.goal == MoveGoal::Relieve);
        (relief.map(|it| it.to), plan.waits.get(&MoveGoal::Relieve).copied())
    };
    assert_eq!(bar(2), (Some(ServerId(1)), None));
    assert_eq!(bar(1), (None, Some(parts::RELIEF_WOULD_RETURN)));
}

#[test]
fn a_cluster_without_room_for_a_move_says_so() {
    let mut cluster = ModelCluster::new([GIB; 2]);
    let table = cluster.create(REQUESTED, GIB / 10 * 17);
    cluster.tables[table].lumps.push((0, GIB / 8));
    cluster.masters[1].overhead = GIB / 100;
    assert_eq!(cluster.settle(), 0);
    assert_eq!(Vec::from_iter(cluster.plan().waits.into_values()), [NO_ROOM]);
}

#[test]
fn a_lump_that_can_only_go_to_and_fro_comes_to_rest() {
    let mut cluster = ModelCluster::new([GIB; 2]);
    let table = cluster.create(REQUESTED, 0);
    cluster.tables[table].lumps.push((u64::MAX, 40 * MIB));
    assert!(cluster.settle() < 8);
    assert_eq!(cluster.place_of(table).1, 2);
}

#[test]
fn a_table_with_all_its_bytes_under_one_hash_regains_its_owners() {
    let mut cluster = ModelCluster::new([GIB; 3]);
    let table = cluster.create(REQUESTED, 0);
    cluster.tables[table].lumps.push((0, 40 * MIB));
    cluster.settle();
    cluster.crash(1, 2);
    cluster.restart(1);
    cluster.settle();
    assert_eq!(cluster.place_of(table).1, 3);
}

planted::caught! {
    crate::mutants::RANGES_RETURN => a_lump_that_can_only_go_to_and_fro_comes_to_rest,
    crate::mutants::SPREAD_WHILE_AWAY => a_master_that_is_away_spreads_no_table,
    crate::mutants::SPREAD_LOSES_OWNERS => small_tables_are_shared_out_by_number_and_a_small_spread_one_regains_its_owners,
}

/// A random cluster that is at most half full. Its tables have sizes of all magnitudes, and some have lumps.
fn drawn_cluster(seed: u64, masters: usize, tables: usize) -> (ModelCluster, fastrand::Rng) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let kinds = rng.u64(1..=4);
    let mut cluster = ModelCluster::new((0..masters).map(|_| rng.u64(1..=kinds) * GIB));
    let max_bytes = (masters as u64 * GIB / 2 / tables as u64).min(GIB / 2);
    let mut spread_left = 16_000 / masters;
    for _ in 0..tables {
        let is_spread = rng.u8(0..8) == 0 && spread_left > 0;
        spread_left -= usize::from(is_spread);
        let bytes = rng.u64(0..max_bytes) >> (4 * rng.u32(0..4));
        let table = cluster.create(if is_spread { REQUESTED } else { ONE_MASTER }, bytes);
        let table = &mut cluster.tables[table];
        table.rate = if rng.u8(0..4) == 0 { rng.u64(0..20_000) } else { 0 };
        if is_spread && rng.bool() {
            table.lumps =
                (0..rng.u64(1..8)).map(|_| (rng.u64(..), rng.u64(0..=max_bytes / 8))).collect();
        }
    }
    (cluster, rng)
}

/// Checks rules 1 to 4 of docs/design/placement.md on a random cluster, through some crashes and restarts.
fn check_rules(seed: u64, masters: usize, tables: usize) {
    let (mut cluster, mut rng) = drawn_cluster(seed, masters, tables);
    let settle = |cluster: &mut ModelCluster| {
        // The model also checks that no range returns.
        let moves = cluster.settle();
        let tablets: usize = cluster.tables.iter().map(|table| table.tablets.len()).sum();
        // The master of a lump may give away a share of nearly empty hashes, in the smallest steps.
        let lumps: usize = cluster.tables.iter().map(|table| table.lumps.len()).sum();
        let most = 4 * (tablets + masters) + (lumps as f64 / MIN_MOVED_WIDTH) as usize;
        assert!(moves <= most, "{moves} moves for {tablets} tablets and {lumps} lumps");
        let plan = cluster.plan();
        assert!(plan.is_at_rest() || !plan.waits.is_empty());
    };
    settle(&mut cluster);
    cluster.assert_shared_out();
    let placements = Vec::from_iter(cluster.tables.iter().map(|table| table.placement));
    for _ in 0..3 {
        let crashed = rng.usize(0..masters);
        cluster.crash(crashed, (crashed + rng.usize(1..masters)) % masters);
        if rng.bool() {
            settle(&mut cluster);
        }
        cluster.restart(crashed);
    }
    settle(&mut cluster);
    cluster.assert_shared_out();
    assert!(cluster.tables.iter().map(|table| table.placement).eq(placements));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn any_layout_comes_to_rest_is_shared_out_and_outlasts_crashes(
        seed: u64,
        masters in 2..12_usize,
        tables in 1..80_usize,
    ) {
        check_rules(seed, masters, tables);
    }
}

#[test]
#[ignore = "slow"]
fn the_largest_layouts_come_to_rest_are_shared_out_and_outlast_crashes() {
    for (seed, (masters, tables)) in
        (0..).zip([(3, MAX_TABLES), (100, 2_000), (1_000, 50), (1_000, MAX_TABLES)])
    {
        check_rules(seed, masters, tables);
    }
}

/// Quadratic work would take 256 times as long. That is so far above the bound that a busy machine cannot
/// blur the result.
#[test]
#[ignore = "slow"]
fn a_plan_for_sixteen_times_the_cluster_takes_about_sixteen_times_as_long() {
    let [small, large] = [(62, MAX_TABLES / 16), (1_000, MAX_TABLES)].map(|(masters, tables)| {
        let mut cluster = ModelCluster::new(vec![GIB; masters]);
        for number in 0..tables as u64 {
            cluster.create(if number < 8 { REQUESTED } else { ONE_MASTER }, number % 64 * MIB);
        }
        (0..masters / 2).for_each(|master| cluster.crash(master, masters - 1 - master));
        (0..masters / 2).for_each(|master| cluster.restart(master));
        let time = |layout: &Layout<'_>| {
            let began = Instant::now();
            assert!(!layout.plan().moves.is_empty());
            began.elapsed()
        };
        cluster.with_layout(|layout| (0..5).map(|_| time(layout)).min().unwrap())
    });
    println!("{small:?} and {large:?}");
    assert!(large < 48 * small, "{small:?} and {large:?}");
}
