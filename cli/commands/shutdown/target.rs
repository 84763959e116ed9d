//! Connects to one process, requests its stop, and reports the outcome.

use std::fmt;
use std::time::Duration;

use ramkeep_command_runtime::connect::link_to_server;
use ramkeep_command_runtime::survey::role_and_id;
use ramkeep_command_runtime::{Failure, FailureKind, one_line};
use ramkeep_rpc::{Address, CallError, Caller, Closed, ConnectError, HandshakeError, Identity};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::stop::{StopForecast, StopRequest, StopResponse, StopTerms, Storage};
use ramkeep_wire::{Party, postcards};
use tokio::time::{sleep, timeout};

/// The interval between two questions to a process that is not done yet.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A coordinator or a server, before its stop.
pub(super) struct StopTarget {
    pub(super) party: Party,
    address: String,
    /// A connection to it, or why it cannot be stopped.
    reached: Result<(Caller, StopTerms), StopOutcome>,
}

/// A coordinator or a server, after its stop.
pub(super) struct StoppedProcess {
    pub(super) party: Party,
    pub(super) address: String,
    pub(super) outcome: StopOutcome,
}

/// How the stop of a process has ended.
pub(super) enum StopOutcome {
    /// A server's replicas are on its disk.
    Sealed,
    /// A coordinator on a disk, or a server without a backup.
    Stopped,
    /// It has stopped, and its files are in tmpfs.
    InMemory,
    Failed(String),
    Unreachable(String),
}

/// Why a process is not ready to stop.
enum Unready {
    /// The process does not accept the caller as an operator.
    Denied(String),
    Because(StopOutcome),
}

impl Unready {
    fn unreachable(why: impl fmt::Display) -> Self {
        Self::Because(StopOutcome::Unreachable(why.to_string()))
    }
}

impl StopTarget {
    /// Connects, and asks what a stop would do. Fails if the process denies this operator.
    pub(super) async fn reach(
        party: Party,
        address: String,
        identity: Identity,
        time_limit: Duration,
    ) -> Result<Self, Failure> {
        let checked = timeout(time_limit, check(party, &address, &identity, time_limit)).await;
        let silent = || Unready::unreachable(format_args!("no answer within {time_limit:?}"));
        let reached = match checked.unwrap_or_else(|_| Err(silent())) {
            Ok(ready) => Ok(ready),
            Err(Unready::Because(outcome)) => Err(outcome),
            Err(Unready::Denied(why)) => {
                let (role, id) = role_and_id(party);
                return Err(FailureKind::Denied.with_message(format_args!(
                    "only an operator may stop {role} {id} ({why}); give an operator's --certificate"
                )));
            }
        };
        Ok(Self { party, address, reached })
    }

    pub(super) fn is_server(&self) -> bool {
        self.party.as_coordinator().is_none()
    }

    pub(super) fn storage(&self) -> Option<Storage> {
        Some(self.reached.as_ref().ok()?.1.storage)
    }

    /// The connection, if the process has answered.
    pub(super) fn caller(&self) -> Option<&Caller> {
        Some(&self.reached.as_ref().ok()?.0)
    }

    /// Stops the process, and waits for its exit. The timeout is `time_limit` plus its maximum time to seal.
    pub(super) async fn stop(self, time_limit: Duration, discards: bool) -> StoppedProcess {
        let is_server = self.is_server();
        let outcome = match self.reached {
            Err(outcome) => outcome,
            Ok((caller, terms)) => {
                let request = if discards { StopRequest::Discard } else { StopRequest::Stop };
                let longest_seal = Duration::from_micros(terms.longest_seal_us);
                let answer = call(&caller, request, time_limit.saturating_add(longest_seal)).await;
                let has_exited = answer.is_ok() && until_exit(&caller, time_limit).await;
                match answer {
                    Ok(StopResponse::Stopped) if !has_exited => StopOutcome::Unreachable(format!(
                        "it has written its files, but has not exited within {time_limit:?}"
                    )),
                    Ok(StopResponse::Stopped) => match terms.storage {
                        Storage::Disk if is_server => StopOutcome::Sealed,
                        Storage::Disk | Storage::Nothing => StopOutcome::Stopped,
                        Storage::Memory => StopOutcome::InMemory,
                    },
                    Ok(other) => failed(other),
                    Err(error) => StopOutcome::Unreachable(error.to_string()),
                }
            }
        };
        StoppedProcess { party: self.party, address: self.address, outcome }
    }
}

