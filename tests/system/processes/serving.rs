//! `status` calls a tablet served exactly when a new client can read it, and its advice works.

use std::path::Path;
use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_cluster::blocking::{Supervised, eventually};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use self::Access::{Nothing, ReadOnly, ReadWrite};
use super::backups::restart;
use crate::harness::{Apart, Cluster, arguments_of, await_that, send, suspend};
use crate::support::{add_server, shell_in};

/// New tables go to different masters, so each of three servers gets one.
const TABLES: [&str; 3] = ["a", "b", "c"];
/// How long a client tries an operation that should fail. It is longer than a lease.
const FAILURE_DEADLINE: Duration = Duration::from_millis(300);
/// The same for one that should succeed, on a busy machine.
const SUCCESS_DEADLINE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Nothing,
    ReadOnly,
    ReadWrite,
}

/// A cluster with an object in each table, and the servers that the test has started.
struct Trial {
    started: Vec<Apart>,
    cluster: Cluster,
    /// The command line of each server of `up`.
    commands: Vec<Vec<String>>,
    data: TempDir,
}

impl Trial {
    fn start(flags: &str) -> Self {
        let flags = format!("--coordinators=1 --poll=never {flags}");
        let cluster = Cluster::start(&Vec::from_iter(flags.split(' ')));
        let client = BlockingClient::connect(&cluster.addresses).unwrap();
        for name in TABLES {
            client.create_table(name).unwrap().write("key", "value").unwrap();
        }
        let commands = cluster.of_role("server").iter().map(|it| arguments_of(it.pid)).collect();
        Self { started: Vec::new(), cluster, commands, data: tempfile::tempdir().unwrap() }
    }

    fn pid(&self, server: usize) -> i32 {
        self.cluster.of_role("server")[server].pid
    }

    fn kill(&self, server: usize) {
        self.cluster.of_role("server")[server].kill();
    }

    fn restart(&mut self, server: usize) {
        self.started.push(restart(&self.commands[server]));
    }

    fn add(&mut self, flags: &str) {
        let directory = self.data.path().join(self.started.len().to_string());
        let flags = format!("--memory 64MiB --poll never {flags}");
        self.started.push(add_server(&self.cluster, &directory, flags.trim_end()));
    }

    /// What `status` says of each table. A recovery may have split its tablet.
    fn claims(&self) -> [Access; 3] {
        let status = self.cluster.json(&["status"]);
        let access = |tablet: &Value| match tablet["state"] == "normal" {
            false => Nothing,
            true if tablet["writable"] == false => ReadOnly,
            true => ReadWrite,
        };
        TABLES.map(|name| {
            let tablets = status["tablets"].as_array().unwrap().iter();
            tablets.filter(|tablet| tablet["name"] == name).map(access).min().unwrap()
        })
    }

    /// Waits until `status` makes the `wanted` claims, in any order, and tries each with a new client.
    #[track_caller]
    fn assert_serves(&self, wanted: [Access; 3]) {
        let mut claims = [Nothing; 3];
        let settled = eventually("the wanted claims", || {
            claims = self.claims();
            let mut sorted = claims;
            sorted.sort();
            (sorted == wanted).then_some(())
        });
        assert!(settled.is_ok(), "status claims {claims:?}, not {wanted:?}");
        std::thread::scope(|scope| {
            for (name, claim) in TABLES.into_iter().zip(claims) {
                let addresses = &self.cluster.addresses;
                scope.spawn(move || assert_client_finds(addresses, name, claim));
            }
        });
        // On a busy machine, a server can miss one of the questions of `status`.
        await_that("the claims still stand", || self.claims() == claims);
    }

    fn printed(&self, command: &str) -> String {
        self.cluster.run(&[command]).stdout()
    }

    /// Waits until `command` advises to run `ramkeep` with arguments that begin so, and does that.
    fn follow(&self, command: &str, beginning: &str) {
        let advice = eventually(beginning, || {
            let text = self.printed(command);
            let advice = &text[text.find(&format!("ramkeep {beginning}"))?..];
            advice.split(['`', '\n']).next().map(str::to_owned)
        });
        self.cluster.json(&Vec::from_iter(advice.unwrap().split(' ').skip(1)));
    }

    fn await_whole(&self) {
        self.cluster.json(&["status", "--wait-whole", "--deadline=60s"]);
    }
}

fn assert_client_finds(coordinators: &[String], name: &str, claim: Access) {
    let client = BlockingClient::connect(coordinators).unwrap().with_deadline(SUCCESS_DEADLINE);
    let table = client.open_table(name).unwrap();
    let hurried = table.with_deadline(FAILURE_DEADLINE);
    if claim == Nothing {
        // A lease outlasts the backup that has granted it, but not by this long.
        assert!(hurried.write("other", "value").is_err(), "{name} takes writes");
        assert!(hurried.read("key").is_err(), "{name} is served");
        return;
    }
    table.read("key").unwrap();
    if claim == ReadOnly {
        // A master learns of a new minimum a heartbeat later than `status`.
        await_that("writes fail", || hurried.write("other", "value").is_err());
    } else {
        table.write("other", "value").unwrap();
    }
}

