//! Limits and timeouts.

use std::time::Duration;

/// The allowed numbers of members in a group.
pub const GROUP_SIZES: [usize; 3] = [1, 3, 5];
/// Maximum length of a member's address, in bytes.
pub const MAX_ADDRESS: usize = 256;
/// Maximum length of a command, in bytes.
pub const MAX_COMMAND: usize = 256 << 10;
/// Maximum number of commands in one slot.
pub const MAX_BATCH: usize = 1_024;
/// Maximum bytes of commands in one slot, unless its first command alone is larger.
pub const MAX_BATCH_BYTES: usize = 256 << 10;
/// Maximum number of commands that wait for a slot. Further commands are refused.
pub const MAX_WAITING: usize = 16_384;
/// Maximum bytes of commands that wait for a slot. Further commands are refused.
pub const MAX_WAITING_BYTES: usize = 8 << 20;
/// Maximum number of slots that are proposed but not decided.
pub const MAX_IN_FLIGHT: usize = 4;
/// How many slots above the decided ones an acceptor accepts. It ignores higher slots.
pub const MAX_AHEAD: u64 = 256;
/// Maximum bytes of entries in one message, unless its first entry alone is larger.
pub const PAGE_BYTES: usize = 512 << 10;
/// Decided entries kept below the last snapshot, in bytes, for members that are a little behind.
pub const KEPT_BYTES: usize = 2 << 20;
/// Maximum number of non-members that a peer remembers.
pub const MAX_LEARNERS: usize = 16;
/// A learner at most this many slots behind the leader can join the group.
pub const CAUGHT_UP: u64 = 64;
/// A candidate more than this many slots behind another peer catches up first.
pub const CATCH_UP_FIRST: u64 = 16;
/// How far a round may exceed the highest one that this peer knows. A higher round cannot be real.
/// A membership change adds 2^32 rounds and an election adds one, so a peer could miss 65,535
/// changes, or four elections a second for two million years.
pub const MAX_JUMP: u64 = 1 << 48;
/// The highest round or slot that a peer takes from a message. No group counts so far, and the
/// distance to `u64::MAX` means that each has a successor.
pub const MAX_COUNT: u64 = u64::MAX / 2;
/// Maximum number of unacknowledged results of one client in a session table.
pub const MAX_RESULTS: usize = 64;
/// The clock rates of two members differ by less than one part in this many. A peer that waits for
/// a lease to expire adds this margin.
pub const CLOCK_RATE_PARTS: u64 = 100;

/// The timeouts and intervals of a group. All members must use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The length of a leader lease, counted from when the leader sent the request.
    pub lease: Duration,
    /// The election timeout. A member starts an election after one to two times this much silence.
    pub election: Duration,
    /// The time after which an unanswered message is sent again.
    pub retry: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self::of_election(Duration::from_millis(250))
    }
}

impl Timing {
    /// Derives all values from the election timeout.
    #[must_use]
    pub fn of_election(election: Duration) -> Self {
        Self {
            heartbeat: election * 4 / 25,
            lease: election * 4 / 5,
            election,
            retry: election * 8 / 25,
        }
    }

    /// How long a peer honours a lease that it granted, by its own clock.
    #[must_use]
    pub fn grant(&self) -> Duration {
        let margin = self.lease.as_micros() as u64 / CLOCK_RATE_PARTS + 1;
        self.lease + Duration::from_micros(margin)
    }
}

// A batch and the commit index fit a message beside each other, and so does a longest command.
const _: () = assert!(MAX_BATCH_BYTES <= PAGE_BYTES && MAX_COMMAND <= PAGE_BYTES);
const _: () = assert!(MAX_IN_FLIGHT as u64 * 4 <= MAX_AHEAD);

/// Limits on how much is sent and kept. Tests use smaller ones than [`Sizes::default`] to reach
/// paging, trimming and catch-up. Members may use different sizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Sizes {
    /// The bytes of entries in one message ([`PAGE_BYTES`]).
    pub page_bytes: usize,
    /// The bytes of decided entries that are kept below the last snapshot ([`KEPT_BYTES`]).
    pub kept_bytes: usize,
    /// How many slots above the decided ones an acceptor takes ([`MAX_AHEAD`]).
    pub ahead: u64,
    /// How many slots a learner may lag and still join the group ([`CAUGHT_UP`]).
    pub caught_up: u64,
    /// How many slots a candidate may lag without catching up first ([`CATCH_UP_FIRST`]).
    pub catch_up_first: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            page_bytes: PAGE_BYTES,
            kept_bytes: KEPT_BYTES,
            ahead: MAX_AHEAD,
            caught_up: CAUGHT_UP,
            catch_up_first: CATCH_UP_FIRST,
        }
    }
}
