//! Runs the commands of a `ramkeep` binary, of this release or of another.
//!
//! # Invariants
//! 1. No setting of this process's environment reaches a command, except `RAMKEEP_TRACE`.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::blocking::eventually;
use crate::error::ClusterError;

/// Prefix of the variables that hold settings.
const SETTINGS: &str = "RAMKEEP_";
/// The setting that chooses what a process logs.
pub(crate) const TRACE: &str = "RAMKEEP_TRACE";
/// How long a cluster may take to become whole.
const WHOLE_TIMEOUT: &str = "90s";

/// A `ramkeep` binary, with the variables and the working directory of its commands.
#[derive(Clone, Debug)]
pub struct Binary {
    path: PathBuf,
    variables: Vec<(&'static str, String)>,
    directory: Option<PathBuf>,
}

impl Binary {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into(), variables: Vec::new(), directory: None }
    }

    /// Sets a variable for every command.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: &str) -> Self {
        self.variables.push((name, value.to_owned()));
        self
    }

    /// Sends every command to this comma-separated list of coordinators.
    #[must_use]
    pub fn against(self, coordinators: &str) -> Self {
        self.with("RAMKEEP_COORDINATORS", coordinators)
    }

    /// Runs every command in this directory, so that relative paths of sockets lead there.
    #[must_use]
    pub fn within(self, directory: &Path) -> Self {
        Self { directory: Some(directory.to_owned()), ..self }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// A command that has no arguments yet.
    pub fn command(&self) -> Command {
        let mut command = without_settings(&self.path);
        command.envs(self.variables.iter().cloned());
        if let Some(directory) = &self.directory {
            command.current_dir(directory);
        }
        command
    }

    /// Runs a command to its end, with `input` on standard input. Any exit code is a result.
    pub fn run(&self, arguments: &[impl AsRef<OsStr>], input: &[u8]) -> io::Result<Output> {
        let mut command = self.command();
        command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        if input.is_empty() {
            return command.stdin(Stdio::null()).output();
        }
        let mut child = command.stdin(Stdio::piped()).spawn()?;
        let mut stdin = child.stdin.take().expect("standard input is piped");
        // The input is written by another thread. Otherwise a command that fills its output pipe
        // before it has read everything would wait for this process, and this process for it.
        std::thread::scope(|scope| {
            // A command may end before it has read everything. Its output says why.
            scope.spawn(move || drop(stdin.write_all(input)));
            child.wait_with_output()
        })
    }

    /// Runs a command with `--json`, and returns the lines that it prints. The command must succeed.
    /// Its warnings become those of this process.
    pub fn lines(
        &self,
        arguments: &[impl AsRef<OsStr>],
        input: &[u8],
    ) -> Result<Vec<Value>, ClusterError> {
        // The flag comes first, because the arguments may have a `--`.
        let mut words = vec![OsStr::new("--json")];
        words.extend(arguments.iter().map(AsRef::as_ref));
        let output = self.run(&words, input).map_err(|error| {
            ClusterError::new(format!("cannot run {}: {error}", self.path.display()))
        })?;
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        if !output.status.success() {
            let error = ClusterError::of_command(&output);
            let line = words.join(OsStr::new(" "));
            let message = format!("`ramkeep {:.200}` failed: {error}", line.to_string_lossy());
            return Err(ClusterError { message, ..error });
        }
        let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        lines.map(|line| line.map_err(ClusterError::new)).collect()
    }

    /// Runs a command as [`Self::lines`] does, without input, and returns its first line.
    pub fn json(&self, arguments: &[&str]) -> Result<Value, ClusterError> {
        let first = self.lines(arguments, b"")?.into_iter().next();
        first.ok_or_else(|| {
            ClusterError::new(format!("`{}` has printed nothing", arguments.join(" ")))
        })
    }

    /// Waits until the cluster is whole with `servers` servers, and returns its status. The cluster
    /// may be of any release, but this binary must support `status --wait-whole`.
    pub fn until_whole(&self, servers: usize) -> Result<Value, ClusterError> {
        let servers = servers.to_string();
        self.json(&["status", "--wait-whole", "--servers", &servers, "--deadline", WHOLE_TIMEOUT])
    }

    /// Waits until the coordinators have noticed the end of a server. Until then, the cluster
    /// looks whole to them.
    pub fn until_crashed(&self, server: u64) -> Result<(), ClusterError> {
        eventually(&format!("server {server} is declared crashed"), || {
            let status = self.json(&["status"]).ok()?;
            let mut servers = status["servers"].as_array()?.iter();
            servers.all(|entry| entry["id"] != server || entry["state"] == "crashed").then_some(())
        })
    }
}

/// A command for any program, which inherits no setting of Ramkeep except `RAMKEEP_TRACE`.
pub fn without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with(SETTINGS) && name != TRACE {
            command.env_remove(name);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_and_output_may_be_longer_than_a_pipe() {
        let input = vec![7; 1 << 20];
        assert!(Binary::new("cat").run(&["-"], &input).unwrap().stdout == input);
    }

    #[test]
    fn a_command_that_ends_without_reading_its_input_has_its_exit_code() {
        let shell = Binary::new("sh").with("CODE", "3");
        let output = shell.run(&["-c", "exit $CODE"], &vec![7; 1 << 20]).unwrap();
        assert_eq!(output.status.code(), Some(3));
    }
}
