//! Sort keys: byte strings whose order is that of an index. A sort key is a prefix and the object's
//! key.
//!
//! ```text
//!  the index of the keys  no prefix
//!  a number               1 | the nearest f64, made sortable | what an integer has beyond that
//!  a text                 2 | its first bytes, with 0 as 0 255 | 0 0
//! ```

use std::borrow::Cow;
use std::fmt;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use ramkeep_wire::data::RangeRequest;
use ramkeep_wire::indexes::{NESTING, SORTED_TEXT, SortedBy, prefix_end};
use ramkeep_wire::limits::{MAX_INDEXED_TEXT, MAX_INDEXES_PER_TABLE};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

const NUMBER: u8 = 1;
const TEXT: u8 = SORTED_TEXT;
pub(super) const MAX_PREFIX: usize = 3 + 2 * MAX_INDEXED_TEXT;

/// The sort keys from `first` on, and below `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interval {
    pub(crate) first: Vec<u8>,
    pub(crate) end: Option<Vec<u8>>,
}

/// A JSON string, which is copied only if it has escapes.
#[derive(Deserialize)]
struct JsonText<'a>(#[serde(borrow)] Cow<'a, str>);

/// Finds the last value of each listed field in a JSON object. For a nested field it returns the
/// outermost object and the rest of the path. A top-level field with the full dotted name wins.
struct FieldFinder<'s, 'n>(&'s [Option<&'n str>]);

type FoundField<'de, 'n> = Option<(&'de RawValue, Option<&'n str>)>;

/// The JSON text of a field that was found. `parsed` grows by the bytes of the objects that lead to it.
fn descend<'de>(found: FoundField<'de, '_>, parsed: &mut u64) -> Option<&'de str> {
    let (mut value, mut rest) = found?;
    while rest.is_some() {
        *parsed += value.get().len() as u64;
        let mut json = serde_json::Deserializer::from_str(value.get());
        (value, rest) = json.deserialize_map(FieldFinder(&[rest])).ok()?[0]?;
    }
    Some(value.get())
}

impl<'de, 'n> Visitor<'de> for FieldFinder<'_, 'n> {
    type Value = [FoundField<'de, 'n>; MAX_INDEXES_PER_TABLE];

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut found = Self::Value::default();
        while let Some((JsonText(name), value)) = map.next_entry()? {
            for (wanted, found) in self.0.iter().zip(&mut found) {
                let Some(wanted) = *wanted else { continue };
                let inner = wanted.strip_prefix(&*name).and_then(|rest| rest.strip_prefix(NESTING));
                let undo = |byte| if NESTING.as_bytes() == [byte] { b'.' } else { byte };
                if wanted.len() == name.len() && wanted.bytes().map(undo).eq(name.bytes()) {
                    *found = Some((value, None));
                } else if inner.is_some() && !matches!(found, Some((_, None))) {
                    *found = Some((value, inner));
                }
            }
        }
        Ok(found)
    }
}

/// Encodes the prefix of a number. Documents and bounds share this parser, so they round alike.
fn number(text: &[u8]) -> Option<Vec<u8>> {
    let text = str::from_utf8(text).ok()?;
    // Adding 0 turns -0 into 0.
    let near = text.parse::<f64>().ok().filter(|float| float.is_finite())? + 0.0;
    let beyond = text.parse::<i128>().map_or(0, |exact| exact - near as i128);
    let bits = sortable(near);
    let len = beyond_len(bits);
    let beyond = beyond.wrapping_add(1 << (8 * len - 1)).to_be_bytes();
    Some([&[NUMBER][..], &bits.to_be_bytes(), &beyond[16 - len..]].concat())
}

fn sortable(number: f64) -> u64 {
    number.to_bits() ^ if number < 0.0 { u64::MAX } else { 1 << 63 }
}

/// Bytes that encode an integer's difference from its nearest f64, given that f64's sortable bits.
fn beyond_len(bits: u64) -> usize {
    if (sortable(-1e20)..=sortable(1e20)).contains(&bits) { 2 } else { 10 }
}

