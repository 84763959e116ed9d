//! Whole runs: the same seed gives the same bytes, and nothing is found.

use std::collections::BTreeSet;

use sim::faults::{CutKind, Sickness};
use sim::run::{Options, RunReport, StandbyCounts, run};
use sim::trace::Lines;

/// Few, for builds without optimisation; `.ci/soak` runs more.
const SEEDS: u64 = 4;

fn play(seed: u64, lines: Lines) -> RunReport {
    run_clean(Options { lines, ..Options::of(seed) })
}

/// Runs a seed, and asserts that it has no findings.
fn run_clean(options: Options) -> RunReport {
    let report = run(options);
    assert_eq!(report.findings, Vec::<String>::new(), "{options:?}");
    report
}

#[test]
fn a_seed_gives_the_same_bytes_twice() {
    let seed = 3;
    let one = play(seed, Lines::No);
    let two = play(seed, Lines::Last(50));
    assert!(one.events > 500, "the seed did something");
    assert_eq!(one.trace, two.trace);
    assert_eq!(
        (one.events, one.operations, one.envelopes, one.recoveries),
        (two.events, two.operations, two.envelopes, two.recoveries)
    );
    let again = play(seed, Lines::Last(50));
    assert_eq!(two.lines, again.lines);
    assert_ne!(one.trace, play(seed + 1, Lines::No).trace);
}

#[test]
fn nothing_is_found_in_the_first_seeds() {
    let mut operations = 0;
    let mut refused = 0;
    let mut recoveries = 0;
    let mut faults = 0;
    for seed in 0..SEEDS {
        let report = play(seed, Lines::No);
        operations += report.operations;
        refused += report.refused;
        recoveries += report.recoveries;
        faults += report.faults.values().sum::<u32>();
    }
    // The runs do something: most operations succeed, faults happen, logs are recovered.
    assert!(operations > 1_000, "{operations}");
    assert!(refused < operations as u64 / 4, "{refused} of {operations}");
    assert!(recoveries > 50 && faults > 20, "{recoveries} {faults}");
}

#[test]
fn nothing_that_one_backup_forges_withholds_or_brings_back_is_served() {
    for seed in 0..SEEDS {
        run_clean(Options { liar: true, ..Options::of(seed) });
    }
}

#[test]
fn a_cluster_is_upgraded_under_faults() {
    let reports =
        (0..SEEDS).map(|seed| run_clean(Options { mixed: true, ..Options::of(seed) }).raised);
    assert!(reports.collect::<Vec<_>>().contains(&Some(true)));
}

#[test]
fn a_cluster_is_upgraded_under_faults_and_transactions() {
    let mut has_gone_back = false;
    let mut has_risen = false;
    for seed in 1_001..1_009 {
        let report = run_clean(Options {
            mixed: true,
            transactions: true,
            lines: Lines::Last(usize::MAX),
            ..Options::of(seed)
        });
        let says = |words: &str| report.lines.iter().any(|line| line.contains(words));
        has_gone_back |= says(&format!("gets version {}", ramkeep_wire::ProtocolVersion::OLDEST));
        has_risen |= report.raised == Some(true);
    }
    assert!(has_gone_back && has_risen);
}

#[test]
fn whole_machines_fail_while_writes_are_degraded() {
    for power in [false, true] {
        let options = |seed| Options { machines: true, standbys: true, power, ..Options::of(seed) };
        assert!((0..4 * SEEDS).any(|seed| run_clean(options(seed)).was_degraded));
    }
}

#[test]
fn snapshots_under_faults_show_one_instant() {
    let reports = (0..SEEDS / 2)
        .map(|seed| run_clean(Options { snapshots: true, ..Options::of(seed) }).snapshots.0);
    assert!(reports.sum::<usize>() >= 4);
}

#[test]
fn restores_beside_transactions_recoveries_and_moves_repeat_no_version() {
    let mut counts = sim::check::restores::RestoreCounts::default();
    // A run has only a few restores, so seeds follow until there were some of each kind.
    let has_all_kinds = (0..4 * SEEDS).any(|seed| {
        let options = Options { restores: true, moves: true, ..Options::of(seed) };
        counts.add(run_clean(options).restores);
        counts.kept > 0 && counts.renumbered > 0 && counts.commits > 0
    });
    assert!(has_all_kinds, "{counts}");
}

#[test]
fn power_failures_cost_only_the_tails_of_logs() {
    let tails = |seed| run_clean(Options { power: true, ..Options::of(seed) }).power.tails;
    // Not every run loses a tail, so more seeds follow until one has.
    let lost: u32 = (0..SEEDS).map(tails).sum();
    assert!(lost > 0 || (SEEDS..SEEDS + 60).any(|seed| tails(seed) > 0));
}

