//! A small cluster with the data that came with cluster version 16: mirrors, the lineage of a rescue,
//! groups, elections with terms, and the horizon of a hash. `scripts.rs` has the standing of servers.
//!
//! The cluster was rescued, got its tables, and was shut down. The coordinator's directory is also
//! recorded as that rescue left it. With that one, only the mirrors know the tables.

use std::path::Path;
use std::time::Duration;
use std::{env, fs, thread};

use base64::prelude::{BASE64_STANDARD, Engine};
use ramkeep_client::Client;
use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_cluster::blocking::eventually;
use ramkeep_coordinator::State;
use ramkeep_wire::{BootId, ProtocolVersion};
use serde_json::{Value, json};

use crate::archive::Archive;
use crate::client::Connection;
use crate::decisions::read_image;
use crate::directories::{self, date_to_boot, list};
use crate::features::observe_redis;
use crate::relay::Passed;
use crate::releases_from;
use crate::second_history::{
    self, COORDINATOR, NINETY_YEARS, each, send, server_flags, start_cluster, start_coordinator,
};
use crate::testbed::{SERVERS, TODAY, Testbed};

/// The directories after `ramkeep shutdown`, a snapshot, and an export of the first database.
const DIRECTORIES: &str = "rescued.gz";
/// The coordinator's directory without any table.
const STALE_COORDINATOR: &str = "stale-coordinator.gz";
/// What the release's own binary and client showed.
const EXPECTED: &str = "rescued.json";
/// The position in [`crate::RELEASES`] of the first with this cluster.
const FIRST_RELEASE: usize = 4;
/// The table of the group and the election.
const TABLE: &str = "services";
const LIFE: Duration = Duration::from_secs(NINETY_YEARS);

/// Returns all that the processes said.
pub(crate) fn record(binary: &Path, release: &Path) -> Vec<Passed> {
    let mut testbed = Testbed::new(binary, COORDINATOR);
    let relay = testbed.listen_in();
    start_cluster(&mut testbed, "--new-cluster");
    let cluster = testbed.json("status")["cluster"].clone();
    testbed.kill("coordinator-1");
    rescue(&testbed, &cluster);
    let mut stale = Archive::default();
    stale.add_folder(testbed.root(), "coordinator-1");
    stale.write(&release.join(STALE_COORDINATOR));
    start_coordinator(&mut testbed, "");
    testbed.await_servers(SERVERS.len());

    write_rows(&testbed);
    // The client needs the testbed's directory for the relative addresses. No test runs beside the recorder.
    let own_directory = env::current_dir().unwrap();
    env::set_current_dir(testbed.root()).unwrap();
    let table = open_table(&testbed);
    let members = ["ada", "left", "grace"].map(|name| table.group("workers").join(name, LIFE));
    let [first, left, last] = members.map(Result::unwrap);
    assert!(left.leave().unwrap());
    first.set_value("lovelace").unwrap();
    // A roster expires an hour after its last member has run.
    table.expire(b"workers\0roster", LIFE).unwrap();
    let leader = table.election("leader").campaign("elected", LIFE).unwrap();
    let redis = &mut testbed.front();
    write_keys(redis);
    let expected = json!({
        "cluster": cluster,
        "rows": directories::objects(&testbed, "rows"),
        "redis": observe_redis(redis),
        "services": observe_services(&table),
    });
    fs::write(release.join(EXPECTED), format!("{expected:#}\n")).unwrap();
    testbed.kill("front");
    eventually("a horizon is stored", || write_horizon(&mut testbed).then_some(())).unwrap();
    testbed.json("snapshot create snapshots");
    testbed.json("export db0 db0.jsonl");
    testbed.json("shutdown");
    testbed.await_exits();
    // These would leave the group and resign if the cluster still ran.
    drop((first, last, leader, table));
    env::set_current_dir(own_directory).unwrap();

    let mut archive = second_history::directories(&testbed);
    archive.add_folder(testbed.root(), "snapshots");
    archive.add("db0.jsonl", &fs::read(testbed.root().join("db0.jsonl")).unwrap());
    archive.write(&release.join(DIRECTORIES));
    relay.take()
}

fn rescue(testbed: &Testbed, cluster: &Value) -> Value {
    let have_all_answered = || {
        let trial = testbed.run(&["coordinator", "rescue", "--data", "coordinator-1"], &[]);
        let report: Value = serde_json::from_slice(&trial.stdout).ok()?;
        list(&report["silent_servers"]).is_empty().then_some(())
    };
    eventually("all servers answer", have_all_answered).unwrap();
    let cluster = cluster.as_str().unwrap();
    testbed.json(&format!("coordinator rescue --data coordinator-1 --confirm {cluster}"))
}

fn write_rows(testbed: &Testbed) {
    testbed.create_spread_table("rows");
    let load = ["load", "-", "--format", "lines", "--table", "rows"];
    testbed.lines(&load, "row\n".repeat(12).as_bytes());
    testbed.json("table quota rows 64KiB");
    testbed.json(&format!("table create {TABLE}"));
    // This exceeds one master's even share of the quota, so the masters survey each other.
    testbed.lines(&["put", "rows", "large", "-"], &vec![b'x'; 40 << 10]);
}

/// Each type once, and a hash in a tree of parts.
fn write_keys(redis: &mut Connection) {
    send(redis, "RPUSH list a b; SADD set a b; ZADD zset 1.5 a; XADD stream 1-1 a b");
    send(redis, "SETRANGE string 40000 end");
    send(redis, &format!("HSET hash {}", each(0..100, &format!("field-# {:x<100}", "#"))));
}