fn text(bytes: &[u8]) -> Vec<u8> {
    let mut prefix = vec![TEXT];
    for &byte in bytes.iter().take(MAX_INDEXED_TEXT) {
        prefix.push(byte);
        prefix.extend((byte == 0).then_some(u8::MAX));
    }
    prefix.extend([0, 0]);
    prefix
}

/// The prefix for a field that has this JSON text.
fn prefix(field: &str, is_numeric: bool) -> Option<Vec<u8>> {
    match field.as_bytes().first()? {
        b'"' => {
            let JsonText(string) = serde_json::from_str(field).ok()?;
            let as_number = is_numeric.then(|| number(string.as_bytes())).flatten();
            Some(as_number.unwrap_or_else(|| text(string.as_bytes())))
        }
        b't' | b'f' => Some(text(field.as_bytes())),
        b'[' | b'{' => None,
        _ => number(field.as_bytes()),
    }
}

/// The sort keys of one object in some indexes of its table.
#[derive(Debug, Default)]
pub(crate) struct SortKeys<'k> {
    /// In the order of the indexes. `None` where an index leaves the object out.
    pub(super) keys: [Option<Cow<'k, [u8]>>; MAX_INDEXES_PER_TABLE],
    /// The bytes that were parsed for them.
    pub(crate) parsed: u64,
}

impl<'k> SortKeys<'k> {
    /// Parses the value once, and only if an index sorts by a field.
    pub(crate) fn of<'b>(
        all: impl Iterator<Item = &'b SortedBy>,
        key: &'k [u8],
        value: &[u8],
    ) -> Self {
        let mut found = Self::default();
        let mut names = [None; MAX_INDEXES_PER_TABLE];
        let mut numeric = [false; MAX_INDEXES_PER_TABLE];
        let mut count = 0;
        for (at, by) in (0..MAX_INDEXES_PER_TABLE).zip(all) {
            match by {
                SortedBy::Key => found.keys[at] = Some(Cow::Borrowed(key)),
                SortedBy::Field { name, is_numeric } => {
                    names[at] = Some(name.as_str());
                    numeric[at] = *is_numeric;
                    count = at + 1;
                }
            }
        }
        if count == 0 {
            return found;
        }
        found.parsed = value.len() as u64;
        let mut json = serde_json::Deserializer::from_slice(value);
        let fields = json.deserialize_map(FieldFinder(&names[..count]));
        let Some(fields) = fields.ok().filter(|_| json.end().is_ok()) else {
            return found;
        };
        for (at, field) in fields.into_iter().enumerate() {
            let Some(field) = descend(field, &mut found.parsed) else {
                continue;
            };
            let is_twin =
                |other: &usize| names[*other] == names[at] && numeric[*other] == numeric[at];
            if let Some(twin) = (0..at).find(is_twin) {
                found.keys[at] = found.keys[twin].clone();
                continue;
            }
            found.parsed += field.len() as u64;
            found.keys[at] = prefix(field, numeric[at]).map(|mut sort_key| {
                sort_key.extend_from_slice(key);
                Cow::Owned(sort_key)
            });
        }
        found
    }

    /// The sort key in the first index.
    pub(crate) fn into_first(self) -> Option<Cow<'k, [u8]>> {
        self.keys.into_iter().next().flatten()
    }
}

/// The prefix and the key of a sort key.
pub(crate) fn split<'k>(by: &SortedBy, sort_key: &'k [u8]) -> (&'k [u8], &'k [u8]) {
    let len = match (by, sort_key) {
        (SortedBy::Key, _) => 0,
        (_, [NUMBER, rest @ ..]) => {
            9 + beyond_len(u64::from_be_bytes(*rest.first_chunk().unwrap_or(&[0; 8])))
        }
        _ => 2 + sort_key.windows(2).take_while(|two| two != &[0, 0]).count(),
    };
    sort_key.split_at(len)
}

/// The first string above `string`.
fn above(string: &[u8]) -> Vec<u8> {
    [string, &[0]].concat()
}

