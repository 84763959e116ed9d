//! Runs the failing commands of `errors.toml`, and compares their errors with `docs/errors.md`.
//! Each test sets the stage for some sections of that file.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;

use ramkeep_cluster::blocking::Supervised;
use ramkeep_rpc::hello::refusal_envelope;
use ramkeep_wire::Party;
use ramkeep_wire::hello::Refusal;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Apart, Cluster, CommandOutput, await_that};
use crate::manual::page;
use crate::support::add_server;

const DOCUMENT: &str = include_str!("../../../docs/errors.md");
/// Bytes of an error in JSON.
const MAX_LINE: usize = 400;

fn examples() -> toml::Table {
    include_str!("errors.toml").parse().unwrap()
}

/// The exit code that the page gives to an error.
fn documented_code(error: &str) -> Option<i64> {
    let mut rows = page::rows(page::section(DOCUMENT, "Reference"));
    let row = rows.find(|row| page::spans(row[0]).any(|name| name == error))?;
    row[1].parse().ok()
}

/// A shell in an empty directory, in which `ramkeep` prints JSON.
struct ExampleShell {
    directory: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl ExampleShell {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().unwrap(),
            variables: vec![("PROGRAM", env!("CARGO_BIN_EXE_ramkeep").to_owned())],
        }
    }

    fn set(&mut self, name: &'static str, value: &impl ToString) {
        self.variables.push((name, value.to_string()));
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    /// Starts the cluster that later commands use.
    fn up(&mut self, flags: &str) -> Cluster {
        let cluster = Cluster::start(&flags.split(' ').collect::<Vec<_>>());
        self.set("RAMKEEP_COORDINATORS", &cluster.coordinators);
        cluster
    }

    /// Adds a server to the cluster.
    fn server(&self, cluster: &Cluster, flags: &str) -> Apart {
        add_server(cluster, &self.directory.path().join("server"), flags)
    }

    fn run(&self, script: &str) -> CommandOutput {
        let script = format!("ramkeep() {{ \"$PROGRAM\" \"$@\" --json; }}\n{script}");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-ec", &script]).current_dir(&self.directory);
        shell.env_clear().envs(self.variables.clone());
        CommandOutput(shell.output().unwrap())
    }

    fn prepare(&self, script: &str) {
        let done = self.run(script);
        assert_eq!(done.code(), 0, "{done:?}");
    }

    /// Writes to a new table `t` until the cluster refuses.
    fn fill(&self) {
        self.prepare(
            "ramkeep table create t
            head -c 1000000 /dev/zero >megabyte
            for key in $(seq 99); do ramkeep put t $key - <megabyte || break; done",
        );
    }

    /// Runs each example of a section until it fails as documented: a cluster takes a moment to
    /// notice a fault.
    fn check(&self, heading: &str) {
        let examples = examples();
        for case in examples[heading].as_array().unwrap() {
            let [example, text, error] =
                ["command", "text", "error"].map(|field| case[field].as_str().unwrap());
            let code = case["code"].as_integer().unwrap();
            assert_eq!(documented_code(error), Some(code), "{error}");
            await_that(example, || {
                let done = self.run(example);
                let said = done.stderr();
                println!("{example}: {} {}", done.code(), said.trim_end());
                let told = said.lines().last().unwrap_or_default().parse::<Value>();
                told.is_ok_and(|told| told["error"] == error)
                    && i64::from(done.code()) == code
                    && said.contains(text)
                    && said.matches("\"error\":").count() == 1
                    && said.lines().all(|line| line.len() <= MAX_LINE)
                    && said.contains("ramkeep up") == text.contains("ramkeep up")
            });
        }
    }
}

#[test]
fn every_section_has_a_test() {
    for heading in examples().keys() {
        let call = format!("check({heading:?})");
        assert!(include_str!("errors.rs").contains(&call), "{heading}");
    }
}

