//! The patterns of `KEYS` and `SCAN`.
//!
//! # Invariants
//! 1. A pattern is read once. After that each of its items takes one step, however long it is written.
//! 2. The steps for all texts together grow only with the bytes of those texts.

use super::{CommandResult, FixedLimit, Meter};
use crate::limits::{MAX_CHANNEL, PATTERN_STEPS, PATTERN_STEPS_PER_BYTE};

/// Maximum length of a key or a channel.
const MAX_TEXT: usize = MAX_CHANNEL;
const _: () = assert!(ramkeep_wire::limits::MAX_KEY <= MAX_TEXT);

/// A bit for each byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ByteSet([u128; 2]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PatternItem {
    Star,
    OneOf(ByteSet),
}

/// A pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pattern(Vec<PatternItem>);

/// The step budget for pattern matching. A command has one budget for all its texts.
#[derive(Clone, Copy, Debug)]
pub struct PatternSteps {
    allowed: usize,
    spent: usize,
}

impl Default for PatternSteps {
    fn default() -> Self {
        Self { allowed: PATTERN_STEPS, spent: 0 }
    }
}

impl PatternSteps {
    /// The number of steps taken.
    #[must_use]
    pub fn spent(&self) -> usize {
        self.spent
    }
}

impl ByteSet {
    const ALL: Self = Self([u128::MAX; 2]);

    fn of(byte: u8) -> Self {
        Self::default().with(byte, byte)
    }

    fn with(mut self, first: u8, last: u8) -> Self {
        for (half, bits) in [0, 128].into_iter().zip(&mut self.0) {
            if first <= half + 127 && last >= half {
                let from_first = u128::MAX << first.saturating_sub(half);
                let until_last = u128::MAX >> (half + 127).saturating_sub(last);
                *bits |= from_first & until_last;
            }
        }
        self
    }

    fn has(&self, byte: u8) -> bool {
        self.0[usize::from(byte >> 7)] >> (byte & 127) & 1 == 1
    }

    /// Reads a class up to its `]`, or to the end of the pattern.
    fn read_class(class: &mut &[u8]) -> Self {
        let mut set = Self::default();
        loop {
            let (start, end, rest) = match *class {
                [b']', rest @ ..] | rest @ [] => {
                    *class = rest;
                    return set;
                }
                [b'\\', start, rest @ ..] => (start, start, rest),
                [start, b'-', end, rest @ ..] => (start, end, rest),
                [start, rest @ ..] => (start, start, rest),
            };
            set = set.with(*start.min(end), *start.max(end));
            *class = rest;
        }
    }
}

impl PatternItem {
    /// Takes the first item of a pattern.
    fn read(pattern: &mut &[u8]) -> Option<Self> {
        let first = *pattern.split_off_first()?;
        Some(Self::OneOf(match (first, *pattern) {
            (b'*', _) => return Some(Self::Star),
            (b'?', _) => ByteSet::ALL,
            (b'[', [b'^', class @ ..]) => {
                *pattern = class;
                ByteSet(ByteSet::read_class(pattern).0.map(|bits| !bits))
            }
            (b'[', _) => ByteSet::read_class(pattern),
            (b'\\', [_, ..]) => ByteSet::of(*pattern.split_off_first()?),
            _ => ByteSet::of(first),
        }))
    }
}

impl Pattern {
    /// Parses a pattern for keys or channels. Any bytes are valid.
    #[must_use]
    pub fn new(text: &[u8]) -> Self {
        Self::parse(text, MAX_TEXT)
    }

    /// Parses a pattern for members of up to `longest` bytes, and charges its memory.
    pub(crate) fn for_members(
        text: &[u8],
        longest: usize,
        meter: &mut Meter,
    ) -> CommandResult<Self> {
        // A star may stand in front of each other item, and the vector grows by doubling.
        meter.take(2 * text.len().min(2 * (longest + 1)), size_of::<PatternItem>())?;
        Ok(Self::parse(text, longest))
    }

