//! Tells the masters when a client's last watch of a prefix has ended, so that they free its feeds.
//!
//! A master knows which connections hold a feed, but not how many watches share a connection. So the shard
//! counts its watches of each prefix.
//!
//! # Invariants
//! 1. A release is queued under the lock under which the count falls to zero. So it is sent before the
//!    requests of a later watch. If a retry lets it arrive after them, that watch only gets a reset.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use ramkeep_rpc::{Link, clock};
use ramkeep_wire::data::{FollowRequest, Op};
use ramkeep_wire::limits::MAX_KEY;
use ramkeep_wire::{Micros, ProtocolVersion, TableId, postcards};

use super::shard::Shard;
use super::shards::Shards;
use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::session::ClientSession;

/// Counts as one watch of a prefix until it is dropped.
pub(crate) struct PrefixInterest {
    /// The client's shard for watches.
    shards: Arc<Shards>,
    table: TableId,
    prefix: Bytes,
}

impl PrefixInterest {
    pub(crate) fn new(client: &Shards, table: TableId, prefix: Bytes) -> Result<Self, Error> {
        let shards = client.for_waits()?;
        *shards.all[0].lock_own()?.prefix_watches.entry((table, prefix.clone())).or_default() += 1;
        Ok(Self { shards, table, prefix })
    }

    /// Queues a release for each master of the table, and awaits no answer. If a release is lost, the master
    /// ends the feed after a timeout.
    fn release_feeds(&self, session: &mut ClientSession<Link>, now: Micros) {
        if session.cluster_version() < ProtocolVersion::V20 || self.prefix.len() > MAX_KEY {
            return;
        }
        let tablets = session.tablets_of(self.table).unwrap_or_default();
        let masters =
            BTreeMap::from_iter(tablets.iter().map(|tablet| (tablet.owner, tablet.first)));
        let request =
            postcards::encode(&FollowRequest { prefix: self.prefix.to_vec(), hashes: Vec::new() });
        for hash in masters.into_values() {
            let release = EncodedOperation::at_hash(Op::Follow, self.table, hash, request.clone());
            session.send_detached(now, &release.item());
        }
    }
}

impl Drop for PrefixInterest {
    fn drop(&mut self) {
        let shard = &self.shards.all[0];
        let Ok(mut state) = shard.lock_own() else {
            return;
        };
        let watches = state.prefix_watches.entry((self.table, self.prefix.clone()));
        if let Entry::Occupied(watches) = watches.and_modify(|count| *count -= 1)
            && *watches.get() == 0
        {
            watches.remove();
            let now = clock::now();
            self.release_feeds(&mut state.session, now);
            // This may be the client's last handle, and dropping that stops the driver.
            shard.flush(&mut state, now);
            state.wake_driver();
        }
        Shard::release(state);
    }
}
