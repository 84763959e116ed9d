//! Carries what a type does not know from a stored value into the value that replaces it.
//!
//! This is a three-way merge. Its base is the *known* value: the stored value, decoded and encoded again.
//! What the stored value has beyond the known one is a *remnant*, which the type cannot have changed. It is
//! either a whole field, or the exact text of a value that the type has rounded:
//!
//! ```text
//!  stored   {"visits":1,"note":"x","rate":0.10000000000000000001,"tier":"gold"}
//!  known    {"visits":1,"note":"x","rate":0.1}
//!  new      {"visits":2,"rate":0.1}
//!  merged   {"visits":2,"rate":0.10000000000000000001,"tier":"gold"}
//! ```
//!
//! A remnant can mean something to the type after all. If the type reads `tier` as an alias of `level`, the
//! merged value would have that field twice. Serde cannot list the fields that a type ignores, at least not
//! within flattened structs and tagged enums. So the merge *tries* its result: it lets the type decode it. If
//! a trial fails, a bisection finds the remnants to leave out.
//!
//! # Invariants
//! 1. The type reads the merged value as it reads the new value.
//! 2. A remnant stays as long as the object or element that contains it, unless that would break invariant 1.

mod pairing;
mod text;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Serialize;
use serde::ser::Error as _;

use self::pairing::origins;
use self::text::{
    Fields, array_text, canonical, elements, field_text, fields, likeness, object_text,
};
use super::json_encoder;

/// The bytes that all trials of one merge may decode. Most merges need one trial, or none.
const MAX_TRIED_BYTES: usize = 256 << 20;

/// Decodes a `T`. A function can pass this on without the bound `T: Deserialize`.
pub(super) type Decoder<T> = fn(&[u8]) -> serde_json::Result<T>;

/// Returns `new` with the remnants of `stored`. A stored value that is no `T` has none.
pub(super) fn keep_unknown<T: Serialize>(
    stored: &[u8],
    new: Vec<u8>,
    decode: Decoder<T>,
) -> serde_json::Result<Vec<u8>> {
    let Ok(old) = decode(stored) else { return Ok(new) };
    let known = json_encoder::to_vec(&old)?;
    if known == stored {
        return Ok(new);
    }
    let as_text = |bytes| str::from_utf8(bytes).map_err(serde_json::Error::custom);
    let texts = MergeInput {
        stored: as_text(stored.trim_ascii())?,
        known: as_text(&known)?,
        new: as_text(&new)?,
    };
    let read = |text: &str| {
        let encoded = json_encoder::to_vec(&decode(text.as_bytes()).ok()?).ok()?;
        Some(canonical(str::from_utf8(&encoded).ok()?))
    };
    let search = RemnantSearch {
        texts,
        read: &read,
        expected: read(texts.new),
        remnants: Remnants::default(),
        tried_bytes: 0,
    };
    search.run().map(String::into_bytes)
}

/// The three texts of a value, or of one of its parts.
#[derive(Clone, Copy)]
struct MergeInput<'a> {
    stored: &'a str,
    known: &'a str,
    new: &'a str,
}

/// Names the remnants that share their fate, such as one field of all the elements of an array.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct RemnantKind {
    /// The field that is the remnant, or that contains it.
    field: String,
    /// A hash of the known field names of that field's object. It stands for the object's type.
    object: u64,
}

/// Finds the remnants that a value can keep.
struct RemnantSearch<'a> {
    texts: MergeInput<'a>,
    /// What the type makes of a text, in a form that can be compared.
    read: &'a dyn Fn(&str) -> Option<String>,
    /// What it makes of the new value.
    expected: Option<String>,
    remnants: Remnants,
    tried_bytes: usize,
}

impl RemnantSearch<'_> {
    fn run(mut self) -> serde_json::Result<String> {
        let mut merged = self.merge();
        // An alias that is left out can reveal further remnants within its value.
        while !self.remnants.untried.is_empty() {
            let untried = Vec::from_iter(std::mem::take(&mut self.remnants.untried));
            if let Some(whole) = self.keep_harmless(&untried)? {
                return Ok(whole);
            }
            merged = self.merge();
        }
        if merged == self.texts.new || self.passes(&merged)? {
            return Ok(merged);
        }
        Err(serde_json::Error::custom(
            "the stored fields that the type lacks would change the new value",
        ))
    }

    fn merge(&mut self) -> String {
        self.remnants.untried.clear();
        self.remnants.merge(self.texts, &RemnantKind::default())
    }

    /// Decides for each of these kinds whether it is kept. Returns the merged value if all are.
    fn keep_harmless(&mut self, kinds: &[RemnantKind]) -> serde_json::Result<Option<String>> {
        self.remnants.is_kept.extend(kinds.iter().map(|kind| (kind.clone(), true)));
        let merged = self.merge();
        if self.passes(&merged)? {
            return Ok(Some(merged));
        }
        if let [harmful] = kinds {
            self.remnants.is_kept.insert(harmful.clone(), false);
        } else {
            for kind in kinds {
                self.remnants.is_kept.remove(kind);
            }
            for half in kinds.chunks(kinds.len().div_ceil(2)) {
                self.keep_harmless(half)?;
            }
        }
        Ok(None)
    }

    /// Whether the type reads `merged` as it reads the new value.
    fn passes(&mut self, merged: &str) -> serde_json::Result<bool> {
        self.tried_bytes += self.texts.stored.len() + merged.len();
        if self.tried_bytes > MAX_TRIED_BYTES {
            return Err(serde_json::Error::custom(format_args!(
                "the type renames too many stored fields: finding them would decode over {} MiB",
                MAX_TRIED_BYTES >> 20
            )));
        }
        // A type that cannot read what it writes gives nothing to compare.
        if self.expected.is_none() {
            return Ok(true);
        }
        let found = (self.read)(merged);
        // Neither does a type that reads one text in two ways, for example because it fills in the time.
        let is_unsteady = || (self.read)(self.texts.new) != self.expected;
        Ok(found == self.expected || (found.is_some() && is_unsteady()))
    }
}