/// Asks a server what a stop would do, until it has heard from its backups. `None` if it does not answer.
pub(super) async fn forecast(caller: Caller, time_limit: Duration) -> Option<StopForecast> {
    let mut anew = true;
    loop {
        let payload = postcards::encode(&std::mem::take(&mut anew));
        let answer = caller.call(Kind::StopForecastRequest, &payload, time_limit).await.ok()?;
        match postcards::decode(&answer).ok()? {
            Some(forecast) => return Some(forecast),
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Confirms the answer to the stop. Returns whether the connection has ended in time, as it does with its
/// process.
async fn until_exit(caller: &Caller, time_limit: Duration) -> bool {
    let ended = async {
        while call(caller, StopRequest::Check, 2 * time_limit).await.is_ok() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(time_limit, ended).await.is_ok()
}

async fn check(
    party: Party,
    address: &str,
    identity: &Identity,
    time_limit: Duration,
) -> Result<(Caller, StopTerms), Unready> {
    let address: Address = address.parse().map_err(Unready::unreachable)?;
    let link = link_to_server(&address, identity, party).await;
    let link = link.map_err(|error| {
        if is_credential_error(&error) {
            Unready::Denied(error.to_string())
        } else {
            Unready::unreachable(error)
        }
    })?;
    let caller = Caller::new(link);
    match call(&caller, StopRequest::Check, time_limit).await {
        Ok(StopResponse::Ready(terms)) => Ok((caller, terms)),
        Ok(other) => Err(Unready::Because(failed(other))),
        Err(CallError::Closed(Closed::Refused(Refusal::Role(_)))) => {
            Err(Unready::Denied("it refuses this role".to_owned()))
        }
        Err(error) => Err(Unready::unreachable(error)),
    }
}

/// Whether this command's credentials are at fault. A failure of TLS may be that of one process's
/// own certificate, which must not keep the others from stopping.
fn is_credential_error(error: &ConnectError) -> bool {
    use Refusal::{Blocked, Key, Role, Stranger};
    let has_none =
        matches!(error, ConnectError::Handshake { error: HandshakeError::NoCredentials, .. });
    has_none || matches!(error.refusal(), Some(Key | Role(_) | Blocked(_) | Stranger))
}

async fn call(
    caller: &Caller,
    request: StopRequest,
    time_limit: Duration,
) -> Result<StopResponse, CallError> {
    let payload = postcards::encode(&request);
    let answer = caller.call(Kind::StopRequest, &payload, time_limit).await?;
    let unreadable = |error| StopResponse::Failed(format!("its answer is malformed: {error}"));
    Ok(postcards::decode(&answer).unwrap_or_else(unreadable))
}

fn failed(response: StopResponse) -> StopOutcome {
    StopOutcome::Failed(match response {
        StopResponse::Failed(why) => why,
        StopResponse::Ready(_) => "it answered that it is ready, but did not stop".to_owned(),
        StopResponse::Stopped => "it has stopped before it was asked to".to_owned(),
    })
}

impl StopOutcome {
    /// Whether the process is known to have stopped with all that it held.
    pub(super) fn is_good(&self) -> bool {
        matches!(self, Self::Sealed | Self::Stopped | Self::InMemory)
    }

    /// The name in JSON.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Sealed => "sealed",
            Self::Stopped => "stopped",
            Self::InMemory => "in_memory",
            Self::Failed(_) => "failed",
            Self::Unreachable(_) => "unreachable",
        }
    }
}

impl fmt::Display for StopOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sealed | Self::Stopped => f.write_str(self.name()),
            Self::InMemory => f.write_str("stopped; in tmpfs, so its files outlive no reboot"),
            Self::Failed(why) => write!(f, "FAILED: {}", one_line(why)),
            Self::Unreachable(why) => write!(f, "UNREACHABLE: {}", one_line(why)),
        }
    }
}
