//! The coordinator's own limits and times, by name.

use std::time::Duration;

use ramkeep_wire::coordinator::{MAX_DOMAIN_NAME, MAX_RENAMED};
use ramkeep_wire::limits::{
    MAX_ADDRESS, MAX_ASSERTED_DEAD, MAX_GIVEN_UP, MAX_PAYLOAD, MAX_REPLICAS, MAX_SEGMENTS_PER_LOG,
    MAX_SERVERS, MAX_TABLE_NAME, MAX_TABLES, MAX_TABLETS, MAX_TABLETS_PER_ORDER,
    MAX_TABLETS_PER_TABLE,
};

/// Addresses of one server.
pub const MAX_ADDRESSES: usize = 4;
/// Bytes the server list may take in a message.
pub const MAX_LIST_BYTES: usize = 256 << 10;
/// Bytes of the tables with their tablets in one page of the tablet map.
pub const MAX_MAP_BYTES: usize = 256 << 10;
/// Tablets that are reserved for recoveries whose partitions did not fit and must be cut.
pub const KEPT_TABLETS: usize = (MAX_TABLETS - MAX_TABLES) / 2;
/// Crashed servers that hold nothing and are still listed; the oldest beyond are forgotten.
pub const CRASHED_KEPT: usize = 256;
/// Forgotten servers that the leader remembers. A server that has missed more gets the whole list.
pub const FORGOTTEN_KEPT: usize = 256;
/// Segments of one master with a recorded replication epoch. The floor, as it rises, frees them.
pub const MAX_EPOCHS_PER_MASTER: usize = 1_024;
/// Client leases at once.
pub const MAX_CLIENTS: usize = 65_536;
/// Client leases of one certificate, so that one user can't keep others from writing.
pub const MAX_CLIENTS_PER_USER: usize = MAX_CLIENTS / 4;

/// Commands proposed and not decided; requests beyond are refused.
pub const MAX_PROPOSALS: usize = 8_192;
/// Bytes of the commands proposed and not decided; requests beyond are refused.
pub const MAX_PROPOSED_BYTES: usize = 4 << 20;
/// Bytes queued for the disk. Above this the peer drops Paxos messages.
pub const MAX_UNWRITTEN_BYTES: usize = 8 << 20;
/// Writes queued for the disk. Above this the peer drops Paxos messages.
pub const MAX_UNWRITTEN_JOBS: usize = 16_384;
/// Client leases that one check may expire.
pub const EXPIRED_AT_ONCE: usize = 1_024;
/// Longest command: the largest partition is recovered.
pub const MAX_COMMAND: usize = MAX_PLANNED_TABLETS * TABLET_BYTES + COMMAND_BYTES;
/// Largest payload of a journal record.
pub const MAX_RECORD: usize = 64 << 20;
/// Largest snapshot of the state.
pub const MAX_SNAPSHOT: usize = 1 << 30;
/// Journal bytes since the last snapshot, after which another is taken.
pub const SNAPSHOT_AFTER: usize = 4 << 20;
/// Requests that wait for owners to confirm.
pub const MAX_WAITING: usize = 16_384;

/// Tablets, after cutting, that one plan of a recovery gives out; one with more takes several.
/// The log is read once for each plan.
pub const MAX_PLANNED_TABLETS: usize = 4 * MAX_TABLETS_PER_TABLE;
/// Partitions of one plan of a recovery.
pub const MAX_PARTITIONS: usize = 64;
/// The size of a partition, unless the operator has chosen one.
pub const PARTITION_BYTES: u64 = 256 << 20;
/// The objects of such a partition.
pub const PARTITION_OBJECTS: u64 = 1 << 20;
/// The cores that one replay keeps busy, with its worker and its backups. More recovery masters
/// than that on a machine are slower, because handing extracts on is work too.
pub const CORES_PER_REPLAY: usize = 4;
/// Accepted losses that are remembered beyond their recoveries.
pub const LOSSES_KEPT: usize = 64;
/// Searches for a log's end that run at once.
pub const MAX_SEARCHES: usize = 4;
/// Replicas that one backup may show of one crashed master.
pub const MAX_LISTED: usize = 2 * MAX_SEGMENTS_PER_LOG;
/// Questions under way to backups; more wait.
pub const MAX_ASKED: usize = 256;
/// Requests that wait for a coordinator to be replaced.
pub const MAX_REPLACING: usize = 64;

