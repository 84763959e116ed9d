//! The keeper's task for one lock: acquires, renews and releases it.
//!
//! A [`Tenure`] is the result of acquiring or renewing the lock: the key's version, the time of the next
//! renewal, and the time at which the holder must stop without one. The task publishes each tenure to the
//! caller's guard.
//!
//! # Invariants
//! 1. A caller that gives up cancels only the waiting, and no write to the lock's key. The write continues
//!    after the caller has got a timeout. If the write then acquires or renews the lock, the task releases
//!    the lock.
//! 2. A lock in the state [`LockState::Over`] is never held again.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join;
use ramkeep_rpc::clock;
use ramkeep_wire::Version;
use tokio::sync::{mpsc, watch};

use super::commit_gate::CommitGate;
use super::commit_queue::CommitQueue;
use super::host::{KeeperHost, unless};
use super::listing::{KeeperReply, KeptListing};
use super::turns::Turn;
use crate::error::Error;
use crate::transaction::RenewedVersion;
use crate::waiting::{Contender, LockHost, LockQueue, Tenure, WaitingHost};

/// Backoff of a waiter after an operation has failed in an outage.
const OUTAGE_BACKOFF: Duration = Duration::from_millis(200);
/// The pause after a master has refused a new value. Each try abandons the pending wait on the lock's key,
/// which keeps its slot for seconds. Without the pause, fast retries could use up the slots.
const REFUSAL_BACKOFF: Duration = Duration::from_millis(50);

/// The state of a lock. Its channel closes when the keeper has cleaned up.
#[derive(Clone, Debug)]
pub(crate) enum LockState {
    Wanted,
    Held(Tenure),
    Over {
        /// `None` if the lock was never taken.
        token: Option<Version>,
        /// `Ok(true)` if the lock was held until its release.
        end: Result<bool, Error>,
    },
}

impl LockState {
    /// The tenure, if the lock is held at this moment.
    pub(crate) fn tenure(&self) -> Option<Tenure> {
        match self {
            Self::Held(tenure) if clock::now() < tenure.ends => Some(*tenure),
            _ => None,
        }
    }
}

/// A call of `LockGuard::set_value`, on its way to the keeper.
pub(super) struct ValueChange {
    pub(super) value: Vec<u8>,
    pub(super) reply: KeeperReply,
    pub(super) turn: Turn,
}

/// The values that wait for their turn, oldest first.
struct ValueQueue {
    /// The oldest value. It is stored here so that it is not lost when a renewal cancels [`Self::next`].
    first: Option<Box<ValueChange>>,
    arrivals: mpsc::UnboundedReceiver<Box<ValueChange>>,
}

impl ValueQueue {
    /// Waits for a value whose turn has come, or whose caller has given up. It is cancel safe.
    async fn next(&mut self) -> Option<Box<ValueChange>> {
        if self.first.is_none() {
            self.first = self.arrivals.recv().await;
        }
        let first = self.first.as_mut()?;
        unless(first.reply.closed(), first.turn.wait_until_due()).await;
        self.first.take()
    }

    async fn refuse_all(mut self) {
        self.arrivals.close();
        while let Some(unsent) = match self.first.take() {
            None => self.arrivals.recv().await,
            first => first,
        } {
            drop(unsent.reply.send(Err(Error::LockLost)));
        }
    }
}

/// The work of a lock's task besides renewals: the queue of waiters, commits, new values, and a group's
/// roster.
pub(super) struct LockDuties {
    pub(super) queue: LockQueue,
    pub(super) commits: CommitQueue,
    pub(super) changes: mpsc::UnboundedReceiver<Box<ValueChange>>,
    /// Set if the lock is the membership of a group.
    pub(super) listing: Option<KeptListing>,
}

/// The keeper's end of a lock.
pub(super) struct LockRequest {
    pub(super) host: KeeperHost,
    pub(super) contender: Contender,
    pub(super) waits: bool,
    pub(super) state: watch::Sender<LockState>,
    /// Closes when the caller no longer wants the lock.
    pub(super) interest: watch::Sender<()>,
    pub(super) gate: Arc<CommitGate>,
    pub(super) version: RenewedVersion,
}

impl LockRequest {
    pub(super) async fn run(self, duties: LockDuties) {
        let LockDuties { mut queue, commits, changes, listing } = duties;
        let mut values = ValueQueue { first: None, arrivals: changes };
        let taken = self.acquire(&mut queue).await;
        let holding = pin!(async {
            self.finish(match taken {
                Ok(Some(tenure)) => self.hold(tenure, &mut values).await,
                failed => failed.map(|_| false),
            });
            values.refuse_all().await;
        });
        match listing {
            Some(listing) => Box::pin(listing.keep_during(&self.host, holding)).await,
            None => drop(join(commits.serve_during(holding), queue.leave(&self.host)).await),
        }
    }

    /// Reports to the caller how the lock has ended. Only the first report counts.
    fn finish(&self, end: Result<bool, Error>) {
        let before = self.state.borrow().clone();
        if let (LockState::Held(tenure), Ok(false)) = (before, &end) {
            let why = match clock::now() < tenure.ends {
                true => "its key was changed or removed, or its renewal was refused",
                false => "no renewal has succeeded in time",
            };
            let table = self.host.own.all[0].table_name(self.host.table);
            tracing::warn!(table, token = tenure.token.0, why, "a lock or membership is lost");
        }
        self.state.send_modify(|state| match state {
            LockState::Wanted => *state = LockState::Over { token: None, end },
            LockState::Held(tenure) => *state = LockState::Over { token: Some(tenure.token), end },
            LockState::Over { .. } => {}
        });
    }

