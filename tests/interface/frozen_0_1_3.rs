//! A program that uses what the client and the testkit have gained in release 0.1.3.
//!
//! NEVER CHANGE THIS FILE. If it stops compiling or passing, programs of users do too.
//!
//! It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`. Functions that nothing
//! calls need only compile.

use ramkeep_client::blocking::{BlockingClient, BlockingLockGuard, BlockingTransaction};
use ramkeep_client::limits::MAX_LOCKS;
use ramkeep_client::session::ClientSession;
use ramkeep_client::{Client, Error, LockGuard, TableId, Transaction};

fn required_locks() {
    let _: fn(&mut Transaction, &LockGuard) = Transaction::require_lock;
    let _: fn(&mut BlockingTransaction, &BlockingLockGuard) = BlockingTransaction::require_lock;
    let _: (Error, usize) = (Error::LockLost, MAX_LOCKS);
}

async fn commits(client: &Client, session: &ClientSession<()>, table: TableId) {
    let _: fn(&Client, bool) -> Client = Client::with_fast_commits;
    let _: fn(&BlockingClient, bool) -> BlockingClient = BlockingClient::with_fast_commits;
    let _: Result<(), Error> = Client::keep_together(client, "table", true).await;
    let _: fn(&BlockingClient, &str, bool) -> Result<(), Error> = BlockingClient::keep_together;
    let _: bool = ClientSession::is_on_one_master(session, table);
    let _: bool = ClientSession::master_of(session, table, b"key").is_some();
}
