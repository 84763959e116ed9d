//! The stories of `docs/safety.md`, each played out: a small cluster, a script, an assertion.

mod attempts;
mod balance;
mod cleaning;
mod commits;
mod cuts;
mod detection;
mod domains;
mod drops;
mod end_of_the_log;
mod fencing;
mod group;
mod identities;
mod last_copies;
mod leases;
mod lies;
mod links;
mod losses;
mod machines;
mod moves;
mod overfilled;
mod paths;
mod placement;
mod power;
mod promises;
mod recovery;
mod refusals;
mod replication;
mod rescue;
mod responses;
mod sickness;
mod snapshots;
mod stage;
mod standbys;
mod upgrades;
mod windows;

use planted::Mutant;

use crate::trace::Lines;

pub use domains::a_rack_is_lost;
pub use stage::ScenarioStage;
pub(crate) use stage::add_scripted_client;

/// The result of a scenario. An error describes the failed expectation.
pub type Played = Result<(), String>;

/// A scripted test of one rule.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// Its name: the rule that it is about and what must hold.
    pub name: &'static str,
    play: fn(Lines) -> Played,
}

/// Lists functions as scenarios, each under the name of its function.
macro_rules! scenarios {
    ($($module:ident::$name:ident,)+) => {
        &[$(Scenario { name: stringify!($name), play: $module::$name }),+]
    };
}

