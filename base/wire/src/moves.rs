//! Moves of tablets between live masters (`docs/design/moves.md`).
//!
//! The target pulls numbered parts from the source. The bytes of a part follow its [`PullReply`] in
//! the payload, as the entries of an [extract](crate::extract) whose origins are 0.

use serde::{Deserialize, Serialize};

use crate::clients::EndedClients;
use crate::data::Departure;
use crate::ids::{LogPosition, MoveId, ServerId, TableId};
use crate::order::{LastReport, TabletGrant};
use crate::postcards::{self, Malformed};

/// Ranges in one move.
pub const MAX_MOVED_RANGES: usize = 256;
/// Pulls in flight in one move.
pub const MAX_PULLS: usize = 128;

/// The reason of an abort after a rescue, when neither master could be asked.
pub const END_UNKNOWN: &str = "both servers stopped before a rescue could ask them: if the move was \
    committed, objects of its ranges are old or lost";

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

/// A master's record of a move whose outcome a rescue may have lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recalled {
    /// The master was notified of the commit, with this takeover.
    Committed(LogPosition),
    /// The master is the target, has everything since this takeover, and knows of no outcome.
    Copied(LogPosition),
    /// Neither.
    Nothing,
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
    /// Follows the other fields from cluster version 14 on. Without it, one pull is in flight.
    #[serde(skip)]
    pub window: Option<PullWindow>,
    /// The target reads [`PullReply::Departures`]. It follows the window from cluster version 16 on.
    #[serde(skip)]
    pub takes_departures: bool,
}

impl Pull {
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = postcards::encode(self);
        if let Some(window) = &self.window {
            bytes.extend(postcards::encode(window));
            // False is sent as no byte, because an older source refuses bytes after the window.
            bytes.extend(self.takes_departures.then_some(1));
        }
        bytes
    }

    pub fn read(payload: &[u8]) -> Result<Self, Malformed> {
        let (pull, rest) = postcards::decode_front::<Self>(payload)?;
        if rest.is_empty() {
            return Ok(pull);
        }
        let (window, rest) = postcards::decode_front(rest)?;
        let takes_departures = !rest.is_empty() && postcards::decode(rest)?;
        Ok(Self { window: Some(window), takes_departures, ..pull })
    }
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
    /// frozen, and only if the pull has set [`Pull::takes_departures`].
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_follows_the_bytes_of_version_13() {
        let plain =
            Pull { id: MoveId(3), part: 9, is_ready: true, window: None, takes_departures: false };
        let sized = Pull { window: Some(PullWindow { received: 7, bytes: 100 }), ..plain };
        assert_eq!(plain.to_bytes(), [3, 9, 1]);
        assert_eq!(sized.to_bytes(), [3, 9, 1, 7, 100]);
        let asking = Pull { takes_departures: true, ..sized };
        assert_eq!(asking.to_bytes(), [3, 9, 1, 7, 100, 1]);
        for pull in [plain, sized, asking] {
            assert_eq!(Pull::read(&pull.to_bytes()), Ok(pull));
        }
        assert!(Pull::read(&[3, 9, 1, 7]).is_err());
    }
}
