//! Why a command has not run, and the error that its client gets.

use std::time::Duration;

use ramkeep_client::Error;
use ramkeep_wire::limits::{MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS};

use crate::data::{Exceeded, FixedLimit, Stop};
use crate::protocol::Reply;

/// A failure of a whole transaction, or of a native operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandFault {
    /// The cluster client has returned an error.
    Cluster(Error),
    /// The front has refused the command, with this error text. Nothing was changed.
    Refused(String),
    /// A memory or work limit was exceeded. Nothing was changed, as with the variants below.
    Exceeded(Exceeded),
    /// A script has exceeded a limit, with this error text. Only its own job fails.
    ScriptLimit(String),
    /// The front's `--deadline`, which has this length, has passed.
    Late(Duration),
    /// The Redis client has disconnected.
    Abandoned,
    /// A job is slow, and the jobs before it must commit without it. No client sees this fault.
    Slow,
}

impl From<Exceeded> for CommandFault {
    fn from(limit: Exceeded) -> Self {
        Self::Exceeded(limit)
    }
}

impl From<Error> for CommandFault {
    fn from(error: Error) -> Self {
        Self::Cluster(error)
    }
}

impl CommandFault {
    /// Whether nothing was changed, and a single job of the group may be the cause. Bisecting the group can
    /// then let the other jobs succeed.
    pub(super) fn may_be_job_specific(&self) -> bool {
        use Error::{Crowded, Denied, OutOfMemory, Overflow, QuotaExceeded, TransactionTooLarge};
        matches!(
            self,
            Self::Refused(_)
                | Self::Exceeded(_)
                | Self::Abandoned
                | Self::Slow
                | Self::Cluster(
                    Crowded
                        | Denied
                        | OutOfMemory
                        | Overflow
                        | QuotaExceeded
                        | TransactionTooLarge { .. }
                )
        )
    }

    /// Whether memory or a quota has no room for the changes.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Cluster(Error::OutOfMemory | Error::QuotaExceeded))
    }

    /// Whether nothing was changed, and the same command may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Cluster(error) => error.is_safe_to_repeat(),
            other => matches!(other, Self::Late(_) | Self::Exceeded(Exceeded::Front(_))),
        }
    }

    pub fn text(&self) -> String {
        let error = match self {
            Self::Refused(text) | Self::ScriptLimit(text) => return text.clone(),
            Self::Exceeded(limit) => return limit.to_string(),
            Self::Late(deadline) => {
                return format!(
                    "TRYAGAIN the command has not ended within the front's --deadline of {deadline:?}; nothing was changed"
                );
            }
            Self::Abandoned => {
                return "ERR the client has closed its side of the connection, so its command was ended; nothing was changed".to_owned();
            }
            Self::Slow => return "TRYAGAIN another command has held this one up".to_owned(),
            Self::Cluster(error) => error,
        };
        match error {
            Error::OutOfMemory | Error::QuotaExceeded => format!("OOM {error}"),
            Error::NotEnoughBackups => format!("NOREPLICAS {error}"),
            Error::TransactionTooLarge { .. } => format!(
                "ERR a command, a MULTI or a script may use {MAX_TRANSACTION_KEYS} keys and parts of collections, and write \
                 {MAX_TRANSACTION_BYTES} bytes; nothing was changed, so do it in smaller steps"
            ),
            Error::Denied => {
                "NOPERM the front's own certificate lacks the right; see `ramkeep user`".to_owned()
            }
            Error::ClusterReplaced => {
                "ERR another cluster has replaced the front's; start the front again".to_owned()
            }
            _ if error.is_safe_to_repeat() => format!("TRYAGAIN {error}"),
            _ => format!("ERR {error}"),
        }
    }
}

fn limit_error(limit: FixedLimit) -> String {
    format!("ERR {limit}; nothing was changed")
}

impl From<CommandFault> for Reply {
    fn from(fault: CommandFault) -> Self {
        Self::Error(fault.text())
    }
}

impl From<CommandFault> for Stop {
    fn from(fault: CommandFault) -> Self {
        Self::Error(fault.text())
    }
}

impl From<Stop> for Reply {
    fn from(stop: Stop) -> Self {
        Self::Error(match stop {
            Stop::Error(text) => text,
            Stop::Limit(limit) => limit_error(limit),
            Stop::Missing => "ERR the command lacks its keys; this is a bug of Ramkeep".to_owned(),
        })
    }
}

impl From<Stop> for CommandFault {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Error(text) => Self::Refused(text),
            Stop::Limit(limit) => Self::Refused(limit_error(limit)),
            Stop::Missing => Self::Cluster(Error::Protocol("a command lacks its keys".to_owned())),
        }
    }
}
