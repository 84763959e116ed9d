//! The planted faults that other tests catch.

use super::{Mutant, backup, control, coordinator, master, rpc, server, snapshot};

/// Faults that whole runs don't show, with where they are caught instead.
pub(crate) const ELSEWHERE: &[(Mutant, &str)] = &[
    (
        master::COMMIT_SPANS_HEADS,
        "master/tests/store/one_phase.rs: few commits meet the end of a head",
    ),
    (master::COMMIT_DROPS_DEPARTURES, "master/tests/store/departures.rs: no seed follows events"),
    (master::ABORT_DROPS_DEPARTURES, "master/tests/store/departures.rs: as above"),
    (master::COMMIT_BEFORE_SYNC, "master/tests/store/one_phase.rs: other syncs hide it"),
    (
        master::DECLINE_BEFORE_SAVED_RESULT,
        "master/tests/store/one_phase.rs: a resend seldom meets a move",
    ),
    (master::HIDE_OPEN_CLAIM, "master/tests/store/surveys.rs: surveys seldom overlap near a quota"),
    (master::COMMIT_SHOWS_PART, "master/tests/store/one_phase.rs: it needs two threads"),
    (
        master::COMMIT_IGNORES_LOCKS,
        "master/tests/store/one_phase.rs: it needs both kinds on one key",
    ),
    (
        master::CONFIRM_LOST_LOCK,
        "master/tests/store/syncing.rs: a client gives up before a reboot ends",
    ),
    (backup::SECURED_UNSYNCED, "backup/tests/disk.rs: the replay waits for the same disks"),
    (backup::INHERIT_IN_FRAME_ORDER, "backup/tests/disk.rs: it needs two equal, unsynced copies"),
    (
        backup::FORGET_FAILED_SYNC,
        "backup/tests/disk.rs: a failed sync, a restart and a power failure must meet",
    ),
    (
        backup::TRUST_INHERITED_CHECKPOINT,
        "backup/tests/disk.rs: a kill and a power failure must each hit a sync",
    ),
    (
        ramkeep_client::mutants::DECIDE_UNCONFIRMED,
        "client/src/session/commit_state.rs: the power must fail between two syncs",
    ),
    (
        ramkeep_client::mutants::ASSUMPTION_UNCHECKED,
        "client/src/transaction/attempt.rs: a front seldom trusts a key that others change",
    ),
    (
        ramkeep_resp::mutants::BATCH_DROPS_CHANGES,
        "services/resp/src/data/batch.rs: no command that succeeds drops its collection",
    ),
    (
        backup::REATTACH_AFTER_REBOOT,
        "backup/tests/restart.rs: scrubbing soon replaces a damaged replica",
    ),
    (
        coordinator::ONE_WITNESS_IS_ENOUGH,
        "coordinator/src/core/cuts/fitness.rs: the cuts of most seeds are too short",
    ),
    (
        coordinator::TAKE_OUT_REGARDLESS,
        "coordinator/tests/core/cuts.rs: seeds with lasting cuts have room",
    ),
    (
        coordinator::NO_PROBATION,
        "coordinator/tests/core/cuts.rs: the cuts of most seeds are too short",
    ),
    (
        ramkeep_client::mutants::FORGET_BEFORE_DURABLE,
        "client/src/session/commit_state.rs: a client seldom dies between two decisions",
    ),
    (
        coordinator::REPLACE_BEFORE_DROP,
        "coordinator/tests/apply/replacing.rs: seeds replace no tables",
    ),
    (
        server::BELIEVE_EARLY_VOTES,
        "services/server/src/core/resolver.rs: a master seldom dies between its vote and the next append",
    ),
    (
        master::WORK_WITHOUT_BUDGET,
        "master/tests/store/work.rs: the objects of a seed are too small",
    ),
    (
        master::NO_RESTART_RESERVE,
        "master/tests/recovery/admission.rs: seeds excuse a recovery that has little room",
    ),
    (
        master::INDEXES_BEFORE_DATA,
        "master/tests/store/ranges.rs: the indexes of a seed are too small",
    ),
    (
        server::COMMIT_UNSYNCED_LOCK,
        "services/server/src/core/resolver.rs: a lock is seldom old and unsynced",
    ),
    (master::EXPORT_UNSYNCED_LOCKS, "master/tests/snapshot.rs: very few seeds cut at that moment"),
    (
        master::VOTE_BEFORE_SYNC,
        "master/tests/store/syncing.rs, and seeds with tellers and power failures",
    ),
    (
        master::RECEIPT_BEFORE_SYNC,
        "master/tests/store/syncing.rs: the power seldom fails between two disks' syncs of a commit",
    ),
    (
        master::CONFIRM_BEFORE_SYNC,
        "master/tests/store/syncing.rs: a lock is seldom old and unsynced",
    ),
    (
        master::GONE_WITHOUT_VETO,
        "master/tests/store/transactions.rs: a prepare seldom comes later than the question for its vote",
    ),
    (
        master::LOCKED_KEY_EXPIRES,
        "master/tests/store/transactions.rs: tellers give no times to live",
    ),
    (master::MISS_FORGETS_REMOVALS, "master/tests/store/transactions.rs"),
    (master::COMMIT_NEEDS_ROOM, "master/tests/store/transactions.rs"),
    (master::DROP_IGNORES_LOCKS, "master/tests/store/transactions.rs: tellers drop no tables"),
    (master::RESERVE_NOTHING, "master/tests/store/transactions.rs: no result depends on them"),
    (master::INDEX_KEEPS_OLD_VALUE, "master/tests/store/ranges.rs"),
    (master::RANGE_SHOWS_UNOWNED, "master/tests/store/ranges.rs"),
    (master::RANGE_BEFORE_DURABLE, "master/tests/store/ranges.rs"),
    (master::RANGE_OF_UNBUILT, "master/tests/store/ranges.rs"),
    (
        coordinator::MERGE_LATE,
        "coordinator/tests/apply/merges.rs: two moves seldom overtake one answer",
    ),
    (
        coordinator::CHANGES_ACROSS_A_GAP,
        "coordinator/src/core/list_history.rs: no run forgets hundreds of servers",
    ),
    (
        snapshot::READER_IGNORES_TAKEOVER,
        "services/snapshot/tests/reader.rs: tablets seldom come back to a master that had them",
    ),
    (
        master::EXPORT_WITHOUT_LEASE,
        "master/tests/snapshot.rs: the driver's second look at the map also finds a zombie",
    ),
    (
        ramkeep_wire::mutants::TOO_NEW_IS_DAMAGE,
        "coordinator/tests/core/too_new.rs: no simulated master writes an entry that another can't read",
    ),
    (
        coordinator::STALE_REPLY,
        "coordinator/src/gateway/tests: a simulated process does not stop while it handles something",
    ),
    (
        coordinator::ANSWER_THE_NEWEST,
        "coordinator/src/gateway/tests: a caller that gets another's answer asks again",
    ),
    (
        coordinator::KEEP_OLD_SESSIONS,
        "coordinator/src/gateway/tests: as above; all simulated coordinators are of one cluster",
    ),
    (
        rpc::HELLO_UNKNOWN_CLUSTER,
        "base/rpc/src/protocol/hello/tests.rs: in whole runs all are of one cluster",
    ),
    (
        coordinator::KILL_THE_ORIGINAL,
        "coordinator/tests/core/claims.rs: no seed starts a copy beside its original, a scenario does",
    ),
    (coordinator::START_COPIES, "coordinator/src/gateway/tests/moved.rs: as above"),
    (
        master::DROP_LIVE_COMPLETIONS,
        "master/tests/store/calls.rs: a client rarely asks again for so old a result",
    ),
    (
        master::LEAVE_BEFORE_SURVIVORS,
        "master/tests/store/cleaning_model.rs: every possible end of a log is recovered there",
    ),
    (master::FREE_BEFORE_DURABLE, "master/tests/store/cleaning_model.rs"),
    (master::RELOCATE_OVER_TAKEOVER, "master/tests/store/cleaning.rs"),
    (
        master::RESTORE_BELOW_REMOVAL,
        "master/tests/store/restore.rs: no simulated client removes a key that is restored",
    ),
    (master::RELOCATE_THE_DEAD, "master/tests/store/cleaning_model.rs"),
    (master::DROP_LIVE_TOMBSTONES, "master/tests/store/cleaning.rs"),
    (master::FIRST_DIGEST_COUNTS, "master/tests/recovery/mod.rs"),
    (master::FORGET_NEW_SURVIVORS, "master/tests/store/cleaning_model.rs"),
    (master::DIGEST_FORGETS_SURVIVOR, "master/tests/store/cleaning_model.rs"),
    (master::SHOW_COPIES_UNASKED, "master/tests/store/cleaning_model.rs"),
    (master::SURVIVOR_BELOW_SOURCE, "master/tests/store/cleaning.rs"),
    (master::SURVIVOR_ABOVE_HEAD, "master/tests/store/cleaning_model.rs"),
    (master::SURVIVOR_MOVES_DURABLE, "master/tests/store/cleaning_model.rs"),
    (master::RELOCATE_UNVERIFIED, "master/tests/store/corruption.rs"),
    (master::HEAD_WAITS_FOR_SURVIVOR, "master/tests/store/cleaning.rs"),
    (master::UNREAD_WITH_TOMBSTONES, "master/tests/store/shrinking.rs"),
    (
        coordinator::ESTIMATE_AGAIN,
        "coordinator/tests/core/room.rs: a simulated master's last report is seldom far off",
    ),
    (master::FILL_THE_RESERVE, "master/tests/store/cleaning.rs"),
    (master::SURVIVOR_IS_HEAD, "master/src/replication/tests"),
    (master::KEEP_NO_NEW_SURVIVORS, "master/src/replication/tests"),
    (
        master::SURVIVORS_OUT_OF_TURN,
        "master/src/replication/tests: one seed in thousands runs so short of frames",
    ),
    (master::FREE_ONLY_ONCE, "master/src/replication/tests"),
    (master::RELOCATE_ROT, "master/tests/store/corruption.rs: no memory rots here"),
    (
        master::GROW_WITHOUT_FRAMES,
        "master/tests/store/cleaning.rs: few runs fill their frames with what is dead",
    ),
    (
        coordinator::RESCUE_FORGETS,
        "coordinator/tests/core/rescue.rs: in runs, the mirrors make up for it",
    ),
    (
        coordinator::RESCUE_KEEPS_GENERATION,
        "coordinator/tests/core/rescue.rs: it knows what the lost coordinators had issued",
    ),
    (coordinator::RESCUE_KEEPS_VERSIONS, "coordinator/tests/core/rescue.rs: as above"),
    (coordinator::RESCUE_REUSES_SERVER_IDS, "coordinator/tests/core/rescue.rs: as above"),
    (coordinator::RESCUE_REUSES_TRIES, "coordinator/tests/core/rescue.rs: as above"),
    (
        coordinator::FOUND_UNASKED,
        "coordinator/tests/core/lost_disks.rs: no run loses the disks of all coordinators",
    ),
    (
        coordinator::HIDE_THE_GROUP,
        "coordinator/src/gateway/tests: no seed replaces coordinators, a scenario does",
    ),
    (coordinator::HEAR_ANY_PEER, "coordinator/src/gateway/tests: no simulated coordinator lies"),
    (
        master::PROMISE_NOTHING,
        "master/tests/recovery/mod.rs: few logs of few objects are replayed side by side",
    ),
    (
        coordinator::LOSE_QUESTIONS,
        "coordinator/src/gateway/tests: few questions are lost in the moment of a recovery",
    ),
    (
        rpc::FORGET_LOST_CALLS,
        "services/server/tests/core/fetches.rs: they are late a second later, and told then",
    ),
    (
        backup::ACCEPT_STALE_EPOCH,
        "backup/tests/replication_rules.rs: late bytes are refused by their connection already",
    ),
    (
        backup::REUSE_LENT_FRAME,
        "backup/tests/lending.rs: a simulated loan is a copy, and seldom outlasts its replica",
    ),
    (
        backup::SHOW_INCOMPLETE,
        "backup/tests/replication_rules.rs: small segments are copied in one message",
    ),
    (
        master::LEASE_BEFORE_LOOKING,
        "master/tests/store/scan.rs: a simulated process does not stop while it handles something",
    ),
    (
        coordinator::END_IGNORES_EPOCH,
        "coordinator/src/core/recovery/end/tests: within the promise a longer replica is there, too",
    ),
    (
        coordinator::NAME_WHAT_IS_NEW,
        "coordinator/src/core/recovery/end/tests: few runs lose two segments one after the other",
    ),
    (coordinator::END_IGNORES_FLOOR, "coordinator/src/core/recovery/end/tests: as above"),
    (
        coordinator::END_AT_OVERTAKEN_HEAD,
        "coordinator/src/core/recovery/end/tests: a liar seldom meets a crash during a roll over",
    ),
    (
        coordinator::TAKE_LATE_RECOVERED,
        "coordinator/tests/apply: a server that is given up seldom answers once more",
    ),
    (
        master::REPLAY_IGNORES_TAKEOVER,
        "master/tests/store/replay.rs: tablets seldom come back to a master that had them",
    ),
    (
        master::DROP_ENDS_REPLAY,
        "master/tests/store/replay.rs: few seeds drop a table at that moment",
    ),
    (
        coordinator::BELIEVE_INVENTORIES,
        "coordinator/tests/core/damage.rs: what all copies lack is beyond the promise of a seed",
    ),
    (master::FIRST_DAMAGE_ONLY, "master/tests/recovery: as above"),
    (master::REPLAY_BEFORE_PROOF, "master/tests/recovery: as above"),
    (
        coordinator::PLANS_OF_OTHERS_ARE_UNKNOWN,
        "coordinator/tests/core/budgets.rs: a simulated recovery comes to its end, or everything is repaired",
    ),
    (coordinator::STUCK_PLANS_TAKE_FRAMES, "coordinator/tests/core/budgets.rs: as above"),
    (
        coordinator::UNWANTED_TRIES_STAY,
        "coordinator/tests/apply/attempts.rs: what stays does no harm but for the memory that it takes",
    ),
    (
        coordinator::DECIDED_TRIES_ARE_OVER,
        "coordinator/tests/apply/attempts.rs: a report seldom comes between",
    ),
    (master::OLD_VERDICTS_END_TRIES, "master/tests/recovery: as above"),
    (
        coordinator::NEWCOMERS_HAVE_HEARD_NOTHING,
        "coordinator/tests/core/newcomers.rs: a simulated server that dies is not back before it is found dead",
    ),
    (
        master::RECOVERED_BEFORE_TOLD,
        "master/tests/recovery: few clients of a simulated cluster live at a time",
    ),
    (coordinator::FIRST_CLIENTS_ONLY, "coordinator/tests/apply/clients.rs: as above"),
    (
        master::RESTART_ON_NEWS,
        "master/tests/recovery: few leases end while a simulated log is replayed",
    ),
    (
        master::FAILED_TRY_BEGINS_ANEW,
        "master/tests/recovery: what a failed try leaves does no harm but for the memory that it takes",
    ),
    (
        coordinator::CROWDED_ORDERS_ARE_LOST,
        "coordinator/src/gateway/tests: a simulated server has few orders on their way, and what is lost comes again",
    ),
    (
        coordinator::REFUSED_IS_TAKEN,
        "coordinator/tests/core/orders.rs: no simulated server refuses a tablet",
    ),
    (
        coordinator::ORDERS_ONE_BY_ONE,
        "coordinator/tests/core/orders.rs: what comes one by one comes later, and not wrong",
    ),
    (master::SEND_WITHOUT_LEASE, "master/tests/store/direct.rs: simulated values are small"),
    (
        master::SERVE_ENDED_CLIENTS,
        "master/tests/store/calls.rs: no simulated client outlives its lease",
    ),
    (
        rpc::HELLO_ANY_CLUSTER,
        "checks/sim/src/strangers/tests.rs: in whole runs all are of one cluster",
    ),
    (
        server::FORGET_LOST_FETCH,
        "services/server/tests/core/fetches.rs: another try mostly hides it, and no seed below 300 shows it",
    ),
    (control::JOIN_ON_ANY_WORD, "base/coordinator-client/tests/conversation: a scripted test"),
    (
        control::ONLY_LEARN_COORDINATORS,
        "base/coordinator-client/tests/conversation: a scripted test",
    ),
    (
        control::REDIRECT_WITHOUT_REST,
        "base/coordinator-client/tests/conversation: random groups and a scripted test",
    ),
    (control::FORGET_EARLIER_SEND, "base/coordinator-client/tests/conversation: as above"),
    (control::TAKE_OLD_BALLOT, "base/coordinator-client/tests/conversation: as above"),
    (control::RESEND_AS_ANOTHER, "base/coordinator-client/tests/conversation: as above"),
    (control::TAKE_OLD_CORRELATION, "base/coordinator-client/tests/conversation: as above"),
    (
        master::SHOW_UNCERTAIN_VERSION,
        "master/tests/store/commits.rs: a master seldom dies between a decision and its replication",
    ),
    (master::OWN_REMOVAL_SHOWS_OTHERS, "master/tests/store/commits.rs: as above"),
    (master::OVERDRAW_WITHOUT_END, "master/tests/store/overdraft.rs: no teller lies"),
    (
        master::RESERVE_FOR_EVER,
        "master/tests/store/fairness.rs: no result depends on a reservation",
    ),
    (master::READERS_STARVE, "master/tests/store/fairness.rs: no result depends on a pause"),
    (
        ramkeep_client::mutants::CHILD_USES_CLIENT,
        "client/tests/forks.rs: no simulated process forks",
    ),
    (ramkeep_resp::mutants::GATHER_IGNORES_STAMPS, "services/resp/tests/wholes/loading.rs"),
    (ramkeep_resp::mutants::DAMAGE_UNCHECKED, "services/resp/tests/wholes/loading.rs"),
    (ramkeep_resp::mutants::STORE_WITHOUT_LEASE, "services/resp/tests/wholes/loading.rs"),
    (ramkeep_resp::mutants::COLLECT_UNSYNCED, "services/resp/tests/wholes/loading.rs"),
    (ramkeep_resp::mutants::UNEVEN_SPLIT, "services/resp/tests/trees.rs"),
    (ramkeep_resp::mutants::REPAIR_OVERWRITES, "services/resp/tests/wholes/checking.rs"),
    (
        coordinator::PREFIX_BEFORE_ADOPTION,
        "coordinator/src/core/recovery/end/tests: the floor mostly rules the earlier head out",
    ),
    (master::EVICT_UNLOGGED, "master/tests/store/eviction.rs"),
    (master::EVICT_LOCKED, "master/tests/store/eviction.rs"),
    (master::EVICT_PARTS, "master/tests/store/eviction.rs"),
    (master::DATE_IGNORES_REMOVAL, "master/tests/store/dates.rs"),
    (master::DATE_IGNORES_TAKEOVER, "master/tests/store/dates.rs"),
    (master::NO_GRACE_PERIOD, "master/tests/store/transactions.rs"),
    (master::FOLLOW_PAST_GAP, "master/tests/store/standby/late.rs"),
    (master::DROP_BEFORE_SURVIVORS, "master/tests/store/standby/late.rs"),
    (master::FOLLOW_UNNAMED_SURVIVOR, "master/tests/store/standby/model.rs"),
    (master::FOLLOW_RETURNED_RANGE, "master/tests/store/standby/model.rs"),
    (master::FOLLOW_SKIPS_NEW_TABLET, "master/tests/store/standby/model.rs"),
    (master::ADOPT_GONE_SEGMENTS, "master/tests/store/standby/model.rs"),
    (master::NO_ADOPTED_TOMBSTONE, "master/tests/store/standby/model.rs"),
    (master::ADOPTED_TOMBSTONES_DIE, "master/tests/store/standby/model.rs"),
    (master::TAIL_BURIES_NOTHING, "master/tests/store/standby/model.rs"),
    (master::TAIL_TRUSTS_VICTIM, "master/tests/store/standby/model.rs"),
    (master::TAIL_FORGETS_REPLACES, "master/tests/store/standby/late.rs"),
    (master::ADOPTED_IGNORES_TAKEOVER, "master/tests/store/standby/model.rs"),
    (master::ADOPT_FORGETS_CALLS, "master/tests/store/standby/mod.rs"),
    (master::ADOPT_FORGETS_RECORDS, "master/tests/store/standby/mod.rs"),
    (master::ADOPT_FORGETS_QUOTA, "master/tests/store/standby/mod.rs"),
    (master::SCAN_SKIPS_ADOPTED, "master/tests/store/standby/mod.rs"),
    (master::RANGE_SKIPS_ADOPTED, "master/tests/store/standby/sorted.rs"),
    (master::RANGE_OF_UNSORTED_ADOPTED, "master/tests/store/standby/sorted.rs"),
    (
        master::WAIT_SURVIVES_TABLET,
        "master/tests/store/waits.rs: in a seed, the heartbeat ends the wait",
    ),
    (
        server::WAIT_WITHOUT_LEASE,
        "services/server/tests/data.rs: in a seed, the client soon has a new map",
    ),
    (
        ramkeep_client::mutants::LOCK_SKIPS_QUEUE,
        "client/src/waiting/tests.rs: faults may take a waiter's place away",
    ),
    (
        ramkeep_client::mutants::UNLIST_THE_LIVING,
        "client/src/waiting/tests.rs: few seeds have two members at a time",
    ),
    (
        ramkeep_client::mutants::MERGE_OVERLAPPING,
        "client/src/transaction/merging.rs: only the client's shell merges commits",
    ),
    (
        ramkeep_client::mutants::COMMIT_TRUSTS_GUARD,
        "checks/sim/tests/contention/required.rs: no workload requires a lock",
    ),
    (
        ramkeep_resp::mutants::GAP_UNNOTICED,
        "services/resp/src/data/channel_log.rs: seeds publish too little",
    ),
];
