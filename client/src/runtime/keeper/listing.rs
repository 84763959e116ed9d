//! Keeps a member's entry in its group's roster for as long as the member holds its key.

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

/// A member checks the roster once in its time to live, within these bounds.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAX_CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Where the keeper sends the result of a caller's request.
pub(crate) type KeeperReply = oneshot::Sender<Result<(), Error>>;

/// Merges the changes that the members of one client make to one roster. A thousand rivals for its key
/// would take seconds, and fill the connections that renewals need.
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
                // On a task of its own, the others' changes go on if this member ends.
                tokio::task::spawn_local(self.clone().apply_pending(host.clone()));
            }
        }
        replied.await.unwrap_or(Err(MAYBE_APPLIED))
    }

    async fn apply_pending(self: Arc<Self>, host: KeeperHost) {
        // The changes are taken only after the wait, so all that arrive during one edit share the
        // next.
        let _turn = self.turn.lock().await;
        let (change, replies) = std::mem::take(&mut *self.pending.lock());
        let applied = change.apply(&host, &self.keys).await;
        for reply in replies {
            drop(reply.send(applied.clone()));
        }
    }
}

/// A listing, and the member's requests to announce it.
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
        // If this fails, watchers miss the key at its deadline.
        let withdrawal = editor.edit(host, self.listing.withdrawal());
        unless(host.sleep_until(host.now() + host.operation_timeout()), withdrawal).await;
    }

    /// Never returns.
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
