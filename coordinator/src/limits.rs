//! The coordinator's limits, timeouts and intervals. The planner's are in `core/moves/thresholds.rs`.

use std::time::Duration;

use ramkeep_wire::Backoff;
pub use ramkeep_wire::checkup::CHECKUP_INTERVAL;
use ramkeep_wire::coordinator::{MAX_DOMAIN_NAME, MAX_RENAMED};
use ramkeep_wire::limits::{
    MAX_ADDRESS, MAX_ASSERTED_DEAD, MAX_GIVEN_UP, MAX_PAYLOAD, MAX_REPLICAS, MAX_SEGMENTS_PER_LOG,
    MAX_SERVERS, MAX_TABLE_NAME, MAX_TABLES, MAX_TABLETS, MAX_TABLETS_PER_ORDER,
    MAX_TABLETS_PER_TABLE,
};

/// Maximum number of addresses of one server.
pub const MAX_ADDRESSES: usize = 4;
/// Maximum encoded size of the server list.
pub const MAX_LIST_BYTES: usize = 256 << 10;
/// Maximum bytes of tables and tablets in one page of the tablet map.
pub const MAX_MAP_BYTES: usize = 256 << 10;
/// Tablets that are reserved for recoveries whose partitions did not fit and must be cut.
pub const RESERVED_TABLETS: usize = (MAX_TABLETS - MAX_TABLES) / 2;
/// Number of crashed servers without data that stay listed. Older ones are forgotten.
pub const CRASHED_KEPT: usize = 256;
/// Forgotten servers that the leader remembers. A server that has missed more gets the whole list.
pub const FORGOTTEN_KEPT: usize = 256;
/// Maximum number of recorded replication epochs of one master. A rising floor frees them.
pub const MAX_EPOCHS_PER_MASTER: usize = 1_024;
/// Maximum number of client leases.
pub const MAX_CLIENTS: usize = 65_536;
/// Maximum number of client leases per certificate, so that one user can't lock others out.
pub const MAX_CLIENTS_PER_USER: usize = MAX_CLIENTS / 4;

/// Maximum number of undecided commands. Further requests are refused.
pub const MAX_PROPOSALS: usize = 8_192;
/// Maximum bytes of undecided commands. Further requests are refused.
pub const MAX_PROPOSED_BYTES: usize = 4 << 20;
/// Bytes queued for the disk. Above this the peer drops Paxos messages.
pub const MAX_UNWRITTEN_BYTES: usize = 8 << 20;
/// Writes queued for the disk. Above this the peer drops Paxos messages.
pub const MAX_UNWRITTEN_JOBS: usize = 16_384;
/// Maximum number of client leases that one check expires.
pub const MAX_EXPIRED_PER_CHECK: usize = 1_024;
/// Maximum size of a command. The largest one reports a recovered partition of maximum size.
pub const MAX_COMMAND: usize = MAX_PLANNED_TABLETS * TABLET_BYTES + COMMAND_BYTES;
/// Largest payload of a journal record.
pub const MAX_RECORD: usize = 64 << 20;
/// Largest image of the state.
pub const MAX_IMAGE: usize = 1 << 30;
/// Journal bytes since the last image, after which another is taken.
pub const IMAGE_AFTER: usize = 4 << 20;
/// Maximum number of requests that wait for owners to confirm.
pub const MAX_WAITING: usize = 16_384;

