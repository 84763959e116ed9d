//! Operations on entire collections while fronts run, for `export`, `load` and `resp check`.
//!
//! `reading.rs` reads a collection as it was at one instant, and `storing.rs` writes a whole collection.
//! `loading.rs` builds collections from an export, and `checking.rs` finds and repairs damage.
//!
//! # Limits
//! - A check holds a whole collection in memory.
//! - A load protects its parts from the collector with a lease of ten minutes. So the collection can be
//!   damaged if a server's clock jumps ahead by nine minutes during the load. It can also be damaged if the
//!   load stalls for that long just before it writes the key. The load then reports an error.

mod checking;
mod loading;
mod reading;
mod storing;

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use ramkeep_client::Error;

pub use self::checking::{CheckFailure, CollectionFinding, CollectionState};
pub use self::loading::AssembledCollection;
pub use self::reading::ExportedKey;
use super::databases::table_name;
use super::{FrontHost, HostTable};
use crate::data::{REGISTRY, Registration, part_key};
use crate::limits::DATABASES;

/// The collections of one table. The table need not be a Redis database, because a load may fill any table.
#[derive(Debug)]
pub struct TableCollections<H: FrontHost> {
    host: Rc<H>,
    table: HostTable<H>,
    /// The database, if fronts use the table.
    db: Option<u8>,
    registry: RefCell<Option<Rc<HostTable<H>>>>,
}

/// The tables that fronts use for their databases.
pub fn database_tables() -> impl Iterator<Item = String> {
    (0..DATABASES).map(table_name)
}

/// Maps `Denied` to `None`, because a load needs only the right to write its table.
fn unless_denied<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Denied) => Ok(None),
        result => result.map(Some),
    }
}

impl<H: FrontHost> TableCollections<H> {
    pub async fn open(host: &Rc<H>, name: &str) -> Result<Self, Error> {
        Ok(Self {
            host: host.clone(),
            table: HostTable::open(host, name, false).await?,
            db: (0..DATABASES).find(|db| table_name(*db) == name),
            registry: RefCell::default(),
        })
    }

    /// The registry entry of a collection. Returns `None` if the table is not a database, or the caller may
    /// not access the registry. Without that right, a front's sweeper registers the collection later.
    async fn entry(&self, id: u64) -> Result<Option<RegistryEntry<H>>, Error> {
        let Some(db) = self.db else {
            return Ok(None);
        };
        if self.registry.borrow().is_none() {
            let opened = HostTable::open(&self.host, &table_name(REGISTRY), true).await;
            self.registry.replace(unless_denied(opened)?.map(Rc::new));
        }
        let key = Registration::listing(db, id);
        let registry = self.registry.borrow().clone();
        Ok(registry.map(|registry| RegistryEntry { registry, key }))
    }

    /// Reads part 0 of a collection.
    async fn registration(&self, id: u64) -> Result<Option<Registration>, Error> {
        let part = self.table.read(&part_key(id, 0)).await?;
        Ok(part.and_then(|part| Registration::read(id, &part.value)))
    }
}

/// The location of a collection's entry in the registry.
struct RegistryEntry<H: FrontHost> {
    registry: Rc<HostTable<H>>,
    key: Bytes,
}
