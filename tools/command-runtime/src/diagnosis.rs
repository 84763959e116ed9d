//! Diagnoses why no leader answers, by probing each coordinator once. The probe that gets furthest
//! determines the exit code and the advice.
//!
//! Say that two of three coordinators refuse the connection, and the third knows no leader. The
//! first two suggest that no cluster runs. The third proves that one does, so the error reports a
//! missing quorum.

use std::io::ErrorKind;

use ramkeep_coordinator_client::peers::COORDINATOR_TIMEOUT;
use ramkeep_rpc::{Address, Caller, ConnectError, HandshakeError, Identity, Link, PollMode};
use ramkeep_rpc::{LookupError, unresolved_names};
use ramkeep_wire::coordinator::{Answer, Refused, Request, Response};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Party, postcards};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::failure::{Failure, FailureKind};

/// The point at which a probe failed. Later variants are more informative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    ConnectionRefused,
    UnknownName,
    Unreachable,
    SlowLookup,
    Silence,
    NotACoordinator,
    Version,
    /// The cluster needs an upgrade first. The refusal has the advice.
    TooOld,
    Credentials,
    NoLeader,
    /// No election is possible. The coordinator supplies the reason and the advice.
    NoElection,
    Blocked,
    Busy,
    /// A leader answers, so the request itself was held up.
    NotReady,
}

impl Obstacle {
    fn of(error: &ConnectError) -> Self {
        let refusal = match error {
            ConnectError::Io { error, .. } => {
                return match error.kind() {
                    ErrorKind::ConnectionRefused | ErrorKind::NotFound => Self::ConnectionRefused,
                    _ => Self::Unreachable,
                };
            }
            ConnectError::Handshake { error, .. } => match error {
                HandshakeError::Tls(_) | HandshakeError::NoCredentials => return Self::Credentials,
                HandshakeError::NotACoordinator(_) => return Self::NotACoordinator,
                HandshakeError::Io(error) => error.get_ref().and_then(|why| why.downcast_ref()),
                error => error.refusal(),
            },
        };
        match refusal {
            Some(Refusal::Version(_)) => Self::Version,
            Some(Refusal::OldProcess | Refusal::OldCluster) => Self::TooOld,
            Some(Refusal::Key | Refusal::Stranger | Refusal::Role(_)) => Self::Credentials,
            Some(Refusal::Blocked(_)) => Self::Blocked,
            Some(Refusal::Busy) => Self::Busy,
            _ => Self::Unreachable,
        }
    }

    fn kind_and_message(self) -> (FailureKind, &'static str) {
        use FailureKind::{
            Credentials, Denied, NeedsUpgrade, NoCluster, NoQuorum, Unavailable, Usage,
        };
        match self {
            Self::ConnectionRefused | Self::Unreachable | Self::Silence => {
                (NoCluster, "no cluster answers")
            }
            Self::UnknownName | Self::SlowLookup => (NoCluster, "no cluster is found"),
            Self::NotACoordinator => (NoCluster, "no coordinator answers"),
            Self::Version => (Usage, "another version runs"),
            Self::TooOld => (NeedsUpgrade, "an earlier release runs"),
            Self::Credentials => (Credentials, "authentication fails"),
            Self::NoLeader | Self::NoElection => (NoQuorum, "no leader with a quorum answers"),
            Self::Blocked => (Denied, "access is refused"),
            Self::Busy => (Unavailable, "no connection is free"),
            Self::NotReady => (Unavailable, "the cluster is not ready"),
        }
    }

    fn advice(self) -> Option<&'static str> {
        Some(match self {
            Self::ConnectionRefused => {
                "start one with `ramkeep up`, or name yours with --coordinators"
            }
            Self::Unreachable | Self::Silence => {
                "check --coordinators, the network, and that the coordinators run"
            }
            Self::UnknownName => "check the names in --coordinators, and this machine's resolver",
            Self::SlowLookup => "check this machine's resolver, or allow a longer --deadline",
            Self::Version => {
                "the cluster is older than any that this program works with: docs/upgrading.md says \
                 how to move its data"
            }
            Self::Credentials => {
                "give the cluster's --key-file or a --certificate of its authority"
            }
            Self::NoLeader => "a majority of the coordinators must run and be reachable",
            Self::NotACoordinator | Self::NoElection | Self::TooOld => return None,
            Self::Blocked => "an operator can run `ramkeep user unblock`",
            Self::Busy => "close idle clients, or raise `ulimit -n` of the coordinators",
            Self::NotReady => "`ramkeep status` shows more",
        })
    }
}

/// Why a request to the coordinators got no answer.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    obstacle: Obstacle,
    /// The coordinators whose probes failed with this obstacle.
    at: Vec<String>,
    detail: String,
}

