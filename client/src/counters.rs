//! The client's counters.

/// Counts of the automatic retries and the timeouts of a client and its clones since they connected. Each count only
/// grows. An operation counts once for each retry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Retries because a transaction had locked or reserved the key, which is the usual cause. A server also
    /// asks for one while it hands a tablet over or waits for memory, and when the client lease has expired.
    pub retries: u64,
    /// Retries because a server no longer owned the key, as after a move.
    pub redirects: u64,
    /// Retries because a connection broke before the answer came.
    pub resends: u64,
    /// Transaction attempts that ended in a conflict.
    pub conflicts: u64,
    /// Calls that ended with `Timeout` or `Unavailable`. A batch counts once.
    pub timeouts: u64,
    /// Connections that broke, or whose server left without answering. The client makes a new one when it needs it.
    pub reconnects: u64,
}

impl std::ops::Add for Counters {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            retries: self.retries + other.retries,
            redirects: self.redirects + other.redirects,
            resends: self.resends + other.resends,
            conflicts: self.conflicts + other.conflicts,
            timeouts: self.timeouts + other.timeouts,
            reconnects: self.reconnects + other.reconnects,
        }
    }
}