/// How long a client lease lasts without renewal.
pub const CLIENT_LEASE: Duration = Duration::from_secs(60);
/// How often client leases are checked for expiry.
pub const LEASE_CHECK: Duration = Duration::from_secs(1);
/// Between two probes of a suspected server.
pub const PROBE_EVERY: Duration = Duration::from_millis(100);
/// Probes without an answer before a suspected server can be declared crashed; and connections
/// refused before its port counts as closed.
pub const MIN_PROBES: u32 = 3;
/// A server is declared crashed when it stays silent this much longer than `Settings::suspect_us`.
pub const LEAST_GRACE: Duration = Duration::from_millis(300);
/// The same after long stalls of living processes, or while most servers are suspected.
pub const MOST_GRACE: Duration = Duration::from_secs(2);
/// After a stall of a living process, the grace is this many times as long as the stall.
pub const GRACE_PER_STALL: u32 = 3;
/// The grace then shrinks by one second in this many seconds.
pub const GRACE_FADES: u32 = 30;
/// A server whose port refuses connections for so long is declared crashed. A slow server does not
/// refuse, and the next process on that port is another server.
pub const CLOSED_CRASH_AFTER: Duration = Duration::from_millis(150);
/// Between two probes of a server whose connections close.
pub const PROBE_CLOSED_EVERY: Duration = Duration::from_millis(50);
/// The shortest interval between suspicions of a server that other servers' reports start.
pub const REPORT_SPACING: Duration = Duration::from_millis(100);
/// A heartbeat that is this late shows a pause. The server's links are then judged afresh.
pub const STEADY_SLACK: Duration = Duration::from_millis(400);
/// How long a server's report of silent peers counts.
pub const LINK_REPORT_LASTS: Duration = Duration::from_millis(600);
/// Orders that are lost in a row before the leader's link to a server counts as failing.
pub const MIN_LOST_ORDERS: u32 = 2;
/// Operators are told of a link that has failed this much longer than `Settings::suspect_us`.
pub const LINK_NAMED_AFTER: Duration = Duration::from_secs(1);
/// A coordinator that cannot reach the servers gives up the lead at most once in this time.
pub const STEP_DOWN_EVERY: Duration = Duration::from_secs(60);
/// How long the links of a server on probation must work. A cut is reported within this time.
pub const PROBATION: Duration = Duration::from_secs(3);
/// How long balancing avoids an address after its second failure; doubles up to [`BACKOFF_MOST`].
pub const BACKOFF_FIRST: Duration = Duration::from_secs(30);
/// The longest time for which balancing avoids an address.
pub const BACKOFF_MOST: Duration = Duration::from_secs(16 * 60);
/// The failures of an address are forgotten after so long without another.
pub const FAILURES_FORGOTTEN: Duration = Duration::from_secs(30 * 60);
/// A tick that is this late shows that the coordinator had no CPU. The delay is subtracted from the
/// servers' silence.
pub const STARVED: Duration = Duration::from_millis(20);
/// This long without an input or tick means that the coordinator was paused. All silence timers
/// restart.
pub const PAUSE_SEEN: Duration = Duration::from_secs(1);
/// First repetition of an unconfirmed order; doubles up to [`RETRY_MOST`].
pub const RETRY_FIRST: Duration = Duration::from_millis(50);
/// Longest time between repetitions of an unconfirmed order.
pub const RETRY_MOST: Duration = Duration::from_secs(1);
/// Between two server lists sent to one server.
pub const UPDATE_SPACING: Duration = Duration::from_millis(10);
/// The interval between progress polls of a move's target.
pub const MOVE_POLL: Duration = Duration::from_millis(4);
/// How long a move waits until every coordinator has heard of it.
pub const MOVE_ANNOUNCEMENT: Duration = Duration::from_secs(2);
/// The pause of draining and balancing after a move has come to nothing.
pub const MOVE_AGAIN: Duration = Duration::from_secs(3);
/// That pause doubles with each failure up to this one, until the server list changes.
pub const MOVE_AGAIN_LAST: Duration = Duration::from_secs(48);
/// The pause before masters are asked again to merge neighbours, if the map has not changed.
pub const MERGE_AGAIN: Duration = Duration::from_secs(60);
/// Heartbeats between two counts of the masters' operations.
pub const COUNT_HEARTBEATS: u32 = 10;
/// Heartbeats between two counts of a master's copies, while nothing suggests a change.
pub const COPIES_HEARTBEATS: u32 = 20;
/// Heartbeats between two looks at the balance.
pub const PLAN_HEARTBEATS: u32 = 2;
/// Moves that are open at one time.
pub const MAX_OPEN_MOVES: usize = 8;
/// Closed moves that are remembered, for operators.
pub const CLOSED_MOVES_KEPT: usize = 16;
/// Characters that are kept of a master's reason for an abort.
pub const MAX_MOVE_REASON: usize = 256;
/// The interval between progress polls of a recovery master.
pub const RECOVER_POLL: Duration = Duration::from_millis(100);
/// This many first polls come four times as often, because a small log is replayed quickly.
pub const RECOVER_SOON: u32 = 80;
/// The delay before a stuck recovery asks backups again, or a failed recovery master is polled
/// again.
pub const ASK_AGAIN: Duration = Duration::from_millis(300);
/// The longest retry delay of a stuck recovery. It retries at once when servers come or go, or an
/// operator accepts a loss.
pub const ASK_AT_LEAST: Duration = Duration::from_secs(5);
/// How long the leader remembers that a recovery master had less room than it reported.
pub const REFUSAL_COUNTS: Duration = Duration::from_secs(30);
/// How often the leader checks that recovery masters still have backups.
pub const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// How long a recovery master may lack backups, or frames on them, before one that lacks none
/// replays instead.
pub const STARVED_WAIT: Duration = Duration::from_secs(3);
/// Until a backup that was not reached, or that is not ready to answer, is asked again.
pub const ASK_SOON: Duration = Duration::from_millis(50);

