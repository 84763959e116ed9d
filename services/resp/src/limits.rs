//! The limits of the front. `docs/redis.md` lists the main ones.

use std::time::Duration;

/// Number of databases. Database n is the table `db<n>`.
pub const DATABASES: u8 = 16;
/// Bytes of one request, and of all commands of a `MULTI`. Each word counts [`WORD_BYTES`] more.
pub const MAX_REQUEST: usize = 64 << 20;
/// Bytes of one request before the client has authenticated.
pub const MAX_PRE_AUTH_REQUEST: usize = 4 << 10;
/// Memory overhead of each word of a request.
pub const WORD_BYTES: usize = 32;
/// Bytes of an inline command, or of a line with a length.
pub const MAX_LINE: usize = 64 << 10;
/// Bytes of the name of a channel.
pub const MAX_CHANNEL: usize = 64 << 10;
/// Bytes of a member, or of the name of a field, a group or a consumer. Any element of a list can so
/// become a member.
pub const MAX_MEMBER: usize = MAX_STRING;
/// The same below cluster version 20, where each of them must fit a node.
pub const MAX_SHORT_MEMBER: usize = 64 << 10;
/// Bytes of a string, of a field's value, or of an element of a list.
pub const MAX_STRING: usize = 16 << 20;
/// Bytes of a reply whose size the request chooses, and of a value that a script emits.
pub const MAX_GENERATED_REPLY: usize = 64 << 20;
/// Nesting depth of a reply, and of a value that a script encodes or decodes.
pub const MAX_DEPTH: usize = 100;
/// Nesting depth of the JSON that a script decodes, regardless of the script's settings.
pub const MAX_JSON_DEPTH: usize = 1_000;
/// Cells of the table that `LCS` fills.
pub const MAX_LCS_CELLS: usize = 1 << 24;
/// Bytes of unread replies, above which a connection's requests wait.
pub const MAX_UNREAD: usize = 64 << 20;
/// Time after which such a connection is closed if its client reads nothing while memory is short.
pub const UNREAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after which finished replies are sent, although later requests that came with theirs still run.
/// Without it, each `MULTI` of a deep pipeline would cost a write. Timers round it up to a millisecond.
pub const MAX_REPLY_DELAY: Duration = Duration::from_micros(100);
/// Connections of a front.
pub const MAX_CONNECTIONS: usize = 20_000;
/// Time within which an untrusted client must authenticate.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Keys that a connection watches. They count among the keys of its transaction.
pub const MAX_WATCHED: usize = ramkeep_wire::limits::MAX_TRANSACTION_KEYS;
/// Bytes that one transaction holds of what it has read, and bytes of a reply.
pub const MAX_READ: usize = 512 << 20;
/// Bytes for the requests, running commands and replies of all connections, unless `--work-memory` says
/// otherwise. One command, `MULTI` or script may take half.
pub const DEFAULT_WORK_MEMORY: usize = 2 << 30;
/// Minimum work memory. With less, a string of 1 MiB could not be changed.
pub const MIN_WORK_MEMORY: usize = 16 << 20;
/// Bytes that a request, a command or a connection's replies get even if work memory is exhausted.
pub const SMALL_CHARGE: usize = 64 << 10;
/// Bytes of objects that have arrived from the cluster, and that their commands have not charged yet.
/// Above this size, further answers wait on their servers.
pub const MAX_UNCHARGED_READS: usize = 8 << 20;
/// Steps that a command may take without a pause, for each byte of memory that it may take.
pub const STEPS_PER_BYTE: usize = 4;
/// Bytes of changes that a transaction may hold before its commit, which takes far fewer.
pub const MAX_PENDING_CHANGES: usize = 128 << 20;
/// Steps that a pattern may take at once.
pub const PATTERN_STEPS: usize = 1 << 23;
/// Steps refunded for each byte of a text. So up to 60 characters may always follow a `*`.
pub const PATTERN_STEPS_PER_BYTE: usize = 64;
/// Bytes by which `LMOVE` or `SMOVE` may grow a database, and still count as shrinking it.
pub const MOVE_GROWTH_MARGIN: usize = 1 << 10;
/// Bytes of a script's text.
pub const MAX_SCRIPT: usize = 1 << 20;
/// Steps of one call of Lua's library that cannot be interrupted, such as the product of the lengths of a
/// text and a pattern with a class.
pub const MAX_LIBRARY_STEPS: usize = 1 << 32;
/// Operators that a script may run between two clock checks. Each can read a long string.
pub const MAX_UNCHECKED_OPERATORS: usize = 8;
/// Bytes of the interpreters that a front keeps for further scripts.
pub const MAX_IDLE_INTERPRETERS: usize = 64 << 20;
/// Bytes of cached compiled scripts. Above this size, the cache is cleared.
pub const MAX_CACHED_SCRIPTS: usize = 32 << 20;
/// Bytes of cached nodes of large collections. Above this size, the cache is cleared.
pub const MAX_CACHED_PARTS: usize = 64 << 20;
/// Bytes of cached keys with their objects. Above this size, the cache is cleared.
pub const MAX_CACHED_KEYS: usize = 8 << 20;
/// Bytes of keyspace notifications that wait to be published. Further events of commands are lost.
pub const MAX_UNPUBLISHED_EVENTS: usize = 16 << 20;
/// The latest deadline of a hash field, in milliseconds since 1970. It is that of Redis.
pub const MAX_FIELD_DEADLINE: i64 = (1 << 46) - 1;
/// `GET`s in one batch of an unordered pipeline. Their replies stay below [`MAX_UNREAD`].
pub const MAX_BATCHED_READS: usize = 32;
const _: () = assert!(MAX_BATCHED_READS * ramkeep_wire::limits::MAX_VALUE < MAX_UNREAD);
/// Computing time after which a command yields to the other connections.
pub const TIME_SLICE: Duration = Duration::from_millis(2);
/// A client that has closed its sending side counts as still reading if no reset comes within this time.
pub const RESET_TIMEOUT: Duration = Duration::from_millis(200);
/// CPU time after which a script is stopped if its client has closed its side of the connection. A
/// scan of the keys is stopped after the same elapsed time if its client has disconnected.
pub const DISCONNECT_GRACE: Duration = Duration::from_millis(500);
/// Number of full scans after which a script or `MULTI` of such a client is also stopped, once
/// [`DISCONNECT_GRACE`] has elapsed. Scans use the masters' CPU.
pub const MAX_SCANS_AFTER_CLOSE: usize = 100;
/// Commands of pipelines and of other connections that share one transaction.
pub const MAX_GROUP: usize = 256;
/// Size in bytes at which a pipeline's transaction accepts no more commands.
pub const MAX_GROUP_BYTES: usize = 256 << 10;
/// Different keys for which the clients of a front are blocked.
pub const MAX_BLOCKED_KEYS: usize = ramkeep_wire::limits::MAX_WAITS - 1;
/// Commit timeout of a blocking command. It overrides the deadline, as an element may be popped.
pub const POP_COMMIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Channels and patterns of one connection.
pub const MAX_SUBSCRIPTIONS: usize = 1 << 20;
/// Bytes of messages that wait for a subscriber. With more, its connection is closed.
pub const MAX_UNREAD_MESSAGES: usize = 32 << 20;
/// Bytes of the latest messages that the cluster keeps. A front that is further behind closes its subscribers.
pub const MESSAGE_RETENTION_BYTES: usize = 32 << 20;
/// How long the cluster keeps published messages.
pub const MESSAGE_RETENTION: Duration = Duration::from_secs(60);
/// How long the subscriptions of a crashed front are still counted.
pub const SUBSCRIPTION_LEASE: Duration = Duration::from_secs(15);
/// New entries that one `XREADGROUP` takes from a stream, whatever its `COUNT`.
pub const MAX_DELIVERED: u64 = 10_000;
