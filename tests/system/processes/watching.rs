//! `top`, `slow`, `hot`, `clients` and `doctor`, and what a process tells its supervisor.

use std::io::{Read, Write};
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_cluster::blocking::Supervised;
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use serde_json::Value;
use tracing_subscriber::fmt::format::FmtSpan;

use crate::harness::{Cluster, await_that, ramkeep, run, send, spawn, suspend};
use crate::support::StopOnDrop;

const SMALL: [&str; 6] = [
    "--coordinators=1",
    "--servers=2",
    "--replicas=1",
    "--poll=never",
    "--lease=2s",
    "--suspect-after=20s",
];

/// The names of an object's fields, which are promised. They depend on load, so `tests/interface` lacks them.
fn fields(object: &Value) -> String {
    Vec::from_iter(object.as_object().unwrap().keys().cloned()).join(" ")
}

#[test]
fn a_busy_client_and_its_key_are_found() {
    let cluster = Cluster::start(&SMALL);
    assert_eq!(cluster.json(&["clients"])["connections"], 0);
    let client = BlockingClient::connect(&cluster.addresses).unwrap();
    let table = client.create_table("t").unwrap();
    let is_over = AtomicBool::new(false);
    table.write("hot\x1b[2J", "v").unwrap();
    std::thread::scope(|scope| {
        let _end = StopOnDrop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                table.multi_read(&["hot\x1b[2J"; 100]).unwrap();
                // At full speed, the load would take a core from the other tests.
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let hot = &cluster.json(&["hot"])["hot"][0];
        assert_eq!((&hot["table"], &hot["key"]), (&"t".into(), &"hot\x1b[2J".into()));
        assert!(hot["reads_per_second"].as_u64() > Some(0) && hot["writes_per_second"] == 0);
        assert!(cluster.run(&["hot"]).stdout().contains(r"hot\u{1b}[2J"));
        let busiest = &cluster.json(&["clients"])["clients"][0];
        assert!(busiest["reads"].as_u64() >= Some(100) && busiest["writes"] == 1);
        let pid = format!("pid {} by shared memory", std::process::id());
        assert_eq!(busiest["address"], pid);
        let top = cluster.json(&["top"]);
        assert_eq!(fields(hot), "key key_is_cut reads_per_second server table writes_per_second");
        assert_eq!(fields(busiest), "address age_us idle_us name reads server writes");
        assert_eq!(fields(&top), "level operations_per_second servers");
        assert_eq!(
            fields(&top["servers"][0]),
            "busy connections live_bytes read_p99_us reads_per_second refused_per_second room_bytes \
             server state write_p99_us writes_per_second"
        );
        let is_busy = |server: &&Value| server["reads_per_second"].as_u64() > Some(0);
        let busy = Vec::from_iter(top["servers"].as_array().unwrap().iter().filter(is_busy));
        assert_eq!((busy.len(), &busy[0]["server"]), (1, &hot["server"]));
        await_that("its busy share shows", || {
            let status = cluster.json(&["status"]);
            let mut servers = status["servers"].as_array().unwrap().iter();
            servers.any(|it| it["id"] == hot["server"] && it["busy"].as_f64() > Some(0.0))
        });
    });
    let quiet = cluster.json(&["hot", "--interval=100ms"]);
    assert_eq!(quiet["hot"], Value::Array(Vec::new()));
    drop((table, client));
    await_that("it has left", || cluster.json(&["clients"])["connections"] == 0);
}

#[test]
fn a_write_that_waits_for_a_stopped_backup_is_slow() {
    let cluster = Cluster::start(&SMALL);
    let client = BlockingClient::connect(&cluster.addresses).unwrap();
    let table = client.create_table("t").unwrap();
    table.write("k", "v").unwrap();
    let master = cluster.json(&["clients"])["clients"][0]["server"].clone();
    let backup = cluster.of_role("server").into_iter().find(|server| server.id != master).unwrap();
    suspend(backup.pid);
    std::thread::scope(|scope| {
        scope.spawn(|| table.write("k", "w").unwrap());
        let without = cluster.run(&["clients"]);
        send(backup.pid, Signal::CONT);
        let warning = format!("server {} is left out", backup.id);
        assert!(without.code() == 0 && without.stderr().contains(&warning), "{without:?}");
    });
    let slow = cluster.json(&["slow"]);
    assert_eq!(fields(&slow), "slow threshold_us");
    assert_eq!(
        fields(&slow["slow"][0]),
        "address age_us executing_us name reads server table waiting_us writes"
    );
    let is_it = |entry: &Value| {
        entry["table"] == "t" && entry["writes"] == 1 && entry["waiting_us"].as_u64() > Some(10_000)
    };
    assert!(slow["slow"].as_array().unwrap().iter().any(is_it), "{slow}");
}

#[test]
fn a_cluster_that_serves_nothing_does_not_look_calm() {
    let cluster = Cluster::start(&["--coordinators=1", "--servers=2", "--replicas=1"]);
    cluster.create_spread_table("t");
    cluster.of_role("server").iter().for_each(|server| server.kill());
    await_that("none is up", || cluster.run(&["clients"]).stderr().contains("no server is up"));
    for command in ["clients", "slow", "hot"] {
        cluster.run(&[command]).assert_failed(4, "no server is up");
    }
}

