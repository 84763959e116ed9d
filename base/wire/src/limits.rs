//! Every limit by name. A message over its limit is refused before memory is taken for it.

use std::time::Duration;

/// Bytes of a segment, and of a frame's contents.
pub const SEGMENT_SIZE: usize = 8 << 20;
/// The minimum segment size. The longest entry group fits in it with space to spare.
pub const MIN_SEGMENT_SIZE: usize = 2 << 20;
/// The target number of segments in a master's memory. With this many, partly filled segments waste
/// little, and a digest is still short.
const TARGET_SEGMENT_COUNT: u64 = 512;
/// Clients leave `1 / RESTART_RESERVE` of the memory to replays. After a restart, hashes divide the
/// logs only roughly evenly, so masters that were full could not take them back without it.
pub const RESTART_RESERVE: u64 = 64;
/// A master refuses a move, other than a drain's, that would leave less than `1 / MOVE_RESERVE` of its memory free for
/// clients. The leader plans its moves by the same value.
pub const MOVE_RESERVE: u64 = 8;
/// Clients also leave room for `1 / INDEX_RESERVE` more of the hash index, because a replay reserves
/// the most that its index may take.
pub const INDEX_RESERVE: u64 = 8;
/// Segments of a master that do not count as capacity: the cleaner's three, two heads, and one that is
/// never full.
pub const OVERHEAD_SEGMENTS: usize = 6;
/// Longest key.
pub const MAX_KEY: usize = (64 << 10) - 1;
/// Shortest key.
pub const MIN_KEY: usize = 1;
/// Longest value.
pub const MAX_VALUE: usize = 1 << 20;
/// Highest version that a restore may set. Masters never use up the versions above it.
pub const MAX_RESTORED_VERSION: u64 = 1 << 62;
/// After a loss or a restore, versions jump to a multiple of this. It exceeds the versions that a log can use up.
/// A master gives no key a version below the multiple that its safe version has reached.
pub const VERSION_STEP: u64 = 1 << 40;
/// Removed keys of restored tables that a master remembers one by one.
pub const MAX_REMOVED_KEYS: usize = 1 << 16;
/// Longest entry group: an object with optional fields, the tombstone of the one it replaces and a
/// completion.
pub const MAX_GROUP: usize = MAX_VALUE + 2 * MAX_KEY + 1024;
/// Segments a log may have at once: its digest must fit well inside a segment.
pub const MAX_SEGMENTS_PER_LOG: usize = 65_536;
/// Largest payload of any envelope.
pub const MAX_PAYLOAD: usize = MAX_GROUP + (64 << 10);
/// A response envelope is closed once its payload has grown past this; the rest goes in another.
pub const RESPONSE_SPLIT: usize = 256 << 10;
/// From this many bytes on, copying and summing a value costs more than a system call.
pub const LARGE_VALUE: usize = 64 << 10;
/// Items in one data envelope.
pub const MAX_ITEMS: usize = 1_024;
/// Data items in flight on one connection; a client that has more waits.
pub const MAX_IN_FLIGHT_ITEMS: usize = 8_192;
/// Waits that a master keeps for one connection. They do not count as items in flight. Beyond it, clients poll.
pub const MAX_WAITS: usize = 32_768;
/// A page of a feed ends with the change that reaches this size.
pub const FEED_PAGE: usize = 64 << 10;
/// Within this time, a master answers one wait of each connection, so that its silence means a failure.
pub const WAIT_HEARTBEAT: Duration = Duration::from_secs(1);
/// The time within which a master answers every wait.
pub const MAX_WAIT_TIME: Duration = Duration::from_secs(10);
/// How far a client's rpc ids may be above its ack id. Bounds the results that a master keeps for
/// one client.
pub const MAX_RPC_WINDOW: u64 = (1 << 16) - 1;
/// The clients listed in one page of ended leases.
pub const MAX_CLIENTS_PER_PAGE: usize = 1_024;
/// The work after which a master releases its writer's lock, and a connection's turn ends. The unit
/// is a byte that is parsed, copied or checksummed. The object that reaches the limit is finished.
pub const MAX_WORK: u64 = 1 << 20;
/// Bytes of replies held or unsent on one connection, past which the server stops reading from it.
pub const MAX_UNSENT: usize = 8 << 20;
/// Bytes that a client may leave unread however many others do; past that it gets one reply at a
/// time.
pub const MIN_UNSENT: usize = 256 << 10;
/// Largest page of a scan, in bytes, unless its first object alone is larger.
pub const MAX_SCAN_PAGE: usize = 256 << 10;
/// Ranges of hashes that one scan may ask for.
pub const MAX_SCAN_RANGES: usize = 64;
/// Objects in one page of a range. The master makes a page under its writer's lock.
pub const MAX_RANGE_PAGE: usize = 256;
/// Keys that one transaction reads or changes.
pub const MAX_TRANSACTION_KEYS: usize = 65_536;
/// Bytes of those keys and of the values that it writes.
pub const MAX_TRANSACTION_BYTES: usize = 40 << 20;
/// Keys of a commit in one phase. A larger commit takes two phases.
pub const MAX_ONE_PHASE_KEYS: usize = 1_024;
/// The bytes of keys and values in such a commit.
pub const MAX_ONE_PHASE_BYTES: usize = 512 << 10;
/// Keys of one commit whose prepares or decisions are under way at once.
pub const COMMIT_WINDOW_KEYS: usize = 4_096;
/// The bytes of keys and values in the same window.
pub const COMMIT_WINDOW_BYTES: usize = 4 << 20;
/// The longest time that a client can ask masters to wait for the end of its commit.
pub const MAX_COMMIT_GRACE_PERIOD: Duration = Duration::from_secs(8);
/// The longest turn of a transaction that has reserved a key. A write with the usual deadline outlasts it.
pub const MAX_RESERVATION: Duration = Duration::from_secs(8);
/// Indexes of a cluster. An ordered table counts as one.
pub const MAX_INDEXES: usize = 1_024;
/// Indexes of one table.
pub const MAX_INDEXES_PER_TABLE: usize = 8;
/// Longest name of an index, in bytes.
pub const MAX_INDEX_NAME: usize = 64;
/// Longest name of an indexed field, in bytes.
pub const MAX_FIELD_NAME: usize = 128;
/// Levels of a nested field that is indexed. Each level is parsed once more.
pub const MAX_FIELD_DEPTH: usize = 8;
/// The length of the prefix by which an index sorts texts. A bound of a range must be shorter.
pub const MAX_INDEXED_TEXT: usize = 1_024;
/// Bytes of a segment in one replication message.
pub const MAX_REPLICATE_BYTES: usize = MAX_GROUP;
/// Replication messages in flight to one backup for one segment.
pub const MAX_REPLICATES_IN_FLIGHT: usize = 8;
/// Damaged replicas that a server reports, and that the coordinator shows.
pub const MAX_DAMAGED_REPORTED: usize = 256;
/// Replicas in one page of an inventory.
pub const MAX_INVENTORY: usize = 4_096;
/// Attempts that one recovery master holds at a time: those that run, and those whose outcome it
/// keeps.
pub const MAX_HELD_ATTEMPTS: usize = 64;
/// Segments that all recoveries of one master hold in buffers at a time.
pub const MAX_RECOVERY_SEGMENTS: usize = 24;
/// Segments of one log that can be given up.
pub const MAX_GIVEN_UP: usize = 2_048;
/// Servers that an operator can assert to be dead when accepting a loss.
pub const MAX_ASSERTED_DEAD: usize = 1_024;
/// One in this many frames of a backup is reserved for recovery, which copies a log before its old
/// replicas are freed.
pub const FRAME_RESERVE_DIVISOR: usize = 4;
/// Frames are scarce when the free ones exceed that reserve by at most the reserve divided by this.
pub const LOW_WATERMARK_DIVISOR: usize = 4;
/// The rates of two machines' clocks differ by less than one part in this many. Only the granter of
/// a lease adds this margin: a backup before it answers recovery, the coordinator before it treats
/// a master as fenced. The holder counts the full length, from when it sent the request.
pub const CLOCK_RATE_PARTS: u64 = 100;
/// The average time between two probes that a server with many peers sends.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The least average time between two probes of one peer.
pub const PROBE_ROUND: Duration = Duration::from_millis(500);
/// The timeout of a probe. A probe that times out is a symptom, which the coordinator verifies.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(50);
/// A gap this long between ticks means that the prober itself was paused. The gap does not count as
/// silence of others.
pub const PROBE_PAUSE: Duration = Duration::from_millis(30);
/// Copies beside the master's own.
pub const MAX_REPLICAS: usize = 7;
/// Longest table name, in bytes of UTF-8.
pub const MAX_TABLE_NAME: usize = 255;
/// Longest path of a server's data directory that the coordinators record, in bytes.
pub const MAX_DIRECTORY_PATH: usize = 4_096;