#[test]
fn a_last_server_is_said_to_serve_nothing() {
    let trial = Trial::start("--servers=1 --backups=1 --replicas=1");
    trial.assert_serves([ReadWrite; 3]);
    trial.cluster.members.last().unwrap().kill();
    trial.assert_serves([Nothing; 3]);
    let status = trial.printed("status");
    assert!(status.contains("3 tablets are not served"), "{status}");
    assert!(status.contains("no server takes writes"), "{status}");
}

#[test]
#[ignore = "long"]
fn status_is_true_through_kills_down_to_no_server_and_restarts() {
    let mut trial = Trial::start("--servers=3");
    trial.kill(2);
    trial.assert_serves([ReadWrite; 3]);
    let doctor = trial.printed("doctor");
    assert!(doctor.contains(") is down: start it, or another server"), "{doctor}");
    assert!(!doctor.contains("drain"), "{doctor}");

    trial.kill(1);
    trial.assert_serves([Nothing; 3]);
    for text in ["status", "doctor"].map(|command| trial.printed(command)) {
        assert!(text.contains("keep it running") && text.contains(") is down: start it"), "{text}");
        assert!(!text.contains("writes get") && !text.contains("spread the servers"), "{text}");
    }
    trial.add("");
    trial.assert_serves([ReadWrite; 3]);
    trial.restart(1);
    trial.await_whole();
    trial.assert_serves([ReadWrite; 3]);

    trial.kill(0);
    let others = Vec::from_iter(trial.started.iter().map(|it| arguments_of(it.member.pid)));
    trial.started.clear();
    trial.assert_serves([Nothing; 3]);
    trial.started.extend(others.iter().map(|command| restart(command)));
    trial.restart(0);
    trial.assert_serves([ReadWrite; 3]);
}

#[test]
#[ignore = "long"]
fn status_is_true_while_a_frozen_server_is_not_declared_crashed() {
    for (servers, wanted) in [(3, [Nothing; 3]), (4, [Nothing, ReadWrite, ReadWrite])] {
        let trial = Trial::start(&format!("--servers={servers} --suspect-after=60s"));
        let frozen = trial.cluster.owners_of("a")[0].pid;
        suspend(frozen);
        trial.assert_serves(wanted);
        send(frozen, Signal::CONT);
        trial.assert_serves([ReadWrite; 3]);
    }
}

#[test]
#[ignore = "long"]
fn status_is_true_while_frozen_servers_are_declared_crashed_and_return() {
    let trial = Trial::start("--servers=3");
    for (server, wanted) in [(2, ReadWrite), (1, Nothing)] {
        suspend(trial.pid(server));
        trial.assert_serves([wanted; 3]);
    }
    for server in [1, 2] {
        send(trial.pid(server), Signal::CONT);
    }
    trial.assert_serves([ReadWrite; 3]);
}

#[test]
#[ignore = "long"]
fn a_strict_cluster_only_reads_until_the_advised_minimum_is_set() {
    let trial = Trial::start("--servers=3 --min-replicas=2");
    trial.kill(2);
    trial.assert_serves([Nothing, ReadOnly, ReadOnly]);
    trial.follow("doctor", "min-replicas");
    trial.assert_serves([ReadWrite; 3]);
    trial.cluster.json(&["min-replicas", "2"]);
    trial.assert_serves([ReadOnly; 3]);
}

#[test]
#[ignore = "long"]
fn the_advised_drain_makes_the_cluster_whole() {
    let trial = Trial::start("--servers=4 --min-replicas=2");
    trial.kill(3);
    await_that("it is missed", || trial.printed("doctor").contains("cannot lose another server"));
    trial.follow("doctor", "drain");
    trial.await_whole();
    assert!(!trial.printed("doctor").contains(") is down"));
}

#[test]
#[ignore = "long"]
fn status_is_true_for_servers_with_one_role() {
    let mut trial = Trial::start("--servers=1 --backups=1 --replicas=1");
    trial.kill(0);
    trial.assert_serves([Nothing; 3]);
    await_that("a master is asked for", || trial.printed("doctor").contains("without --no-master"));
    trial.add("--no-backup");
    trial.assert_serves([ReadWrite; 3]);
    trial.cluster.members.last().unwrap().kill();
    trial.assert_serves([Nothing; 3]);
    trial.add("--no-master");
    trial.assert_serves([ReadWrite; 3]);
}

