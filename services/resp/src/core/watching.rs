//! What `WATCH` remembers of a key.
//!
//! Any write of a key fails the `EXEC`, with one exception, as in Redis: commands that change only the consumer
//! groups of a stream, such as `XREADGROUP` and `XACK`. Those write the stream's key too, so its stamp cannot
//! tell. For a stream, `WATCH` therefore also remembers a digest of the entries.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use ramkeep_client::internal::Stamp;
use ramkeep_wire::TableId;
use ramkeep_wire::access::Rights;

use super::{CommandFault, FrontHost, JobAttempt};
use crate::data::{CommandResult, DbKey, KeyType, Keyspace, OpenStream, Stop, client_key};

/// The state of a key at the time of `WATCH`.
#[derive(Clone, Debug)]
pub struct WatchedState {
    pub(super) stamp: Stamp,
    stream: Option<StreamDigests>,
}

#[derive(Clone, Copy, Debug)]
struct StreamDigests {
    table: TableId,
    root: u64,
    entries: u64,
}

/// The digests of a stream's root and of its entries. A stream with a time to live has none, because
/// each read gives a slightly different deadline, so a change of the deadline would not show.
fn digests(keyspace: &mut Keyspace, db_key: &DbKey) -> CommandResult<Option<[u64; 2]>> {
    let Some(key) = client_key(&db_key.1) else { return Ok(None) };
    keyspace.within(db_key.0, |keyspace| {
        let Some(object) = keyspace.get(&key)?.filter(|object| object.expires.is_none()) else {
            return Ok(None);
        };
        let Some(mut stream) = OpenStream::open(keyspace, &key)? else { return Ok(None) };
        let root = FixedState::default().hash_one(&object.value);
        Ok(stream.digest_of_entries(keyspace)?.map(|entries| [root, entries]))
    })
}

impl<H: FrontHost> JobAttempt<'_, H> {
    /// The state of a key that was fetched.
    pub(super) async fn watched_state(
        &mut self,
        db_key: &DbKey,
    ) -> Result<WatchedState, CommandFault> {
        Ok(WatchedState {
            stamp: self.stamp(db_key).await?,
            stream: self.stream_digests(db_key).await?,
        })
    }

    /// Whether a fetched key is the watched stream with the same entries, and other consumer groups.
    pub(super) async fn has_changed_only_groups(
        &mut self,
        db_key: &DbKey,
        watched: &WatchedState,
    ) -> Result<bool, CommandFault> {
        let Some(old) = watched.stream else { return Ok(false) };
        let Some(new) = Box::pin(self.stream_digests(db_key)).await? else { return Ok(false) };
        // If the root is the same, no group has changed. A new stamp then comes from commands such as
        // `EXPIRE` and `PERSIST`, which count.
        Ok(new.table == old.table && new.entries == old.entries && new.root != old.root)
    }

    async fn stream_digests(
        &mut self,
        db_key: &DbKey,
    ) -> Result<Option<StreamDigests>, CommandFault> {
        if self.keyspace.fetched(db_key).is_none_or(|object| object.kind() != KeyType::Stream) {
            return Ok(None);
        }
        let table = self.table(self.user, db_key.0, Rights::READ).await?.id;
        loop {
            let found = self.keyspace.atomically(None, |keyspace| digests(keyspace, db_key));
            self.keyspace.meter.check()?;
            match found {
                Ok(Some([root, entries])) => {
                    return Ok(Some(StreamDigests { table, root, entries }));
                }
                Err(Stop::Missing) => self.fetch().await?,
                // The key has changed its type, or a part has changed during the read. Without digests, the
                // stamp alone decides.
                Ok(None) | Err(_) => return Ok(None),
            }
        }
    }
}