/// Has a front read an overdue field, and kills it. Returns false if it has removed the field first.
fn write_horizon(testbed: &mut Testbed) -> bool {
    let redis = &mut testbed.front();
    send(redis, "SELECT 1; HSET horizon overdue a lasting b; HPEXPIRE horizon 20 FIELDS 1 overdue");
    thread::sleep(Duration::from_millis(40));
    assert_eq!(redis.ask("HGET horizon overdue"), "nil");
    testbed.kill("front");
    has_horizon(testbed)
}

/// Whether the first deadline in the hash's root is negative.
fn has_horizon(testbed: &Testbed) -> bool {
    let object = testbed.json("get db1 horizon");
    let root = BASE64_STANDARD.decode(object["value_base64"].as_str().unwrap()).unwrap();
    let number =
        |from_end| i64::from_be_bytes(*root[root.len() - from_end..].first_chunk().unwrap());
    root.len() > 32 && number(32) == 1 && number(24) < 0
}

fn open_table(testbed: &Testbed) -> BlockingTable {
    let builder = Client::builder().coordinators(testbed.coordinators.split(','));
    let client = BlockingClient::connect_with(builder.deadline(Duration::from_mins(1))).unwrap();
    client.open_table(TABLE).unwrap()
}

fn observe_services(table: &BlockingTable) -> Value {
    let members = table.group("workers").members().unwrap();
    let members = members.iter().map(|it| json!([it.id, String::from_utf8_lossy(&it.value)]));
    let leader = table.election("leader").watch_leader().next().unwrap().unwrap().unwrap();
    json!({
        "members": Vec::from_iter(members),
        "leader": [leader.term.unwrap(), String::from_utf8_lossy(&leader.value)],
    })
}

/// The directories after a reboot of their machines, and what the release showed.
fn unpack(release: &Path) -> (Testbed, Value) {
    let testbed = Testbed::new(TODAY, COORDINATOR);
    Archive::read(&release.join(DIRECTORIES)).unpack(testbed.root());
    for name in SERVERS {
        date_to_boot(&testbed.root().join(name), BootId([0xb0; 16]));
    }
    (testbed, serde_json::from_slice(&fs::read(release.join(EXPECTED)).unwrap()).unwrap())
}

fn assert_holds(testbed: &mut Testbed, expected: &Value) {
    let rows = Value::from(directories::objects(testbed, "rows"));
    assert!(directories::shows(&rows, &expected["rows"]), "{rows:#}");
    assert_eq!(testbed.json("table quota rows")["quota_bytes"], 64 << 10);
    assert_eq!(testbed.json("status")["losses"], json!([]));
    // A front soon removes the overdue field, and the horizon with it.
    assert!(has_horizon(testbed));
    let redis = &mut testbed.front();
    assert_eq!(redis.ask("SELECT 1; HGETALL horizon"), "+OK; [lasting b]");
    assert_eq!(observe_redis(redis), expected["redis"]);
    testbed.kill("front");
}

/// The number of rescues in the lineage of the coordinator's snapshot.
fn rescues(testbed: &Testbed) -> usize {
    let image = read_image(&fs::read(testbed.root().join("coordinator-1/snapshot")).unwrap());
    State::from_bytes(&image.state, ProtocolVersion::NEWEST).unwrap().lineage().ended.len()
}

#[test]
#[ignore = "long"]
fn a_rescue_finds_the_tables_in_the_mirrors_of_a_release() {
    for release in releases_from(FIRST_RELEASE) {
        let (mut testbed, expected) = unpack(&release);
        fs::remove_dir_all(testbed.root().join("coordinator-1")).unwrap();
        Archive::read(&release.join(STALE_COORDINATOR)).unpack(testbed.root());
        assert_eq!(rescues(&testbed), 1);
        for name in SERVERS {
            testbed.spawn(name, &server_flags(name));
        }
        let report = rescue(&testbed, &expected["cluster"]);
        assert!(report["taken_from"].is_string(), "{report}");
        assert_eq!(rescues(&testbed), 2);
        start_coordinator(&mut testbed, "");
        testbed.await_servers(SERVERS.len());
        assert_holds(&mut testbed, &expected);
    }
}

#[test]
#[ignore = "long"]
fn a_group_and_a_leader_outlive_a_reboot_and_an_upgrade() {
    for release in releases_from(FIRST_RELEASE) {
        let (mut testbed, expected) = unpack(&release);
        // This gives the processes addresses that a client in another directory can reach.
        testbed.up("--memory 64MiB");
        testbed.await_servers(SERVERS.len());
        assert_holds(&mut testbed, &expected);
        testbed.finish_upgrade();
        let table = open_table(&testbed);
        assert_eq!(observe_services(&table), expected["services"]);
        let newcomer = table.group("workers").join("edsger", LIFE).unwrap();
        let services = observe_services(&table);
        let names = list(&services["members"]).iter().map(|member| &member[1]);
        assert_eq!(Vec::from_iter(names), ["lovelace", "grace", "edsger"]);
        assert!(newcomer.leave().unwrap());
    }
}

#[test]
#[ignore = "long"]
fn the_snapshot_and_the_export_of_a_rescued_cluster_load_whole() {
    for release in releases_from(FIRST_RELEASE) {
        let (mut testbed, expected) = unpack(&release);
        for name in SERVERS.into_iter().chain(["coordinator-1"]) {
            fs::remove_dir_all(testbed.root().join(name)).unwrap();
        }
        start_cluster(&mut testbed, "--new-cluster");
        testbed.json("snapshot restore snapshots");
        assert_holds(&mut testbed, &expected);
        testbed.json("table drop db0");
        testbed.json("load db0.jsonl --table db0");
        assert_eq!(observe_redis(&mut testbed.front()), expected["redis"]);
    }
}
