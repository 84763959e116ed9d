//! The cluster as an application's tests use it.

use ramkeep_client::{Client, Error};
use ramkeep_testkit::Cluster;

#[tokio::test]
async fn clusters_run_side_by_side_and_share_nothing() -> Result<(), Error> {
    let (first, other) = tokio::try_join!(Cluster::start(), Cluster::start())?;
    let table = first.client().create_table("t").await?;
    table.write("k", "v").await?;
    assert_eq!(other.client().tables().await?, []);

    let own = Client::connect(first.coordinators()).await?;
    let found = own.open_table("t").await?.read("k").await?;
    assert_eq!(found.expect("written").value, "v");
    let status = own.status().await?;
    assert_eq!((status.servers.len(), status.settings.replicas), (3, 2));
    Ok(())
}

#[test]
fn nothing_is_lost_when_every_server_crashes_in_turn() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client();
    let client = client.with_deadline(std::time::Duration::from_secs(60));
    let table = client.create_spread_table("t")?;
    let owners = || -> Result<Vec<_>, Error> {
        let tablets = client.tablet_map()?.remove(0).tablets;
        Ok(tablets.iter().map(|tablet| tablet.owner).collect())
    };
    // Enough to close segments, whose replicas must be replaced too.
    let items: Vec<_> = (0..100).map(|n| ([n], vec![n; 100_000])).collect();
    assert!(table.multi_write(&items).iter().all(Result::is_ok));
    let first = owners()?;
    assert_eq!(first.len(), 3);
    for round in 1..=3 {
        cluster.crash_server_blocking()?;
        assert_eq!(table.increment("rounds", 1)?, round);
    }
    for (key, value) in items {
        assert!(table.read(key)?.is_some_and(|found| found.value == value));
    }
    assert!(owners()?.iter().all(|owner| !first.contains(owner)));
    Ok(())
}

#[test]
fn a_crash_hits_the_only_table_although_an_older_server_runs() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let client = cluster.blocking_client().with_deadline(std::time::Duration::from_secs(60));
    // This one takes the oldest server.
    client.create_table("dropped")?;
    let table = client.create_table("t")?;
    client.drop_table("dropped")?;
    let owner = || client.tablet_map().map(|map| map[0].tablets[0].owner);
    table.increment("n", 1)?;
    let first = owner()?;
    cluster.crash_server_blocking()?;
    assert_eq!(table.increment("n", 1)?, 2);
    assert_ne!(owner()?, first);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn too_little_memory_is_an_error_that_says_so() {
    for bytes in [0, 1 << 20, u64::MAX] {
        let started = Cluster::builder().memory(bytes).start_blocking();
        let error = started.expect_err("no master fits").to_string();
        assert!(error.contains("memory"), "{error}");
    }
}
