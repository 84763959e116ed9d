//! How processes start: their settings, addresses and limits, and what a dying process still holds.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Command;

use ramkeep_cluster::blocking::Supervised;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{CommandOutput, await_that, run, send};
use crate::support::shell_in;

const UP: &str = "up --json --coordinators 1 --poll never";
const ALONE: &str = "--servers 1 --replicas 0 --memory 64MiB";
const COORDINATOR: &str =
    "coordinator --json --new-cluster --replicas 0 --segment-size 2MiB --data c";
const SERVER: &str = "server --json --poll never --memory 64MiB";

/// A directory in which shell lines run. In a line, `$R` is the program under test.
struct Workshop(TempDir);

impl Workshop {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn shell(&self, line: &str) -> Command {
        shell_in(self.0.path(), line)
    }

    fn run(&self, line: &str) -> CommandOutput {
        CommandOutput(self.shell(line).output().unwrap())
    }

    /// Starts a process with a new log.
    fn start(&self, line: &str) -> Supervised {
        let log = File::create(self.0.path().join("log")).unwrap();
        Supervised::start_logging(&mut self.shell(&format!("exec {line}")), log.into()).unwrap()
    }

    fn await_log(&self, words: &str) {
        let log = self.0.path().join("log");
        await_that(words, || fs::read_to_string(&log).unwrap().contains(words));
    }
}

fn address(process: &Supervised) -> String {
    process.announcement().unwrap().address
}

/// The value, source and origin in the last row of `config show` with this name.
fn setting(shown: &Value, name: &str) -> Value {
    let mut rows = shown["settings"].as_array().unwrap().iter();
    let row = rows.rfind(|row| row["name"] == name).unwrap();
    json!([row["value"], row["source"], row["origin"]])
}

#[test]
fn an_error_names_the_source_of_a_setting() {
    let shop = Workshop::new();
    for (line, words) in [
        ("RAMKEEP_PORT=tcp://10.0.0.1:7100 $R up", "--port comes from the variable RAMKEEP_PORT"),
        ("RAMKEEP_REPLICAS=9 $R up", "RAMKEEP_REPLICAS"),
        ("RAMKEEP_KEY_FILE=nowhere $R status", "RAMKEEP_KEY_FILE"),
        ("echo 'up.lease = 5' >f; $R up --config f", "file f (up.lease)"),
    ] {
        let done = shop.run(line);
        assert!(done.code() > 0 && done.stderr().contains(words), "{done:?}");
    }
    let overruled = shop.run("RAMKEEP_PORT=1 $R up --port x");
    assert!(!overruled.stderr().contains("RAMKEEP_PORT"));
}

#[test]
fn config_show_names_each_source_and_a_misspelt_variable_is_reported() {
    let done = Workshop::new().run(
        "echo 'servers = 5' >f; RAMKEEP_PORT=9 RAMKEEP_REPLICSA=3 RAMKEEP_SERVICE_HOST=h \
         $R config show --json --config f up --backups 1",
    );
    for (name, expected) in [
        ("backups", json!(["1", "flag", null])),
        ("port", json!(["9", "variable", "RAMKEEP_PORT"])),
        ("servers", json!(["5", "file", "f (servers)"])),
        ("replicas", json!(["2", "default", null])),
    ] {
        assert_eq!(setting(&done.json(), name), expected);
    }
    assert!(done.stderr().contains("RAMKEEP_REPLICSA is ignored"));
    let warning: Value = done.stderr().parse().unwrap();
    assert_eq!(warning["warning"], "unknown_variable");
}

#[test]
fn a_misspelt_variable_is_reported_even_if_a_switch_has_that_name() {
    let stderr = |value| {
        let done = Workshop::new().run(&format!("RAMKEEP_COORDINATOR={value} $R config show up"));
        done.stderr()
    };
    assert!(stderr("127.0.0.1:7300").contains("RAMKEEP_COORDINATOR is ignored"));
    assert_eq!(stderr("true"), "");
}

#[test]
fn wrong_usage_takes_one_line_and_keeps_the_tip() {
    run(&["up", "--replica", "1"]).assert_failed(2, "'--replicas'; see --help");
    run(&["get", "t"]).assert_failed(2, "<KEY>; see --help");
    run(&["up", "--port", "x"]).assert_failed(2, "invalid value 'x'");
}

