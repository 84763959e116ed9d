//! The *sweeper* adds missing collections to the registry, so that the [collector](super::collector) can find
//! their garbage. Entries are missing if a table was restored or loaded without the registry. A sweep scans a
//! whole table.
//!
//! # Invariants
//! 1. A sweep ends by writing a *marker* into the registry, and no front sweeps the table while the marker is
//!    valid. The marker expires after a week. It holds the marks of the table and of the registry, so it also
//!    becomes invalid when either table is replaced.

use std::rc::Rc;
use std::time::Duration;

use ramkeep_client::{Error, NewObject, NewValue, Operation, Reject};
use ramkeep_wire::access::Rights;

use super::collector::{cooldown_after, mark};
use super::{CommandFault, FrontCore, FrontHost, HostTable, User};
use crate::data::{REGISTRY, Registration, registered_id};
use crate::limits::DATABASES;

/// Interval between two checks of the markers.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two sweeps of a table.
const SWEEP_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3_600);

pub(super) async fn run<H: FrontHost>(front: Rc<FrontCore<H>>) {
    loop {
        front.host.sleep(POLL_INTERVAL).await;
        for db in 0..DATABASES {
            let Some(table) = front.databases.known(db) else {
                continue;
            };
            match sweep_if_due(&front, db, &table).await {
                Err(CommandFault::Cluster(Error::TableNotFound)) => front.databases.invalidate(),
                Err(fault) => tracing::debug!(db, why = fault.text(), "a sweep has failed"),
                Ok(()) => {}
            }
        }
    }
}

async fn sweep_if_due<H: FrontHost>(
    front: &FrontCore<H>,
    db: u8,
    table: &HostTable<H>,
) -> Result<(), CommandFault> {
    let registry = front.databases.open(&User::Trusted, REGISTRY, Rights::WRITE).await?;
    let marker = format!("swept-{db}");
    let marks = [mark(&*front.host, table), mark(&*front.host, &registry)].concat();
    if registry.read(marker.as_bytes()).await?.is_some_and(|found| found.value == marks) {
        return Ok(());
    }
    let mut next = Some(0);
    while let Some(cursor) = next {
        let began = front.host.now();
        let objects;
        (objects, next) = table.scan_step(cursor).await?;
        for id in objects.iter().filter_map(|(key, _)| registered_id(key)) {
            // The entry has no mark, because a load may still write its key.
            match registry.write(&Registration::listing(db, id), b"", Reject::exists()).await {
                Ok(()) | Err(Error::Rejected { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let took = front.host.now().since(began);
        front.host.sleep(cooldown_after(took)).await;
    }
    let put_marker = Operation::Put {
        table: registry.id,
        key: marker.as_bytes(),
        object: NewObject { value: NewValue::Bytes(&marks), ttl: Some(SWEEP_INTERVAL) },
        reject: Reject::never(),
    };
    registry.run(put_marker).await?;
    Ok(())
}
