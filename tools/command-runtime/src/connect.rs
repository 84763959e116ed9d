//! How commands find and reach a cluster.

use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_client::{Client, Error, Table};
use ramkeep_rpc::{Address, ConnectError, Identity, Link, PollMode, unresolved_names};
use ramkeep_wire::Party;
use ramkeep_wire::hello::Refusal;

use crate::credentials::CredentialArgs;
use crate::diagnosis::Diagnosis;
use crate::failure::{Failure, FailureKind};
use crate::units;

/// The default of `--coordinators`.
pub const DEFAULT_COORDINATORS: [&str; 3] = ["127.0.0.1:7100", "127.0.0.1:7101", "127.0.0.1:7102"];

/// Timeout for finding a leader if no coordinator listens, or if all refuse this process.
pub const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

/// Flags of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
pub struct ConnectArgs {
    /// The cluster's coordinators, as host:port,... [default: 127.0.0.1:7100 to 7102]
    #[arg(long, value_delimiter = ',', value_name = "ADDRESSES")]
    pub coordinators: Option<Vec<String>>,
    /// How this process authenticates.
    #[command(flatten)]
    pub credentials: CredentialArgs,
    /// How long an operation may take
    #[arg(long, default_value = "10s", value_parser = units::duration)]
    pub deadline: Duration,
}

impl ConnectArgs {
    /// The coordinators' addresses.
    pub fn addresses(&self) -> Vec<String> {
        match &self.coordinators {
            Some(addresses) => addresses.clone(),
            None => DEFAULT_COORDINATORS.map(str::to_owned).to_vec(),
        }
    }

    /// A client of the cluster.
    pub async fn client(&self) -> Result<Client, Failure> {
        let addresses = parse(&self.addresses())?;
        let connect = |time| async move {
            let builder = Client::builder().coordinators(self.addresses());
            match self.credentials.apply_to(builder.deadline(time)).connect().await {
                Err(Error::Unavailable { reason }) => Err(reason),
                Err(Error::Timeout { .. }) => Err("no answer in time".to_owned()),
                other => Ok(other),
            }
        };
        let identity = self.credentials.identity()?;
        let connected = find_leader(&addresses, &identity, self.deadline, connect).await??;
        Ok(connected.with_deadline(self.deadline))
    }

    /// A table of the cluster.
    pub async fn table(&self, name: &str) -> Result<Table, Failure> {
        let table = self.client().await?.open_table(name).await;
        self.explain(name, table).await
    }

    /// Turns the error of a request to the coordinators about table `name` into a failure.
    pub async fn explain<T>(&self, name: &str, result: Result<T, Error>) -> Result<T, Failure> {
        let Err(Error::Unavailable { reason }) = result else {
            return result.map_err(|error| operation_failed(name, &error));
        };
        let addresses = parse(&self.addresses())?;
        let identity = self.credentials.identity()?;
        Err(Diagnosis::make(&addresses, &identity, &reason).await.into())
    }
}

/// Calls `attempt` with [`LEADER_SEARCH_TIMEOUT`]. If a coordinator is there, but slow or without a leader,
/// calls `attempt` again with the rest of the deadline. `attempt` fails with a reason if no leader answers.
pub(crate) async fn find_leader<T, F: Future<Output = Result<T, String>>>(
    addresses: &[Address],
    identity: &Identity,
    deadline: Duration,
    attempt: impl Fn(Duration) -> F,
) -> Result<T, Diagnosis> {
    let begin = Instant::now();
    let reason = match attempt(deadline.min(LEADER_SEARCH_TIMEOUT)).await {
        Ok(found) => return Ok(found),
        Err(reason) => reason,
    };
    // The first attempt is short, so that a wrong address or key fails before the deadline.
    let diagnosis = Diagnosis::make(addresses, identity, &reason).await;
    let remaining = deadline.saturating_sub(begin.elapsed());
    if remaining.is_zero() || !diagnosis.may_be_transient() {
        return Err(diagnosis);
    }
    tracing::info!(reason, "no leader yet; trying until the deadline");
    let reason = match attempt(remaining).await {
        Ok(found) => return Ok(found),
        Err(reason) => reason,
    };
    Err(Diagnosis::make(addresses, identity, &reason).await)
}

/// The failure to report when an operation on table `name` failed.
pub fn operation_failed(name: &str, error: &Error) -> Failure {
    match error {
        Error::TableNotFound | Error::UnknownTable(_) => {
            FailureKind::NoTable.with_message(format_args!(
                "there is no table {name}; `ramkeep table list` shows those that exist, and \
             `ramkeep table create {name}` makes it"
            ))
        }
        Error::Unavailable { reason } => FailureKind::Unavailable.with_message(format_args!(
            "table {name} can't be used now ({reason}); `ramkeep status` shows more"
        )),
        Error::Timeout { .. } => {
            let lookup = unresolved_names().into_iter().take(1);
            lookup
                .fold(Failure::from(error.clone()), Failure::because)
                .because("see `ramkeep status`, or allow a longer --deadline")
        }
        error => error.clone().into(),
    }
}

/// Parses the addresses of `--coordinators`.
pub fn parse(addresses: &[String]) -> Result<Vec<Address>, Failure> {
    let parsed: Result<Vec<Address>, _> = addresses.iter().map(|text| text.parse()).collect();
    match parsed {
        Ok(addresses) if !addresses.is_empty() => Ok(addresses),
        Ok(_) => Err(Failure::usage("--coordinators names no address")),
        Err(error) => Err(Failure::usage(error)),
    }
}

/// Connects to a server. A server accepts only processes of its own cluster. If this process knows
/// no cluster yet, it takes the cluster id from the server's refusal and connects again.
pub async fn link_to_server(
    address: &Address,
    identity: &Identity,
    to: Party,
) -> Result<Link, ConnectError> {
    let refused = match Link::connect(address, identity, to, PollMode::Never).await {
        Err(error) => error,
        link => return link,
    };
    match refused.refusal() {
        Some(Refusal::Cluster(cluster)) if identity.join(*cluster) => {
            Link::connect(address, identity, to, PollMode::Never).await
        }
        _ => Err(refused),
    }
}
