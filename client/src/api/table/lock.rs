//! Locks and elections.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_rpc::clock;
use ramkeep_rpc::platform::{ProcessMark, host_name};
use tokio::sync::oneshot;

use super::Table;
use crate::limits::{LEAST_LOCK_TTL, MAX_LOCK_KEY};
use crate::runtime::call::sleep;
use crate::runtime::keeper::{KeptListing, LockHandle, LockKeeper, LockState, unless};
use crate::session::MAYBE_APPLIED;
use crate::waiting::{Contender, LockQueue, Tenure};
use crate::{Error, TableId, Version};

/// A lock that is held. A thread of the client renews it.
///
/// A holder can stall, for example while its process is paused, until the lock expires and another client
/// takes it. The old holder then continues without knowing. So pass [`LockGuard::token`] to the resource that
/// the lock protects. That resource must refuse a token that is lower than one it has already seen. For data
/// in Ramkeep, use [`Transaction::require_lock`](crate::Transaction::require_lock).
///
/// Dropping the guard releases the lock in the background. If the program ends first, the lock stays until
/// it expires, so prefer [`LockGuard::release`].
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    token: Version,
    table: Table,
    /// The term of an election, which stays in front of each value.
    pub(super) value_prefix: String,
    pub(in crate::api) handle: LockHandle,
    pub(in crate::api) process: ProcessMark,
}

// The keeper's thread has all the state, so a panic beside a guard leaves none half changed.
impl std::panic::UnwindSafe for LockGuard {}
impl std::panic::RefUnwindSafe for LockGuard {}

fn keeper_has_failed() -> Error {
    Error::Unavailable { reason: "the thread for locks could not start its runtime".to_owned() }
}

pub(super) fn random_number() -> Result<u64, Error> {
    getrandom::u64().map_err(|error| Error::Unavailable { reason: error.to_string() })
}

/// The value of a lock's key: the holder's process id and host name.
fn holder_name() -> String {
    let pid = std::process::id();
    host_name().map_or_else(|| format!("pid {pid}"), |host| format!("pid {pid} on {host}"))
}

