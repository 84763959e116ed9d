//! Reads the files of segments.
//!
//! # Invariants
//! 1. No byte of a file is used before the whole file matches the hash in its manifest.

use bytes::Bytes;

use super::manifest::SavedSegment;
use super::{Error, Location, blocking, yielding_pieces};

pub(super) async fn read_segment(
    location: &Location,
    segment: &SavedSegment,
) -> Result<Bytes, Error> {
    let bytes = location.get(&segment.file, segment.bytes).await?;
    let length = bytes.as_ref().map(|bytes| bytes.len() as u64);
    compare_length(location, segment, length)?;
    let (hash, bytes) = hashed(bytes.unwrap_or_default()).await;
    if hash != segment.blake3.0 {
        let file = location.show(&segment.file);
        return Err(Error::damaged(file, "does not match its hash"));
    }
    Ok(bytes)
}

/// Checks that the file is there with its length, without reading it.
pub(super) async fn check_length(location: &Location, segment: &SavedSegment) -> Result<(), Error> {
    compare_length(location, segment, location.length(&segment.file).await?)
}

pub(super) async fn hashed(bytes: Bytes) -> (blake3::Hash, Bytes) {
    blocking(move || {
        let mut hasher = blake3::Hasher::new();
        for piece in yielding_pieces(&bytes) {
            hasher.update(piece);
        }
        (hasher.finalize(), bytes)
    })
    .await
}

fn compare_length(
    location: &Location,
    segment: &SavedSegment,
    found: Option<u64>,
) -> Result<(), Error> {
    let what = match found {
        Some(length) if length == segment.bytes => return Ok(()),
        Some(length) => format!("has {length} bytes instead of {}", segment.bytes),
        None => "is missing".to_owned(),
    };
    Err(Error::damaged(location.show(&segment.file), what))
}
