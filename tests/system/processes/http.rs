//! What servers and coordinators serve over HTTP, and to whom.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ramkeep_client::Client;
use ramkeep_cluster::Announcement;
use ramkeep_cluster::blocking::Supervised;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{CommandOutput, await_that, ramkeep, run, send, suspend};
use crate::ports::reserved_address;
use crate::support::exit_status;

const MONITORING: &str = include_str!("../../../docs/monitoring.md");
const ALERTS: &str = include_str!("../../../packaging/monitoring/alerts.yml");
const GRAFANA: &str = include_str!("../../../packaging/monitoring/grafana.json");

/// A process with `--http`, killed with its test.
struct Shown {
    process: Supervised,
    address: String,
    http: String,
    data: TempDir,
}

impl Shown {
    fn start(line: &str) -> Self {
        let mut command = ramkeep();
        let data = tempfile::tempdir().unwrap();
        command.args(line.split(' ')).env("RAMKEEP_DATA", data.path().join("d"));
        // The port must stay the same when the process replaces itself.
        command.args(["--json", "--listen=127.0.0.1:0", "--http", &reserved_address().to_string()]);
        let process = Supervised::start(&mut command).unwrap().killed_on_drop();
        let Announcement { address, http, .. } = process.announcement().unwrap();
        Self { process, address, http: http.unwrap().to_string(), data }
    }

    fn server(&self) -> Self {
        Self::start(&format!("server --memory=64MiB --poll=never --coordinators={}", self.address))
    }

    /// The status code and the body.
    fn request(&self, line: &str, host: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.http).unwrap();
        let mut answer = String::new();
        write!(stream, "{line} HTTP/1.1\r\nHost: {host}\r\n\r\n").unwrap();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    fn get(&self, path: &str) -> (u16, String) {
        self.request(&format!("GET {path}"), &self.http)
    }

    fn metrics(&self) -> String {
        let (code, text) = self.get("/metrics");
        assert_eq!(code, 200, "{text}");
        text
    }

    fn await_ready(&self) {
        await_that("it is ready", || self.get("/readyz").0 == 200);
    }
}

/// A coordinator and two servers, with one replica.
fn cluster() -> [Shown; 3] {
    let coordinator = Shown::start("coordinator --new-cluster --replicas=1 --suspect-after=5s");
    let one = coordinator.server();
    let two = coordinator.server();
    let all = [coordinator, one, two];
    all.iter().rev().for_each(Shown::await_ready);
    all
}