/// Maximum number of tablets, after splitting, in one recovery plan. A larger recovery needs
/// several plans, and reads the log once for each.
pub const MAX_PLANNED_TABLETS: usize = 4 * MAX_TABLETS_PER_TABLE;
/// Maximum number of partitions in one recovery plan.
pub const MAX_PARTITIONS: usize = 64;
/// The size of a partition, unless the operator has chosen one.
pub const PARTITION_BYTES: u64 = 256 << 20;
/// The number of objects in a partition of the default size.
pub const PARTITION_OBJECTS: u64 = 1 << 20;
/// The cores that one replay keeps busy, with its worker and its backups. Further recovery masters
/// on a machine would only compete for its cores.
pub const CORES_PER_REPLAY: usize = 4;
/// Accepted losses that are remembered beyond their recoveries.
pub const LOSSES_KEPT: usize = 64;
/// Maximum number of concurrent searches for a log's end.
pub const MAX_SEARCHES: usize = 4;
/// Maximum number of replicas of one crashed master that a backup may list.
pub const MAX_LISTED: usize = 2 * MAX_SEGMENTS_PER_LOG;
/// Maximum number of queries in flight to backups. Further queries wait.
pub const MAX_QUERIES: usize = 256;
/// Maximum number of requests that wait for a coordinator to be replaced.
pub const MAX_REPLACING: usize = 64;

/// Maximum number of servers that keep a mirror of the journal. Each gets every decision.
pub const MAX_MIRRORS: usize = 8;
/// A mirror begins anew when it exceeds twice its image by this many bytes.
pub const MIRROR_SLACK: usize = 256 << 10;
/// How long a decision waits for a mirror. A dead server is declared crashed sooner.
pub const MIRROR_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a mirror is not awaited after it has taken [`MIRROR_TIMEOUT`].
pub const MIRROR_EXCUSE: Duration = Duration::from_secs(30);
/// The interval between updates of a mirror for which nothing waits.
pub const MIRROR_FLUSH_INTERVAL: Duration = Duration::from_millis(500);
/// The delay between two questions whether a mirror has reached its disk.
pub const MIRROR_POLL_BACKOFF: Backoff =
    Backoff { min: Duration::from_micros(500), max: Duration::from_millis(16) };

/// How long a client lease lasts without renewal.
pub const CLIENT_LEASE: Duration = Duration::from_secs(60);
/// How often client leases are checked for expiry.
pub const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between probes of a suspected server.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum number of unanswered probes before a server is declared crashed, and of refused
/// connections before its port counts as closed.
pub const MIN_PROBES: u32 = 3;
/// Minimum grace: the silence beyond `Settings::suspect_us` before a server is declared crashed.
pub const MIN_GRACE: Duration = Duration::from_millis(300);
/// The least grace of a server that has not reported to this leader, although most others have, while a
/// coordinator is missing too. A new leader knows of no stalls, so it is more patient.
pub const GRACE_AFTER_ELECTION: Duration = Duration::from_millis(600);
/// Maximum grace. It applies after long stalls of live processes, or if most servers are suspected.
pub const MAX_GRACE: Duration = Duration::from_secs(2);
/// The ratio of the grace to the length of a live process's stall.
pub const GRACE_PER_STALL: u32 = 3;
/// The number of seconds in which the grace decays by one second.
pub const GRACE_DECAY: u32 = 30;
/// How long a server's port must refuse connections before it is declared crashed. A slow server
/// does not refuse, and the next process on that port is another server.
pub const CLOSED_PORT_TIMEOUT: Duration = Duration::from_millis(150);
/// The interval between probes of a server whose connections close.
pub const CLOSED_PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The shortest interval between suspicions of a server that other servers' reports start.
pub const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The lateness of a heartbeat that indicates a pause. The timers of the server's links restart.
pub const STEADY_SLACK: Duration = Duration::from_millis(400);
/// A link that stays silent although heartbeats resume this often is not silent because of pauses.
pub const GAPS_OUTLASTED: usize = 3;
/// How long a server's report of silent peers counts.
pub const LINK_REPORT_TTL: Duration = Duration::from_millis(600);
/// Orders that are lost in a row before the leader's link to a server counts as failing.
pub const MIN_LOST_ORDERS: u32 = 2;
/// How long a link must fail beyond `Settings::suspect_us` before it is reported to operators.
pub const LINK_WARNING_DELAY: Duration = Duration::from_secs(1);
/// Minimum time between two step-downs of a coordinator that cannot reach the servers.
pub const STEP_DOWN_COOLDOWN: Duration = Duration::from_secs(60);
/// How long a server that was unfit must stay fit. A cut is reported within the shortest time, which
/// doubles whenever the server is taken out again.
pub const PROBATION: Backoff =
    Backoff { min: Duration::from_secs(3), max: Duration::from_secs(48) };