    fn is_wanted(&self) -> bool {
        !self.interest.is_closed() && matches!(*self.state.borrow(), LockState::Wanted)
    }

    async fn acquire(&self, queue: &mut LockQueue) -> Result<Option<Tenure>, Error> {
        // Try at once only if nobody waits. The key is free for a moment whenever the lock passes to the next
        // waiter, and a new caller must not overtake that waiter.
        if queue.is_vacant(&self.host).await?
            && self.is_wanted()
            && let Some(tenure) = self.take(|error| self.finish(Err(error))).await?
        {
            return Ok(Some(tenure));
        }
        while self.waits && self.is_wanted() {
            match self.acquire_queued(queue).await {
                Ok(None) => {}
                Err(
                    error @ (Error::Timeout { .. }
                    | Error::Unavailable { .. }
                    | Error::NotEnoughBackups),
                ) => {
                    tracing::warn!(%error, "the wait for a lock goes on");
                    tokio::time::sleep(OUTAGE_BACKOFF).await;
                }
                taken => return taken,
            }
        }
        Ok(None)
    }

    async fn acquire_queued(&self, queue: &mut LockQueue) -> Result<Option<Tenure>, Error> {
        queue.join(&self.host).await?;
        match unless(self.interest.closed(), queue.wait_for_turn(&self.host)).await.transpose()? {
            Some(true) => self.take(drop).await,
            _ => Ok(None),
        }
    }

    /// Takes the lock if it is free. `report` gets the error if the table's deadline passes meanwhile.
    async fn take(&self, report: impl FnOnce(Error)) -> Result<Option<Tenure>, Error> {
        let host = &self.host;
        host.with_grace_period(
            host.now() + host.operation_timeout(),
            self.contender.take(host),
            report,
        )
        .await
    }

    /// Publishes a tenure to the caller. Returns false if the previous one has already ended.
    fn publish(&self, tenure: Tenure) -> bool {
        // `tenure` reads the clock under the channel's lock. So once a guard has seen its tenure end, no late
        // renewal can make the lock held again.
        self.state.send_if_modified(|state| {
            let is_in_time = matches!(state, LockState::Wanted) || state.tenure().is_some();
            if is_in_time {
                self.version.0.store(tenure.version.0, Ordering::Release);
                *state = LockState::Held(tenure);
            }
            is_in_time
        })
    }

    /// Returns the tenure that follows the change, or `None` if the lock is lost.
    async fn set_value(&self, tenure: Tenure, value: &[u8], reply: KeeperReply) -> Option<Tenure> {
        if reply.is_closed() {
            return Some(tenure);
        }
        let set = self.contender.set_value(&self.host, tenure, value).await;
        let set = set.and_then(|renewed| renewed.ok_or(Error::LockLost));
        drop(reply.send(set.clone().map(drop)));
        match set {
            Ok(renewed) => Some(renewed),
            // After such a timeout the key's version is unknown. A renewal needs that version, so the lock is
            // lost.
            Err(Error::LockLost | Error::Timeout { maybe_applied: true }) => None,
            Err(_) => {
                self.host.sleep_until(tenure.renews.min(self.host.now() + REFUSAL_BACKOFF)).await;
                Some(tenure)
            }
        }
    }

    /// Renews the lock for as long as it is wanted, and releases it. Returns whether it was held until then.
    async fn hold(&self, mut tenure: Tenure, values: &mut ValueQueue) -> Result<bool, Error> {
        let Self { host, contender, interest, .. } = self;
        loop {
            if !self.publish(tenure) {
                self.finish(Ok(false));
                break;
            }
            let idle =
                unless(host.sleep_until(tenure.renews), contender.wait_for_renewal(host, tenure));
            // A renewal that is due goes before new values, so a series of refused values cannot delay it.
            let change = match unless(interest.closed(), unless(idle, values.next())).await {
                None | Some(Some(None)) => break,
                Some(change) => change.flatten(),
            };
            let renewal = self.gate.close_for(async {
                let (renewed, _turn) = match change.map(|change| *change) {
                    Some(ValueChange { value, reply, turn }) => {
                        (Box::pin(self.set_value(tenure, &value, reply)).await, Some(turn))
                    }
                    None => (contender.renew(host, tenure).await, None),
                };
                // Publish the new version before the gate opens and `_turn` is dropped, because the next
                // commit starts then and needs it.
                if let Some(renewed) = renewed {
                    self.publish(renewed);
                }
                Ok(renewed)
            });
            match host.with_grace_period(tenure.ends, renewal, |_| self.finish(Ok(false))).await {
                Ok(Some(renewed)) => tenure = renewed,
                _ => return Ok(false),
            }
        }
        let release = self.gate.close_for(contender.release(host, tenure));
        host.with_grace_period(host.now() + host.operation_timeout(), release, |error| {
            self.finish(Err(error));
        })
        .await
    }
}
