//! A front whose cgroup allows just its bound of RAM is short of CPU, while thousands of clients read large values.

use std::io::{self, BufRead, Read};
use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use ramkeep_cluster::Cgroup;
use rustix::thread::{CpuSet, Pid, sched_getcpu, sched_setaffinity};

use super::MIB;
use crate::harness::{Apart, Cluster, await_that, ramkeep};
use crate::redis::support::{Connection, connect, encode, info};

const WORK_MEMORY: u64 = 64 * MIB;
const CLIENTS: usize = 2_000;
/// The bound that `docs/sizing.md` gives, without its share for TCP buffers, because these clients read.
const BOUND: u64 = 2 * WORK_MEMORY + 256 * MIB + CLIENTS as u64 * (200 << 10);
const VALUE_BYTES: usize = 1_000_000;
const KEYS: usize = 16;
/// A reply may take long, because the front gets a tenth of a busy core.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);

/// A front with little CPU, and its cluster. The fields are dropped in their order.
struct StarvedFront {
    front: Apart,
    cgroup: Cgroup,
    _cluster: Cluster,
}

impl StarvedFront {
    /// The servers share the front's core and take precedence, so their answers come faster than it uses them.
    fn start() -> Self {
        ramkeep_command_runtime::machine::raise_file_limit().unwrap();
        let mut core = CpuSet::new();
        core.set(sched_getcpu());
        // The processes that this thread starts inherit its core.
        sched_setaffinity(None::<Pid>, &core).unwrap();
        let flags = "--coordinators 1 --servers 2 --replicas 0 --suspect-after 60s --poll never";
        let cluster = Cluster::start_with(128 * MIB, &Vec::from_iter(flags.split(' ')));
        let mut command = Command::new("nice");
        command.args(["-n", "10"]).arg(ramkeep().get_program());
        command.args(["resp", "--json", "--listen=127.0.0.1:0", "--deadline=120s"]);
        command.args([
            "--work-memory",
            &WORK_MEMORY.to_string(),
            "--coordinators",
            &cluster.coordinators,
        ]);
        let cgroup = Cgroup::new(BOUND).unwrap();
        let front = Apart::launch(&mut cgroup.run(&command), Stdio::piped());
        Self { front, cgroup, _cluster: cluster }
    }

    fn connect(&self) -> Connection {
        let client = connect(&self.front.member.address);
        client.0.get_ref().set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
        client
    }

    /// Lets all clients send these commands at once, with one of the keys' numbers in place of `#`.
    fn serve_burst(&self, commands: &[&[&str]]) {
        let all_connected = Barrier::new(CLIENTS);
        let clients = Vec::from_iter((0..CLIENTS).map(|_| self.connect()));
        let values: usize = thread::scope(|scope| {
            let all_connected = &all_connected;
            let threads =
                Vec::from_iter(clients.into_iter().enumerate().map(|(at, mut client)| {
                    let numbered = |word: &&str| word.replace('#', &(at % KEYS).to_string());
                    let requests = commands
                        .iter()
                        .map(|words| encode(&Vec::from_iter(words.iter().map(numbered))));
                    let requests = Vec::from_iter(requests).concat();
                    scope.spawn(move || {
                        all_connected.wait();
                        client.send(&requests);
                        count_values(&mut client, commands.len())
                    })
                }));
            threads.into_iter().map(|thread| thread.join().unwrap()).sum()
        });
        println!(
            "{commands:?}: {values} large values; the front pins {} MiB",
            self.cgroup.pinned().unwrap() / MIB
        );
        assert_eq!(self.cgroup.kills().unwrap(), 0, "{commands:?}");
        assert!(values > 0, "{commands:?}");
        await_that("all work memory is free", || {
            info(&mut self.connect(), "ramkeep_work_memory") < MIB as usize
        });
    }
}

/// Reads replies without keeping them, and counts their large values. The front may refuse a command for
/// lack of memory or time, and close the connection of a client that is slow to read.
fn count_values(client: &mut Connection, mut replies: usize) -> usize {
    let mut values = 0;
    let mut line = String::new();
    while replies > 0 && client.0.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
        replies -= 1;
        match line.trim_end().split_at(1) {
            ("*", count) => replies += count.parse::<usize>().unwrap(),
            ("$", bytes) => {
                let bytes = bytes.parse::<u64>().unwrap() + 2;
                let read = io::copy(&mut (&mut client.0).take(bytes), &mut io::sink());
                values += usize::from(read.is_ok_and(|read| read == VALUE_BYTES as u64 + 2));
            }
            _ => assert!(line.starts_with("-TRYAGAIN"), "{line}"),
        }
        line.clear();
    }
    values
}

#[test]
#[ignore = "needs root, for cgroups that limit memory"]
fn no_burst_of_reads_takes_a_front_beyond_its_bound_of_ram() {
    let starved = StarvedFront::start();
    let mut client = starved.connect();
    let value = "v".repeat(VALUE_BYTES);
    for key in 0..KEYS {
        assert_eq!(client.call(&["SET", &format!("large{key}"), &value]).1, "OK");
        assert_eq!(client.call(&["HSET", &format!("hash{key}"), "field", &value]).1, "1");
    }
    assert_eq!(client.ask("SET small 1"), "+OK");

    starved.serve_burst(&[&["GET", "large#"]]);
    starved.serve_burst(&[&["GET", "small"], &["GET", "large#"], &["GET", "small"]]);
    starved.serve_burst(&[&["MGET", "small", "large#"]]);
    starved.serve_burst(&[&["HGET", "hash#", "field"]]);
    // Scripts that name no key share no queue, and so no transaction.
    let script = "redis.call('GET', 'small') return redis.call('GET', ARGV[1])";
    starved.serve_burst(&[&["EVAL", script, "0", "large#"]]);
}