/// The shortest interval between checkups while something waits for their answers.
pub const MIN_CHECKUP_INTERVAL: Duration = Duration::from_millis(5);
/// How long a follower's answer to a checkup counts.
pub const MEMBER_REPORT_TTL: Duration = Duration::from_secs(3);
/// A coordinator that is no member is no longer listed after this much silence.
pub const LEARNER_TTL: Duration = Duration::from_secs(10);
/// A checkup that takes longer says too little about the server's clock.
pub const MAX_CLOCK_ROUND_TRIP: Duration = Duration::from_millis(600);
/// How long a server must fail to connect to a follower before operators are told.
pub const FOLLOWER_LINK_DELAY: Duration = Duration::from_secs(4);
/// Clocks without a majority may differ by this much at a cold start. Objects can expire this early.
pub const MAX_COLD_CLOCK_SPREAD: Duration = Duration::from_secs(2);
/// The same where three or more machines have all started, and most of their clocks are wrong. No
/// majority will come there, and machines without a time service should still start.
pub const MAX_DRIFTED_CLOCK_SPREAD: Duration = Duration::from_secs(30);
/// How long a disk must stay full before its server is taken out.
pub const FULL_DISK_DELAY: Duration = Duration::from_secs(2);
/// A journal hangs if it has not stored a decision after this time.
pub const JOURNAL_TIMEOUT: Duration = Duration::from_secs(3);
/// What an empty decision counts towards [`IMAGE_AFTER`]: about the size of its record.
pub const EMPTY_DECISION_BYTES: usize = 64;
/// How long all data must have had its copies before a drained and stopped server is forgotten.
pub const RETIREMENT_DELAY: Duration = Duration::from_secs(5);
/// How long balancing moves no tablets to an address whose servers keep failing. It applies from the second
/// failure on, and doubles with each further failure.
pub const ADDRESS_BACKOFF: Backoff =
    Backoff { min: Duration::from_secs(30), max: Duration::from_secs(16 * 60) };