/// Whether a table name is valid: within its length, and without control characters or marks that
/// change the direction of text.
#[must_use]
pub fn is_table_name(name: &str) -> bool {
    let is_bidi_control = |c: char| matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    (1..=MAX_TABLE_NAME).contains(&name.len())
        && !name.contains(|c: char| c.is_control() || is_bidi_control(c))
}

/// Tables in a cluster.
pub const MAX_TABLES: usize = 16_384;
/// Tables that lie together on one master.
pub const MAX_TABLES_TOGETHER: usize = 256;
/// Tablets in a cluster. One is reserved for each table that may still be created.
pub const MAX_TABLETS: usize = 3 * MAX_TABLES;
/// Tablets one table may be cut into.
pub const MAX_TABLETS_PER_TABLE: usize = 1_024;
/// Tablets that one order gives to a server, and tables that one order drops. The leader sends
/// several orders for more.
pub const MAX_TABLETS_PER_ORDER: usize = 1_024;
/// Servers in a server list, both live and crashed.
pub const MAX_SERVERS: usize = 4_096;
/// Coordinators that a process can be given, and learns of.
pub const MAX_COORDINATORS: usize = 16;
/// Grants in a cluster; each is for one pair of client and table.
pub const MAX_GRANTS: usize = 2_048;
/// Grants on one table, so that its administrator cannot use up all grants.
pub const MAX_GRANTS_PER_TABLE: usize = 64;
/// Names whose certificates are blocked.
pub const MAX_BLOCKED: usize = 1_024;
/// Longest name in a certificate.
pub const MAX_NAME: usize = 40;
/// Quotas and eviction policies of all tables together.
pub const MAX_QUOTAS: usize = 4_096;
/// Most bytes of rights, quotas and blocked names in a server list.
pub const MAX_ACCESS_BYTES: usize = (MAX_GRANTS + MAX_BLOCKED) * (MAX_NAME + 16) + MAX_QUOTAS * 16;
/// Client connections that a listener accepts.
pub const MAX_CONNECTIONS: usize = 4_096;
/// Further connections of one process: of servers and coordinators, and of those in their
/// handshake.
pub const RESERVED_CONNECTIONS: usize = 512;
/// The part of [`RESERVED_CONNECTIONS`] that is kept for handshakes.
pub const HANDSHAKE_CONNECTIONS: usize = 256;
/// Connections that one server, coordinator or operator certificate gets even from a full listener.
pub const ASSURED_CONNECTIONS: usize = 16;
/// A hello must be complete within this many bytes.
pub const MAX_HELLO: usize = 1_024;
/// Longest address, in bytes.
pub const MAX_ADDRESS: usize = 256;
/// A master ends its pause for a snapshot after this time. A client repeats a refused write within
/// 8 ms, so no write waits for 50 ms.
pub const MAX_SNAPSHOT_PAUSE: Duration = Duration::from_millis(30);
/// The time without a request after which a master abandons a snapshot.
pub const SNAPSHOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time for which an operator can let writes wait for memory that a snapshot holds.
pub const MAX_SNAPSHOT_WRITE_DELAY: Duration = Duration::from_secs(5);
/// Bytes of a segment in one answer for a snapshot. Clients of the same worker wait for the copy.
pub const SNAPSHOT_PART: usize = 128 << 10;
/// Segments in one page of a cut.
pub const MAX_SNAPSHOT_LISTED: usize = 4_096;
/// For a snapshot, a master copies at most one in this many of its segments aside, beyond its
/// memory budget.
pub const SNAPSHOT_ASIDE_PART: usize = 8;