#[test]
fn help_names_the_variables_and_ends_with_the_common_options() {
    let help = run(&["up", "--help"]).stdout();
    let (own, common) = help.split_once("Common options:").unwrap();
    assert!(own.contains("RAMKEEP_PORT") && own.contains("RAMKEEP_UP_COORDINATORS"));
    assert!(common.contains("--json") && !own.contains("--json"));
}

#[test]
fn under_nohup_no_process_of_a_cluster_takes_a_hangup() {
    let shop = Workshop::new();
    let up = shop.start(&format!("nohup $R {UP} {ALONE} --port 0"));
    let (members, coordinators) = up.until_ready().unwrap();
    for pid in members.iter().map(|member| member.pid).chain([up.pid()]) {
        send(pid.cast_signed(), Signal::HUP);
    }
    let at = &coordinators[0];
    run(&["table", "create", "t", "--json", "--coordinators", at]).json();

    let mut plain =
        shop.start(&format!("env --default-signal $R {COORDINATOR} --listen 127.0.0.1:0"));
    address(&plain);
    plain.end(Signal::HUP).unwrap();
    assert!(plain.child.wait().unwrap().success());
}

#[test]
#[ignore = "long"]
fn a_cluster_keeps_its_settings_and_frames_and_says_so() {
    let shop = Workshop::new();
    let up = format!("$R {UP} --port 0 --servers 2 --replicas 1 --data d");
    shop.start(&format!("{up} --memory 128MiB --lease 300ms")).until_ready().unwrap();
    let again = shop.start(&format!("{up} --memory 64MiB --lease 1s"));
    let at = again.until_ready().unwrap().1.join(",");
    shop.await_log("--lease stays 300ms, not 1s");
    shop.await_log("keeps its 160 frames, not 96");
    let ask = |what: &str| shop.run(&format!("$R {what} --coordinators {at}"));
    assert!(ask("status").stdout().contains("--lease 300ms"));
    assert_eq!(ask("status --json").json()["settings"]["lease_us"], 300_000);
    await_that("the cluster's settings are shown", || {
        setting(&ask("config show --json").json(), "lease") == json!(["300ms", "cluster", null])
    });
}

#[test]
#[ignore = "long"]
fn frames_grow_when_a_coordinator_of_their_cluster_has_answered() {
    let shop = Workshop::new();
    let up = format!("$R {UP} --port 0 --servers 2 --replicas 1 --data d --memory");
    let frames = || shop.run("stat -c %s d/server-1/frames").stdout();
    shop.start(&format!("{up} 64MiB")).until_ready().unwrap();
    let before = frames();
    let nowhere = "--listen 127.0.0.1:0 --coordinators unix:$PWD/nobody";
    let alone = shop.start(&format!("$R {SERVER} {nowhere} --data d/server-1 --frames 200"));
    shop.await_log("nothing there was changed");
    drop(alone);
    assert_eq!(frames(), before);
    shop.start(&format!("{up} 128MiB")).until_ready().unwrap();
    let bytes = |text: String| text.trim().parse::<u64>().unwrap();
    assert!(bytes(frames()) > bytes(before));
}

#[test]
fn others_get_the_advertised_address() {
    let shop = Workshop::new();
    let flags = "--listen 127.0.0.1:0 --advertise localhost:0";
    let coordinator = shop.start(&format!("$R {COORDINATOR} {flags}"));
    let at = address(&coordinator);
    let server = shop.start(&format!("$R {SERVER} {flags} --data s --coordinators {at}"));
    assert!(address(&server).starts_with("localhost:"));
    let ask = |what: &str| shop.run(&format!("$R {what} --json --coordinators {at}")).json();
    let named = at.replace("127.0.0.1", "localhost");
    assert_eq!(ask("status")["coordinators"][0]["address"], named);
    ask("table create t");
    ask("put t k v");
    for flags in ["", "--advertise 0.0.0.0:1"] {
        let line = format!("$R {COORDINATOR} --insecure --listen 0.0.0.0:0 {flags}");
        shop.run(&line).assert_failed(2, "--advertise");
    }
}

