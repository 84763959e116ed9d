//! Locks and elections.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_memory::ProcessMark;
use ramkeep_rpc::clock;

use super::Table;
use crate::limits::{LEAST_LOCK_TTL, MAX_LOCK_KEY};
use crate::shell::keeper::{LockHandle, LockKeeper, LockState};
use crate::waiting::{Contender, Tenure};
use crate::{Error, Version};

/// A lock that is held. A thread of the client renews it.
///
/// A holder can stall for so long that another takes the lock, and then go on without knowing. So give
/// [`LockGuard::token`] to whatever the lock guards, and let that refuse lower tokens than it has seen.
///
/// Dropping the guard releases the lock in the background. If the program ends first, the lock stays until
/// it expires, so prefer [`LockGuard::release`].
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    token: Version,
    handle: LockHandle,
    process: ProcessMark,
}

fn keeper_has_failed() -> Error {
    Error::Unavailable { reason: "the thread for locks could not start its runtime".to_owned() }
}

impl Table {
    /// Waits for a lock, for as long as that takes. Waiters get it in the order in which they came. If the
    /// holder dies, the lock is free after `ttl`. It needs the rights to read and to write.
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
    /// As [`Table::write`], and [`Error::NeedsUpgrade`]. [`Error::Config`] if `ttl` is below
    /// [`LEAST_LOCK_TTL`], or the key is longer than [`MAX_LOCK_KEY`]. A caller that has found the lock taken
    /// outlasts any outage.
    ///
    /// # Cancel safety
    /// Cancel safe: the caller loses its place in the queue, and a lock that was just taken is released.
    pub async fn lock(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<LockGuard, Error> {
        self.campaign(key, [], ttl).await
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
        self.contend(key.as_ref(), &[], ttl, false).await
    }

    /// Waits until this caller is the leader. That is a lock whose key has the leader's `value`, such as its
    /// address. Others read the key, or use [`Table::watch_leader`].
    ///
    /// # Errors
    /// As [`Table::lock`].
    ///
    /// # Cancel safety
    /// Cancel safe, as [`Table::lock`] is.
    pub async fn campaign(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<LockGuard, Error> {
        self.contend(key.as_ref(), value.as_ref(), ttl, true).await?.ok_or_else(keeper_has_failed)
    }

    async fn contend(
        &self,
        key: &[u8],
        value: &[u8],
        ttl: Duration,
        waits: bool,
    ) -> Result<Option<LockGuard>, Error> {
        if ttl < LEAST_LOCK_TTL {
            return Err(Error::Config(format!(
                "a lock's time to live is at least {LEAST_LOCK_TTL:?}"
            )));
        } else if key.len() > MAX_LOCK_KEY {
            return Err(Error::Config(format!("a lock's key has at most {MAX_LOCK_KEY} bytes")));
        }
        let id =
            getrandom::u64().map_err(|error| Error::Unavailable { reason: error.to_string() })?;
        let contender =
            Contender::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value), ttl, id);
        let mut handle = LockKeeper::order(self, contender, waits)?;
        let state = handle
            .state
            .wait_for(|state| !matches!(state, LockState::Wanted))
            .await
            .map(|state| state.clone());
        match state {
            Ok(
                LockState::Held(Tenure { token, .. }) | LockState::Over { token: Some(token), .. },
            ) => Ok(Some(LockGuard { token, handle, process: ProcessMark::current() })),
            Ok(LockState::Over { end, .. }) => end.map(|_| None),
            _ => Err(keeper_has_failed()),
        }
    }
}

impl LockGuard {
    /// The fencing token. Each holder of this lock has a higher one than all before it.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token.0
    }

    /// Whether the lock is held, as far as this process knows. Once false, it stays false.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.process.is_inherited()
            && matches!(*self.handle.state.borrow(), LockState::Held(tenure) if clock::now() < tenure.ends)
    }

    /// Waits until the lock is lost: its key was changed, or no renewal has succeeded in time. Unless this
    /// process stalls or a server's clock jumps, it returns before the lock expires.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn lost(&self) {
        if self.is_held() {
            let mut state = self.handle.state.clone();
            let _ = state.wait_for(|state| matches!(state, LockState::Over { .. })).await;
        }
    }

    /// Frees the lock. Returns false if it was lost before.
    ///
    /// # Errors
    /// As [`Table::remove`]. The lock then expires by itself.
    ///
    /// # Cancel safety
    /// Cancel safe: the release goes on in the background.
    pub async fn release(self) -> Result<bool, Error> {
        if self.process.is_inherited() {
            return Err(Error::Forked);
        }
        let LockHandle { mut state, wish } = self.handle;
        drop(wish);
        while state.changed().await.is_ok() {}
        match &*state.borrow() {
            LockState::Over { end, .. } => end.clone(),
            _ => Err(keeper_has_failed()),
        }
    }
}
