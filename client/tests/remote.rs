//! The testkit's `Cluster` for other systems than Linux. It uses the cluster that `.ci/wine` starts.

use std::path::PathBuf;
use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Client, Error};

pub(crate) struct Cluster {
    client: Option<Client>,
    /// `.ci/wine` kills a server when this file appears, and removes the file when the cluster is whole again.
    crash_request: PathBuf,
}

impl Cluster {
    pub(crate) async fn start() -> Result<Self, Error> {
        Ok(Self { client: Some(Client::from_env().await?), ..Self::start_blocking()? })
    }

    /// Drops the tables of the last test.
    pub(crate) fn start_blocking() -> Result<Self, Error> {
        // Without the script's variable, the cluster may be one whose tables somebody needs.
        let crash_request =
            std::env::var_os("CRASH_REQUEST").expect("run this with .ci/wine").into();
        let client = BlockingClient::from_env()?;
        for table in client.tables()? {
            client.drop_table(&table.name)?;
        }
        Ok(Self { client: None, crash_request })
    }

    pub(crate) fn client(&self) -> Client {
        self.client.clone().unwrap()
    }

    pub(crate) fn blocking_client(&self) -> BlockingClient {
        BlockingClient::from_env().unwrap()
    }

    pub(crate) async fn crash_server(&self) -> Result<(), Error> {
        std::fs::write(&self.crash_request, "").unwrap();
        while self.crash_request.exists() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}
