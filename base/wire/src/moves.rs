//! Moves of tablets between live masters (`docs/design/moves.md`).
//!
//! The target pulls numbered parts from the source. The bytes of a part follow its [`PullReply`] in
//! the payload, as the entries of an [extract](crate::extract) whose origins are 0.

use serde::{Deserialize, Serialize};

use crate::clients::EndedClients;
use crate::data::Departure;
use crate::ids::{LogPosition, MoveId, ServerId, TableId};
use crate::order::{LastReport, TabletGrant};

/// Ranges in one move.
pub const MAX_MOVED_RANGES: usize = 256;
/// Pulls in flight in one move.
pub const MAX_PULLS: usize = 128;

/// The stage of a move, as the coordinators have decided it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveStage {
    /// The source owns the ranges, and the target copies them.
    Copying,
    /// The target owns the ranges, with this takeover.
    Committed(LogPosition),
    /// The source keeps the ranges.
    Aborted,
}

/// Ranges of key hashes that go from one master to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// Grows with each move.
    pub id: MoveId,
    /// Sorted, and no two touch. Each becomes one tablet.
    pub ranges: Vec<TabletGrant>,
    /// The source.
    pub from: ServerId,
    /// The target.
    pub to: ServerId,
    pub stage: MoveStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Balancing {
    /// The leader does not balance.
    Off,
    /// The leader balances until the masters are even.
    Once,
    /// The leader balances continuously.
    On,
}

/// The target's request for a part. It may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pull {
    pub id: MoveId,
    /// The part, from 0.
    pub part: u64,
    /// All that came before the first `Following` is synced at the target, so the source may freeze.
    pub is_ready: bool,
    /// Lets several pulls be in flight.
    pub window: PullWindow,
    /// The target reads [`PullReply::Departures`]. Every target does, and the byte keeps its place on the wire.
    pub takes_departures: bool,
}

/// The flow control state that a source needs if several pulls are in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullWindow {
    /// The target has all parts below this number.
    pub received: u64,
    /// The size that the part should have.
    pub bytes: u32,
}

/// The source's answer to a [`Pull`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PullReply {
    /// The part is not ready: retry.
    Later,
    /// Part 0: an estimate of the move's size.
    Size {
        /// Bytes of the objects' entries.
        bytes: u64,
        /// The number of objects, and their overhead.
        objects: LastReport,
    },
    /// Entries, while the source walks its index or catches up with the writers.
    Walking,
    /// Entries of keys that have changed since they were sent; at the end also completions.
    Following,
    /// Client leases that the source knows to have ended.
    Ended(EndedClients),
    /// The last entries. The source is frozen.
    Last,
    /// Keys whose expiry or eviction no front has taken yet. The source sends them after it has
    /// frozen.
    Departures(MovedDepartures),
}

/// Keys of moving ranges that have expired or were evicted, and that no front has taken yet. Even
/// without keys, it tells the target that fronts follow the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedDepartures {
    pub table: TableId,
    /// The keys, oldest first.
    pub keys: Vec<Departure>,
}

/// A move, for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveReport {
    pub what: Move,
    /// Whether both masters have confirmed its end.
    pub is_closed: bool,
    /// Bytes that the target has received.
    pub bytes: u64,
    /// Why it was aborted.
    pub why: Option<String>,
}

/// The status of moves, drains and balancing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovesReport {
    /// The moves under way and the last few, by id.
    pub moves: Vec<MoveReport>,
    /// The servers that are being emptied, or are empty.
    pub draining: Vec<ServerId>,
    /// Whether the leader evens out the masters.
    pub balancing: Balancing,
    /// Whether the masters are even, and none that drains has a tablet.
    pub is_even: bool,
    /// Each master's operations a second, while the leader balances.
    pub rates: Vec<(ServerId, u64)>,
    /// Why the leader begins no move although one is due, or why its last one has failed.
    pub obstacle: Option<String>,
}
