//! The planner, the forecast of a crash and the headroom count all that data takes: its entries, its indexes, and the ends of
//! segments that it leaves unused.

use std::ops::Range;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Client, PollMode};
use serde_json::Value;

use crate::harness::{Cluster, await_that};
use crate::support::add_server;

const MIB: u64 = 1 << 20;
const FIELDS: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
/// The bytes of one `multi_write`.
const BATCH_BYTES: usize = 256 << 10;

/// The objects with which a test fills its cluster.
#[derive(Clone, Copy)]
enum Shape {
    /// Plain values of so many bytes.
    Values(usize),
    /// Rows with keys of so many bytes, in an ordered table with seven indexes. Each index has the key again.
    Indexed(usize),
    /// Such rows in a table with two indexes and no order.
    TwoIndexes(usize),
}

impl Shape {
    fn key(self, number: usize) -> String {
        match self {
            Self::Values(_) => number.to_string(),
            Self::Indexed(len) | Self::TwoIndexes(len) => format!("{number:0len$}"),
        }
    }

    fn value(self, number: usize) -> Vec<u8> {
        match self {
            Self::Values(len) => vec![number as u8; len],
            Self::Indexed(_) | Self::TwoIndexes(_) => {
                let fields = FIELDS.map(|field| format!(r#""{field}":{}"#, number % 1_000));
                format!("{{{}}}", fields.join(",")).into_bytes()
            }
        }
    }

    fn create(self, cluster: &Cluster, client: &BlockingClient) -> BlockingTable {
        let (table, fields) = match self {
            Self::Values(_) => (client.create_table("t"), &[][..]),
            Self::Indexed(_) => (client.create_ordered_table("t"), &FIELDS[..]),
            Self::TwoIndexes(_) => (client.create_table("t"), &FIELDS[..2]),
        };
        for field in fields {
            cluster.json(&["index", "create", "t", field]);
        }
        table.unwrap()
    }

    fn write(self, table: &BlockingTable, numbers: Range<usize>) {
        let batch = (BATCH_BYTES / (self.key(0).len() + self.value(0).len())).max(1);
        for numbers in Vec::from_iter(numbers).chunks(batch) {
            let items = Vec::from_iter(numbers.iter().map(|at| (self.key(*at), self.value(*at))));
            table.multi_write(&items).into_iter().for_each(|written| _ = written.unwrap());
        }
    }

    /// Checks that the table has exactly the first `count` objects, and that its indexes have them too.
    fn assert_served(self, table: &BlockingTable, count: usize) {
        let number = |key: &[u8]| str::from_utf8(key).unwrap().parse::<usize>().unwrap();
        let mut found = Vec::from_iter(table.scan().map(|item| {
            let (key, object) = item.unwrap();
            assert!(object.value == self.value(number(&key)));
            number(&key)
        }));
        found.sort_unstable();
        assert!(found.into_iter().eq(0..count));
        if let Self::Indexed(_) = self {
            for field in FIELDS {
                await_that("the index answers", || {
                    let found = table.find(field, "0").collect::<Result<Vec<_>, _>>();
                    found.is_ok_and(|found| found.len() == count.div_ceil(1_000))
                });
            }
        }
    }
}

fn start(memory: u64, servers: usize) -> (Cluster, BlockingClient) {
    start_with(memory, &[&format!("--servers={servers}")])
}

fn start_with(memory: u64, flags: &[&str]) -> (Cluster, BlockingClient) {
    let flags = [&["--coordinators=1", "--workers=1", "--poll=never"], flags].concat();
    let cluster = Cluster::start_with(memory, &flags);
    let builder = Client::builder().coordinators(cluster.addresses.clone());
    let builder = builder.poll_mode(PollMode::Never).deadline(Duration::from_secs(60));
    (cluster, BlockingClient::connect_with(builder).unwrap())
}

fn masters(status: &Value) -> impl Iterator<Item = &Value> {
    status["servers"].as_array().unwrap().iter().filter(|server| server["memory"].is_object())
}

/// Waits until no move can run and the leader has heard of `count` objects, and returns its status.
fn status_with(cluster: &Cluster, count: usize) -> Value {
    let mut status = Value::Null;
    cluster.await_balance(|moves| {
        status = cluster.json(&["status"]);
        let rests = moves["even"] == true || moves["obstacle"].is_string();
        rests && status["memory"]["objects"] == count
    });
    status
}

/// Adds `step` objects at a time up to the first warning, and takes the last of them back. Then the fullest
/// server is killed.
fn survives_a_kill_just_below_the_first_warning(shape: Shape, memory: u64, step: usize) {
    let (cluster, client) = start(memory, 4);
    let table = shape.create(&cluster, &client);
    let warns = |count| !status_with(&cluster, count)["shortages"].as_array().unwrap().is_empty();
    let mut count = 0;
    while !warns(count) {
        shape.write(&table, count..count + step);
        count += step;
    }
    while warns(count) {
        let last = count - step.div_ceil(4)..count;
        count = last.start;
        let keys = Vec::from_iter(last.map(|number| shape.key(number)));
        table.multi_remove(&keys).into_iter().for_each(|removed| _ = removed.unwrap());
    }
    let status = cluster.json(&["status", "--wait-whole", "--deadline=60s"]);
    let used: u64 = masters(&status).map(|it| it["memory"]["used"].as_u64().unwrap()).sum();
    assert!(used > 4 * memory * 2 / 5, "the warning comes far too early: {status:#}");

    let fullest = masters(&status).max_by_key(|it| it["memory"]["objects"].as_u64()).unwrap();
    let servers = cluster.of_role("server");
    servers.iter().find(|server| fullest["id"] == server.id).unwrap().kill();
    shape.assert_served(&table, count);
}

#[test]
#[ignore = "long"]
fn small_objects_up_to_the_first_warning_survive_a_kill() {
    survives_a_kill_just_below_the_first_warning(Shape::Values(300), 48 * MIB, 20_000);
}

#[test]
#[ignore = "long"]
fn values_of_a_mebibyte_up_to_the_first_warning_survive_a_kill() {
    survives_a_kill_just_below_the_first_warning(Shape::Values(1 << 20), 128 * MIB, 8);
}

#[test]
#[ignore = "long"]
fn indexed_rows_up_to_the_first_warning_survive_a_kill() {
    survives_a_kill_just_below_the_first_warning(Shape::Indexed(600), 64 * MIB, 2_000);
}

/// Fills a cluster up to the first warning. The headroom is read when it is empty, after `sample` objects, and
/// when it is half full. Each reading must be within a tenth of what the cluster takes after it.
fn takes_its_headroom(
    started: (Cluster, BlockingClient),
    shape: Shape,
    sample: usize,
    limit: &str,
) {
    let (cluster, client) = started;
    let table = shape.create(&cluster, &client);
    let mut count = 0;
    let mut add = |more: usize| {
        shape.write(&table, count..count + more);
        count += more;
        status_with(&cluster, count);
        // The headroom comes from heartbeats, and the counts above from the servers themselves.
        await_that("the heartbeats have all objects", || {
            let metrics = cluster.run(&["status", "--prometheus"]).stdout();
            let objects = metrics.lines().filter(|line| line.starts_with("ramkeep_objects{"));
            let number = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
            objects.map(number).sum::<f64>() == count as f64
        });
        (count, cluster.json(&["status"]))
    };
    let figure = |status: &Value, name: &str| status["headroom"][name].as_u64().unwrap() as usize;
    let empty = add(0);
    assert_eq!(empty.1["headroom"]["objects"], Value::Null);
    let sampled = add(sample);
    add(figure(&sampled.1, "objects") / 2);
    cluster.await_even();
    let half = add(0);
    let step = figure(&half.1, "objects").div_ceil(20);
    let mut last = add(17 * step);
    assert_eq!(last.1["shortages"], Value::Array(Vec::new()), "the warning comes far too early");
    while last.1["shortages"].as_array().unwrap().is_empty() {
        last = add(step);
    }
    assert_eq!(figure(&last.1, "bytes"), 0, "{:#}", last.1);

    // The warning has come somewhere in the last step.
    let assert_right = |name, (count, status): &(usize, Value), used: &dyn Fn(&Value) -> usize| {
        let taken = used(&last.1) - used(status) - used(&last.1) / last.0 * step / 2;
        let ratio = figure(status, name) as f64 / taken as f64;
        println!("after {count} objects: {name} is {ratio:.3} of the {taken} that were taken");
        assert!((0.9..=1.1).contains(&ratio), "{name}: {ratio} after {count} objects: {status}");
        assert_eq!(status["headroom"]["limit"], limit);
    };
    let used = |status: &Value, name: &str| status["memory"][name].as_u64().unwrap() as usize;
    let payload = |status: &Value| used(status, "payload");
    let memory = |status: &Value| {
        ["live", "reserved", "index", "unused"].map(|name| used(status, name)).iter().sum()
    };
    for reading in [&sampled, &half] {
        assert_right("bytes", reading, &payload);
    }
    // An empty cluster does not know its objects, so only its figure of memory holds for all of them.
    for reading in [&empty, &sampled, &half] {
        assert_right("memory", reading, &memory);
    }
}

/// The same for four masters in failure domains of their own, as in a real cluster.
fn four_machines_take_their_headroom(memory: u64, shape: Shape, sample: usize) {
    // `up` starts the first machine, and insists on enough backups.
    let (cluster, client) = start_with(memory, &["--servers=1", "--backups=2"]);
    let directory = tempfile::tempdir().unwrap();
    let _others = ["b", "c", "d"].map(|domain| {
        let flags = format!("--memory {memory} --domain {domain} --workers 1 --poll never");
        add_server(&cluster, &directory.path().join(domain), &flags)
    });
    cluster.up.until_whole(6).unwrap();
    takes_its_headroom((cluster, client), shape, sample, "memory");
}

#[test]
#[ignore = "slow"]
fn the_headroom_is_right_for_values_of_100_bytes() {
    four_machines_take_their_headroom(32 * MIB, Shape::Values(100), 2_000);
}

#[test]
#[ignore = "long"]
fn the_headroom_is_right_for_values_of_100_kilobytes() {
    four_machines_take_their_headroom(64 * MIB, Shape::Values(100_000), 4);
}

#[test]
#[ignore = "slow"]
fn the_headroom_is_right_for_rows_with_two_indexes() {
    four_machines_take_their_headroom(48 * MIB, Shape::TwoIndexes(300), 2_000);
}

#[test]
#[ignore = "slow"]
fn the_headroom_is_right_if_frames_run_out_first() {
    let (cluster, client) = start(256 * MIB, 3);
    let directory = tempfile::tempdir().unwrap();
    let flags = "--memory 256MiB --frames 96 --workers 1 --poll never";
    let _with_few_frames = add_server(&cluster, &directory.path().join("few"), flags);
    cluster.up.until_whole(4).unwrap();
    takes_its_headroom((cluster, client), Shape::Values(10_000), 100, "frames");
}

#[test]
#[ignore = "long"]
fn a_table_that_is_mostly_indexes_spreads_before_its_master_is_full() {
    // The entries would fit in a quarter of one master. With their indexes they need more than all of it.
    const ROWS: usize = 12_000;
    let shape = Shape::Indexed(600);
    let (cluster, client) = start(64 * MIB, 4);
    let table = shape.create(&cluster, &client);
    shape.write(&table, 0..ROWS);
    let status = status_with(&cluster, ROWS);
    let objects = |master: &Value| master["memory"]["objects"].as_u64().unwrap() as usize;
    assert!(masters(&status).all(|master| objects(master) > ROWS / 5), "{status:#}");
    shape.assert_served(&table, ROWS);
}

#[test]
#[ignore = "long"]
fn a_master_that_is_too_small_for_a_part_holds_up_no_spread() {
    const STEP: usize = 6_000;
    let shape = Shape::Values(10_000);
    let (cluster, client) = start(64 * MIB, 3);
    let directory = tempfile::tempdir().unwrap();
    let join = |name, flags| add_server(&cluster, &directory.path().join(name), flags);
    let _small = join("small", "--memory 16MiB");
    cluster.up.until_whole(4).unwrap();
    let table = shape.create(&cluster, &client);
    shape.write(&table, 0..STEP);
    let _joined = ["fifth", "sixth"].map(|name| join(name, "--memory 64MiB"));
    shape.write(&table, STEP..3 * STEP);

    cluster.await_even();
    let listed = cluster.listed_table("t");
    assert_eq!(listed["placement"], "spread", "{listed}");
    assert_eq!(listed["servers"].as_array().unwrap().len(), 5, "{listed}");
    shape.assert_served(&table, 3 * STEP);
}

#[test]
#[ignore = "long"]
fn a_small_backup_that_must_hold_all_logs_after_a_crash_is_warned_of() {
    let shape = Shape::Values(10_000);
    let (cluster, client) = start(128 * MIB, 3);
    let directory = tempfile::tempdir().unwrap();
    let _small = add_server(&cluster, &directory.path().join("small"), "--memory 16MiB");
    cluster.up.until_whole(4).unwrap();
    let table = client.create_spread_table("t").unwrap();
    let shortages = |count| status_with(&cluster, count)["shortages"].to_string();
    shape.write(&table, 0..1_500);
    assert_eq!(shortages(1_500), "[]");
    shape.write(&table, 1_500..6_000);
    assert!(shortages(6_000).contains("too few for the logs"), "{}", shortages(6_000));
}

#[test]
#[ignore = "long"]
fn what_fits_is_recovered_after_a_kill_beyond_the_headroom() {
    // Each master has about 34 MiB of data, and room for 15 MiB more.
    const LARGE: usize = 10_500;
    const SMALL: usize = 30;
    let shape = Shape::Values(10_000);
    let (cluster, client) = start(64 * MIB, 3);
    let small = client.create_spread_table("small").unwrap();
    let large = client.create_spread_table("large").unwrap();
    shape.write(&small, 0..SMALL);
    shape.write(&large, 0..LARGE);
    status_with(&cluster, SMALL + LARGE);
    cluster.of_role("server")[0].kill();

    shape.assert_served(&small, SMALL);
    await_that("a part of the large table is back, and the rest waits", || {
        let status = cluster.json(&["status"]);
        let objects = status["memory"]["objects"].as_u64().unwrap() as usize;
        objects > LARGE * 3 / 4 && status["recoveries"][0]["stuck"] == true
    });
    shape.write(&small, SMALL..2 * SMALL);
    let directory = tempfile::tempdir().unwrap();
    let _added = add_server(&cluster, &directory.path().join("added"), "--memory 64MiB");
    shape.assert_served(&large, LARGE);
    shape.assert_served(&small, 2 * SMALL);
}
