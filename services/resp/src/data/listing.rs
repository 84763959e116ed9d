//! Scans of the keys of a database, for `KEYS`, `SCAN` and related commands.

use std::rc::Rc;

use bytes::Bytes;

use super::{CommandResult, Pattern, PatternSteps, StoredValue, client_key};
use crate::limits::WORD_BYTES;

/// A request to scan the keys of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyListing {
    pub db: u8,
    /// The start cursor. 0 is the beginning.
    pub cursor: u64,
    /// The number of matching keys at which the scan ends.
    pub enough: u64,
    /// Whether the scan may end sooner, because its caller continues from the cursor.
    pub is_page: bool,
    /// Whether the keys are only counted.
    pub counts: bool,
    /// The pattern that keys must match.
    pub pattern: Option<Rc<Pattern>>,
    /// The name of the type that keys must have.
    pub kind: Option<Bytes>,
}

/// The result of a [`KeyListing`].
#[derive(Clone, Debug, Default)]
pub struct ListedKeys {
    /// The keys, unless they were only counted.
    pub keys: Vec<Bytes>,
    /// The number of matching keys.
    pub count: u64,
    /// The bytes of `keys`.
    pub bytes: usize,
    /// The next cursor, or 0 at the end.
    pub cursor: u64,
    /// The pattern's step budget.
    pub steps: PatternSteps,
}

impl KeyListing {
    /// Bits of a cursor, few enough for a JavaScript number.
    pub const CURSOR_BITS: u32 = 48;

    /// Adds the key of an object if it matches. Returns the memory that this takes.
    pub(super) fn add(
        &self,
        key: &Bytes,
        object: &StoredValue,
        found: &mut ListedKeys,
    ) -> CommandResult<usize> {
        let is_of_kind = |name: &Bytes| name.eq_ignore_ascii_case(object.kind().name().as_bytes());
        let Some(key) = client_key(key).filter(|_| self.kind.as_ref().is_none_or(is_of_kind))
        else {
            return Ok(0);
        };
        if let Some(pattern) = &self.pattern
            && !pattern.is_match(&key, &mut found.steps)?
        {
            return Ok(0);
        }
        found.count += 1;
        if self.counts {
            return Ok(0);
        }
        found.bytes += key.len() + WORD_BYTES;
        // Copy the key, so that it does not pin its page.
        found.keys.push(Bytes::copy_from_slice(&key));
        Ok(key.len() + 2 * WORD_BYTES)
    }
}