/// Passes all scenarios to the macro `$then`, so that [`ALL`] and the tests come from one list.
#[macro_export]
macro_rules! with_scenarios {
    ($then:ident) => {
        $then! {
            cleaning::safety_no_writer_waits_for_a_slow_sync_at_a_quarter_of_the_full_rate,
            cleaning::safety_a_disk_that_is_too_slow_slows_the_writers_evenly,
            leases::safety_a_zombie_that_wakes_up_answers_nothing,
            leases::safety_a_master_cut_off_from_all_but_a_client_stops_answering,
            leases::safety_a_grant_that_comes_late_counts_from_when_it_was_asked_for,
            leases::safety_old_and_new_head_are_needed_while_the_log_rolls_over,
            replication::safety_a_miss_waits_for_the_removal_that_it_saw,
            replication::safety_stale_copy_of_a_tried_epoch_is_never_the_end,
            replication::safety_nothing_is_acknowledged_before_the_epoch_is_recorded,
            replication::safety_a_backup_that_stalls_as_the_coordinators_fail_is_taken_back,
            replication::safety_a_failed_record_is_no_reason_to_leave_a_backup_behind,
            replication::safety_late_bytes_of_an_older_epoch_change_nothing,
            replication::safety_a_record_that_comes_late_is_refused,
            leases::safety_old_and_new_backups_are_needed_while_a_change_is_under_way,
            fencing::safety_nothing_is_taken_from_the_dead,
            leases::safety_a_backup_waits_out_its_grant,
            fencing::safety_a_restarted_backup_is_not_the_one_before,
            leases::safety_a_restarted_backup_waits_for_what_it_has_forgotten,
            leases::safety_clock_rates_at_the_bound_change_nothing,
            leases::safety_without_backups_the_coordinator_grants,
            leases::safety_without_a_coordinator_everything_goes_on,
            replication::safety_with_one_backup_too_few_reads_go_on_and_writes_are_refused,
            replication::safety_suspicion_is_bounded,
            leases::safety_a_lost_backup_is_not_seen_by_readers,
            end_of_the_log::safety_no_third_head_and_nothing_acknowledged_before_the_old_one_closes,
            end_of_the_log::safety_the_end_can_be_chosen_at_every_moment,
            end_of_the_log::safety_open_replicas_below_the_floor_never_count,
            end_of_the_log::safety_pages_from_before_a_reboot_are_no_evidence,
            end_of_the_log::safety_a_kill_at_any_byte_leaves_what_was_acknowledged,
            recovery::safety_what_a_zombie_writes_is_not_taken,
            recovery::safety_an_old_shorter_copy_takes_nothing_away,
            recovery::safety_a_missing_segment_keeps_the_tablets_down,
            recovery::safety_old_pages_are_not_served,
            recovery::safety_one_honest_copy_of_each_segment_is_enough,
            recovery::safety_a_damaged_copy_of_a_living_master_is_replaced,
            recovery::safety_what_a_recovery_master_owns_is_durable,
            recovery::safety_a_plan_outlives_leaders,
            overfilled::recovery_what_fits_comes_back_and_a_new_server_takes_the_rest,
            overfilled::recovery_an_eviction_makes_room_for_the_rest,
            recovery::safety_a_loss_is_accepted_only_as_a_whole,
            recovery::safety_a_lost_tail_does_not_grow_while_backups_are_silent,
            recovery::safety_what_an_abandoned_try_left_does_not_count,
            recovery::safety_damage_is_named_and_tried_once,
            recovery::safety_what_was_removed_stays_removed_over_two_recoveries,
            recovery::safety_a_master_gets_tablets_only_with_an_open_head,
            recovery::safety_everything_can_be_removed_from_a_full_master,
            recovery::safety_frames_are_kept_for_recovery,
            group::safety_nobody_is_dead_for_silence_while_there_was_no_leader,
            group::safety_a_group_that_was_cut_off_declares_nobody_dead,
            group::group_another_leader_goes_on_with_an_epoch_change,
            group::group_a_leader_that_wakes_up_answers_nothing_stale,
            group::group_a_wiped_coordinator_is_taken_in_again,
            group::group_a_retried_drop_does_not_hit_the_table_made_since,
            group::group_orders_under_a_lower_ballot_are_refused,
            detection::detection_a_cut_between_two_servers_kills_neither,
            detection::detection_a_backup_that_only_its_master_cannot_reach_is_not_dead,
            detection::detection_one_that_hangs_is_told_of_by_others_and_dies_by_the_leaders_probes,
            detection::detection_one_that_is_killed_is_dead_within_half_a_second,
            identities::safety_coordinators_that_took_the_places_of_others_are_found,
            identities::safety_a_moved_coordinator_is_found_once_one_other_was_told,
            identities::safety_a_copy_of_a_coordinators_directory_takes_part_in_nothing,
            identities::safety_copies_of_a_servers_directory_kill_nobody,
            lies::safety_no_backup_ends_a_master,
            lies::safety_a_backup_that_lists_nothing_is_left_out,
            lies::safety_a_backup_that_forges_is_named,
            windows::window_of_one_client_moves_on_after_a_kill,
            windows::windows_of_several_clients_move_on_after_a_pause,
            attempts::safety_a_stalled_try_leaves_a_decided_replay_alone,
            attempts::safety_a_late_order_leaves_a_finished_replay_alone,
            drops::safety_a_read_that_races_a_drop_calls_nothing_absent,
            drops::safety_a_scan_that_races_a_drop_leaves_nothing_out,
            upgrades::safety_no_raise_while_a_coordinator_is_old_or_silent,
            upgrades::safety_the_old_release_takes_back_what_the_new_one_wrote,
            upgrades::safety_a_raise_outlives_snapshots_and_restarts,
            upgrades::safety_no_raise_while_a_server_is_old_and_no_old_server_after,
            upgrades::safety_an_old_server_that_enlists_first_voids_the_raise,
            upgrades::safety_an_old_server_that_enlists_behind_the_raise_is_refused,
            upgrades::safety_old_clients_are_sent_nothing_new,
            refusals::refusal_a_quota_holds_through_a_recovery,
            refusals::refusal_full_backups_take_no_new_objects_until_some_are_removed,
            refusals::refusal_a_write_may_have_run_before_its_table_was_dropped,
            power::safety_a_cut_in_mid_sync_leaves_what_was_synced,
            power::safety_a_sudden_failure_is_never_silent,
            power::safety_a_seal_under_writes_loses_nothing_and_asks_nobody,
            power::safety_with_sync_every_0_nothing_is_lost_or_asked,
            power::safety_a_general_stop_declares_no_crash,
            power::safety_an_inherited_replica_outlives_its_unsynced_copy,
            power::safety_an_abandoned_replica_outlives_its_unsynced_copy,
            power::safety_a_cleaned_segment_outlives_an_unsynced_digest,
            power::safety_a_restarted_backup_frees_a_segment_that_waited,
            power::safety_no_digest_names_an_unsynced_survivor,
            power::safety_an_unsynced_head_stays_in_the_log,
            power::safety_a_crashed_log_outlives_an_unsynced_replay,
            power::safety_writes_wait_while_all_disks_are_late,
            power::safety_a_new_backup_does_not_make_old_writes_young,
            power::safety_a_slow_disk_seals_within_its_battery,
            power::safety_a_head_leaves_the_one_disk_at_its_budget,
            power::safety_reads_go_on_beside_a_backup_that_cannot_sync,
            power::safety_the_floor_stays_with_the_synced_head,
            power::safety_an_older_loss_is_no_power_loss,
            power::safety_no_prefix_while_all_backups_of_a_head_may_be_away,
            power::safety_an_open_head_is_not_synced_by_losing_a_backup,
            power::safety_a_closed_head_is_not_synced_by_losing_a_backup,
            power::safety_a_head_without_a_spare_is_synced_after_a_while,
            power::safety_a_server_that_never_learned_its_id_is_not_awaited,
            power::safety_a_server_that_enlists_too_late_is_not_awaited,
            losses::safety_no_power_loss_is_accepted_unasked_while_a_backup_is_absent,
            losses::safety_a_shorter_end_is_a_loss_to_accept,
            losses::safety_a_backup_that_ran_throughout_proves_a_shorter_end,
            power::safety_a_lost_version_is_not_given_out_again,
            power::safety_versions_jump_only_when_the_jump_is_synced,
            snapshots::safety_all_masters_are_cut_at_one_instant,
            snapshots::safety_a_pause_ends_by_itself_and_voids_its_try,
            snapshots::safety_a_change_of_the_map_voids_the_try,
            snapshots::safety_a_cut_that_is_not_durable_is_not_exported,
            snapshots::safety_a_slow_store_slows_writes_and_gets_every_segment,
            snapshots::safety_a_store_that_hangs_fails_the_snapshot_and_no_write,
            snapshots::safety_a_killed_operator_leaves_nothing_behind,
            snapshots::safety_corrupt_memory_is_not_stored,
            snapshots::snapshot_a_later_one_fetches_only_new_segments,
            snapshots::snapshot_two_at_once_take_turns_or_one_is_refused,
            snapshots::snapshot_a_drop_changes_nothing_and_a_crash_fails_it,
            domains::safety_a_change_costs_bytes_in_proportion_to_the_servers,
            domains::safety_any_two_of_three_domains_may_be_lost,
            domains::safety_copies_spread_to_a_domain_that_comes_late,
            domains::safety_a_replica_that_went_to_a_newcomer_spreads_too,
            domains::safety_a_damaged_replica_is_replaced_in_its_domain,
            domains::copyset_replicas_leave_the_backups_that_drop_out,
            domains::copyset_grows_when_its_frames_run_short,
            moves::safety_changes_follow_the_walk,
            moves::safety_no_commit_before_the_target_is_synced,
            moves::safety_a_crash_at_any_message_leaves_one_owner,
            moves::safety_only_a_decision_thaws_the_source,
            moves::safety_a_frozen_range_is_not_taken_for_recovered,
            moves::safety_a_call_runs_once_across_a_move,
            moves::safety_late_orders_change_nothing,
            moves::safety_a_late_call_does_not_run_when_its_range_is_back,
            moves::safety_a_range_that_comes_back_is_merged_and_revives_nothing,
            moves::safety_neighbours_merge_unless_the_log_has_stale_entries,
            moves::move_names_the_new_owner_to_a_client_without_a_map,
            moves::move_divides_the_quota,
            moves::move_without_room_is_refused_and_leaves_nothing,
            moves::drain_of_a_standby_does_not_wait_for_its_follower,
            moves::drain_empties_a_master_and_a_backup_with_k_copies_throughout,
            moves::move_ends_at_once_under_a_new_leader,
            balance::balance_follows_joins_and_drains_and_keeps_the_map_small,
            balance::balance_moves_hot_keys_and_says_when_it_cannot,
            balance::balance_gives_a_new_backup_its_share_with_k_copies_throughout,
            balance::balance_comes_to_rest_with_large_objects,
            placement::placement_a_table_fills_all_masters_also_while_balancing_is_off,
            placement::placement_a_spread_goes_on_after_any_crash,
            placement::placement_a_table_spreads_when_it_saturates_its_master,
            placement::placement_an_operators_move_is_not_undone,
            placement::placement_a_restart_spreads_no_table,
            placement::placement_a_stream_of_new_tables_holds_up_no_move,
            placement::placement_a_spread_does_not_block_clients_without_a_leader,
            responses::responses_only_a_dense_batch_with_many_writes_is_answered_once,
            responses::responses_no_read_waits_for_a_hung_backup_or_a_disk,
            promises::safety_a_domain_without_frames_is_not_promised,
            promises::safety_a_crashed_backup_is_no_copy,
            promises::safety_a_drained_server_is_no_room_for_a_recovery,
            promises::safety_drawn_clusters_survive_the_promised_losses,
            promises::safety_drawn_clusters_recover_in_the_promised_room,
            promises::drain_says_that_it_lacks_backups,
            promises::drain_to_a_stalled_disk_refuses_no_write,
            promises::drained_backup_stands_in_for_one_whose_disk_fails,
            promises::drain_says_that_it_lacks_frames,
            cuts::cut_a_server_behind_a_firewall_is_taken_out,
            cuts::cut_a_server_that_hears_only_the_leader_is_taken_out,
            cuts::cut_one_bad_link_takes_out_at_most_one_server,
            cuts::cut_a_liar_takes_out_at_most_one_server,
            cuts::cut_a_flapping_server_gets_no_data_back,
            sickness::safety_a_server_that_returns_behind_a_closed_port_stops_no_write,
            sickness::sick_two_of_three_go_on_without_a_link,
            sickness::sick_two_of_three_go_on_without_a_disk,
            sickness::safety_a_cluster_with_a_hung_disk_is_not_whole,
            sickness::safety_a_server_that_returns_with_a_hung_disk_is_rechecked,
            sickness::safety_a_follower_that_a_server_cannot_reach_is_named,
            sickness::safety_a_wrong_clock_does_not_change_a_masters_time,
            sickness::safety_disks_that_fill_together_cost_no_copy,
            sickness::safety_a_cold_start_waits_until_the_time_is_known,
            sickness::sick_a_partly_freed_disk_does_not_flap,
            sickness::sick_two_of_three_come_back_after_a_power_failure,
            last_copies::safety_a_server_without_backups_saves_its_log,
            last_copies::safety_a_failed_disk_with_a_last_copy_is_not_taken_out,
            last_copies::safety_a_lost_directory_with_a_last_copy_is_not_taken_out,
            last_copies::safety_a_backup_without_its_directory_does_not_count,
            last_copies::safety_a_disk_counts_only_after_a_new_sync,
            last_copies::safety_shutdown_counts_the_log_of_a_master_that_is_silent,
            last_copies::safety_shutdown_stops_the_sound_directories_last,
            last_copies::safety_one_of_the_last_two_sound_directories_stays_listed,
            last_copies::safety_nobody_takes_over_from_the_last_sound_directory,
            paths::safety_a_machine_that_loses_large_messages_is_taken_out,
            paths::safety_a_machine_without_new_connections_is_taken_out,
            paths::safety_a_leader_without_new_connections_steps_down,
            paths::safety_a_leader_that_loses_large_messages_takes_out_no_other_server,
            paths::safety_a_cut_between_the_followers_is_named,
            paths::sick_two_go_on_beside_a_machine_that_reaches_no_server,
            rescue::rescue_beside_a_sick_server,
            links::link_a_drain_at_20_ms_uses_half_of_the_link,
            links::link_a_load_on_100_mbit_replaces_no_backup,
            links::link_a_master_of_many_tables_is_recovered_on_a_narrow_link,
            links::link_an_idle_cluster_is_nearly_silent,
            standbys::safety_an_unsynced_segment_is_replayed_and_not_adopted,
            standbys::safety_a_second_crash_is_recovered_from_both_logs,
            standbys::safety_an_undecided_adoption_is_no_part_of_a_log,
            standbys::safety_a_move_takes_adopted_objects_along,
            standbys::a_shared_standby_stays_ready_while_its_master_seeks_another,
            standbys::safety_a_snapshot_waits_for_the_end_of_an_adoption,
            standbys::safety_adopted_segments_outlive_unsynced_copies,
            standbys::safety_a_missing_adopted_segment_is_no_power_loss,
            standbys::safety_a_damaged_adopted_replica_is_fetched_again,
            standbys::safety_a_page_that_fails_after_a_read_changes_no_value,
            standbys::safety_a_master_that_leaves_answers_nothing,
            standbys::safety_nobody_waits_for_a_lease_that_was_returned,
            standbys::standby_that_lacks_memory_serves_at_once_and_is_relieved,
            standbys::standby_that_copies_is_shown_by_a_new_leader,
            machines::machine_two_of_three_write_and_return_to_three_copies,
            machines::safety_a_degraded_cluster_survives_the_one_loss_that_it_promises,
            machines::safety_an_unreachable_backup_degrades_no_write,
            machines::safety_the_minimum_holds_when_it_changes,
            machines::safety_a_short_head_takes_no_write_before_it_is_recorded,
            machines::safety_a_stale_replica_makes_no_power_loss,
            machines::safety_no_write_is_degraded_within_the_lease_of_an_answer,
            commits::safety_all_backups_get_the_end_before_a_partition_is_served,
            commits::safety_a_second_end_is_a_loss_to_accept,
            commits::safety_a_move_waits_for_the_disks_of_its_source,
            commits::together_a_table_is_gathered_until_it_outgrows_its_master,
            machines::machine_a_cold_start_waits_for_the_third_and_then_goes_on,
            machines::machine_an_empty_server_gets_the_adopted_tablets_without_another_copy,
            machines::machine_survivors_are_evened_out_only_on_request_while_a_server_may_return,
            machines::machine_a_restarted_server_gets_its_tablets_and_keeps_its_replicas,
            machines::machine_a_standby_takes_over_right_after_a_merge,
            machines::safety_standbys_take_over_a_machine_unless_status_has_warned,
            rescue::safety_no_server_acts_on_a_decision_that_a_rescue_would_lose,
            rescue::safety_a_silent_mirror_delays_the_cluster_once,
            rescue::safety_a_rescue_continues_from_the_servers,
            rescue::safety_a_rescue_reads_mirrors_from_disks,
            rescue::safety_no_old_replica_is_replayed_past_a_diverged_server,
            rescue::safety_servers_refuse_a_rescue_that_has_missed_them,
            rescue::safety_a_rescue_stops_before_a_newer_server_without_a_mirror,
        }
    };
}

pub const ALL: &[Scenario] = with_scenarios!(scenarios);

impl Scenario {
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        ALL.iter().copied().find(|scenario| scenario.name == name)
    }

    /// Plays the scenario, with `mutant` planted if given.
    pub fn play(&self, mutant: Option<Mutant>, lines: Lines) -> Played {
        planted::with(mutant, || (self.play)(lines))
    }
}
