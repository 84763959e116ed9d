//! Lets a transaction exceed the memory or a quota by a fixed amount, if its client declares that it frees
//! as much elsewhere. Only removed data makes that amount available again (rule `bound-growth-when-full`).

/// The amount by which usage has exceeded its limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Overdraft {
    debt: u64,
    /// The usage after the last request.
    size: u64,
}

impl Overdraft {
    /// Whether a usage of `size` may grow by `more`, with a debt of at most `limit`. Any shrinkage
    /// since the last request repays the debt, as does admitted growth that did not happen.
    pub(crate) fn take(&mut self, size: u64, more: u64, limit: u64) -> bool {
        self.debt = self.debt.saturating_sub(self.size.saturating_sub(size));
        self.size = size;
        let fits = self.debt + more <= limit;
        planted::hook!(OVERDRAW_WITHOUT_END => let fits = true);
        if fits {
            self.debt += more;
            self.size += more;
        }
        fits
    }
}
