//! Asks each master of a table for its counts.

use ramkeep_wire::data::{
    Departure, EvictionTask, HashRanges, Op, TableCounts, TableUsage, UsageRequest,
};
use ramkeep_wire::{KeyHash, TableId, postcards};

use crate::encoded::EncodedOperation;
use crate::error::Error;
use crate::types::Outcome;

/// The answers of all masters of a table.
#[derive(Clone, Debug, Default)]
pub struct UsageOfMasters {
    /// The usage of each master, in the order of their first tablets.
    pub masters: Vec<TableUsage>,
    /// The expired and evicted keys that they have handed out.
    pub departures: Vec<Departure>,
}

impl UsageOfMasters {
    /// The range of a whole table.
    pub const ALL_HASHES: (KeyHash, KeyHash) = (KeyHash(0), KeyHash(u64::MAX));

    /// Queries the masters in sequence. `task` gives each master's eviction task, by
    /// its index.
    pub async fn ask(
        table: TableId,
        task: impl Fn(usize) -> Option<EvictionTask>,
        run: impl AsyncFn(&EncodedOperation) -> Result<Outcome, Error>,
    ) -> Result<Self, Error> {
        let mut usage = Self::default();
        usage.gather(table, vec![Self::ALL_HASHES], task, run).await.map(|()| usage)
    }

    /// As [`Self::ask`], but only for the owners of `hashes`. An error leaves the answers before it.
    pub async fn gather(
        &mut self,
        table: TableId,
        mut hashes: HashRanges,
        task: impl Fn(usize) -> Option<EvictionTask>,
        run: impl AsyncFn(&EncodedOperation) -> Result<Outcome, Error>,
    ) -> Result<(), Error> {
        let Self { masters: all, departures } = self;
        while let Some(&(first, _)) = hashes.first() {
            let value = postcards::encode(&UsageRequest { hashes, errand: task(all.len()) });
            let answer =
                match run(&EncodedOperation::at_hash(Op::Usage, table, first, value)).await? {
                    Outcome::Read(Some(answer)) => {
                        postcards::decode_front(&answer.value).ok().and_then(|(usage, rest)| {
                            if !rest.is_empty() {
                                departures.extend(postcards::decode::<Vec<Departure>>(rest).ok()?);
                            }
                            Some(usage)
                        })
                    }
                    _ => None,
                };
            let advances =
                |usage: &TableUsage| usage.others.first().is_none_or(|next| next.0 > first);
            let malformed =
                || Error::Protocol("a malformed answer about a table's usage".to_owned());
            let mut usage = answer.filter(advances).ok_or_else(malformed)?;
            hashes = std::mem::take(&mut usage.others);
            // A range has moved to a master that has answered already.
            if let Some(at) = all.iter().position(|known| known.master == usage.master) {
                usage.orphans.extend(all.remove(at).orphans);
                usage.is_exact = false;
            }
            all.push(usage);
        }
        Ok(())
    }

    /// The sums of their counts.
    #[must_use]
    pub fn counts(&self) -> TableCounts {
        let mut sum = TableCounts::default();
        self.masters.iter().for_each(|usage| sum += usage.counts);
        sum
    }

    /// Whether each object is counted once.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.masters.iter().all(|usage| usage.is_exact)
    }

    /// Whether the counts have all transactions that had committed before the `earlier` answers.
    #[must_use]
    pub fn has_commits_before(&self, earlier: &Self) -> bool {
        self.masters.iter().all(|usage| {
            let before = earlier.masters.iter().find(|known| known.master == usage.master);
            usage
                .oldest_lock
                .is_none_or(|lock| before.is_some_and(|before| lock >= before.next_lock))
        })
    }
}
