//! The assertions and defaults that tests add to [`Binary`] and [`Up`].

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_client::blocking::BlockingClient;
pub(crate) use ramkeep_cluster::blocking::is_gone;
use ramkeep_cluster::blocking::{
    self, Supervised, WAIT_TIMEOUT, eventually, eventually_within, relay_log,
};
use ramkeep_cluster::{Announcement, Binary, Up};
use ramkeep_rpc::{Identity, Link, PollMode};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Party, PeerId, ServerId};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Bytes that a master has in these tests.
pub(crate) const MEMORY: u64 = 64 << 20;
/// The timeout for a series of moves. Beside other tests, an unoptimised master takes 10 s to move 10,000 objects.
const MOVES_TIMEOUT: Duration = Duration::from_secs(120);

/// The binary under test.
pub(crate) fn binary() -> Binary {
    with_slow_failure_detection(Path::new(env!("CARGO_BIN_EXE_ramkeep")))
}

/// The optimised binary in the same target directory.
pub(crate) fn release_binary() -> Binary {
    with_slow_failure_detection(
        &Path::new(env!("CARGO_BIN_EXE_ramkeep")).with_file_name("../release/ramkeep"),
    )
}

/// Tests that run side by side can starve a server without warning.
fn with_slow_failure_detection(path: &Path) -> Binary {
    Binary::new(path).with("RAMKEEP_SUSPECT_AFTER", "2s")
}

/// A command of the binary under test.
pub(crate) fn ramkeep() -> Command {
    binary().command()
}

/// Runs `ramkeep` to its end.
pub(crate) fn run(arguments: &[&str]) -> CommandOutput {
    CommandOutput(binary().run(arguments, b"").unwrap())
}

/// Starts a child whose standard error is shown only if the test fails.
pub(crate) fn spawn(command: &mut Command) -> Child {
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    relay_log(&mut child);
    child
}

/// The output and exit status of a finished command.
#[derive(Debug)]
pub(crate) struct CommandOutput(pub(crate) Output);

impl CommandOutput {
    pub(crate) fn code(&self) -> i32 {
        self.0.status.code().unwrap_or(-1)
    }

    pub(crate) fn stdout(&self) -> String {
        String::from_utf8(self.0.stdout.clone()).unwrap()
    }

    pub(crate) fn stderr(&self) -> String {
        String::from_utf8(self.0.stderr.clone()).unwrap()
    }

    /// Succeeded, and this is the JSON it printed.
    pub(crate) fn json(&self) -> Value {
        assert_eq!(self.code(), 0, "{self:?}");
        serde_json::from_str(&self.stdout()).unwrap()
    }

    /// Failed with this code, and said so in one line on standard error only. A wait may report its progress.
    pub(crate) fn assert_failed(&self, code: i32, words: &str) {
        assert_eq!(self.code(), code, "{self:?}");
        assert!(self.0.stdout.is_empty(), "{self:?}");
        assert!(self.stderr().contains(words), "{self:?}");
        let is_progress = |line: &str| line.starts_with("ramkeep: repairing: ");
        assert_eq!(self.stderr().lines().filter(|line| !is_progress(line)).count(), 1, "{self:?}");
    }
}

/// A process's [`Announcement`], in the types that tests compare and signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) role: String,
    pub(crate) id: u64,
    pub(crate) pid: i32,
    pub(crate) address: String,
}

impl From<Announcement> for Member {
    fn from(Announcement { role, id, pid, address, .. }: Announcement) -> Self {
        Self { role: role.name().to_owned(), id, pid: pid.cast_signed(), address }
    }
}

impl Member {
    /// The process's name in envelopes.
    pub(crate) fn party(&self) -> Party {
        match self.role.as_str() {
            "coordinator" => Party::coordinator(PeerId(self.id.try_into().unwrap())),
            _ => Party::server(ServerId(self.id)),
        }
    }

