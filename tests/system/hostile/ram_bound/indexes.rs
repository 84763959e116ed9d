//! The memory of sorted indexes that are dropped or have shrunk goes back to the system.

use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_server::shell::memory_of;
use ramkeep_wire::limits::MAX_INDEXES_PER_TABLE;

use super::{BATCH, LimitedCluster, MIB, fill_up, memory, value_of};
use crate::harness::await_that;

/// The anonymous memory that a server with one client has beside `--memory`. The bound has much more, for
/// crowds of clients. Within that, a small server could keep all its indexes unnoticed.
const BESIDE_MEMORY: u64 = 24 * MIB;
/// Long fields fill a master with few writes.
const FIELD_LEN: usize = 900;
/// One in this many rows stays.
const KEPT_DIVISOR: u64 = 8;

fn row_of(key: u64) -> Vec<u8> {
    let scattered = key.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!(r#"{{"field":"{scattered:x<FIELD_LEN$}"}}"#).into_bytes()
}

/// The only master of a cluster, which is full, mostly with the indexes of the table `rows`. These have grown
/// in turns.
struct IndexedMaster {
    cluster: LimitedCluster,
    client: BlockingClient,
    table: BlockingTable,
    rows: u64,
}

impl IndexedMaster {
    fn start() -> Self {
        let mut cluster = LimitedCluster::start(&["--replicas=0"]);
        cluster.add_server();
        let client = BlockingClient::connect([&cluster.coordinator.member.address]).unwrap();
        let client = client.with_deadline(Duration::from_secs(60));
        let table = client.create_table("rows").unwrap();
        for index in 0..MAX_INDEXES_PER_TABLE {
            table.create_index(&index.to_string(), "field").unwrap();
        }
        let rows = fill_up(&table, row_of);
        let master = Self { cluster, client, table, rows };
        println!("with {rows} rows, the master has {} MiB", master.resident() / MIB);
        assert!(master.resident() > memory() * 3 / 4);
        master
    }

    fn resident(&self) -> u64 {
        let pid = self.cluster.servers[0].member.pid.unsigned_abs();
        memory_of(pid, "RssAnon").expect("the system has not killed the master")
    }

    /// Fills the master with other data, and checks its RAM.
    fn refill(&self) {
        let other = self.client.create_table("other").unwrap();
        // The master frees memory in the background.
        await_that("other data fills most of the master", || {
            fill_up(&other, value_of) * value_of(0).len() as u64 > memory() / 2
        });
        println!("with other data, it has {} MiB", self.resident() / MIB);
        assert!(self.resident() <= memory() + BESIDE_MEMORY);
    }
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn other_data_takes_the_memory_of_dropped_indexes_beside_one_that_stays() {
    let master = IndexedMaster::start();
    for index in 1..MAX_INDEXES_PER_TABLE {
        master.table.drop_index(&index.to_string()).unwrap();
    }
    master.refill();
    assert!(master.table.find_range("0", ..).count() as u64 >= master.rows - BATCH);
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn other_data_takes_the_memory_of_indexes_that_have_lost_most_rows() {
    let master = IndexedMaster::start();
    let removed = (0..master.rows).filter(|key| key % KEPT_DIVISOR != 0).map(|key| key.to_string());
    for batch in Vec::from_iter(removed).chunks(BATCH as usize) {
        assert!(master.table.multi_remove(batch).iter().all(Result::is_ok));
    }
    master.refill();
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn a_table_that_moves_away_or_is_dropped_gives_the_memory_of_its_indexes_back() {
    let mut master = IndexedMaster::start();
    master.cluster.json("balance off");
    master.cluster.add_server();
    let target = master.cluster.servers[1].member.id;
    // Five eighths of the hashes leave, which thins out every leaf.
    let line = format!("move rows --range 0000000000000000-9fffffffffffffff --to {target}");
    await_that("the new master takes them", || {
        master.cluster.spawn(&line).wait().unwrap().success()
    });
    await_that("the moved part is freed", || master.resident() < memory() * 5 / 8);
    master.client.drop_table("rows").unwrap();
    await_that("the rest is freed", || master.resident() < memory() / 4);
}