impl Diagnosis {
    /// Probes each coordinator, and then the leader that it names, for [`COORDINATOR_TIMEOUT`] each.
    /// `reason` is what the failed request itself reported.
    pub(crate) async fn make(addresses: &[Address], identity: &Identity, reason: &str) -> Self {
        let mut probes = JoinSet::new();
        for address in addresses {
            let address = address.clone();
            let identity = identity.clone();
            probes.spawn(async move { (probe(&address, &identity).await, address.to_string()) });
        }
        let mut probes = probes.join_all().await;
        // Of several explanations, the longest is that of the coordinator that knows most.
        probes.sort_by_key(|((obstacle, detail), at)| (*obstacle, detail.len(), at.clone()));
        let furthest = probes.last().map(|(outcome, _)| outcome.clone());
        probes.retain(|(outcome, _)| Some(outcome) == furthest.as_ref());
        let (obstacle, detail) = match furthest {
            Some((Obstacle::NotReady, _)) | None => (Obstacle::NotReady, reason.to_owned()),
            Some(outcome) => outcome,
        };
        let at = probes.into_iter().map(|(_, address)| address).collect();
        Self { obstacle, at, detail }
    }

    /// Whether a coordinator may be there that is only slow, or waits for an election.
    pub(crate) fn may_be_transient(&self) -> bool {
        use Obstacle::{NoElection, NoLeader, NotReady, Silence, SlowLookup};
        matches!(self.obstacle, SlowLookup | Silence | NoLeader | NoElection | NotReady)
    }
}

impl From<Diagnosis> for Failure {
    fn from(found: Diagnosis) -> Self {
        let (kind, what) = found.obstacle.kind_and_message();
        let failure =
            kind.with_message(format_args!("{what} at {}: {}", found.at.join(","), found.detail));
        match found.obstacle.advice() {
            Some(advice) => failure.because(advice),
            None => failure,
        }
    }
}

/// Probes one coordinator, and then the leader that it names.
async fn probe(address: &Address, identity: &Identity) -> (Obstacle, String) {
    let leader = match query_status(address, identity).await {
        Ok(Answer::Refused(Refused::NotLeader { leader, why, .. })) => match (leader, why) {
            (_, Some(why)) => return (Obstacle::NoElection, why),
            (None, None) => return (Obstacle::NoLeader, "no leader is elected yet".to_owned()),
            (Some(leader), None) => leader,
        },
        Ok(_) => return (Obstacle::NotReady, String::new()),
        Err(outcome) => return outcome,
    };
    let answer = match leader.parse() {
        Ok(address) => query_status(&address, identity).await,
        Err(error) => Err((Obstacle::Unreachable, format!("{error}"))),
    };
    let (obstacle, detail) = match answer {
        Ok(Answer::Refused(Refused::NotLeader { .. })) => {
            (Obstacle::NoLeader, "that coordinator is not the leader".to_owned())
        }
        Ok(_) => return (Obstacle::NotReady, String::new()),
        Err(outcome) => outcome,
    };
    // One coordinator has answered, so the cluster exists even if its leader is unreachable.
    (obstacle.max(Obstacle::NoLeader), format!("the last leader is at {leader}: {detail}"))
}

async fn query_status(
    address: &Address,
    identity: &Identity,
) -> Result<Answer, (Obstacle, String)> {
    if let Some(outcome) = lookup_obstacle(address) {
        return Err(outcome);
    }
    let asked = timeout(COORDINATOR_TIMEOUT, async {
        let link = Link::connect(address, identity, Party::NONE, PollMode::Never).await;
        let caller = Caller::new(link.map_err(|error| (Obstacle::of(&error), cause(&error)))?);
        let request = postcards::encode(&Request::Status);
        let answer = caller.call(Kind::CoordinatorRequest, &request, COORDINATOR_TIMEOUT).await;
        let answer = answer.map_err(|error| (Obstacle::Silence, error.to_string()))?;
        let response = postcards::decode::<Response>(&answer);
        response.map_err(|error| (Obstacle::Version, error.to_string()))
    });
    let late = |_| Err((Obstacle::Silence, "no answer in time".to_owned()));
    let answered = asked.await.unwrap_or_else(late);
    Ok(answered.map_err(|outcome| lookup_obstacle(address).unwrap_or(outcome))?.answer)
}

/// The known DNS failure of this address, if any. Another lookup would only block again.
fn lookup_obstacle(address: &Address) -> Option<(Obstacle, String)> {
    let Address::Tcp { host, .. } = address else {
        return None;
    };
    let error = unresolved_names().into_iter().find(|error| error.host() == host)?;
    let obstacle = match error {
        LookupError::Slow(_) => Obstacle::SlowLookup,
        LookupError::Failed(..) => Obstacle::UnknownName,
    };
    Some((obstacle, error.to_string()))
}

/// The error without the address, so that several coordinators can share it.
fn cause(error: &ConnectError) -> String {
    match error {
        ConnectError::Io { error, .. } => error.to_string(),
        ConnectError::Handshake { error, .. } => error.to_string(),
    }
}
