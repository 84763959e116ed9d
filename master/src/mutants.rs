//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Standby: indexes later segments while it lacks one.
    FOLLOW_PAST_GAP = "follow-past-gap",
    /// Standby: an overwrite replaces the first entry with its tag in the segment that it names.
    FOLLOW_FIRST_CANDIDATE = "follow-first-candidate",
    /// Standby: drops a freed segment before it has indexed a late survivor.
    DROP_BEFORE_SURVIVORS = "drop-before-survivors",
    /// Master: lets its standby index a segment that is not synced.
    FOLLOW_UNSYNCED = "follow-unsynced",
    /// Master: lets its standby index a survivor that no durable digest names.
    FOLLOW_UNNAMED_SURVIVOR = "follow-unnamed-survivor",
    /// Standby: keeps its index when a range comes back to the master.
    FOLLOW_RETURNED_RANGE = "follow-returned-range",
    /// Standby: does not index again the segments in which a new tablet has entries.
    FOLLOW_SKIPS_NEW_TABLET = "follow-skips-new-tablet",
    /// Standby: serves the objects of segments that the last digest does not name.
    ADOPT_GONE_SEGMENTS = "adopt-gone-segments",
    /// Standby: forgets the completions in the adopted segments.
    ADOPT_FORGETS_CALLS = "adopt-forgets-calls",
    /// Standby: leaves locks and commit records in the adopted segments.
    ADOPT_FORGETS_RECORDS = "adopt-forgets-records",
    /// Standby: quotas do not count the adopted objects.
    ADOPT_FORGETS_QUOTA = "adopt-forgets-quota",
    /// Standby: uses an entry of a replica without its checksum.
    ADOPTED_UNVERIFIED = "adopted-unverified",
    /// Standby: verifies an entry, and then uses the bytes that its frame has.
    ADOPTED_READ_AGAIN = "adopted-read-again",
    /// Standby: the removal of an adopted object has only the usual tombstone.
    NO_ADOPTED_TOMBSTONE = "no-adopted-tombstone",
    /// Standby: the cleaner drops the tombstones of adopted objects.
    ADOPTED_TOMBSTONES_DIE = "adopted-tombstones-die",
    /// Standby: the replay of the tail leaves no tombstones for adopted objects.
    TAIL_BURIES_NOTHING = "tail-buries-nothing",
    /// Standby: keeps a tombstone of the tail only if it names an adopted segment.
    TAIL_TRUSTS_VICTIM = "tail-trusts-victim",
    /// Standby: ignores that an object of the tail is the tombstone of an adopted one.
    TAIL_FORGETS_REPLACES = "tail-forgets-replaces",
    /// Recovery: counts every entry of an adopted segment.
    ADOPTED_IGNORES_TAKEOVER = "adopted-ignores-takeover",
    /// Standby: a scan shows only the objects that are in its log.
    SCAN_SKIPS_ADOPTED = "scan-skips-adopted",
    /// Standby: a range shows only the objects that are in its log.
    RANGE_SKIPS_ADOPTED = "range-skips-adopted",
    /// Standby: answers a range from an index that its follower had not finished.
    RANGE_OF_UNSORTED_ADOPTED = "range-of-unsorted-adopted",
    /// Standby: a move sends only the objects that are in its log.
    MOVE_SKIPS_ADOPTED = "move-skips-adopted",
    /// Standby: cuts its log for a snapshot although it needs adopted segments.
    SNAPSHOT_WHILE_ADOPTED = "snapshot-while-adopted",
    /// Standby: gives the adopted segments up before its copies are synced.
    ABSORBED_UNSYNCED = "absorbed-unsynced",
    /// Master: cuts its log for a snapshot, and goes on with mutations.
    CUT_WITHOUT_PAUSE = "cut-without-pause",
    /// Master: confirms a pause that has ended by itself.
    ACCEPT_BROKEN_PAUSE = "accept-broken-pause",
    /// Master: a pause ends only when the operator says so.
    PAUSE_FOR_EVER = "pause-for-ever",
    /// Master: exports a cut that is not durable.
    EXPORT_NOT_DURABLE = "export-not-durable",
    /// Master: exports a cut whose locks a power failure can take back.
    EXPORT_UNSYNCED_LOCKS = "export-unsynced-locks",
    /// Master: exports a cut without its lease.
    EXPORT_WITHOUT_LEASE = "export-without-lease",
    /// Master: frees a cleaned segment that a snapshot has not fetched.
    FREE_BEFORE_EXPORT = "free-before-export",
    /// Master: never gives a snapshot up.
    SNAPSHOT_HOLDS_FOR_EVER = "snapshot-holds-for-ever",
    /// Master: restores an absent key at a version that a tombstone in the log kills.
    RESTORE_BELOW_REMOVAL = "restore-below-removal",
    /// A restored table does not use the versions that were reserved for it.
    RESTORE_REPEATS_VERSIONS = "restore-repeats-versions",
    /// Master: writes are answered at once, not when they are durable.
    ACK_EARLY = "ack-early",
    /// Master: reads answer what is not durable yet.
    SHOW_NOT_DURABLE = "show-not-durable",
    /// Master: a miss (absent key, rejection) answers without waiting for the durable position.
    MISS_DOES_NOT_WAIT = "miss-does-not-wait",
    /// Master: a read calls an object absent that was swept with its table during the batch.
    MISS_IGNORES_DROP = "miss-ignores-drop",
    /// Master: a scan shows a page although its table was dropped during the last step.
    PAGE_IGNORES_DROP = "page-ignores-drop",
    /// Master: a removal appends no tombstone.
    LOSE_TOMBSTONE = "lose-tombstone",
    /// Master: a key written after its removal starts again at version 1.
    REUSE_VERSION = "reuse-version",
    /// Master: a retried call runs twice.
    FORGET_COMPLETION = "forget-completion",
    /// Master: results are dropped before their client has acknowledged them.
    FORGET_UNACKNOWLEDGED = "forget-unacknowledged",
    /// Master: room for results goes to whichever call comes first, however young it is.
    RESULTS_FIRST_COME = "results-first-come",
    /// Master: calls of a client whose lease has ended run.
    SERVE_ENDED_CLIENTS = "serve-ended-clients",
    /// Master: completions of a crashed master are not replayed.
    COMPLETIONS_NOT_REPLAYED = "completions-not-replayed",
    /// Master: a head's new set of backups is used without being recorded at the coordinator.
    SKIP_EPOCH_RECORD = "skip-epoch-record",
    /// Master: a change of backups ends without a record, although it leaves a replica behind.
    UNRECORDED_WITHOUT_OLD_SET = "unrecorded-without-old-set",
    /// Master: a backup that refuses a head for lack of space is taken to have no replica of it.
    FULL_BACKUP_HAS_NOTHING = "full-backup-has-nothing",
    /// Master: a head whose record has failed does not take its replaced backups back.
    NEVER_REINSTATE = "never-reinstate",
    /// Master: every attempt at a new set of backups uses the same epoch number.
    REUSE_EPOCH = "reuse-epoch",
    /// Master: a digest leaves out the segment before the head.
    DIGEST_FORGETS_SEGMENT = "digest-forgets-segment",
    /// Master: the active mark is written before the previous head is closed on its backups.
    ACTIVE_TOO_EARLY = "active-too-early",
    /// Master: the old head closes before the new one is open on its backups.
    CLOSE_BEFORE_OPEN = "close-before-open",
    /// Master: reads are answered without a lease.
    READ_WITHOUT_LEASE = "read-without-lease",
    /// Master: a lease counts from when its grant was received, not from when it was asked for.
    LEASE_FROM_RECEIPT = "lease-from-receipt",
    /// Master: while the log rolls over, the new head's backups alone grant the lease.
    LEASE_IGNORES_OLD_HEAD = "lease-ignores-old-head",
    /// Master: from the start of a change, the new set of backups alone grants the lease.
    LEASE_IGNORES_OLD_SET = "lease-ignores-old-set",
    /// Master: the lease is checked before the lookup, not after.
    LEASE_BEFORE_LOOKING = "lease-before-looking",
    /// Master: sends a large value without checking its lease.
    SEND_WITHOUT_LEASE = "send-without-lease",
    /// Master: one acknowledgement of the k is enough.
    ONE_ACK_IS_ENOUGH = "one-ack-is-enough",
    /// Server: an order under an old ballot is carried out.
    OBEY_OLD_BALLOTS = "obey-old-ballots",
    /// Coordinator and recovery master: a segment that nobody has is left out.
    MISSING_SEGMENT_IGNORED = "missing-segment-ignored",
    /// Recovery master: of several digests in the end of a log the first counts.
    FIRST_DIGEST_COUNTS = "first-digest-counts",
    /// Recovery master: says that a partition is replayed before that is durable.
    RECOVERED_BEFORE_DURABLE = "recovered-before-durable",
    /// Recovery master: tombstones are not replayed.
    REPLAY_FORGETS_TOMBSTONES = "replay-forgets-tombstones",
    /// Recovery master: the crashed master's safe version is not taken over.
    REPLAY_FORGETS_SAFE_VERSION = "replay-forgets-safe-version",
    /// Recovery master: what a replayed tombstone takes out of its own log gets no tombstone there.
    REPLAY_LEAVES_NO_TOMBSTONE = "replay-leaves-no-tombstone",
    /// Source of a move: freezes its ranges although no leader asks for the move.
    FREEZE_WITHOUT_LEADER = "freeze-without-leader",
    /// Master: slows inserts for a spread until a leader ends that.
    SLOW_INSERTS_FOR_EVER = "slow-inserts-for-ever",
    /// Recovery master: keys that did not fit in memory while it measured are never replayed.
    MEASURE_ONE_PASS = "measure-one-pass",
    /// Recovery master: a batch that has waited begins again.
    REPLAY_REPEATS_BATCH = "replay-repeats-batch",
    /// Recovery master: a replay without memory waits for moves, which wait for the recovery.
    REPLAY_AWAITS_MOVES = "replay-awaits-moves",
    /// Recovery master: entries before the takeover are replayed.
    REPLAY_IGNORES_TAKEOVER = "replay-ignores-takeover",
    /// Recovery master: a dropped table ends the replay of others.
    DROP_ENDS_REPLAY = "drop-ends-replay",
    /// Recovery master: ends a finished attempt on a verdict that predates its finish.
    OLD_VERDICTS_END_TRIES = "old-verdicts-end-tries",
    /// Recovery master: the first step of an obsolete attempt ends the replay that has its tablets.
    STALLED_TRY_ENDS_REPLAY = "stalled-try-ends-replay",
    /// Recovery master: an order ends the replay of another crashed master's log.
    LATE_ORDER_ENDS_REPLAY = "late-order-ends-replay",
    /// Recovery master: begins to replay what it has no memory for.
    ADMIT_UNMEASURED = "admit-unmeasured",
    /// Master: the cleaner frees a segment unread although it has live tombstones.
    UNREAD_WITH_TOMBSTONES = "unread-with-tombstones",
    /// Recovery master: clients may take the memory that a replay was admitted for.
    PROMISE_NOTHING = "promise-nothing",
    /// Recovery master: starts to replay before the log is verified and admitted.
    REPLAY_BEFORE_PROOF = "replay-before-proof",
    /// Master: fences itself when a single backup reports it as crashed.
    BELIEVE_ONE_BACKUP = "believe-one-backup",
    /// Recovery master: reports only the first segment that it cannot verify.
    FIRST_DAMAGE_ONLY = "first-damage-only",
    /// Recovery master: says that a partition is replayed before it has heard which leases have
    /// ended.
    RECOVERED_BEFORE_TOLD = "recovered-before-told",
    /// Recovery master: a repeated order with newer contents restarts its attempt.
    RESTART_ON_NEWS = "restart-on-news",
    /// Recovery master: a repeated order restarts a failed attempt.
    FAILED_TRY_BEGINS_ANEW = "failed-try-begins-anew",
    /// Cleaner: a segment leaves before the survivors with its live entries are replicated.
    LEAVE_BEFORE_SURVIVORS = "leave-before-survivors",
    /// Cleaner: a segment is freed when a digest without it is appended, not when that is durable.
    FREE_BEFORE_DURABLE = "free-before-durable",
    /// Cleaner: tombstones and completions from before a takeover are relocated.
    RELOCATE_OVER_TAKEOVER = "relocate-over-takeover",
    /// Cleaner: an object that was replaced while it was looked up is relocated all the same.
    RELOCATE_THE_DEAD = "relocate-the-dead",
    /// Cleaner: a tombstone is dropped while what it kills is in the log.
    DROP_LIVE_TOMBSTONES = "drop-live-tombstones",
    /// Cleaner: a tombstone is dropped though what it kills is in a survivor that is not safe yet.
    FORGET_NEW_SURVIVORS = "forget-new-survivors",
    /// Cleaner: a result is dropped that its client may ask for again.
    DROP_LIVE_COMPLETIONS = "drop-live-completions",
    /// Cleaner: a digest leaves out a survivor.
    DIGEST_FORGETS_SURVIVOR = "digest-forgets-survivor",
    /// Cleaner: points the index to a copy without checking the old reference.
    SHOW_COPIES_UNASKED = "show-copies-unasked",
    /// Cleaner: a survivor takes from segments with higher ids.
    SURVIVOR_BELOW_SOURCE = "survivor-below-source",
    /// Cleaner: survivors get ids above the head, and so above new takeovers.
    SURVIVOR_ABOVE_HEAD = "survivor-above-head",
    /// Cleaner: what was written counts as durable when a survivor is on its backups.
    SURVIVOR_MOVES_DURABLE = "survivor-moves-durable",
    /// Master: a survivor that is not on its backups yet counts as a head.
    SURVIVOR_IS_HEAD = "survivor-is-head",
    /// Cleaner: what a segment holds is relocated unverified.
    RELOCATE_UNVERIFIED = "relocate-unverified",
    /// Master: clients may fill the cleaner's reserve.
    FILL_THE_RESERVE = "fill-the-reserve",
    /// Master: clients may fill the head although no segment may be left for the next digest.
    LEND_THE_DIGESTS_ROOM = "lend-the-digests-room",
    /// Cleaner: its survivors take all free segments while it waits for the disks.
    CLEANER_TAKES_THE_MARGIN = "cleaner-takes-the-margin",
    /// Master: a backup is not told to keep survivors that are on their way to it.
    KEEP_NO_NEW_SURVIVORS = "keep-no-new-survivors",
    /// Master: a reconnected backup is not sent the list of segments.
    FREE_ONLY_ONCE = "free-only-once",
    /// Cleaner: the log grows although backups run short of frames.
    GROW_WITHOUT_FRAMES = "grow-without-frames",
    /// Master: a later survivor takes the last frames, which an earlier one waits for.
    SURVIVORS_OUT_OF_TURN = "survivors-out-of-turn",
    /// Cleaner: relocates from corrupt memory instead of the backup's copy.
    RELOCATE_ROT = "relocate-rot",
    /// Master: reports that it is ready before its first head is open on its backups.
    READY_WITHOUT_HEAD = "ready-without-head",
    /// Master: a removal needs as much free memory as its object takes.
    REMOVAL_NEEDS_ROOM = "removal-needs-room",
    /// Replay: an object loses its deadline, so it is served after it has expired.
    REPLAY_FORGETS_EXPIRY = "replay-forgets-expiry",
    /// Cleaner: a relocated object loses its deadline.
    CLEANER_FORGETS_EXPIRY = "cleaner-forgets-expiry",
    /// Master: a read calls an object absent by its own clock, and appends no tombstone.
    EXPIRE_UNLOGGED = "expire-unlogged",
    /// Master: a digest names a survivor that is not synced.
    SURVIVOR_UNSYNCED = "survivor-unsynced",
    /// Master: frees the replicas of a cleaned segment before the digest without it is synced.
    FREE_UNSYNCED = "free-unsynced",
    /// Master: cleans away a head that is not synced, and counts the log as synced past it.
    UNSYNCED_HEAD_LEAVES = "unsynced-head-leaves",
    /// Master: a new connection frees the replicas that wait for that sync.
    KEEP_FORGETS_LEAVING = "keep-forgets-leaving",
    /// Master: frees an abandoned replica before its replacement is synced.
    ORPHANS_UNSYNCED = "orphans-unsynced",
    /// Master: reports a floor above the head in which a power failure would end the log.
    FLOOR_ABOVE_SYNCED = "floor-above-synced",
    /// Recovery master: reports a replay that is not synced.
    RECOVERED_UNSYNCED = "recovered-unsynced",
    /// Master: goes on writing although no backup syncs in time.
    IGNORE_LATE_DISKS = "ignore-late-disks",
    /// Master: takes a new backup's disk to be in time for writes that were acknowledged long ago.
    NEW_BACKUP_IS_IN_TIME = "new-backup-is-in-time",
    /// Master: after a loss, an overwrite takes the next version, which a lost write may have had.
    REUSE_LOST_VERSION = "reuse-lost-version",
    /// Master: gives out the versions that a replay has raised before the replay is synced.
    VERSIONS_BEFORE_SYNC = "versions-before-sync",
    /// Master: chooses backups without regard to their failure domains.
    IGNORE_DOMAINS = "ignore-domains",
    /// Master: leaves copies in one domain when another domain has come.
    NEVER_SPREAD = "never-spread",
    /// Master: a backup that has damaged a segment never gets it again, not even for its domain.
    DAMAGE_COSTS_A_DOMAIN = "damage-costs-a-domain",
    /// Master: a relocated replica goes to the target of the segment's previous relocation.
    RELOCATE_TO_OLD_TARGET = "relocate-to-old-target",
    /// Source: does not send the removal of an object that it has sent.
    MOVE_MISSES_REMOVALS = "move-misses-removals",
    /// Source: goes on serving after its last part.
    MOVE_WITHOUT_FREEZE = "move-without-freeze",
    /// Source: serves again when the hand-over takes too long, whatever was decided.
    THAW_UNDECIDED = "thaw-undecided",
    /// Source: takes a frozen range for one that it has recovered.
    RECOVER_FROM_FROZEN = "recover-from-frozen",
    /// Source: sends no completions.
    MOVE_FORGETS_CALLS = "move-forgets-calls",
    /// Source: sends no safe version.
    MOVE_FORGETS_SAFE_VERSION = "move-forgets-safe-version",
    /// Source: keeps the share of a quota that belongs to a range that has left.
    RELEASE_KEEPS_QUOTA = "release-keeps-quota",
    /// Master: answers a quota survey without the claim of its own open survey.
    HIDE_OPEN_CLAIM = "hide-open-claim",
    /// Target: reports a move that its backups lack.
    MOVED_BEFORE_DURABLE = "moved-before-durable",
    /// Target: reports a move that is not synced.
    MOVED_UNSYNCED = "moved-unsynced",
    /// Master: a late order begins a move that is over.
    MOVE_BEGINS_AGAIN = "move-begins-again",
    /// Master: a late order gives it a tablet that has moved away.
    TAKE_RELEASED = "take-released",
    /// Master: runs calls from old connections on a range that has come back.
    REGAIN_KEEPS_CONNECTIONS = "regain-keeps-connections",
    /// Master: merges neighbours although the log has stale entries of one after the other's takeover.
    MERGE_STALE = "merge-stale",
    /// Master: holds the writer's lock for as long as its objects take.
    WORK_WITHOUT_BUDGET = "work-without-budget",
    /// Master: sorted indexes keep their memory, although a replay or a restore needs it.
    INDEXES_BEFORE_DATA = "indexes-before-data",
    /// Master: clients fill all the room that a replay has.
    NO_RESTART_RESERVE = "no-restart-reserve",
    /// Master: a head that must close for a drain needs one more free segment than an append.
    HEAD_WAITS_FOR_SURVIVOR = "head-waits-for-survivor",
    /// Master: reads a key that is locked for a change.
    READ_IGNORES_LOCK = "read-ignores-lock",
    /// Master: a mutation outside of transactions changes a locked key.
    WRITE_IGNORES_LOCK = "write-ignores-lock",
    /// Master: scans and ranges pass keys that are locked for a change.
    SCAN_IGNORES_LOCKS = "scan-ignores-locks",
    /// Master: a locked key expires.
    LOCKED_KEY_EXPIRES = "locked-key-expires",
    /// Master: checks the keys that a transaction has only read, and does not lock them.
    READS_TAKE_NO_LOCK = "reads-take-no-lock",
    /// Master: calls a participant gone, and lets its prepare run later.
    GONE_WITHOUT_VETO = "gone-without-veto",
    /// Master: forgets at once that a participant has committed.
    COMMIT_LEAVES_NO_RECORD = "commit-leaves-no-record",
    /// Master: votes yes for a key with peers while its lock is on no disk.
    VOTE_BEFORE_SYNC = "vote-before-sync",
    /// Master: tells the client of a commit that is on no disk, so the peers drop their records.
    RECEIPT_BEFORE_SYNC = "receipt-before-sync",
    /// Master: confirms to another master a vote that is on no disk.
    CONFIRM_BEFORE_SYNC = "confirm-before-sync",
    /// Master: a miss stays valid although the key came and went.
    MISS_FORGETS_REMOVALS = "miss-forgets-removals",
    /// Master: a commit needs room beside its lock.
    COMMIT_NEEDS_ROOM = "commit-needs-room",
    /// Master: drops a table that has locks.
    DROP_IGNORES_LOCKS = "drop-ignores-locks",
    /// Master: keeps no reservations, so an old transaction can starve.
    RESERVE_NOTHING = "reserve-nothing",
    /// Master: a reservation can be renewed without end.
    RESERVE_FOR_EVER = "reserve-for-ever",
    /// Master: a reader that has waited long pauses no lock.
    READERS_STARVE = "readers-starve",
    /// Master: the locks and reservations of readers are exclusive.
    READERS_EXCLUDE_READERS = "readers-exclude-readers",
    /// Master: the sweep removes a lock before the object that it covers.
    SWEEP_LOCK_FIRST = "sweep-lock-first",
    /// Master: believes without a bound that transactions shrink.
    OVERDRAW_WITHOUT_END = "overdraw-without-end",
    /// Master: shows a committed object before it is durable, although a crash can lower its version.
    SHOW_UNCERTAIN_VERSION = "show-uncertain-version",
    /// Master: after a connection's committed removal, its misses wait for no earlier removal.
    OWN_REMOVAL_SHOWS_OTHERS = "own-removal-shows-others",
    /// Master: a sorted index does not follow an overwrite or a removal.
    INDEX_KEEPS_OLD_VALUE = "index-keeps-old-value",
    /// Master: a page of a range has objects of hashes that it does not cover.
    RANGE_SHOWS_UNOWNED = "range-shows-unowned",
    /// Master: shows a page of a range before the log is durable.
    RANGE_BEFORE_DURABLE = "range-before-durable",
    /// Master: answers a range from an index that is still being built.
    RANGE_OF_UNBUILT = "range-of-unbuilt",
    /// Master: counts each copy of a segment as one in another failure domain.
    COUNT_COPIES_AS_DOMAINS = "count-copies-as-domains",
    /// Transactions: a large commit gets no more time than a small one.
    NO_GRACE_PERIOD = "no-patience",
    /// Eviction: a key leaves the index without a tombstone.
    EVICT_UNLOGGED = "evict-unlogged",
    /// Eviction: a locked key is evicted.
    EVICT_LOCKED = "evict-locked",
    /// Eviction: a part is evicted without its key.
    EVICT_PARTS = "evict-parts",
    /// Dated reads: a key counts as absent since before its removal.
    DATE_IGNORES_REMOVAL = "date-ignores-removal",
    /// Dated reads: a key counts as unchanged since before its master owned it.
    DATE_IGNORES_TAKEOVER = "date-ignores-takeover",
    /// Waits: a removal, an expiry or an eviction ends no wait.
    WAIT_MISSES_REMOVAL = "wait-misses-removal",
    /// Waits: a wait stays parked although its tablet is frozen or gone.
    WAIT_SURVIVES_TABLET = "wait-survives-tablet",
    /// A head that has lost a backup counts as synced by the disks of the others.
    SYNCED_WITHOUT_REPLACEMENT = "synced-without-replacement",
    /// Master: writes to a head with fewer than k backups, which the coordinators have not recorded.
    SHORT_HEAD_UNRECORDED = "short-head-unrecorded",
    /// Master: writes with fewer backups although no server was declared crashed.
    DEGRADE_WITHOUT_CRASH = "degrade-without-crash",
    /// Master: writes with fewer backups as soon as it learns of a crash.
    DEGRADE_AT_ONCE = "degrade-at-once",
    /// Master: never heals a segment that was closed on fewer than k backups.
    SHORT_SEGMENT_IS_WHOLE = "short-segment-is-whole",
    /// Commits: the entries of a commit in one phase may lie in two heads.
    COMMIT_SPANS_HEADS = "commit-spans-heads",
    /// Commits: one phase ignores the locks of other transactions.
    COMMIT_IGNORES_LOCKS = "commit-ignores-locks",
    /// Commits: a commit that is not fast is answered before it is synced.
    COMMIT_BEFORE_SYNC = "commit-before-sync",
    /// Commits: a resent commit whose keys have parted is declined, although it has run.
    DECLINE_BEFORE_SAVED_RESULT = "decline-before-saved-result",
    /// Commits: an unsynced vote is confirmed although its lock is gone.
    CONFIRM_LOST_LOCK = "confirm-lost-lock",
    /// Commits: without backups, readers see the keys of a commit change one by one.
    COMMIT_SHOWS_PART = "commit-shows-part",
    /// Moves: the source sends its last part before its own log is synced up to the freeze.
    MOVE_FROM_UNSYNCED_SOURCE = "move-from-unsynced-source",
    /// Moves: the target drops the keys that have expired at the source, and that no front has taken.
    COMMIT_DROPS_DEPARTURES = "commit-drops-departures",
    /// Moves: the source of an aborted move drops those keys.
    ABORT_DROPS_DEPARTURES = "abort-drops-departures",
    /// Reads: a master without its lease redirects the front for which it has taken expired keys.
    DEPARTURES_NEED_LEASE = "departures-need-lease",
    /// Commits: an add in one phase is computed although another transaction has its key locked.
    ADD_IGNORES_LOCK = "add-ignores-lock",
    /// Commits: an add fails because of a counter that is not durable yet.
    BOUNDS_BEFORE_DURABLE = "bounds-before-durable",
    /// Feeds: a removal is not recorded.
    FEED_MISSES_REMOVAL = "feed-misses-removal",
    /// Feeds: a cursor whose next changes are forgotten goes on with the oldest that are left.
    FEED_HIDES_GAP = "feed-hides-gap",
    /// Feeds: a feed goes on after a part of its table has moved away.
    FEED_SURVIVES_MOVE = "feed-survives-move",
    /// Feeds: a page is shown before its changes are durable.
    FEED_BEFORE_DURABLE = "feed-before-durable",
}
