//! Follows the state of one key.
//!
//! # Invariants
//! 1. Each wait names the version that was seen last, and versions never repeat. So no change is missed,
//!    whichever master gets the wait, and however often it is sent (SAFETY 106).

use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::KeyWait;
use ramkeep_wire::limits::LONGEST_WAIT;
use ramkeep_wire::{Micros, Version};

use super::WaitingHost;
use crate::encoded::EncodedOperation;
use crate::{Error, Object, Operation, Outcome};

/// A key, and what is known of it.
#[derive(Clone, Debug)]
pub struct KeyFollower {
    key: Bytes,
    /// 0 if the key was absent. `None` before the first read.
    seen: Option<Version>,
    /// When its object expires. Masters remove it on time only if somebody asks for it.
    expires: Option<Micros>,
}

pub(super) fn object_of(outcome: Outcome) -> Result<Option<Object>, Error> {
    match outcome {
        Outcome::Read(object) => Ok(object),
        other => Err(Error::Protocol(format!("a read got {other:?}"))),
    }
}

impl KeyFollower {
    /// One that knows nothing of its key.
    #[must_use]
    pub fn new(key: Bytes) -> Self {
        Self { key, seen: None, expires: None }
    }

    /// One that knows this version.
    pub(super) fn at(key: Bytes, version: Version) -> Self {
        Self { seen: Some(version), ..Self::new(key) }
    }

    /// The key's state, as soon as that differs from the last one. `None` if the time is `until` first.
    ///
    /// # Errors
    /// Those of a read. The follower stays as it was.
    pub async fn next(
        &mut self,
        host: &impl WaitingHost,
        until: Micros,
    ) -> Result<Option<Option<Object>>, Error> {
        while host.now() < until {
            let is_overdue = self.expires.is_some_and(|at| at <= host.now());
            let seen = self.seen.filter(|_| !is_overdue);
            let stop = until.min(self.expires.filter(|_| !is_overdue).unwrap_or(Micros::NEVER));
            let object = match self.ask(host, seen, stop).await {
                Err(Error::Timeout { .. } | Error::Unavailable { .. }) if host.now() >= stop => {
                    continue;
                }
                answer => object_of(answer?)?,
            };
            let left = object.as_ref().and_then(|one| one.ttl);
            self.expires = left
                .filter(|ttl| *ttl < Duration::from_secs(u32::MAX.into()))
                .map(|ttl| host.now() + ttl);
            let version = object.as_ref().map_or(Version(0), |one| one.version);
            if self.seen.replace(version) != Some(version) {
                return Ok(Some(object));
            }
        }
        Ok(None)
    }

    /// Waits for another version than `seen`. Without one, it reads.
    async fn ask(
        &self,
        host: &impl WaitingHost,
        seen: Option<Version>,
        stop: Micros,
    ) -> Result<Outcome, Error> {
        let table = host.table();
        let deadline = host.now() + host.patience();
        let Some(seen) = seen else {
            return host
                .run(Operation::Read { table, key: &self.key }.into(), stop.min(deadline))
                .await;
        };
        let wait =
            EncodedOperation::wait(table, self.key.clone(), KeyWait { seen, queued_since: None });
        host.run((&wait).into(), stop.min(deadline + LONGEST_WAIT)).await
    }
}
