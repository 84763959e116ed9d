//! The faults that a test can cause, and the cluster's clock.

use std::assert_matches;
use std::time::Duration;

use ramkeep_client::Error;
use ramkeep_testkit::Cluster;

/// The deadline of the calls that are meant to fail.
const SHORT: Duration = Duration::from_millis(700);
const LONG: Duration = Duration::from_secs(60);
const MINUTE: Duration = Duration::from_secs(60);
const NOT_APPLIED: Error = Error::Timeout { maybe_applied: false };
const MAYBE_APPLIED: Error = Error::Timeout { maybe_applied: true };

#[test]
fn an_outage_fails_each_call_and_changes_nothing() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(LONG);
    let table = client.create_spread_table("t")?;
    table.increment("n", 1)?;

    let outage = cluster.begin_outage();
    // An outage lasts until the last of its faults ends.
    drop(cluster.begin_outage());
    let hasty = client.open_table("t")?.with_deadline(SHORT);
    assert_eq!(hasty.read("n"), Err(NOT_APPLIED));
    // A retry may be under way at the deadline, so the client cannot always tell that a change is not applied.
    assert_matches!(hasty.increment("n", 1), Err(Error::Timeout { .. }));
    for keys in [0, 16] {
        let mut tx = client.with_deadline(SHORT).transaction();
        tx.add(&table, "n", 1);
        (0..keys).for_each(|key| tx.write(&table, [key], "v"));
        assert_matches!(tx.commit(), Err(Error::Timeout { .. }), "with {keys} more keys");
    }

    drop(outage);
    assert_eq!(table.increment("n", 1)?, 2);
    assert_eq!(table.scan().count(), 1);
    Ok(())
}

#[test]
fn a_change_whose_reply_is_lost_times_out_and_is_applied_once() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(LONG);
    let table = client.create_spread_table("t")?;
    table.increment("n", 1)?;
    let counter = || table.read("n").map(|object| object?.counter());

    let fault = cluster.lose_replies();
    assert_eq!(table.with_deadline(SHORT).increment("n", 1), Err(MAYBE_APPLIED));
    assert_eq!(counter()?, Some(2));
    drop(fault);

    // The first commit has one master, and the second has all.
    for (keys, sum) in [(0, 3), (16, 4)] {
        let fault = cluster.lose_replies();
        let committed = client.with_deadline(SHORT).transact(|tx| {
            (0..keys).for_each(|key| tx.write(&table, [key], "v"));
            tx.increment(&table, "n", 1)
        });
        assert_eq!(committed, Err(MAYBE_APPLIED));
        drop(fault);
        assert_eq!((counter()?, table.scan().count()), (Some(sum), 1 + usize::from(keys)));
    }
    Ok(())
}

#[tokio::test]
async fn an_advance_of_the_clock_ends_a_time_to_live_at_once_and_for_good() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let table = cluster.client().with_deadline(LONG).create_spread_table("t").await?;
    let sessions = Vec::from_iter((0..16).map(|key| [key]));
    for key in &sessions {
        table.write_for(key, "v", MINUTE * 30).await?;
    }
    let present =
        async || table.multi_read(&sessions).await.map(|all| all.iter().flatten().count());
    cluster.advance_clock(MINUTE * 20).await?;
    assert_eq!(present().await?, 16);
    table.write_for("later", "v", MINUTE * 30).await?;
    cluster.advance_clock(MINUTE * 10).await?;
    assert_eq!(present().await?, 0);

    // The server that a crash adds has the same clock.
    cluster.crash_server().await?;
    assert_eq!(present().await?, 0);
    let ttl = table.read("later").await?.expect("it has 20 minutes left").ttl;
    assert!(ttl.is_some_and(|ttl| MINUTE * 15 < ttl && ttl <= MINUTE * 20), "{ttl:?}");
    cluster.advance_clock(MINUTE * 20).await?;
    assert_eq!(table.read("later").await?, None);
    Ok(())
}