/// The sort keys of one kind between the bounds. `None` if a bound is not of that kind.
fn of_kind(
    request: &RangeRequest,
    kind: u8,
    prefix: impl Fn(&[u8]) -> Option<Vec<u8>>,
) -> Option<Interval> {
    let above_all = |prefix: Vec<u8>| prefix_end(&prefix).expect("a prefix begins with its kind");
    Some(Interval {
        first: match &request.lower {
            Included(bound) => prefix(bound)?,
            Excluded(bound) => above_all(prefix(bound)?),
            Unbounded => vec![kind],
        },
        end: Some(match &request.upper {
            Included(bound) => above_all(prefix(bound)?),
            Excluded(bound) => prefix(bound)?,
            Unbounded => vec![kind + 1],
        }),
    })
}

fn of_keys(lower: &Bound<Vec<u8>>, upper: &Bound<Vec<u8>>) -> Interval {
    Interval {
        first: match lower {
            Included(key) => key.clone(),
            Excluded(key) => above(key),
            Unbounded => Vec::new(),
        },
        end: match upper {
            Included(key) => Some(above(key)),
            Excluded(key) => Some(key.clone()),
            Unbounded => None,
        },
    }
}

/// The intervals of sort keys that remain for a request, in its order.
pub(crate) fn intervals(by: &SortedBy, request: &RangeRequest) -> Vec<Interval> {
    let mut all = match by {
        SortedBy::Key => vec![of_keys(&request.lower, &request.upper)],
        SortedBy::Field { is_numeric, .. } => {
            let numbers = of_kind(request, NUMBER, number);
            let is_bounded = (&request.lower, &request.upper) != (&Unbounded, &Unbounded);
            let wants_texts = !(*is_numeric && is_bounded && numbers.is_some());
            let texts = of_kind(request, TEXT, |bound| Some(text(bound)));
            Vec::from_iter(numbers.into_iter().chain(texts.filter(|_| wants_texts)))
        }
    };
    for interval in &mut all {
        match &request.after {
            Some(after) if !request.is_reversed => {
                interval.first = above(after).max(interval.first.clone());
            }
            Some(after) if interval.end.as_ref().is_none_or(|end| after < end) => {
                interval.end = Some(after.clone());
            }
            _ => {}
        }
    }
    if request.is_reversed {
        all.reverse();
    }
    all
}

impl Interval {
    pub(crate) fn contains(&self, sort_key: &[u8]) -> bool {
        *self.first <= *sort_key && self.end.as_deref().is_none_or(|end| sort_key < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sort_key<'k>(by: &SortedBy, key: &'k [u8], value: &[u8]) -> Option<Cow<'k, [u8]>> {
        SortKeys::of([by].into_iter(), key, value).into_first()
    }

