//! Watches of prefixes, in the library and on the command line.

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_client::blocking::{
    BlockingClient, BlockingPrefixWatch, BlockingTable, BlockingTransaction,
};
use ramkeep_client::{Bytes, Change, Error};
use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT};
use ramkeep_testkit::Cluster;
use ramkeep_wire::limits::{MAX_KEY, MAX_WAIT_TIME};
use serde_json::{Value, json};

use super::waiting::{add_table, start, with_table};
use crate::harness::binary;
use crate::support::single_server;

fn in_process() -> Result<(Cluster, BlockingClient, BlockingTable), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(WAIT_TIMEOUT);
    let table = client.create_spread_table("t")?;
    Ok((cluster, client, table))
}

#[track_caller]
fn next(changes: &mut BlockingPrefixWatch) -> Change {
    changes.next_within(WAIT_TIMEOUT).expect("an item comes").unwrap()
}

/// A watch whose first reset was taken.
#[track_caller]
fn follow(table: &BlockingTable, prefix: &str) -> BlockingPrefixWatch {
    let mut changes = table.watch_prefix(prefix);
    assert_eq!(next(&mut changes), Change::Reset);
    changes
}

/// Writes keys with the prefix `a/` on all masters, and takes an item for each. Returns the number of resets, after
/// each of which it begins again.
#[track_caller]
fn write_and_follow(table: &BlockingTable, changes: &mut BlockingPrefixWatch) -> usize {
    let items = Vec::from_iter((0..32).map(|key| (Bytes::from(format!("a/{key}")), "v")));
    let mut unseen = BTreeSet::new();
    let mut resets = 0;
    loop {
        if unseen.is_empty() {
            assert!(table.multi_write(&items).iter().all(Result::is_ok));
            unseen.extend(items.iter().map(|(key, _)| key.clone()));
        }
        match next(changes) {
            Change::Written(key) if unseen.remove(&key) && unseen.is_empty() => return resets,
            Change::Written(_) => {}
            change => {
                assert_eq!(change, Change::Reset);
                unseen.clear();
                resets += 1;
            }
        }
    }
}

#[test]
fn a_watch_of_a_prefix_sees_each_kind_of_change_and_no_other_key() -> Result<(), Error> {
    let (_cluster, client, table) = in_process()?;
    let other = client.create_table("other")?;
    table.write("a/earlier", "v")?;
    let mut changes = follow(&table, "a/");
    let mut all = follow(&other, "");
    for key in ["a", "a0", "b/a/"] {
        table.write(key, "v")?;
    }
    other.write("a/k", "v")?;
    assert_eq!(next(&mut all), Change::Written("a/k".into()));
    let commit = |change: fn(&mut BlockingTransaction, &BlockingTable)| {
        let mut tx = client.transaction();
        (0..16).for_each(|key| tx.write(&table, [key], "v"));
        change(&mut tx, &table);
        tx.commit()
    };
    let written = Change::Written("a/k".into());
    let removed = Change::Removed("a/k".into());
    let steps: [(&dyn Fn() -> Result<(), Error>, _); 8] = [
        (&|| table.write("a/k", "1").map(drop), &written),
        (&|| table.increment("a/k", 1).map(drop), &written),
        (&|| table.remove("a/k").map(drop), &removed),
        (&|| commit(|tx, table| tx.write(table, "a/k", "1")), &written),
        (&|| commit(|tx, table| tx.remove(table, "a/k")), &removed),
        (&|| commit(|tx, table| tx.add(table, "a/k", 1)), &written),
        (&|| table.expire("a/k", Duration::from_millis(300)).map(drop), &written),
        (&|| Ok(()), &removed),
    ];
    for (number, (step, change)) in steps.into_iter().enumerate() {
        step()?;
        assert_eq!(&next(&mut changes), change, "step {number}");
        assert!(*change == written || table.read("a/k")?.is_none());
    }
    assert!(commit(|tx, table| tx.add_within(table, "a/refused", -1, 0..)).is_err());
    assert_eq!(changes.next_within(Duration::from_millis(200)), None);
    assert_eq!(write_and_follow(&table, &mut changes), 0);
    Ok(())
}

#[test]
fn a_watch_of_a_prefix_sees_an_eviction_and_ends_with_its_table() -> Result<(), Error> {
    let (cluster, table) = add_table(single_server());
    table.write("a/k", "v")?;
    let mut changes = follow(&table, "a/");
    cluster.json(&["table", "evict", "t", "all"]);
    cluster.json(&["table", "quota", "t", "1"]);
    assert_eq!(next(&mut changes), Change::Removed("a/k".into()));
    assert_eq!(Vec::from_iter(table.watch_prefix(vec![0; MAX_KEY + 1])), [Err(Error::TooLarge)]);
    cluster.json(&["table", "drop", "t"]);
    assert_eq!(Vec::from_iter(changes), [Err(Error::TableNotFound)]);
    Ok(())
}

