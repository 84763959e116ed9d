//! The names that a script reads: JSON fields with their types, and metrics with their labels.
//!
//! Commands run only when the cluster has settled, so that every run sees the same names.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output};

use ramkeep_cluster::blocking::{Supervised, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::names::{self, Names};
use crate::page;

/// Fields whose values are names too.
const NAMING: [&str; 3] = [".event", ".role", ".warning"];

/// Commands that succeed in a healthy cluster, in this order. A label comes before the colon.
const HEALTHY: &str = "
    table create: t
    put: t k v
    put: t brief v --ttl 1h
    incr: t n
    incr: t huge 9223372036854775807
    get: t k
    get: t brief
    get: t n
    get: t huge
    get: t brief --touch 1h
    put: t brief w --keep-ttl
    incr: t window --ttl 1h
    ttl: t brief
    ttl: t k
    expire: t k 1h
    persist: t k
    rm: t k
    load: rows.jsonl --table t
    scan: t
    table create: t --ordered
    put: t row {\"f\":\"x\"}
    index create: t f
    index list:
    find: t f x
    index drop: t f
    export: t exported.jsonl
    resp check: --table t --repair
    completions: bash
    man-pages: man
    snapshot create: snapshots --name n
    snapshot list: snapshots
    snapshot verify: snapshots
    snapshot restore: snapshots --table t --as t2
    snapshot prune: snapshots --keep 1
    table drop: t2
    table quota: t 1MiB
    table list:
    grant: read --user alice --table t
    revoke: write --user alice --table t
    user block: bob
    user block: far --server
    user:
    user unblock: bob
    user unblock: far --server
    config show:
    recovery accept-power-loss:
    upgrade status:
    upgrade finish:
    bench: --keys 10 --warm-up 0s --seconds 1 --depth 1 --client-poll never
    bench: --keys 10 --warm-up 0s --seconds 1 --rate 0
    table drop: bench
";

/// Runs commands in a directory of its own, and collects the names in what they print.
struct Reader {
    directory: TempDir,
    /// Until a cluster runs, this is a socket that does not exist.
    coordinators: String,
    names: Names,
}

impl Reader {
    fn new() -> Self {
        Self {
            // On a disk, because tmpfs has no figures.
            directory: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            coordinators: "unix:none".to_owned(),
            names: Names::new(),
        }
    }

    fn command(&self, words: &str) -> Command {
        let mut command = crate::ramkeep();
        command.current_dir(&self.directory).args(words.split_whitespace());
        command.env("RAMKEEP_COORDINATORS", &self.coordinators);
        command.env("RAMKEEP_TRACE", "error");
        // Tests that run side by side can starve a server without warning.
        command.env("RAMKEEP_SUSPECT_AFTER", "10s").env("RAMKEEP_DEADLINE", "60s");
        command
    }

    fn run(&self, words: &str) -> Output {
        let output = self.command(words).output().unwrap();
        assert!(output.status.success(), "{words}: {output:?}");
        output
    }

    /// Runs a command with `--json`, and notes what it prints. Returns its last line.
    fn read(&mut self, command: &str, arguments: &str) -> Value {
        let output = self.run(&format!("--json {command} {arguments}"));
        let lines = str::from_utf8(&output.stdout).unwrap().lines();
        lines.fold(Value::Null, |_, line| self.note(command, line))
    }

    fn note(&mut self, command: &str, line: &str) -> Value {
        let json = line.parse().unwrap();
        self.note_fields(command, "", &json);
        json
    }

    fn note_fields(&mut self, command: &str, path: &str, json: &Value) {
        let kind = match json {
            Value::Null => "null".to_owned(),
            Value::Bool(_) => "boolean".to_owned(),
            Value::Number(number) if number.is_f64() => "number".to_owned(),
            Value::Number(_) => "integer".to_owned(),
            Value::String(_) if NAMING.contains(&path) => json.to_string(),
            Value::String(_) => "string".to_owned(),
            Value::Array(all) => {
                all.iter().for_each(|one| self.note_fields(command, &format!("{path}[]"), one));
                "array".to_owned()
            }
            Value::Object(fields) => {
                for (name, one) in fields {
                    self.note_fields(command, &format!("{path}.{name}"), one);
                }
                "object".to_owned()
            }
        };
        if !path.is_empty() {
            self.names.insert(format!("json {command} {path} {kind}"));
        }
    }

    /// Notes the fields and metrics of `status`, once its JSON is as wanted.
    fn read_status_when(&mut self, what: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let status = eventually(what, || {
            let status = serde_json::from_slice(&self.run("status --json").stdout).unwrap();
            is_wanted(&status).then_some(status)
        });
        let status = status.unwrap();
        self.note_fields("status", "", &status);
        self.read_metrics("");
        status
    }

    fn read_metrics(&mut self, flags: &str) {
        let output = self.run(&format!("status --prometheus {flags}"));
        for line in str::from_utf8(&output.stdout).unwrap().lines() {
            if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
                self.names.insert(format!("metric {name_and_type}"));
            } else if let Some((name, labels)) =
                line.split_once('{').filter(|_| !line.starts_with('#'))
            {
                for (label, value) in labels.split(',').filter_map(|one| one.split_once('=')) {
                    let value = value.split('}').next().filter(|_| label == "state");
                    let label = value.map_or(label.to_owned(), |value| format!("{label}={value}"));
                    self.names.insert(format!("metric {name} label {label}"));
                }
            }
        }
    }

    /// Starts a cluster with one copy of each write. Returns `up` and what it says of its servers.
    fn start(&mut self) -> (Supervised, Vec<Value>) {
        let flags = "--port 0 --servers 2 --backups 1 --replicas 1 --memory 32MiB --poll never";
        let up =
            format!("up --json {flags} --replica-memory 16MiB --authority authority --data data");
        let up = Supervised::start(&mut self.command(&up)).unwrap();
        let mut servers = Vec::new();
        loop {
            let event = self.note("up", &up.line().unwrap());
            if let Some(all) = event["coordinators"].as_array() {
                self.coordinators = Vec::from_iter(all.iter().filter_map(Value::as_str)).join(",");
                return (up, servers);
            }
            servers.extend((event["role"] != "coordinator").then_some(event));
        }
    }

    /// Kills a process of `up`, and notes what that says.
    fn kill(&mut self, up: &Supervised, process: &Value) {
        let pid = Pid::from_raw(process["pid"].as_i64().unwrap() as i32).unwrap();
        kill_process(pid, Signal::KILL).unwrap();
        self.note("up", &up.line().unwrap());
    }

    /// Starts another cluster, and stops it.
    fn read_shutdown(&mut self) {
        let flags = "--port 0 --coordinators 1 --servers 1 --replicas 0 --memory 32MiB";
        let up = Supervised::start(&mut self.command(&format!("up --json {flags}"))).unwrap();
        self.coordinators = up.until_ready().unwrap().1.join(",");
        self.read("shutdown", "");
        while let Ok(line) = up.line() {
            self.note("up", &line);
        }
    }

    fn read_bench_report(&mut self) {
        let run = self.run("bench --json --keys 10 --warm-up 0s --seconds 1 --rate 0");
        fs::write(self.directory.path().join("run.json"), run.stdout).unwrap();
        self.read("bench report", "run.json");
        self.run("table drop bench");
    }

    fn read_password(&mut self) {
        let secret = self.directory.path().join("secret");
        fs::write(&secret, "open sesame").unwrap();
        let mut command = self.command("resp password ada --passwords passwords --json");
        let output = command.stdin(fs::File::open(secret).unwrap()).output();
        self.note("resp password", str::from_utf8(&output.unwrap().stdout).unwrap());
    }

    fn read_failures(&mut self) {
        let mut get = self.command("get t none --json");
        let failed = get.env("RAMKEEP_NO_SUCH_FLAG", "1").output().unwrap();
        assert_eq!(failed.status.code(), Some(1), "{failed:?}");
        let warned = self.run("load twice.csv --table twice --json");
        for line in str::from_utf8(&[failed.stderr, warned.stderr].concat()).unwrap().lines() {
            self.note("(standard error)", line);
        }
        self.run("table drop twice");
    }
}

fn all_tablets_are(state: &str, status: &Value) -> bool {
    status["tablets"].as_array().unwrap().iter().all(|one| one["state"] == state)
}

/// Only this test sees all metrics, because some appear only after a crash.
fn check_that_the_manual_lists_every_metric(names: &Names) {
    let metrics = names.iter().filter_map(|line| line.strip_prefix("metric ramkeep_"));
    let printed = BTreeSet::from_iter(metrics.filter_map(|rest| rest.split(' ').next()));
    let text = page::read("monitoring");
    let cells = page::rows(page::section(&text, "Metrics")).flatten();
    assert_eq!(BTreeSet::from_iter(cells.flat_map(page::spans)), printed);
}

#[test]
fn json_fields_and_metrics_are_as_listed() {
    let _alone = crate::run_alone();
    let mut reader = Reader::new();
    let file =
        |name: &str, text: &str| fs::write(reader.directory.path().join(name), text).unwrap();
    file("rows.jsonl", "{\"key_base64\":\"/w==\",\"value_base64\":\"/w==\",\"version\":1}\n");
    file("twice.csv", "id,name\n1,a\n1,b\n");
    reader.read("cert init", "");
    for role in ["coordinator", "server", "client", "operator"] {
        reader.read(&format!("cert {role}"), role);
    }

    reader.read("cert resp", "front --hosts localhost");
    reader.read_password();

    let (mut up, servers) = reader.start();
    // Without balancing a table begins spread, so each master that is killed has a tablet.
    for line in ["balance off", "table create t", "balance on"] {
        reader.run(line);
    }
    for (command, arguments) in HEALTHY.lines().filter_map(|line| line.split_once(':')) {
        reader.read(command.trim(), arguments);
    }
    reader.read_failures();
    reader.read_bench_report();
    reader.read("status", "--certificate operator");
    reader.read_metrics("--certificate operator");
    reader.read("status --server", servers[0]["address"].as_str().unwrap());
    reader.read_status_when("a healthy cluster", |status| all_tablets_are("normal", status));

    reader.kill(&up, &servers[0]);
    reader.read_status_when("a recovery", |status| status["servers"][0]["recovered"] == true);

    // The other master dies after its backup, so a new server cannot recover it.
    reader.kill(&up, &servers[2]);
    reader.kill(&up, &servers[1]);
    let mut apart = reader.command("server --json --listen 127.0.0.1:0 --data new --memory 32MiB");
    let apart = Supervised::start(&mut apart).unwrap();
    reader.note("server", &apart.line().unwrap());
    let is_lost = |status: &Value| {
        let are_crashed = (0..servers.len()).all(|at| status["servers"][at]["state"] == "crashed");
        let is_short = status["shortages"][0].is_object();
        are_crashed && is_short && status["recoveries"][0]["missing"].is_object()
    };
    let status = reader.read_status_when("a loss", is_lost);
    reader.read("recovery list", "");
    let accept = status["recoveries"][0]["missing"]["accept"].as_str().unwrap();
    reader.read("recovery accept-loss", accept.split_once("accept-loss").unwrap().1);
    for command in ["status", "recovery list"] {
        let output = reader.run(&format!("{command} --json"));
        let json: Value = serde_json::from_slice(&output.stdout).unwrap();
        reader.note_fields(command, ".losses", &json["losses"]);
    }

    up.end(Signal::TERM).unwrap();
    let cluster = status["cluster"].as_str().unwrap();
    let flags = format!("--data data/coordinator-1 --confirm {cluster}");
    reader.read("coordinator rescue", &flags);
    reader.read_shutdown();
    let is_meant = |line: &str| line.starts_with("metric ") || line.starts_with("json ");
    names::check(&reader.names, |line| is_meant(line) && !line.starts_with("json drill "));
    check_that_the_manual_lists_every_metric(&reader.names);
}

/// The other drills share most fields with these. `tests/system/processes/drills.rs` reads their own.
#[test]
fn the_reports_of_drills_are_as_listed() {
    let _alone = crate::run_alone();
    let mut reader = Reader::new();
    reader.read("drill crash", "--size 1MiB --steady 100ms --seed 1 --poll never");
    reader.read("drill cold", "--size 1MiB");
    let flags = "--port 0 --coordinators 1 --servers 1 --replicas 0 --memory 32MiB";
    let up = Supervised::start(&mut reader.command(&format!("up --json {flags}"))).unwrap();
    reader.coordinators = up.until_ready().unwrap().1.join(",");
    reader.read("drill observe", "--size 1MiB --seconds 1");
    // Only a busy machine causes outages here. `tests/system/processes/observing.rs` reads their fields.
    reader.names.retain(|line| !line.contains(" .outages[]"));
    // A drill has no figure for a step that it missed on a busy machine.
    let missed = reader.names.iter().filter_map(|line| line.strip_suffix(" null"));
    let missed: Vec<String> = missed.map(str::to_owned).collect();
    let is_missed = |line: &str| missed.iter().any(|field| line.starts_with(field));
    reader.names.retain(|line| !is_missed(line));
    names::check(&reader.names, |line| line.starts_with("json drill ") && !is_missed(line));
}
