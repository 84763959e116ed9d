//! An addition to a counter, with the bounds that its sum must keep.
//!
//! ```text
//!  with bounds     delta i128 | min i128 | max i128
//!  without         delta i64
//! ```
//! The numbers are wider than a counter, so that all additions of a transaction to one key fold into one
//! exactly. Say that it adds -2 within `0..`, and then 5 within `..=9`. The first sum is the last one
//! minus 5, so together they add 3 within `5..=9`.

use std::ops::{Bound, RangeBounds};

use super::Status;

/// What a master adds to a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addition {
    delta: i128,
    /// The lowest and the highest sum.
    min: i128,
    max: i128,
}

impl Addition {
    /// The bytes of the form with bounds.
    pub const LEN: usize = 3 * size_of::<i128>();

    #[must_use]
    pub fn new(delta: i64, bounds: impl RangeBounds<i64>) -> Self {
        let inclusive = |bound: Bound<&i64>, inwards: i128, widest: i128| match bound {
            Bound::Included(limit) => i128::from(*limit),
            Bound::Excluded(limit) => i128::from(*limit) + inwards,
            Bound::Unbounded => widest,
        };
        Self {
            delta: delta.into(),
            min: inclusive(bounds.start_bound(), 1, i128::MIN),
            max: inclusive(bounds.end_bound(), -1, i128::MAX),
        }
    }

    /// The addition that has the effect of this one and then `next`, and keeps the bounds of both.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        Self {
            delta: self.delta.saturating_add(next.delta),
            min: self.min.saturating_add(next.delta).max(next.min),
            max: self.max.saturating_add(next.delta).min(next.max),
        }
    }

    /// The same addition without its bounds.
    #[must_use]
    pub fn unbounded(self) -> Self {
        Self { min: i128::MIN, max: i128::MAX, ..self }
    }

    /// The sum for a key that holds `counter`, or `None` if its value is no number.
    ///
    /// # Errors
    /// [`Status::NotACounter`], [`Status::OutOfBounds`] or [`Status::Overflow`].
    #[inline]
    pub fn apply(self, counter: Option<i64>) -> Result<i64, Status> {
        let sum = self.delta.saturating_add(counter.ok_or(Status::NotACounter)?.into());
        if sum < self.min || self.max < sum {
            return Err(Status::OutOfBounds);
        }
        sum.try_into().or(Err(Status::Overflow))
    }

    /// The form with bounds.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        [self.delta, self.min, self.max].map(i128::to_le_bytes).concat()
    }

    /// Reads either form.
    #[must_use]
    #[inline]
    pub fn read(value: &[u8]) -> Option<Self> {
        if let Ok(delta) = value.try_into() {
            return Some(Self::new(i64::from_le_bytes(delta), ..));
        }
        let (&[delta, min, max], []) = value.as_chunks() else { return None };
        let [delta, min, max] = [delta, min, max].map(i128::from_le_bytes);
        Some(Self { delta, min, max })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folded_additions_do_what_they_do_one_after_the_other() {
        let bounds = [Bound::Unbounded, Bound::Included(0), Bound::Excluded(3)];
        let mut all = Vec::new();
        for delta in -3..=3 {
            for lower in bounds {
                all.extend(bounds.map(|upper| Addition::new(delta, (lower, upper))));
            }
        }
        for first in &all {
            assert_eq!(Addition::read(&first.to_bytes()), Some(*first));
            for (second, counter) in all.iter().flat_map(|it| (-4..8).map(move |n| (it, Some(n)))) {
                let stepwise = first.apply(counter).and_then(|sum| second.apply(Some(sum)));
                assert_eq!(first.then(*second).apply(counter), stepwise, "{first:?} {second:?}");
            }
        }
    }

    #[test]
    fn the_ends_of_a_counter_are_exact() {
        let most = Some(i64::MAX);
        assert_eq!(Addition::new(1, ..).apply(most), Err(Status::Overflow));
        assert_eq!(Addition::new(1, ..=i64::MAX).apply(most), Err(Status::OutOfBounds));
        assert_eq!(Addition::new(0, ..i64::MIN).apply(Some(i64::MIN)), Err(Status::OutOfBounds));
        let twice = Addition::new(i64::MIN, ..).then(Addition::new(i64::MIN + 1, ..));
        assert_eq!(twice.apply(most), Ok(i64::MIN));
    }
}
