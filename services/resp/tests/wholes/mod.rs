//! Exports, loads and repairs of large collections, with writers, collectors and deaths between any two of
//! their round trips. The same cluster shows how short pipelines run.

mod batches;
mod checking;
mod clocks;
mod collecting;
mod host;
mod limits;
mod loading;
mod pipelines;
mod stage;

use ramkeep_resp::mutants;

planted::caught! {
    mutants::GATHER_IGNORES_STAMPS => loading::a_torn_export_is_named_and_can_be_salvaged,
    mutants::DAMAGE_UNCHECKED => loading::an_export_beside_steady_writes_has_a_state_that_there_was,
    mutants::STORE_WITHOUT_LEASE => loading::a_load_that_has_stood_still_gives_up,
    mutants::COLLECT_UNSYNCED => loading::no_power_failure_brings_back_a_key_without_its_parts,
    mutants::FIELDS_FOLLOW_FRONT => clocks::a_front_with_a_wrong_clock_neither_ends_nor_prolongs_a_field,
    mutants::FIELD_EXPIRY_UNRECORDED => clocks::a_field_that_was_seen_gone_is_not_renewed_by_a_slow_transaction,
    mutants::LIMIT_KEEPS_CHANGES => limits::a_limit_undoes_its_multi_and_no_other_job,
    mutants::REPAIR_OVERWRITES => checking::a_repair_beside_writers_keeps_each_answered_write,
}
