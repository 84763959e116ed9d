//! Clients of two tables with the same keys, and the operator who restores one over the other.
//!
//! The operator chooses and reserves versions with the code of `snapshot restore`. Its snapshots are
//! only the results of a transaction that reads all keys.

mod host;
mod operator;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::{Error, NewObject, NewValue, Object, Operation, Outcome, Reject};
use ramkeep_resp::core::{FrontHost, HostTransaction};
use ramkeep_wire::TableId;
use ramkeep_wire::data::Addition;

pub use self::operator::operate;
use crate::check::restores::{NamedVersion, RestoreHistory};
use crate::node::SimHost;

type Transaction = <SimHost as FrontHost>::Transaction;

/// The tables that are dropped and restored.
const NAMES: [&str; 2] = ["prices", "staging"];
const KEYS: [&str; 4] = ["apple", "bread", "cheese", "dates"];
/// A table that stays. Each transaction adds to both of its counters.
const LEDGER: &str = "ledger";
const TWINS: [&str; 2] = ["debits", "credits"];
/// The operations of a client on a table, before it opens a table again.
const OPERATIONS: usize = 6;
/// The longest pause of a client between two operations.
const MAX_PAUSE: Duration = Duration::from_millis(20);

/// What the operator and the clients share.
#[derive(Debug, Default)]
pub struct RestoreWorkload {
    pub history: RefCell<RestoreHistory>,
    pub is_over: Cell<bool>,
}

/// A table, with the name under which it was opened.
#[derive(Clone, Copy, Debug)]
struct OpenedTable {
    name: &'static str,
    id: TableId,
}

impl RestoreWorkload {
    fn record(&self, table: OpenedTable, key: &'static str, object: &Object) {
        let what = NamedVersion { name: table.name, key, version: object.version };
        self.history.borrow_mut().record(what, table.id, object.value.clone());
    }
}

fn below(host: &SimHost, end: u64) -> u64 {
    host.random().expect("the simulator's generator never fails") % end
}

fn pick<'a, T>(host: &SimHost, items: &'a [T]) -> &'a T {
    &items[below(host, items.len() as u64) as usize]
}

async fn pause(host: &SimHost, longest: Duration) {
    host.sleep(Duration::from_micros(1 + below(host, longest.as_micros() as u64))).await;
}

/// A value that no other write has.
fn unique_value(host: &SimHost) -> Bytes {
    format!("{:x}", below(host, u64::MAX)).into()
}

async fn open(host: &SimHost, name: &'static str) -> Result<OpenedTable, Error> {
    Ok(OpenedTable { name, id: host.open_table(name, false).await?.0 })
}

/// Runs one client until the workload is over. An error only makes it open a table again.
pub async fn use_tables(host: SimHost, workload: Rc<RestoreWorkload>) {
    while !workload.is_over.get() {
        if let Err(error) = use_one_table(&host, &workload).await {
            host.log(format_args!("a client of restored tables gets {error:?}"));
            pause(&host, 2 * MAX_PAUSE).await;
        }
    }
}

async fn use_one_table(host: &SimHost, workload: &RestoreWorkload) -> Result<(), Error> {
    let ledger = open(host, LEDGER).await?.id;
    let table = open(host, pick::<&str>(host, &NAMES)).await?;
    for _ in 0..OPERATIONS {
        pause(host, MAX_PAUSE).await;
        let key = *pick(host, &KEYS);
        match below(host, 8) {
            0 => compare_twins(host, workload, ledger).await?,
            1 => {
                write_with_twins(host, table.id, key, ledger).await?;
                workload.history.borrow_mut().counts.commits += 1;
            }
            _ => {
                if let Some(object) = use_key(host, table.id, key.as_bytes()).await? {
                    workload.record(table, key, &object);
                }
            }
        }
    }
    Ok(())
}

/// Reads, writes or removes a key. Returns the object that the client has learned of.
async fn use_key(host: &SimHost, table: TableId, key: &[u8]) -> Result<Option<Object>, Error> {
    let value = unique_value(host);
    let reject = Reject::never();
    let operation = match below(host, 6) {
        0 => Operation::Remove { table, key, reject },
        1 | 2 => Operation::Write { table, key, value: &value, reject },
        _ => Operation::Read { table, key },
    };
    match host.run_all(&table, 1, |_| operation).await.remove(0)? {
        Outcome::Written(version) => {
            Ok(Some(Object { value, version, ttl: None, is_counter: false }))
        }
        Outcome::Read(object) => Ok(object),
        _ => Ok(None),
    }
}

/// Writes a key, and adds to both counters of the ledger, in one transaction.
async fn write_with_twins(
    host: &SimHost,
    table: TableId,
    key: &str,
    ledger: TableId,
) -> Result<(), Error> {
    let value = unique_value(host);
    let body = async |transaction: &mut Transaction| {
        let object = NewObject { value: NewValue::Bytes(&value), ttl: None };
        transaction.put(&table, key.as_bytes(), Some(object));
        for twin in TWINS {
            transaction.add(ledger, twin, Addition::new(1, ..));
        }
        Ok(())
    };
    host.transact(None, body).await
}

async fn compare_twins(
    host: &SimHost,
    workload: &RestoreWorkload,
    ledger: TableId,
) -> Result<(), Error> {
    let read = async |transaction: &mut Transaction| transaction.multi_read(&ledger, &TWINS).await;
    let objects = host.transact(None, read).await?;
    let twins = [0, 1].map(|at| objects[at].as_ref().and_then(Object::counter).unwrap_or(0));
    if twins[0] != twins[1] {
        workload.history.borrow_mut().torn = Some(twins);
    }
    Ok(())
}
