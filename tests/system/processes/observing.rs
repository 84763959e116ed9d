//! `drill observe` on a cluster that the test breaks.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{Cluster, ramkeep, send};

/// Observes while `fault` runs with the drill's table. Returns the exit code and the report.
fn observe(cluster: &Cluster, flags: &[&str], fault: impl FnOnce(&str)) -> (i32, Value) {
    let mut command = ramkeep();
    command.args(["drill", "observe", "--json", "--size", "2MiB", "--deadline", "60s"]).args(flags);
    command.args(["--coordinators", &cluster.coordinators]);
    let mut drill = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(drill.stderr.take().unwrap()).lines().map(Result::unwrap);
    let ready = log.find(|line| line.contains("cause the fault")).unwrap();
    let table = ready.split(' ').find(|word| word.starts_with("drill-observe-")).unwrap();
    fault(table);
    send(drill.id() as i32, Signal::TERM);
    let log: Vec<String> = log.collect();
    let done = drill.wait_with_output().unwrap();
    assert!(!cluster.run(&["table", "list"]).stdout().contains(table), "{log:?}");
    (done.status.code().unwrap(), serde_json::from_slice(&done.stdout).unwrap())
}

#[test]
#[ignore = "long"]
fn an_observer_reports_outages_and_losses_and_touches_only_its_own_table() {
    let cluster = Cluster::start(&["--coordinators", "1"]);
    cluster.json(&["table", "create", "drill"]);
    let svg = tempfile::NamedTempFile::new().unwrap();
    let victim = cluster.of_role("server")[0];
    let (code, report) = observe(&cluster, &["--svg", svg.path().to_str().unwrap()], |table| {
        assert_eq!(cluster.owners_of(table), cluster.of_role("server"));
        victim.kill();
        assert_eq!(cluster.run(&["scan", table, "--json", "--deadline", "60s"]).code(), 0);
    });
    assert!(code == 0 && report["passed"] == true, "{report}");
    let outages = report["outages"].as_array().unwrap().iter();
    let mut affected = outages.flat_map(|outage| outage["servers"].as_array().unwrap());
    assert!(affected.any(|server| server == victim.id), "{report}");
    assert!(std::fs::read_to_string(svg.path()).unwrap().contains(">outage: "));

    let (code, report) = observe(&cluster, &[], |table| {
        for number in 0..8 {
            cluster.run(&["rm", table, &format!("object {number:08}")]);
        }
    });
    assert!(code == 1 && report["lost_writes"].as_u64() > Some(0), "{report}");
    let untouched = cluster.run(&["scan", "drill"]);
    assert!(untouched.code() == 0 && untouched.stdout().is_empty(), "{untouched:?}");
}
