//! A program that uses what the client and the testkit have gained in release 0.1.5.
//!
//! NEVER CHANGE THIS FILE. If it stops compiling or passing, programs of users do too.
//!
//! It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`. Functions that nothing
//! calls need only compile.

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Client, Error, Table};

async fn spread_tables(client: &Client) {
    let _: Result<Table, Error> = Client::create_spread_table(client, "table").await;
    let _: fn(&BlockingClient, &str) -> Result<BlockingTable, Error> =
        BlockingClient::create_spread_table;
}

fn counters(client: &Client) -> [u64; 2] {
    [client.counters().timeouts, client.counters().reconnects]
}
