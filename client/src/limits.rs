//! The limits of keys, values and the client, by name.

use std::time::Duration;

pub(crate) use ramkeep_coordinator_client::backoff;
use ramkeep_coordinator_client::limits::MAX_OPEN_REQUESTS;
use ramkeep_wire::data::{ITEM_HEADER_LEN, REQUEST_HEADER_LEN};
pub use ramkeep_wire::limits::{
    MAX_COORDINATORS, MAX_KEY, MAX_TABLE_NAME, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS,
    MAX_VALUE,
};
use ramkeep_wire::limits::{MAX_IN_FLIGHT_ITEMS, MAX_PAYLOAD};

/// Maximum number of pending operations. Further callers wait.
pub const MAX_PENDING: usize = 1 << 16;
/// Maximum bytes of keys and values in pending operations. A single operation may always begin.
pub const MAX_PENDING_BYTES: usize = 64 << 20;
/// Bytes of items at which an envelope is complete.
pub const MAX_BATCH_BYTES: usize = 256 << 10;
/// Unsent bytes on one connection above which no further envelope is queued.
pub const MAX_LINK_UNSENT: usize = 1 << 20;
/// Maximum number of pending requests to the coordinators.
pub const MAX_CONTROL: usize = 1_024;
/// Maximum number of connections from one client to each server.
pub const MAX_CONNECTIONS_PER_SERVER: usize = 64;
/// Size of the largest buffer that a slot keeps for its next operation.
pub(crate) const MAX_SLOT_BUFFER: usize = 1 << 10;
/// Maximum number of larger buffers that are pooled, because new ones cost page faults.
pub(crate) const MAX_SPARE_BUFFERS: usize = 16;

/// The shortest time to live of a lock.
pub const LEAST_LOCK_TTL: Duration = Duration::from_millis(100);
/// Maximum length of a lock's key in bytes. The keys of its waiters are longer.
pub const MAX_LOCK_KEY: usize = MAX_KEY - 15;
/// Maximum number of locks that one client holds or waits for. Further ones are refused.
pub const MAX_LOCKS: usize = 1 << 16;
/// Maximum length of a group's name in bytes. Each member is a lock with a longer key.
pub const MAX_GROUP_NAME: usize = MAX_LOCK_KEY - 15;
/// Maximum number of members in a group, including those that have died lately.
pub const MAX_GROUP_MEMBERS: usize = MAX_VALUE / crate::waiting::ROSTER_ENTRY_LEN;

/// How long operations may take, unless the caller says otherwise.
pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// The longest wait between map requests while a tablet is not served, or its server has just gone.
const MAX_OUTAGE_BACKOFF: Duration = Duration::from_millis(32);
/// The same for about the first half second, in which a standby takes over. Each wait adds to the outage.
const MAX_TAKEOVER_BACKOFF: Duration = Duration::from_millis(8);
const TAKEOVER_ATTEMPTS: u32 = 128;
/// The failed connections in which a killed server is declared crashed.
const DETECTION_ATTEMPTS: u32 = 12;
/// The longest wait after `RetryLater`. The server usually waits for its cleaner, which frees a
/// segment every few milliseconds.
pub(crate) const MAX_BUSY_BACKOFF: Duration = Duration::from_millis(8);
/// Highest position in a key's queue at which a transaction's read retries without delay. A lock
/// mostly lasts for one round trip, and a timer takes a millisecond.
pub(crate) const MAX_SPIN_POSITION: u64 = 3;
/// Maximum number of retries without delay for one read.
pub(crate) const MAX_SPINS: u32 = 24;
/// Retry delay for each position in a key's queue, beyond [`MAX_SPIN_POSITION`].
pub(crate) const DELAY_PER_WAITER: Duration = Duration::from_micros(100);
/// Maximum backoff of an update after a conflict.
#[cfg(feature = "shell")]
pub(crate) const MAX_CONFLICT_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum number of doublings of that backoff, which starts at the duration of one attempt.
#[cfg(feature = "shell")]
pub(crate) const CONFLICT_DOUBLINGS: u32 = 5;
/// How long a server may leave requests unanswered before the client refreshes the map.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_millis(500);
/// The silence so far, divided by this, is the delay until the next refresh, up to
/// [`SILENCE_TIMEOUT`]. So the client adds little to the outage of a server that hangs.
pub(crate) const SILENCE_DIVISOR: u32 = 16;
/// The retries in a row after which a watch checks whether its master serves reads.
pub(crate) const MAX_WAIT_RETRIES: u32 = 32;
/// How long a misrouted operation waits for a newer map before it retries with the old one.
pub(crate) const MAP_REFRESH_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval of the watchdog. It moves a driver that does not run after about five rounds.
pub const WATCHDOG_ROUND: Duration = Duration::from_millis(25);
/// How much longer the watchdog waits for a runtime that is busy rather than idle.
pub const WATCHDOG_PATIENCE: Duration = Duration::from_secs(2);
/// Number of times that a caller yields without the driver running, before the driver may move. A
/// runtime that is only slow runs a woken task after some dozens of polls, however long they take.
pub const WATCHDOG_YIELDS: u32 = 1_024;

const _: () =
    assert!(REQUEST_HEADER_LEN + ITEM_HEADER_LEN + 16 + MAX_KEY + MAX_VALUE <= MAX_PAYLOAD);
const _: () = assert!(MAX_CONTROL + 2 <= MAX_OPEN_REQUESTS, "room for the map and the lease");
const _: () = assert!(MAX_BATCH_BYTES <= MAX_PAYLOAD);
const _: () = assert!(MAX_PENDING >= MAX_IN_FLIGHT_ITEMS);
const _: () = assert!(MAX_PENDING <= 1 << 16, "a wire id has 16 bits of slot");

/// The wait before the next request for the map, while a tablet is not served.
pub(crate) fn outage_backoff(attempts: u32) -> Duration {
    let max = if attempts <= TAKEOVER_ATTEMPTS { MAX_TAKEOVER_BACKOFF } else { MAX_OUTAGE_BACKOFF };
    backoff(attempts).min(max)
}

/// The wait before the next connection to a server. Each failure refreshes the map, which must show the
/// server's crash before its standby has taken over.
pub(crate) fn reconnect_backoff(failures: u32) -> Duration {
    let max = if failures <= DETECTION_ATTEMPTS { MAX_OUTAGE_BACKOFF } else { Duration::MAX };
    backoff(failures).min(max)
}
