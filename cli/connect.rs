//! How commands find and reach a cluster.

use std::fmt::Display;
use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_client::{Client, Error, Table};
use ramkeep_control::peers::PATIENCE;
use ramkeep_rpc::{Address, ConnectError, Identity, Link, PollMode};
use ramkeep_wire::Party;
use ramkeep_wire::hello::Refusal;

use crate::credentials::CredentialArgs;
use crate::failure::{Failure, FailureKind};
use crate::units;

/// The default of `--coordinators`.
pub(crate) const DEFAULT_COORDINATORS: [&str; 3] =
    ["127.0.0.1:7100", "127.0.0.1:7101", "127.0.0.1:7102"];

/// How long a leader is looked for where nothing listens, or where all refuse this process.
pub(crate) const CONNECT_PATIENCE: Duration = Duration::from_secs(3);

/// Flags of every command that talks to a cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectArgs {
    /// The cluster's coordinators, as host:port,... [default: 127.0.0.1:7100 to 7102]
    #[arg(long, value_delimiter = ',', value_name = "ADDRESSES")]
    pub(crate) coordinators: Option<Vec<String>>,
    #[command(flatten)]
    pub(crate) credentials: CredentialArgs,
    /// How long an operation may take
    #[arg(long, default_value = "10s", value_parser = units::duration)]
    pub(crate) deadline: Duration,
}

impl ConnectArgs {
    /// The coordinators' addresses.
    pub(crate) fn addresses(&self) -> Vec<String> {
        match &self.coordinators {
            Some(addresses) => addresses.clone(),
            None => DEFAULT_COORDINATORS.map(str::to_owned).to_vec(),
        }
    }

    /// A client of the cluster.
    pub(crate) async fn client(&self) -> Result<Client, Failure> {
        let addresses = self.addresses();
        for address in &addresses {
            address.parse::<Address>().map_err(Failure::usage)?;
        }
        let connect = |time| {
            let builder = Client::builder().coordinators(addresses.clone());
            self.credentials.give(builder.deadline(time)).connect()
        };
        let connected = find_leader(self.deadline, connect)
            .await
            .map_err(|error| match error {
                Error::Unavailable { reason } => no_answer(&addresses.join(","), reason),
                error => Failure::from(error),
            })?;
        Ok(connected.with_deadline(self.deadline))
    }

    /// A table of the cluster.
    pub(crate) async fn table(&self, name: &str) -> Result<Table, Failure> {
        let client = self.client().await?;
        client
            .table(name)
            .await
            .map_err(|error| self.failure(name, &error))
    }

    /// The failure to report when a request to the coordinators about table `name` failed.
    pub(crate) fn failure(&self, name: &str, error: &Error) -> Failure {
        match error {
            Error::Unavailable { reason } => no_answer(&self.addresses().join(","), reason),
            error => operation_failed(name, error),
        }
    }
}

/// Calls `ask` with [`CONNECT_PATIENCE`]. If a coordinator is there, but slow or without a leader,
/// calls `ask` again with the rest of the deadline.
pub(crate) async fn find_leader<T, E: Display, F: Future<Output = Result<T, E>>>(
    deadline: Duration,
    ask: impl Fn(Duration) -> F,
) -> Result<T, E> {
    let begin = Instant::now();
    let error = match ask(deadline.min(CONNECT_PATIENCE)).await {
        Err(error) => error,
        found => return found,
    };
    let (reason, rest) = (error.to_string(), deadline.saturating_sub(begin.elapsed()));
    let signs = ["does not lead", "in time", "no answer"];
    // A shorter try could end without a reason.
    if rest > PATIENCE && signs.iter().any(|sign| reason.contains(sign)) {
        tracing::info!(reason, "no leader yet; trying until the deadline");
        return ask(rest).await;
    }
    Err(error)
}

/// The failure to report when an operation on table `name` failed.
pub(crate) fn operation_failed(name: &str, error: &Error) -> Failure {
    match error {
        Error::TableNotFound => FailureKind::NoTable.saying(format_args!(
            "there is no table {name}; `ramkeep table list` shows those that exist, and \
             `ramkeep table create {name}` makes it"
        )),
        Error::Unavailable { reason } => FailureKind::Unavailable.saying(format_args!(
            "table {name} can't be used now ({reason}); `ramkeep status` shows more"
        )),
        Error::Timeout { .. } => Failure::from(error.clone())
            .because("see `ramkeep status`, or allow a longer --deadline"),
        error => error.clone().into(),
    }
}

/// The failure to report when no leader answers at `addresses`. `reason` has the words of each
/// coordinator that was tried. The try that got furthest decides the advice.
pub(crate) fn no_answer(addresses: &str, reason: impl Display) -> Failure {
    let reason = reason.to_string();
    let says = |words: &[&str]| words.iter().any(|words| reason.contains(words));
    let (kind, what, advice) = if says(&["the coordinator: ", "client lease"]) {
        let advice = "`ramkeep status` shows more";
        (FailureKind::Unavailable, "the cluster is not ready", advice)
    } else if says(&[&Refusal::Busy.to_string()]) {
        let advice = "close idle clients, or raise `ulimit -n` of the coordinators";
        (FailureKind::Unavailable, "no connection is free", advice)
    } else if says(&["is blocked"]) {
        let advice = "an operator can run `ramkeep user unblock`";
        (FailureKind::Denied, "access is refused", advice)
    } else if says(&["does not lead", "leader that was replaced"]) {
        let advice = "a majority of the coordinators must run and be reachable";
        (
            FailureKind::NoQuorum,
            "no leader with a quorum answers",
            advice,
        )
    } else if says(&["cluster's key", " certificate"]) {
        let advice = "give the cluster's --key-file or a --certificate of its authority";
        (FailureKind::Credentials, "authentication fails", advice)
    } else if says(&["protocol version"]) {
        let advice = "use the same build of ramkeep as the cluster";
        (FailureKind::Usage, "another version runs", advice)
    } else if says(&["Connection refused", "No such file"]) && !says(&["in time", "no answer"]) {
        let advice = "`ramkeep up` starts one, --coordinators names another";
        (FailureKind::NoCluster, "no cluster answers", advice)
    } else {
        let advice = "check --coordinators, the network, and that the coordinators run";
        (FailureKind::NoCluster, "no cluster answers", advice)
    };
    kind.saying(format_args!("{what} at {addresses}: {reason} ({advice})"))
}

/// Connects to a server. A server accepts only processes of its own cluster. If this process knows
/// no cluster yet, it takes the cluster id from the server's refusal and connects again.
pub(crate) async fn link_to_server(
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
