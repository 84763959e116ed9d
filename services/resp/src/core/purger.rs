//! The *purger* asks the masters for hashes with expired fields, and removes those fields. So their memory is
//! freed even if no client uses the hash again.
//!
//! # Invariants
//! 1. A master only names a hash. The removal is an ordinary transaction, which finds the fields itself.
//! 2. A removal counts as shrinking the database, so a full cluster accepts it.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ramkeep_client::Error;
use ramkeep_wire::Micros;
use ramkeep_wire::data::EvictionTask;

use super::{AtomicJob, CommandFault, FrontCore, FrontHost, Step, User};
use crate::commands::PURGE_FIELDS;
use crate::data::client_key;
use crate::limits::DATABASES;
use crate::protocol::Reply;

/// How often the purger asks for hashes. After an answer with at least [`MAX_HASHES`], it asks again at once.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often the purger opens the databases that only other fronts have used, and reads a master's clock for
/// `TIME`.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of hashes that are purged concurrently.
const MAX_HASHES: usize = 32;
/// Maximum number of fields that one transaction removes. Clients' commands on the hash run between two such
/// transactions.
pub(super) const MAX_PURGED_FIELDS: u64 = 64;

/// The job that removes up to `fields` expired fields of a hash. `key` is the key of the hash's object.
pub(super) fn purge_job(db: u8, key: &Bytes, fields: u64) -> Option<AtomicJob> {
    let request = vec![Bytes::new(), client_key(key)?, fields.to_string().into()];
    Some(AtomicJob::of(db, Step { command: &PURGE_FIELDS, request }))
}

pub(super) async fn run<H: FrontHost>(front: Rc<FrontCore<H>>) {
    let mut next_discovery = Micros(0);
    let mut next_reading = Micros(0);
    loop {
        let now = front.host.now();
        let mut has_backlog = false;
        if now >= next_discovery {
            next_discovery = now + DISCOVERY_INTERVAL;
            for db in 0..DATABASES {
                // Ignore an error, because the next discovery retries.
                let _ = front.databases.existing(db).await;
            }
        }
        if now >= next_reading
            && front.master_clocks.read_reference(&front.databases).await != Ok(false)
        {
            next_reading = now + DISCOVERY_INTERVAL;
        }
        for db in 0..DATABASES {
            match purge_database(&front, db).await {
                Ok(hashes) => has_backlog |= hashes >= MAX_HASHES,
                Err(Error::TableNotFound) => front.databases.invalidate(),
                Err(error) => tracing::debug!(db, %error, "cannot learn of expired fields"),
            }
        }
        if !has_backlog {
            front.host.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Purges the hashes that the masters name. Returns their number.
async fn purge_database<H: FrontHost>(front: &Rc<FrontCore<H>>, db: u8) -> Result<usize, Error> {
    let Some(table) = front.databases.known(db) else {
        return Ok(0);
    };
    let due = table.usage(|_| Some(EvictionTask::TakeDueHashes)).await?.departures;
    let keys = Vec::from_iter(due.into_iter().map(|hash| Bytes::from(hash.key)));
    for some in keys.chunks(MAX_HASHES) {
        let results = join_all(some.iter().map(|key| purge_hash(front, db, key))).await;
        // No retry is needed here, because the master reports the hash again.
        if let Some(fault) = results.into_iter().find_map(Result::err) {
            tracing::debug!(db, why = fault.text(), "expired fields stay for the moment");
        }
    }
    Ok(keys.len())
}

async fn purge_hash<H: FrontHost>(
    front: &Rc<FrontCore<H>>,
    db: u8,
    key: &Bytes,
) -> Result<(), CommandFault> {
    let caller = Rc::default();
    let mut fields = MAX_PURGED_FIELDS;
    while let Some(job) = purge_job(db, key, fields) {
        let (mut results, _) = front.submit(&User::Trusted, &caller, vec![job]).await;
        match results.remove(0) {
            Ok(Some((replies, _))) if replies == [Reply::from(true)] => {}
            Ok(_) => break,
            // A full master may lack the memory for the locks of a large removal.
            Err(fault) if fields > 1 && fault.may_be_job_specific() => fields /= 4,
            Err(fault) => return Err(fault),
        }
    }
    Ok(())
}
