//! Runs `ramkeep` and checks its output.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use ramkeep_cluster::blocking::{Supervised, eventually};
use ramkeep_rpc::{Identity, Link, PollMode};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Party, PeerId, ServerId};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Bytes that a master has in these tests.
pub(crate) const MEMORY: u64 = 64 << 20;

/// The program under test, with nothing of the environment's settings.
pub(crate) fn ramkeep() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ramkeep"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RAMKEEP_") && name != "RAMKEEP_TRACE" {
            command.env_remove(name);
        }
    }
    // Tests that run side by side can starve a server without warning.
    command.env("RAMKEEP_SUSPECT_AFTER", "2s");
    command
}

/// Runs `ramkeep` to its end.
pub(crate) fn run(arguments: &[&str]) -> Done {
    Done(ramkeep().args(arguments).stdin(Stdio::null()).output().unwrap())
}

/// The output and exit status of a finished command.
#[derive(Debug)]
pub(crate) struct Done(pub(crate) Output);

impl Done {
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

    /// Failed with this code, and said so in one line on standard error only.
    pub(crate) fn assert_failed(&self, code: i32, words: &str) {
        assert_eq!(self.code(), code, "{self:?}");
        assert!(self.0.stdout.is_empty(), "{self:?}");
        assert!(self.stderr().contains(words), "{self:?}");
        assert_eq!(self.stderr().lines().count(), 1, "{self:?}");
    }
}

/// A process of a cluster, as `up` announced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) role: String,
    pub(crate) id: u64,
    pub(crate) pid: i32,
    pub(crate) address: String,
}

impl Member {
    pub(crate) fn read(event: &Value) -> Self {
        Self {
            role: event["role"].as_str().unwrap().to_owned(),
            id: event["id"].as_u64().unwrap(),
            pid: event["pid"].as_i64().unwrap().try_into().unwrap(),
            address: event["address"].as_str().unwrap().to_owned(),
        }
    }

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
        send(self.pid, Signal::KILL);
        await_that("a killed process is gone", || is_gone(self.pid));
    }
}

/// A running `ramkeep up`.
pub(crate) struct Cluster {
    pub(crate) up: Supervised,
    pub(crate) members: Vec<Member>,
    /// The coordinators, as `--coordinators` takes them.
    pub(crate) coordinators: String,
    /// The coordinators, one by one.
    pub(crate) addresses: Vec<String>,
}

impl Cluster {
    /// Starts one on free ports, with little memory.
    pub(crate) fn start(flags: &[&str]) -> Self {
        Self::start_logging(flags, Stdio::inherit())
    }

    /// The same; what its processes log goes elsewhere.
    pub(crate) fn start_logging(flags: &[&str], log: Stdio) -> Self {
        Self::start_with(MEMORY, flags, log)
    }

    /// The same, with so many bytes for each master.
    pub(crate) fn start_with(memory: u64, flags: &[&str], log: Stdio) -> Self {
        let mut command = ramkeep();
        command
            .args(["up", "--json", "--port", "0"])
            .args(["--memory", &memory.to_string()])
            .args(flags);
        let up = Supervised::start(command.stderr(log)).unwrap();
        let (members, addresses) = up.until_ready().unwrap();
        Self {
            up,
            members: members.iter().map(|one| Member::read(&one.json())).collect(),
            coordinators: addresses.join(","),
            addresses,
        }
    }

    /// The next event that `up` prints.
    pub(crate) fn next_event(&self) -> Value {
        self.up.line().unwrap().parse().unwrap()
    }

    /// The members of one role.
    pub(crate) fn of_role(&self, role: &str) -> Vec<&Member> {
        self.members.iter().filter(|member| member.role == role).collect()
    }

    /// Runs a command against this cluster.
    pub(crate) fn run(&self, arguments: &[&str]) -> Done {
        let mut command = ramkeep();
        command.env("RAMKEEP_COORDINATORS", &self.coordinators).args(arguments);
        Done(command.stdin(Stdio::null()).output().unwrap())
    }

    /// The same with bytes on standard input.
    pub(crate) fn run_with(&self, arguments: &[&str], input: &[u8]) -> Done {
        let mut command = ramkeep();
        command.env("RAMKEEP_COORDINATORS", &self.coordinators).args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        Done(child.wait_with_output().unwrap())
    }

    /// Runs a command that must succeed; the JSON it printed.
    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        let mut arguments = arguments.to_vec();
        arguments.push("--json");
        self.run(&arguments).json()
    }

    /// Sends a signal to `up` itself and waits for its end.
    pub(crate) fn end(&mut self, signal: Signal) {
        self.up.end(signal).unwrap();
    }
}

/// A process started apart from `up`, killed with its test.
pub(crate) struct Apart {
    pub(crate) process: Supervised,
    pub(crate) member: Member,
}

impl Apart {
    /// Starts it and waits until it announces itself.
    pub(crate) fn start(arguments: &[&str]) -> Self {
        Self::start_logging(arguments, Stdio::inherit())
    }

    /// The same; what it logs goes elsewhere.
    pub(crate) fn start_logging(arguments: &[&str], log: Stdio) -> Self {
        let mut command = ramkeep();
        command.args(arguments).arg("--json").stderr(log);
        let process = Supervised::start(&mut command).unwrap();
        let member = Member::read(&process.line().unwrap().parse().unwrap());
        Self { process, member }
    }
}

impl Drop for Apart {
    fn drop(&mut self) {
        drop(self.process.child.kill());
        drop(self.process.child.wait());
    }
}

pub(crate) fn send(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

/// Stops a process, and waits until every thread of it has stopped: until then it may answer.
pub(crate) fn put_to_sleep(pid: i32) {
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

/// Whether a process has ended, with all its threads; one that nobody has waited for yet counts as
/// ended.
pub(crate) fn is_gone(pid: i32) -> bool {
    let process = Path::new("/proc").join(pid.to_string());
    let Ok(stat) = std::fs::read_to_string(process.join("stat")) else {
        return true;
    };
    let state = stat.rsplit(')').next().unwrap_or_default();
    // The main thread may have ended while other threads still hold files.
    let threads = std::fs::read_dir(process.join("task")).map_or(0, Iterator::count);
    state.trim_start().starts_with('Z') && threads <= 1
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