/// What is decided about the remnants of a value.
#[derive(Default)]
struct Remnants {
    is_kept: BTreeMap<RemnantKind, bool>,
    /// The kinds that a merge has left out because they are not decided.
    untried: BTreeSet<RemnantKind>,
}

impl Remnants {
    fn keeps(&mut self, kind: &RemnantKind) -> bool {
        self.is_kept.get(kind).copied().unwrap_or_else(|| {
            self.untried.insert(kind.clone());
            false
        })
    }

    /// Merges one value, which lies in the field `place`.
    fn merge(&mut self, texts: MergeInput<'_>, place: &RemnantKind) -> String {
        let MergeInput { stored, known, new } = texts;
        if stored == known {
            new.to_owned()
        } else if let [Some(stored), Some(known), Some(new)] = [stored, known, new].map(fields) {
            self.merge_objects(&stored, &known, &new)
        } else if let [Some(stored), Some(known), Some(new)] = [stored, known, new].map(elements) {
            self.merge_arrays(&stored, &known, &new, place)
        } else if known == new && self.keeps(place) {
            stored.to_owned()
        } else {
            new.to_owned()
        }
    }

    fn merge_objects(
        &mut self,
        stored: &Fields<'_>,
        known: &Fields<'_>,
        new: &Fields<'_>,
    ) -> String {
        let mut names = DefaultHasher::new();
        known.iter().for_each(|(name, _)| name.hash(&mut names));
        let kind = |field: &str| RemnantKind { field: field.to_owned(), object: names.finish() };

        let is_harmful = |name| self.is_kept.get(&kind(name)) == Some(&false);
        let aliases = stored.missing_in(known).filter(|(name, _)| is_harmful(name));
        let renamed = renamed_fields(aliases.map(|(_, value)| value), stored, known);

        let mut merged = Vec::new();
        for (name, new) in new.iter() {
            let stored = stored.get(name).or_else(|| renamed.get(name).copied());
            merged.push(match stored.zip(known.get(name)) {
                Some((stored, known)) => {
                    field_text(name, &self.merge(MergeInput { stored, known, new }, &kind(name)))
                }
                None => field_text(name, new),
            });
        }
        for (name, value) in stored.missing_in(known) {
            if new.get(name).is_none() && self.keeps(&kind(name)) {
                merged.push(field_text(name, value));
            }
        }
        object_text(&merged)
    }

    fn merge_arrays(
        &mut self,
        stored: &[&str],
        known: &[&str],
        new: &[&str],
        place: &RemnantKind,
    ) -> String {
        let in_stored = stored_origins(stored, known);
        let merged = new.iter().zip(origins(known, new)).map(|(&new, in_known)| {
            match in_known.and_then(|at| Some((stored[in_stored[at]?], known[at]))) {
                Some((stored, known)) => self.merge(MergeInput { stored, known, new }, place),
                None => new.to_owned(),
            }
        });
        array_text(&Vec::from_iter(merged))
    }
}

/// The stored values of the known fields that were stored under an alias. Each of the `aliased` values
/// belongs to the known field that is most like it, among those that `stored` lacks.
fn renamed_fields<'k, 's>(
    aliased: impl Iterator<Item = &'s str>,
    stored: &Fields<'_>,
    known: &'k Fields<'_>,
) -> BTreeMap<&'k str, &'s str> {
    let mut renamed = BTreeMap::new();
    for value in aliased {
        let free = known
            .iter()
            .filter(|(name, _)| stored.get(name).is_none() && !renamed.contains_key(name));
        let rated = free.map(|(name, known)| (name, likeness(value, known)));
        if let Some((name, _)) = rated.min_by_key(|(_, likeness)| Reverse(*likeness)) {
            renamed.insert(name, value);
        }
    }
    renamed
}

/// For each known element, the index of the stored element from which it was decoded. A list keeps the order
/// of its elements, but a set does not.
fn stored_origins(stored: &[&str], known: &[&str]) -> Vec<Option<usize>> {
    let objects = Vec::from_iter(known.iter().filter_map(|element| fields(element)));
    let names = BTreeSet::from_iter(objects.iter().flat_map(Fields::iter).map(|(name, _)| name));
    let known_part = |element: &&str| {
        let Some(all) = fields(element) else { return (*element).to_owned() };
        let kept = all.iter().filter(|(name, _)| names.contains(name));
        object_text(&Vec::from_iter(kept.map(|(name, value)| field_text(name, value))))
    };
    let parts = Vec::from_iter(stored.iter().map(known_part));
    let found = origins(&Vec::from_iter(parts.iter().map(String::as_str)), known);
    let is_in_order = found.iter().enumerate().all(|(at, from)| from.is_none_or(|from| from == at));
    if is_in_order && stored.len() == known.len() {
        (0..known.len()).map(Some).collect()
    } else {
        found
    }
}
