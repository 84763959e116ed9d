//! Ordered tables and indexes, from the library and from the command line.

use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingRange};
use ramkeep_client::{Error, RangePosition};
use rustix::process::Signal;

use crate::harness::{Cluster, await_that, send, suspend};

fn keys(range: impl Iterator<Item = <BlockingRange as Iterator>::Item>) -> Vec<String> {
    let text = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
    range.map(|entry| text(&entry.unwrap().0)).collect()
}

#[test]
fn ranges_come_in_order_both_ways_and_go_on_after_a_position_and_a_crash() -> Result<(), Error> {
    let cluster = ramkeep_testkit::Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(Duration::from_secs(60));
    let table = client.create_spread_table("t")?;
    let all = Vec::from_iter((0..2_000).map(|number| format!("k{number:04}")));
    let values = (0..).map(|number| format!(r#"{{"rest":{}}}"#, number % 100));
    let written = table.multi_write(&Vec::from_iter(all.iter().zip(values)));
    assert!(written.iter().all(Result::is_ok));
    assert_eq!(table.range(..).next(), Some(Err(Error::NotOrdered)));
    assert_eq!(table.find("rest", "7").next(), Some(Err(Error::IndexNotFound)));
    client.create_ordered_table("t")?;
    table.create_index("rest", "rest")?;
    assert!(matches!(table.create_index("rest", "other"), Err(Error::InvalidIndex(_))));
    assert!(table.is_ordered()? && table.indexes()?[0].field == "rest");

    assert_eq!(keys(table.range("k0100"..="k0500")), all[100..=500]);
    assert_eq!(keys(table.prefix("k19").reverse().limit(2)), ["k1999", "k1998"]);
    assert!(table.range("z".."a").next().is_none() && table.prefix([255]).next().is_none());
    let mut first = table.find_range("rest", "9".."11").limit(25);
    let mut found = keys(first.by_ref());
    let position = RangePosition::from_bytes(first.last_position().unwrap().as_bytes());
    cluster.crash_server_blocking()?;
    found.extend(keys(table.find_range("rest", "9".."11").after(&position)));
    let expected = [9, 10].map(|rest| all.iter().skip(rest).step_by(100).cloned());
    assert_eq!(found, Vec::from_iter(expected.into_iter().flatten()));
    assert_eq!(keys(table.range(..)), all);
    table.drop_index("rest")?;
    assert_eq!(table.drop_index("rest"), Err(Error::IndexNotFound));
    Ok(())
}

/// The errors among the first few items. A stream that repeats an error has several.
fn errors<T>(items: impl Iterator<Item = Result<T, Error>>) -> Vec<Error> {
    items.take(5).filter_map(Result::err).collect()
}

#[test]
fn a_permanent_error_is_the_last_item_of_a_scan_or_range() -> Result<(), Error> {
    let cluster = ramkeep_testkit::Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(Duration::from_secs(60));
    let table = client.create_spread_table("t")?;
    let typed = table.typed::<u8>();
    assert_eq!(errors(table.range(..)), [Error::NotOrdered]);
    assert_eq!(errors(table.find("none", "7")), [Error::IndexNotFound]);
    assert_eq!(errors(typed.entries(table.prefix("k"))), [Error::NotOrdered]);
    client.drop_table("t")?;
    await_that("the table is gone", || table.read("k") == Err(Error::TableNotFound));
    assert_eq!(errors(table.scan()), [Error::TableNotFound]);
    assert_eq!(errors(table.sample("k")), [Error::TableNotFound]);
    assert_eq!(errors(typed.scan()), [Error::TableNotFound]);
    assert_eq!(errors(table.range(..)), [Error::TableNotFound]);
    Ok(())
}

#[test]
fn a_scan_or_range_goes_on_after_a_timeout() -> Result<(), Error> {
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "3", "--poll", "never"]);
    let client = BlockingClient::connect(cluster.coordinators.split(','))?;
    let table = client.create_ordered_table("t")?;
    table.write("k", "v")?;
    let hurried = table.with_deadline(Duration::from_millis(100));
    let mut scan = hurried.scan();
    let mut range = hurried.range(..);
    let master = cluster.owners_of("t")[0].pid;
    suspend(master);
    let firsts = [scan.next(), range.next()];
    send(master, Signal::CONT);
    assert!(firsts.into_iter().all(|first| first.unwrap().unwrap_err().is_safe_to_repeat()));
    assert_eq!([scan.flatten().count(), range.flatten().count()], [1, 1]);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_loaded_file_is_found_by_its_columns_also_after_a_move_and_a_restore() {
    let cluster =
        Cluster::start(&["--coordinators=1", "--servers=3", "--replicas=1", "--poll=never"]);
    let place = tempfile::tempdir().unwrap();
    let run = |line: &str| cluster.run(&line.split(' ').collect::<Vec<_>>());
    let keys = |line: &str| {
        let done = run(line);
        assert_eq!(done.code(), 0, "{done:?}");
        let key = |line: &str| line.split('\t').next().unwrap().to_owned();
        Vec::from_iter(done.stdout().lines().map(key)).join(" ")
    };
    cluster.create_spread_table("z");
    keys("load tests/data/zones.csv --table z");
    run("scan z --reverse").assert_failed(2, "--ordered");
    run("find z code DE").assert_failed(5, "ramkeep index list");
    keys("table create z --ordered");
    keys("index create z code --field country_code");
    assert!(run("index create z latitude").stderr().contains("--numeric"));
    run("index create z latitude --numeric").assert_failed(2, "drop it first");
    keys("index drop z latitude");
    keys("index create z latitude --numeric");
    assert!(run("find z latitude --from 5,5").stderr().contains("is no number"));
    assert!(run("index create z typo").stderr().contains("the field typo is missing"));

    keys("move z --range 0000000000000000-7fffffffffffffff --to 3");
    let place = place.path().to_str().unwrap();
    cluster.json(&["snapshot", "create", place]);
    cluster.json(&["snapshot", "restore", place, "--table", "z", "--as", "copy"]);
    for table in ["z", "copy"] {
        let keys = |line: &str| keys(&line.replace("TABLE", table));
        assert_eq!(keys("find TABLE code DE"), "Europe/Berlin Europe/Busingen");
        assert_eq!(keys("find TABLE latitude --to -77"), "Antarctica/Vostok Antarctica/McMurdo");
        assert_eq!(keys("find TABLE latitude --reverse --limit 1"), "Arctic/Longyearbyen");
        assert_eq!(
            keys("scan TABLE --prefix Europe/ --from Europe/Z"),
            "Europe/Zagreb Europe/Zurich"
        );
        let listed = cluster.json(&["index", "list", table]);
        assert!(listed["ordered_tables"][0] == table && listed["indexes"][1]["numeric"] == true);
    }
}