/// The sum of the samples whose line has all of `parts`.
fn sum(text: &str, parts: &[&str]) -> f64 {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let lines = lines.filter(|line| parts.iter().all(|part| line.contains(part)));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

fn names_in(text: &str) -> BTreeSet<&str> {
    let words =
        text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    words.filter_map(|word| word.strip_prefix("ramkeep_")).collect()
}

#[tokio::test]
async fn operations_are_counted_and_timed_and_each_figure_is_exported_once() {
    let all = cluster();
    let client = Client::connect(&[all[0].address.clone()]).await.unwrap();
    let table = client.create_spread_table(r#"a "b" \ c"#).await.unwrap();
    for key in 0..40 {
        table.write(key.to_string(), "v").await.unwrap();
    }
    for key in 10..50 {
        table.read(key.to_string()).await.unwrap();
    }
    let each = all.each_ref().map(Shown::metrics);
    let text = each.concat();
    let of = |parts: &[&str]| sum(&text, parts);
    assert_eq!(of(&["operations_total", r#"kind="write",result="ok""#]), 40.0);
    assert_eq!(of(&["operations_total", r#"kind="read",result="ok""#]), 30.0);
    assert_eq!(of(&["operations_total", r#"kind="read",result="absent""#]), 10.0);
    assert_eq!(of(&["operation_duration_seconds_count"]), of(&["operations_total"]));
    assert_eq!(of(&["write_stage_duration_seconds_count", "replicate"]), 40.0);
    assert!(of(&["write_stage_duration_seconds_sum", "replicate"]) > 0.0);
    assert_eq!(of(&["table_bytes{", r#"table="a \"b\" \\ c""#]), 110.0);
    let singles = ["objects{", "client_connections{", "paxos_leads{", r#"servers{state="up"}"#];
    assert_eq!(singles.map(|name| of(&[&format!("ramkeep_{name}")])), [40.0, 2.0, 1.0, 2.0]);
    assert_eq!(of(&["coordinator_down{"]), 0.0);
    assert_eq!(of(&["memory_nearly_full{"]), 0.0);
    assert!(each.iter().all(|own| sum(own, &["process_cpu_seconds_total{"]) > 0.0));
    assert_eq!(text.matches("\nramkeep_busy_ratio{").count(), 2);
    assert!(of(&["ramkeep_headroom_bytes "]) > 0.0);
    assert_names_agree(&text);
}

#[test]
fn a_process_stays_ready_by_itself_when_another_fails() {
    let all = cluster();
    await_that("all have started", || all.iter().all(|shown| shown.get("/readyz/self").0 == 200));
    let [coordinator, one, two] = all;
    drop(two);
    await_that("the cluster is not ready", || one.get("/readyz").0 == 503);
    assert_eq!([&coordinator, &one].map(|shown| shown.get("/readyz/self").0), [200; 2]);
    drop(coordinator);
    assert_eq!(one.get("/readyz/self").0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn bulk_work_beside_reads_ends_whole_and_is_counted_by_its_cause() {
    let all = cluster();
    let client = Client::connect(&[all[0].address.clone()]).await.unwrap();
    let table = client.create_spread_table("t").await.unwrap();
    // The checksum of the first is derived from its envelope. Snapshots and moves verify it.
    for key in 0..400 {
        let size = if key == 0 { 500_000 } else { 2_000 };
        table.write(key.to_string(), vec![b'v'; size]).await.unwrap();
    }
    let reader = tokio::spawn(async move {
        for key in (1..400).cycle() {
            assert!(table.read(key.to_string()).await.unwrap().is_some());
        }
    });
    let done = |line: &str| {
        let mut command = ramkeep();
        command.current_dir(&all[0].data).args(line.split(' '));
        let output = command.args(["--coordinators", &all[0].address]).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    done("snapshot create saved");
    done("move t --to 1");
    assert_eq!(done("scan t").lines().count(), 400);
    reader.abort();
    assert!(reader.await.unwrap_err().is_cancelled());
    let text = all.each_ref().map(Shown::metrics).concat();
    for cause in ["scan", "move", "snapshot"] {
        assert!(sum(&text, &["worker_held_up_seconds_total", cause]) > 0.0, "{cause}");
    }
}

/// The manual, the alerts and Grafana name what `text` exports.
fn assert_names_agree(text: &str) {
    let (_, only_here) = MONITORING.split_once("## Only at /metrics\n").unwrap();
    for name in only_here.split("\n\n").next().unwrap().split('`').skip(1).step_by(2) {
        assert!(text.contains(&format!("# TYPE ramkeep_{name} ")), "{name} is promised");
    }
    // A metric without a value at present is not exported, and no front runs.
    let mut exported = names_in(text);
    exported.extend([
        "resource_shortage",
        "resp_ready",
        "link_failing_seconds",
        "coordinator_silent_seconds",
        "certificate_expiry_timestamp_seconds",
    ]);
    assert_eq!(&(&names_in(ALERTS) | &names_in(GRAFANA)) - &exported, BTreeSet::new());
    for name in
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ramkeep_")?.split(' ').next())
    {
        assert!(MONITORING.contains(&format!("`{name}`")), "the manual lacks {name}");
    }
}

#[test]
#[ignore = "long"]
fn readiness_waits_until_the_cluster_is_whole_again() {
    let [coordinator, one, two] = cluster();
    drop(two);
    await_that("a copy is missing", || one.get("/readyz").0 == 503);
    assert!(one.get("/readyz").1.starts_with("not ready: "));
    assert_eq!(one.get("/healthz"), (200, "ok\n".to_owned()));
    let three = coordinator.server();
    [&three, &one, &coordinator].into_iter().for_each(Shown::await_ready);
    drop(coordinator);
    await_that("no leader answers", || three.get("/readyz").0 == 503);
    assert!(three.metrics().contains("ramkeep_memory_live_bytes{"));
}

#[test]
#[ignore = "long"]
fn a_front_is_ready_unless_nothing_of_its_cluster_has_answered_for_half_a_minute() {
    let [healthy, leaderless, cut_off] = [(); 3].map(|()| {
        let coordinator = Shown::start("coordinator --new-cluster --replicas=0 --suspect-after=5m");
        let server = coordinator.server();
        let front = Shown::start(&format!("resp --coordinators={}", coordinator.address));
        front.await_ready();
        [coordinator, server, front]
    });
    let answers = |[.., front]: &[Shown; 3]| {
        let [own, whole] = ["/readyz/self", "/readyz"].map(|path| front.get(path).0);
        (own, whole, sum(&front.metrics(), &["ramkeep_resp_ready "]))
    };
    let pid = |shown: &Shown| shown.process.pid().cast_signed();
    send(pid(&leaderless[0]), Signal::KILL);
    send(pid(&cut_off[0]), Signal::KILL);
    suspend(pid(&cut_off[1]));
    assert_eq!(answers(&cut_off), (200, 200, 1.0));
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(32) {
        assert_eq!([&healthy, &leaderless].map(answers), [(200, 200, 1.0); 2]);
        std::thread::sleep(Duration::from_secs(1));
    }
    assert_eq!(answers(&cut_off), (503, 503, 0.0));
    assert!(cut_off[2].get("/readyz").1.contains("no server and no leader has answered for 30s"));
    send(pid(&cut_off[1]), Signal::CONT);
    cut_off[2].await_ready();
}

#[test]
#[ignore = "long"]
fn pages_only_read_and_answer_no_foreign_host() {
    let shown = Shown::start("coordinator --new-cluster --http-host=db1.example");
    assert!(shown.get("/").1.contains("<title>Ramkeep</title>"));
    assert_eq!(shown.request("GET /metrics", "db1.example:80").0, 200);
    for path in ["/", "/metrics", "/cluster.json"] {
        let (code, why) = shown.request(&format!("GET {path}"), "other.example");
        assert!(code == 403 && why.contains("--http-host"), "{why}");
    }
    assert_eq!(shown.request("POST /metrics", "localhost").0, 405);
    assert_eq!(shown.get("/../Cargo.toml").0, 404);
    let taken = format!("--http={}", shown.http);
    let data = tempfile::tempdir().unwrap();
    run(&["coordinator", "--listen=127.0.0.1:0", "--data", data.path().to_str().unwrap(), &taken])
        .assert_failed(5, "cannot listen on --http");
}

/// Debian's Prometheus, which scrapes every second.
struct Prometheus {
    _process: Supervised,
    url: String,
}

impl Prometheus {
    fn start(folder: &Path, jobs: &str) -> Self {
        let config = format!("global: {{ scrape_interval: 1s }}\nscrape_configs:\n{jobs}");
        std::fs::write(folder.join("prometheus.yml"), config).unwrap();
        let address = reserved_address();
        let mut command = Command::new("prometheus");
        command.current_dir(folder);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"]);
        command.arg(format!("--web.listen-address={address}"));
        let process = Supervised::start(&mut command).unwrap().killed_on_drop();
        Self { _process: process, url: format!("http://{address}") }
    }

    fn query(&self, expression: &str) -> CommandOutput {
        let mut command = Command::new("promtool");
        CommandOutput(command.args(["query", "instant", &self.url, expression]).output().unwrap())
    }

    fn await_value(&self, expression: &str, value: u32) {
        await_that(expression, || {
            self.query(expression).stdout().contains(&format!("=> {value} @"))
        });
    }
}

#[tokio::test]
#[ignore = "needs prometheus and promtool"]
async fn prometheus_scrapes_every_role_and_the_most_tables_stay_small() {
    let all = cluster();
    let folder = tempfile::tempdir().unwrap();
    let targets = Vec::from_iter(all.iter().map(|process| &process.http));
    let job = format!("- {{ job_name: ramkeep, static_configs: [{{ targets: {targets:?} }}] }}");
    let prometheus = Prometheus::start(folder.path(), &job);
    let client = Client::connect(&[all[0].address.clone()]).await.unwrap();
    // An unoptimised coordinator takes seconds for each batch once it has many tables.
    let client = client.with_deadline(Duration::from_secs(60));
    let fill = async |number| {
        let table = client.create_table(&format!("{number:\"<255}")).await.unwrap();
        table.write("k", "v").await.unwrap();
    };
    for first in (0..16_384).step_by(256) {
        futures_util::future::join_all((first..first + 256).map(fill)).await;
    }
    for shown in &all {
        let file = folder.path().join("metrics");
        std::fs::write(&file, shown.metrics()).unwrap();
        let mut check = Command::new("promtool");
        let checked = check.args(["check", "metrics"]).stdin(std::fs::File::open(&file).unwrap());
        let checked = CommandOutput(checked.output().unwrap());
        assert_eq!(checked.code(), 0, "{checked:?}");
        let size = file.metadata().unwrap().len();
        println!("{size} bytes");
        assert!(size < 200_000);
    }
    prometheus.await_value("sum(up)", 3);
    prometheus.await_value("ramkeep_tables", 16_384);
    prometheus.await_value("count(ramkeep_table_bytes)", 200);
    let panels: Value = GRAFANA.parse().unwrap();
    for target in panels["panels"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|panel| panel["targets"].as_array().unwrap())
    {
        let done =
            prometheus.query(&target["expr"].as_str().unwrap().replace("$__rate_interval", "1m"));
        assert_eq!(done.code(), 0, "{target}: {done:?}");
    }
}

fn encrypting_front(certificate: &str, coordinators: &str) -> Supervised {
    let mut front = ramkeep();
    front.args(["resp", "--json", "--encrypt", "--certificate", certificate]);
    front.args(["--listen=127.0.0.1:0", "--http=127.0.0.1:0"]);
    Supervised::start(front.args(["--coordinators", coordinators])).unwrap()
}

#[test]
#[ignore = "needs prometheus and promtool"]
fn only_a_certificate_that_is_not_blocked_scrapes_an_encrypting_process() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    let cert = |line: &str| {
        let done = CommandOutput(
            ramkeep().current_dir(&folder).arg("cert").args(line.split(' ')).output().unwrap(),
        );
        assert_eq!(done.code(), 0, "{done:?}");
    };
    cert("init");
    for (role, name) in [("coordinator", "c1"), ("operator", "bob"), ("client", "scraper")] {
        cert(&format!("{role} {name}"));
    }
    let shown =
        Shown::start(&format!("coordinator --new-cluster --encrypt --certificate={}", at("c1")));
    assert_eq!((shown.get("/metrics").0, shown.get("/healthz").0), (403, 200));
    let (_, job) = MONITORING.split_once("```yaml\nscrape_configs:\n").unwrap();
    let job = job.split("```").next().unwrap().replace("/etc/prometheus/ramkeep", &at("scraper"));
    let job = job.replace("10.77.0.1:7180, 10.77.0.1:7190", &shown.http);
    cert("resp front1 --hosts db.example.com");
    let front = encrypting_front(&at("front1"), &shown.address);
    let http = front.announcement().unwrap().http.unwrap();
    let job = job.replace("10.77.0.5:7170", &http.to_string());
    let prometheus = Prometheus::start(folder.path(), &job);
    let newest = ramkeep_wire::ProtocolVersion::NEWEST.0;
    prometheus.await_value("ramkeep_cluster_version", newest.into());
    prometheus.await_value("ramkeep_resp_connections", 0);
    let operator =
        [format!("--coordinators={}", shown.address), format!("--certificate={}", at("bob"))];
    assert_eq!(
        run(&["user", "block", "scraper", "--encrypt", &operator[0], &operator[1]]).code(),
        0
    );
    prometheus.await_value("up{job=\"ramkeep\"}", 0);
}

#[test]
fn a_server_without_its_directory_is_not_ready_and_does_not_count_as_sealed() {
    let [coordinator, server, _other] = cluster();
    server.await_ready();
    std::fs::remove_dir_all(server.data.path().join("d")).unwrap();
    await_that("it says so", || server.get("/readyz").0 == 503);
    assert!(server.get("/readyz").1.contains("data directory"));
    let stop = run(&["shutdown", "--discard-data", "--coordinators", &coordinator.address]);
    assert!(stop.code() != 0 && stop.stdout().contains("data directory"), "{stop:?}");
}

#[test]
fn a_process_that_stays_stopped_is_alive_but_not_ready_and_holds_nothing() {
    let coordinator = Shown::start("coordinator --new-cluster --replicas=0 --stay-stopped");
    let cluster = format!("--coordinators={}", coordinator.address);
    let server = Shown::start(&format!("server --memory=64MiB --stay-stopped {cluster}"));
    server.await_ready();
    assert_eq!(run(&["shutdown", "--json", &cluster]).json()["stopped"], true);
    for (mut shown, lock) in [(coordinator, "d/lock"), (server, "d")] {
        await_that("the probes answer", || TcpStream::connect(&shown.http).is_ok());
        assert_eq!(shown.get("/healthz").0, 200);
        let (code, why) = shown.get("/readyz/self");
        assert!(code == 503 && why.contains("`ramkeep shutdown` has stopped"), "{why}");
        assert!(TcpStream::connect(&shown.address).is_err());
        std::fs::File::open(shown.data.path().join(lock)).unwrap().try_lock().unwrap();
        send(shown.process.pid().cast_signed(), Signal::TERM);
        assert_eq!(exit_status(&mut shown.process).code(), Some(0));
    }
}
