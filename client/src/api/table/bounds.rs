//! The bounds of ranges.

use std::ops::{self, Bound, RangeBounds};

/// The bounds of a range: `"a".."b"`, `"a"..="b"`, `"a"..`, `..` and so on, or a pair of [`Bound`].
pub trait Bounds {
    /// The lower bound and the upper one.
    fn into_pair(self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>);
}

macro_rules! bounds {
    ($($range:ty),+) => {$(
        impl<K: AsRef<[u8]>> Bounds for $range {
            fn into_pair(self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
                let bytes = |bound: Bound<&K>| bound.map(|key| key.as_ref().to_vec());
                (bytes(self.start_bound()), bytes(self.end_bound()))
            }
        }
    )+};
}

bounds!(
    ops::Range<K>,
    ops::RangeInclusive<K>,
    ops::RangeFrom<K>,
    ops::RangeTo<K>,
    ops::RangeToInclusive<K>,
    (Bound<K>, Bound<K>)
);

impl Bounds for ops::RangeFull {
    fn into_pair(self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        (Bound::Unbounded, Bound::Unbounded)
    }
}

/// The bounds of a range of an index: any [`Bounds`], or a range of numbers such as `10..20` or `1.5..`.
/// `Kind` only tells the two apart, and is always inferred.
pub trait IndexBounds<Kind> {
    #[doc(hidden)]
    const ARE_NUMBERS: bool;

    #[doc(hidden)]
    fn into_texts(self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>);
}

impl<B: Bounds> IndexBounds<()> for B {
    const ARE_NUMBERS: bool = false;

    fn into_texts(self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        self.into_pair()
    }
}

/// A number that can be a bound.
pub trait BoundNumber: ToString {}

macro_rules! numbers {
    ($($number:ty)+) => { $(impl BoundNumber for $number {})+ };
}

numbers!(i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize f32 f64);

macro_rules! bounds_of_numbers {
    ($($range:ty),+) => {$(
        impl<N: BoundNumber> IndexBounds<[N; 0]> for $range {
            const ARE_NUMBERS: bool = true;

            fn into_texts(self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
                (bound_text::<N>(self.start_bound(), "-inf"), bound_text::<N>(self.end_bound(), "inf"))
            }
        }
    )+};
}

bounds_of_numbers!(
    ops::Range<N>,
    ops::RangeInclusive<N>,
    ops::RangeFrom<N>,
    ops::RangeTo<N>,
    ops::RangeToInclusive<N>,
    (Bound<N>, Bound<N>)
);

/// Converts a bound to text. A bound whose text is `endless`, such as `inf`, becomes unbounded.
fn bound_text<N: BoundNumber>(bound: Bound<&N>, endless: &str) -> Bound<Vec<u8>> {
    match bound.map(N::to_string) {
        Bound::Included(text) | Bound::Excluded(text) if text == endless => Bound::Unbounded,
        bound => bound.map(String::into_bytes),
    }
}
