//! Eviction policies of tables (`docs/design/eviction.md`).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The end of the key that lists a group's members. No policy evicts it, because the members would not notice.
pub const ROSTER_SUFFIX: &[u8] = b"\0roster";

/// The keys that masters may remove from a table to make room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EvictionPolicy {
    /// No key. Writes fail instead.
    #[default]
    None = 0,
    /// Any key.
    All = 1,
    /// Keys with a time to live.
    Expiring = 2,
}

impl EvictionPolicy {
    pub(crate) const EACH: [Self; 3] = [Self::None, Self::All, Self::Expiring];

    /// Whether it evicts nothing.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::None
    }

    /// Whether the policy allows evicting a key. `expires`: the key has a time to live.
    #[must_use]
    pub fn covers(self, expires: bool) -> bool {
        self == Self::All || (self == Self::Expiring && expires)
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::All => "all",
            Self::Expiring => "expiring",
        })
    }
}

impl FromStr for EvictionPolicy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = Self::EACH.into_iter().find(|policy| policy.to_string() == text);
        named.ok_or_else(|| format!("`{text}` is not a policy: use none, all or expiring"))
    }
}

/// The resource that a master is short of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scarcity {
    /// Its share of a table's quota. Only that table loses keys.
    Quota,
    /// Its memory. All tables with a policy lose keys.
    Memory,
}
