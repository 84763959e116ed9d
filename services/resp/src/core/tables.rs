//! An open table, and the plain operations that the core runs on it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ramkeep_client::internal::{EncodedOperation, ScanStep, UsageOfMasters, scan_step};
use ramkeep_client::{AnyOperation, Error, Object, Operation, Outcome, Page, Reject};
use ramkeep_wire::data::{EvictionTask, HashRanges};
use ramkeep_wire::{ServerId, TableId, Version};

use super::FrontHost;
use crate::data::KeyListing;

/// An open table. The methods and their errors are those of the client's `Table`.
#[derive(Debug)]
pub struct HostTable<H: FrontHost> {
    host: Rc<H>,
    pub id: TableId,
    /// The handle for calls to the host and its transactions.
    pub handle: H::Table,
}

pub(super) fn object_of(result: Result<Outcome, Error>) -> Result<Option<Object>, Error> {
    match result? {
        Outcome::Read(object) => Ok(object),
        _ => Err(Error::Protocol("a read got another kind of answer".to_owned())),
    }
}

impl<H: FrontHost> HostTable<H> {
    /// Opens a table. With `creates`, a missing table is created, and kept together with the others.
    pub async fn open(host: &Rc<H>, name: &str, creates: bool) -> Result<Self, Error> {
        if creates
            && matches!(host.open_table(name, false).await, Err(Error::TableNotFound))
            && let Err(error) = host.keep_together(name).await
        {
            tracing::warn!(name, %error, "a new table does not lie together with the others; see `ramkeep table together`");
        }
        Self::open_unplaced(host, name, creates).await
    }

    /// Like [`Self::open`], but does not ask to keep a new table together.
    pub(super) async fn open_unplaced(
        host: &Rc<H>,
        name: &str,
        creates: bool,
    ) -> Result<Self, Error> {
        let (id, handle) = host.open_table(name, creates).await.map_err(|error| match error {
            // Whether or not the table was made, the command that needs it has not run.
            Error::Timeout { .. } => Error::Timeout { maybe_applied: false },
            other => other,
        })?;
        Ok(Self { host: host.clone(), id, handle })
    }

    /// Runs operations at once. They take effect in any order, but the results keep their order.
    pub fn run_all<'o, O: Into<AnyOperation<'o>>>(
        &self,
        count: usize,
        operation: impl Fn(usize) -> O,
    ) -> impl Future<Output = Vec<Result<Outcome, Error>>> {
        self.host.run_all(&self.handle, count, operation)
    }

    /// Whether its transactions can take one phase, because one master has all of it.
    pub fn is_on_one_master(&self) -> bool {
        self.host.is_on_one_master(&self.handle)
    }

    /// The ranges of key hashes that each master owns, according to the cached tablet map. Without a map,
    /// returns the whole range under `None`.
    pub(super) fn hashes_by_master(&self) -> BTreeMap<Option<ServerId>, HashRanges> {
        let Some(tablets) = self.host.tablets_of(&self.handle) else {
            return BTreeMap::from([(None, vec![UsageOfMasters::ALL_HASHES])]);
        };
        let mut parts = BTreeMap::<_, HashRanges>::new();
        for tablet in tablets {
            parts.entry(Some(tablet.owner)).or_default().push((tablet.first, tablet.last));
        }
        parts
    }

    pub async fn run(&self, operation: Operation<'_>) -> Result<Outcome, Error> {
        self.run_all(1, |_| operation).await.remove(0)
    }

    pub async fn read(&self, key: &[u8]) -> Result<Option<Object>, Error> {
        object_of(self.run(Operation::Read { table: self.id, key }).await)
    }

    /// Reads several keys, not atomically.
    pub async fn multi_read<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
    ) -> Result<Vec<Option<Object>>, Error> {
        let read = |at: usize| Operation::Read { table: self.id, key: keys[at].as_ref() };
        let results = self.run_all(keys.len(), read).await;
        results.into_iter().map(object_of).collect()
    }

    /// Sets a key's value, which does not expire.
    pub async fn write(&self, key: &[u8], value: &[u8], reject: Reject) -> Result<(), Error> {
        let write = Operation::Write { table: self.id, key, value, reject };
        self.run(write).await.map(drop)
    }

    /// Lets a key's object expire after `ttl`.
    pub async fn expire(&self, key: &[u8], ttl: Duration) -> Result<(), Error> {
        let expire = Operation::Expire { table: self.id, key, ttl: Some(ttl) };
        self.run(expire).await.map(drop)
    }

    /// Removes the objects of keys. After an error, any of them may be gone.
    pub async fn multi_remove<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<(), Error> {
        let remove = |at: usize| Operation::Remove {
            table: self.id,
            key: keys[at].as_ref(),
            reject: Reject::never(),
        };
        let results = self.run_all(keys.len(), remove).await;
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// A step of a scan. The first cursor is 0.
    pub async fn scan_step(&self, cursor: u64) -> Result<ScanStep, Error> {
        self.step(cursor, None, |_| true).await
    }

    /// A scan step that lists about `keys` keys of each master. Masters may leave out parts, and may cut a
    /// value down to the bytes that show its type. The step fails at the first page for which `admits`
    /// returns false.
    pub async fn list_step(
        &self,
        cursor: u64,
        keys: u32,
        admits: impl Fn(&Page) -> bool,
    ) -> Result<ScanStep, Error> {
        // Ask for one more key, because the scan leaves the last key of a page for the next step.
        self.step(cursor, Some(keys + 1), admits).await
    }

    async fn step(
        &self,
        cursor: u64,
        keys: Option<u32>,
        admits: impl Fn(&Page) -> bool,
    ) -> Result<ScanStep, Error> {
        let hasher = || self.host.key_hasher();
        let run = async |operation: Operation<'_>| match self.run(operation).await? {
            Outcome::Page(page) if !admits(&page) => Err(Error::TooLarge),
            outcome => Ok(outcome),
        };
        scan_step(self.id, cursor, KeyListing::CURSOR_BITS, keys, hasher, run).await
    }

    /// Queries the usage of the table's masters. `task(i)` is the eviction task to send to the master with
    /// index `i`.
    pub async fn usage(
        &self,
        task: impl Fn(usize) -> Option<EvictionTask>,
    ) -> Result<UsageOfMasters, Error> {
        let run =
            async |operation: &EncodedOperation| self.run_all(1, |_| operation).await.remove(0);
        UsageOfMasters::ask(self.id, task, run).await
    }

    /// Reads keys for a background task, which may use the result only as a hint. Unlike a plain read, this
    /// does not make the keys look recently used to eviction.
    pub async fn peek<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Object>>, Error> {
        let peek = |at: usize| AnyOperation::Peek { table: self.id, key: keys[at].as_ref() };
        let results = self.run_all(keys.len(), peek).await.into_iter();
        results
            .map(|read| Ok(object_of(read)?.filter(|object| object.version != Version(0))))
            .collect()
    }
}
