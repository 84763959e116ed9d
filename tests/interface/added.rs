//! What the client and the testkit have gained since 0.1.3, used as a program could use it.
//!
//! This file only grows. It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`.
//! Functions that nothing calls need only compile.

use ramkeep_client::blocking::*;
use ramkeep_client::*;

async fn names(client: &Client, status: &ClusterStatus, table: &MappedTable) {
    let _: Result<Table, Error> = Client::open_table(client, "t").await;
    let _: fn(&BlockingClient, &str) -> Result<BlockingTable, Error> = BlockingClient::open_table;
    let _: fn(String) -> Error = Error::UnknownTable;
    let _: [usize; 3] = [limits::MAX_KEY, limits::MAX_VALUE, limits::MAX_TABLE_NAME];
    let ServerReport { entry: ServerEntry { server, state, .. }, .. } = status.servers[0];
    let _: (ServerId, ServerState, ShortageKind) = (server, state, status.shortages[0].kind);
    let _: (&[CoordinatorReport], &[RecoveryReport]) = (&status.coordinators, &status.recoveries);
    let _: (&Tablet, TabletState) = (&table.tablets[0], table.tablets[0].state);
}

async fn increments(table: &Table, blocking: &BlockingTable) {
    let _: Vec<Result<i64, Error>> = Table::multi_increment(table, &[("key", 1)]).await;
    let _: Vec<Result<i64, Error>> = BlockingTable::multi_increment(blocking, &[("key", 1)]);
}
