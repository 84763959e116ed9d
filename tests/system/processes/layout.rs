//! After restarts, joins and recoveries the tables return to a good layout, and then rest.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Client, PollMode};
use rustix::process::Signal;
use serde_json::Value;

use super::identity::{self, flags};
use crate::harness::{Apart, Cluster, MEMORY, Member, await_that, send, suspend};
use crate::support::{StopOnDrop, add_server};

const BATCH: usize = 256;

fn start(more: &[&str]) -> (Cluster, BlockingClient) {
    let cluster =
        Cluster::start(&[&["--coordinators=1", "--workers=1", "--poll=never"], more].concat());
    let builder = Client::builder().coordinators(cluster.addresses.clone());
    let builder = builder.poll_mode(PollMode::Never).deadline(Duration::from_secs(30));
    (cluster, BlockingClient::connect_with(builder).unwrap())
}

fn fill(table: &BlockingTable, keys: usize, value_bytes: usize) {
    for batch in Vec::from_iter(0..keys).chunks(BATCH) {
        let items = Vec::from_iter(batch.iter().map(|key| (key.to_string(), vec![7; value_bytes])));
        assert!(table.multi_write(&items).iter().all(Result::is_ok));
    }
}

fn tables(cluster: &Cluster) -> Vec<Value> {
    cluster.json(&["table", "list"])["tables"].as_array().unwrap().clone()
}

/// The numbers of tables that the masters keep. Each of these must lie on one master.
fn kept_counts(cluster: &Cluster) -> Vec<usize> {
    let mut counts = BTreeMap::<u64, usize>::new();
    for table in tables(cluster).iter().filter(|table| table["placement"] == "one_master") {
        let [owner] = &table["servers"].as_array().unwrap()[..] else { panic!("{table}") };
        *counts.entry(owner.as_u64().unwrap()).or_default() += 1;
    }
    counts.into_values().collect()
}

/// Waits until the masters are even, and returns the id of the last move.
fn until_even(cluster: &Cluster) -> u64 {
    let mut status = Value::Null;
    await_that("the masters are even", || {
        status = cluster.json(&["balance", "status"]);
        status["even"] == true
    });
    status["moves"].as_array().unwrap().last().map_or(0, |last| last["id"].as_u64().unwrap())
}

/// Tables that are being filled side by side must spread, and a leader takes half a second to see that a fill
/// has ended. Its successor has seen no table grow.
fn end_the_fill(cluster: &Cluster) -> Apart {
    let coordinator = cluster.of_role("coordinator")[0];
    let arguments = flags(coordinator.pid);
    coordinator.kill();
    let restarted = identity::start(&arguments);
    until_even(cluster);
    restarted
}

/// Kills a server, and starts it again once its standby has copied its data. So nothing is handed back.
fn restart_late(cluster: &Cluster, server: &Member) -> Apart {
    let arguments = flags(server.pid);
    server.kill();
    await_that("it is recovered", || {
        let status = cluster.json(&["status"]);
        let mut servers = status["servers"].as_array().unwrap().iter();
        servers.any(|it| it["id"] == server.id && it["recovered"] == true)
    });
    let restarted = identity::start(&arguments);
    cluster.json(&["status", "--wait-whole", "--deadline=60s"]);
    restarted
}

#[test]
#[ignore = "long"]
fn restarts_spread_no_table_and_leave_each_master_its_part() {
    let (cluster, client) = start(&["--servers=3"]);
    for name in ["a", "b", "c"] {
        // Two of these are more than a quarter of a master.
        fill(&client.create_table(name).unwrap(), 600, MEMORY as usize / 7 / 600);
    }
    (0..12).for_each(|number| fill(&client.create_table(&format!("t{number}")).unwrap(), 10, 100));
    fill(&client.create_spread_table("wide").unwrap(), 100, 100);
    let mut restarted = vec![end_the_fill(&cluster)];
    for server in &cluster.of_role("server")[..2] {
        restarted.push(restart_late(&cluster, server));
        until_even(&cluster);
        assert_eq!(kept_counts(&cluster), [5, 5, 5]);
        let [a, b, c] = ["a", "b", "c"].map(|name| cluster.listed_table(name)["servers"].clone());
        assert!(a != b && b != c && a != c, "{a} {b} {c}");
        assert_eq!(cluster.listed_table("wide")["servers"].as_array().unwrap().len(), 3);
    }
}

