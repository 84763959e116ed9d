//! A panic on any thread ends its process, whatever becomes of the log. An error of a script does not.
//!
//! Each planted panic strikes while its thread holds the lock of the log.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT};
use ramkeep_command_runtime::panics::PLANTED_PANIC;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::harness::{Cluster, ramkeep, run};
use crate::support::{exit_status, single_server};

/// Calls `play` with a log that works, and checks that it shows a panic of `thread`. Then calls it
/// with a log that blocks.
fn with_each_log(thread: &str, play: impl Fn(Stdio)) {
    let log = tempfile::NamedTempFile::new().unwrap();
    play(File::create(log.path()).unwrap().into());
    let log = fs::read_to_string(log.path()).unwrap();
    assert!(log.contains(&format!("thread '{thread}' panicked at")), "{log}");
    assert!(log.contains("a planted panic"), "{log}");

    let (_unread, mut full) = io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&full, true).unwrap();
    while full.write(&[0; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&full, false).unwrap();
    play(full.into());
}

/// A process that will panic.
struct DoomedProcess {
    process: Supervised,
    _directory: TempDir,
}

impl DoomedProcess {
    /// Starts a process that panics when it logs `line`.
    fn start(arguments: &str, line: &str, log: Stdio) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut command = ramkeep();
        command.current_dir(directory.path()).env(PLANTED_PANIC, line).args(arguments.split(' '));
        command.args(["--listen", "127.0.0.1:0", "--json", "--trace", "debug"]);
        let process = Supervised::start_logging(&mut command, log).unwrap();
        Self { process, _directory: directory }
    }

    /// Waits until the process has announced its address.
    fn address(&self) -> String {
        self.process.announcement().unwrap().address
    }

    fn assert_aborts(mut self) {
        assert_eq!(exit_status(&mut self.process).signal(), Some(Signal::ABORT.as_raw()));
    }
}

/// Sends a line to a front, and returns the first line of its reply. That is empty if it has ended.
fn ask(front: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(front).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(stream, "{request}\r\n").unwrap();
    BufReader::new(stream).lines().next().and_then(Result::ok).unwrap_or_default()
}

const COORDINATOR: &str = "coordinator --new-cluster --data d";

planted::planting_test! {
    fn a_panic_of_a_task_ends_a_coordinator() {
        with_each_log("ramkeep-connect", |log| {
            let coordinator = DoomedProcess::start(COORDINATOR, "the peer closed", log);
            run(&["table", "list", "--coordinators", &coordinator.address()]);
            coordinator.assert_aborts();
        });
    }
}

planted::planting_test! {
    #[ignore = "long"]
    fn a_panic_of_the_main_thread_ends_a_coordinator() {
        with_each_log("main", |log| {
            DoomedProcess::start(COORDINATOR, "coordinator listens", log).assert_aborts();
        });
    }
}

planted::planting_test! {
    #[ignore = "long"]
    fn a_panic_of_a_worker_ends_a_server() {
        with_each_log("ramkeep-worker-0", |log| {
            let cluster = single_server();
            let coordinators = &cluster.coordinators;
            let arguments = format!("server --memory 64MiB --data d --coordinators {coordinators}");
            let server = DoomedProcess::start(&arguments, "no coordinator answers", log);
            server.address();
            cluster.of_role("coordinator")[0].kill();
            server.assert_aborts();
        });
    }
}

planted::planting_test! {
    #[ignore = "long"]
    fn a_panic_of_a_connection_ends_a_front() {
        let cluster = single_server();
        let arguments = format!("resp --coordinators {}", cluster.coordinators);
        with_each_log("main", |log| {
            let front = DoomedProcess::start(&arguments, "a client is refused", log);
            ask(&front.address(), "AUTH nobody wrong");
            front.assert_aborts();
        });
    }
}

#[test]
fn an_error_of_a_script_leaves_the_front_running() {
    let cluster =
        Cluster::start(&["--coordinators", "1", "--servers", "1", "--replicas", "0", "--resp"]);
    let front = &cluster.of_role("resp")[0].address;
    for script in [
        "error('raised')",
        "return nil + 1",
        "return (",
        "return redis.call('nope')",
        "return cjson.decode('{')",
        "local function deeper() return deeper() + 1 end return deeper()",
        "return string.rep('x', 2^30)",
    ] {
        let reply = ask(front, &format!("EVAL \"{script}\" 0"));
        assert!(reply.starts_with('-'), "{script}: {reply}");
    }
    assert_eq!(ask(front, "PING"), "+PONG");
}