#[test]
fn top_draws_on_a_terminal_and_gives_it_back() {
    let cluster = Cluster::start(&SMALL);
    let line =
        format!("stty rows 24 cols 100; {} top; echo code $?", env!("CARGO_BIN_EXE_ramkeep"));
    let mut script = Command::new("timeout");
    script.args(["60", "script", "--quiet", "--command", &line, "/dev/null"]);
    script.env("RAMKEEP_COORDINATORS", &cluster.coordinators);
    let mut child = spawn(script.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut screen = child.stdout.take().unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"second") {
        let mut byte = [0];
        screen.read_exact(&mut byte).unwrap();
        seen.push(byte[0]);
    }
    child.stdin.as_mut().unwrap().write_all(b"q").unwrap();
    screen.read_to_end(&mut seen).unwrap();
    child.wait().unwrap();
    let seen = String::from_utf8_lossy(&seen);
    let (during, after) = seen.split_once("\x1b[?1049l").unwrap();
    assert!(during.contains("reads/s") && after.contains("code 0"), "{seen}");
}

#[test]
fn the_doctor_warns_of_what_may_be_meant_and_fails_on_a_problem() {
    let cluster = Cluster::start(&SMALL);
    let [first, second] = cluster.of_role("server")[..] else {
        panic!("two servers");
    };
    let few = Rlimit { current: Some(200), maximum: Some(200) };
    prlimit(Pid::from_raw(first.pid), Resource::Nofile, few).unwrap();
    let check = |report: &Value, name: &str| {
        let mut all = report["checks"].as_array().unwrap().iter();
        let found_check = all.find(|entry| entry["check"] == name).unwrap();
        format!("{} {}", found_check["result"].as_str().unwrap(), found_check["findings"])
    };
    let report = cluster.json(&["doctor"]);
    let files = format!("server {} may open 200 files", first.id);
    assert!(check(&report, "limits").contains(&files), "{report}");
    assert!(check(&report, "domains").starts_with("warning"), "{report}");
    assert_eq!([check(&report, "clocks"), check(&report, "memory")], ["ok []"; 2]);

    suspend(second.pid);
    let failed = cluster.run(&["doctor", "--json"]);
    send(second.pid, Signal::CONT);
    let report: Value = failed.stdout().parse().unwrap();
    let silent = format!("problem [\"server {} does not answer", second.id);
    assert!(check(&report, "processes").starts_with(&silent), "{report}");
    assert_eq!((failed.code(), &report["passed"]), (1, &false.into()));
}

#[test]
fn the_doctor_finds_servers_that_would_not_fit() {
    let flags = ["--coordinators=1", "--servers=2", "--replicas=0", "--poll=never"];
    let installed = ramkeep_command_runtime::machine::installed().unwrap();
    let cluster = Cluster::start_with(installed.0 / 5 * 3, &flags);
    let failed = cluster.run(&["doctor"]);
    assert!(failed.stdout().contains("with 2 more beside it can take"), "{failed:?}");
    assert_eq!(failed.code(), 1);
}

#[test]
fn a_server_tells_systemd_that_it_listens_before_its_cluster_is_there() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("notify");
    let log = directory.path().join("log");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    // It accepts no connection.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = ramkeep();
    command.args(["server", "--listen=127.0.0.1:0", "--memory=64MiB", "--log-format=json"]);
    command
        .args(["--trace=debug,=loud", &format!("--coordinators={}", silent.local_addr().unwrap())]);
    command.arg("--data").arg(directory.path().join("frames"));
    command.env("NOTIFY_SOCKET", &socket);
    let to_log = std::fs::File::create(&log).unwrap().into();
    let mut server = Supervised::start_logging(&mut command, to_log).unwrap();
    let mut message = [0; 256];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1\nSTATUS=waiting for the coordinators\n");
    server.end(Signal::TERM).unwrap();

    let log = std::fs::read_to_string(log).unwrap();
    let is_event = |line: &str| {
        let event: Value = line.parse().unwrap();
        ["timestamp", "level", "fields", "target"].iter().all(|name| !event[name].is_null())
    };
    assert!(log.contains("ignoring `=loud`") && log.lines().count() > 1, "{log}");
    assert!(log.lines().all(is_event), "{log}");
}

#[test]
fn a_call_of_the_client_has_a_span_without_its_key() {
    let cluster = Cluster::start(&SMALL);
    let client = BlockingClient::connect(&cluster.addresses).unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::DEBUG)
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .with_writer(log.reopen().unwrap());
    // With a single subscriber, `tracing` lets a thread of another test switch a span off for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    tracing::subscriber::with_default(subscriber.finish(), || {
        let table = client.create_table("t").unwrap();
        table.write("secret", "secret").unwrap();
        table.multi_read(&["secret"; 3]).unwrap();
        table.increment("secret", 1).unwrap_err();
    });
    let log = std::fs::read_to_string(log.path()).unwrap();
    for span in [
        "coordinator_request",
        r#"operation{op=Write table=1 count=1 table_name="t" outcome="Ok"}"#,
        r#"table_name="t" outcome="NotACounter"}"#,
        r#"operation{op=Read table=1 count=3 table_name="t" outcome="Ok"}"#,
    ] {
        assert!(log.contains(span) && !log.contains("secret"), "{log}");
    }
}

#[test]
fn completions_and_man_pages_know_the_commands() {
    assert!(run(&["completions", "bash"]).stdout().contains("--sync-every"));
    let directory = tempfile::tempdir().unwrap();
    run(&["man-pages", directory.path().to_str().unwrap(), "--json"]).json();
    let page = std::fs::read_to_string(directory.path().join("ramkeep-table-quota.1")).unwrap();
    assert!(page.contains(r"\-\-coordinators"), "{page}");
    run(&["man-pages", "/dev/null/x"]).assert_failed(5, "/dev/null/x");
}
