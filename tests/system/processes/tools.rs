//! `bench` against real processes.

use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Cluster, CommandOutput, await_that, run, send, spawn, suspend};
use crate::redis::support::{cluster_without_failover, objects};

fn bench(cluster: &Cluster, flags: &str) -> CommandOutput {
    let line = format!("bench --json --keys 200 --warm-up 0s {flags}");
    cluster.run(&Vec::from_iter(line.split_whitespace()))
}

#[test]
#[ignore = "long"]
fn a_benchmark_starts_its_own_cluster_and_reports_percentiles() {
    let flags = ["--workload", "a", "--keys", "500", "--seconds", "1", "--memory", "64MiB"];
    let done = run(&[&["bench", "--json", "--insecure"][..], &flags].concat());
    let warnings = done.stderr().matches("`cargo run --release -- bench`").count();
    assert_eq!(warnings, usize::from(!ramkeep_command_runtime::IS_OPTIMISED), "{done:?}");
    let report = done.json();
    assert_eq!(report["workload"], "a");
    assert_eq!(report["settings"]["keys"], 500);
    assert_eq!(report["store"]["replicas"], 2);
    assert_eq!(report["build"]["version"], env!("CARGO_PKG_VERSION"));
    for who in ["bench", "servers", "busiest_server"] {
        assert!(report["cpu"][who]["us_per_operation"].as_f64().unwrap() > 0.0);
    }
    assert_eq!(report["errors"], 0);
    assert!(report["operations"].as_u64().unwrap() > 0);
    assert!(report["throughput_per_s"].as_f64().unwrap() > 0.0);
    for kind in ["read", "write"] {
        let latency = &report["latency_us"][kind];
        let percentiles = ["p50", "p90", "p99", "p999", "max"].map(|name| latency[name].as_f64());
        let percentiles = percentiles.map(|value| value.expect("every percentile is a number"));
        assert!(percentiles.is_sorted(), "{report}");
    }
}

#[test]
#[ignore = "long"]
fn a_benchmark_runs_operations_of_several_requests_and_fails_below_its_rate() {
    let cluster = Cluster::start(&[]);
    let bench = |flags: &str| bench(&cluster, &format!("--seconds 1 --depth 2 {flags}"));
    cluster.create_spread_table("bench");
    assert!(bench("--workload e --write-share 0 --no-fill").stdout().contains("a key is missing"));
    let latest = bench("--workload D --write-share 50% --table d --together --fast-commits").json();
    assert_eq!([&latest["errors"], &latest["misses"]], [0, 0]);
    assert_eq!(cluster.listed_table("d")["together"], true);
    assert_eq!(cluster.owners_of("d").len(), 1);
    let scans = bench("--workload e --clients 3 --threads 2").json();
    assert!(scans["latency_us"]["scan"].is_object(), "{scans}");

    let overloaded = bench("--workload f --rate 1000000000");
    assert_eq!(overloaded.code(), 1);
    assert!(overloaded.stderr().contains("asked 1000000000/s, started "));
    let report: Value = serde_json::from_str(&overloaded.stdout()).unwrap();
    assert!(report["latency_us"]["read_modify_write"].is_object());
    let counts = ["done", "started", "intended"].map(|name| report["open_loop"][name].as_u64());
    assert!(counts[0] > Some(0) && counts.is_sorted(), "{report}");
}

#[test]
#[ignore = "long"]
fn a_benchmark_spreads_its_table_over_all_masters() {
    let (cluster, _) = cluster_without_failover();
    let report = bench(&cluster, "--spread --seconds 1 --depth 2").json();
    assert_eq!(report["store"]["spread"], true);
    assert_eq!(report["store"]["masters"], 3);
    bench(&cluster, "--spread --together").assert_failed(2, "--together");
}

#[test]
#[ignore = "long"]
fn a_benchmark_fails_above_its_p99_and_names_the_transport_that_the_servers_allow() {
    let cluster = Cluster::start(&["--coordinators=1", "--transport=tcp", "--poll=never"]);
    bench(&cluster, "--p99 1ms").assert_failed(2, "--p99 needs --rate or --sweep");
    let slow = bench(&cluster, "--rate 10 --seconds 1 --p99 1us");
    assert!(slow.code() == 1 && slow.stderr().contains("--p99 allows 1µs"), "{slow:?}");
    let report: Value = serde_json::from_str(&slow.stdout()).unwrap();
    assert_eq!(report["too_slow"], true);
    assert_eq!(report["store"]["transport"], "tcp");
    assert_eq!(report["store"]["tls"], false);
}

