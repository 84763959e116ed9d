//! Every planted fault is caught: by seeds, or by the scenario that it belongs to.
//!
//! `safety.rs` shows that each scenario passes without a fault, so that run is not repeated here.
#![cfg(feature = "mutants")]

mod elsewhere;
mod seeds;

use planted::Mutant;
use ramkeep_backup::mutants as backup;
use ramkeep_coordinator::mutants as coordinator;
use ramkeep_coordinator_client::mutants as control;
use ramkeep_master::mutants as master;
use ramkeep_rpc::mutants as rpc;
use ramkeep_server::mutants as server;
use ramkeep_snapshot::mutants as snapshot;
use ramkeep_wire::mutants as wire;
use sim::run::Options;
use sim::scenarios::{ALL, Scenario};
use sim::trace::Lines;

use crate::elsewhere::ELSEWHERE;

fn catches(scenario: &Scenario, mutant: Mutant) -> bool {
    let played = std::panic::catch_unwind(|| scenario.play(Some(mutant), Lines::No));
    let played = played.unwrap_or_else(|_| Err("a core panicked".to_owned()));
    played.inspect_err(|finding| println!("{}: {}: {finding}", mutant.0, scenario.name)).is_err()
}

fn position_of(name: &str) -> usize {
    let position = ALL.iter().position(|scenario| scenario.name == name);
    position.unwrap_or_else(|| panic!("no scenario is called {name}"))
}

#[test]
fn faults_are_caught_by_their_own_scenario() {
    for (mutant, name) in OWN_SCENARIOS.concat() {
        assert!(catches(&ALL[position_of(name)], mutant), "{mutant:?} is not caught by {name}");
    }
}

/// Searches all scenarios, and then seeds, for each fault that no other test covers.
#[test]
fn every_planted_fault_is_caught() {
    let mut left = sim::mutants();
    left.retain(|mutant| !seeds::is_listed(*mutant));
    for (mutant, _) in OWN_SCENARIOS.concat().iter().chain(ELSEWHERE) {
        left.remove(mutant);
    }
    for mutant in left {
        let hint = HINTS.iter().find(|(listed, _)| *listed == mutant);
        let (earlier, later) = ALL.split_at(hint.map_or(0, |(_, name)| position_of(name)));
        if !later.iter().chain(earlier).any(|scenario| catches(scenario, mutant)) {
            seeds::assert_clean(seeds::search(mutant, "", Options::of(0)));
        }
    }
}