#[test]
#[ignore = "long"]
fn without_replicas_a_last_server_serves_and_a_crash_is_called_a_loss() {
    let trial = Trial::start("--servers=3 --replicas=0");
    trial.kill(2);
    trial.assert_serves([Nothing, ReadWrite, ReadWrite]);
    await_that("the loss is told", || trial.printed("status").contains("is lost, because"));
    assert!(!trial.printed("status").contains("First start"));
    trial.follow("status", "recovery accept-loss");
    trial.assert_serves([ReadWrite; 3]);
    let status = trial.printed("status");
    assert!(status.contains("LOST: All data of server 3 is lost."), "{status}");
    let loss = &trial.cluster.json(&["status"])["losses"][0];
    assert_eq!(loss["kind"], "tail");
    assert!(status.contains(&format!("Tables: {}\n", loss["tables"][0].as_str().unwrap())));
    trial.kill(1);
    trial.follow("status", "recovery accept-loss");
    trial.assert_serves([ReadWrite; 3]);
}

/// Runs a line in a shell of another working directory, as an operator does who pastes it.
fn paste(line: &str) -> Supervised {
    let script = format!("ramkeep() {{ exec \"$R\" \"$@\"; }}; {line}");
    Supervised::start(&mut shell_in(Path::new("/"), &script)).unwrap().killed_on_drop()
}

#[test]
#[ignore = "long"]
fn the_commands_that_up_prints_bring_back_the_directories_that_status_names() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().canonicalize().unwrap().join("it's `a` $place");
    let flags = ["--coordinators=1", "--servers=2", "--replicas=1", "--poll=never"];
    let cluster = Cluster::start(&[&flags[..], &["--data", data.to_str().unwrap()]].concat());
    cluster.json(&["table", "create", "t"]);
    cluster.json(&["put", "t", "key", "value"]);
    let kill = |role, at: usize| {
        cluster.of_role(role)[at].kill();
        format!("exec {}", cluster.next_event()["restart"].as_str().unwrap())
    };
    let lines = [kill("server", 0), kill("server", 1)];
    // The coordinator is the last child of `up`, and has the directories in its journal.
    let coordinator = kill("coordinator", 0);
    let _coordinator = paste(&coordinator);
    let _empty = add_server(&cluster, &parent.path().join("empty"), "--memory 64MiB --poll never");

    let status = eventually("a loss is offered", || {
        Some(cluster.run(&["status"]).stdout()).filter(|text| text.contains("accept-loss"))
    });
    let status = status.unwrap();
    let (earlier, _) = status.split_once("accept-loss").unwrap();
    let (_, step) = earlier.split_once("First start these servers").unwrap();
    let servers = &cluster.json(&["status"])["servers"];
    for (at, name) in ["server-1", "server-2"].into_iter().enumerate() {
        assert_eq!(servers[at]["directory"].as_str(), data.join(name).to_str());
        assert!(step.contains(&format!("place/{name}')")), "{status}");
    }

    let _servers = lines.map(|line| paste(&line));
    assert_eq!(cluster.json(&["get", "t", "key", "--deadline=60s"])["value"], "value");
    assert!(!cluster.run(&["status"]).stdout().contains("LOST"));
}

/// Fills three masters beyond their headroom and kills one. Then pastes the first command of `status` that
/// has all these `words`, and waits until every tablet is served.
fn make_room_with(words: [&str; 2]) {
    const NAMES: [&str; 2] = ["-it's `my` $(cache)", "other"];
    let value = vec![7_u8; 100_000];
    let flags = ["--coordinators=1", "--servers=3", "--workers=1", "--poll=never"];
    let cluster = Cluster::start(&flags);
    let client = BlockingClient::connect(&cluster.addresses).unwrap();
    let client = client.with_deadline(SUCCESS_DEADLINE);
    for (name, count) in NAMES.into_iter().zip([1_000, 30]) {
        let table = client.create_spread_table(name).unwrap();
        (0..count).for_each(|key| _ = table.write(key.to_string(), &value).unwrap());
    }
    cluster.of_role("server")[0].kill();
    let command = eventually("the ways out are listed", || {
        let status = cluster.run(&["status"]).stdout();
        // The small table is recovered first.
        let down = status.lines().find(|line| line.starts_with("Tables that wait for memory"))?;
        let mut lines =
            status.lines().filter(|_| down.contains("cache") && !down.contains("other"));
        lines.find(|line| words.iter().all(|word| line.contains(word))).map(str::to_owned)
    });
    assert!(paste(&command.unwrap()).wait().unwrap().success());
    await_that("every tablet is served", || {
        cluster.json(&["status"])["recoveries"].as_array().unwrap().is_empty()
    });
    assert_eq!(client.open_table("other").unwrap().scan().count(), 30);
}

#[test]
#[ignore = "long"]
fn the_eviction_that_status_offers_makes_room_for_a_recovery() {
    make_room_with(["table evict", "cache"]);
}

#[test]
#[ignore = "long"]
fn the_drop_that_status_offers_makes_room_for_a_recovery() {
    make_room_with(["table drop", "cache"]);
}
