//! Keeps a member listed in its group. Each member holds a lock on a key of its own. One more key, the
//! *roster*, lists the members, so that watchers know which keys to read. The keeper adds the member's entry,
//! checks it regularly, and removes it when the lock ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use ramkeep_wire::{Micros, TableId};
use tokio::sync::{mpsc, oneshot};

use super::host::{KeeperHost, unless};
use crate::Error;
use crate::session::MAYBE_APPLIED;
use crate::waiting::{GroupKeys, Listing, LockHost, RosterChange, WaitingHost};

/// A member checks the roster once per time to live, but the interval stays within these bounds.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Where the keeper sends the result of a caller's request.
pub(crate) type KeeperReply = oneshot::Sender<Result<(), Error>>;

/// Merges the changes that the members of one client make to one roster. If a thousand members each ran a
/// transaction on the roster's key, their conflicts would take seconds, and would fill the connections that
/// renewals need.
struct RosterEditor {
    keys: GroupKeys,
    pending: Mutex<(RosterChange, Vec<KeeperReply>)>,
    turn: tokio::sync::Mutex<()>,
}

/// The editors of the groups in which a client has members.
#[derive(Default)]
pub(super) struct RosterEditors(Mutex<BTreeMap<(TableId, Bytes), Weak<RosterEditor>>>);

impl RosterEditors {
    fn of(&self, table: TableId, keys: &GroupKeys) -> Arc<RosterEditor> {
        let mut all = self.0.lock();
        let name = (table, keys.0.clone());
        all.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let new = Arc::new(RosterEditor {
                keys: keys.clone(),
                pending: Mutex::default(),
                turn: tokio::sync::Mutex::default(),
            });
            all.retain(|_, editor| editor.strong_count() > 0);
            all.insert(name, Arc::downgrade(&new));
            new
        })
    }
}

impl RosterEditor {
    async fn edit(self: &Arc<Self>, host: &KeeperHost, change: RosterChange) -> Result<(), Error> {
        let (reply, replied) = oneshot::channel();
        {
            let (merged, replies) = &mut *self.pending.lock();
            merged.merge(change);
            replies.push(reply);
            if replies.len() == 1 {
                // Use a separate task, so that the other members' changes are applied even if this member's
                // task ends.
                tokio::task::spawn_local(self.clone().apply_pending(host.clone()));
            }
        }
        replied.await.unwrap_or(Err(MAYBE_APPLIED))
    }

    async fn apply_pending(self: Arc<Self>, host: KeeperHost) {
        // Take the changes only after the previous edit has ended, so that all changes that arrived meanwhile
        // share one edit.
        let _turn = self.turn.lock().await;
        let (change, replies) = std::mem::take(&mut *self.pending.lock());
        let applied = change.apply(&host, &self.keys).await;
        for reply in replies {
            drop(reply.send(applied.clone()));
        }
    }
}

/// A member's entry in the roster, and the member's requests to *announce* it. An announcement adds the entry
/// or raises its revision, which makes watchers read the member's key.
pub(crate) struct KeptListing {
    pub(crate) listing: Listing,
    pub(crate) requests: mpsc::UnboundedReceiver<KeeperReply>,
    pub(crate) ttl: Duration,
}

impl KeptListing {
    /// Keeps the entry until `holding` ends, and then removes it.
    pub(super) async fn keep_during(
        mut self,
        host: &KeeperHost,
        holding: impl Future<Output = ()>,
    ) {
        let editor = host.rosters.of(host.table(), &self.listing.keys);
        unless(holding, self.keep(host, &editor)).await;
        drop(self.requests);
        // If this fails, watchers still find the member's key gone when they read it at its expiry time.
        let withdrawal = editor.edit(host, self.listing.withdrawal());
        unless(host.sleep_until(host.now() + host.operation_timeout()), withdrawal).await;
    }

    /// Handles the member's announcements, and checks the roster regularly. Never returns.
    async fn keep(&mut self, host: &KeeperHost, editor: &Arc<RosterEditor>) {
        let mut next_check = None;
        loop {
            let request =
                unless(host.sleep_until(next_check.unwrap_or(Micros::NEVER)), self.requests.recv());
            match request.await {
                Some(Some(reply)) => {
                    drop(reply.send(editor.edit(host, self.listing.announcement()).await));
                    next_check.get_or_insert(host.now());
                }
                Some(None) => return std::future::pending().await,
                None => {
                    let check = async { editor.edit(host, self.listing.check(host).await?).await };
                    if let Err(error) = check.await {
                        tracing::debug!(%error, "the check of a group's roster has failed");
                    }
                    next_check =
                        Some(host.now() + self.ttl.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL));
                }
            }
        }
    }
}
