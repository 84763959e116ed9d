//! Finds the large collections that the registry lacks, because their table was restored or loaded
//! without it, and lists them for the [collector](super::collector).
//!
//! # Invariants
//! 1. A sweep is noted with the marks of its table and of the registry, for a time. So it is repeated
//!    when either is replaced, and no other front repeats it sooner.

use std::rc::Rc;
use std::time::{Duration, Instant};

use ramkeep_client::internal::scan_step;
use ramkeep_client::{Error, Reject, Table};
use ramkeep_wire::access::Rights;

use super::Front;
use super::collector::{REST, mark};
use super::fault::CommandFault;
use super::logins::User;
use crate::data::{KeyListing, REGISTRY, Registration, registered_id};
use crate::limits::DATABASES;

/// The pause between two looks at the notes.
const PAUSE: Duration = Duration::from_secs(2);
/// After so long, a table is swept again.
const SWEEP_LASTS: Duration = Duration::from_secs(7 * 24 * 3_600);

pub(super) async fn run(front: Rc<Front>) {
    loop {
        tokio::time::sleep(PAUSE).await;
        for db in 0..DATABASES {
            let Some(table) = front.databases.known(db) else {
                continue;
            };
            match sweep_if_due(&front, db, &table).await {
                Err(CommandFault::Cluster(Error::TableNotFound)) => front.databases.forget(),
                Err(fault) => tracing::debug!(db, why = fault.text(), "a sweep has failed"),
                Ok(()) => {}
            }
        }
    }
}

async fn sweep_if_due(front: &Front, db: u8, table: &Table) -> Result<(), CommandFault> {
    let registry = front
        .databases
        .open(&User::Trusted, REGISTRY, Rights::WRITE)
        .await?;
    let (note, marks) = (
        format!("swept-{db}"),
        [mark(front, table), mark(front, &registry)].concat(),
    );
    if registry
        .read(&note)
        .await?
        .is_some_and(|noted| noted.value == marks)
    {
        return Ok(());
    }
    let mut next = Some(0);
    while let Some(cursor) = next {
        let (began, objects);
        (began, (objects, next)) = (
            Instant::now(),
            scan_step(table, cursor, KeyListing::CURSOR_BITS).await?,
        );
        for id in objects.iter().filter_map(|(key, _)| registered_id(key)) {
            // Without a mark, because its key may still be on its way.
            match registry
                .write_with(Registration::listing(db, id), "", Reject::exists())
                .await
            {
                Ok(_) | Err(Error::Rejected { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        tokio::time::sleep(began.elapsed() * REST).await;
    }
    Ok(registry
        .write_for(&note, marks, SWEEP_LASTS)
        .await
        .map(drop)?)
}
