//! The operator who saves, drops and restores tables, in the order of the steps of `snapshot restore`.

use std::rc::Rc;
use std::time::Duration;

use ramkeep_client::{AnyOperation, Error, NewValue, Object, RestoredObject};
use ramkeep_resp::core::{FrontHost, HostTransaction};
use ramkeep_snapshot::restore::{PlannedTable, RestoreHost, TableHistory, VersionPlan};
use ramkeep_wire::coordinator::{Replacement, Request};
use ramkeep_wire::{TableId, Version};

use super::host::OperatorHost;
use super::{
    KEYS, LEDGER, NAMES, OpenedTable, RestoreWorkload, Transaction, below, open, pause, pick,
    unique_value,
};
use crate::node::SimHost;

/// The start of the names of the tables that the operator needs only during a restore.
const TEMPORARY: &str = "restoring-";
/// The longest pause between two steps of the operator.
const MAX_PAUSE: Duration = Duration::from_millis(60);
/// The longest time that stands for the wait for the backups' disks.
const MAX_SYNC_WAIT: Duration = Duration::from_millis(150);

/// The snapshot of one table.
struct SavedObjects {
    /// `None` for a table of another cluster.
    source: Option<OpenedTable>,
    objects: Vec<(&'static str, Object)>,
}

struct RestoreOperator {
    cluster: OperatorHost,
    workload: Rc<RestoreWorkload>,
    snapshots: Vec<SavedObjects>,
    restores: usize,
}

/// Runs the operator until the workload is over. A step that fails is given up.
pub async fn operate(host: SimHost, workload: Rc<RestoreWorkload>) {
    let foreign = |key| {
        let version = Version(1 + below(&host, 3));
        (key, Object { value: unique_value(&host), version, ttl: None, is_counter: false })
    };
    let mut operator = RestoreOperator {
        snapshots: vec![SavedObjects { source: None, objects: KEYS.map(foreign).into() }],
        cluster: OperatorHost { host: host.clone() },
        workload,
        restores: 0,
    };
    while !operator.workload.is_over.get() && operator.create_tables().await.is_err() {
        pause(&host, MAX_PAUSE).await;
    }
    while !operator.workload.is_over.get() {
        pause(&host, MAX_PAUSE).await;
        if let Err(error) = operator.step().await {
            host.log(format_args!("the operator of restores gets {error:?}"));
        }
    }
}

impl RestoreOperator {
    async fn create_tables(&self) -> Result<(), Error> {
        self.cluster.create_spread_table(LEDGER).await?;
        for name in NAMES {
            self.cluster.host.open_table(name, true).await?;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<(), Error> {
        let host = &self.cluster.host;
        let name = *pick(host, &NAMES);
        match below(host, 10) {
            0..3 => self.save(name).await,
            3 => self.cluster.drop_table(name).await,
            4 => host.open_table(name, true).await.map(drop),
            _ => {
                self.restores += 1;
                let restored = self.restore(pick(host, &self.snapshots), name).await;
                self.workload.history.borrow_mut().counts.failed += usize::from(restored.is_err());
                restored
            }
        }
    }

    async fn save(&mut self, name: &'static str) -> Result<(), Error> {
        let table = open(&self.cluster.host, name).await?;
        let read =
            async |transaction: &mut Transaction| transaction.multi_read(&table.id, &KEYS).await;
        let found = KEYS.into_iter().zip(self.cluster.host.transact(None, read).await?);
        let objects = Vec::from_iter(found.filter_map(|(key, object)| Some((key, object?))));
        for (key, object) in &objects {
            self.workload.record(table, key, object);
        }
        self.snapshots.push(SavedObjects { source: Some(table), objects });
        Ok(())
    }

    async fn restore(&self, saved: &SavedObjects, name: &'static str) -> Result<(), Error> {
        let cluster = &self.cluster;
        let host = &cluster.host;
        let before = cluster.tables().await?;
        for leftover in before.iter().filter(|table| table.name.starts_with(TEMPORARY)) {
            cluster.drop_table(&leftover.name).await?;
        }
        let staging_name = format!("{TEMPORARY}{}", self.restores);
        let staged = match below(host, 2) {
            0 => cluster.create_spread_table(&staging_name).await?,
            _ => host.open_table(&staging_name, true).await?.0,
        };
        self.workload.history.borrow_mut().restored.insert(staged);
        let history = TableHistory::new(before.iter().chain(&cluster.tables().await?), &[staged]);
        let original = saved.source.filter(|source| source.name == name).map(|source| source.id);
        let highest = saved.objects.iter().map(|(_, object)| object.version).max();
        let mut plan = VersionPlan::new(
            vec![PlannedTable { staged, name, original }],
            highest.unwrap_or_default().next(),
            format!("{staging_name}-scratch"),
        );
        plan.renumber_where_unsafe(cluster, &history).await?;
        let fresh = plan.fresh_version_of(staged);
        self.write_objects(saved, staged, fresh).await?;
        let until_synced = async || {
            pause(host, MAX_SYNC_WAIT).await;
            Ok(())
        };
        let versions = plan.reserve_and_sync(cluster, until_synced).await?;
        if plan.is_outdated(cluster).await? {
            return Err(OperatorHost::error("another table has taken the name"));
        }
        host.log(format_args!("restores {name} as {staged:?}, at {fresh:?}, with {versions:?}"));

        let names = vec![(staged, name.to_owned())];
        host.ask(Request::Replace(Replacement {
            names,
            is_forced: false,
            narrows_rights: true,
            versions,
        }))
        .await?;
        let mut history = self.workload.history.borrow_mut();
        match fresh {
            Some(_) => history.counts.renumbered += 1,
            None => history.counts.kept += 1,
        }
        Ok(())
    }

    async fn write_objects(
        &self,
        saved: &SavedObjects,
        table: TableId,
        fresh: Option<Version>,
    ) -> Result<(), Error> {
        let restore = |at: usize| {
            let (key, object) = &saved.objects[at];
            let version = fresh.unwrap_or(object.version);
            let object = RestoredObject::new(NewValue::Bytes(&object.value), version);
            AnyOperation::Restore { table, key: key.as_bytes(), object: object.first_of_its_key() }
        };
        let results = self.cluster.host.run_all(&table, saved.objects.len(), restore).await;
        results.into_iter().try_for_each(|result| result.map(drop))
    }
}
