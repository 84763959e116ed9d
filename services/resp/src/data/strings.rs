//! Strings of any length. A command reads and writes only those pieces of a long one that it needs.

use std::ops::Range;

use bytes::Bytes;
use ramkeep_wire::limits::MAX_VALUE;

use super::format::scaled;
use super::pieces::{STRING_PIECE_BYTES, covering, length};
use super::{Collection, CommandResult, FixedLimit, KeyType, Keyspace, StoredValue};
use crate::limits::MAX_STRING;

/// With `--string-pieces`, a longer string is cut into pieces when it is changed in part, so that
/// further changes are cheap.
const MAX_PATCHED_WHOLE: usize = 2 * STRING_PIECE_BYTES;
/// Redis refuses a longer string too, with an ordinary error.
const MAX_STRING_OF_REDIS: usize = 512 << 20;

/// Refuses the length of a string above the limit.
pub(crate) fn check_string_length(len: usize) -> CommandResult<()> {
    if len > MAX_STRING_OF_REDIS {
        return Err(FixedLimit::String.to_string().into());
    }
    FixedLimit::String.check(len, MAX_STRING)
}

/// `text` with `patch` at `offset`. Zeros fill a gap.
fn patched(text: &[u8], offset: usize, patch: &[u8]) -> Bytes {
    let mut new = vec![0; text.len().max(offset + patch.len())];
    new[..text.len()].copy_from_slice(text);
    new[offset..][..patch.len()].copy_from_slice(patch);
    new.into()
}

impl Keyspace {
    /// Opens a string if it has pieces.
    fn long_string(&mut self, key: &Bytes) -> CommandResult<Option<Collection>> {
        let is_long = self.get(key)?.is_some_and(|object| object.kind() == KeyType::LongString);
        let long = is_long.then(|| Collection::open(self, key, KeyType::LongString)).transpose()?;
        // Release 0.1.2 copies and loads one of up to 900 KiB into its root.
        Ok(long.filter(|long| long.tree.id != 0))
    }

    /// A string with its deadline.
    pub(crate) fn string(&mut self, key: &Bytes) -> CommandResult<(Option<Bytes>, Option<i64>)> {
        let Some(object) = self.get(key)? else {
            return Ok((None, None));
        };
        let text = match object.kind() {
            KeyType::LongString => {
                Collection::open(self, key, KeyType::LongString)?.tree.element(self, None, 0)?.value
            }
            _ => object.contents(KeyType::String)?,
        };
        Ok((Some(text), object.expires))
    }

    /// Reads a string. Returns `None` if the key is absent or has another type.
    pub(crate) fn string_if_any(&mut self, key: &Bytes) -> CommandResult<Option<Bytes>> {
        match self.get(key)? {
            Some(object) if object.kind() == KeyType::LongString => Ok(self.string(key)?.0),
            object => Ok(object.and_then(|object| object.contents(KeyType::String).ok())),
        }
    }

    /// The length of a string, or 0 if the key is absent.
    pub(crate) fn string_len(&mut self, key: &Bytes) -> CommandResult<usize> {
        Ok(match self.long_string(key)? {
            Some(long) => length(&long.tree.string_pieces()?),
            None => self.string(key)?.0.map_or(0, |text| text.len()),
        })
    }

    /// Reads a non-empty byte range of a string, clamped to its length.
    pub(crate) fn substring(&mut self, key: &Bytes, bytes: Range<usize>) -> CommandResult<Bytes> {
        let (skipped, text) = match self.long_string(key)? {
            Some(mut long) => {
                let pieces = long.tree.string_pieces()?;
                let wanted = covering(&pieces, &bytes);
                (length(&pieces[..wanted.start]), long.tree.join(self, &pieces[wanted])?)
            }
            None => (0, self.string(key)?.0.unwrap_or_default()),
        };
        let position = |at: usize| (at - skipped).min(text.len());
        Ok(text.slice(position(bytes.start)..position(bytes.end)))
    }

    /// Sets a string. A long one reads its key, and overwrites the pieces that it finds.
    pub(crate) fn set_string(
        &mut self,
        key: &Bytes,
        text: &Bytes,
        expires: Option<i64>,
    ) -> CommandResult<()> {
        check_string_length(text.len())?;
        if expires.is_some_and(|at| at <= self.now) {
            return self.expire_at_once(key);
        } else if let Some(short) = StoredValue::string(text, expires, self.node_bytes) {
            return self.set(key, Some(short));
        }
        self.set_in_pieces(key, text, expires)
    }

    fn set_in_pieces(
        &mut self,
        key: &Bytes,
        text: &Bytes,
        expires: Option<i64>,
    ) -> CommandResult<()> {
        let mut long =
            self.long_string(key)?.unwrap_or_else(|| Collection::new(key, KeyType::LongString));
        // A whole string spreads over all masters. Only the pieces that change later move to its root.
        long.tree.beside = None;
        let all = 0..long.tree.root.children().count();
        long.tree.replace_pieces(self, all, text)?;
        long.expires = expires;
        long.is_changed = true;
        long.save(self)
    }

    /// Whether a string in pieces becomes one object when a change leaves it `len` bytes long. In a full
    /// cluster it keeps its pieces, because one master may have no memory for all of them.
    pub(crate) fn joins_pieces(&self, len: usize) -> bool {
        self.keeps_strings_whole
            && !self.is_cluster_full
            && len <= scaled(MAX_VALUE, self.node_bytes)
    }

    /// Overwrites or extends a string with at least one byte, and keeps its deadline.
    pub(crate) fn patch_string(
        &mut self,
        key: &Bytes,
        offset: usize,
        patch: &[u8],
    ) -> CommandResult<()> {
        let end = offset.saturating_add(patch.len());
        let len = self.string_len(key)?;
        let grows_by = end.saturating_sub(len);
        check_string_length(end)?;
        self.meter.take(1, grows_by + patch.len())?;
        let is_joined = self.joins_pieces(end.max(len));
        let Some(mut long) = self.long_string(key)?.filter(|_| !is_joined) else {
            let (old, expires) = self.string(key)?;
            let new = patched(&old.unwrap_or_default(), offset, patch);
            // Pieces take more memory than the whole string.
            let stays_whole = self.keeps_strings_whole
                || self.is_cluster_full
                || new.len() <= scaled(MAX_PATCHED_WHOLE, self.node_bytes);
            return if stays_whole {
                self.set_string(key, &new, expires)
            } else {
                self.set_in_pieces(key, &new, expires)
            };
        };
        let pieces = long.tree.string_pieces()?;
        let changed = covering(&pieces, &(offset..end));
        let old = long.tree.join(self, &pieces[changed.clone()])?;
        let new = patched(&old, offset - length(&pieces[..changed.start]), patch);
        long.tree.replace_pieces(self, changed, &new)?;
        long.is_changed = true;
        long.save(self)
    }
}