/// The time without a new failure after which the failures of an address are forgotten.
pub const FAILURE_TTL: Duration = Duration::from_secs(30 * 60);
/// The lateness of a tick that shows that the coordinator had no CPU. The delay is subtracted from
/// the servers' silence.
pub const STARVATION_THRESHOLD: Duration = Duration::from_millis(20);
/// The time without an input or tick that shows that the coordinator was paused. All silence timers
/// restart.
pub const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// The retry delay of an unconfirmed order.
pub const ORDER_BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(50), max: Duration::from_secs(1) };
/// The orders of a forced drop that wait for the table's transactions. With [`ORDER_BACKOFF`], they take 1.5 s.
pub const ORDERS_BEFORE_DISCARD: u32 = 5;
/// Minimum interval between two server lists that are sent to one server.
pub const MIN_UPDATE_INTERVAL: Duration = Duration::from_millis(10);
/// The interval between progress polls of a move's target. It is short, because at the end of a move the
/// ranges stay frozen until the next poll.
pub const MOVE_POLL_INTERVAL: Duration = Duration::from_millis(4);
/// Heartbeats between two counts of a master's copies, while nothing suggests a change.
pub const COPIES_HEARTBEATS: u32 = 20;
/// Maximum number of moves that are open at once, and so of moves in one round of the planner.
pub const MAX_OPEN_MOVES: usize = 8;
/// Number of closed moves that the state remembers, so that operators can see how they ended.
pub const CLOSED_MOVES_KEPT: usize = 16;
/// Maximum number of characters that are kept of a master's reason for an abort.
pub const MAX_MOVE_REASON: usize = 256;
/// The interval between progress polls of a recovery master.
pub const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of initial polls at four times the rate, because a small log is replayed quickly.
pub const FAST_REPLAY_POLLS: u32 = 80;
/// The retry delay of a stuck recovery. It retries at once when servers come or go, or an operator
/// accepts a loss. A failed recovery master is polled again after the minimum.
pub const RECOVERY_BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(300), max: Duration::from_secs(5) };
/// How long the leader remembers that a recovery master had less room than it reported.
pub const REFUSAL_TTL: Duration = Duration::from_secs(30);
/// How often the leader checks that recovery masters still have backups.
pub const BACKUP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a recovery master may lack backups, or frames on them, before one that lacks none
/// replays instead.
pub const NO_BACKUPS_TIMEOUT: Duration = Duration::from_secs(3);
/// The retry delay after a lost query to a backup, or a recovery step that is not possible yet.
pub const SHORT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// How long the search for a log's end waits for backups that enlisted after the crash. They hold
/// only inherited replicas. A dead backup is detected within this time; a silent one counts as not
/// back yet.
pub const NEW_BACKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the search waits for the inventory of any other live backup, and for each part of a
/// replica. Such a backup is overloaded or lies. Skipping it is safe: one honest open copy of a
/// head proves that nothing came after it.
pub const SILENT_BACKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a recovery waits for joining masters, so that the first master does not get all tablets
/// after a cold start.
pub const JOIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a request waits for owners to confirm before it is refused.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum bytes that one tablet takes in postcard: ids and hashes as varints, and its state.
pub(crate) const TABLET_BYTES: usize = 5 + 10 + 10 + 10 + 10 + 1;
/// Maximum bytes of a table beside its name and tablets.
pub(crate) const TABLE_BYTES: usize = 5 + 3 + 3;
/// Maximum bytes of a server beside its addresses.
pub(crate) const SERVER_BYTES: usize = 10 + 2 + 3 + 1 + 11 + 1;

/// Maximum bytes of a command beside its tablets, addresses, name or backups.
const COMMAND_BYTES: usize = 256;

// A page of the tablet map also carries the addresses of owners and the ids of all tables.
const _: () = assert!(MAX_MAP_BYTES + MAX_LIST_BYTES + MAX_TABLES * 5 + 1_024 < MAX_PAYLOAD);
// The whole list has each server's domain too.
const _: () = assert!(MAX_LIST_BYTES + MAX_SERVERS * (MAX_DOMAIN_NAME + 2) < MAX_PAYLOAD / 2);
// The largest table fits.
const _: () = assert!(MAX_TABLETS_PER_TABLE * TABLET_BYTES + 1_024 < MAX_MAP_BYTES);
const _: () = assert!(IMAGE_AFTER < MAX_RECORD);
const _: () = assert!(MAX_GRACE.as_millis() < NEW_BACKUP_TIMEOUT.as_millis());
const _: () = assert!(ADDRESS_BACKOFF.max.as_secs() < FAILURE_TTL.as_secs());
// One reply of a server fits one command.
const _: () = assert!(MAX_TABLETS_PER_ORDER * TABLET_BYTES + COMMAND_BYTES <= MAX_COMMAND);
// The contents of a request fit a command, and a full batch of the longest commands fits a record.
const _: () = assert!(MAX_ADDRESSES * (MAX_ADDRESS + 2) + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(MAX_RENAMED * (MAX_TABLE_NAME + 7) + COMMAND_BYTES <= MAX_COMMAND);
// A plan in which every partition has one tablet.
const _: () = assert!(MAX_PLANNED_TABLETS * (25 + 13) + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(MAX_PARTITIONS <= MAX_PLANNED_TABLETS);
// An order to recover names tablets of one plan, so it fits a payload with room to spare.
const _: () = assert!(2 * MAX_COMMAND < MAX_PAYLOAD / 2);
// A loss: ids as varints.
const _: () = assert!((MAX_GIVEN_UP + MAX_ASSERTED_DEAD) * 10 + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(MAX_REPLICAS * 10 + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(paxos::limits::MAX_BATCH_BYTES + MAX_COMMAND <= MAX_RECORD);