/// The scenario at which the search for a fault begins. `--nocapture` shows where it ends.
const HINTS: &[(Mutant, &str)] = &[
    (server::OBEY_OLD_BALLOTS, "group_orders_under_a_lower_ballot_are_refused"),
    (
        master::LEASE_FROM_RECEIPT,
        "safety_01_a_grant_that_comes_late_counts_from_when_it_was_asked_for",
    ),
    (server::OUTLIVE_THE_DECISION, "safety_01_a_zombie_that_wakes_up_answers_nothing"),
    (master::READ_WITHOUT_LEASE, "safety_01_a_zombie_that_wakes_up_answers_nothing"),
    (master::ACTIVE_TOO_EARLY, "safety_01_old_and_new_head_are_needed_while_the_log_rolls_over"),
    (
        master::LEASE_IGNORES_OLD_HEAD,
        "safety_01_old_and_new_head_are_needed_while_the_log_rolls_over",
    ),
    (master::MISS_DOES_NOT_WAIT, "safety_02_a_miss_waits_for_the_removal_that_it_saw"),
    (rpc::KEEP_BROKEN_CONNECTION, "safety_03_late_bytes_of_an_older_epoch_change_nothing"),
    (server::KEEP_OLD_LINK, "safety_03_late_bytes_of_an_older_epoch_change_nothing"),
    (
        master::LEASE_IGNORES_OLD_SET,
        "safety_03_old_and_new_backups_are_needed_while_a_change_is_under_way",
    ),
    (master::REUSE_EPOCH, "safety_03_stale_copy_of_a_tried_epoch_is_never_the_end"),
    (backup::INVENTORY_BEFORE_WAITING, "safety_05_a_backup_waits_out_its_grant"),
    (backup::HEAR_FENCED, "safety_05_what_a_zombie_writes_is_not_taken"),
    (server::KNOW_BEFORE_FENCING, "safety_05_what_a_zombie_writes_is_not_taken"),
    (rpc::IGNORE_SERVER_ID, "safety_06_a_restarted_backup_is_not_the_one_before"),
    (backup::FORGET_GRANTS, "safety_06_a_restarted_backup_waits_for_what_it_has_forgotten"),
    (backup::NO_CLOCK_MARGIN, "safety_07_clock_rates_at_the_bound_change_nothing"),
    (master::MISSING_SEGMENT_IGNORED, "safety_12_a_missing_segment_keeps_the_tablets_down"),
    (coordinator::SHORTEST_END, "safety_12_an_old_shorter_copy_takes_nothing_away"),
    (master::DIGEST_FORGETS_SEGMENT, "safety_12_the_end_can_be_chosen_at_every_moment"),
    (coordinator::END_IGNORES_REBOOT, "safety_14_old_pages_are_not_served"),
    (backup::ACK_BEFORE_CERTIFICATE, "safety_15_a_kill_at_any_byte_leaves_what_was_acknowledged"),
    (backup::CERTIFICATE_IN_PLACE, "safety_15_a_kill_at_any_byte_leaves_what_was_acknowledged"),
    (master::RECOVERED_BEFORE_DURABLE, "safety_17_what_a_recovery_master_owns_is_durable"),
    (coordinator::LOST_TAIL_GROWS, "safety_19_a_lost_tail_does_not_grow_while_backups_are_silent"),
    (wire::NOT_PROVED, "safety_20_what_an_abandoned_try_left_does_not_count"),
    (
        master::REPLAY_FORGETS_SAFE_VERSION,
        "safety_21_what_was_removed_stays_removed_over_two_recoveries",
    ),
    (
        master::REPLAY_FORGETS_TOMBSTONES,
        "safety_21_what_was_removed_stays_removed_over_two_recoveries",
    ),
    (master::READY_WITHOUT_HEAD, "safety_22_a_master_gets_tablets_only_with_an_open_head"),
    (master::REMOVAL_NEEDS_ROOM, "safety_23_everything_can_be_removed_from_a_full_master"),
    (backup::FREE_THE_CRASHED, "safety_24_frames_are_kept_for_recovery"),
    (coordinator::WAIT_FOR_THE_HEAD, "safety_34_a_backup_that_lists_nothing_is_left_out"),
    (coordinator::WAIT_FOR_THE_SILENT, "safety_34_a_backup_that_lists_nothing_is_left_out"),
    (master::BELIEVE_ONE_BACKUP, "safety_34_no_backup_ends_a_master"),
    (master::ADMIT_UNMEASURED, "safety_47_a_slow_disk_seals_within_its_battery"),
    (master::FORGET_COMPLETION, "safety_59_a_call_runs_once_across_a_move"),
    (ramkeep_client::mutants::RETRY_AS_ANOTHER_CALL, "safety_59_a_call_runs_once_across_a_move"),
    (master::FORGET_UNACKNOWLEDGED, "window_of_one_client_moves_on_after_a_kill"),
    (master::RESULTS_FIRST_COME, "windows_of_several_clients_move_on_after_a_pause"),
];

/// The faults that one particular scenario must catch.
const OWN_SCENARIOS: &[&[(Mutant, &str)]] = &[
    COORDINATOR_FAULTS,
    STALL_FAULTS,
    UPGRADE_FAULTS,
    SNAPSHOT_FAULTS,
    POWER_FAULTS,
    DOMAIN_FAULTS,
    MOVE_FAULTS,
    STANDBY_FAULTS,
    MACHINE_FAULTS,
    COMMIT_FAULTS,
    RESCUE_FAULTS,
];

