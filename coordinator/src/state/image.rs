//! The *image*: the whole state as bytes, which stands in for all commands up to a slot.
//!
//! During an upgrade, old and new builds read each other's images. So the layout of `State` is frozen, and the
//! state of later features follows it in parts:
//!
//! ```text
//! | cluster version | State | part 1 | part 2 | ... |
//! ```
//!
//! Empty parts at the end are left out. A cluster whose newest feature in use is an adoption writes
//! parts 1 to 3, and a build that knows only those three can read its image. From the version, a build can tell
//! that it is too old before it reads on.

use ramkeep_wire::ProtocolVersion;
use ramkeep_wire::postcards::{self, Malformed, encode};
use serde::de::DeserializeOwned;

use super::State;

impl State {
    /// Encodes the state as an image.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        planted::hook!(SNAPSHOT_WITHOUT_VERSION => return encode(self));
        if let Some(bytes) = self.to_unversioned_image() {
            return bytes;
        }
        let parts = self.later_parts();
        let empty = Self::default().later_parts();
        let last_used = parts.iter().zip(&empty).rposition(|(part, empty)| part != empty);
        let mut bytes = encode(&(self.version, self));
        bytes.extend(parts[..last_used.map_or(0, |last| last + 1)].concat());
        bytes
    }

    /// A new part goes at the end, here and in [`Self::from_bytes`].
    fn later_parts(&self) -> [Vec<u8>; 14] {
        [
            encode(&(&self.domains, &self.moves, &self.indexes)),
            encode(&self.tables.successors),
            encode(&self.adoptions),
            encode(&(&self.degraded, self.moves.doubts.search)),
            encode(&(&self.together, &self.recoveries.partly_recovered)),
            encode(&self.lineage),
            encode(&self.diverged),
            encode(&self.standing),
            encode(&self.placements),
            encode(&self.sizes),
            encode(&self.unsynced_logs),
            encode(&self.predecessors),
            encode(&(&self.tables.drops, &self.tables.spares)),
            encode(&(&self.losses.records, &self.directories)),
        ]
    }

    /// Reads an image as a build that speaks nothing after `newest`.
    ///
    /// # Errors
    /// If a newer build wrote it.
    pub fn from_bytes(bytes: &[u8], newest: ProtocolVersion) -> Result<Self, Malformed> {
        if let Some(read) = Self::from_unversioned_image(bytes) {
            return read;
        }
        let (version, rest) = postcards::decode_front(bytes)?;
        if version > newest {
            return Err(Malformed(format!("it is of cluster version {version}")));
        }
        let (mut state, mut rest) = postcards::decode_front::<Self>(rest)?;
        state.version = version;
        (state.domains, state.moves, state.indexes) = take_part(&mut rest)?;
        state.tables.successors = take_part(&mut rest)?;
        state.adoptions = take_part(&mut rest)?;
        (state.degraded, state.moves.doubts.search) = take_part(&mut rest)?;
        (state.together, state.recoveries.partly_recovered) = take_part(&mut rest)?;
        state.lineage = take_part(&mut rest)?;
        state.diverged = take_part(&mut rest)?;
        state.standing = take_part(&mut rest)?;
        state.placements = take_part(&mut rest)?;
        state.sizes = take_part(&mut rest)?;
        state.unsynced_logs = take_part(&mut rest)?;
        state.predecessors = take_part(&mut rest)?;
        (state.tables.drops, state.tables.spares) = take_part(&mut rest)?;
        (state.losses.records, state.directories) = take_part(&mut rest)?;
        // Bytes that are left over are a part that this build does not know.
        postcards::decode::<()>(rest)?;
        Ok(state)
    }
}

/// Decodes the next part, which is empty if the image has ended.
fn take_part<T: Default + DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, Malformed> {
    if bytes.is_empty() {
        return Ok(T::default());
    }
    let (part, rest) = postcards::decode_front(bytes)?;
    *bytes = rest;
    Ok(part)
}
