//! Reads the configuration file, in any encoding that common editors use.
//!
//! # Invariants
//! 1. Every key is the name of a flag, so that a typo is noticed.
//! 2. Bytes of an unknown encoding are accepted only in comments, so that no value is misread.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use ramkeep_command_runtime::Failure;
use ramkeep_rpc::text::decode;
use toml::{Table, Value};

/// The file's values by dotted name: `port`, `up.port`, `table.create.deadline`.
#[derive(Default)]
pub(super) struct ConfigFile {
    path: PathBuf,
    values: BTreeMap<String, Vec<String>>,
}

impl ConfigFile {
    /// Reads the file, which may have only the keys in `known`.
    pub(super) fn read(path: &Path, known: &BTreeSet<String>) -> Result<Self, Failure> {
        let shown = path.display();
        let bytes = std::fs::read(path)
            .map_err(|error| Failure::usage(format_args!("cannot read {shown}: {error}")))?;
        let text = decode(&bytes);
        let table = text.parse().map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.unwrap_or_default().matches('\n').count() + 1;
            let what = error.message();
            let hint = hint(text.lines().nth(line - 1));
            Failure::usage(format_args!("{shown} is not TOML: line {line}: {what}{hint}"))
        })?;
        let mut file = Self { path: path.to_owned(), values: BTreeMap::new() };
        file.take(&table, "", known).map_err(Failure::usage)?;
        Ok(file)
    }

    /// Returns the values of a key, and a description of their origin.
    pub(super) fn get(&self, key: &str) -> Option<(&[String], String)> {
        let values = self.values.get(key)?;
        Some((values, format!("{} ({key})", self.path.display())))
    }

    /// Whether the file has a table with keys that begin with `prefix`.
    pub(super) fn has_table(&self, prefix: &str) -> bool {
        self.values.keys().any(|key| key.starts_with(prefix))
    }

    fn take(
        &mut self,
        table: &Table,
        prefix: &str,
        known: &BTreeSet<String>,
    ) -> Result<(), String> {
        for (name, value) in table {
            let key = format!("{prefix}{name}");
            if let Value::Table(inner) = value {
                self.take(inner, &format!("{key}."), known)?;
                continue;
            }
            let path = self.path.display();
            if !known.contains(&key) {
                return Err(format!(
                    "{path} sets `{key}`, which is not a known flag there; see `ramkeep help`"
                ));
            }
            let texts = texts(value).ok_or_else(|| {
                format!("`{key}` in {path} must be text, a number, true or false")
            })?;
            if texts.concat().contains(char::REPLACEMENT_CHARACTER) {
                return Err(format!("`{key}` in {path} is not UTF-8; save the file as UTF-8"));
            }
            if self.values.insert(key.clone(), texts).is_some() {
                return Err(format!("{path} sets `{key}` twice"));
            }
        }
        Ok(())
    }
}

/// A hint about characters that are hard to see in a line of invalid TOML.
fn hint(line: Option<&str>) -> &'static str {
    let line = line.unwrap_or_default();
    if line.contains(['\0', char::REPLACEMENT_CHARACTER]) {
        "; save the file as UTF-8"
    } else if line.contains(['“', '”', '„', '‘', '’']) {
        "; the line has curly quotes, write straight ones"
    } else if line.contains(['\u{a0}', '\u{202f}', '\u{200b}', '\u{feff}', '\u{1a}']) {
        "; the line has an invisible character, type it again"
    } else {
        ""
    }
}

fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Integer(number) => Some(vec![number.to_string()]),
        Value::Float(number) => Some(vec![number.to_string()]),
        Value::Boolean(flag) => Some(vec![flag.to_string()]),
        Value::Array(values) => {
            let nested: Option<Vec<_>> = values.iter().map(texts).collect();
            nested.map(|texts| texts.into_iter().flatten().collect())
        }
        Value::Datetime(_) | Value::Table(_) => None,
    }
}
