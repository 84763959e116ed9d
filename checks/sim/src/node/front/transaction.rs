//! The transactions of a simulated front. They drive an [`Attempt`] as the client's `Transaction` does.

use bytes::Bytes;
use ramkeep_client::internal::{Attempt, EncodedOperation, Ending, PendingChange, Stamp};
use ramkeep_client::{Error, NewObject, Object, Outcome};
use ramkeep_resp::core::{FrontHost, HostTransaction};
use ramkeep_wire::data::Addition;
use ramkeep_wire::{Micros, TableId};

use super::SimHost;

/// One transaction of a simulated front.
#[derive(Debug)]
pub struct SimTransaction {
    host: SimHost,
    attempt: Attempt,
}

impl Drop for SimTransaction {
    fn drop(&mut self) {
        let now = self.host.now();
        self.attempt.release_reservations(&mut self.host.state().session, now);
    }
}

impl SimTransaction {
    pub(super) fn new(host: SimHost, deadline: Micros) -> Self {
        Self { attempt: Attempt::new(host.now()).until(deadline), host }
    }

    async fn run(&self, all: &[EncodedOperation], deadline: Micros) -> Vec<Result<Outcome, Error>> {
        self.host.run_until(deadline, all.len(), |at| &all[at]).await
    }

    async fn fetch(&self, all: &[EncodedOperation]) -> Vec<Result<Outcome, Error>> {
        self.run(all, self.attempt.read_deadline(self.host.now())).await
    }

    async fn fetch_all(&mut self, fetches: &[EncodedOperation]) -> Result<(), Error> {
        let mut results = fetches.iter().zip(self.fetch(fetches).await);
        results.try_for_each(|(fetch, result)| self.attempt.fetched(fetch, result))
    }

    /// As the client's `Transaction::add_within`.
    pub fn add(&mut self, table: TableId, key: &str, addition: Addition) {
        self.attempt.add(table, key.as_bytes(), addition);
    }

    /// Ends an attempt, with or without its changes. Returns false if the next attempt has begun.
    pub(super) async fn settle(&mut self, commits: bool) -> Result<bool, Error> {
        if !commits {
            self.attempt.discard_changes();
        }
        let mut ended = self.end().await;
        if self.attempt.needs_validation_after(&ended) {
            ended = self.end().await.and(ended);
        }
        if let Err(error) = &ended {
            self.host.log(format_args!("a try ends with {error:?}"));
        }
        let now = self.host.now();
        if self.attempt.settle(now, commits, ended)? {
            return Ok(true);
        }
        let drawn = (self.host.wall(), self.host.random().unwrap_or(0));
        let fetches = self.attempt.repeat(&self.host.state().session, now, || drawn);
        let results = self.fetch(&fetches).await;
        self.attempt.handle_reservations(self.host.now(), &fetches, results)?;
        Ok(false)
    }

    async fn end(&mut self) -> Result<(), Error> {
        let fetches = self.attempt.read_overwritten_adds(self.host.now());
        if !fetches.is_empty() {
            self.fetch_all(&fetches).await?;
        }
        match self.attempt.ending(self.host.now())? {
            Ending::Validate(checks) => {
                let mut results =
                    checks.iter().zip(self.run(&checks, self.attempt.deadline()).await);
                results.try_for_each(|(check, result)| self.attempt.validate(check, result))
            }
            Ending::Commit(prepares) => {
                let now = self.host.now();
                let deadline = self.attempt.deadline();
                let commit = self
                    .host
                    .call(1, |session, call, _| prepares.begin(session, now, call, deadline));
                commit.await.remove(0).map(drop)
            }
        }
    }
}

impl HostTransaction for SimTransaction {
    type Table = TableId;

    fn attempt(&mut self) -> Option<&mut Attempt> {
        Some(&mut self.attempt)
    }

    async fn multi_read<K: AsRef<[u8]>>(
        &mut self,
        table: &TableId,
        keys: &[K],
    ) -> Result<Vec<Option<Object>>, Error> {
        loop {
            let mut known = Vec::new();
            let mut fetches = Vec::new();
            for key in keys {
                match self.attempt.read(self.host.now(), *table, key.as_ref())? {
                    Ok(object) => known.push(object),
                    Err(fetch) => fetches.push(fetch),
                }
            }
            if fetches.is_empty() {
                return Ok(known);
            }
            self.fetch_all(&fetches).await?;
        }
    }

    async fn stamp(&mut self, table: &TableId, key: &[u8]) -> Result<Stamp, Error> {
        self.read(table, key).await?;
        self.attempt.stamp(*table, key).ok_or(Error::Conflict)
    }

    fn put(&mut self, table: &TableId, key: &[u8], object: Option<NewObject<'_>>) {
        self.attempt.put(*table, key, object);
    }

    fn put_shared(&mut self, table: &TableId, key: Bytes, change: PendingChange) {
        self.attempt.put_shared(*table, key, change);
    }

    fn ignore_read(&mut self, table: &TableId, key: Bytes) {
        self.attempt.ignore_read(*table, key);
    }

    fn extend_deadline(&mut self, deadline: Micros) {
        self.attempt.extend_deadline(deadline);
    }

    fn declare_shrinking(&mut self) {
        self.attempt.declare_shrinking();
    }

    fn check_every_read(&mut self) {
        self.attempt.check_every_read();
    }
}