#[test]
#[ignore = "long"]
fn a_command_looks_for_a_leader_until_its_deadline() {
    let shop = Workshop::new();
    // Without --new-cluster this coordinator answers, but never leads.
    let follower = shop.start("$R coordinator --json --data other --listen unix:socket");
    let at = address(&follower);
    let asking = ["status", "table list"].map(|command| {
        let flags = format!("--json --trace info --deadline 1m --coordinators {at}");
        let asking = shop.start(&format!("$R {command} {flags}"));
        shop.await_log("trying until the deadline");
        asking
    });
    drop(follower);
    let _leader = shop.start(&format!("$R {COORDINATOR} --listen {at}"));
    for mut process in asking {
        assert!(process.child.wait().unwrap().success());
    }
}

#[test]
#[ignore = "long"]
fn a_start_waits_for_the_port_and_the_directories_of_a_dying_process() {
    let shop = Workshop::new();
    let start = |flags: &str, release: Box<dyn FnOnce()>| {
        let up = shop.start(&format!("$R {UP} {ALONE} --trace info --data d {flags}"));
        shop.await_log("waiting for another process to end");
        release();
        up.until_ready().unwrap();
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    start(&format!("--port {port}"), Box::new(|| drop(listener)));
    for path in ["d/coordinator-1/lock", "d/server-1"] {
        let held = File::open(shop.0.path().join(path)).unwrap();
        held.lock().unwrap();
        start("--port 0", Box::new(|| drop(held)));
    }
}

#[test]
fn a_limit_on_the_size_of_files_is_named() {
    for command in [COORDINATOR, &format!("{SERVER} --data s")] {
        let done =
            Workshop::new().run(&format!("ulimit -f 0; exec $R {command} --listen 127.0.0.1:0"));
        assert!(done.code() > 0 && done.stderr().contains("ulimit -f"), "{done:?}");
    }
}

#[test]
#[ignore = "needs the right to make namespaces"]
fn a_server_says_at_its_start_what_is_wrong_with_its_container() {
    const UNSHARE: &str = "unshare --map-root-user --mount";
    let shop = Workshop::new();
    let _server = shop.start(&format!(
        "{UNSHARE} sh -ec 'mkdir small; mount -t tmpfs -o size=64m none small
         mount -t tmpfs none /sys/fs/cgroup; echo 104857600 >/sys/fs/cgroup/memory.max
         (echo ::1 box; echo 127.0.0.1 box) >hosts; mount --bind hosts /etc/hosts
         exec $R {SERVER} --listen box:0 --data small/s --coordinators 127.0.0.1:1'"
    ));
    shop.await_log("box:0 is 127.0.0.1:0 here, which no other machine can reach");
    shop.await_log("small/s has 64MiB");
    shop.await_log("these settings can take ");
    shop.await_log("the cgroup allows 100MiB");
}

#[test]
#[ignore = "needs the right to make namespaces"]
fn every_kind_of_process_warns_of_a_limit_below_its_bound_and_so_does_the_doctor() {
    for (max, high, words) in [
        ("104857600", "max", "but the cgroup allows 100MiB"),
        ("max", "104857600", "but the cgroup's memory.high allows 100MiB"),
    ] {
        let shop = Workshop::new();
        let start = |line: &str| {
            shop.start(&format!(
                "unshare --map-root-user --mount sh -ec 'mount -t tmpfs none /sys/fs/cgroup
                 echo {max} >/sys/fs/cgroup/memory.max; echo {high} >/sys/fs/cgroup/memory.high
                 exec $R {line} --listen 127.0.0.1:0'"
            ))
        };
        let coordinator = start(COORDINATOR);
        shop.await_log(&format!("228MiB of RAM, {words}"));
        let cluster = format!("--coordinators {}", address(&coordinator));
        let told = shop.run(&format!("$R doctor {cluster}")).stdout();
        let finding = "coordinator 1 can take 228MiB of RAM, but the cgroup allows 100MiB";
        assert!(told.contains(finding) && !told.contains("--memory"), "{told}");
        let _front = start(&format!("resp --work-memory 64MiB {cluster}"));
        shop.await_log(&format!("400MiB of RAM, {words}"));
        let _server = start(&format!("{SERVER} --data s {cluster}"));
        shop.await_log(words);
    }
}