/// Faults of the coordinators, each with the scenario that is about it.
const COORDINATOR_FAULTS: &[(Mutant, &str)] = &[
    (coordinator::BELIEVE_PEERS, "detection_a_cut_between_two_servers_kills_neither"),
    (coordinator::ANSWER_WITHOUT_LEASE, "group_a_leader_that_wakes_up_answers_nothing_stale"),
    (coordinator::FORGET_ONCE, "group_a_retried_drop_does_not_hit_the_table_made_since"),
    (
        coordinator::TIMERS_NOT_AFRESH,
        "safety_08_nobody_is_dead_for_silence_while_there_was_no_leader",
    ),
    (coordinator::HEAR_THE_DEAD, "safety_04_nothing_is_taken_from_the_dead"),
    (coordinator::RECORD_ANY_EPOCH, "safety_03_a_record_that_comes_late_is_refused"),
];

/// Faults that need a stalled thread or a very late order, each with its scenario.
const STALL_FAULTS: &[(Mutant, &str)] = &[
    (master::STALLED_TRY_ENDS_REPLAY, "safety_36_a_stalled_try_leaves_a_decided_replay_alone"),
    (master::LATE_ORDER_ENDS_REPLAY, "safety_36_a_late_order_leaves_a_finished_replay_alone"),
    (master::MISS_IGNORES_DROP, "safety_37_a_read_that_races_a_drop_calls_nothing_absent"),
    (master::PAGE_IGNORES_DROP, "safety_37_a_scan_that_races_a_drop_leaves_nothing_out"),
];

/// Faults of upgrades, each with its scenario.
const UPGRADE_FAULTS: &[(Mutant, &str)] = &[
    (
        ramkeep_client::mutants::IGNORE_CLUSTER_VERSION,
        "safety_41_a_new_operation_waits_for_the_raise",
    ),
    (
        coordinator::RAISE_PAST_COORDINATORS,
        "safety_39_no_raise_while_a_coordinator_is_old_or_silent",
    ),
    (
        coordinator::COMMAND_BEFORE_RAISE,
        "safety_39_the_old_release_takes_back_what_the_new_one_wrote",
    ),
    (
        coordinator::SNAPSHOT_BEFORE_RAISE,
        "safety_39_the_old_release_takes_back_what_the_new_one_wrote",
    ),
    (coordinator::APPLY_BY_BUILD, "safety_39_the_old_release_takes_back_what_the_new_one_wrote"),
    (coordinator::SNAPSHOT_WITHOUT_VERSION, "safety_39_a_raise_outlives_snapshots_and_restarts"),
    (
        coordinator::RAISE_PAST_SERVERS,
        "safety_40_no_raise_while_a_server_is_old_and_no_old_server_after",
    ),
    (
        coordinator::ENLIST_OLD_SERVERS,
        "safety_40_no_raise_while_a_server_is_old_and_no_old_server_after",
    ),
    (coordinator::RAISE_IGNORES_LIST, "safety_40_an_old_server_that_enlists_first_voids_the_raise"),
    (
        coordinator::ENLIST_ACROSS_RAISE,
        "safety_40_an_old_server_that_enlists_behind_the_raise_is_refused",
    ),
    (coordinator::ANSWER_IN_OWN_VERSION, "safety_41_old_clients_are_sent_nothing_new"),
];

/// Faults of snapshots, each with its scenario.
const SNAPSHOT_FAULTS: &[(Mutant, &str)] = &[
    (snapshot::CUT_ONE_BY_ONE, "safety_50_all_masters_are_cut_at_one_instant"),
    (master::CUT_WITHOUT_PAUSE, "safety_50_all_masters_are_cut_at_one_instant"),
    (master::ACCEPT_BROKEN_PAUSE, "safety_50_a_pause_ends_by_itself_and_voids_its_try"),
    (master::PAUSE_FOR_EVER, "safety_50_a_pause_ends_by_itself_and_voids_its_try"),
    (snapshot::CUT_IGNORES_MAP, "safety_51_a_change_of_the_map_voids_the_try"),
    (master::EXPORT_NOT_DURABLE, "safety_52_a_cut_that_is_not_durable_is_not_exported"),
    (master::FREE_BEFORE_EXPORT, "safety_53_a_slow_store_slows_writes_and_gets_every_segment"),
    (
        master::SNAPSHOT_HOLDS_FOR_EVER,
        "safety_53_a_store_that_hangs_fails_the_snapshot_and_no_write",
    ),
    (master::SNAPSHOT_HOLDS_FOR_EVER, "safety_53_a_killed_operator_leaves_nothing_behind"),
    (snapshot::EXPORT_UNVERIFIED, "safety_54_corrupt_memory_is_not_stored"),
    (snapshot::READER_IGNORES_TOMBSTONES, "snapshot_a_later_one_fetches_only_new_segments"),
];

