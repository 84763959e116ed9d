//! A server's regular report, with the figures of its master and its backup.

use serde::{Deserialize, Serialize};

use crate::attempts::HeldAttempt;
use crate::ids::{ClientId, ListVersion, ReplicationEpoch, SegmentId, ServerId};

/// A master's memory statistics. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MasterStats {
    /// The memory limit.
    pub memory: u64,
    /// Segments and index in use.
    pub used: u64,
    /// The entries of live objects.
    pub live: u64,
    /// Kept free for tombstones.
    pub reserved: u64,
    /// The size of the index.
    pub index: u64,
    /// The number of live objects.
    pub objects: u64,
    /// The keys and values of live objects.
    pub payload: u64,
    /// Segments of the log.
    pub segments: u32,
    /// Segments that lack a replica.
    pub under_replicated: u32,
    /// Bytes available for a replay: not used, not kept for tombstones, and not promised.
    pub room: u64,
    /// Bytes that may be unused at the ends of segments, where the next object does not fit.
    pub unused: u64,
    /// Live tombstones.
    pub tombstones: u64,
    /// Results that clients may still ask for.
    pub results: u64,
    /// Segments that are corrupt in memory and not yet restored from a backup.
    pub rotten: u32,
    /// The cleaner's counters.
    pub cleaning: CleaningStats,
}

/// The counters of a master's cleaner since the master started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleaningStats {
    /// Bytes appended to the log by clients and recoveries.
    pub written: u64,
    /// Live bytes that were copied.
    pub relocated: u64,
    /// Bytes of the segments that were emptied.
    pub emptied: u64,
    /// Times that a mutation was refused for the cleaner, or that its connection was paused.
    pub waits: u64,
    /// The total time of these waits, microseconds.
    pub waited_us: u64,
}

impl CleaningStats {
    /// The sum of both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            written: self.written + other.written,
            relocated: self.relocated + other.relocated,
            emptied: self.emptied + other.emptied,
            waits: self.waits + other.waits,
            waited_us: self.waited_us + other.waited_us,
        }
    }
}

impl MasterStats {
    /// Bytes of index for each additional object.
    const INDEX_BYTES: u64 = 16;

    /// Unused memory.
    #[must_use]
    pub fn free(&self) -> u64 {
        self.memory.saturating_sub(self.used)
    }

    /// Memory that cleaning could free: in use, but not live.
    #[must_use]
    pub fn reclaimable(&self) -> u64 {
        let counts = self.live + self.tombstones + self.results + self.index;
        self.used.saturating_sub(counts)
    }

    /// The sum of two masters' figures.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            memory: self.memory + other.memory,
            used: self.used + other.used,
            live: self.live + other.live,
            reserved: self.reserved + other.reserved,
            index: self.index + other.index,
            objects: self.objects + other.objects,
            payload: self.payload + other.payload,
            segments: self.segments + other.segments,
            under_replicated: self.under_replicated + other.under_replicated,
            room: self.room + other.room,
            unused: self.unused + other.unused,
            tombstones: self.tombstones + other.tombstones,
            results: self.results + other.results,
            rotten: self.rotten + other.rotten,
            cleaning: self.cleaning.and(other.cleaning),
        }
    }

    /// Memory needed to replay this master's objects: their entries, their future tombstones, and
    /// the growth of the index.
    #[must_use]
    pub fn takes(&self) -> u64 {
        self.live + self.reserved + self.objects * Self::INDEX_BYTES
    }
}

/// A backup's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStats {
    /// The total number of frames.
    pub frames: u32,
    /// Frames that hold a replica.
    pub used: u32,
    /// The used frames that are inherited from before a restart.
    pub inherited: u32,
    /// Frames that were found torn or damaged when they were opened.
    pub damaged: u32,
    /// Free frames that are reserved for recoveries.
    pub kept: u32,
    /// Too few frames are free for logs to grow.
    pub nearly_full: bool,
    /// The backup would have more frames if its file system had free space.
    pub lacks_room: bool,
}

impl BackupStats {
    /// Whether its file system keeps the backup from taking more replicas.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.lacks_room && self.nearly_full
    }
}

/// A replica that failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DamagedReplica {
    /// The backup that holds it.
    pub backup: ServerId,
    /// The master of the segment.
    pub master: ServerId,
    /// Which segment.
    pub segment: SegmentId,
}

/// A server's regular report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender.
    pub server: ServerId,
    /// The version of the sender's server list.
    pub list: ListVersion,
    /// Its master has a head open on its backups (rule `head-before-tablets`), or it is a backup only.
    pub ready: bool,
    /// Recovery ignores open replicas of its log below this segment and epoch (rule `ignore-heads-below-floor`).
    pub floor: Option<(SegmentId, ReplicationEpoch)>,
    /// Its master's figures.
    pub master: Option<MasterStats>,
    /// Its backup's figures.
    pub backup: Option<BackupStats>,
    /// Replicas that it found damaged since it started, at most
    /// [`MAX_DAMAGED_REPORTED`](crate::limits::MAX_DAMAGED_REPORTED). Every heartbeat repeats them,
    /// so that a new leader knows them too.
    pub damaged: Vec<DamagedReplica>,
    /// The start of the next page of ended leases that the server wants, if it needs any.
    pub clients: Option<ClientId>,
    /// The recovery attempts that the server holds; at most
    /// [`MAX_HELD_ATTEMPTS`](crate::limits::MAX_HELD_ATTEMPTS).
    pub tries: Vec<HeldAttempt>,
    /// Resident memory of the process, bytes.
    pub resident: u64,
}

impl Heartbeat {
    /// The heartbeat of a server that is ready, has no server list yet and nothing else to report.
    #[must_use]
    pub fn of(server: ServerId) -> Self {
        Self {
            server,
            list: ListVersion(0),
            ready: true,
            floor: None,
            master: None,
            backup: None,
            damaged: Vec::new(),
            clients: None,
            tries: Vec::new(),
            resident: 0,
        }
    }
}
