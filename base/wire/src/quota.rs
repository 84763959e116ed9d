//! The survey by which the masters of a table divide its quota (`docs/design/quotas.md`). A request
//! is a list of [`QuotaClaim`]s, and its answer has a [`QuotaHolding`] for each. Both are in postcard.

use serde::{Deserialize, Serialize};

use crate::ids::{ServerId, TableId};

/// Eviction keeps `1 / QUOTA_HEADROOM` of a quota free, so that writes seldom wait.
pub const QUOTA_HEADROOM: u64 = 32;
/// The divisor for a quota whose space fronts free, which takes longer.
pub const QUOTA_HEADROOM_WITH_PARTS: u64 = 8;

/// A master's claim on a part of one quota (`Kind::QuotaSurvey`). Sizes are bytes of keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaClaim {
    pub table: TableId,
    /// The bytes up to which the sender wants to fill the table's tablets that it serves.
    pub claim: u64,
    /// The unused bytes that the receiver may keep of its own claim.
    pub max_spare: u64,
    /// A master that should evict, because the sender has nothing to evict, and the bytes that
    /// this master should keep.
    pub evict_to: Option<(ServerId, u64)>,
}

/// One master's part of a table (`Kind::QuotaSurveyReply`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaHolding {
    /// The bytes in the tablets that it serves.
    pub bytes: u64,
    /// The bytes that it will not exceed without a survey of its own. At least `bytes`.
    pub claim: u64,
    /// The number of key hashes in these tablets; `u64::MAX` if it serves all.
    pub hashes: u64,
    /// Whether `bytes` is a count. While tablets come or go, it can be an estimate.
    pub is_exact: bool,
    /// Whether the table's policy lets it evict some of its keys.
    pub can_evict: bool,
}
