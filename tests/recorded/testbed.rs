//! Processes and commands of one binary, in a temporary directory.
//!
//! # Invariants
//! 1. Every stored address is a Unix socket with a relative path. So an address in a recording leads to
//!    no process outside the directory of the test that reads it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ramkeep_cluster::blocking::{Supervised, eventually};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::client::{self, Connection};
use crate::relay::Relay;

/// The binary of this build.
pub(crate) const TODAY: &str = env!("CARGO_BIN_EXE_ramkeep");

pub(crate) struct Testbed {
    binary: PathBuf,
    /// As `--coordinators` takes them.
    pub(crate) coordinators: String,
    processes: BTreeMap<String, Supervised>,
    /// If there is one, all connections lead through it.
    relay: Option<Relay>,
    root: TempDir,
}

impl Testbed {
    pub(crate) fn new(binary: impl AsRef<Path>, coordinators: &str) -> Self {
        Self::within(&std::env::temp_dir(), binary, coordinators)
    }

    /// A testbed whose directory lies in `folder`.
    pub(crate) fn within(folder: &Path, binary: impl AsRef<Path>, coordinators: &str) -> Self {
        Self {
            binary: binary.as_ref().to_owned(),
            coordinators: coordinators.to_owned(),
            processes: BTreeMap::new(),
            relay: None,
            root: tempfile::tempdir_in(folder).unwrap(),
        }
    }

    /// Leads the connections to processes that start from here on through a relay.
    pub(crate) fn listen_in(&mut self) -> Relay {
        self.relay.insert(Relay::default()).clone()
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.env_clear().env("RAMKEEP_JSON", "1");
        command.current_dir(self.root());
        command
    }

    /// Starts `ramkeep up` with the directories that are here.
    pub(crate) fn up(&mut self, flags: &str) {
        let mut command = self.command();
        command.args(["up", "--port", "0", "--data"]);
        command.arg(self.root()).args(flags.split_whitespace());
        let up = Supervised::start(&mut command).unwrap();
        self.coordinators = up.until_ready().unwrap().1.join(",");
        self.processes.insert("up".to_owned(), up);
    }

    /// Starts a process such as `server-2`. Its directory has that name, and its address is
    /// `unix:server-2.socket`.
    pub(crate) fn start(&mut self, name: &str, flags: &str) {
        let (role, id) = name.split_once('-').unwrap();
        let mut command = self.command();
        let mut listen = format!("{name}.socket");
        command.args([role, "--data", name, "--advertise", &format!("unix:{listen}")]);
        if let Some(relay) = &self.relay {
            let front = self.root().join(listen);
            listen = format!("{name}.behind");
            relay.open(&front, &self.root().join(&listen));
        }
        command.args(["--listen", &format!("unix:{listen}")]);
        match role {
            "server" => command.args(["--coordinators", &self.coordinators]),
            _ => command.args(["--id", id]),
        };
        command.args(flags.split_whitespace());
        let process = Supervised::start(&mut command).unwrap();
        process.line().unwrap();
        self.processes.insert(name.to_owned(), process);
    }

    /// Starts the process `front` on a free port of loopback, and connects to it.
    pub(crate) fn front(&mut self) -> Connection {
        let mut command = self.command();
        command.args(["resp", "--listen", "127.0.0.1:0", "--deadline", "60s"]);
        command.args(["--coordinators", &self.coordinators]);
        let process = Supervised::start(&mut command).unwrap();
        let announcement: Value = process.line().unwrap().parse().unwrap();
        self.processes.insert("front".to_owned(), process);
        client::connect(announcement["address"].as_str().unwrap())
    }

    pub(crate) fn kill(&mut self, name: &str) {
        let mut process = self.processes.remove(name).unwrap();
        process.end(Signal::KILL).unwrap();
    }

    /// Kills all processes before one of them can react to the end of another.
    pub(crate) fn kill_all(&mut self) {
        for process in self.processes.values_mut() {
            process.child.kill().unwrap();
        }
        self.await_exits();
    }

    pub(crate) fn await_exits(&mut self) {
        for (_, mut process) in std::mem::take(&mut self.processes) {
            process.child.wait().unwrap();
        }
    }

    /// Runs a client's command to its end, with `input` on standard input.
    pub(crate) fn run(&self, words: &[impl AsRef<OsStr>], input: &[u8]) -> Output {
        let mut file: File = tempfile::tempfile().unwrap();
        file.write_all(input).unwrap();
        file.rewind().unwrap();
        let mut command = self.command();
        command.env("RAMKEEP_COORDINATORS", &self.coordinators);
        command.env("RAMKEEP_DEADLINE", "60s");
        command.args(words).stdin(file).output().unwrap()
    }

    /// Runs a command whose words have no spaces. Returns whether it succeeded.
    pub(crate) fn succeeds(&self, line: &str) -> bool {
        let words: Vec<_> = line.split(' ').collect();
        self.run(&words, &[]).status.success()
    }

    /// The lines that a command prints. It must succeed.
    pub(crate) fn lines(&self, words: &[impl AsRef<OsStr>], input: &[u8]) -> Vec<Value> {
        let output = self.run(words, input);
        let command = words[0].as_ref();
        let why = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command:?}: {why}");
        let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        lines.map(Result::unwrap).collect()
    }

    /// What a command prints whose words have no spaces. It must succeed.
    pub(crate) fn json(&self, line: &str) -> Value {
        let words: Vec<_> = line.split(' ').collect();
        self.lines(&words, &[]).remove(0)
    }

    /// Raises the cluster to the newest version, as soon as its recoveries have ended.
    pub(crate) fn finish_upgrade(&self) {
        let is_finished = || self.succeeds("upgrade finish").then_some(());
        eventually("the upgrade is finished", is_finished).unwrap();
    }

    /// Waits until so many servers are up and serve all tablets.
    pub(crate) fn await_servers(&self, count: usize) {
        let is_ready = || {
            let status = self.json("status --all");
            let all = |what: &str| status[what].as_array().unwrap().iter();
            all("servers").filter(|one| one["state"] == "up").count() == count
                && all("tablets").all(|one| one["state"] == "normal")
        };
        eventually("all tablets are served", || is_ready().then_some(())).unwrap();
    }
}