    /// Connects without the client library. The first refusal provides the cluster id.
    pub(crate) async fn link(&self, identity: &Identity) -> Link {
        let address = self.address.parse().unwrap();
        let connect = || Link::connect(&address, identity, self.party(), PollMode::Never);
        match connect().await {
            Ok(link) => link,
            Err(refused) => {
                let Some(Refusal::Cluster(cluster)) = refused.refusal() else {
                    panic!("{refused}");
                };
                assert!(identity.join(*cluster), "{refused}");
                connect().await.unwrap()
            }
        }
    }

    pub(crate) fn kill(&self) {
        blocking::kill(self.pid).unwrap();
    }
}

/// A running `ramkeep up`.
pub(crate) struct Cluster {
    pub(crate) up: Up,
    pub(crate) members: Vec<Member>,
    /// The coordinators, as `--coordinators` takes them.
    pub(crate) coordinators: String,
    /// The coordinators, one by one.
    pub(crate) addresses: Vec<String>,
    /// Whether neither its files nor its log outlive it, so that no test can see how it ends.
    is_disposable: bool,
}

impl Cluster {
    /// Starts a cluster on free ports, with little memory.
    pub(crate) fn start(flags: &[&str]) -> Self {
        Self::start_with(MEMORY, flags)
    }

    /// Starts a cluster whose processes log to `log`.
    pub(crate) fn start_logging(flags: &[&str], log: Stdio) -> Self {
        Self::launch(MEMORY, flags, log)
    }

    /// Starts a cluster with this many bytes for each master.
    pub(crate) fn start_with(memory: u64, flags: &[&str]) -> Self {
        let mut cluster = Self::launch(memory, flags, Stdio::piped());
        cluster.is_disposable = !flags.iter().any(|flag| flag.starts_with("--data"));
        cluster
    }

    /// Starts a cluster with this many bytes for each master, whose processes log to `log`.
    pub(crate) fn launch(memory: u64, flags: &[&str], log: Stdio) -> Self {
        let memory = memory.to_string();
        let flags = [&["--memory", &memory], flags].concat();
        let up = Up::start_logging(&binary(), &flags, log).unwrap();
        Self {
            members: up.members.iter().map(|member| Member::from(member.clone())).collect(),
            coordinators: up.coordinators.join(","),
            addresses: up.coordinators.clone(),
            up,
            is_disposable: false,
        }
    }

    /// The next event that `up` prints.
    pub(crate) fn next_event(&self) -> Value {
        self.up.process.line().unwrap().parse().unwrap()
    }

    pub(crate) fn of_role(&self, role: &str) -> Vec<&Member> {
        self.members.iter().filter(|member| member.role == role).collect()
    }

    /// Runs a command against this cluster.
    pub(crate) fn run(&self, arguments: &[&str]) -> CommandOutput {
        self.run_with(arguments, b"")
    }

    /// Runs a command against this cluster, with bytes on standard input.
    pub(crate) fn run_with(&self, arguments: &[&str], input: &[u8]) -> CommandOutput {
        CommandOutput(self.up.binary.run(arguments, input).unwrap())
    }