/// The segment size for masters with `memory` bytes.
#[must_use]
pub fn segment_size_for(memory: u64) -> u32 {
    let even = (memory / TARGET_SEGMENT_COUNT).next_power_of_two();
    let size = even.clamp(MIN_SEGMENT_SIZE as u64, SEGMENT_SIZE as u64);
    // At most 8 MiB.
    size as u32
}

const _: () = assert!(PROBE_TIMEOUT.as_millis() < PROBE_INTERVAL.as_millis());
const _: () = assert!(MAX_GROUP + (64 << 10) < MIN_SEGMENT_SIZE);
const _: () = assert!(MAX_INDEXES * (MAX_INDEX_NAME + MAX_FIELD_NAME + 16) < MAX_PAYLOAD / 5);
const _: () = assert!(MAX_REPLICATE_BYTES + 256 <= MAX_PAYLOAD);
const _: () = assert!(MAX_SEGMENTS_PER_LOG * 48 < SEGMENT_SIZE / 2);
const _: () = assert!(MAX_INVENTORY * 128 < MAX_PAYLOAD);
// A page of clients is small beside the rest of an answer.
const _: () = assert!(MAX_CLIENTS_PER_PAGE * 10 + 64 < (64 << 10));
// A tablet with a position takes at most 45 bytes.
const _: () = assert!(MAX_TABLETS_PER_ORDER * 45 + 1_024 < MAX_PAYLOAD);
const _: () = assert!(MIN_UNSENT < MAX_UNSENT);
const _: () = assert!(HANDSHAKE_CONNECTIONS + ASSURED_CONNECTIONS < RESERVED_CONNECTIONS);
// One request can release all segments; an id takes at most 6 bytes.
const _: () = assert!(MAX_SEGMENTS_PER_LOG * 6 + 64 < MAX_PAYLOAD);
const _: () = assert!(SNAPSHOT_PART + 64 < MAX_PAYLOAD && MAX_SNAPSHOT_LISTED * 16 < MAX_PAYLOAD);
const _: () = assert!(MAX_ITEMS <= MAX_IN_FLIGHT_ITEMS);

/// The largest accepted step of a number that only grows: a ballot's round, a list version, a
/// segment id. An honest process would have to count a million times a second for nine years to get
/// that far.
pub const MAX_JUMP: u64 = 1 << 48;
/// Highest replication epoch of a segment. Each change of its backups takes one, so an honest
/// master never reaches it.
pub const MAX_EPOCH: u32 = 1 << 31;

/// Whether `reported` is at most [`MAX_JUMP`] above `known`.
#[must_use]
pub fn is_within_max_jump(known: u64, reported: u64) -> bool {
    reported <= known.saturating_add(MAX_JUMP)
}
