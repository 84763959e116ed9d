//! The *bound* of a process: the most RAM that it takes under any load, and that the kernel cannot take back.
//!
//! Replicas on a disk are pages of a file, which can leave RAM once they are synced. So they are not in the bound.

use ramkeep_wire::limits::{MAX_CONNECTIONS, MAX_RECOVERY_SEGMENTS, SNAPSHOT_ASIDE_PART};
use ramkeep_wire::ram::RamLimits;

use super::shape::{ServerShape, ServerSizes};

const MIB: u64 = 1 << 20;

/// The program, its threads, and its links to other servers and coordinators.
const PROGRAM: u64 = 48 * MIB;
/// A worker's spare buffers, and the replies by which one of its rounds can exceed their limit.
const EACH_WORKER: u64 = 24 * MIB;
/// An idle or waiting connection, with its socket or its rings.
const EACH_CONNECTION: u64 = 24 << 10;
/// What TLS adds to that: its keys, and a record in each of its buffers.
const EACH_TLS_CONNECTION: u64 = 40 << 10;
/// The segments that a backup needs in RAM until its disk has them.
const UNSYNCED_SEGMENTS: u64 = 16;
/// The saved results of calls take up to `1 / RESULTS_DIVISOR` of `--memory` beside it, and at most this much.
const RESULTS_DIVISOR: u64 = 16;
const MAX_RESULTS: u64 = 128 * MIB;
/// The page tables for all that a server maps.
const PAGE_TABLE_DIVISOR: u64 = 512;

impl ServerShape {
    /// The bound of a server with these sizes.
    pub fn bound(&self, sizes: &ServerSizes) -> u64 {
        self.in_steady_use(sizes).saturating_add(self.in_bursts(sizes))
    }

    /// The part of the bound that a full server takes all the time.
    pub(super) fn in_steady_use(&self, sizes: &ServerSizes) -> u64 {
        let memory = self.master_memory(sizes);
        let frames = self.frame_bytes(sizes);
        let unsynced = UNSYNCED_SEGMENTS * self.segment_size;
        let segments = memory / self.segment_size;
        sum([
            memory,
            RamLimits::for_memory(memory).side_memory,
            (memory / RESULTS_DIVISOR).min(MAX_RESULTS),
            // The counts of tombstones, for each pair of segments.
            segments.saturating_mul(segments).saturating_mul(4),
            if self.is_in_memory { frames } else { frames.min(unsynced) },
            PROGRAM + self.workers * EACH_WORKER,
            memory.saturating_add(frames) / PAGE_TABLE_DIVISOR,
        ])
    }

    /// The part that only crowds of clients, moves, recoveries and snapshots take.
    fn in_bursts(&self, sizes: &ServerSizes) -> u64 {
        let memory = self.master_memory(sizes);
        let limits = RamLimits::for_memory(memory);
        let listeners = self.listeners * listener_bound(&limits, self.has_tls);
        if memory == 0 {
            return listeners;
        }
        sum([
            listeners,
            (limits.waits + limits.feeds + limits.move_backlog + limits.departures) as u64,
            memory / SNAPSHOT_ASIDE_PART as u64,
            MAX_RECOVERY_SEGMENTS as u64 * self.segment_size,
        ])
    }

    fn master_memory(&self, sizes: &ServerSizes) -> u64 {
        if self.has_master { sizes.memory } else { 0 }
    }
}

/// The bound of a coordinator, without the copies of the cluster's state.
pub fn coordinator_bound(has_tls: bool) -> u64 {
    PROGRAM + EACH_WORKER + listener_bound(&RamLimits::COORDINATOR, has_tls)
}

/// All that one listener holds for its clients.
fn listener_bound(limits: &RamLimits, has_tls: bool) -> u64 {
    let each = EACH_CONNECTION + u64::from(has_tls) * EACH_TLS_CONNECTION;
    (limits.replies + limits.requests_at_worst() + limits.local_buffers) as u64
        + MAX_CONNECTIONS as u64 * each
}

fn sum(parts: impl IntoIterator<Item = u64>) -> u64 {
    parts.into_iter().fold(0, u64::saturating_add)
}