    /// Runs a command that must succeed; the JSON it printed.
    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        let mut arguments = arguments.to_vec();
        arguments.push("--json");
        self.run(&arguments).json()
    }

    /// Creates a table of which every master has a part, so that a fault of any server hits it.
    pub(crate) fn create_spread_table(&self, name: &str) {
        let client = BlockingClient::connect(&self.addresses).unwrap();
        client.with_deadline(WAIT_TIMEOUT).create_spread_table(name).unwrap();
    }

    /// A table's entry in `table list`.
    pub(crate) fn listed_table(&self, name: &str) -> Value {
        let listed = self.json(&["table", "list", "--deadline", "30s"]);
        let tables = listed["tables"].as_array().unwrap();
        tables.iter().find(|table| table["name"] == name).unwrap().clone()
    }

    /// The servers of `up` that have a part of this table.
    pub(crate) fn owners_of(&self, table: &str) -> Vec<&Member> {
        let listed = self.listed_table(table);
        let ids = listed["servers"].as_array().unwrap();
        let mut servers = self.of_role("server");
        servers.retain(|server| ids.contains(&Value::from(server.id)));
        servers
    }

    /// Waits until the report of `balance status` meets the condition, which may take a series of moves.
    pub(crate) fn await_balance(&self, mut condition: impl FnMut(&Value) -> bool) {
        let mut report = Value::Null;
        let waited = eventually_within(MOVES_TIMEOUT, "the moves end", || {
            report = self.json(&["balance", "status"]);
            condition(&report).then_some(())
        });
        waited.unwrap_or_else(|error| panic!("{error}: {report:#}"));
    }

    /// Waits until no move is open or due.
    pub(crate) fn await_even(&self) {
        self.await_balance(|report| report["even"] == true);
    }

    /// Sends a signal to `up` itself and waits for its end.
    pub(crate) fn end(&mut self, signal: Signal) {
        self.up.process.end(signal).unwrap();
    }
}

/// An orderly stop takes a second, which is longer than many tests.
impl Drop for Cluster {
    fn drop(&mut self) {
        if self.is_disposable && matches!(self.up.process.child.try_wait(), Ok(None)) {
            // The pid of a member that has ended may belong to another process.
            let parent = format!("\nPPid:\t{}\n", self.up.process.pid());
            for Member { pid, .. } in &self.members {
                let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
                if status.is_ok_and(|status| status.contains(&parent)) {
                    let _ = kill_process(Pid::from_raw(*pid).unwrap(), Signal::KILL);
                }
            }
        }
    }
}

/// A cluster for tests that harm no process, and keep to their own tables or keys. It runs while any
/// of them does, and tests begin in the order of their names, so those of one file mostly get the same.
pub(crate) struct SharedCluster(Mutex<Weak<Cluster>>);

impl SharedCluster {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    pub(crate) fn get_or_start(&self, start: fn() -> Cluster) -> Arc<Cluster> {
        let mut running = self.0.lock();
        let cluster = running.upgrade().unwrap_or_else(|| Arc::new(start()));
        *running = Arc::downgrade(&cluster);
        cluster
    }
}

/// A process started apart from `up`, killed with its test.
pub(crate) struct Apart {
    pub(crate) process: Supervised,
    pub(crate) member: Member,
}

impl Apart {
    /// Starts a process, and waits until it announces itself.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_logging(arguments, Stdio::piped())
    }

    /// Starts a process that logs to `log`.
    pub(crate) fn start_logging(arguments: &[&str], log: Stdio) -> Self {
        Self::launch(ramkeep().args(arguments).arg("--json"), log)
    }

    /// Starts any command that announces a process in JSON, such as one within a shell or a cgroup.
    pub(crate) fn launch(command: &mut Command, log: Stdio) -> Self {
        let process = Supervised::start_logging(command, log).unwrap().killed_on_drop();
        Self { member: process.announcement().unwrap().into(), process }
    }
}

pub(crate) fn send(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

/// Stops a process, and waits until every thread of it has stopped: until then it may answer.
pub(crate) fn suspend(pid: i32) {
    send(pid, Signal::STOP);
    let sleeps = |thread: &Path| {
        let stat = std::fs::read_to_string(thread.join("stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next());
        state == Some('T')
    };
    await_that("a process sleeps", || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
        threads.flatten().all(|thread| sleeps(&thread.path()))
    });
}

/// Waits until the condition holds.
pub(crate) fn await_that(what: &str, mut so: impl FnMut() -> bool) {
    eventually(what, || so().then_some(())).unwrap();
}

/// The command line of a running process.
pub(crate) fn arguments_of(pid: i32) -> Vec<String> {
    let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    line.trim_end_matches('\0').split('\0').map(str::to_owned).collect()
}
