//! The operations of a table on many keys at a time.

use ramkeep_rpc::clock;
use ramkeep_wire::{TableId, Version};

use super::{Table, removed_outcome, sum_outcome, written_outcome};
use crate::error::Error;
use crate::operations::{AnyOperation, RestoredObject};
use crate::runtime::call::run_batch;
use crate::types::{NewObject, Object, Operation, Outcome, Reject};

impl Table {
    /// Reads many keys, batched per server. The results are in the order of the keys. They are not
    /// a snapshot: each key is read separately.
    ///
    /// All keys must have the same type, but byte literals of different lengths have different types. So
    /// write `&["k", "key"]` or `&[&b"k"[..], b"key"]`.
    ///
    /// # Errors
    /// The first error of any read.
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn multi_read<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
    ) -> Result<Vec<Option<Object>>, Error> {
        let operation = |table, index: usize| Operation::Read { table, key: keys[index].as_ref() };
        let results = self.run_each(keys.len(), operation, |read| read?.into_object());
        results.await.into_iter().collect()
    }

    /// Writes many objects, batched per server, and returns one result for each, in order. Not
    /// atomic: each write may fail separately. Writes to the same key are applied in any order.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, each item may still be applied, at most once.
    pub async fn multi_write<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        items: &[(K, V)],
    ) -> Vec<Result<Version, Error>> {
        let operation = |table, index: usize| Operation::Write {
            table,
            key: items[index].0.as_ref(),
            value: items[index].1.as_ref(),
            reject: Reject::never(),
        };
        self.run_each(items.len(), operation, written_outcome).await
    }

    /// Like [`Table::multi_write`], with a kind and a time to live for each object.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, each item may still be applied, at most once.
    pub async fn multi_put<K: AsRef<[u8]>>(
        &self,
        items: &[(K, NewObject<'_>)],
    ) -> Vec<Result<Version, Error>> {
        let operation = |table, index: usize| Operation::Put {
            table,
            key: items[index].0.as_ref(),
            object: items[index].1,
            reject: Reject::never(),
        };
        self.run_each(items.len(), operation, written_outcome).await
    }

    /// Like [`Table::multi_put`], but each object is stored with the version and expiry time that the caller
    /// gives. Only operators may restore. Keys that a master creates later get higher versions.
    ///
    /// An item is written only if its key has never had this version or a higher one. So it is safe to repeat
    /// a restore that was interrupted.
    ///
    /// # Errors
    /// For each item, those of [`Table::write`], and:
    /// - [`Error::Rejected`]: the key has already had this version or a higher one. The error contains the
    ///   key's current version, unless the object was removed.
    /// - [`Error::BelowRemoval`]: the key is absent, and the master cannot tell whether a removed object had
    ///   such a version. This does not happen in a table from which nothing was removed or overwritten.
    /// - [`Error::InvalidVersion`].
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, each item may still be applied, at most once.
    pub async fn multi_restore<K: AsRef<[u8]>>(
        &self,
        items: &[(K, RestoredObject<'_>)],
    ) -> Vec<Result<Version, Error>> {
        let operation = |table, index: usize| AnyOperation::Restore {
            table,
            key: items[index].0.as_ref(),
            object: items[index].1,
        };
        self.run_each(items.len(), operation, written_outcome).await
    }

    /// Removes many objects, batched per server: one result for each, in order.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, each item may still be applied, at most once.
    pub async fn multi_remove<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
    ) -> Vec<Result<Option<Version>, Error>> {
        let operation = |table, index: usize| Operation::Remove {
            table,
            key: keys[index].as_ref(),
            reject: Reject::never(),
        };
        self.run_each(keys.len(), operation, removed_outcome).await
    }

    /// Runs [`Table::increment`] for many keys, batched per server, and returns each sum, in order. Not
    /// atomic: each increment may fail separately. Several increments of the same key are all applied, in any
    /// order.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, each item may still be applied, at most once.
    pub async fn multi_increment<K: AsRef<[u8]>>(
        &self,
        items: &[(K, i64)],
    ) -> Vec<Result<i64, Error>> {
        let operation = |table, index: usize| Operation::Increment {
            table,
            key: items[index].0.as_ref(),
            delta: items[index].1,
        };
        self.run_each(items.len(), operation, sum_outcome).await
    }

    /// Runs the operations. If a restore replaces the table meanwhile, they run again on its successor, and no
    /// result of the old table is returned (rule `batch-from-one-table`).
    async fn run_each<'o, O: Into<AnyOperation<'o>>, T>(
        &self,
        count: usize,
        operation: impl Fn(TableId, usize) -> O,
        convert: impl Fn(Result<Outcome, Error>) -> Result<T, Error>,
    ) -> Vec<Result<T, Error>> {
        let Self { shards, shard, .. } = self;
        let deadline = clock::now() + self.deadline;
        let mut table = self.id();
        let mut results =
            run_batch(shard, count, |at| operation(table, at), &convert, self.deadline).await;
        let is_missed = |result: &Result<T, Error>| matches!(result, Err(Error::TableNotFound));
        while results.iter().any(is_missed) {
            if let Err(error) = Box::pin(shards.follow_restore(table, deadline)).await {
                let missed = results.iter_mut().filter(|result| is_missed(result));
                missed.for_each(|result| *result = Err(error.clone()));
                break;
            }
            table = self.id();
            let mut pending = Vec::new();
            for (at, result) in results.iter_mut().enumerate() {
                planted::hook!(BATCH_MIXES_TABLES if !is_missed(result) => continue);
                // The snapshot may contain a change of the old table, so a repeat could apply it twice.
                if may_have_run(result) && is_change(operation(table, at).into()) {
                    *result = Err(Error::Timeout { maybe_applied: true });
                } else {
                    pending.push(at);
                }
            }
            let repeat = |at: usize| operation(table, pending[at]);
            let repeated =
                run_batch(shard, pending.len(), repeat, &convert, deadline.since(clock::now()));
            for (result, at) in repeated.await.into_iter().zip(&pending) {
                results[*at] = result;
            }
        }
        results
    }
}

/// Whether an operation with this result has taken effect, or may have.
fn may_have_run<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Ok(_) | Err(Error::Timeout { maybe_applied: true } | Error::Protocol(_)))
}

fn is_change(operation: AnyOperation<'_>) -> bool {
    operation.item(&mut [0; 8]).op.mutates()
}
