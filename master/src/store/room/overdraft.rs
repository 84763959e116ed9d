//! A bounded debt, by which a transaction may exceed the memory or a quota (SAFETY 80).

use crate::mutants;

/// How far something has grown beyond its limit.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct Overdraft {
    debt: u64,
    /// Its size after the last request.
    size: u64,
}

impl Overdraft {
    /// Whether something of this `size` may grow by `more`, with a debt of at most `limit`. What it
    /// has shrunk since the last request repays the debt, and so does growth that has not come.
    pub(in crate::store) fn take(&mut self, size: u64, more: u64, limit: u64) -> bool {
        self.debt = self.debt.saturating_sub(self.size.saturating_sub(size));
        self.size = size;
        let fits = self.debt + more <= limit || mutants::OVERDRAW_WITHOUT_END.is_planted();
        if fits {
            self.debt += more;
            self.size += more;
        }
        fits
    }
}
