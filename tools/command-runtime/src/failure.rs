//! How a command fails: an exit code and one line that says what happened and what to do.

use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use clap::error::ContextKind;
use clap::error::ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
use ramkeep_client::Error;
use ramkeep_cluster::ClusterError;
use ramkeep_rpc::BindError;
use ramkeep_wire::coordinator::Answer;
use serde_json::{Value, json};

use crate::output::{Printer, one_line, parent_reports};
use crate::spool;

/// The kinds of failure that a script can tell apart. `docs/errors.md` lists their causes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The key does not exist.
    NotFound,
    /// A drill or a benchmark has not passed.
    NotPassed,
    /// The command was used wrongly.
    Usage,
    /// A key or certificate is unusable or not accepted.
    Credentials,
    /// The condition of an operation does not hold.
    Rejected,
    /// No coordinator answers.
    NoCluster,
    /// Coordinators answer, but none is the leader.
    NoQuorum,
    /// The cluster cannot serve the request now.
    Unavailable,
    /// The deadline has passed.
    Timeout,
    /// The table does not exist.
    NoTable,
    /// The caller lacks a right or a role.
    Denied,
    /// A size, a count or a quota is exceeded.
    Limit,
    /// The object to increment is not a counter.
    NotACounter,
    /// The counter would overflow.
    Overflow,
    /// A master or the backups are full.
    OutOfMemory,
    /// Too few backups are up for a write.
    NotEnoughBackups,
    /// An operation that the cluster's version lacks.
    NeedsUpgrade,
    /// Anything else.
    Other,
}

impl FailureKind {
    /// A failure of this kind.
    pub fn with_message(self, message: impl Display) -> Failure {
        match self {
            Self::Usage => Failure::usage(message),
            kind => Failure::Failed(kind, message.to_string()),
        }
    }

    /// The exit code, and the name in JSON. Scripts rely on both.
    fn code_and_name(self) -> (u8, &'static str) {
        match self {
            Self::NotFound => (1, "not_found"),
            Self::NotPassed => (1, "not_passed"),
            Self::Usage => (2, "usage"),
            Self::Credentials => (2, "credentials"),
            Self::Rejected => (3, "rejected"),
            Self::NoCluster => (4, "no_cluster"),
            Self::NoQuorum => (4, "no_quorum"),
            Self::Unavailable => (4, "unavailable"),
            Self::Timeout => (4, "timeout"),
            Self::NoTable => (5, "no_table"),
            Self::Denied => (5, "denied"),
            Self::Limit => (5, "limit"),
            Self::NotACounter => (5, "not_a_counter"),
            Self::Overflow => (5, "overflow"),
            Self::OutOfMemory => (5, "out_of_memory"),
            Self::NotEnoughBackups => (5, "not_enough_backups"),
            Self::NeedsUpgrade => (5, "needs_upgrade"),
            Self::Other => (5, "failed"),
        }
    }
}

/// Why a command did not succeed.
#[derive(Debug)]
pub enum Failure {
    /// The command failed.
    Failed(FailureKind, String),
    /// The command was used wrongly. Exit code 2.
    Usage(String),
    /// The help or the version, from the argument parser.
    Parser(Box<clap::Error>),
    /// Standard output is closed. Nothing is printed. Exit code 5.
    NoReader,
    /// A child program failed with this exit code. Nothing is printed.
    ChildExit(u8),
}

impl Failure {
    /// A failure of no particular kind. Exit code 5.
    pub fn new(message: impl Display) -> Self {
        FailureKind::Other.with_message(message)
    }

    /// Wrong usage that the argument parser could not see.
    pub fn usage(message: impl Display) -> Self {
        Self::Usage(message.to_string())
    }

    /// The coordinator's answer is of the wrong kind for the request.
    pub fn unexpected(answer: &Answer) -> Self {
        tracing::debug!(?answer, "an answer does not fit its request");
        Self::new("the coordinator's answer does not fit the request; `--trace debug` shows it")
    }

    /// Puts context before the message.
    pub fn within(self, what: impl Display) -> Self {
        match self {
            Self::Failed(kind, message) => Self::Failed(kind, format!("{what}: {message}")),
            other => other,
        }
    }

    /// Appends a cause to the message.
    pub fn because(self, why: impl Display) -> Self {
        match self {
            Self::Failed(kind, message) => Self::Failed(kind, format!("{message}; {why}")),
            Self::Usage(message) => Self::Usage(format!("{message}; {why}")),
            other => other,
        }
    }

    /// Prints the failure and returns the exit code.
    pub fn report(self, output: Printer) -> ExitCode {
        let code = self.code();
        match self {
            Self::NoReader | Self::ChildExit(_) => {}
            Self::Parser(error) if !(output.is_json() && error.use_stderr()) => {
                // Printing fails only when the output is closed.
                let _ = error.print();
            }
            failure if parent_reports() => drop(Printer::new(true).line("", &failure.json())),
            failure if output.is_json() => spool::log_object(&failure.json()),
            failure => spool::log_error(format_args!("ramkeep: {failure}")),
        }
        ExitCode::from(code)
    }

