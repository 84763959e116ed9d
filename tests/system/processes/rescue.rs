//! A rescue from a coordinator that was away keeps all that the servers hold.

use std::collections::BTreeMap;
use std::fs::File;

use ramkeep_cluster::blocking::{Supervised, kill};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::identity::{flags, with};
use crate::harness::{Cluster, CommandOutput, await_that, is_gone, ramkeep, run, send};
use crate::ports::{reserve, reserved_address};
use crate::support::{exit_status, value_of};

const OBJECTS: usize = 300;

/// A process that the test stops and starts, always with the same directory.
struct Seat {
    flags: Vec<String>,
    pid: Option<i32>,
    /// Its process, unless `up` has started it.
    child: Option<Supervised>,
}

impl Seat {
    /// Kills the process, and keeps its address for the next start.
    fn stop(&mut self) {
        self.pid.take().into_iter().for_each(|pid| kill(pid).unwrap());
        self.child = None;
        reserve(self.address().parse().unwrap()).unwrap();
    }

    /// Starts the process anew, and waits until it listens. A server may still lack its id.
    fn start(&mut self) {
        self.stop();
        let log = File::create(self.log()).unwrap();
        let child = Supervised::start_logging(ramkeep().args(&self.flags), log.into()).unwrap();
        self.pid = Some(child.pid().try_into().unwrap());
        self.child = Some(child);
        await_that("it listens", || std::net::TcpStream::connect(self.address()).is_ok());
    }

    /// Starts a server that the rescue has missed, and waits until it exits.
    fn assert_refused(&self) {
        let log = File::create(self.log()).unwrap();
        let mut refused =
            Supervised::start_logging(ramkeep().args(&self.flags), log.into()).unwrap();
        assert_eq!(exit_status(&mut refused).code(), Some(5));
        let log = std::fs::read_to_string(self.log()).unwrap();
        assert!(log.contains("ramkeep coordinator rescue"), "{log}");
    }

    /// A seat like this one, with another address and an empty directory.
    fn with_new_place(&self) -> Self {
        let address = reserved_address().to_string();
        let place = [("--listen", address), ("--data", format!("{}-new", self.directory()))];
        Self { flags: with(&self.flags, &place), pid: None, child: None }
    }

    fn address(&self) -> String {
        value_of(&self.flags, "--listen")
    }

    fn directory(&self) -> String {
        value_of(&self.flags, "--data")
    }

    fn log(&self) -> String {
        format!("{}.log", self.directory())
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", std::fs::read_to_string(self.log()).unwrap_or_default());
        }
    }
}

/// Three servers with [`OBJECTS`] objects. The third coordinator is away.
struct StaleCluster {
    coordinators: Vec<Seat>,
    servers: Vec<Seat>,
    cluster: Cluster,
    _data: tempfile::TempDir,
}

impl StaleCluster {
    fn start() -> Self {
        Self::start_with(&[])
    }

    fn start_with(further: &[&str]) -> Self {
        let data = tempfile::tempdir().unwrap();
        let directory = data.path().join("d");
        let usual = ["--servers", "3", "--data", directory.to_str().unwrap()];
        let cluster = Cluster::start(&[&usual, further].concat());
        cluster.create_spread_table("t");
        cluster.create_spread_table("dropped");
        let seats = |role| {
            Vec::from_iter(cluster.of_role(role).into_iter().map(|member| Seat {
                flags: with(&flags(member.pid), &[("--listen", member.address.clone())]),
                pid: Some(member.pid),
                child: None,
            }))
        };
        let coordinators = seats("coordinator");
        let servers = seats("server");
        let mut stale = Self { coordinators, servers, cluster, _data: data };
        stale.write("t", "old");
        stale.write("dropped", "old");
        stale.coordinators[2].stop();
        stale
    }

