//! What the load needs of a store whose servers are killed.

use std::net::SocketAddr;

use ramkeep_benches::BenchResult;

/// A store with two copies of each write.
pub(crate) trait KilledStore {
    /// Where the client with this number must send its commands at the moment.
    async fn address(&self, client: usize) -> BenchResult<SocketAddr>;

    /// Kills a server with data, starts another, and waits until the store would survive the next kill.
    async fn kill(&self) -> BenchResult<()>;
}
