//! How a drill's clients connect to its cluster, and their deadlines.

use std::ffi::OsString;
use std::time::Duration;

use ramkeep_client::{Builder, Client};
use ramkeep_cluster::Namespace;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::{CredentialArgs, Failure};
use ramkeep_time_text::format_duration;

/// The table of the workload.
pub(crate) const TABLE: &str = "drill";
/// Deadline of an operation in drills that kill no master.
pub(crate) const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// Deadline of an operation during loading. Creating many tables is slow.
pub(super) const LOAD_DEADLINE: Duration = Duration::from_secs(60);
/// How long an operation may wait for its tablet to be recovered.
pub(crate) const RECOVERY_DEADLINE: Duration = Duration::from_secs(30);

/// How clients reach a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterAccess {
    /// The addresses of the coordinators.
    pub(crate) addresses: Vec<String>,
    /// The clients' credentials.
    pub(crate) credentials: CredentialArgs,
    /// The workload's network namespace. `None` for that of the drill.
    pub(crate) namespace: Option<Namespace>,
}

impl ClusterAccess {
    /// Moves this thread into the clients' namespace, and connects.
    pub(crate) async fn enter_and_connect(&self) -> Result<Client, Failure> {
        if let Some(namespace) = &self.namespace {
            namespace.enter()?;
        }
        self.connect().await
    }

    /// The addresses and credentials, as the settings of a client.
    pub(crate) fn builder(&self) -> Builder {
        self.credentials.apply_to(Client::builder().coordinators(self.addresses.clone()))
    }

    /// The addresses and credentials, as the flags of a command that outwaits a recovery.
    pub(crate) fn flags(&self) -> Vec<OsString> {
        let mut flags: Vec<OsString> = vec![
            "--coordinators".into(),
            self.addresses.join(",").into(),
            format!("--deadline={}", format_duration(RECOVERY_DEADLINE)).into(),
        ];
        if let Some(certificate) = &self.credentials.certificate {
            flags.extend(["--certificate".into(), certificate.into()]);
        }
        flags
    }

    /// Connects a client whose operations outwait a recovery.
    pub(crate) async fn connect_for_recovery(&self) -> Result<Client, Failure> {
        Ok(self.connect().await?.with_deadline(RECOVERY_DEADLINE))
    }

    pub(crate) async fn connect(&self) -> Result<Client, Failure> {
        // There may be no leader for a while.
        let builder = self.builder().deadline(WAIT_TIMEOUT);
        Ok(builder.connect().await?.with_deadline(DEFAULT_DEADLINE))
    }
}