#[test]
fn fronts_run_with_all_other_switches_and_give_the_same_bytes_twice() {
    let mut runs = (1..20).map(with_drawable_switches).map(|options| (options, run_clean(options)));
    let eventful = runs.find(|(_, report)| {
        let counts = report.redis;
        counts.done > 100 && counts.kills > 0 && counts.snapshots > 0 && counts.audits == 1
    });
    let (options, report) = eventful.expect("no seed has a kill, a snapshot and an audit");
    assert_eq!(report.trace, run_clean(options).trace);
}

#[test]
fn collectors_behind_slow_disks_divide_the_commits_that_masters_give_up() {
    let report = run_clean(with_drawable_switches(8));
    assert_eq!(report.redis.audits, 1);
}

#[test]
fn clusters_work_around_every_kind_of_partial_cut() {
    for (seed, kind) in (0..).zip(CutKind::ALL) {
        let report = run_clean(Options { network: true, ..Options::of(seed) });
        assert_eq!(report.cut.map(|cut| cut.kind), Some(kind));
    }
}

#[test]
fn clusters_ride_out_every_sickness() {
    for (seed, sickness) in (0..).zip(Sickness::ALL) {
        let report = run_clean(Options { network: true, sick: true, ..Options::of(seed) });
        assert_eq!(report.sick.map(|outcome| outcome.sickness), Some(sickness));
    }
}

fn sick_with(sickness: Sickness, seed: u64) -> Options {
    Options { network: true, sick: true, sickness: Some(sickness), ..Options::of(seed) }
}

#[test]
fn a_server_that_returns_with_a_hung_disk_holds_up_no_recovery() {
    for seed in [185, 915] {
        run_clean(Options { standbys: true, ..sick_with(Sickness::HungDisk, seed) });
    }
}

/// It has freed its old replicas, so its disk would be full only when it counts again.
#[test]
fn a_server_that_returns_with_a_full_disk_holds_up_no_recovery() {
    for seed in [383, 443] {
        run_clean(Options { standbys: true, ..sick_with(Sickness::FullDisk, seed) });
    }
}

/// Four servers avoid the small disk, and three cannot.
#[test]
fn a_cluster_is_not_whole_if_a_loss_would_fill_one_disk() {
    run_clean(sick_with(Sickness::FullDisk, 2753).with_drawn_switches());
}

#[test]
fn a_draining_backup_stands_in_for_a_full_disk() {
    run_clean(sick_with(Sickness::FullDisk, 2593).with_drawn_switches());
}

#[test]
fn replicas_on_a_failed_disk_are_freed_after_its_repair_and_a_restart() {
    run_clean(Options::of(3473).with_drawn_switches());
}

#[test]
fn a_partial_cut_runs_with_the_other_switches_and_gives_the_same_bytes_twice() {
    let options = Options {
        network: true,
        snapshots: true,
        moves: true,
        transactions: true,
        fronts: true,
        ..Options::of(0)
    };
    let report = run_clean(options);
    assert!(report.cut.is_some_and(|cut| cut.taken_out.is_some()));
    assert!(
        report.snapshots.0 > 0 && report.attempts[0] > 0 && report.redis.done > 0,
        "{report:?}"
    );
    assert_eq!(report.trace, run_clean(options).trace);
}

#[test]
fn seeds_with_standbys_reach_second_crashes_reliefs_and_repairs() {
    let mut all = StandbyCounts::default();
    let has_reached_all = (0..60).any(|seed| {
        let report = run_clean(Options { standbys: true, ..Options::of(seed) });
        all.add(&report.standbys);
        let StandbyCounts { takeovers, second_crashes, reliefs, repairs, failed_pages, leaves } =
            all;
        ![takeovers, second_crashes, reliefs, repairs, failed_pages, leaves].contains(&0)
    });
    assert!(has_reached_all, "{all}");
}

#[test]
fn standbys_run_with_the_other_switches_and_give_the_same_bytes_twice() {
    let drawn =
        (5..40).map(|seed| Options { standbys: true, ..Options::of(seed) }.with_drawn_switches());
    let mut runs =
        drawn.filter(|options| options.power).map(|options| (options, run_clean(options)));
    let eventful = runs.find(|(_, report)| report.standbys.second_crashes > 0);
    let (options, report) = eventful.expect("no seed has a second crash during an adoption");
    assert_eq!(report.trace, run_clean(options).trace);
}

#[test]
fn seeds_draw_every_combination_of_the_switches() {
    let switches = |seed| {
        let drawn = Options::of(seed).with_drawn_switches();
        [drawn.snapshots, drawn.moves, drawn.transactions, drawn.fronts, drawn.power]
    };
    assert_eq!(BTreeSet::from_iter((0..1_000).map(switches)).len(), 32);
}

/// Writers on a full master wait for a search for overdue objects. They time out if it pauses.
#[test]
fn a_full_master_ends_its_search_for_overdue_objects_in_time() {
    play(449, Lines::No);
}