/// How long `--accept-power-loss` waits for a backup that has not come back. That backup may have
/// the writes that would be given up.
pub const AWAY_WAIT: Duration = Duration::from_secs(60);
/// How long the search for a log's end waits for backups that enlisted after the crash. They hold
/// only inherited replicas. A dead backup is detected within this time; a silent one counts as not
/// back yet.
pub const NEWCOMER_WAIT: Duration = Duration::from_secs(3);
/// How long the search waits for the inventory of any other living backup, and for each part of a
/// replica. Such a backup is overloaded or lies. Skipping it is safe: one honest open copy of a
/// head proves that nothing came after it.
pub const SILENT_WAIT: Duration = Duration::from_secs(10);
/// How long a recovery waits for joining masters, so that the first master does not get all tablets
/// after a cold start.
pub const JOIN_WAIT: Duration = Duration::from_millis(500);
/// How long a request waits for owners to confirm before it is refused.
pub const WAIT_MOST: Duration = Duration::from_secs(30);

/// Most bytes that one tablet takes in postcard: ids and hashes as varints, and its state.
pub(crate) const TABLET_BYTES: usize = 5 + 10 + 10 + 10 + 10 + 1;
/// Most bytes of a table beside its name and tablets.
pub(crate) const TABLE_BYTES: usize = 5 + 3 + 3;
/// Most bytes of a server beside its addresses.
pub(crate) const SERVER_BYTES: usize = 10 + 2 + 3 + 1 + 11 + 1;

/// Most bytes of a command beside its tablets, addresses, name or backups.
const COMMAND_BYTES: usize = 256;

// A page of the tablet map also carries the addresses of owners and the ids of all tables.
const _: () = assert!(MAX_MAP_BYTES + MAX_LIST_BYTES + MAX_TABLES * 5 + 1_024 < MAX_PAYLOAD);
// The whole list has each server's domain too.
const _: () = assert!(MAX_LIST_BYTES + MAX_SERVERS * (MAX_DOMAIN_NAME + 2) < MAX_PAYLOAD / 2);
// The largest table fits.
const _: () = assert!(MAX_TABLETS_PER_TABLE * TABLET_BYTES + 1_024 < MAX_MAP_BYTES);
const _: () = assert!(SNAPSHOT_AFTER < MAX_RECORD);
const _: () = assert!(MOST_GRACE.as_millis() < NEWCOMER_WAIT.as_millis());
const _: () = assert!(BACKOFF_MOST.as_secs() < FAILURES_FORGOTTEN.as_secs());
// One reply of a server fits one command.
const _: () = assert!(MAX_TABLETS_PER_ORDER * TABLET_BYTES + COMMAND_BYTES <= MAX_COMMAND);
// What a request may bring fits a command, and a full batch of the longest ones fits a record.
const _: () = assert!(MAX_ADDRESSES * (MAX_ADDRESS + 2) + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(MAX_RENAMED * (MAX_TABLE_NAME + 7) + COMMAND_BYTES <= MAX_COMMAND);
// A plan in which every partition has one tablet.
const _: () = assert!(MAX_PLANNED_TABLETS * (25 + 13) + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(MAX_PARTITIONS <= MAX_PLANNED_TABLETS);
// An order to recover names its own tablets and those of its team.
const _: () = assert!(2 * MAX_COMMAND < MAX_PAYLOAD / 2);
// A loss: ids as varints.
const _: () = assert!((MAX_GIVEN_UP + MAX_ASSERTED_DEAD) * 10 + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(MAX_REPLICAS * 10 + COMMAND_BYTES <= MAX_COMMAND);
const _: () = assert!(paxos::limits::MAX_BATCH_BYTES + MAX_COMMAND <= MAX_RECORD);