    fn write(&self, table: &str, value: &str) {
        let rows = String::from_iter((0..OBJECTS).map(|key| format!("k{key},{value}\n")));
        let lines = format!("key,state\n{rows}");
        let load = ["load", "-", "--format", "csv", "--table", table, "--deadline", "30s"];
        let loaded = self.cluster.run_with(&load, lines.as_bytes());
        assert_eq!(loaded.code(), 0, "{loaded:?}");
    }

    /// Asserts that the table has all objects, with this value, and that no loss is offered.
    fn assert_has(&self, table: &str, value: &str) {
        let scan = self.cluster.run(&["scan", table, "--json", "--deadline", "30s"]);
        assert_eq!(scan.code(), 0, "{scan:?}");
        let mut counts = BTreeMap::new();
        for line in scan.stdout().lines() {
            let object: Value = serde_json::from_str(line).unwrap();
            let row: Value = serde_json::from_str(object["value"].as_str().unwrap()).unwrap();
            *counts.entry(row["state"].as_str().unwrap().to_owned()).or_default() += 1;
        }
        assert_eq!(counts, BTreeMap::from([(value.to_owned(), OBJECTS)]));
        let status = self.cluster.json(&["status"]);
        assert_eq!([&status["recoveries"], &status["losses"]], [&json!([]); 2], "{status}");
    }

    fn lose_two_coordinators(&mut self) {
        for lost in &mut self.coordinators[..2] {
            lost.stop();
            std::fs::remove_dir_all(lost.directory()).unwrap();
        }
    }

    fn try_rescue(&self, further: &[&str]) -> CommandOutput {
        let directory = self.coordinators[2].directory();
        run(&[&["coordinator", "rescue", "--data", &directory], further].concat())
    }

    /// Rescues the cluster as the manual says, and starts the new group. Returns the report.
    fn rescue(&mut self, further: &[&str]) -> Value {
        let asked = self.try_rescue(&[further, &["--json"]].concat());
        assert_eq!(asked.code(), 2, "{asked:?}");
        let report: Value = serde_json::from_str(&asked.stdout()).unwrap();
        assert!(self.try_rescue(further).stdout().contains("the group had 3 members"));
        let member =
            |(id, seat): (u32, &Seat)| format!("{id}={}={}", seat.address(), seat.directory());
        let members = Vec::from_iter((1..).zip(&self.coordinators[..2]).map(member)).join(",");
        let confirm =
            ["--json", "--confirm", report["cluster"].as_str().unwrap(), "--with", &members];
        let done = self.try_rescue(&[further, &confirm].concat()).json();
        self.coordinators.iter_mut().for_each(Seat::start);
        await_that("one leads", || self.cluster.run(&["status"]).code() == 0);
        done
    }

    /// Waits until all servers are up, and have all data. The cluster is not whole without its third
    /// coordinator.
    fn await_servers(&self) {
        await_that("the servers are up, and nothing is being recovered", || {
            let status = self.cluster.json(&["status"]);
            let listed = status["servers"].as_array().unwrap();
            let is_up = |seat: &Seat| {
                let own = self.cluster.run(&["status", "--json", "--server", &seat.address()]);
                let id = (own.code() == 0).then(|| own.json()["server"].clone());
                listed.iter().any(|s| s["state"] == "up" && Some(&s["id"]) == id.as_ref())
            };
            self.servers.iter().all(is_up)
                && listed
                    .iter()
                    .all(|server| server["state"] == "up" || server["recovered"] == true)
                && status["adoptions"] == json!([])
                && status["degraded"] == false
        });
    }

    fn await_whole(&self) -> Value {
        self.cluster.up.binary.until_whole(3).unwrap()
    }
}

