//! Keeps a member's entry in its group's roster for as long as the member holds its key.

use std::time::Duration;

use ramkeep_wire::Micros;
use tokio::sync::{mpsc, oneshot};

use super::host::{KeeperHost, unless};
use crate::Error;
use crate::waiting::{Listing, LockHost, WaitingHost};

/// The interval between a member's checks of the roster.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Where the keeper sends the result of a caller's request.
pub(in crate::shell) type KeeperReply = oneshot::Sender<Result<(), Error>>;

/// A listing, and the member's requests to announce it.
pub(in crate::shell) struct KeptListing {
    pub(in crate::shell) listing: Listing,
    pub(in crate::shell) requests: mpsc::UnboundedReceiver<KeeperReply>,
}

impl KeptListing {
    /// Keeps the entry until `holding` ends, and then removes it.
    pub(super) async fn keep_during(
        mut self,
        host: &KeeperHost,
        holding: impl Future<Output = ()>,
    ) {
        unless(holding, self.keep(host)).await;
        drop(self.requests);
        let withdrawal = async {
            let _turn = host.roster_turn.lock().await;
            self.listing.withdraw(host).await
        };
        // If this fails, watchers miss the key at its deadline.
        unless(host.sleep_until(host.now() + host.operation_timeout()), withdrawal).await;
    }

    /// Never returns.
    async fn keep(&mut self, host: &KeeperHost) {
        let mut next_check = None;
        loop {
            let request =
                unless(host.sleep_until(next_check.unwrap_or(Micros::NEVER)), self.requests.recv());
            match request.await {
                Some(Some(reply)) => {
                    let _turn = host.roster_turn.lock().await;
                    drop(reply.send(self.listing.announce(host).await));
                    next_check.get_or_insert(host.now());
                }
                Some(None) => return std::future::pending().await,
                None => {
                    if let Err(error) = self.listing.check(host).await {
                        tracing::debug!(%error, "the check of a group's roster has failed");
                    }
                    next_check = Some(host.now() + CHECK_INTERVAL);
                }
            }
        }
    }
}
