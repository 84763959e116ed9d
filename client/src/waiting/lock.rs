//! A lock with a fencing token. Its key has the holder's value, and expires unless it is renewed.
//!
//! The holder cannot see the master's clock, so it must stop before the key can expire. With a time to
//! live of 30 s:
//!
//! ```text
//!   0 s            10 s                     27 s          30 s or later
//!   sends --------- renews ----------------- gives up ---- the key expires
//! ```
//!
//! # Invariants
//! 1. The client that created the key holds the lock, and that version is its token. It renews and
//!    removes only the version that it has made (rule `renew-only-own-lock`).
//! 2. A holder counts its time from before it sent its last renewal (rule `renew-only-own-lock`).

use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::{Micros, Version};

use super::{KeyFollower, LockHost, RENEWALS_PER_TTL};
use crate::{AnyOperation, Error, NewObject, NewValue, Operation, Outcome, Reject};

/// A tenure ends early by the time to live divided by this, in case the holder's clock is slow.
const DRIFT_MARGIN_DIVISOR: u32 = 10;
/// Delay before retrying a renewal or a wait that the cluster has refused.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Acquires, renews and releases one lock.
#[derive(Debug)]
pub struct Contender {
    pub(crate) key: Bytes,
    value: Bytes,
    ttl: Duration,
}

/// The time for which a contender has a lock.
#[derive(Clone, Copy, Debug)]
pub struct Tenure {
    /// The fencing token.
    pub token: Version,
    /// Without a renewal, the holder must stop at this time.
    pub ends: Micros,
    pub(crate) version: Version,
    pub(crate) renews: Micros,
}

/// Runs a write to the lock's key, with a grace period after the deadline.
async fn run<H: LockHost>(host: &H, write: Operation<'_>) -> Result<Outcome, Error> {
    host.run(write.into(), host.now() + host.operation_timeout() + H::DEADLINE_GRACE).await
}

/// The version that a conditional change has made or removed. `None` if it was rejected.
fn version_of(result: Result<Outcome, Error>) -> Result<Option<Version>, Error> {
    match result {
        Ok(Outcome::Written(version)) => Ok(Some(version)),
        Ok(Outcome::TtlSet(version) | Outcome::Removed(version)) => Ok(version),
        Ok(_) => Err(Error::unexpected("the result of a change")),
        Err(Error::Rejected { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

impl Contender {
    /// Creates a contender that writes `value` to the lock's key.
    #[must_use]
    pub fn new(key: Bytes, value: Bytes, ttl: Duration) -> Self {
        Self { key, value, ttl }
    }

    fn tenure(&self, token: Version, version: Version, sent: Micros) -> Tenure {
        let ends = sent + (self.ttl - self.ttl / DRIFT_MARGIN_DIVISOR);
        Tenure { token, ends, version, renews: sent + self.ttl / RENEWALS_PER_TTL }
    }

    /// Takes the lock if it is free.
    ///
    /// # Errors
    /// Those of a write. If the grace period has passed too, the lock may be taken without a holder
    /// until it expires.
    pub async fn take(&self, host: &impl LockHost) -> Result<Option<Tenure>, Error> {
        let sent = host.now();
        let object = NewObject { value: NewValue::Bytes(&self.value), ttl: Some(self.ttl) };
        let put = Operation::Put {
            table: host.table(),
            key: &self.key,
            object,
            reject: Reject::exists(),
        };
        let Some(token) = version_of(run(host, put).await)? else {
            return Ok(None);
        };
        let tenure = self.tenure(token, token, sent);
        if host.now() < tenure.renews {
            return Ok(Some(tenure));
        }
        // The answer was delayed by a recovery, so the tenure may be nearly or fully over.
        match self.renew(host, self.tenure(token, token, host.now())).await {
            Some(late) if host.now() >= late.ends => self.release(host, late).await.map(|_| None),
            renewed => Ok(renewed),
        }
    }

    /// Waits until a renewal is due, another client has changed the key, or its table is gone.
    pub async fn wait_for_renewal(&self, host: &impl LockHost, tenure: Tenure) {
        let mut follower = KeyFollower::at(self.key.clone(), tenure.version);
        loop {
            match follower.next(host, tenure.renews).await {
                Ok(_) | Err(Error::TableNotFound | Error::ClusterReplaced) => return,
                Err(error) if error.is_safe_to_repeat() => {
                    host.sleep_until(tenure.renews.min(host.now() + RETRY_DELAY)).await;
                }
                Err(_) => return host.sleep_until(tenure.renews).await,
            }
        }
    }

    /// Prolongs a tenure before it ends. `None` if the lock is lost. The answer can come after the end.
    pub async fn renew<H: LockHost>(&self, host: &H, tenure: Tenure) -> Option<Tenure> {
        let mut reject = Reject::unless_version(tenure.version);
        planted::hook!(RENEW_ANY_VERSION => reject = Reject::never());
        let renewal = AnyOperation::ExpireWith {
            table: host.table(),
            key: &self.key,
            ttl: Some(self.ttl),
            reject,
        };
        while host.now() < tenure.ends {
            let sent = host.now();
            match version_of(host.run(renewal, tenure.ends + H::DEADLINE_GRACE).await) {
                Ok(version) => return Some(self.tenure(tenure.token, version?, sent)),
                Err(error) if error.is_safe_to_repeat() => {
                    host.sleep_until(tenure.ends.min(host.now() + RETRY_DELAY)).await;
                }
                Err(_) => break,
            }
        }
        None
    }

    /// Renews a tenure with a new value. `None` if the lock is lost. The answer can come after the end.
    ///
    /// # Errors
    /// Those of a write. The tenure goes on, unless the write may have been applied: without the key's
    /// version, the holder cannot renew it.
    pub async fn set_value<H: LockHost>(
        &self,
        host: &H,
        tenure: Tenure,
        value: &[u8],
    ) -> Result<Option<Tenure>, Error> {
        let sent = host.now();
        let put = Operation::Put {
            table: host.table(),
            key: &self.key,
            object: NewObject { value: NewValue::Bytes(value), ttl: Some(self.ttl) },
            reject: Reject::unless_version(tenure.version),
        };
        let version = version_of(host.run(put.into(), tenure.ends + H::DEADLINE_GRACE).await)?;
        Ok(version.map(|version| self.tenure(tenure.token, version, sent)))
    }

    /// Frees the lock. Returns false if it was lost, and then leaves the next holder alone.
    ///
    /// # Errors
    /// Those of a removal. The lock then expires.
    pub async fn release(&self, host: &impl LockHost, tenure: Tenure) -> Result<bool, Error> {
        let reject = Reject::unless_version(tenure.version);
        let removal = Operation::Remove { table: host.table(), key: &self.key, reject };
        Ok(version_of(run(host, removal).await)?.is_some())
    }
}