    fn of(field: &str, is_numeric: bool) -> Option<Vec<u8>> {
        let name = "f".to_owned();
        let value = format!(r#"{{"a":{{"f":1}},"\u0066": {field} ,"z":[]}}"#);
        let by = SortedBy::Field { name, is_numeric };
        let sort_key = sort_key(&by, b"\0key", value.as_bytes())?;
        assert_eq!(split(&by, &sort_key).1, b"\0key");
        Some(sort_key.into_owned())
    }

    #[test]
    fn numbers_come_by_size_and_then_texts_by_their_bytes() {
        let numbers = "-1e9 -2 -0.5 0 1e-3 9 10 9007199254740992 9007199254740993 \
            8901260123456789012345 8901260123456789012346 8901260123456789099999 1e30";
        let texts = r#""" "\u0000" "\u0000a" "10" "9" "a" "a\u0000" "ab" false true "é""#;
        let fields = numbers.split(' ').chain(texts.split(' '));
        let keys = Vec::from_iter(fields.map(|field| of(field, false).expect(field)));
        assert!(keys.is_sorted_by(|key, next| key < next));
        assert_eq!(of("-0.0", false), of("0", false));
        assert_eq!(of(r#""10.0""#, true), of("10", false));
        assert_eq!(of(r#""nan""#, true), of(r#""nan""#, false));
    }

    /// Whether a lookup of `bound` finds a document whose field has the text `field`.
    fn finds(bound: &str, field: &str) -> bool {
        let request = RangeRequest {
            index: String::new(),
            lower: Included(bound.into()),
            upper: Included(bound.into()),
            is_reversed: false,
            after: None,
            limit: 1,
            hashes: Vec::new(),
        };
        let by = by_field("f", true);
        let sort_key = of(field, true).expect(field);
        intervals(&by, &request).iter().any(|interval| interval.contains(&sort_key))
    }

    fn by_field(name: &str, is_numeric: bool) -> SortedBy {
        let name = name.to_owned();
        SortedBy::Field { name, is_numeric }
    }

    /// Masters of all releases answer one range together, so the bytes must never change.
    #[test]
    fn a_float_has_the_sort_key_of_its_own_bits_and_is_found_by_its_text() {
        let spread = (1..2_000_u64).map(|at| at.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let any = spread.clone().map(f64::from_bits);
        let usual = spread.map(|bits| (bits >> 11) as f64 / (1_u64 << 46) as f64);
        let hard = [0.1 + 0.2, 5e-324, f64::MIN_POSITIVE, 1e23, f64::MAX];
        for float in any.chain(usual).chain(hard).filter(|float| float.is_finite()) {
            let text = serde_json::to_string(&float).unwrap();
            let sort_key = of(&text, false).unwrap();
            assert_eq!(sort_key[1..9], sortable(float).to_be_bytes(), "{text}");
            for bound in [text.clone(), format!("{float:e}"), format!("{float:.20e}")] {
                assert!(finds(&bound, &text), "{bound}");
                assert!(finds(&bound, &format!("\"{text}\"")), "{bound}");
            }
            for neighbour in [float.next_down(), float.next_up()] {
                assert!(!finds(&format!("{neighbour:e}"), &text), "{text}");
            }
        }
        let expected = b"\x01\xbf\xd3\x33\x33\x33\x33\x33\x34\x80\x00\0key";
        assert_eq!(of("0.30000000000000004", false).unwrap(), expected);
    }

    #[test]
    fn one_parse_gives_each_index_the_sort_key_that_it_gets_alone() {
        let value = br#"{"a":"10","b":2.5,"c":null,"a":"9"}"#;
        let fields =
            [("a", true), ("b", false), ("a", false), ("a", true), ("c", false), ("d", false)];
        let mut all = Vec::from(fields.map(|(name, is_numeric)| by_field(name, is_numeric)));
        all.insert(2, SortedBy::Key);
        let together = SortKeys::of(all.iter(), b"k", value);
        for (by, found) in all.iter().zip(&together.keys) {
            assert_eq!(*found, sort_key(by, b"k", value), "{by:?}");
        }
        assert_eq!(together.keys.iter().flatten().count(), 5);
        assert_eq!(together.parsed as usize, value.len() + r#""9"2.5"9"null"#.len());
        assert_eq!(SortKeys::of([&SortedBy::Key].into_iter(), b"k", value).parsed, 0);
    }

    #[test]
    fn only_a_nested_definition_looks_into_objects() {
        let nested = by_field(&["b", "c"].join(NESTING), false);
        let key_of = |by: &SortedBy, value: &str| {
            sort_key(by, b"\0key", value.as_bytes()).map(Cow::into_owned)
        };
        for value in [r#"{"b":{"c":4}}"#, r#"{"b.c":4,"b":{"c":5}}"#, r#"{"b":{"c":5},"b.c":4}"#] {
            assert_eq!(key_of(&nested, value), of("4", false), "{value}");
        }
        assert_eq!(key_of(&nested, r#"{"b":[4],"c":4}"#), None);
        assert_eq!(key_of(&nested.flat(), r#"{"b":{"c":4}}"#), None);
    }

    #[test]
    fn what_has_no_such_number_or_text_is_left_out() {
        for field in ["null", "[1]", "{}", "1} {", "1e999"] {
            assert_eq!(of(field, true), None, "{field}");
        }
        let name = "f".to_owned();
        let is_numeric = false;
        let by = SortedBy::Field { name, is_numeric };
        for value in [&b"[1]"[..], b"{}", b"\xff", b""] {
            assert_eq!(sort_key(&by, b"k", value), None);
        }
    }
}
