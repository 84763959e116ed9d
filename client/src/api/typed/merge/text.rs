//! Takes JSON apart one level at a time. The parts stay text, so a number keeps all its digits.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::api::typed::json_encoder::MAX_LEVELS;

/// The fields of an object, with the text of each value.
#[derive(Default)]
pub(super) struct Fields<'a> {
    in_order: Vec<(String, &'a str)>,
    by_name: BTreeMap<String, &'a str>,
}

impl<'a> Fields<'a> {
    pub(super) fn get(&self, name: &str) -> Option<&'a str> {
        self.by_name.get(name).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.in_order.iter().map(|(name, value)| (name.as_str(), *value))
    }

    /// The fields whose names `other` lacks.
    pub(super) fn missing_in(&self, other: &Fields<'_>) -> impl Iterator<Item = (&str, &'a str)> {
        self.iter().filter(|(name, _)| other.get(name).is_none())
    }

    pub(super) fn len(&self) -> usize {
        self.in_order.len()
    }
}

struct FieldsVisitor;

impl<'a> Visitor<'a> for FieldsVisitor {
    type Value = Fields<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Fields<'a>, A::Error> {
        let mut fields = Fields::default();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            fields.by_name.insert(name.clone(), value.get());
            fields.in_order.push((name, value.get()));
        }
        Ok(fields)
    }
}

/// `None` if the text is no object.
pub(super) fn fields(text: &str) -> Option<Fields<'_>> {
    let mut parser = text.starts_with('{').then(|| serde_json::Deserializer::from_str(text))?;
    parser.deserialize_map(FieldsVisitor).ok()
}

/// `None` if the text is no array.
pub(super) fn elements(text: &str) -> Option<Vec<&str>> {
    let parsed = text.starts_with('[').then(|| serde_json::from_str::<Vec<&RawValue>>(text))?;
    Some(parsed.ok()?.into_iter().map(RawValue::get).collect())
}

/// The text of one field of an object.
pub(super) fn field_text(name: &str, value: &str) -> String {
    format!("{}:{value}", serde_json::Value::from(name))
}

pub(super) fn object_text(fields: &[String]) -> String {
    format!("{{{}}}", fields.join(","))
}

pub(super) fn array_text(elements: &[String]) -> String {
    format!("[{}]", elements.join(","))
}

/// A text for comparisons. It has its fields and elements sorted, because equal hash maps and hash sets
/// are written in different orders.
pub(super) fn canonical(text: &str) -> String {
    canonical_within(text, MAX_LEVELS)
}

/// A field that no type reads can be nested to any depth, so `levels` limits the recursion.
fn canonical_within(text: &str, levels: usize) -> String {
    let inner = |text| canonical_within(text, levels - 1);
    let sorted = |mut parts: Vec<String>| {
        parts.sort_unstable();
        parts
    };
    if levels == 0 {
        text.to_owned()
    } else if let Some(fields) = fields(text) {
        object_text(&sorted(
            fields.iter().map(|(name, value)| field_text(name, &inner(value))).collect(),
        ))
    } else if let Some(elements) = elements(text) {
        array_text(&sorted(elements.into_iter().map(inner).collect()))
    } else {
        text.to_owned()
    }
}

/// The number of equal strings, numbers and constants that two values have at the same places.
pub(super) fn likeness(one: &str, other: &str) -> usize {
    if let (Some(one), Some(other)) = (fields(one), fields(other)) {
        one.iter().filter_map(|(name, value)| Some(likeness(value, other.get(name)?))).sum()
    } else if let (Some(one), Some(other)) = (elements(one), elements(other)) {
        one.into_iter().zip(other).map(|(one, other)| likeness(one, other)).sum()
    } else {
        let is_same_number = one.parse::<f64>().is_ok_and(|one| other.parse() == Ok(one));
        usize::from(one == other || is_same_number)
    }
}
