//! What the client and the testkit have gained since d219275, used as a program could use it.
//!
//! This file only grows. It names only `ramkeep_client`, `ramkeep_testkit`, `std` and `tokio`.
//! Functions that nothing calls need only compile.

use std::fmt::Debug;
use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{AccessChange, Builder, Client, Error, Rights, Scope, TableId, limits};
use ramkeep_testkit::{Cluster, ClusterBuilder};

/// A future that may be spawned.
fn send<F: Future + Send>(future: F) -> F {
    future
}

fn shared(_: &(impl Debug + Send + Sync + Unpin + 'static)) {}

const _: Duration = limits::WATCHDOG_PATIENCE;
const _: Error = Error::ClusterReplaced;

async fn from_the_environment() -> Result<BlockingClient, Error> {
    let _: Builder = Builder::from_env()?;
    let _: BlockingClient = BlockingClient::from_env()?;
    let client: Client = send(Client::from_env()).await?;
    Ok(BlockingClient::from(client))
}

/// Grants and revokes rights.
pub async fn access(client: &Client) -> Result<(), Error> {
    let (user, table) = (Some("alice".to_owned()), None::<TableId>);
    let change = AccessChange {
        scope: Scope { user, table },
        rights: Rights::READ.with(Rights::WRITE),
        granted: true,
    };
    assert!(client.change_access(change).await?.has(Rights::WRITE));
    let change = AccessChange {
        scope: Scope::default(),
        rights: Rights::ALL.without(Rights::ADMIN),
        granted: false,
    };
    assert_eq!(client.change_access(change).await?, Rights::ADMIN);
    assert_ne!("read,write".parse(), Ok(Rights::NONE));
    Ok(())
}

async fn testkit() -> Result<(), Error> {
    let builder: ClusterBuilder = ClusterBuilder::memory(Cluster::builder(), 64_u64 << 20);
    shared(&builder);
    let _: Cluster = send(ClusterBuilder::start(builder.clone())).await?;
    let _: Cluster = ClusterBuilder::start_blocking(ClusterBuilder::default())?;
    let _: Cluster = Cluster::start_blocking()?;
    let cluster: Cluster = send(Cluster::start()).await?;
    shared(&cluster);
    let _: Client = Cluster::client(&cluster);
    let _: BlockingClient = Cluster::blocking_client(&cluster);
    let _: Vec<String> = Cluster::coordinators(&cluster);
    let () = send(Cluster::crash_server(&cluster)).await?;
    Cluster::crash_server_blocking(&cluster)
}