/// Faults that need a power failure, each with its scenario.
const POWER_FAULTS: &[(Mutant, &str)] = &[
    (backup::CHECKPOINT_BEFORE_CONTENTS, "safety_44_a_cut_in_mid_sync_leaves_what_was_synced"),
    (backup::TRUST_UNSYNCED_SLOT, "safety_44_a_cut_in_mid_sync_leaves_what_was_synced"),
    (backup::ALL_CHECKPOINTS_FINAL, "safety_45_a_sudden_failure_is_never_silent"),
    (backup::ACK_AFTER_SEAL, "safety_45_a_seal_under_writes_loses_nothing_and_asks_nobody"),
    (backup::ACK_BEFORE_SYNC, "safety_45_with_sync_every_0_nothing_is_lost_or_asked"),
    (coordinator::IGNORE_CRASH_HOLD, "safety_45_a_general_stop_declares_no_crash"),
    (backup::SUPERSEDE_UNSYNCED, "safety_46_an_inherited_replica_outlives_its_unsynced_copy"),
    (master::ORPHANS_UNSYNCED, "safety_46_an_abandoned_replica_outlives_its_unsynced_copy"),
    (master::FREE_UNSYNCED, "safety_46_a_cleaned_segment_outlives_an_unsynced_digest"),
    (master::KEEP_FORGETS_LEAVING, "safety_46_a_cleaned_segment_outlives_an_unsynced_digest"),
    (master::SURVIVOR_UNSYNCED, "safety_46_no_digest_names_an_unsynced_survivor"),
    (master::UNSYNCED_HEAD_LEAVES, "safety_46_an_unsynced_head_stays_in_the_log"),
    (master::RECOVERED_UNSYNCED, "safety_46_a_crashed_log_outlives_an_unsynced_replay"),
    (master::IGNORE_LATE_DISKS, "safety_47_writes_wait_while_all_disks_are_late"),
    (master::NEW_BACKUP_IS_IN_TIME, "safety_47_a_new_backup_does_not_make_old_writes_young"),
    (backup::IGNORE_BATTERY, "safety_47_a_slow_disk_seals_within_its_battery"),
    (master::SYNCED_WITHOUT_REPLACEMENT, "safety_48_an_open_head_is_not_synced_by_losing_a_backup"),
    (
        master::SYNCED_WITHOUT_REPLACEMENT,
        "safety_48_a_closed_head_is_not_synced_by_losing_a_backup",
    ),
    (master::FLOOR_ABOVE_SYNCED, "safety_48_the_floor_stays_with_the_synced_head"),
    (coordinator::PREFIX_BELOW_FLOOR, "safety_48_an_older_loss_is_no_power_loss"),
    (
        coordinator::PREFIX_WITHOUT_BACKUPS,
        "safety_48_no_prefix_while_all_backups_of_a_head_may_be_away",
    ),
    (master::REUSE_LOST_VERSION, "safety_49_a_lost_version_is_not_given_out_again"),
    (master::VERSIONS_BEFORE_SYNC, "safety_49_versions_jump_only_when_the_jump_is_synced"),
];

/// Faults of failure domains and large clusters, each with its scenario.
const DOMAIN_FAULTS: &[(Mutant, &str)] = &[
    (
        coordinator::ALWAYS_WHOLE_LISTS,
        "safety_55_a_change_costs_bytes_in_proportion_to_the_servers",
    ),
    (master::IGNORE_DOMAINS, "safety_56_any_two_of_three_domains_may_be_lost"),
    (master::NEVER_SPREAD, "safety_56_copies_spread_to_a_domain_that_comes_late"),
    (master::COUNT_COPIES_AS_DOMAINS, "safety_76_a_domain_without_frames_is_not_promised"),
    (coordinator::DRAINING_IS_ROOM, "safety_76_a_drained_server_is_no_room_for_a_recovery"),
];

