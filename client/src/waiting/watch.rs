//! Follows the state of one key.
//!
//! A healthy master may hold a wait for 10 s, so the deadline of a wait cannot reveal an outage in time.
//! Instead the session interrupts the wait when it loses touch with the master. The follower then reads the
//! key, and that read has the ordinary deadline.
//!
//! # Invariants
//! 1. Each wait names the version that was seen last, and versions never repeat. So no change is missed,
//!    whichever master gets the wait, and however often it is sent (rule `park-waits-under-lock`).
//!
//! # Connections and expiry
//! A client sends its waits over connections of their own, which never poll. A watch of an expiring
//! key reads it at its deadline, because a master expires an object promptly only when it is
//! accessed.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::data::KeyWait;
use ramkeep_wire::limits::{MAX_WAIT_TIME, WAIT_HEARTBEAT};
use ramkeep_wire::{Micros, TableId, Version};

use super::WaitingHost;
use crate::encoded::EncodedOperation;
use crate::{AnyOperation, Error, Object, Operation, Outcome};

/// A watched key and its last known state.
#[derive(Clone, Debug)]
pub struct KeyFollower {
    key: Bytes,
    /// The table of the last call. A version says nothing about the table that replaces it.
    table: Option<TableId>,
    /// The last version seen: 0 if the key was absent, and `None` before the first read.
    seen: Option<Version>,
    /// When the object expires. Masters remove it on time only if a client reads it.
    expires: Option<Micros>,
    /// While the master is out of touch, for how long it has been so without a report.
    outage: Option<Duration>,
}

impl KeyFollower {
    /// Creates a follower that has not read its key yet.
    #[must_use]
    pub fn new(key: Bytes) -> Self {
        Self { key, table: None, seen: None, expires: None, outage: None }
    }

    /// Creates a follower that has seen `version`.
    pub(super) fn at(key: Bytes, version: Version) -> Self {
        Self { seen: Some(version), ..Self::new(key) }
    }

    /// Lets [`Self::next`] return the key's state, also if that has not changed.
    pub fn forget(&mut self) {
        self.seen = None;
    }

    /// Waits for the key's state to change, and returns it. Returns `None` at the time `until`.
    ///
    /// # Errors
    /// Those of a read. The follower stays as it was.
    pub async fn next(
        &mut self,
        host: &impl WaitingHost,
        until: Micros,
    ) -> Result<Option<Option<Object>>, Error> {
        if self.table.replace(host.table()).is_some_and(|last| last != host.table()) {
            self.forget();
        }
        while host.now() < until {
            let is_overdue = self.expires.is_some_and(|at| at <= host.now());
            let seen = self.seen.filter(|_| !is_overdue && self.outage.is_none());
            let stop = until.min(self.expires.filter(|_| !is_overdue).unwrap_or(Micros::NEVER));
            let answer = match seen {
                Some(seen) => self.wait(host, seen, stop).await?,
                None => self.read(host, stop).await?,
            };
            let Some(object) = answer.map(Outcome::into_object).transpose()? else { continue };
            self.outage = None;
            let left = object.as_ref().and_then(|object| object.ttl);
            self.expires = left
                .filter(|ttl| *ttl < Duration::from_secs(u32::MAX.into()))
                .map(|ttl| host.now() + ttl);
            let version = object.as_ref().map_or(Version(0), |object| object.version);
            if self.seen.replace(version) != Some(version) {
                return Ok(Some(object));
            }
        }
        Ok(None)
    }

    /// Waits for a version other than `seen`. Returns `None` at `stop`, or after an interruption.
    async fn wait(
        &mut self,
        host: &impl WaitingHost,
        seen: Version,
        stop: Micros,
    ) -> Result<Option<Outcome>, Error> {
        let wait = KeyWait { seen, queued_since: None };
        let wait = EncodedOperation::wait(host.table(), self.key.clone(), wait);
        let deadline = host.now() + host.operation_timeout() + MAX_WAIT_TIME;
        self.outage = match host
            .run(AnyOperation::InterruptibleWait(&wait), stop.min(deadline))
            .await
        {
            Err(Error::Unavailable { .. }) => Some(Duration::ZERO),
            Err(Error::Timeout { .. }) if host.now() >= stop => None,
            // Silence shows only when a heartbeat is missing, so it has begun earlier.
            Err(Error::Timeout { .. }) => Some(WAIT_HEARTBEAT.min(host.operation_timeout() / 2)),
            answer => return answer.map(Some),
        };
        Ok(None)
    }

    /// Reads the key. Returns `None` at `stop`, and the next read then has only the rest of the time.
    async fn read(
        &mut self,
        host: &impl WaitingHost,
        stop: Micros,
    ) -> Result<Option<Outcome>, Error> {
        let began = host.now();
        let spent = self.outage.replace(Duration::ZERO).unwrap_or_default();
        let deadline = began + host.operation_timeout().saturating_sub(spent);
        let read = Operation::Read { table: host.table(), key: &self.key };
        match host.run(read.into(), stop.min(deadline)).await {
            Err(Error::Timeout { .. } | Error::Unavailable { .. })
                if stop < deadline && stop <= host.now() =>
            {
                self.outage = Some(spent + stop.since(began));
                Ok(None)
            }
            answer => answer.map(Some),
        }
    }
}
