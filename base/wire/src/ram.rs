//! The most RAM that a server can take, and the limits that keep it there (`docs/sizing.md`).
//!
//! `--memory` holds the log and its indexes. All else that grows with clients or data has a limit in
//! [`RamLimits`], and [`ServerRam::bound`] is their sum.

use crate::certificate::Certificate;
use crate::limits::{
    MAX_CONNECTIONS, MAX_GROUP, MAX_RECOVERY_SEGMENTS, MAX_SEGMENTS_PER_LOG, OVERHEAD_SEGMENTS,
    SNAPSHOT_ASIDE_PART,
};

const MIB: u64 = 1 << 20;

/// The program, its threads, and its links to other servers and coordinators.
const PROGRAM: u64 = 48 * MIB;
/// A worker's spare buffers, and the replies by which one of its rounds can exceed their limit.
const EACH_WORKER: u64 = 24 * MIB;
/// An idle or waiting connection, with its socket or its rings.
const EACH_CONNECTION: u64 = 24 << 10;
/// What TLS adds to that: its keys, and a record in each of its buffers.
const EACH_TLS_CONNECTION: u64 = 40 << 10;
/// The segments that a backup needs in RAM until its disk has them. The kernel can take the others back.
const UNSYNCED_SEGMENTS: u64 = 16;
/// The saved results of calls take up to `1 / RESULTS_DIVISOR` of `--memory` beside it, and at most this much.
const RESULTS_DIVISOR: u64 = 16;
const MAX_RESULTS: u64 = 128 * MIB;
/// The page tables for all that a server maps.
const PAGE_TABLE_DIVISOR: u64 = 512;
/// The bytes with which the digest in each head lists one segment of the log.
pub const DIGEST_ITEM_LEN: usize = 8 + 4 + Certificate::LEN;
/// A digest takes at most `1 / DIGEST_DIVISOR` of a segment, which limits the number of segments.
const DIGEST_DIVISOR: usize = 2;
/// An upper bound on the other entries at the front of a head.
const HEAD_FRONT_LEN: usize = 1 << 10;
/// `1 / FREE_MARGIN_DIVISOR` of a log's capacity stays free, because cleaning a full log costs too much.
pub const FREE_MARGIN_DIVISOR: u64 = 32;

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

    /// All that one listener holds for its clients.
    fn of_listener(&self, has_tls: bool) -> u64 {
        let each = EACH_CONNECTION + u64::from(has_tls) * EACH_TLS_CONNECTION;
        (self.replies + self.requests_at_worst() + self.local_buffers) as u64
            + MAX_CONNECTIONS as u64 * each
    }
}

/// Where a backup has its frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FramesPlace {
    /// In tmpfs, from which no page can leave RAM.
    Memory,
    /// On a disk, with the `--replica-memory` if there is one.
    Disk(Option<u64>),
}

/// The settings of a server that decide its RAM.
#[derive(Clone, Copy, Debug)]
pub struct ServerRam {
    /// `--memory`, or 0 without a master.
    pub memory: u64,
    pub segment_size: u64,
    /// The bytes of all frames, or 0 without a backup.
    pub frames: u64,
    pub frames_place: FramesPlace,
    pub workers: u64,
    pub listeners: u64,
    pub has_tls: bool,
}

impl ServerRam {
    /// The most RAM that the server can take and the kernel cannot take back.
    #[must_use]
    pub fn bound(&self) -> u64 {
        let limits = RamLimits::for_memory(self.memory);
        let parts = [
            self.memory,
            self.frames_in_memory(),
            self.beside_master(&limits),
            self.listeners * limits.of_listener(self.has_tls),
            PROGRAM + self.workers * EACH_WORKER,
            self.memory.saturating_add(self.frames) / PAGE_TABLE_DIVISOR,
        ];
        parts.into_iter().fold(0, u64::saturating_add)
    }

    /// The part of the bound for frames.
    #[must_use]
    pub fn frames_in_memory(&self) -> u64 {
        match self.frames_place {
            FramesPlace::Memory => self.frames,
            FramesPlace::Disk(limit) => {
                self.frames.min(limit.unwrap_or(UNSYNCED_SEGMENTS * self.segment_size))
            }
        }
    }

    fn beside_master(&self, limits: &RamLimits) -> u64 {
        if self.memory == 0 {
            return 0;
        }
        let segments = self.memory / self.segment_size;
        let parts = [
            (limits.waits + limits.feeds + limits.move_backlog + limits.departures) as u64,
            limits.side_memory,
            (self.memory / RESULTS_DIVISOR).min(MAX_RESULTS),
            self.memory / SNAPSHOT_ASIDE_PART as u64,
            MAX_RECOVERY_SEGMENTS as u64 * self.segment_size,
            // The counts of tombstones, for each pair of segments.
            segments.saturating_mul(segments).saturating_mul(4),
        ];
        parts.into_iter().fold(0, u64::saturating_add)
    }
}

/// The most RAM that a coordinator takes beside the copies of the cluster's state.
#[must_use]
pub fn coordinator_bound(has_tls: bool) -> u64 {
    PROGRAM + EACH_WORKER + RamLimits::COORDINATOR.of_listener(has_tls)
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

/// The part of `--memory` that objects and their indexes can fill. The rest is the cleaner's reserve, a free
/// margin, and the digest in each segment. A digest grows with the log, so large logs need large segments.
#[must_use]
pub fn usable_memory(memory: u64, segment_size: u64) -> u64 {
    let segments = (memory / segment_size).min(segment_limit(segment_size as usize) as u64);
    let each = segment_size - segments * DIGEST_ITEM_LEN as u64;
    let usable = segments.saturating_sub(OVERHEAD_SEGMENTS as u64) * each;
    usable - usable / FREE_MARGIN_DIVISOR
}
