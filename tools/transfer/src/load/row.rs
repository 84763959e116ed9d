//! One row of a file, as the object that it becomes.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ramkeep_client::{NewObject, NewValue, Version};
use ramkeep_resp::data::{CollectionRoot, KeyType};
use ramkeep_wire::limits::{MAX_KEY, MAX_VALUE};
use ramkeep_wire::redis_keys::HashDeadlines;
use serde_json::Value;

use crate::cluster_clock::ClusterClock;
use crate::object_lines::DEADLINE_FIELD;

/// The fields that `export` and `scan --json` write.
const EXPORTED: [&str; 8] =
    ["key", "key_base64", "value", "value_base64", "version", "ttl_ms", DEADLINE_FIELD, "counter"];

/// The time to live of a row that expires while it waits to be written.
const MIN_TTL: Duration = Duration::from_millis(1);

/// A key and value within their limits, and the line on which they begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) line: u64,
    /// The version, if the row comes from an export.
    pub(super) version: Option<Version>,
    /// Whether the key is only the row's place in its file.
    pub(super) is_positional: bool,
    /// When the object expires, by the cluster's clock.
    pub(super) deadline: Option<SystemTime>,
    /// The same moment by this process's monotonic clock, after [`Self::timed`].
    ends: Option<Instant>,
    counter: Option<i64>,
    /// The time to live of a row without a deadline. It counts from the load.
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
                "the value has {len} bytes, but may have at most {MAX_VALUE}; split the row, or give \
                 --format json if the file is one JSON array"
            )),
            _ => Ok(Self { key, value, line, ..Self::default() }),
        }
    }

    /// A row whose key is the number of its line, or of its place in an array.
    pub(super) fn at_position(position: u64, value: Vec<u8>, line: u64) -> Result<Self, String> {
        Ok(Self { is_positional: true, ..Self::new(position.to_string().into(), value, line)? })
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
        // A Redis hash whose fields all expire stores its end itself, in exports of any release.
        let stored = HashDeadlines::of(&value).map(|hash| hash.end().max(1) as u64);
        let deadline = stored.map(Duration::from_millis).or(milliseconds(json, DEADLINE_FIELD)?);
        Ok(Self {
            version: json["version"].as_u64().map(Version),
            counter,
            // 2^64 milliseconds fit into a `SystemTime`, and into an `Instant`.
            deadline: deadline.map(|since_1970| UNIX_EPOCH + since_1970),
            ttl: milliseconds(json, "ttl_ms")?,
            ..Self::new(bytes(json, "key")?, value, line)?
        })
    }

    /// The same row, as a counter if its value has 8 bytes.
    pub(super) fn into_counter(self) -> Self {
        let counter = self.value[..].try_into().ok().map(i64::from_le_bytes);
        Self { counter, ..self }
    }

    /// The same row, whose deadline passes when `clock` shows it.
    pub(super) fn timed(self, clock: ClusterClock) -> Self {
        let left = |deadline: SystemTime| deadline.duration_since(clock.now()).unwrap_or_default();
        Self { ends: self.deadline.map(|deadline| Instant::now() + left(deadline)), ..self }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.ends.is_some_and(|ends| ends <= Instant::now())
    }

    /// The object to write under the key.
    pub(super) fn object(&self) -> NewObject<'_> {
        let bytes = NewValue::Bytes(&self.value);
        let left = |ends: Instant| ends.saturating_duration_since(Instant::now()).max(MIN_TTL);
        let ttl = self.ends.map(left).or(self.ttl);
        NewObject { value: self.counter.map_or(bytes, NewValue::Counter), ttl }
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

/// The duration under `name`, if there is one.
fn milliseconds(json: &Value, name: &str) -> Result<Option<Duration>, String> {
    match &json[name] {
        Value::Null => Ok(None),
        number => {
            let number =
                number.as_u64().ok_or_else(|| format!("`{name}` must be a whole number"))?;
            Ok(Some(Duration::from_millis(number)))
        }
    }
}

/// The bytes under `name` or `name_base64`.
fn bytes(json: &Value, name: &str) -> Result<Vec<u8>, String> {
    let decoded = || STANDARD.decode(json[format!("{name}_base64")].as_str()?).ok();
    let bytes = json[name].as_str().map(Vec::from).or_else(decoded);
    bytes.ok_or_else(|| format!("an export needs text in `{name}` or base64 in `{name}_base64`"))
}
