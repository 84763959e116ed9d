//! Groups and elections.

use std::time::Duration;

use futures_util::future::try_join_all;
use ramkeep_client::limits::MAX_VALUE;
use ramkeep_client::{Error, GroupWatch, Leader, LeaderWatch};
use ramkeep_testkit::Cluster;

use crate::transactions::{LONG_DEADLINE, open};

const HOUR: Duration = Duration::from_hours(1);

/// Reads lists up to the one with these values. A watch may give any state on the way.
async fn await_values(watch: &mut GroupWatch, expected: &str) {
    let listed = async { while values(watch).await != expected {} };
    tokio::time::timeout(LONG_DEADLINE, listed).await.expect(expected);
}

async fn values(watch: &mut GroupWatch) -> String {
    let members = watch.next().await.unwrap().unwrap();
    members.iter().map(|member| str::from_utf8(&member.value).unwrap()).collect()
}

#[tokio::test]
async fn a_watch_sees_joins_values_and_leaves_through_a_crash() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (client, table) = open(&cluster).await;
    let group = table.group("g");
    let mut watch = group.watch();
    assert_eq!(values(&mut watch).await, "");
    let first = group.join("a", HOUR).await?;
    let second = group.join("b", HOUR).await?;
    assert_eq!(values(&mut watch).await, "ab");
    cluster.crash_server().await?;
    first.set_value("c").await?;
    assert_eq!(values(&mut watch).await, "cb");
    assert!(first.leave().await?);
    assert_eq!(values(&mut watch).await, "b");
    assert_eq!(group.members().await?[0].id, second.id());
    drop(second);
    assert_eq!(values(&mut watch).await, "");
    assert_eq!(table.scan().next().await, None);

    let crowd = try_join_all((0..100).map(|_| group.join("x", HOUR))).await?;
    await_values(&mut watch, &"x".repeat(100)).await;
    client.drop_table("t").await?;
    crowd[0].lost().await;
    assert_eq!(crowd[0].set_value("y").await, Err(Error::LockLost));
    assert_eq!([watch.next().await, watch.next().await], [Some(Err(Error::TableNotFound)), None]);
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_member_that_nobody_renews_disappears_without_any_write() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (_, table) = open(&cluster).await;
    table.write(b"g\0roster", [0; 16]).await?;
    table.write_for(b"g\0member\0\0\0\0\0\0\0\0", "dead", Duration::from_secs(5)).await?;
    let _living = table.group("g").join("+", HOUR).await?;
    let mut watch = table.group("g").watch();
    assert_eq!([values(&mut watch).await, values(&mut watch).await], ["dead+", "+"]);
    Ok(())
}

async fn leader(watch: &mut LeaderWatch) -> Leader {
    watch.next().await.unwrap().unwrap().unwrap()
}

#[tokio::test]
async fn a_term_stays_through_new_values_and_changes_with_the_leader() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (_, table) = open(&cluster).await;
    let election = table.election("e");
    let mut watch = election.watch_leader();
    let guard = election.campaign("a", HOUR).await?;
    let first = leader(&mut watch).await;
    assert_eq!(guard.set_value(vec![0; MAX_VALUE]).await, Err(Error::TooLarge));
    guard.set_value("b").await?;
    let changed = leader(&mut watch).await;
    assert!(first.value == "a" && changed.value == "b" && changed.term == first.term);
    assert!(guard.release().await?);

    let guard = election.campaign("b", HOUR).await?;
    let next = leader(&mut watch).await;
    assert!(next.value == "b" && next.term != first.term);
    table.write("e", "term of another kind").await?;
    assert_eq!(guard.set_value("late").await, Err(Error::LockLost));
    let plain = leader(&mut watch).await;
    assert!(plain.value == "term of another kind" && plain.term.is_none());
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_group_that_always_has_a_member_is_never_shown_empty() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let (_, table) = open(&cluster).await;
    let group = table.group("g");
    let mut member = group.join("0", HOUR).await?;
    let mut watch = group.watch();
    assert_eq!(values(&mut watch).await, "0");
    let relay = async {
        for round in 1..20 {
            // The watch begins its wait, and is then busy elsewhere.
            assert!(tokio::time::timeout(Duration::from_millis(5), watch.next()).await.is_err());
            member.set_value("changed").await?;
            let next = group.join(round.to_string(), HOUR).await?;
            std::mem::replace(&mut member, next).leave().await?;
            while let shown = values(&mut watch).await
                && shown != round.to_string()
            {
                assert_ne!(shown, "");
            }
        }
        Ok(())
    };
    let reader = async {
        loop {
            assert_ne!(group.members().await?, []);
        }
    };
    tokio::select! { done = relay => done, failed = reader => failed }
}

#[tokio::test]
#[ignore = "long"]
async fn a_member_restores_a_roster_that_was_removed_within_its_time_to_live() -> Result<(), Error>
{
    let cluster = Cluster::start().await?;
    let (_, table) = open(&cluster).await;
    let _member = table.group("g").join("a", Duration::from_secs(3)).await?;
    let mut watch = table.watch(b"g\0roster");
    // The check that follows the join could mend the first removal.
    for _ in 0..2 {
        let removed = table.remove(b"g\0roster").await?;
        let restored = async {
            while watch.next().await.unwrap().unwrap().map(|roster| roster.version) <= removed {}
        };
        tokio::time::timeout(LONG_DEADLINE / 2, restored).await.unwrap();
    }
    Ok(())
}
