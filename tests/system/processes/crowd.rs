//! Thousands of connections that never send a hello.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use serde_json::Value;

use crate::harness::{Cluster, Member, await_that};
use crate::support::add_server;

/// Silent connections that are to be open at a time.
const CROWD: usize = 10_000;
/// Files that the other tests of this process may need meanwhile.
const RESERVED_FILES: u64 = 1_000;
/// Interval between checks of which of them were closed.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Connections that are opened between two polls.
const CONNECTIONS_PER_POLL: usize = 50;

/// Keeps silent connections to a process open, and replaces each that the process closes.
struct Silent {
    opened: Arc<AtomicUsize>,
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Silent {
    fn crowd(member: &Member, count: usize) -> Self {
        let opened = Arc::<AtomicUsize>::default();
        let over = Arc::<AtomicBool>::default();
        let at: SocketAddr = member.address.parse().unwrap();
        let counts = opened.clone();
        let ends = over.clone();
        let thread = thread::spawn(move || {
            let mut all: Vec<TcpStream> = Vec::new();
            while !ends.load(Ordering::Relaxed) {
                all.retain(is_open);
                let missing = (count - all.len()).min(CONNECTIONS_PER_POLL);
                for stream in
                    (0..missing).map_while(|_| TcpStream::connect_timeout(&at, POLL_INTERVAL).ok())
                {
                    stream.set_nonblocking(true).unwrap();
                    all.push(stream);
                    counts.fetch_add(1, Ordering::Relaxed);
                }
                thread::sleep(POLL_INTERVAL);
            }
        });
        Self { opened, over, thread: Some(thread) }
    }

    fn opened(&self) -> usize {
        self.opened.load(Ordering::Relaxed)
    }
}

impl Drop for Silent {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Neither closed nor refused.
fn is_open(stream: &TcpStream) -> bool {
    let looked = stream.peek(&mut [0]);
    looked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Lets this process have [`CROWD`] connections open.
fn raise_file_limit() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let needed = CROWD as u64 + RESERVED_FILES;
    let is_enough = maximum.is_none_or(|files| files >= needed);
    assert!(is_enough, "this test needs `ulimit -Hn` of {needed}");
    let current = maximum;
    setrlimit(Resource::Nofile, Rlimit { current, maximum }).unwrap();
}

#[test]
#[ignore = "slow"]
fn ten_thousand_silent_connections_keep_nobody_out() {
    let cluster = Cluster::start(&["--servers", "2", "--replicas", "1"]);
    cluster.create_spread_table("t");
    raise_file_limit();
    let each = CROWD / 2;
    let leader = cluster.json(&["status"])["leader"].as_u64();
    let coordinators = cluster.of_role("coordinator");
    let leads = coordinators.iter().find(|coordinator| Some(coordinator.id) == leader);
    let server = cluster.of_role("server")[0];
    let crowds = [*leads.unwrap(), server].map(|member| Silent::crowd(member, each));
    await_that("the crowd is there", || crowds.iter().all(|crowd| crowd.opened() >= each));
    for key in ["a", "b", "c", "d", "e", "f"] {
        let is_done = |arguments: &[&str]| cluster.run(arguments).code() == 0;
        await_that("a new client writes", || is_done(&["put", "t", key, "v"]));
        await_that("a new client reads", || is_done(&["get", "t", key]));
    }
    let directory = tempfile::tempdir().unwrap();
    let joined = add_server(&cluster, directory.path(), "--memory 64MiB");
    await_that("a new server is in service, as `status` says", || {
        let status = cluster.run(&["status", "--json"]);
        status.code() == 0 && is_up(&status.json(), joined.member.id)
    });
    let opened = crowds.each_ref().map(Silent::opened);
    await_that("the crowd still comes", || {
        let mut now = crowds.iter().zip(opened);
        now.all(|(crowd, before)| crowd.opened() > before)
    });
}

fn is_up(status: &Value, server: u64) -> bool {
    let servers = status["servers"].as_array().unwrap();
    let is = |report: &Value| report["id"] == server && report["state"] == "up";
    servers.iter().any(is)
}

#[test]
fn idle_connections_leave_a_process_the_files_that_it_needs() {
    const FILES: usize = 512;
    // Without --core-dumps, only root may list the files of a process.
    let flags = "--coordinators 1 --servers 1 --replicas 0 --core-dumps";
    let cluster = Cluster::start(&flags.split(' ').collect::<Vec<_>>());
    let coordinator = cluster.of_role("coordinator")[0];
    let few = Rlimit { current: Some(FILES as u64), maximum: Some(FILES as u64) };
    prlimit(Pid::from_raw(coordinator.pid), Resource::Nofile, few).unwrap();
    let crowd = Silent::crowd(coordinator, FILES);
    await_that("more came than it may open", || crowd.opened() > 2 * FILES);
    let open = std::fs::read_dir(format!("/proc/{}/fd", coordinator.pid));
    let open = open.unwrap().count();
    assert!((FILES / 2..FILES - 50).contains(&open), "{open} are open");
    await_that("a new client is served", || cluster.run(&["table", "create", "t"]).code() == 0);
}
