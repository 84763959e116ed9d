//! The missing parts of a crashed master's log, which an operator may give up.

use serde::{Deserialize, Serialize};

use crate::ids::{LogPosition, SegmentId, ServerId};

/// The missing parts of a crashed master's log, and the backups that may have them. To give them
/// up, an operator must name exactly these (rule `accept-loss-by-name`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// Crashed backups whose frames have not come back, in order. They may hold the missing parts.
    /// If the tail is missing, one of them may not have fenced the master. The operator asserts
    /// that they are dead.
    pub dead: Vec<ServerId>,
    /// Segments that are missing, in order.
    pub segments: Vec<SegmentId>,
    /// Set if the log's end cannot be verified: all that was written after this position is lost.
    #[serde(serialize_with = "write_tail", deserialize_with = "read_tail")]
    pub tail: Option<LogPosition>,
}

/// Writes 0, or the position plus 1. Older journals have a flag here, which reads as the log's
/// start.
#[allow(clippy::ref_option, reason = "serde passes a reference")]
fn write_tail<S: serde::Serializer>(tail: &Option<LogPosition>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_u64(tail.map_or(0, |after| after.0.saturating_add(1)))
}

fn read_tail<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<LogPosition>, D::Error> {
    Ok(u64::deserialize(from)?.checked_sub(1).map(LogPosition))
}

/// A loss that an operator has accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptedLoss {
    /// The crashed master.
    pub master: ServerId,
    /// The parts given up.
    pub loss: Loss,
}

/// A log that a power failure has truncated. It is complete up to some position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerLoss {
    /// The request that accepts the loss.
    pub accept: AcceptedLoss,
    /// The time up to which all acknowledged writes survive: microseconds since 1970, by the clock
    /// of a backup. `None` if no backup has recorded the time.
    pub kept_until_us: Option<u64>,
}

/// The most tables that a [`LossRecord`] names.
pub const MAX_NAMED_TABLES: usize = 16;

/// What an accepted loss may have cost. The worst kind comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LossKind {
    /// The latest writes before a power failure. No backup that may have more was absent, so transactions are
    /// whole.
    PowerFailure,
    /// The latest writes, for another reason or while a backup was absent. A transaction may be torn.
    Tail,
    /// Segments, and so writes of any age. Removed keys and old values may be back, and a transaction may be torn.
    Segments,
}

/// What the coordinators remember of the losses that were accepted for one master's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossRecord {
    /// The crashed master.
    pub master: ServerId,
    /// The worst of its losses.
    pub kind: LossKind,
    /// The first [`MAX_NAMED_TABLES`] tables that waited for the log, by their names at that time, in order. Empty
    /// if the loss was accepted below cluster version 20.
    pub tables: Vec<String>,
    /// The number of further tables.
    pub more_tables: u32,
}

/// All that the loss itself tells. It names no tables, and does not show whether the power has failed.
impl From<&AcceptedLoss> for LossRecord {
    fn from(accepted: &AcceptedLoss) -> Self {
        let has_segments = !accepted.loss.segments.is_empty();
        let kind = if has_segments { LossKind::Segments } else { LossKind::Tail };
        Self { master: accepted.master, kind, tables: Vec::new(), more_tables: 0 }
    }
}