#[test]
#[ignore = "long"]
fn tables_return_to_a_master_whose_large_table_is_dropped() {
    let (cluster, client) = start(&["--servers=3"]);
    (0..6).for_each(|number| {
        fill(&client.create_table(&format!("t{number}")).unwrap(), 1_200, 1_000);
    });
    for _ in 0..4 {
        fill(&client.create_table("staging").unwrap(), 9_000, 1_000);
        until_even(&cluster);
        client.drop_table("staging").unwrap();
        until_even(&cluster);
        assert_eq!(kept_counts(&cluster), [2, 2, 2]);
    }
}

#[test]
#[ignore = "long"]
fn no_table_spreads_while_a_drained_server_is_away() {
    let (cluster, client) = start(&["--servers=4"]);
    for name in ["a", "b", "c", "d"] {
        fill(&client.create_table(name).unwrap(), 600, MEMORY as usize / 6 / 600);
    }
    let _coordinator = end_the_fill(&cluster);
    let server = cluster.of_role("server")[0];
    cluster.json(&["drain", &server.id.to_string()]);
    send(server.pid, Signal::TERM);
    await_that("it is forgotten", || {
        cluster.json(&["status"])["servers"].as_array().unwrap().len() == 3
    });
    until_even(&cluster);
    let data = tempfile::tempdir().unwrap();
    let _back = add_server(&cluster, data.path(), "--memory 64MiB");
    await_that("each master has its table", || {
        until_even(&cluster);
        kept_counts(&cluster) == [1, 1, 1, 1]
    });
}

#[test]
#[ignore = "long"]
fn a_table_of_short_values_does_not_move_back_and_forth() {
    let (cluster, client) = start(&["--servers=3"]);
    for name in ["a", "b", "c"] {
        fill(&client.create_table(name).unwrap(), 5_000, 1_000);
    }
    fill(&client.create_table("short").unwrap(), 100_000, 1);
    let moves = until_even(&cluster);
    for _ in 0..20 {
        assert_eq!(until_even(&cluster), moves);
    }
    assert!(moves <= 1);
}

#[test]
#[ignore = "long"]
fn a_join_and_a_drain_go_on_while_tables_are_created_spread_and_dropped() {
    let (cluster, client) = start(&["--servers=3"]);
    fill(&client.create_spread_table("wide").unwrap(), 1_000, 1_000);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(|| {
            for number in (0..).take_while(|_| !is_over.load(Relaxed)) {
                fill(&client.create_table(&format!("t{number}")).unwrap(), 1, 1);
                client.keep_together(&format!("t{number}"), false).unwrap();
                if number >= 10 {
                    client.drop_table(&format!("t{}", number - 10)).unwrap();
                }
            }
        });
        let data = tempfile::tempdir().unwrap();
        let _fourth = add_server(&cluster, data.path(), "--memory 64MiB");
        await_that("it has a part", || {
            cluster.listed_table("wide")["servers"].as_array().unwrap().len() == 4
        });
        cluster.json(&["drain", &cluster.of_role("server")[0].id.to_string()]);
    });
}

#[test]
#[ignore = "long"]
fn a_recovery_by_several_masters_keeps_small_tables_whole() {
    let (cluster, client) =
        start(&["--servers=4", "--standby-from=never", "--partition-size=64KiB"]);
    (0..120)
        .for_each(|number| fill(&client.create_table(&format!("t{number}")).unwrap(), 20, 1_000));
    cluster.json(&["balance", "off"]);
    let victim = cluster.owners_of("t0")[0];
    victim.kill();
    for number in 0..120 {
        assert!(client.open_table(&format!("t{number}")).unwrap().read("0").unwrap().is_some());
    }
    assert_eq!(kept_counts(&cluster), [40, 40, 40]);
}

#[test]
#[ignore = "long"]
fn a_loader_goes_on_while_the_coordinators_hang_in_a_spread() {
    let (cluster, client) = start(&["--servers=3"]);
    let table = client.create_table("t").unwrap().with_deadline(Duration::from_secs(5));
    fill(&table, 80_000, 50);
    let coordinator = cluster.of_role("coordinator")[0].pid;
    client.keep_together("t", false).unwrap();
    await_that("a move is copying", || {
        cluster.json(&["balance", "status"])["moves"][0]["bytes"].as_u64() > Some(0)
    });
    suspend(coordinator);
    fill(&table, 160_000, 50);
    send(coordinator, Signal::CONT);
    cluster.await_even();
    assert_eq!(cluster.listed_table("t")["placement"], "spread");
}