    #[must_use]
    pub fn kind(&self) -> FailureKind {
        match self {
            Self::Failed(kind, _) => *kind,
            Self::Usage(_) | Self::Parser(_) => FailureKind::Usage,
            Self::NoReader | Self::ChildExit(_) => FailureKind::Other,
        }
    }

    fn code(&self) -> u8 {
        match self {
            Self::Parser(help) if !help.use_stderr() => 0,
            Self::ChildExit(code) => *code,
            _ => self.kind().code_and_name().0,
        }
    }

    /// The kind of failure and its message, for `--json`.
    fn json(&self) -> Value {
        let (_, error) = self.kind().code_and_name();
        json!({ "error": error, "message": one_line(&self.to_string()) })
    }
}

impl std::error::Error for Failure {}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Failed(_, message) | Self::Usage(message) => f.write_str(&one_line(message)),
            Self::Parser(error) => Display::fmt(error, f),
            Self::NoReader => f.write_str("standard output is closed"),
            Self::ChildExit(code) => write!(f, "the command has exited with {code}"),
        }
    }
}

/// Adds no context: the error, or [`Failure::within`], must name the file.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::NoReader,
            _ => Self::new(error),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let kind = match error {
            Error::Config(_) | Error::EmptyKey | Error::InvalidTableName => FailureKind::Usage,
            Error::NotOrdered | Error::InvalidIndex(_) => FailureKind::Usage,
            Error::IndexNotFound => FailureKind::NoTable,
            Error::KeyFile(_) => FailureKind::Credentials,
            Error::Rejected { .. } | Error::BelowRemoval { .. } => FailureKind::Rejected,
            Error::Unavailable { .. } | Error::ClusterReplaced => FailureKind::Unavailable,
            Error::Timeout { .. } => FailureKind::Timeout,
            Error::TableNotFound | Error::UnknownTable(_) => FailureKind::NoTable,
            Error::Denied => FailureKind::Denied,
            Error::TooLarge | Error::Crowded | Error::QuotaExceeded | Error::LimitReached(_) => {
                FailureKind::Limit
            }
            Error::InvalidVersion => FailureKind::Limit,
            Error::NeedsUpgrade { .. } => FailureKind::NeedsUpgrade,
            Error::NotACounter => FailureKind::NotACounter,
            Error::Overflow => FailureKind::Overflow,
            Error::OutOfMemory | Error::NoRoomForIndex => FailureKind::OutOfMemory,
            Error::NotEnoughBackups => FailureKind::NotEnoughBackups,
            _ => FailureKind::Other,
        };
        kind.with_message(error)
    }
}

impl From<BindError> for Failure {
    fn from(error: BindError) -> Self {
        match error {
            BindError::NotLoopback(_) | BindError::Resolve { .. } => Self::usage(error),
            _ => Self::new(error),
        }
    }
}

/// A child gets its flags from this command, so its usage errors count as this command's.
impl From<ClusterError> for Failure {
    fn from(error: ClusterError) -> Self {
        let mut own = [FailureKind::Usage, FailureKind::Credentials].into_iter();
        let kind = own.find(|kind| error.kind.as_deref() == Some(kind.code_and_name().1));
        kind.unwrap_or(FailureKind::Other).with_message(error)
    }
}

/// Keeps the parser's error message and tips. The usage text is left to `--help`.
impl From<clap::Error> for Failure {
    fn from(mut error: clap::Error) -> Self {
        if !error.use_stderr() || error.kind() == DisplayHelpOnMissingArgumentOrSubcommand {
            return Self::Parser(Box::new(error));
        }
        error.remove(ContextKind::Usage);
        let text = error.to_string();
        let text = text.trim_start_matches("error: ");
        // The last paragraph points to `--help`.
        let what = text.rsplit_once("\n\n").map_or(text, |(what, _)| what);
        Self::usage(what.replace("\n\n", "; ")).because("see --help")
    }
}

/// A task of this program that panicked.
impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new(error)
    }
}

impl From<getrandom::Error> for Failure {
    fn from(error: getrandom::Error) -> Self {
        Self::new(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_told_what_kind_of_failure_it_is() {
        let failure = FailureKind::NoCluster.with_message("no\n  leader").within("status");
        let told = failure.json();
        assert_eq!(told["error"], "no_cluster");
        assert_eq!(told["message"], "status: no leader");
        assert_eq!(failure.code(), 4);
        assert_eq!(Failure::usage("--data").json()["error"], "usage");
        assert_eq!(Failure::usage("--data").code(), 2);
    }

    #[test]
    fn a_feature_that_waits_for_the_upgrade_has_a_kind_of_its_own() {
        let failure = Failure::from(Error::NeedsUpgrade { feature: "a touch" });
        assert_eq!(failure.json()["error"], "needs_upgrade");
        assert_eq!(failure.code(), 5);
    }

    #[test]
    fn the_error_of_a_file_does_not_blame_standard_output() {
        let failure = Failure::from(io::Error::other("it is gone")).within("frames");
        assert_eq!(failure.to_string(), "frames: it is gone");
    }

    #[test]
    fn a_closed_pipe_is_no_failure_to_tell_of() {
        let error = io::Error::from(io::ErrorKind::BrokenPipe);
        assert!(matches!(Failure::from(error), Failure::NoReader));
    }
}