/// Faults of moves, each with its scenario.
const MOVE_FAULTS: &[(Mutant, &str)] = &[
    (coordinator::SLACK_NEVER_WIDENS, "balance_comes_to_rest_with_large_objects"),
    (master::MOVE_MISSES_REMOVALS, "safety_57_changes_follow_the_walk"),
    (master::MOVE_FORGETS_SAFE_VERSION, "safety_57_changes_follow_the_walk"),
    (master::MOVED_BEFORE_DURABLE, "safety_57_no_commit_before_the_target_is_synced"),
    (master::MOVED_UNSYNCED, "safety_57_no_commit_before_the_target_is_synced"),
    (coordinator::CRASH_ABORTS_NO_MOVE, "safety_57_a_crash_at_any_message_leaves_one_owner"),
    (master::MOVE_WITHOUT_FREEZE, "safety_58_only_a_decision_thaws_the_source"),
    (master::THAW_UNDECIDED, "safety_58_only_a_decision_thaws_the_source"),
    (master::RECOVER_FROM_FROZEN, "safety_58_a_frozen_range_is_not_taken_for_recovered"),
    (master::MOVE_FORGETS_CALLS, "safety_59_a_call_runs_once_across_a_move"),
    (master::TAKE_RELEASED, "safety_60_late_orders_change_nothing"),
    (master::MOVE_BEGINS_AGAIN, "safety_60_late_orders_change_nothing"),
    (master::REGAIN_KEEPS_CONNECTIONS, "safety_61_a_late_call_does_not_run_when_its_range_is_back"),
    (
        coordinator::MOVE_WITHOUT_TAKEOVER,
        "safety_62_a_range_that_comes_back_is_merged_and_revives_nothing",
    ),
    (master::MERGE_STALE, "safety_62_neighbours_merge_unless_the_log_has_stale_entries"),
    (coordinator::RESCUE_DOUBTS_NO_MOVE, "safety_63_a_rescue_finds_the_end_of_a_move"),
    (coordinator::END_TO_BOTH_AT_ONCE, "safety_63_a_rescue_finds_the_end_of_a_move"),
    (master::RELEASE_KEEPS_QUOTA, "move_divides_the_quota"),
];

/// Faults of standbys, each with its scenario.
const STANDBY_FAULTS: &[(Mutant, &str)] = &[
    (master::FOLLOW_UNSYNCED, "safety_93_an_unsynced_segment_is_replayed_and_not_adopted"),
    (wire::ADOPTED_UNDER_OWN_KEY, "safety_96_a_second_crash_is_recovered_from_both_logs"),
    (wire::UNDECIDED_ADOPTION_COUNTS, "safety_96_an_undecided_adoption_is_no_part_of_a_log"),
    (master::MOVE_SKIPS_ADOPTED, "safety_97_a_move_takes_adopted_objects_along"),
    (master::SNAPSHOT_WHILE_ADOPTED, "safety_97_a_snapshot_waits_for_the_end_of_an_adoption"),
    (coordinator::ADOPTED_FREED_EARLY, "safety_96_a_second_crash_is_recovered_from_both_logs"),
    (master::ABSORBED_UNSYNCED, "safety_98_adopted_segments_outlive_unsynced_copies"),
    (coordinator::RESCUE_FORGETS_ADOPTION, "safety_99_a_rescue_finds_the_standby_that_serves"),
    (
        coordinator::RESCUE_FREES_UNREAD,
        "safety_99_a_rescue_finds_the_takeover_in_the_log_of_a_crashed_standby",
    ),
    (
        master::TAKEOVER_UNMARKED,
        "safety_99_a_rescue_finds_the_takeover_in_the_log_of_a_crashed_standby",
    ),
    (master::ADOPTED_UNVERIFIED, "safety_101_a_damaged_adopted_replica_is_fetched_again"),
    (server::LEAVE_WITHOUT_FENCE, "safety_102_a_master_that_leaves_answers_nothing"),
];

