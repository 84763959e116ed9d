//! The settings of `cjson`, which `json.lua` checks and keeps.

use mlua::{FromLua, Result, Value};

use super::values::DIGITS;

/// The nesting depth that `cjson` allows by default.
const DEFAULT_NESTING: usize = 1_000;

/// What the encoder does with a NaN or an infinity.
#[derive(Clone, Copy)]
pub(super) enum InvalidNumbers {
    Refused,
    AsText,
    AsNull,
}

pub(super) struct JsonSettings {
    pub(super) decodes_invalid: bool,
    pub(super) decode_depth: usize,
    pub(super) encodes_invalid: InvalidNumbers,
    pub(super) encode_depth: usize,
    pub(super) digits: usize,
    /// Whether a sparse array becomes an object instead of an error.
    pub(super) converts_sparse: bool,
    sparse_ratio: usize,
    sparse_safe: usize,
}

fn setting<T: FromLua>(chosen: Option<&Value>, name: &str, default: T) -> Result<T> {
    match chosen.and_then(Value::as_table) {
        Some(table) => Ok(table.raw_get::<Option<T>>(name)?.unwrap_or(default)),
        None => Ok(default),
    }
}

impl JsonSettings {
    /// Reads the table of the settings that a script has chosen, if there is one.
    pub(super) fn read(chosen: Option<&Value>) -> Result<Self> {
        Ok(Self {
            decodes_invalid: setting(chosen, "decodes_invalid", true)?,
            decode_depth: setting(chosen, "decode_depth", DEFAULT_NESTING)?,
            encodes_invalid: match setting(chosen, "encodes_invalid", Value::Nil)? {
                Value::Boolean(true) => InvalidNumbers::AsText,
                Value::String(_) => InvalidNumbers::AsNull,
                _ => InvalidNumbers::Refused,
            },
            encode_depth: setting(chosen, "encode_depth", DEFAULT_NESTING)?,
            digits: setting(chosen, "digits", DIGITS)?,
            converts_sparse: setting(chosen, "converts_sparse", false)?,
            sparse_ratio: setting(chosen, "sparse_ratio", 2)?,
            sparse_safe: setting(chosen, "sparse_safe", 10)?,
        })
    }

    /// Whether an array of this length has too many holes if it has `count` items.
    pub(super) fn is_sparse(&self, len: usize, count: usize) -> bool {
        self.sparse_ratio > 0 && len > (self.sparse_ratio * count).max(self.sparse_safe)
    }
}
