//! Checks that every served tablet accepts writes.

use std::time::Duration;

use ramkeep_client::{Error, Version};
use ramkeep_command_runtime::Failure;
use ramkeep_wire::KeyHasher;
use ramkeep_wire::coordinator::{Tablet, TabletState};
use tokio::task::{JoinError, JoinSet};

use super::workload::ClusterAccess;

/// Writes to each tablet.
const PUTS_PER_TABLET: usize = 4;
/// Bytes of each value.
const VALUE: usize = 1_000;
/// Bytes of all values together. With very many tablets, the values are shorter.
const ALL_VALUES: usize = 4 << 20;
/// Timeout of a write. No recovery runs at this time.
const DEADLINE: Duration = Duration::from_secs(3);
/// Writes in flight at most.
const MAX_CONCURRENT: usize = 64;
/// After this many failures the rest is not tried, and counts as failed.
const MAX_FAILURES: usize = 256;

/// Counts of these writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Puts {
    pub(crate) wanted: usize,
    pub(crate) failed: usize,
}

type Put = Result<Result<Version, Error>, JoinError>;

impl Puts {
    /// Writes to each tablet of every table.
    pub(crate) async fn everywhere(access: &ClusterAccess) -> Result<Self, Failure> {
        let client = access.connect().await?.with_deadline(DEADLINE);
        let tables = client.tablet_map().await?;
        let hasher = client.key_hasher();
        let tablets: usize = tables.iter().map(|table| table.tablets.len()).sum();
        let len = VALUE.min(ALL_VALUES / (tablets * PUTS_PER_TABLET).max(1));
        let mut puts = Self::default();
        let mut running = JoinSet::new();
        for table in &tables {
            let handle = client.open_table(&table.name).await?;
            let served = table.tablets.iter();
            for tablet in served.filter(|tablet| tablet.state == TabletState::Normal) {
                for key in keys(hasher, tablet) {
                    if running.len() >= MAX_CONCURRENT {
                        puts.count(running.join_next().await)?;
                    }
                    puts.wanted += 1;
                    if puts.failed < MAX_FAILURES {
                        let table = handle.clone();
                        running.spawn(async move { table.write(key, vec![b'a'; len]).await });
                    } else {
                        puts.failed += 1;
                    }
                }
            }
        }
        while !running.is_empty() {
            puts.count(running.join_next().await)?;
        }
        Ok(puts)
    }

    fn count(&mut self, ended: Option<Put>) -> Result<(), Failure> {
        if let Some(Err(error)) = ended.transpose()? {
            tracing::warn!(%error, "a write after the recovery failed");
            self.failed += 1;
        }
        Ok(())
    }
}

fn keys(hasher: KeyHasher, tablet: &Tablet) -> impl Iterator<Item = String> {
    let table = tablet.table;
    let range = tablet.first..=tablet.last;
    let keys = (0u64..).map(|number| format!("afterwards {number}"));
    let own = keys.filter(move |key| range.contains(&hasher.hash(table, key.as_bytes())));
    own.take(PUTS_PER_TABLET)
}