#[test]
#[ignore = "long"]
fn a_stall_at_the_end_of_a_run_is_in_its_percentiles() {
    let (cluster, _) = cluster_without_failover();
    cluster.create_spread_table("bench");
    let flags = "--workload d --write-share 1 --rate 200 --depth 1 --seconds 5 --deadline 60s";
    let done = std::thread::scope(|scope| {
        let binary = &cluster.up.binary;
        let line = format!("bench --json --no-fill --warm-up 0s {flags}");
        let run = scope.spawn(move || binary.run(&Vec::from_iter(line.split(' ')), b"").unwrap());
        await_that("the run inserts", || objects(&cluster, "bench") > 50);
        let server = cluster.of_role("server")[0].pid;
        suspend(server);
        std::thread::sleep(Duration::from_secs(6));
        send(server, Signal::CONT);
        CommandOutput(run.join().unwrap())
    });
    assert_eq!(done.code(), 1, "{done:?}");
    let report: Value = done.stdout().parse().unwrap();
    let [started, unsent] = ["started", "unsent"].map(|name| &report["open_loop"][name]);
    assert_eq!(started.as_u64().unwrap() + unsent.as_u64().unwrap(), 1_000);
    assert!(report["latency_us"]["write"]["p90"].as_f64().unwrap() > 1e6, "{report}");
}

#[test]
#[ignore = "long"]
fn a_sweep_outlasts_a_stall_and_keeps_its_steps_when_it_is_interrupted() {
    let (cluster, _) = cluster_without_failover();
    cluster.create_spread_table("bench");
    let line = "bench --json --no-fill --warm-up 0s --workload d --write-share 1 --sweep --rate 5 --seconds 2s";
    let sweep = spawn(cluster.up.binary.command().args(line.split(' ')).stdout(Stdio::piped()));
    // Each run begins with 32 inserts that are not measured.
    await_that("the first run begins", || objects(&cluster, "bench") > 32);
    let server = cluster.of_role("server")[0].pid;
    suspend(server);
    std::thread::sleep(Duration::from_secs(2));
    send(server, Signal::CONT);
    await_that("the fourth run begins", || objects(&cluster, "bench") > 160);
    send(sweep.id() as i32, Signal::INT);
    let done = CommandOutput(sweep.wait_with_output().unwrap());
    assert_eq!(done.code(), 1);
    let report: Value = done.stdout().parse().unwrap();
    assert!(report["highest_rate"].as_f64() >= Some(5.0), "{report}");
}

#[test]
fn one_load_runs_on_a_cluster_and_on_its_front_and_the_runs_are_compared() {
    let (cluster, front) = cluster_without_failover();
    let directory = tempfile::tempdir().unwrap();
    let [native, redis, svg] = ["native.json", "front.json", "both.svg"]
        .map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    let load = "--seconds 1 --depth 2 --write-share 100% --transaction-keys 2 --ttl 1h \
                --value-size 10..2KiB --replicas 1";
    let through_front = format!("--redis redis://{front}/3 --wait 2");
    for (file, store) in [(&native, ""), (&redis, &through_front)] {
        let done = bench(&cluster, &format!("{load} {store}"));
        assert!(done.stderr().contains("--replicas has no effect"), "{done:?}");
        assert!(done.json()["latency_us"]["transaction"].is_object());
        std::fs::write(file, done.stdout()).unwrap();
    }
    assert_eq!([objects(&cluster, "bench"), objects(&cluster, "db3")], [200, 200]);

    let compared = cluster.json(&["bench", "report", &native, &redis, "--svg", &svg]);
    let picture = std::fs::read_to_string(&svg).unwrap();
    assert!(picture.contains(">native<") && picture.contains(">front<"), "{picture}");
    assert!(picture.contains(">front: TCP, 1 x 2 tasks, values of 10 to 2048 B"), "{picture}");
    let warnings = cluster.run(&["bench", "report", &native, &redis]).stderr();
    assert!(warnings.contains("the runs differ in transport"), "{warnings}");
    let each = [0, 1].map(|run| compared["runs"][run]["operations"].as_u64().unwrap());
    let merged = cluster.json(&["bench", "report", "--merge", &native, &redis]);
    assert_eq!(merged["operations"], each[0] + each[1]);
    cluster.run(&["bench", "report", "--svg", &native, &redis]).assert_failed(2, "a saved run");
    bench(&cluster, "--ttl 0s").assert_failed(2, "--ttl");

    bench(&cluster, &format!("--redis redis://{front} --wait 3"))
        .assert_failed(5, "only 2 replicas confirmed");
    bench(&cluster, &format!("{through_front} --wait-aof")).assert_failed(5, "--wait-aof needs");
    bench(&cluster, &format!("--svg {svg}/below.svg")).assert_failed(2, "--svg");
}

#[test]
#[ignore = "slow"]
fn a_sweep_ends_at_the_first_rate_that_is_not_kept() {
    let (cluster, _) = cluster_without_failover();
    let svg = tempfile::NamedTempFile::new().unwrap();
    let flags = format!("--sweep --rate 100 --depth 1 --seconds 1 --svg {}", svg.path().display());
    let report = bench(&cluster, &flags).json();
    let (last, kept) = report["sweep"].as_array().unwrap().split_last().unwrap();
    assert!(last["overloaded"] == true && kept.iter().all(|step| step["overloaded"] == false));
    assert_eq!(report["highest_rate"], kept[kept.len() - 1]["open_loop"]["rate"]);
    assert!(std::fs::read_to_string(svg.path()).unwrap().contains(">ramkeep p99<"));
}