/// Faults that show when a whole machine is lost, each with its scenario.
const MACHINE_FAULTS: &[(Mutant, &str)] = &[
    (master::SHORT_SEGMENT_IS_WHOLE, "machine_two_of_three_write_and_return_to_three_copies"),
    (master::DEGRADE_WITHOUT_CRASH, "safety_112_an_unreachable_backup_degrades_no_write"),
    (master::SHORT_HEAD_UNRECORDED, "safety_113_a_short_head_takes_no_write_before_it_is_recorded"),
    (coordinator::PREFIX_IGNORES_SHORT_HEADS, "safety_113_a_stale_replica_makes_no_power_loss"),
    (
        coordinator::NEWCOMERS_COUNT_AT_ONCE,
        "safety_129_a_server_that_returns_behind_a_closed_port_stops_no_write",
    ),
    (coordinator::TAKE_OUT_THE_FIRST_FULL, "safety_130_disks_that_fill_together_cost_no_copy"),
    (server::TRUST_WALL_CLOCK, "safety_131_a_wrong_clock_does_not_change_a_masters_time"),
    (coordinator::GUESS_THE_TIME, "safety_133_a_cold_start_waits_until_the_time_is_known"),
    (server::STOP_WITHOUT_SAVING, "safety_136_a_server_without_backups_saves_its_log"),
    (
        coordinator::TAKE_OUT_LAST_REPLICA,
        "safety_136_a_failed_disk_with_a_last_copy_is_not_taken_out",
    ),
    (rpc::SMALL_PATH_TESTS, "safety_137_a_machine_that_loses_large_messages_is_taken_out"),
    (coordinator::LEAD_OUT_OF_REACH, "safety_137_a_leader_without_new_connections_steps_down"),
    (coordinator::LEARNED_IS_STORED, "safety_132_a_cluster_with_a_hung_disk_is_not_whole"),
    (master::DEGRADE_AT_ONCE, "safety_114_no_write_is_degraded_within_the_lease_of_an_answer"),
    (
        coordinator::FORECAST_IGNORES_DOMAINS,
        "safety_76_standbys_take_over_a_machine_unless_status_has_warned",
    ),
    (
        coordinator::RESCUE_SEARCHES_NO_MOVE,
        "safety_63_a_rescue_finds_the_moves_that_its_coordinator_has_missed",
    ),
];

/// Faults that tear a commit in one phase, each with its scenario.
const COMMIT_FAULTS: &[(Mutant, &str)] = &[
    (coordinator::END_UNSECURED, "safety_118_all_backups_get_the_end_before_a_partition_is_served"),
    (coordinator::TWO_ENDS_OF_A_LOG, "safety_118_a_second_end_is_a_loss_to_accept"),
    (master::MOVE_FROM_UNSYNCED_SOURCE, "safety_57_a_move_waits_for_the_disks_of_its_source"),
];

/// Faults that let a rescue lose data, each with its scenario.
const RESCUE_FAULTS: &[(Mutant, &str)] = &[
    (
        coordinator::PUBLISH_UNMIRRORED,
        "safety_125_no_server_acts_on_a_decision_that_a_rescue_would_lose",
    ),
    (coordinator::RESCUE_IGNORES_MIRRORS, "safety_126_a_rescue_continues_from_the_servers"),
    (
        coordinator::RESCUE_OVERRULES_SERVERS,
        "safety_126_a_rescue_without_mirrors_stops_before_newer_servers",
    ),
    (
        coordinator::RESCUE_IGNORES_LOGS,
        "safety_126_a_rescue_without_mirrors_stops_before_a_freed_log",
    ),
    (
        coordinator::RECOVER_PAST_DIVERGED,
        "safety_127_no_old_replica_is_replayed_past_a_diverged_server",
    ),
    (
        coordinator::ELECTION_FORGETS_DIVERGED,
        "safety_127_no_old_replica_is_replayed_past_a_diverged_server",
    ),
    (coordinator::ENLIST_THE_DIVERGED, "safety_127_servers_refuse_a_rescue_that_has_missed_them"),
    (server::FOLLOW_ANY_LINEAGE, "safety_127_servers_refuse_a_rescue_that_has_missed_them"),
];