#[test]
#[ignore = "long"]
fn errors_without_a_cluster_are_as_documented() {
    let mut shell = ExampleShell::new();
    let [silent, busy] = ["127.0.0.1:0"; 2].map(|any| TcpListener::bind(any).unwrap());
    shell.set("SILENT", &silent.local_addr().unwrap());
    shell.set("BUSY", &busy.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in busy.incoming().map_while(Result::ok) {
            let _ = stream.write_all(&refusal_envelope(&Refusal::Busy, Party::NONE, Party::NONE));
            let _ = stream.read_to_end(&mut Vec::new());
        }
    });
    shell.check("Before a cluster is reached");
}

#[test]
#[ignore = "long"]
fn refusals_of_a_healthy_cluster_are_as_documented() {
    let mut shell = ExampleShell::new();
    shell.prepare(
        "ramkeep cert init --authority ours
        ramkeep cert init --authority theirs
        ramkeep cert operator olga --authority ours --out olga
        ramkeep cert client alice --authority ours --out alice
        ramkeep cert client bob --authority ours --out bob
        ramkeep cert client stranger --authority theirs --out stranger",
    );
    let flags = "--coordinators 1 --servers 1 --replicas 0 --encrypt --authority";
    let _cluster = shell.up(&format!("{flags} {}", shell.path("ours")));
    shell.set("RAMKEEP_CERTIFICATE", &"olga");
    shell.set("RAMKEEP_ENCRYPT", &true);
    shell.prepare(
        "ramkeep table create t
        ramkeep put t k text
        ramkeep incr t n 9223372036854775807
        ramkeep table create small
        ramkeep table quota small 1B
        ramkeep revoke all --everyone --all-tables
        ramkeep user block bob",
    );
    shell.check("In a healthy cluster");
}

#[test]
#[ignore = "long"]
fn a_missing_master_a_full_one_and_a_dead_majority_are_as_documented() {
    let mut shell = ExampleShell::new();
    let cluster = shell.up("--servers 0 --backups 1 --replicas 0");
    shell.check("When no master runs");
    let _master = shell.server(&cluster, "--no-backup --memory 16MiB");
    shell.fill();
    shell.check("When memory is full");
    for coordinator in &cluster.of_role("coordinator")[..2] {
        coordinator.kill();
    }
    shell.check("When most coordinators are dead");
}

#[test]
fn full_backups_are_as_documented() {
    let mut shell = ExampleShell::new();
    let cluster = shell.up("--coordinators 1 --servers 1 --backups 1 --replicas 1");
    let _small = shell.server(&cluster, "--no-master --frames 6");
    cluster.of_role("backup")[0].kill();
    shell.fill();
    shell.check("When backups are full");
}

#[test]
#[ignore = "needs the right to make namespaces"]
fn a_full_disk_is_as_documented() {
    let mut shell = ExampleShell::new();
    let unshared = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-ec", script]);
        command.envs(shell.variables.clone());
        command.current_dir(&shell.directory);
        command
    };
    let up = Supervised::start(&mut unshared(
        "mkdir -pm 700 d d/backup-1; mount -t tmpfs -o mode=700,size=17m none d/backup-1
        exec $PROGRAM up --json --port 0 --data d --memory 64MiB --coordinators 1 \
        --servers 1 --backups 1 --replicas 1",
    ));
    let (_, coordinators) = up.as_ref().unwrap().until_ready().unwrap();
    shell.set("RAMKEEP_COORDINATORS", &coordinators[0]);
    shell.fill();
    shell.check("When a data disk is full");
}

#[test]
#[ignore = "long"]
fn a_dead_backup_is_as_documented() {
    let without_backup = |wait| {
        let mut shell = ExampleShell::new();
        let flags = "--coordinators 1 --servers 1 --backups 2 --min-replicas 2 --backup-wait";
        let cluster = shell.up(&format!("{flags} {wait}"));
        shell.prepare("ramkeep table create t; ramkeep put t k v");
        cluster.of_role("backup")[0].kill();
        (shell, cluster)
    };
    without_backup("60s").0.check("When a backup has just died");
    without_backup("300ms").0.check("When `--backup-wait` has passed");
}