    fn parse(mut text: &[u8], longest: usize) -> Self {
        let mut items = Vec::new();
        let mut shortest = 0;
        // A pattern that needs more bytes than any text has never matches, whatever follows.
        while shortest <= longest
            && let Some(item) = PatternItem::read(&mut text)
        {
            if item != PatternItem::Star {
                shortest += 1;
            } else if items.last() == Some(&item) {
                continue;
            }
            items.push(item);
        }
        Self(items)
    }

    /// The memory of the pattern, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.capacity() * size_of::<PatternItem>()
    }

    /// Whether `text` matches the pattern.
    ///
    /// # Errors
    /// If that takes more steps than are left.
    pub fn is_match(&self, mut text: &[u8], steps: &mut PatternSteps) -> CommandResult<bool> {
        let of_text = (text.len() + 1) * PATTERN_STEPS_PER_BYTE;
        // Unused steps do not pile up, but a long member gets all of its own.
        steps.allowed = (steps.allowed + of_text).min(steps.spent + PATTERN_STEPS.max(of_text));
        let mut items = &self.0[..];
        // Only the last star backtracks, so the worst case is the product of the two lengths.
        let mut star: Option<(&[PatternItem], &[u8])> = None;
        loop {
            steps.spent += 1;
            if steps.spent > steps.allowed {
                return Err(FixedLimit::PatternSteps.into());
            }
            match (items, text) {
                ([PatternItem::Star], _) => return Ok(true),
                ([PatternItem::Star, rest @ ..], _) => {
                    star = Some((rest, text));
                    items = rest;
                }
                (_, []) => return Ok(items.is_empty()),
                ([PatternItem::OneOf(set), rest @ ..], [byte, after @ ..]) if set.has(*byte) => {
                    items = rest;
                    text = after;
                }
                _ => {
                    let Some((rest, [_, later @ ..])) = star else {
                        return Ok(false);
                    };
                    star = Some((rest, later));
                    items = rest;
                    text = later;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: impl AsRef<[u8]>, text: impl AsRef<[u8]>) -> CommandResult<bool> {
        Pattern::new(pattern.as_ref()).is_match(text.as_ref(), &mut PatternSteps::default())
    }

    #[test]
    fn patterns_fit_as_in_redis() {
        for (pattern, text, is_so) in [
            ("*", "", true),
            ("h?l*o**", "hello", true),
            ("[^e][b-a]\\*", "ab*", true),
            ("*ab", "aab", true),
            ("a\\", "a\\", true),
            ("[\\]a", "]", true),
            ("", "a", false),
            ("[]", "a", false),
            ("h[^e]llo", "hello", false),
            ("a\\*", "ab", false),
            ("a?", "a", false),
        ] {
            assert_eq!(is_match(pattern, text), Ok(is_so), "{pattern} and {text}");
        }
    }

    #[test]
    fn a_range_has_the_bytes_between_its_ends() {
        for first in [0, 1, 127, 128, 129, 255] {
            for last in [0, 100, 127, 128, 254, 255] {
                let set = ByteSet::default().with(first, last);
                assert!((0..=255).all(|byte| set.has(byte) == (first..=last).contains(&byte)));
            }
        }
    }

    #[test]
    fn long_classes_and_runs_of_stars_are_one_item_each() {
        let text = format!("{}[{}]", "*".repeat(1_000), "a".repeat(100_000));
        assert_eq!(Pattern::new(text.as_bytes()), Pattern::new(b"*a"));
        let endless = Pattern::new(&[b'?'; 10 * MAX_TEXT]);
        assert_eq!(endless.0.len(), MAX_TEXT + 1);
    }

    #[test]
    fn a_pattern_that_tries_too_much_again_is_refused() {
        let key = "a".repeat(60_000);
        assert_eq!(is_match(format!("{}b", "a*".repeat(50)), &key), Ok(false));
        assert_eq!(
            is_match(format!("*{}b", &key[..30_000]), &key),
            Err(FixedLimit::PatternSteps.into())
        );
    }
}