#[test]
#[ignore = "long"]
fn a_rescue_keeps_every_kind_of_decision_although_all_servers_have_restarted() {
    let mut stale = StaleCluster::start();
    stale.servers[2].stop();
    stale.write("t", "between");
    stale.servers.iter_mut().for_each(Seat::start);
    stale.await_servers();
    stale.write("t", "new");
    stale.write("made", "new");
    for line in ["table drop dropped", "table quota t 20MiB", "index create made field"] {
        stale.cluster.json(&Vec::from_iter(line.split(' ')));
    }
    stale.lose_two_coordinators();
    // They wait for coordinators, and have only their directories.
    stale.servers.iter_mut().for_each(Seat::start);

    let report = stale.rescue(&[]);
    stale.assert_has("t", "new");
    stale.assert_has("made", "new");
    assert_eq!(report["tables"], json!(["t", "made"]));
    assert_eq!(report["silent_servers"], json!([]));
    assert!(stale.cluster.run(&["table", "quota", "t"]).stdout().contains("20"));
    assert!(stale.cluster.run(&["index", "list"]).stdout().contains("field"));
}

#[test]
fn the_last_server_may_be_restarted_after_a_rescue() {
    let mut stale = StaleCluster::start();
    stale.lose_two_coordinators();
    for lost in &mut stale.servers[..2] {
        lost.stop();
        std::fs::remove_dir_all(lost.directory()).unwrap();
    }
    stale.rescue(&[]);
    let last = stale.servers[2].pid.take().unwrap();
    send(last, Signal::TERM);
    await_that("it has stopped", || is_gone(last));
    stale.servers.iter_mut().rev().for_each(Seat::start);
    stale.await_whole();
    stale.assert_has("t", "old");
}

#[test]
#[ignore = "slow"]
fn a_rescue_keeps_what_two_servers_wrote_while_the_third_was_down() {
    for restarts in [false, true] {
        let mut stale = StaleCluster::start();
        if restarts {
            stale.servers.iter_mut().for_each(Seat::start);
            stale.await_servers();
        }
        stale.servers[2].stop();
        stale.write("t", "new");
        stale.lose_two_coordinators();
        stale.rescue(&[]);
        stale.assert_has("t", "new");
        stale.servers[2].start();
        stale.await_whole();
        stale.assert_has("t", "new");
    }
}

#[test]
#[ignore = "slow"]
fn a_rescue_keeps_the_range_that_a_restarted_server_has_got() {
    let mut stale = StaleCluster::start();
    stale.servers[0].start();
    stale.await_servers();
    stale.cluster.json(&["move", "t", "--to", "4", "--range", "0-7"]);
    stale.write("t", "new");
    stale.lose_two_coordinators();
    stale.rescue(&[]);
    stale.assert_has("t", "new");
    assert_eq!(stale.await_whole()["damaged_replicas"], json!([]));
}

#[test]
#[ignore = "slow"]
fn servers_that_a_rescue_has_missed_keep_their_data_for_the_next() {
    let mut stale = StaleCluster::start();
    stale.servers[0].start();
    stale.await_servers();
    stale.write("t", "new");
    stale.lose_two_coordinators();
    stale.servers.iter_mut().for_each(Seat::stop);
    assert!(stale.try_rescue(&[]).stdout().contains("no answer from server 1 at"));
    assert_eq!(stale.rescue(&[])["silent_servers"].as_array().unwrap().len(), 3);

    stale.servers.iter().for_each(Seat::assert_refused);

    // All servers return at addresses that no coordinator knows.
    stale.coordinators[2].stop();
    stale.lose_two_coordinators();
    for server in &mut stale.servers {
        server.flags = with(&server.flags, &[("--listen", reserved_address().to_string())]);
        server.start();
    }
    let nobody = reserved_address().to_string();
    stale.try_rescue(&["--ask", &nobody]).assert_failed(5, &nobody);
    let address = stale.servers[0].address();
    assert_eq!(stale.rescue(&["--ask", &address])["taken_from"], address);
    stale.assert_has("t", "new");
}

