//! Processes and commands of one binary, in a temporary directory.
//!
//! # Invariants
//! 1. Every stored address is a Unix socket with a relative path. So an address in a recording leads to
//!    no process outside the directory of the test that reads it.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ramkeep_cluster::blocking::{Supervised, eventually};
use ramkeep_cluster::{Binary, Up};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::client::{self, Connection};
use crate::relay::Relay;

/// The binary of this build.
pub(crate) const TODAY: &str = env!("CARGO_BIN_EXE_ramkeep");
/// The servers of every recorded cluster.
pub(crate) const SERVERS: [&str; 4] = ["server-1", "server-2", "server-3", "server-4"];

pub(crate) struct Testbed {
    binary: Binary,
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
        let root = tempfile::tempdir_in(folder).unwrap();
        Self {
            binary: Binary::new(binary.as_ref()).with("RAMKEEP_JSON", "1").within(root.path()),
            coordinators: coordinators.to_owned(),
            processes: BTreeMap::new(),
            relay: None,
            root,
        }
    }

    /// Leads the connections to processes that start from here on through a relay.
    pub(crate) fn listen_in(&mut self) -> Relay {
        self.relay.insert(Relay::default()).clone()
    }

    /// Runs later processes and commands with another binary.
    pub(crate) fn switch_to(&mut self, binary: impl AsRef<Path>) {
        self.binary = Binary::new(binary.as_ref()).with("RAMKEEP_JSON", "1").within(self.root());
    }

    /// Stops a process without ending it.
    pub(crate) fn pause(&self, name: &str) {
        let pid = rustix::process::Pid::from_child(&self.processes[name].child);
        rustix::process::kill_process(pid, Signal::STOP).unwrap();
    }

    pub(crate) fn root(&self) -> &Path {
        self.root.path()
    }

    /// The binary as a client of this cluster.
    fn client(&self) -> Binary {
        self.binary.clone().against(&self.coordinators).with("RAMKEEP_DEADLINE", "60s")
    }

    /// Starts `ramkeep up` with the directories that are here.
    pub(crate) fn up(&mut self, flags: &str) {
        let mut all = vec!["--data", self.root().to_str().unwrap()];
        all.extend(flags.split_whitespace());
        let up = Up::start(&self.binary, &all).unwrap();
        self.coordinators = up.coordinators.join(",");
        self.processes.insert("up".to_owned(), up.process);
    }

    /// Starts a process such as `server-2`. Its directory has that name, and its address is
    /// `unix:server-2.socket`.
    pub(crate) fn start(&mut self, name: &str, flags: &str) {
        self.spawn(name, flags);
        self.processes[name].announcement().unwrap();
    }

    /// As [`Self::start`], but does not wait. A server is not ready until it has joined a cluster.
    pub(crate) fn spawn(&mut self, name: &str, flags: &str) {
        let mut command = self.command_of(name, flags);
        self.supervise(name, &mut command);
    }

    /// As [`Self::spawn`]. Returns the file that gets the process's log.
    pub(crate) fn spawn_logging(&mut self, name: &str, flags: &str) -> PathBuf {
        let log = self.root().join(format!("{name}.log"));
        let file = std::fs::File::create(&log).unwrap();
        let process =
            Supervised::start_logging(&mut self.command_of(name, flags), file.into()).unwrap();
        self.processes.insert(name.to_owned(), process.killed_on_drop());
        log
    }

    fn command_of(&self, name: &str, flags: &str) -> Command {
        let (role, id) = name.split_once('-').unwrap();
        let mut command = self.binary.command();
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
        command
    }

    /// Starts a process that is killed with the testbed, whose directory is removed then anyway.
    fn supervise(&mut self, name: &str, command: &mut Command) {
        let process = Supervised::start(command).unwrap().killed_on_drop();
        self.processes.insert(name.to_owned(), process);
    }

    /// Starts the process `front` on a free port of loopback, and connects to it.
    pub(crate) fn front(&mut self) -> Connection {
        let mut command = self.binary.command();
        command.args(["resp", "--listen", "127.0.0.1:0", "--deadline", "60s"]);
        command.args(["--coordinators", &self.coordinators]);
        self.supervise("front", &mut command);
        client::connect(&self.processes["front"].announcement().unwrap().address)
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
            process.wait().unwrap();
        }
    }

    /// Runs a client's command to its end, with `input` on standard input.
    pub(crate) fn run(&self, words: &[impl AsRef<OsStr>], input: &[u8]) -> Output {
        self.client().run(words, input).unwrap()
    }

    /// Runs a command whose words have no spaces. Returns whether it succeeded.
    pub(crate) fn succeeds(&self, line: &str) -> bool {
        let words: Vec<_> = line.split(' ').collect();
        self.run(&words, &[]).status.success()
    }

    /// The lines that a command prints. It must succeed.
    pub(crate) fn lines(&self, words: &[impl AsRef<OsStr>], input: &[u8]) -> Vec<Value> {
        self.client().lines(words, input).unwrap()
    }

    /// What a command prints whose words have no spaces. It must succeed.
    pub(crate) fn json(&self, line: &str) -> Value {
        let words: Vec<_> = line.split(' ').collect();
        self.lines(&words, &[]).remove(0)
    }

    /// Creates a table of which every master has a part. Without balancing, that takes no moves.
    pub(crate) fn create_spread_table(&self, name: &str) {
        self.json("balance off");
        self.json(&format!("table create {name}"));
        self.json("balance on");
    }

    /// Raises the cluster to the newest version, as soon as its recoveries have ended.
    pub(crate) fn finish_upgrade(&self) {
        let is_finished = || self.succeeds("upgrade finish").then_some(());
        eventually("the upgrade is finished", is_finished).unwrap();
    }

    /// Waits until the cluster is whole with this many servers.
    pub(crate) fn await_servers(&self, count: usize) {
        self.client().until_whole(count).unwrap();
    }
}
