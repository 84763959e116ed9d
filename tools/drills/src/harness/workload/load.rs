//! Loads the objects, and groups their keys by owner.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use paxos::rng::SplitMix;
use ramkeep_client::{Client, Table};
use ramkeep_command_runtime::Failure;
use ramkeep_wire::KeyHasher;
use ramkeep_wire::coordinator::{MappedTable, Tablet};

use super::record::TrackedObject;
use super::spread::Spread;
use super::state::{Amount, BATCH, DataSet, KeyGroup, Pace, TASKS_PER_SERVER};
use crate::harness::fill::ClusterMemory;
use crate::harness::values::{key, length, mean, value};

/// Number of concurrent loading tasks.
const LOADERS: u64 = 4;
/// Keys of a server that show when it is served again.
const PROBES: usize = 8;
/// Minimum bytes of values in one step of filling the memory.
const MIN_FILL_STEP: u64 = 1 << 20;
/// Per-object overhead in bytes, including the index slot.
const OBJECT_OVERHEAD: f64 = 50.0;
/// Time after which every server has reported its memory use.
const REPORT_DELAY: Duration = Duration::from_millis(250);

/// Loads a data set into its tables.
#[derive(Clone)]
pub(super) struct Loader {
    pub(super) client: Client,
    pub(super) spread: Spread,
    pub(super) tables: Vec<Table>,
    pub(super) data: DataSet,
}

type LoadedData = Vec<Mutex<TrackedObject>>;

impl Loader {
    /// Loads the configured amount of data.
    pub(super) async fn load(&self) -> Result<LoadedData, Failure> {
        match self.data.amount {
            Amount::Bytes(bytes) => {
                let objects = self.data.objects(bytes);
                self.load_concurrently(0..objects).await
            }
            Amount::Fill(share) => self.fill(share).await,
            Amount::Room(share) => {
                tokio::time::sleep(REPORT_DELAY).await;
                let room = ClusterMemory::of(&self.client.status().await?).room() as f64;
                let objects = room * share / (mean(&self.data.sizes) + OBJECT_OVERHEAD);
                self.load_concurrently(0..objects as u64).await
            }
        }
    }

    /// Loads until this share of memory is used. Each step loads half of the missing bytes.
    async fn fill(&self, share: f64) -> Result<LoadedData, Failure> {
        let mut loaded = Vec::new();
        loop {
            tokio::time::sleep(REPORT_DELAY).await;
            let status = self.client.status().await?;
            let missing = ClusterMemory::of(&status).bytes_to(share);
            // Empty masters use some memory too, and a drill without objects would prove nothing.
            if missing == 0 && !loaded.is_empty() {
                return Ok(loaded);
            }
            let first = loaded.len() as u64;
            let objects = self.data.objects((missing / 2).max(MIN_FILL_STEP));
            let numbers = first..first + objects;
            let more = self.load_concurrently(numbers).await;
            let what = format_args!("loading to {share} of memory");
            loaded.extend(more.map_err(|failure| failure.within(what))?);
        }
    }

    async fn load_concurrently(&self, numbers: Range<u64>) -> Result<LoadedData, Failure> {
        if self.data.pace == Pace::Flood {
            return Ok(numbers.map(|number| TrackedObject::with_history(number).into()).collect());
        }
        let part = (numbers.end - numbers.start).div_ceil(LOADERS).max(1);
        let mut loaders = Vec::new();
        for first in numbers.clone().step_by(part as usize) {
            let numbers = first..(first + part).min(numbers.end);
            loaders.push(tokio::spawn(self.clone().load_part(numbers)));
        }
        let mut loaded = Vec::new();
        for loader in loaders {
            loaded.extend(loader.await??);
        }
        Ok(loaded)
    }

    async fn load_part(self, numbers: Range<u64>) -> Result<LoadedData, Failure> {
        let mut loaded = Vec::new();
        let mut random = SplitMix(numbers.start);
        let numbers: Vec<u64> = numbers.collect();
        for (table_index, batch) in self.spread.parts(&numbers, BATCH) {
            let table = &self.tables[table_index];
            let mut items = Vec::with_capacity(batch.len());
            for number in batch {
                let len = length(&self.data.sizes, &mut random);
                items.push((key(*number), value(table.id(), *number, 1, len)));
            }
            let answers = table.multi_write(&items).await;
            let now = SystemTime::now();
            for written in answers {
                let mut record = TrackedObject::default();
                record.begin(now);
                record.acknowledge(Some(written?), now);
                loaded.push(record.into());
            }
        }
        Ok(loaded)
    }
}

/// The keys by owner.
pub(super) fn groups(
    map: &[MappedTable],
    hasher: &KeyHasher,
    spread: &Spread,
    objects: u64,
) -> Result<Vec<KeyGroup>, Failure> {
    let tablets = |id| {
        let found = map.binary_search_by_key(&id, |mapped| mapped.table);
        found.map_or(&[][..], |at| &map[at].tablets[..])
    };
    let tablets: Vec<&[Tablet]> = spread.ids().iter().map(|id| tablets(*id)).collect();
    let owner = |table_index: usize, key: &str| {
        let hash = hasher.hash(spread.ids()[table_index], key.as_bytes());
        let mut found = tablets[table_index].iter();
        let tablet = found.find(|tablet| (tablet.first..=tablet.last).contains(&hash));
        tablet.map(|tablet| tablet.owner)
    };
    let mut groups: Vec<KeyGroup> = Vec::new();
    for number in 0..objects {
        let owner = owner(spread.table_index(number), &key(number))
            .ok_or_else(|| Failure::new("a key of the drill belongs to no tablet"))?;
        match groups.iter_mut().find(|group| group.owner == owner) {
            Some(group) => group.keys.push(number),
            None => groups.push(KeyGroup { owner, keys: vec![number], ..KeyGroup::default() }),
        }
    }
    for group in &mut groups {
        let own = |prefix: &'static str| {
            let names = (0u64..).map(move |number| format!("{prefix} {number}"));
            names.filter(|name| owner(0, name) == Some(group.owner))
        };
        let counters = own("counter").take(TASKS_PER_SERVER as usize);
        group.counters = counters.map(|name| (name, Mutex::default())).collect();
        group.probes = own("probe").take(PROBES).collect();
    }
    Ok(groups)
}