#[test]
fn the_last_dropped_watch_of_a_prefix_frees_its_memory() -> Result<(), Error> {
    let (cluster, client, spread) = in_process()?;
    let other = BlockingClient::connect(cluster.coordinators())?.with_deadline(WAIT_TIMEOUT);
    let mut kept = follow(&spread, "a/");
    drop([follow(&spread, "a/"), follow(&other.open_table("t")?, "a/")]);
    assert_eq!(write_and_follow(&spread, &mut kept), 0);

    // The master has 2 MiB for prefixes, which is less than these take together.
    let table = client.create_table("whole")?;
    for byte in 0..32 {
        assert_eq!(table.watch_prefix(vec![byte; MAX_KEY]).next(), Some(Ok(Change::Reset)));
    }
    Ok(())
}

#[test]
fn a_crash_costs_a_reset_after_which_no_change_is_missed() -> Result<(), Error> {
    let (cluster, _client, table) = in_process()?;
    let mut changes = follow(&table, "a/");
    cluster.crash_server_blocking()?;
    assert_eq!(next(&mut changes), Change::Reset);
    write_and_follow(&table, &mut changes);
    Ok(())
}

#[test]
fn a_move_and_a_spread_cost_a_reset_after_which_no_change_is_missed() -> Result<(), Error> {
    let (cluster, _) = with_table("3");
    let client = BlockingClient::connect(&cluster.addresses)?.with_deadline(WAIT_TIMEOUT);
    let table = client.create_table("whole")?;
    let mut changes = follow(&table, "a/");
    let target = (cluster.owners_of("whole")[0].id % 3 + 1).to_string();
    cluster.json(&["move", "whole", "--to", &target]);
    assert_eq!(next(&mut changes), Change::Reset);
    write_and_follow(&table, &mut changes);

    cluster.json(&["table", "spread", "whole"]);
    cluster.json(&["balance", "now"]);
    assert!(cluster.owners_of("whole").len() > 1);
    assert_eq!(next(&mut changes), Change::Reset);
    write_and_follow(&table, &mut changes);
    Ok(())
}

#[test]
fn a_watch_of_a_prefix_reports_an_outage_before_its_wait_would_end_and_then_resets()
-> Result<(), Error> {
    let (cluster, _client, table) = in_process()?;
    let mut changes = follow(&table.with_deadline(Duration::from_secs(1)), "a/");
    let outage = cluster.begin_outage();
    for _ in 0..2 {
        let item = changes.next_within(MAX_WAIT_TIME / 2).expect("the outage is reported");
        assert!(item.unwrap_err().is_safe_to_repeat());
    }
    drop(outage);
    assert_eq!(next(&mut changes), Change::Reset);
    write_and_follow(&table, &mut changes);
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_watcher_that_falls_far_behind_gets_a_reset_and_holds_up_no_writer() -> Result<(), Error> {
    let (_cluster, client, _) = in_process()?;
    let table = client.create_table("whole")?;
    let mut changes = follow(&table, "a/");
    let items = Vec::from_iter((0..100).map(|key| (format!("a/{key:01000}"), "")));
    let rounds = 80;
    for _ in 0..rounds {
        assert!(table.multi_write(&items).iter().all(Result::is_ok));
    }
    let before_reset = (0..).take_while(|_| next(&mut changes) != Change::Reset).count();
    assert!(before_reset < rounds * items.len());
    assert_eq!(write_and_follow(&table, &mut changes), 0);
    Ok(())
}

#[test]
fn the_command_prints_the_changes_of_a_prefix_as_text_and_as_json() -> Result<(), Error> {
    let (cluster, table) = add_table(single_server());
    let text = start(&cluster, &["watch", "t", "--prefix", "a/"]);
    let json = start(&cluster, &["watch", "t", "--prefix", "", "--json"]);
    let next_json = || json.line().unwrap().parse::<Value>().unwrap();
    let next_lines = || (text.line().unwrap(), next_json());
    assert_eq!(next_lines(), ("reset".into(), json!({"change": "reset"})));
    table.write("b", "v")?;
    assert_eq!(next_json(), json!({"change": "written", "key": "b"}));
    table.write("a/\n", "v")?;
    let written = json!({"change": "written", "key": "a/\n"});
    assert_eq!(next_lines(), ("written\ta/\\n".into(), written));
    table.remove("a/\n")?;
    let removed = json!({"change": "removed", "key": "a/\n"});
    assert_eq!(next_lines(), ("removed\ta/\\n".into(), removed));
    cluster.run(&["watch", "t"]).assert_failed(2, "required");
    cluster.run(&["watch", "t", "k", "--prefix", "a/"]).assert_failed(2, "cannot be used with");
    Ok(())
}

#[test]
fn a_prefix_that_is_set_for_other_commands_does_not_change_a_watch() {
    let (cluster, _table) = add_table(single_server());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "prefix = \"a/\"\n").unwrap();
    let path = file.path().to_str().unwrap();
    for (variable, value) in [("RAMKEEP_PREFIX", "a/"), ("RAMKEEP_CONFIG", path)] {
        for (line, first) in [("watch t k", "absent"), ("watch t --prefix b/", "reset")] {
            let mut command = binary().against(&cluster.coordinators).command();
            command.args(line.split(' ')).env(variable, value);
            assert_eq!(Supervised::start(&mut command).unwrap().line().unwrap(), first);
        }
    }
}