/// A standby begins a takeover and a plain replay at the same position. Only one is an adoption.
#[test]
fn a_replay_beside_a_takeover_is_no_adoption() {
    let report = run_clean(Options { standbys: true, ..Options::of(187) });
    assert!(report.standbys.takeovers > 0);
}

/// Its calls have piled up while a tablet was down.
#[test]
fn a_run_waits_for_the_client_of_the_cold_objects() {
    run_clean(Options { standbys: true, ..Options::of(943) }.with_drawn_switches());
}

#[test]
fn the_last_audit_runs_also_if_tablets_come_back_during_the_last_reads() {
    run_clean(
        Options { standbys: true, moves: true, ..Options::of(100_012) }.with_drawn_switches(),
    );
}

/// The removal reaches no backup of the source, and the move then leaves the key out.
#[test]
fn a_removal_that_only_a_move_keeps_is_no_loss() {
    run_clean(Options { standbys: true, ..Options::of(2184) }.with_drawn_switches());
}

/// All masters are full, so writes and scans of the standby wait until a server is added.
#[test]
fn a_new_server_ends_an_adoption_that_fits_nowhere() {
    run_clean(Options { standbys: true, ..Options::of(2663) }.with_drawn_switches());
}

/// The cut has a removal that becomes durable just after it, and that a power failure then loses.
#[test]
fn a_snapshot_may_see_a_removal_that_is_lost_later() {
    run_clean(Options { standbys: true, ..Options::of(3814) }.with_drawn_switches());
}

/// The write reaches no backup over the network, but its master saves its log when the power fails.
#[test]
fn a_write_that_only_a_saved_log_has_is_recovered() {
    run_clean(Options { standbys: true, ..Options::of(106) }.with_drawn_switches());
}

/// A wrong MTU drops the maps that the server asks for, and its heartbeats wait behind them.
#[test]
fn a_sick_server_is_taken_out_although_its_heartbeats_have_gaps() {
    run_clean(Options { sick: true, ..Options::of(2503) }.with_drawn_switches());
}

/// Turns on every switch that `--drawn` can choose.
fn with_drawable_switches(seed: u64) -> Options {
    Options {
        snapshots: true,
        moves: true,
        transactions: true,
        fronts: true,
        power: true,
        ..Options::of(seed)
    }
}

/// Two increments reach no backup of the source. The target gets the second state, and answers both.
#[test]
fn a_version_that_only_a_moved_result_has_is_no_finding() {
    run_clean(Options { waits: true, standbys: true, ..with_drawable_switches(3124) });
}

/// The ranges that an overfull standby offers take more room than it was asked for, and than any target has.
#[test]
fn a_relief_that_does_not_fit_is_retried_with_less() {
    run_clean(Options { waits: true, standbys: true, ..Options::of(101) }.with_drawn_switches());
}

/// Clients queue for a lock whose master then dies, and fits on no other.
#[test]
fn a_lock_whose_tablet_stays_down_is_no_finding() {
    run_clean(Options { waits: true, standbys: true, ..Options::of(1163) }.with_drawn_switches());
}

#[test]
fn seeds_with_a_rescue_take_missed_decisions_from_mirrors_and_give_the_same_bytes_twice() {
    let options = |seed| Options { rescue: true, moves: true, standbys: true, ..Options::of(seed) };
    let mut runs = (0..20).map(options).map(|options| (options, run_clean(options)));
    let eventful = runs.find(|(_, report)| report.rescue.missed > 0);
    let (options, report) = eventful.expect("no survivor has missed a decision");
    assert_eq!(report.trace, run_clean(options).trace);
}

/// A wiped coordinator rejoins only when the faults pause, or when another's disk is fast again.
#[test]
fn a_rescue_waits_for_a_whole_group() {
    for seed in [13, 52] {
        let options = Options { rescue: true, moves: true, standbys: true, ..Options::of(seed) };
        assert_eq!(run_clean(options).rescue.rescues, 1);
    }
}

/// Two of three servers are declared crashed, and the third is down when the coordinators are lost.
#[test]
fn a_rescue_waits_for_the_only_current_mirror() {
    let options = Options { rescue: true, moves: true, standbys: true, ..Options::of(857) };
    assert_eq!(run_clean(Options { machines: true, ..options }).rescue.rescues, 1);
}

/// A table is made while all its masters are down, just before the coordinators are lost.
#[test]
fn a_table_that_a_client_has_heard_of_outlives_a_rescue() {
    assert_eq!(run_clean(Options { rescue: true, ..Options::of(2637) }).rescue.rescues, 1);
}

/// A fast commit makes the bank's first token, and a power failure takes it back.
#[test]
fn an_audit_may_miss_a_token_that_only_a_fast_commit_has_made() {
    run_clean(Options { waits: true, moves: true, power: true, ..Options::of(850_465) });
}
