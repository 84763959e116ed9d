//! The faults that tests can plant in this crate; see [`planted`].

planted::mutants! {
    /// Coordinator: has a crashed master's replicas freed although its standby has adopted them.
    ADOPTED_FREED_EARLY = "adopted-freed-early",
    /// Coordinator: offers a standby's log without its adoption as a power loss.
    PREFIX_BEFORE_ADOPTION = "prefix-before-adoption",
    /// Coordinator: keeps sessions of another cluster that opened before it had a cluster.
    KEEP_OLD_SESSIONS = "keep-old-sessions",
    /// Coordinator: a live server is declared crashed when a copy of its directory enlists.
    KILL_THE_ORIGINAL = "kill-the-original",
    /// Coordinator: a copy of a coordinator's directory takes part beside its original.
    START_COPIES = "start-copies",
    /// Coordinator: a rescue omits the survivor's accepted but undecided slots.
    RESCUE_FORGETS = "rescue-forgets",
    /// Coordinator: servers hear of a decision that a rescue would not find.
    PUBLISH_UNMIRRORED = "publish-unmirrored",
    /// Coordinator: a rescue continues the survivor's journal, whatever the servers' mirrors have.
    RESCUE_IGNORES_MIRRORS = "rescue-ignores-mirrors",
    /// Coordinator: a rescue goes ahead although a server has acted on a decision that it lacks.
    RESCUE_OVERRULES_SERVERS = "rescue-overrules-servers",
    /// Coordinator: enlists a server that has acted on a decision that a rescue has lost.
    ENLIST_THE_DIVERGED = "enlist-the-diverged",
    /// Coordinator: recovers from old replicas, although a server that a rescue has missed has newer ones.
    RECOVER_PAST_DIVERGED = "recover-past-diverged",
    /// Coordinator: only the leader that has refused such a server knows of it.
    ELECTION_FORGETS_DIVERGED = "election-forgets-diverged",
    /// Coordinator: a rescue makes a group that the lost coordinators can outvote.
    RESCUE_KEEPS_GENERATION = "rescue-keeps-generation",
    /// Coordinator: after a rescue, lists and maps look older than those of the lost coordinators.
    RESCUE_KEEPS_VERSIONS = "rescue-keeps-versions",
    /// Coordinator: after a rescue, a server gets an id that the lost coordinators have issued.
    RESCUE_REUSES_SERVER_IDS = "rescue-reuses-server-ids",
    /// Coordinator: after a rescue, an attempt gets a number that the lost coordinators have ordered.
    RESCUE_REUSES_TRIES = "rescue-reuses-tries",
    /// Coordinator: an empty group makes a new cluster although nobody asked for one.
    FOUND_UNASKED = "found-unasked",
    /// Coordinator: a leader does not say who the coordinators are.
    HIDE_THE_GROUP = "hide-the-group",
    /// Coordinator: answers before its journal is synced.
    ANSWER_BEFORE_SYNC = "answer-before-sync",
    /// Coordinator: takes an epoch that is not above the recorded one.
    RECORD_ANY_EPOCH = "record-any-epoch",
    /// Coordinator: takes commands from a server declared crashed.
    HEAR_THE_DEAD = "hear-the-dead",
    /// Coordinator: a leader answers from its state when its lease has run out.
    ANSWER_WITHOUT_LEASE = "answer-without-lease",
    /// Coordinator: an answer is given although the lease ended after the core had made it.
    STALE_REPLY = "stale-reply",
    /// Coordinator: an answer goes to the newest session.
    ANSWER_THE_NEWEST = "answer-the-newest",
    /// Coordinator: another coordinator may speak for a third.
    HEAR_ANY_PEER = "hear-any-peer",
    /// Coordinator: the core is not told that a query to a backup was lost.
    LOSE_QUESTIONS = "lose-questions",
    /// Coordinator: a request that a client sends again runs again.
    FORGET_ONCE = "forget-once",
    /// Coordinator: a new leader counts the time before its election as silence of the servers.
    TIMERS_NOT_AFRESH = "timers-not-afresh",
    /// Coordinator: an open head counts whatever epoch is recorded.
    END_IGNORES_EPOCH = "end-ignores-epoch",
    /// Coordinator: an open head counts below the floor.
    END_IGNORES_FLOOR = "end-ignores-floor",
    /// Coordinator: an open head from before a restart of its machine counts.
    END_IGNORES_REBOOT = "end-ignores-reboot",
    /// Coordinator: an open head counts although a later head was closed.
    END_AT_OVERTAKEN_HEAD = "end-at-overtaken-head",
    /// Coordinator: a log ends with the shortest replica of its last head.
    SHORTEST_END = "shortest-end",
    /// Coordinator and recovery master: a segment that nobody has is left out.
    MISSING_SEGMENT_IGNORED = "missing-segment-ignored",
    /// Coordinator: a server that another takes for dead is declared crashed unverified.
    BELIEVE_PEERS = "believe-peers",
    /// Leader: takes out a server that a single other server cannot reach.
    ONE_WITNESS_IS_ENOUGH = "one-witness-is-enough",
    /// Leader: takes out a master whose data the others cannot recover.
    TAKE_OUT_REGARDLESS = "take-out-regardless",
    /// Leader: the successor of a server that was cut off is in service at once.
    NO_PROBATION = "no-probation",
    /// Coordinator: gives a partition to the master of an abandoned attempt.
    TAKE_LATE_RECOVERED = "take-late-recovered",
    /// Coordinator: says that nothing of a crashed master is needed once its replay is planned.
    FREED_EARLY = "freed-early",
    /// Coordinator: a server that has just enlisted counts as one that has heard of no crash.
    NEWCOMERS_HAVE_HEARD_NOTHING = "newcomers-have-heard-nothing",
    /// Coordinator: trusts an inventory even after a recovery master failed to verify the segment.
    BELIEVE_INVENTORIES = "believe-inventories",
    /// Coordinator: a reported loss omits segments that were given up earlier.
    NAME_WHAT_IS_NEW = "name-what-is-new",
    /// Coordinator: never estimates the needs of an earlier leader's plan.
    PLANS_OF_OTHERS_ARE_UNKNOWN = "plans-of-others-are-unknown",
    /// Coordinator: a stuck plan still reserves frames.
    STUCK_PLANS_TAKE_FRAMES = "stuck-plans-take-frames",
    /// Coordinator: never tells a recovery master that its attempt was abandoned.
    UNWANTED_TRIES_STAY = "unwanted-tries-stay",
    /// Coordinator: an attempt is over as soon as another owner is decided, taken over or not.
    DECIDED_TRIES_ARE_OVER = "decided-tries-are-over",
    /// Coordinator: waits for ever for a backup that lives and does not show what it holds.
    WAIT_FOR_THE_SILENT = "wait-for-the-silent",
    /// Coordinator: waits for ever for a replica that a live backup lists and does not send.
    WAIT_FOR_THE_HEAD = "wait-for-the-head",
    /// Coordinator: an accepted loss of the tail covers any tail, however long.
    LOST_TAIL_GROWS = "lost-tail-grows",
    /// Coordinator: reports ended leases only for the clients with the lowest ids.
    FIRST_CLIENTS_ONLY = "first-clients-only",
    /// Coordinator: an order that finds the queue full is lost until its next retry.
    CROWDED_ORDERS_ARE_LOST = "crowded-orders-are-lost",
    /// Coordinator: the order of a replay is repeated while the last one is in flight.
    REPLAY_POLLS_PILE_UP = "replay-polls-pile-up",
    /// Coordinator: a tablet that its owner can't take counts as taken with the others of its
    /// order.
    REFUSED_IS_TAKEN = "refused-is-taken",
    /// Coordinator: each tablet and each table is an order of its own.
    ORDERS_ONE_BY_ONE = "orders-one-by-one",
    /// Coordinator: raises the cluster version whatever the other coordinators speak.
    RAISE_PAST_COORDINATORS = "raise-past-coordinators",
    /// Coordinator: raises the cluster version whatever the servers speak.
    RAISE_PAST_SERVERS = "raise-past-servers",
    /// Coordinator: a raise counts although the server list has changed since the check.
    RAISE_IGNORES_LIST = "raise-ignores-list",
    /// Coordinator: a server that was checked before a raise is enlisted after it.
    ENLIST_ACROSS_RAISE = "enlist-across-raise",
    /// Coordinator: enlists a server that is older than the cluster version.
    ENLIST_OLD_SERVERS = "enlist-old-servers",
    /// Coordinator: proposes its newest commands, whatever the cluster version.
    COMMAND_BEFORE_RAISE = "command-before-raise",
    /// Coordinator: writes images in its newest format, whatever the cluster version.
    SNAPSHOT_BEFORE_RAISE = "snapshot-before-raise",
    /// Coordinator: images, also that of a rescue, forget the cluster version.
    SNAPSHOT_WITHOUT_VERSION = "snapshot-without-version",
    /// Coordinator: the newest build applies an old command in a way of its own.
    APPLY_BY_BUILD = "apply-by-build",
    /// Leader: takes a log that ends below its floor for one that a power failure cut short.
    PREFIX_BELOW_FLOOR = "prefix-below-floor",
    /// Leader: offers the loss of a power failure while all backups of a head may be away.
    PREFIX_WITHOUT_BACKUPS = "prefix-without-backups",
    /// Leader: declares crashes while the whole cluster stops.
    IGNORE_CRASH_HOLD = "ignore-crash-hold",
    /// Leader: sends changes to a server whose list is older than the changes that it remembers.
    CHANGES_ACROSS_A_GAP = "changes-across-a-gap",
    /// Leader: sends the whole server list at each change.
    ALWAYS_WHOLE_LISTS = "always-whole-lists",
    /// Coordinator: a move goes on when one of its masters has crashed.
    CRASH_ABORTS_NO_MOVE = "crash-aborts-no-move",
    /// Coordinator: all of the target's log counts for a range that has moved.
    MOVE_WITHOUT_TAKEOVER = "move-without-takeover",
    /// Coordinator: merges a tablet that has left its owner and returned since the owner's check.
    MERGE_LATE = "merge-late",
    /// Leader: asks a master to merge tablets that it still orders the master to take.
    MERGE_WHILE_ASSIGNING = "merge-while-assigning",
    /// Coordinator: a table gets its name while masters still serve the table that it replaces.
    REPLACE_BEFORE_DROP = "replace-before-drop",
    /// Coordinator: drops a table without closing it, also while a tablet is down.
    DROP_WITHOUT_CLOSING = "drop-without-closing",
    /// Coordinator: a tablet counts as closed although it has got another owner.
    CLOSED_FOR_EVER = "closed-for-ever",
    /// Coordinator: a restored table gets its name although its reserved versions may have reached the old table.
    NO_SPARE_VERSIONS = "no-spare-versions",
    /// Coordinator: ignores which versions the masters of a replaced table have reached.
    OLD_VERSIONS_UNKNOWN = "old-versions-unknown",
    /// Leader: lets an attempt go by an estimate although an earlier one has failed.
    ESTIMATE_AGAIN = "estimate-again",
    /// Leader: counts the room of a draining server as room for a recovery.
    DRAINING_IS_ROOM = "draining-is-room",
    /// Leader: moves a range back to the master that has given it away.
    RANGES_RETURN = "ranges-return",
    /// Leader: judges the sizes of tables without the memory of the masters that are away.
    SPREAD_WHILE_AWAY = "spread-while-away",
    /// Leader: leaves a spread table that lacks an owner as it is.
    SPREAD_LOSES_OWNERS = "spread-loses-owners",
    /// Leader: offers a power loss while the only backup of degraded writes is away.
    PREFIX_IGNORES_SHORT_HEADS = "prefix-ignores-short-heads",
    /// Leader: predicts shortages only for the loss of one server.
    FORECAST_IGNORES_DOMAINS = "forecast-ignores-domains",
    /// Recovery: later partitions take another end than the ones that are served.
    TWO_ENDS_OF_A_LOG = "two-ends-of-a-log",
    /// Recovery: any shorter end replaces a decided end that is lost, without an operator.
    SHORTER_END_UNASKED = "shorter-end-unasked",
    /// Leader: `--accept-power-loss` goes on without an absent backup.
    ACCEPT_WITHOUT_ABSENT = "accept-without-absent",
    /// Recovery: the first of several partitions is served before all backups have the end.
    END_UNSECURED = "end-unsecured",
    /// Coordinator: masters count a server as soon as it has enlisted.
    NEWCOMERS_COUNT_AT_ONCE = "newcomers-count-at-once",
    /// Leader: takes out the server whose disk fills first, though the others are no larger.
    TAKE_OUT_THE_FIRST_FULL = "take-out-the-first-full",
    /// Leader: takes the earliest clock after a cold start, whatever the other machines show.
    GUESS_THE_TIME = "guess-the-time",
    /// Coordinator: keeps the lead although no new connection reaches it.
    LEAD_OUT_OF_REACH = "lead-out-of-reach",
    /// Coordinator: takes out a server that it cannot reach, before the followers have tested the leader's paths.
    SICK_LEADER_BLAMES_SERVERS = "sick-leader-blames-servers",
    /// Coordinator: raises the version of an unopened cluster without probing its servers.
    OPEN_BESIDE_SERVERS = "open-beside-servers",
    /// Coordinator: raises the version of an unopened cluster while a coordinator of the latest release runs.
    OPEN_BESIDE_COORDINATORS = "open-beside-coordinators",
    /// Coordinator: runs a state in which a rescue without mirrors has left doubts.
    OPEN_UNSETTLED_RESCUE = "open-unsettled-rescue",
    /// Coordinator: does not note the logs whose commits did not wait for the disks.
    OPENING_FORGETS_VERSION = "opening-forgets-version",
    /// Each gap in the heartbeats of a server restarts the timers of its links.
    GAPS_EXCUSE_FOR_EVER = "gaps-excuse-for-ever",
    /// Coordinator: takes out a server whose failed disk has the last copy of a crashed master's log.
    TAKE_OUT_LAST_REPLICA = "take-out-last-replica",
    /// Leader: the only server with a sound directory is declared crashed, and the others take over.
    GIVE_UP_LAST_DIRECTORY = "give-up-last-directory",
    /// Leader: takes a decision that a coordinator has learned for one that its disk has.
    LEARNED_IS_STORED = "learned-is-stored",
    /// Names a table's successor while a master may still serve the old table.
    SUCCESSOR_BEFORE_DROP = "successor-before-drop",
}
