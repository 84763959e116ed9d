//! A size histogram of large objects, which bounds the unused space at the ends of segments.
//!
//! An entry that does not fit at the end of a segment begins the next one. So what is unused at the
//! ends of all segments is less than the largest objects together, one for each segment.

use serde::{Deserialize, Serialize};

/// An entry of at most `1 / SMALL` of a segment is small: it wastes little where it does not fit.
const SMALL: usize = 64;
/// Size classes per power of two.
const CLASSES_PER_OCTAVE: usize = 2;
const CLASSES: usize = CLASSES_PER_OCTAVE * SMALL.ilog2() as usize;

/// The size classes for one segment size.
#[derive(Clone, Copy, Debug)]
pub struct SizeClasses {
    /// The longest entry that is small.
    small: u64,
}

impl SizeClasses {
    pub fn of_segments(size: usize) -> Self {
        Self { small: (size / SMALL).max(1) as u64 }
    }

    /// The class of an entry; none if it is small.
    #[inline]
    fn class(self, len: u64) -> Option<usize> {
        let below = len.saturating_sub(1);
        let octave = (below / self.small).checked_ilog2()?;
        let first = self.small << octave;
        let within = (below - first) as usize * CLASSES_PER_OCTAVE / first as usize;
        Some((octave as usize * CLASSES_PER_OCTAVE + within).min(CLASSES - 1))
    }

    /// The longest entry of a class.
    #[inline]
    fn longest(self, class: usize) -> u64 {
        let parts = (CLASSES_PER_OCTAVE + class % CLASSES_PER_OCTAVE + 1) as u64;
        ((self.small * parts) << (class / CLASSES_PER_OCTAVE)) / CLASSES_PER_OCTAVE as u64
    }

    #[inline]
    pub fn is_large(self, len: u64) -> bool {
        len > self.small
    }
}

/// A histogram of large objects by size class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeObjects {
    count: u64,
    counts: [u32; CLASSES],
    bytes: [u64; CLASSES],
}

impl LargeObjects {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Counts an object, unless it is small.
    #[inline]
    pub fn add(&mut self, scale: SizeClasses, len: u64) {
        if let Some(class) = scale.class(len) {
            self.count += 1;
            self.counts[class] += 1;
            self.bytes[class] += len;
        }
    }

    /// Stops counting an object. Returns false if it is small or its class is empty.
    #[inline]
    pub fn remove(&mut self, scale: SizeClasses, len: u64) -> bool {
        let class = scale.class(len).filter(|class| self.counts[*class] > 0);
        if let Some(class) = class {
            self.count -= 1;
            self.counts[class] -= 1;
            self.bytes[class] = self.bytes[class].saturating_sub(len);
        }
        class.is_some()
    }

    /// The sum of two histograms. It saturates, because they may come from peers.
    #[inline]
    pub fn and(mut self, others: &Self) -> Self {
        if others.count > 0 {
            self.count = self.count.saturating_add(others.count);
            let counts = self.counts.iter_mut().zip(others.counts);
            counts.for_each(|(count, more)| *count = count.saturating_add(more));
            let bytes = self.bytes.iter_mut().zip(others.bytes);
            bytes.for_each(|(bytes, more)| *bytes = bytes.saturating_add(more));
        }
        self
    }

    /// The histogram of `factor` times as many objects.
    #[must_use]
    pub fn scaled(&self, factor: f64) -> Self {
        Self {
            count: (self.count as f64 * factor).ceil() as u64,
            counts: self.counts.map(|count| (f64::from(count) * factor).ceil() as u32),
            bytes: self.bytes.map(|bytes| (bytes as f64 * factor) as u64),
        }
    }

    /// Bounds the unused bytes at the ends of `segments` segments, given the longest `small`
    /// object.
    #[inline]
    pub fn waste(&self, scale: SizeClasses, segments: usize, small: u64) -> u64 {
        let mut left = segments as u64;
        let mut waste = 0;
        if self.count > 0 {
            // In the worst case, the largest objects are the ones that miss the end of a segment.
            for class in (0..CLASSES).rev() {
                let ends = left.min(u64::from(self.counts[class]));
                waste += self.bytes[class].min(ends * scale.longest(class));
                left -= ends;
            }
        }
        waste + left * small
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: usize = 1 << 21;

    #[test]
    fn no_object_is_longer_than_its_class_and_few_are_much_shorter() {
        let scale = SizeClasses::of_segments(SEGMENT);
        for len in (0..=SEGMENT as u64).step_by(97) {
            let class = scale.class(len);
            assert_eq!(class.is_some(), scale.is_large(len), "{len}");
            let longest = class.map_or(scale.small, |class| scale.longest(class));
            assert!(len <= longest, "{len} {longest}");
            assert!(class.is_none() || 2 * longest <= 3 * len, "{len} {longest}");
        }
    }

    #[test]
    fn one_large_object_wastes_its_size_once_and_only_while_it_is_there() {
        let scale = SizeClasses::of_segments(SEGMENT);
        let mut large = LargeObjects::default();
        let before = large.waste(scale, 20, 100);
        large.add(scale, 1_000_000);
        let with = large.waste(scale, 20, 100);
        assert!((900_000..1_200_000).contains(&(with - before)), "{with}");
        assert!(large.remove(scale, 1_000_000));
        assert!(!large.remove(scale, 1_000_000), "there was one");
        assert_eq!(large.waste(scale, 20, 100), before);
    }
}
