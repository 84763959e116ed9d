//! Orderly stops: `ramkeep shutdown` and the signals, and what servers say of their disks.

use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use ramkeep_cluster::blocking::Supervised;
use ramkeep_command_runtime::machine::is_in_memory;
use ramkeep_wire::coordinator::CRASH_HOLD;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{
    Apart, Cluster, CommandOutput, Member, arguments_of, await_that, is_gone, ramkeep, run, send,
    suspend,
};
use crate::support::{exit_status, single_server, value_of};

const SMALL: [&str; 4] = ["--servers", "3", "--poll", "never"];

/// A directory for data, and a log in it.
pub(crate) struct Place(TempDir);

impl Place {
    pub(crate) fn on_disk() -> Self {
        let place = Self(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
        assert!(!is_in_memory(place.0.path()), "build on a disk");
        place
    }

    pub(crate) fn in_memory() -> Self {
        Self(tempfile::tempdir_in("/dev/shm").unwrap())
    }

    pub(crate) fn data(&self) -> String {
        self.0.path().join("data").display().to_string()
    }

    fn log_path(&self) -> PathBuf {
        self.0.path().join("log")
    }

    /// Begins a new log.
    fn logging(&self) -> Stdio {
        File::create(self.log_path()).unwrap().into()
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap()
    }

    /// The number of lines in the log that have all these words.
    pub(crate) fn count(&self, words: &[&str]) -> usize {
        let has_all = |line: &&str| words.iter().all(|word| line.contains(word));
        self.log().lines().filter(has_all).count()
    }

    pub(crate) fn up(&self, flags: &[&str]) -> Cluster {
        let data = self.data();
        let flags = [&SMALL[..], &["--data", &data], flags].concat();
        Cluster::start_logging(&flags, self.logging())
    }

    /// The flags of a small server, with `more`.
    fn server(&self, coordinators: &str, more: &str) -> Vec<String> {
        let usual = "server --listen 127.0.0.1:0 --memory 32MiB --poll never --coordinators";
        let line = format!("{usual} {coordinators} {more} --data");
        let words = line.split_whitespace().map(str::to_owned);
        words.chain([self.data()]).collect()
    }

    pub(crate) fn join(&self, cluster: &Cluster, more: &str) -> Apart {
        let flags = self.server(&cluster.coordinators, more);
        Apart::start_logging(&Vec::from_iter(flags.iter().map(String::as_str)), self.logging())
    }
}

pub(crate) fn outcomes(done: &CommandOutput) -> Vec<String> {
    let report: Value = done.stdout().parse().unwrap();
    let all = report["processes"].as_array().unwrap().iter();
    all.map(|server| server["outcome"].as_str().unwrap().to_owned()).collect()
}

fn state_of(cluster: &Cluster, id: u64) -> Value {
    let status = cluster.json(&["status"]);
    let mut servers = status["servers"].as_array().unwrap().iter();
    servers.find(|server| server["id"] == id).unwrap()["state"].clone()
}

pub(crate) fn fill(cluster: &Cluster) -> Vec<String> {
    cluster.create_spread_table("t");
    let loaded = cluster.run_with(&["load", "-", "--table", "t"], &b"row\n".repeat(300));
    assert_eq!(loaded.code(), 0, "{loaded:?}");
    cluster.json(&["rm", "t", "7"]);
    objects(cluster)
}

pub(crate) fn objects(cluster: &Cluster) -> Vec<String> {
    let scanned = cluster.run(&["scan", "t", "--json", "--deadline", "30s"]);
    let mut all = Vec::from_iter(scanned.stdout().lines().map(str::to_owned));
    assert_eq!(all.len(), 299, "{scanned:?}");
    all.sort();
    all
}

#[test]
fn a_cluster_that_was_shut_down_began_no_recovery_and_starts_with_all_its_data() {
    let place = Place::on_disk();
    let mut cluster = place.up(&[]);
    let before = fill(&cluster);
    let other = Place::on_disk();
    let mut master = other.join(&cluster, "--no-backup");
    let done = cluster.run(&["shutdown", "--json"]);
    assert_eq!(done.json()["stopped"], true);
    assert_eq!(done.stderr(), "");
    assert_eq!(outcomes(&done), [["sealed"; 3].as_slice(), &["stopped"; 4]].concat());
    assert_eq!(exit_status(&mut cluster.up.process).code(), Some(0));
    assert_eq!(exit_status(&mut master.process).code(), Some(0));
    assert!(cluster.members.iter().all(|member| is_gone(member.pid)));
    assert_eq!(place.count(&["own user", "sealed in"]), 3);
    assert!(place.count(&["declare no crashes", "done"]) > 0);
    assert_eq!(place.count(&["declared crashed"]), 0, "{}", place.log());
    let again = cluster.run(&["shutdown", "--deadline", "200ms"]);
    again.assert_failed(4, "no cluster answers");

    assert_eq!(objects(&place.up(&[])), before);
}

/// A client that waits for a change must not keep its server alive.
#[test]
fn all_processes_have_exited_when_shutdown_returns() {
    let cluster = Cluster::start(&SMALL);
    cluster.create_spread_table("t");
    cluster.json(&["put", "t", "k", "v"]);
    let mut watch = ramkeep();
    watch.args(["watch", "t", "k", "--coordinators", &cluster.coordinators]);
    let watching = Supervised::start(&mut watch).unwrap();
    watching.line().unwrap();
    assert_eq!(cluster.json(&["shutdown"])["stopped"], true);
    // A process that exits has lost its memory before its connections end.
    let has_memory = |pid| fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| !it.is_empty());
    let running = cluster.members.iter().filter(|member| has_memory(member.pid));
    assert_eq!(Vec::from_iter(running.map(|member| (&member.role, member.id))), []);
}

