//! The last client of a run. Nothing is broken any more, so it can read everything, and the collectors
//! remove every part that has no owner, and the purger every field that has expired.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::{Error, Object};
use ramkeep_resp::core::{FrontCore, FrontHost, HostTable, table_name};
use ramkeep_resp::data::REGISTRY;

use super::connection::RedisConnection;
use super::fields::{FieldIntent, HASHES};
use super::intents::{ALBUM_DB, Intent, Section};
use crate::check::redis::{RedisObjects, SharedRedisHistory};
use crate::node::SimHost;

/// The pause between two searches for parts without an owner, and their most number.
const SEARCH_PAUSE: Duration = Duration::from_millis(500);
const SEARCHES: u32 = 50;

/// Reads everything through `front` at the end of a run, and records it in `history`.
pub async fn audit(front: Rc<FrontCore<SimHost>>, history: SharedRedisHistory) {
    let connection = RedisConnection::new(front.clone(), history.clone());
    let began = front.host.true_time();
    let mut violation = None;
    for _ in 0..SEARCHES {
        violation = match objects(&front).await {
            Ok(objects) => objects
                .check_owners(history.borrow().begun_loads)
                .and(objects.check_trees(front.host.node_bytes()))
                .and(objects.check_purged(began))
                .err(),
            Err(error) => Some(format!("the last scan failed: {error}")),
        };
        if violation.is_none() {
            break;
        }
        front.host.sleep(SEARCH_PAUSE).await;
    }
    for section in Section::all() {
        if connection.send(Intent::Look(section)).await.is_none() {
            violation = Some(format!("the last read of {section:?} failed"));
        }
    }
    for hash in 0..HASHES {
        connection.send(Intent::Fields(hash, FieldIntent::List)).await;
    }
    history.borrow_mut().violations.extend(violation);
}

async fn objects(front: &FrontCore<SimHost>) -> Result<RedisObjects, Error> {
    let mut all = RedisObjects::default();
    for db in [0, ALBUM_DB, REGISTRY] {
        let table = match HostTable::open(&front.host, &table_name(db), false).await {
            Err(Error::TableNotFound) => continue,
            table => table?,
        };
        for (key, object) in scan(&table).await? {
            all.insert((db, key), object);
        }
    }
    Ok(all)
}

pub(super) async fn scan(table: &HostTable<SimHost>) -> Result<Vec<(Bytes, Object)>, Error> {
    let mut all = Vec::new();
    let mut next = Some(0);
    while let Some(cursor) = next {
        let page;
        (page, next) = table.scan_step(cursor).await?;
        all.extend(page);
    }
    Ok(all)
}
