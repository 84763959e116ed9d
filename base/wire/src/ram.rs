//! The limits that the cores apply to their RAM, and how much of `--memory` a log can use.
//!
//! `--memory` holds the log and its indexes. All else that grows with clients or data has a limit in
//! [`RamLimits`]. `tools/command-runtime/src/sizing` adds them up, and derives a server's sizes from the sum.

use crate::certificate::Certificate;
use crate::limits::{MAX_GROUP, MAX_SEGMENTS_PER_LOG, OVERHEAD_SEGMENTS};

const MIB: u64 = 1 << 20;

/// The bytes with which the digest in each head lists one segment of the log.
pub const DIGEST_ITEM_LEN: usize = 8 + 4 + Certificate::LEN;
/// A digest takes at most `1 / DIGEST_DIVISOR` of a segment, which limits the number of segments.
const DIGEST_DIVISOR: usize = 2;
/// An upper bound on the other entries at the front of a head.
const HEAD_FRONT_LEN: usize = 1 << 10;
/// `1 / FREE_MARGIN_DIVISOR` of a log's capacity stays free, because cleaning a full log costs too much.
pub const FREE_MARGIN_DIVISOR: u64 = 32;
/// Under ordinary writes, the dead entries of a log take `1 / GARBAGE_DIVISOR` as much as its live ones.
pub const GARBAGE_DIVISOR: u64 = 3;

/// The bytes that a process may hold beside `--memory`, by their use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RamLimits {
    /// The replies of a listener that clients have not read, or that wait for backups. Above this,
    /// requests wait.
    pub replies: usize,
    /// Its requests that are incomplete or not handled yet. Above this, large ones wait.
    pub requests: usize,
    /// The rings and sockets of its clients. Further clients get small buffers.
    pub local_buffers: usize,
    /// The waits for changes. Each counts with its key and about 200 bytes. Above this, clients poll.
    pub waits: usize,
    /// The prefixes that clients watch, and their latest changes. A watcher that needs older ones gets a reset.
    pub feeds: usize,
    /// The keys that have changed since a move has sent them. Above this the move fails, so that clients
    /// never wait for it.
    pub move_backlog: usize,
    /// The expired and evicted keys that fronts have yet to fetch. Further ones are lost.
    pub departures: usize,
    /// A standby's indexes, and the keys of a log that is measured. More of them shorten the log.
    pub side_memory: u64,
}

impl RamLimits {
    /// The limits of a server with this `--memory`.
    #[must_use]
    pub const fn for_memory(memory: u64) -> Self {
        /// `1 / divisor` of `memory`, but between two numbers of MiB.
        const fn part(memory: u64, divisor: u64, least: u64, most: u64) -> usize {
            (match memory / divisor {
                bytes if bytes < least * MIB => least * MIB,
                bytes if bytes > most * MIB => most * MIB,
                bytes => bytes,
            }) as usize
        }
        Self {
            replies: part(memory, 8, 32, 192),
            requests: part(memory, 16, 16, 256),
            local_buffers: part(memory, 16, 8, 128),
            waits: part(memory, 16, 8, 64),
            feeds: part(memory, 32, 4, 32),
            move_backlog: part(memory, 16, 8, 32),
            departures: part(memory, 16, 4, 16),
            side_memory: memory / 16,
        }
    }

    /// The limits of the largest servers.
    pub const LARGEST: Self = Self::for_memory(u64::MAX);
    /// The limits of a coordinator's listener.
    pub const COORDINATOR: Self = Self::for_memory(0);

    /// The requests that even a tenant with few of them cannot exceed.
    #[must_use]
    pub const fn requests_at_worst(&self) -> usize {
        self.requests + self.requests / 4
    }
}

/// Maximum number of segments of `size` bytes in a log. One digest must list them all.
#[must_use]
#[inline]
pub fn segment_limit(size: usize) -> usize {
    MAX_SEGMENTS_PER_LOG.min(size / DIGEST_DIVISOR / DIGEST_ITEM_LEN)
}

/// The largest `--memory` whose heads have room for the digest and for the largest object.
#[must_use]
pub fn largest_memory(segment_size: u64) -> u64 {
    let size = segment_size as usize;
    let beside_object = size.saturating_sub(MAX_GROUP + HEAD_FRONT_LEN) / DIGEST_ITEM_LEN;
    segment_limit(size).min(beside_object) as u64 * segment_size
}

/// The most segments of `size` bytes that a log may have, so that a standby with a log as long can adopt it. Its
/// digest then lists its own segments, the adopted ones, their copies, and those that the cleaner needs.
#[must_use]
pub fn adoptable_segments(size: usize) -> usize {
    (segment_limit(size) - OVERHEAD_SEGMENTS - 1) / 3
}

/// The part of `memory` that is left beside the heads and the cleaner's reserve.
#[must_use]
#[inline]
pub fn beside_reserve(memory: u64, segment_size: u64) -> u64 {
    memory.saturating_sub(OVERHEAD_SEGMENTS as u64 * segment_size)
}

/// The bytes of objects that fit into a log of so many `segments`, if one segment takes `each` bytes of them. The
/// rest is the cleaner's reserve and a free margin.
#[must_use]
#[inline]
pub fn log_capacity(segments: usize, each: usize) -> u64 {
    let usable = beside_reserve(segments as u64 * each as u64, each as u64);
    usable - usable / FREE_MARGIN_DIVISOR
}

/// The part of `--memory` that objects and their indexes can fill. Each segment begins with a digest, which grows
/// with the log, so large logs need large segments.
#[must_use]
pub fn usable_memory(memory: u64, segment_size: u64) -> u64 {
    let size = segment_size as usize;
    let segments = (memory / segment_size).min(segment_limit(size) as u64) as usize;
    log_capacity(segments, size - segments * DIGEST_ITEM_LEN)
}

/// The data that fits into a *planned log* of these bytes, beside its dead entries.
///
/// A server's own log and the log that it stands by for share its RAM, and half of that RAM is the planned log.
/// `--memory` can be larger, because a log may take the other half too once the cluster has lost a server.
#[must_use]
pub fn planned_data(planned_log: u64) -> u64 {
    planned_log / (GARBAGE_DIVISOR + 1) * GARBAGE_DIVISOR
}

/// Whether segments that give `other` usable bytes instead of the `present` ones are worth a change.
#[must_use]
pub fn is_worth_other_segments(present: u64, other: u64) -> bool {
    const GAIN_DIVISOR: u64 = 20;
    other > present + present / GAIN_DIVISOR
}