#[test]
#[ignore = "long"]
fn shutdown_warns_of_tmpfs_and_names_a_server_that_does_not_answer() {
    let place = Place::in_memory();
    let mut cluster = place.up(&["--coordinators", "1", "--suspect-after", "30s"]);
    let paused = cluster.of_role("server")[1].pid;
    suspend(paused);
    let done = cluster.run(&["shutdown", "--json", "--deadline", "2s"]);
    assert_eq!(done.code(), 5, "{done:?}");
    let wanted = ["in_memory", "unreachable", "in_memory", "in_memory"];
    assert_eq!(outcomes(&done), wanted);
    let said = done.stderr();
    assert!(said.contains(r#""warning":"in_memory""#), "{said}");
    assert!(said.contains("server 2 did not stop cleanly"), "{said}");
    // `up` stops what is left.
    assert_eq!(exit_status(&mut cluster.up.process).code(), Some(0));
    assert!(is_gone(paused));
    assert_eq!(place.count(&["does not outlive a reboot"]), 1);
}

#[test]
fn shutdown_destroys_the_only_copy_of_objects_only_on_request() {
    let mut cluster = single_server();
    cluster.json(&["table", "create", "t"]);
    let refused = cluster.run(&["shutdown"]);
    refused.assert_failed(3, "nothing was stopped");
    cluster.json(&["put", "t", "k", "v"]);
    let done = cluster.run(&["shutdown", "--discard-data"]);
    assert!(done.stdout().ends_with("the cluster has stopped\n"), "{done:?}");
    assert_eq!(exit_status(&mut cluster.up.process).code(), Some(0));
}

#[test]
fn two_shutdowns_at_once_stop_the_cluster() {
    let mut cluster = Cluster::start(&SMALL);
    let line = ["shutdown", "--deadline", "1s", "--coordinators", &cluster.coordinators];
    let both = std::thread::scope(|scope| {
        [(); 2].map(|()| scope.spawn(|| run(&line))).map(|thread| thread.join().unwrap())
    });
    // The slower one may find the servers gone, and stop the coordinators before the other does.
    assert!(both.iter().all(|output| [0, 4, 5].contains(&output.code())), "{both:?}");
    assert_eq!(exit_status(&mut cluster.up.process).code(), Some(0));
    assert!(cluster.members.iter().all(|member| is_gone(member.pid)));
}

#[test]
#[ignore = "long"]
fn a_server_that_gets_sigpwr_seals_and_counts_as_crashed_only_when_the_hold_ends() {
    let place = Place::on_disk();
    let mut cluster = place.up(&["--backups", "1"]);
    let before = fill(&cluster);
    let first = cluster.of_role("server")[0].clone();
    let signalled = Instant::now();
    send(first.pid, Signal::POWER);
    assert_eq!(cluster.next_event()["status"], "exit code 0");
    assert_eq!(place.count(&["SIGPWR", "sealed in"]), 1);
    await_that("the leader holds crashes", || place.count(&["declare no crashes"]) > 0);
    // Nobody renews the hold, as after a `shutdown` that was killed.
    await_that("the crash", || state_of(&cluster, first.id) == "crashed");
    assert!(signalled.elapsed() >= CRASH_HOLD);
    await_that("the log tells", || place.count(&["declared crashed"]) == 1);
    assert_eq!(objects(&cluster), before);

    send(cluster.of_role("coordinator")[0].pid, Signal::POWER);
    assert_eq!(cluster.next_event()["status"], "exit code 0");
    cluster.end(Signal::POWER);
    assert_eq!(exit_status(&mut cluster.up.process).code(), Some(0));
    assert_eq!(place.count(&["SIGTERM", "sealed in"]), 3);
}

#[test]
#[ignore = "long"]
fn a_server_seals_at_any_moment_of_its_start() {
    let cluster = single_server();
    let place = Place::on_disk();
    drop(place.join(&cluster, ""));
    let frames = Path::new(&place.data()).join("frames");
    let size = fs::metadata(&frames).unwrap().len();
    for (more, waits, signal) in [
        ("", "frames opened", Signal::POWER),
        ("--frames 999", "waiting for a coordinator", Signal::TERM),
    ] {
        let mut command = ramkeep();
        command.args(place.server("unix:nobody", more));
        command.args(["--trace", "info"]);
        let mut server = Supervised::start_logging(&mut command, place.logging()).unwrap();
        await_that(waits, || place.count(&[waits]) > 0);
        server.end(signal).unwrap();
        assert_eq!(exit_status(&mut server).code(), Some(0));
        assert_eq!(place.count(&["sealed in"]), 1, "{}", place.log());
        assert_eq!(fs::metadata(&frames).unwrap().len(), size);
    }
}

#[test]
#[ignore = "long"]
fn status_shows_each_disk_with_the_settings_that_up_passed_on() {
    let place = Place::on_disk();
    let flags = "--sync-every 0 --battery 30s --replica-memory 16MiB --accept-power-loss";
    let cluster = place.up(&Vec::from_iter(flags.split(' ')));
    let coordinator = arguments_of(cluster.of_role("coordinator")[0].pid);
    assert!(coordinator.contains(&"--accept-power-loss".to_owned()));
    fill(&cluster);
    let status = cluster.json(&["status"]);
    let processes = status["processes"].as_array().unwrap();
    let disks = Vec::from_iter(processes.iter().map(|process| &process["disk"]));
    assert!(disks[..3].iter().all(|disk| disk.is_null()));
    for disk in &disks[3..] {
        let settings = ["sync_every_us", "battery_us", "replica_memory"].map(|name| &disk[name]);
        assert_eq!(settings, [0, 30_000_000, 16 << 20]);
        assert_eq!(disk["in_memory"], false);
        assert!(disk["syncs"].as_u64() > Some(0), "{disk}");
    }
    let text = cluster.run(&["status"]).stdout();
    assert_eq!(text.matches(" of 16MiB\n").count(), 3, "{text}");
    assert!(!text.contains("tmpfs"), "{text}");
    let metrics = cluster.run(&["status", "--prometheus"]).stdout();
    assert!(metrics.contains(r#"ramkeep_disk_state{server="1",state="failed"} 0"#));
    assert_eq!(place.count(&["reboot"]) + place.count(&["no effect"]), 0);

    let accepted = cluster.run(&["recovery", "accept-power-loss"]);
    assert!(accepted.stdout().starts_with("no recovery waits"), "{accepted:?}");
    assert_eq!(accepted.code(), 0);
}

#[test]
#[ignore = "long"]
fn tmpfs_is_one_note_and_flags_without_effect_are_named() {
    let quiet = Place::in_memory();
    let flags = [&SMALL[..], &["--coordinators", "1"]].concat();
    let cluster = Cluster::start_logging(&flags, quiet.logging());
    let place = Place::in_memory();
    let _server = place.join(&cluster, "--battery 1m --sync-every 0");
    let warning = "--sync-every, --battery have no effect";
    await_that(warning, || place.count(&[warning]) == 1);
    assert_eq!(place.count(&["does not outlive a reboot"]), 1);
    assert_eq!(quiet.count(&["reboot"]), 0);
    // The server warns before it has joined.
    await_that("a note on all four servers", || {
        let status = cluster.run(&["status"]);
        status.stdout().contains("note: the replicas on servers 1, 2, 3, 4 are")
    });
    let status = cluster.run(&["status"]);
    let text = status.stdout();
    assert_eq!((status.code(), text.matches("tmpfs").count()), (0, 1));

    let master = Place::on_disk();
    let _master = master.join(&cluster, "--no-backup --replica-memory 1GiB");
    await_that("the warning", || master.count(&["--replica-memory has no effect"]) == 1);
}

#[test]
fn the_flags_for_disks_come_from_variables_and_the_file_and_are_checked_there() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let show = |text: &str, command: &str| {
        fs::write(&file, text).unwrap();
        let mut show = ramkeep();
        show.env("RAMKEEP_CONFIG", file.path());
        show.env("RAMKEEP_BATTERY", "9s");
        show.env("RAMKEEP_LISTEN", "unix:s").env("RAMKEEP_DATA", "d");
        CommandOutput(show.args(["--json", "config", "show", command]).output().unwrap())
    };
    for command in ["server", "up"] {
        let shown = show("sync-every = 0\nreplica-memory = '1GiB'", command).json();
        let settings = shown["settings"].as_array().unwrap();
        let value =
            |name| &settings.iter().find(|setting| setting["name"] == name).unwrap()["value"];
        let values = ["sync-every", "battery", "replica-memory"].map(value);
        assert_eq!(values, ["0", "9s", "1GiB"]);
        show("replica-memory = '15MiB'", command).assert_failed(2, "give 16MiB or more");
        show("sync-every = '2d'", command).assert_failed(2, "comes from the file");
    }
}

/// Ends these servers, removes their directories, and waits until `status` warns that another has a last copy.
fn lose_backups(cluster: &Cluster, lost: &[&Member], signal: Signal) {
    for server in lost {
        let directory = value_of(&arguments_of(server.pid), "--data");
        send(server.pid, signal);
        await_that("it has ended", || is_gone(server.pid));
        fs::remove_dir_all(directory).unwrap();
    }
    await_that("status warns", || {
        cluster.run(&["status"]).stdout().contains("o running backup has all")
    });
}

#[test]
#[ignore = "long"]
fn shutdown_saves_the_log_of_a_server_without_backups() {
    for signal in [Signal::KILL, Signal::TERM] {
        let place = Place::on_disk();
        let mut cluster = place.up(&[]);
        let before = fill(&cluster);
        let servers = cluster.of_role("server");
        lose_backups(&cluster, &servers[1..], signal);
        let done = cluster.run(&["shutdown"]);
        assert!(done.code() == 0 && done.stderr().contains("saves its log"), "{done:?}");
        exit_status(&mut cluster.up.process);
        assert_eq!(objects(&place.up(&[])), before);
    }
}

/// A cluster of which only a master with data and `--no-backup` is left.
fn master_that_cannot_save(place: &Place) -> (Cluster, Apart) {
    let cluster = Cluster::start(&SMALL);
    let master = place.join(&cluster, "--no-backup");
    cluster.up.until_whole(4).unwrap();
    fill(&cluster);
    lose_backups(&cluster, &cluster.of_role("server"), Signal::KILL);
    (cluster, master)
}

#[test]
#[ignore = "long"]
fn a_server_that_cannot_save_its_last_copy_says_what_is_lost_and_fails() {
    let place = Place::in_memory();
    let (cluster, mut master) = master_that_cannot_save(&place);
    cluster.run(&["shutdown"]).assert_failed(3, "cannot save its log");
    send(master.process.pid().try_into().unwrap(), Signal::TERM);
    assert_eq!(exit_status(&mut master.process).code(), Some(5));
    assert_eq!(
        place.count(&["last copy", "objects of this server are LOST"]),
        1,
        "{}",
        place.log()
    );
}

#[test]
#[ignore = "long"]
fn a_server_that_discards_its_data_on_request_is_not_started_again() {
    let place = Place::in_memory();
    let (cluster, mut master) = master_that_cannot_save(&place);
    let done = cluster.run(&["shutdown", "--discard-data"]);
    assert!(done.code() == 5 && done.stdout().contains("LOST"), "{done:?}");
    // systemd and compose restart a process after any other exit code.
    assert_eq!(exit_status(&mut master.process).code(), Some(0));
    assert!(place.count(&["objects of this server are LOST"]) > 0, "{}", place.log());
}

#[test]
#[ignore = "long"]
fn a_server_that_is_declared_crashed_and_cannot_save_its_log_fails() {
    let place = Place::in_memory();
    let (cluster, mut master) = master_that_cannot_save(&place);
    suspend(master.member.pid);
    // The leader never declares the only live server crashed.
    let other = Place::in_memory();
    let _other = other.join(&cluster, "");
    await_that("the crash", || state_of(&cluster, master.member.id) == "crashed");
    send(master.member.pid, Signal::CONT);
    assert_eq!(exit_status(&mut master.process).code(), Some(5));
    assert_eq!(place.count(&["objects of this server are LOST"]), 1, "{}", place.log());
}

#[test]
#[ignore = "long"]
fn a_server_whose_backups_have_just_fallen_silent_saves_its_log_and_the_recovery_names_it() {
    let cluster = Cluster::start(&SMALL);
    let place = Place::in_memory();
    let socket = place.0.path().join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let mut command = ramkeep();
    command.args(place.server(&cluster.coordinators, "")).env("NOTIFY_SOCKET", &socket);
    let mut server = Supervised::start_logging(&mut command, place.logging()).unwrap();
    cluster.up.until_whole(4).unwrap();
    fill(&cluster);

    cluster.of_role("server").iter().for_each(|backup| suspend(backup.pid));
    send(server.pid().try_into().unwrap(), Signal::TERM);
    let mut message = [0; 256];
    while !message.starts_with(b"EXTEND_TIMEOUT_USEC=") {
        systemd.recv(&mut message).expect("a server that saves asks systemd for time");
    }
    assert_eq!(exit_status(&mut server).code(), Some(0));
    assert_eq!(place.count(&["saves its log"]), 1, "{}", place.log());

    cluster.of_role("server").iter().for_each(|backup| backup.kill());
    let empty = Place::in_memory();
    let _new = empty.join(&cluster, "");
    let is_named = || {
        let recoveries = cluster.json(&["recovery", "list"]).to_string();
        recoveries.contains("server 4 may have saved its log")
    };
    await_that("the reason names the directory", is_named);
    let _returned = place.join(&cluster, "");
    await_that("the log is found", || !is_named());
}
