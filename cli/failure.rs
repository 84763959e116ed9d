//! How a command fails: an exit code and one line that says what happened and what to do.

use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use ramkeep_wire::coordinator::Answer;
use serde_json::{Value, json};

use crate::output::{Printer, printable};

/// Why a command did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command failed. Exit code 1.
    Failed(String),
    /// No cluster answers, or none that has a leader. Exit code 1.
    NoCluster(String),
    /// The command was used wrongly. Exit code 2.
    Usage(String),
    /// A message of the argument parser: wrong usage, or `--help`.
    Parser(Box<clap::Error>),
    /// Standard output is closed. Nothing is printed. Exit code 1.
    NoReader,
}

impl Failure {
    /// A failure of the command itself.
    pub(crate) fn new(message: impl Display) -> Self {
        Self::Failed(message.to_string())
    }

    /// Wrong usage that the argument parser could not see.
    pub(crate) fn usage(message: impl Display) -> Self {
        Self::Usage(message.to_string())
    }

    /// The coordinator's answer is of the wrong kind for the request.
    pub(crate) fn unexpected(answer: &Answer) -> Self {
        Self::new(format!("unexpected answer of the coordinator: {answer:?}"))
    }

    /// Puts context before the message.
    pub(crate) fn within(self, what: impl Display) -> Self {
        match self {
            Self::Failed(message) => Self::Failed(format!("{what}: {message}")),
            Self::NoCluster(message) => Self::NoCluster(format!("{what}: {message}")),
            other => other,
        }
    }

    /// Appends a cause to the message.
    pub(crate) fn because(self, why: impl Display) -> Self {
        match self {
            Self::Failed(message) => Self::Failed(format!("{message}; {why}")),
            Self::NoCluster(message) => Self::NoCluster(format!("{message}; {why}")),
            Self::Usage(message) => Self::Usage(format!("{message}; {why}")),
            other => other,
        }
    }

    /// Prints the failure and returns the exit code.
    pub(crate) fn report(self, output: Printer) -> ExitCode {
        let code = self.code();
        match self {
            Self::NoReader => {}
            Self::Parser(error) if !(output.is_json() && error.use_stderr()) => {
                // Printing fails only when the output is closed.
                let _ = error.print();
            }
            failure if output.is_json() => eprintln!("{}", failure.json()),
            failure => eprintln!("ramkeep: {failure}"),
        }
        ExitCode::from(code)
    }

    fn code(&self) -> u8 {
        match self {
            Self::Failed(_) | Self::NoCluster(_) | Self::NoReader => 1,
            Self::Usage(_) => 2,
            Self::Parser(error) => u8::from(error.use_stderr()) * 2,
        }
    }

    /// The kind of failure and its message, for `--json`.
    fn json(&self) -> Value {
        let error = match self {
            Self::Failed(_) => "failed",
            Self::NoCluster(_) => "no_cluster",
            Self::Usage(_) | Self::Parser(_) => "usage",
            Self::NoReader => "no_reader",
        };
        json!({ "error": error, "message": one_line(&self.to_string()) })
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Failed(message) | Self::NoCluster(message) | Self::Usage(message) => {
                f.write_str(&one_line(message))
            }
            Self::Parser(error) => Display::fmt(error, f),
            Self::NoReader => f.write_str("nobody reads standard output"),
        }
    }
}

/// Errors of writing to standard output.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::NoReader,
            _ => Self::new(format_args!("cannot write to standard output: {error}")),
        }
    }
}

impl From<ramkeep_client::Error> for Failure {
    fn from(error: ramkeep_client::Error) -> Self {
        Self::new(error)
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

fn one_line(message: &str) -> String {
    printable(&message.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_told_in_one_line() {
        assert_eq!(
            one_line("no table\n  flights; create it"),
            "no table flights; create it"
        );
        assert_eq!(one_line("it said \u{1b}[2J"), r"it said \u{1b}[2J");
    }

    #[test]
    fn a_program_is_told_what_kind_of_failure_it_is() {
        let failure = Failure::NoCluster("nobody\n  leads".to_owned()).within("status");
        let told = failure.json();
        assert_eq!(told["error"], "no_cluster");
        assert_eq!(told["message"], "status: nobody leads");
        assert_eq!(failure.code(), 1);
        assert_eq!(Failure::usage("--data").json()["error"], "usage");
        assert_eq!(Failure::usage("--data").code(), 2);
    }

    #[test]
    fn a_closed_pipe_is_no_failure_to_tell_of() {
        let error = io::Error::from(io::ErrorKind::BrokenPipe);
        assert!(matches!(Failure::from(error), Failure::NoReader));
    }
}