#[test]
#[ignore = "slow"]
fn masters_keep_the_decisions_of_a_cluster_without_backups() {
    let mut stale = StaleCluster::start_with(&["--replicas", "0"]);
    for table in ["t", "dropped"] {
        stale.cluster.json(&["table", "drop", table]);
    }
    for server in &mut stale.servers {
        server.flags.push("--no-backup".into());
        server.start();
    }
    stale.await_servers();
    stale.cluster.create_spread_table("made");
    stale.write("made", "old");
    stale.cluster.json(&["move", "made", "--to", "4"]);
    stale.write("made", "new");
    stale.lose_two_coordinators();
    stale.rescue(&[]);
    stale.assert_has("made", "new");
}

#[test]
#[ignore = "slow"]
fn a_rescue_stops_before_restarted_servers_that_have_lost_their_mirrors() {
    let mut stale = StaleCluster::start();
    stale.servers[0].start();
    stale.await_servers();
    stale.write("t", "new");
    stale.lose_two_coordinators();
    for server in &mut stale.servers {
        server.stop();
        std::fs::remove_file(format!("{}/mirror", server.directory())).unwrap();
        server.start();
    }
    // The first has an id that the survivor does not know, and the others have replicas of its log.
    let mut ahead = Vec::from_iter(stale.servers.iter().map(Seat::address));
    ahead.sort();
    let refusal = format!("the servers at {} have followed", ahead.join(", "));
    stale.try_rescue(&[]).assert_failed(5, &refusal);
    let skipped = stale.try_rescue(&["--skip", &ahead.join(",")]);
    assert!(skipped.code() == 2 && skipped.stdout().contains("no answer from"), "{skipped:?}");
}

#[test]
#[ignore = "slow"]
fn a_missed_server_that_returns_late_keeps_the_cluster_from_being_whole() {
    for gives_up in [false, true] {
        let mut stale = StaleCluster::start();
        // The stale server has no replica of its own log, so it must own nothing.
        stale.coordinators[2].start();
        let first = stale.cluster.json(&["status", "--server", &stale.servers[0].address()]);
        for line in
            ["balance off", "table drop dropped", &format!("move t --to {}", first["server"])]
        {
            stale.cluster.json(&Vec::from_iter(line.split(' ')));
        }
        stale.await_whole();
        stale.coordinators[2].stop();
        stale.servers[2].stop();
        stale.write("t", "new");
        stale.write("made", "new");
        stale.lose_two_coordinators();
        stale.servers.iter_mut().for_each(Seat::stop);
        stale.servers[2].start();
        stale.rescue(&[]);
        let mut newcomers = [0, 1].map(|at| stale.servers[at].with_new_place());
        newcomers.iter_mut().for_each(Seat::start);
        stale.await_whole();
        stale.assert_has("t", "old");
        stale.write("later", "new");

        stale.servers[0].assert_refused();
        let status = stale.cluster.run(&["status"]).stdout();
        let objection = format!("has missed the server at {}", stale.servers[0].address());
        assert!(status.contains(&objection), "{status}");
        assert_ne!(stale.cluster.run(&["status", "--wait-whole", "--deadline", "1s"]).code(), 0);

        if gives_up {
            std::fs::remove_dir_all(stale.servers[0].directory()).unwrap();
            stale.servers[0].start();
            stale.cluster.up.binary.until_whole(4).unwrap();
            stale.assert_has("later", "new");
            continue;
        }
        stale.coordinators[2].stop();
        stale.lose_two_coordinators();
        newcomers.iter_mut().chain(&mut stale.servers).for_each(Seat::stop);
        stale.servers[..2].iter_mut().for_each(Seat::start);
        let warning = stale.try_rescue(&[]).stdout();
        assert!(
            warning.contains("tables later") && !warning.contains("lost: nothing"),
            "{warning}"
        );
        assert_eq!(stale.rescue(&[])["discarded"]["tables"], json!(["later"]));
        std::fs::remove_dir_all(stale.servers[2].directory()).unwrap();
        stale.servers[2].start();
        stale.assert_has("t", "new");
        stale.assert_has("made", "new");
    }
}
