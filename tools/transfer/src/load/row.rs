//! One row of a file, as the object that it becomes.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ramkeep_client::{NewObject, NewValue, Version};
use ramkeep_resp::data::{CollectionRoot, KeyType};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use ramkeep_wire::redis_keys::HashDeadlines;
use serde_json::Value;

/// The fields that `export` and `scan --json` write.
const EXPORTED: [&str; 7] =
    ["key", "key_base64", "value", "value_base64", "version", "ttl_ms", "counter"];

/// A key and value within their limits, and the line on which they begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) line: u64,
    /// The version, if the row comes from an export.
    pub(super) version: Option<Version>,
    counter: Option<i64>,
    ttl: Option<Duration>,
}

impl Row {
    /// Fails if the row cannot be stored.
    pub(super) fn new(key: Vec<u8>, value: Vec<u8>, line: u64) -> Result<Self, String> {
        match (key.len(), value.len()) {
            (len, _) if !(1..=MAX_KEY).contains(&len) => Err(format!(
                "the key has {len} bytes, but needs 1 to {MAX_KEY}; choose another with --key, or \
                 remove a row that has units or notes"
            )),
            (_, len) if len > MAX_VALUE => Err(format!(
                "the value has {len} bytes, but may have at most {MAX_VALUE}; split the row"
            )),
            _ => Ok(Self { key, value, line, version: None, counter: None, ttl: None }),
        }
    }

    /// The object that a line of an export describes.
    pub(super) fn exported(json: &Value, line: u64) -> Result<Self, String> {
        if !is_exported(json) {
            let what = "the file begins as an export, but this line has other fields";
            return Err(format!("{what}; --key :line stores each line as it is"));
        }
        let counter = match (&json["counter"], &json["value"]) {
            (Value::Null | Value::Bool(false), _) => None,
            (Value::Bool(true), value) => {
                let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
                Some(number.ok_or("the `value` of a counter must be an integer of 64 bits")?)
            }
            _ => return Err("`counter` must be true or false".to_owned()),
        };
        let value = match counter {
            Some(number) => number.to_le_bytes().to_vec(),
            None => bytes(json, "value")?,
        };
        let ttl = match &json["ttl_ms"] {
            Value::Null => None,
            ms => Some(ms.as_u64().ok_or("`ttl_ms` must be a whole number")?),
        };
        Ok(Self {
            version: json["version"].as_u64().map(Version),
            counter,
            ttl: ttl.map(Duration::from_millis),
            ..Self::new(bytes(json, "key")?, value, line)?
        })
    }

    /// The same row, as a counter if its value has 8 bytes.
    pub(super) fn into_counter(self) -> Self {
        let counter = self.value[..].try_into().ok().map(i64::from_le_bytes);
        Self { counter, ..self }
    }

    /// The object to write under the key.
    pub(super) fn object(&self) -> NewObject<'_> {
        let bytes = NewValue::Bytes(&self.value);
        NewObject { value: self.counter.map_or(bytes, NewValue::Counter), ttl: self.ttl }
    }

    /// When the object ends, if it is a Redis hash that stores its own deadlines.
    pub(super) fn stored_deadline(&self) -> Option<SystemTime> {
        let end = HashDeadlines::of(&self.value)?.end().max(1);
        Some(UNIX_EPOCH + Duration::from_millis(end as u64))
    }

    /// Parses the value as the root of a collection with parts, or of a string that may need none.
    pub(super) fn large_collection(&self) -> Option<CollectionRoot> {
        let is_collection = KeyType::of(&self.value) != KeyType::String;
        let value = is_collection.then(|| Bytes::copy_from_slice(&self.value))?;
        CollectionRoot::read(&value)
            .filter(|root| root.id() != 0 || root.kind == KeyType::LongString)
    }

    /// Bytes of key and value.
    pub(super) fn size(&self) -> usize {
        self.key.len() + self.value.len()
    }
}

/// Whether `json` has a key, a value and a version, and only fields that `export` writes.
pub(super) fn is_exported(json: &Value) -> bool {
    json.as_object().is_some_and(|fields| {
        let has = |start| fields.keys().filter(|name| name.starts_with(start)).count() == 1;
        let is_known = |name: &String| EXPORTED.contains(&name.as_str());
        has("key") && has("value") && json["version"].is_u64() && fields.keys().all(is_known)
    })
}

/// The bytes under `name` or `name_base64`.
fn bytes(json: &Value, name: &str) -> Result<Vec<u8>, String> {
    let decoded = || STANDARD.decode(json[format!("{name}_base64")].as_str()?).ok();
    let bytes = json[name].as_str().map(Vec::from).or_else(decoded);
    bytes.ok_or_else(|| format!("an export needs text in `{name}` or base64 in `{name}_base64`"))
}
