//! The thresholds of the health checks.

use std::time::Duration;

/// Maximum silence of a coordinator in a whole cluster. This is the shortest of the three timeouts,
/// because a false alarm only delays the next restart.
pub(super) const CAUGHT_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// Silence after which a coordinator counts as not following, and readiness probes fail.
pub(super) const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Silence after which the operator is advised to start or replace a coordinator.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum lag, in slots, of a coordinator that counts as following.
pub(super) const MAX_SLOTS_BEHIND: u64 = 64;
/// A master is nearly full if its free space is below its capacity divided by this number.
pub(super) const NEARLY_FULL_DIVISOR: u64 = 10;
/// A master with this many live bytes gets a note if it has no ready standby.
pub(super) const LARGE_MASTER: u64 = 16 << 20;
/// Maximum tolerated offset between clocks.
pub(super) const MAX_CLOCK_OFFSET: Duration = Duration::from_millis(500);
/// The cores that one server keeps busy.
pub const CORES_PER_SERVER: u32 = 4;