impl Table {
    /// Acquires a lock, and waits without a time limit while another caller holds it. Waiters get the lock in
    /// the order of their arrival. If the holder dies, the lock is free after `ttl`.
    ///
    /// The caller needs the rights to read and to write. The lock is stored under `key`, with the holder's
    /// process id and host name as its value.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn once(table: ramkeep_client::Table) -> Result<(), ramkeep_client::Error> {
    /// let guard = table.lock("job", Duration::from_secs(10)).await?;
    /// println!("working with token {}", guard.token());
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Table::write`], and:
    /// - [`Error::Config`] if `ttl` is below [`LEAST_LOCK_TTL`], or the key is longer than [`MAX_LOCK_KEY`].
    /// - [`Error::LimitReached`] if the client already holds or waits for
    ///   [`MAX_LOCKS`](crate::limits::MAX_LOCKS) locks.
    ///
    /// Only the first try can time out. Once the call has found the lock taken, it keeps waiting through any
    /// outage. If the cluster grants the lock after the call has timed out, the client releases it.
    ///
    /// # Cancel safety
    /// Cancel safe: the caller loses its place in the queue, and a lock that was just taken is released.
    pub async fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<LockGuard, Error> {
        self.lock_with_value(key.as_ref(), holder_name().as_bytes(), ttl).await
    }

    /// Takes a lock only if nobody holds it or waits for it.
    ///
    /// # Errors
    /// As [`Table::lock`].
    ///
    /// # Cancel safety
    /// Cancel safe: a lock that was just taken is released.
    pub async fn try_lock(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<LockGuard>, Error> {
        self.contend(key.as_ref(), holder_name().as_bytes(), ttl, false, || None).await
    }

    /// Waits for a lock, and stores `value` in its key.
    pub(super) async fn lock_with_value(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
    ) -> Result<LockGuard, Error> {
        self.contend(key, value, ttl, true, || None).await?.ok_or_else(keeper_has_failed)
    }

    /// Contends for a lock, and again if the table is replaced meanwhile. Each try calls `listing`.
    pub(super) async fn contend(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
        waits: bool,
        mut listing: impl FnMut() -> Option<KeptListing>,
    ) -> Result<Option<LockGuard>, Error> {
        loop {
            let table = self.id();
            match self.contend_in(table, key, value, ttl, waits, listing()).await {
                Err(Error::TableNotFound) => {
                    self.shards.follow_restore(table, clock::now() + self.deadline).await?;
                }
                contended => return contended,
            }
        }
    }

    async fn contend_in(
        &self,
        table: TableId,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
        waits: bool,
        listing: Option<KeptListing>,
    ) -> Result<Option<LockGuard>, Error> {
        if ttl < LEAST_LOCK_TTL {
            return Err(Error::Config(format!(
                "the time to live of a lock or a member is at least {LEAST_LOCK_TTL:?}"
            )));
        } else if key.len() > MAX_LOCK_KEY {
            return Err(Error::Config(format!("a lock's key has at most {MAX_LOCK_KEY} bytes")));
        }
        let key = Bytes::copy_from_slice(key);
        let contender = Contender::new(key.clone(), Bytes::copy_from_slice(value), ttl);
        let queue = LockQueue::new(key, ttl, random_number()?);
        let handle = LockKeeper::submit(
            &self.shards,
            table,
            self.deadline,
            contender,
            queue,
            waits,
            listing,
        )?;
        let is_decided = |state: &LockState| !matches!(state, LockState::Wanted);
        let state = handle.view.state.clone().wait_for(is_decided).await.map(|state| state.clone());
        match state {
            // A lock can be lost before this future is polled. The caller then gets a guard that is
            // not held.
            Ok(
                LockState::Held(Tenure { token, .. }) | LockState::Over { token: Some(token), .. },
            ) => Ok(Some(LockGuard {
                token,
                table: self.clone(),
                value_prefix: String::new(),
                handle,
                process: ProcessMark::current(),
            })),
            Ok(LockState::Over { end, .. }) => {
                end.map(|_| None).inspect_err(|error| self.shard.count_timeout(error))
            }
            _ => Err(keeper_has_failed()),
        }
    }
}

impl LockGuard {
    /// The fencing token. Each holder of this lock has a higher token than all earlier holders.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token.0
    }

    /// Whether the lock is held, as far as this process knows. Once false, it stays false.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.process.is_inherited() && self.handle.view.state.borrow().tenure().is_some()
    }

    /// Waits until the lock is lost. That happens if its key is changed, if its table is dropped or restored,
    /// or if no renewal succeeds in time. The call returns before the lock expires, unless this process
    /// stalls or a server's clock jumps.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn lost(&self) {
        if self.is_held() {
            let mut state = self.handle.view.state.clone();
            let _ = state.wait_for(|state| matches!(state, LockState::Over { .. })).await;
        }
    }

    /// Changes the value of the lock's key, such as a leader's address. The caller keeps the lock and its
    /// token. These calls, and the commits that require the lock, run in the order in which they were called.
    ///
    /// # Errors
    /// As [`Table::write`], and [`Error::LockLost`]. If the master refuses the value, the caller still holds
    /// the lock.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the change may still be applied.
    pub async fn set_value(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.table.shard.check_process()?;
        let value = [self.value_prefix.as_bytes(), value.as_ref()].concat();
        let (reply, replied) = oneshot::channel();
        if !self.is_held() {
            return Err(Error::LockLost);
        }
        self.handle.request_value(value, reply)?;
        self.await_keeper(replied).await
    }

    /// Waits for the result of a request, at most until the table's deadline.
    pub(super) async fn await_keeper(
        &self,
        replied: oneshot::Receiver<Result<(), Error>>,
    ) -> Result<(), Error> {
        let ended = unless(sleep(&self.table.shard, self.table.deadline), replied).await;
        ended
            .and_then(Result::ok)
            .unwrap_or(Err(MAYBE_APPLIED))
            .inspect_err(|error| self.table.shard.count_timeout(error))
    }

    /// Releases the lock. Returns false if the lock was already lost.
    ///
    /// # Errors
    /// As [`Table::remove`]. After a timeout, the release continues in the background. After any other error,
    /// the lock stays until it expires.
    ///
    /// # Cancel safety
    /// Cancel safe: the release goes on in the background.
    pub async fn release(self) -> Result<bool, Error> {
        if self.process.is_inherited() {
            return Err(Error::Forked);
        }
        let mut state = self.handle.view.state.clone();
        // This closes the channel that the keeper watches, which starts the release.
        drop(self.handle);
        // After a success, this also waits until the keeper has left the queue.
        let has_failed =
            |state: &LockState| matches!(state, LockState::Over { end, .. } if *end != Ok(true));
        let ended = async { drop(state.wait_for(has_failed).await) };
        let is_late = unless(sleep(&self.table.shard, self.table.deadline), ended).await.is_none();
        let end = match &*state.borrow() {
            LockState::Over { end, .. } => end.clone(),
            _ if is_late => Err(MAYBE_APPLIED),
            _ => Err(keeper_has_failed()),
        };
        end.inspect_err(|error| self.table.shard.count_timeout(error))
    }
}
