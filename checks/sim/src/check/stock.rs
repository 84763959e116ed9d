//! The ledger of a counter that many clients add to, and its check.
//!
//! Times are stamps of the order in which things happen. What a client has seen of the counter must be a sum of all
//! changes that were acknowledged before it asked, and of some that were under way. So a change that is lost or
//! applied twice shows, and so does a refusal that only an uncommitted value explains.

use std::collections::BTreeMap;

use super::waits::SendingFate;

/// An add.
#[derive(Clone, Copy, Debug)]
pub struct StockChange {
    /// What it adds.
    pub delta: i64,
    /// Whether it was applied.
    pub fate: SendingFate,
}

/// At some moment from `began` to `ended`, the counter was in a range.
#[derive(Clone, Copy, Debug)]
pub struct StockSighting {
    /// When the operation was sent.
    pub began: u64,
    /// When it was answered.
    pub ended: u64,
    /// The start of the range.
    pub least: i64,
    /// Its inclusive end.
    pub most: i64,
}

/// A counter that starts at 0, and whose adds all have the bounds `0..`.
#[derive(Debug, Default)]
pub struct StockLedger {
    /// By the time at which they were sent.
    pub changes: BTreeMap<u64, StockChange>,
    /// What reads, sums and refusals have shown.
    pub sightings: Vec<StockSighting>,
}

impl StockLedger {
    pub(super) fn check(&self) -> Result<(), String> {
        for sighting in &self.sightings {
            let [mut lowest, mut highest] = [0, 0];
            for (&began, &StockChange { delta, fate }) in self.changes.range(..sighting.ended) {
                let is_certain = match fate {
                    SendingFate::Refused => continue,
                    SendingFate::Done(ended) => ended < sighting.began || began == sighting.began,
                    SendingFate::Open => false,
                };
                lowest += if is_certain { delta } else { delta.min(0) };
                highest += if is_certain { delta } else { delta.max(0) };
            }
            if sighting.most < lowest.max(0) || highest < sighting.least {
                return Err(format!("{sighting:?}, but its adds give {lowest} to {highest}"));
            }
        }
        Ok(())
    }
}
