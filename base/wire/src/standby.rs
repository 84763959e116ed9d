//! The messages of standbys, in postcard (`docs/design/standbys.md`).
//!
//! A master sends its standby a [`Listing`] of its log, and the standby indexes its own replicas of
//! these segments. After the master's crash, the standby *adopts* them: its digest names them, and it
//! serves their objects while it copies them into its own log.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::certificate::CertificateKey;
use crate::data::TableCounts;
use crate::ids::{LogPosition, SegmentId, ServerId, TableId};
use crate::order::{LastReport, LostTablet};

/// The maximum number of masters that one server is the standby of.
pub const MAX_FOLLOWED: usize = 2;

/// After a crash, the copying of adopted data and the choice of another standby wait this long for the
/// server to restart.
pub const RESTART_GRACE: Duration = Duration::from_secs(6);

/// Moves need `1 / FREE_FOR_MOVES` of each master's memory beside the data.
pub const FREE_FOR_MOVES: u64 = 8;
/// Hashes cut data unevenly, so `1 / UNEVEN_PART` is added to it.
const UNEVEN_PART: u64 = 16;

/// Whether moves can relieve a standby of `takes` bytes of data. `masters` yields the free space
/// and the memory of each remaining master.
pub fn moves_can_spread(takes: u64, masters: impl Iterator<Item = (u64, u64)>) -> bool {
    lack_for_moves(takes, masters) == 0
}

/// The free space that `masters` lack until [moves can spread](moves_can_spread) `takes` bytes.
pub fn lack_for_moves(takes: u64, masters: impl Iterator<Item = (u64, u64)>) -> u64 {
    let free = masters.map(|(room, memory)| room.saturating_sub(memory / FREE_FOR_MOVES));
    free.fold(takes.saturating_add(takes / UNEVEN_PART), u64::saturating_sub)
}

/// The maximum data per master for which [moves can spread](moves_can_spread) one master's data.
/// There are `masters` equal masters, each with this `memory`, and this `capacity` for data.
#[must_use]
pub fn max_spreadable_bytes(capacity: u64, memory: u64, masters: u64) -> u64 {
    // With d bytes on each of n masters, the others have (n - 1) * (usable - d) bytes free, and
    // need d * (1 + 1 / UNEVEN_PART). This solves that for d.
    let others = masters.saturating_sub(1) * UNEVEN_PART;
    capacity.saturating_sub(memory / FREE_FOR_MOVES) / (others + UNEVEN_PART + 1) * others
}

/// The description of its log that a master sends to its standby (`Kind::Follow`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Whether a server that follows another master should accept too.
    pub may_share: bool,
    /// The closed segments that a digest would name, ascending.
    pub segments: Vec<ListedSegment>,
    /// The master's tablets, with their takeovers.
    pub tablets: Vec<LostTablet>,
    /// The master's live data.
    pub size: DataSize,
}

/// A closed segment of a master's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedSegment {
    pub id: SegmentId,
    /// Whether it is synced on all its backups, and the standby is one of them.
    pub is_ready: bool,
}

/// How much live data a master has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSize {
    /// Bytes of the objects' entries.
    pub live: u64,
    /// The number of objects, and what they need beside their entries.
    pub objects: LastReport,
    /// The objects of each table.
    pub tables: Vec<(TableId, TableCounts)>,
    /// Bytes of its sorted indexes.
    pub sorted: u64,
}

/// The answer to a [`Listing`] (`Kind::FollowReply`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FollowReply {
    /// The server is the master's standby.
    Follows(FollowProgress),
    /// The server refuses to be the standby, for this reason.
    Refused(String),
}

/// A standby's progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowProgress {
    /// The listed segments that it has not indexed. A takeover replays them.
    pub behind: u32,
    /// Its readiness if the master crashed now; `None` if it could not take over.
    pub readiness: Option<Readiness>,
    /// A segment whose replica on the standby is damaged.
    pub damaged: Option<SegmentId>,
}

/// A standby's ability to take over from its master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readiness {
    /// The standby can take over, and has capacity for all the data.
    HasRoom,
    /// The standby can take over, if other masters take a part of the data afterwards.
    NeedsMoves,
}

/// The log of an earlier master, whose segments the digest of a crashed master may name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedLog {
    /// The earlier master.
    pub master: ServerId,
    /// The key that verifies its segments.
    pub key: CertificateKey,
    /// The adopted tablets, with the earlier master's takeovers.
    pub tablets: Vec<LostTablet>,
    /// Their takeover at the adopting master. A range that has left and returned has another, and
    /// the adopted segments do not count for it.
    pub takeover: LogPosition,
}

/// The remaining work of a master that has adopted segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absorbing {
    /// Bytes of the objects that are not in its own log yet.
    pub left: u64,
    /// Bytes that must move to other masters before the rest fits in its memory.
    pub excess: u64,
    /// An adopted segment of which it has no intact replica, by its original id.
    pub damaged: Option<SegmentId>,
}

/// A master's failover status: its own standby, and the segments that it has adopted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverReport {
    /// Its own standby.
    pub standby: StandbyState,
    /// The crashed master whose segments it has adopted.
    pub adopted: Option<(ServerId, Absorbing)>,
}

/// The standby of a master.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StandbyState {
    /// The master wants none: they are turned off, or it has no backups.
    #[default]
    Off,
    /// The master has so little data that it needs none.
    NotNeeded,
    /// The master has none, for this reason.
    Missing(String),
    /// This server is its standby.
    Appointed(ServerId, FollowProgress),
}
