//! The bytes of a mirror: an image of the state, and each decided slot after it.
//!
//! ```text
//!  record   0 length:u32   4 tag:32   36 ciphertext        the plaintext is a `MirrorRecord` in postcard
//! ```
//! The state has the key of every log, with which a backup could forge replicas
//! (rule `certify-every-segment`). So servers must neither read a mirror nor change it, while every member of
//! the group must be able to open it, however long it was away. The keys therefore derive from the id of the
//! Paxos group, which is random, never changes, and never leaves the coordinators.
//!
//! The tag is the keyed BLAKE3 hash of the previous tag and the plaintext. It also selects the key
//! stream, as in SIV, so encryption needs no nonce.
//!
//! # Invariants
//! 1. A reader gets a prefix of the records that one leader wrote, whatever was done to the bytes.
//!
//! # Rejected alternatives
//! - **A library's AEAD instead of BLAKE3's keyed modes.** ring needs a random source, which no
//!   core may depend on. RustCrypto's AES-GCM-SIV is generic, so an unoptimised leader would stall
//!   for over half a second per MiB of state.

use paxos::{Entry, GroupId, Slot, Snapshot};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::{Secrets, postcards};
use serde::{Deserialize, Serialize};

/// The tag that precedes the first record.
const NO_TAG: [u8; 32] = [0; 32];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorRecord {
    /// The first record.
    Snapshot(Snapshot),
    /// The next decided slot.
    Decided(Slot, Entry),
}

/// The keys of a cluster's mirrors.
pub(crate) struct MirrorKeys {
    tags: [u8; 32],
    streams: [u8; 32],
}

impl MirrorKeys {
    pub(crate) fn new(group: GroupId, secrets: &Secrets) -> Self {
        let material = postcards::encode(&(group, secrets));
        Self {
            tags: blake3::derive_key("ramkeep mirror tag v1", &material),
            streams: blake3::derive_key("ramkeep mirror key stream v1", &material),
        }
    }

    fn tag(&self, previous: &[u8; 32], plaintext: &[u8]) -> blake3::Hash {
        blake3::Hasher::new_keyed(&self.tags).update(previous).update(plaintext).finalize()
    }

    /// Encrypts or decrypts the bytes of the record with this tag.
    fn cipher(&self, tag: &[u8; 32], bytes: &[u8]) -> Vec<u8> {
        let mut stream = vec![0; bytes.len()];
        blake3::Hasher::new_keyed(&self.streams).update(tag).finalize_xof().fill(&mut stream);
        stream.iter_mut().zip(bytes).for_each(|(key, byte)| *key ^= byte);
        stream
    }

    /// The plaintexts of the records, up to the first that is torn, damaged or forged.
    pub(crate) fn open<'a>(&'a self, bytes: &'a [u8]) -> impl Iterator<Item = Vec<u8>> + 'a {
        let mut reader = Reader(bytes);
        let mut previous = NO_TAG;
        let next = move || {
            let length = reader.u32().ok()?;
            let tag: [u8; 32] = reader.array().ok()?;
            let plaintext = self.cipher(&tag, reader.take(length as usize).ok()?);
            let is_intact = self.tag(&previous, &plaintext) == tag;
            previous = tag;
            is_intact.then_some(plaintext)
        };
        std::iter::from_fn(next).fuse()
    }
}

impl std::fmt::Debug for MirrorKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MirrorKeys(..)")
    }
}

/// A mirror that the leader appends to.
#[derive(Debug)]
pub(crate) struct MirrorWriter {
    keys: MirrorKeys,
    last_tag: [u8; 32],
    bytes: Vec<u8>,
}

impl MirrorWriter {
    pub(crate) fn new(keys: MirrorKeys) -> Self {
        Self { keys, last_tag: NO_TAG, bytes: Vec::new() }
    }

    pub(crate) fn append(&mut self, record: &MirrorRecord) {
        let plaintext = postcards::encode(record);
        let length = u32::try_from(plaintext.len()).expect("an image has at most MAX_IMAGE");
        self.last_tag = *self.keys.tag(&self.last_tag, &plaintext).as_bytes();
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(&self.last_tag);
        self.bytes.append(&mut self.keys.cipher(&self.last_tag, &plaintext));
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &[u8] = b"the key of a log";

    fn keys(group: u8) -> MirrorKeys {
        MirrorKeys::new(GroupId([group; 16]), &Secrets::default())
    }

    /// A mirror of three records, and the length of one.
    fn mirror() -> (Vec<u8>, usize) {
        let mut writer = MirrorWriter::new(keys(1));
        for slot in 1..=3 {
            writer.append(&MirrorRecord::Decided(Slot(slot), Entry::Commands(vec![SECRET.into()])));
        }
        (writer.bytes().to_vec(), writer.bytes().len() / 3)
    }

    #[test]
    fn only_the_group_can_read_a_mirror() {
        let (bytes, _) = mirror();
        assert!(!bytes.windows(SECRET.len()).any(|window| window == SECRET));
        assert_eq!(keys(1).open(&bytes).filter(|plain| plain.ends_with(SECRET)).count(), 3);
        assert_eq!(keys(2).open(&bytes).count(), 0);
    }

    #[test]
    fn a_changed_mirror_yields_only_the_records_before_the_change() {
        let (bytes, record) = mirror();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(keys(1).open(&flipped).count(), at / record, "a flip at {at}");
            assert_eq!(keys(1).open(&bytes[..at]).count(), at / record, "a cut at {at}");
        }
        let without_second = [&bytes[..record], &bytes[2 * record..]].concat();
        assert_eq!(keys(1).open(&without_second).count(), 1);
    }

    #[test]
    fn the_format_is_pinned() {
        assert_eq!(blake3::hash(&mirror().0).to_hex()[..16].to_owned(), "e8247544d6e001f7");
    }
}
