//! Snapshots in a directory or an S3 bucket: their files, and the commands that use them
//! (`docs/snapshots.md`).

mod catalog;
mod contents;
mod draft;
mod error;
mod layout;
mod location;
mod manifest;
mod prune;
mod segments;
mod staging;
mod taking;
mod verify;

pub use catalog::{Catalog, Summary, Unfinished, choose};
pub use contents::{Batch, Contents, SavedObject, Usage};
pub use draft::{Draft, ShareCheck};
pub use error::Error;
pub use layout::{Label, RunId, RunKind, parse_name};
pub use location::Location;
pub use manifest::{Grant, Hex, Manifest, SavedIndex, SavedLog, SavedTable};
pub use prune::{Pruned, Selection, prune};
pub use staging::{StagingName, is_staging};
pub use taking::{Taken, TakingEvent, take};
pub use verify::{Finding, Verified, verify};

/// The newest format of a manifest. It also covers the entries in the segments.
const FORMAT: u64 = 1;
/// Maximum number of files that are read or removed concurrently.
const MAX_CONCURRENT_FILES: usize = 4;
/// The bytes that take about 100 microseconds to hash or to write.
const PIECE_BYTES: usize = 128 << 10;

/// A callback that receives the completed bytes and the total.
pub type Progress<'a> = &'a dyn Fn(u64, u64);

/// Runs work on a thread that may block, so that connections are served meanwhile.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// Splits `bytes`, and yields the core before each piece. A server on this machine would otherwise wait
/// for the scheduler's whole time slice, which lasts milliseconds.
fn yielding_pieces(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.chunks(PIECE_BYTES).inspect(|_| std::thread::yield_now())
}
