//! How Redis keys and values are kept in objects.

mod batch;
mod channel_log;
mod collection;
mod directory;
mod field_deadlines;
mod fill;
mod fixed_limits;
mod format;
mod gathering;
mod glob;
mod invariants;
mod key_clocks;
mod keyspace;
mod listing;
mod long_keys;
mod memory;
mod merging;
mod meter;
mod node;
mod part_cache;
mod pieces;
mod placement;
mod root;
mod salvage;
mod stream;
mod stream_groups;
mod strings;
mod tree;

pub(crate) use batch::run_on_open_collection;
pub use channel_log::{CHANNELS, LOG_HEAD, LogEnd, PublishedMessage, TopicKind};
pub use collection::{Collection, Registration};
pub use directory::{DirectoryBucket, TopicCount};
pub use fixed_limits::FixedLimit;
pub(crate) use format::{BY_SCORE, SCORE_END};
pub use format::{
    KeyType, NODE_BYTES, StoredValue, client_key, has_stamp, object_key, part_key, part_of,
    registered_id, write_number,
};
pub use gathering::{FreeNumbers, GatheredParts};
pub use glob::{Pattern, PatternSteps};
pub use invariants::{TreeFault, check_invariants};
pub(crate) use key_clocks::KeyClock;
pub(crate) use keyspace::OBJECT_HEADER;
pub use keyspace::{
    DatabaseGrowth, DbKey, KeyEvent, KeyLookups, Keyspace, Needs, ObjectChange, REGISTRY,
    SavepointOf,
};
pub use listing::{KeyListing, ListedKeys};
pub use memory::{Charge, Exceeded, ReadWindow, WorkMemory};
pub use meter::Meter;
pub use node::Entry;
pub(crate) use part_cache::PartCache;
pub use placement::PartPlacement;
pub use root::{BuiltCollection, CollectionContents, CollectionRoot};
pub use salvage::{CollectionDamage, salvage};
pub(crate) use stream::{OpenStream, StreamEntry, StreamId};
pub(crate) use stream_groups::{ConsumerGroup, PendingEntry};
pub(crate) use strings::check_string_length;
pub use tree::next_free_list;

use crate::protocol::Reply;

/// Why a command has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The keyspace lacks objects. The command runs again when it has them.
    Missing,
    /// The text of an error reply.
    Error(String),
    /// A limit that Redis lacks. It fails the whole script or `MULTI`.
    Limit(FixedLimit),
}

/// The result of a command, or of one of its steps.
pub type CommandResult<T = Reply> = Result<T, Stop>;

/// Converts a message to an `ERR` reply.
impl From<&str> for Stop {
    fn from(cause: &str) -> Self {
        Self::Error(format!("ERR {cause}"))
    }
}

impl From<String> for Stop {
    fn from(cause: String) -> Self {
        cause.as_str().into()
    }
}

/// Runs `step` for all items, also after one has missed objects. So one round trip fetches what all of
/// them need. A step must change nothing.
///
/// # Errors
/// The error of the first step that fails.
pub fn each<I, T>(
    items: impl IntoIterator<Item = I>,
    mut step: impl FnMut(I) -> CommandResult<T>,
) -> CommandResult<Vec<T>> {
    let mut all = Ok(Vec::new());
    for item in items {
        match (step(item), &mut all) {
            (Ok(result), Ok(results)) => results.push(result),
            (Ok(_), Err(_)) => {}
            (Err(Stop::Missing), _) => all = Err(Stop::Missing),
            // An earlier miss wins, because that step may fail first when it has its objects.
            (Err(error), _) => return all.and(Err(error)),
        }
    }
    all
}
