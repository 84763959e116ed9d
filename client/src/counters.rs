//! How often a client had to try again.

/// What a client and its clones have done by themselves since they connected. Each count only
/// grows. An operation counts each time that it is tried again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// A server asked to try later, as while its cleaner frees memory, or the client's lease had ended.
    pub retries: u64,
    /// A server no longer owned the key, as after a move.
    pub redirects: u64,
    /// A connection broke before the answer came.
    pub resends: u64,
    /// A try of a transaction ended in a conflict.
    pub conflicts: u64,
}

impl std::ops::Add for Counters {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            retries: self.retries + other.retries,
            redirects: self.redirects + other.redirects,
            resends: self.resends + other.resends,
            conflicts: self.conflicts + other.conflicts,
        }
    }
}
