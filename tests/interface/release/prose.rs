//! Uses the names that `docs/client.md` teaches in its text, and in none of its Rust blocks.

use std::time::Duration;

use ramkeep_client::{
    Builder, Bytes, Change, Client, Error, NewObject, NewValue, Object, PollMode, RangePosition,
    Reject, Scan, Table, limits,
};
use ramkeep_testkit::{Cluster, Fault};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run() -> Result<(), Error> {
    let cluster = Cluster::builder().memory(32 << 20).start().await?;
    Client::connect(cluster.coordinators()).await?;
    let builder = Client::builder().coordinators(cluster.coordinators());
    let client = builder.connections(2).poll_mode(PollMode::Never).connect().await?;
    let _ = Builder::default().key_file("ramkeep.key");

    let outage: Fault = cluster.begin_outage();
    drop(outage);
    cluster.advance_clock(HOUR).await?;

    // Any task may use a client, so its futures must be `Send`.
    let task = tokio::spawn(async move {
        client.keep_together("together", true).await?;
        let table = client.create_spread_table("spread").await?;
        single_keys(&table).await?;
        batches(&table).await?;
        prefixes(&table).await?;
        one_attempt(&client, &table).await?;
        ranges(&client.create_ordered_table("ordered").await?).await?;
        locks_and_groups(&table).await?;
        assert_eq!(client.counters().conflicts, 1);
        Ok(())
    });
    task.await.unwrap()
}

async fn single_keys(table: &Table) -> Result<(), Error> {
    let counter = NewObject { value: NewValue::Counter(7), ttl: Some(HOUR) };
    let version = table.put("k", counter, Reject::never()).await?;
    table.put_keeping_ttl("k", NewValue::Bytes(b"8"), Reject::unless_version(version)).await?;
    table.write_keeping_ttl("k", "9").await?;
    let object = table.read("k").await?.unwrap();
    assert_eq!(object.counter(), Some(9));
    assert_eq!(object.json::<u8>()?, 9);
    assert!(object.ttl.is_some());
    assert!(matches!(table.read_json::<String>("k").await, Err(Error::Json(_))));

    table.persist("k").await?;
    assert_eq!(table.read("k").await?.unwrap().ttl, None);
    table.expire("k", HOUR).await?;
    let last = table.expire_with("k", HOUR, Reject::absent()).await?;
    assert_eq!(table.remove_with("k", Reject::absent()).await?, last);
    assert_eq!(table.remove("k").await?, None);
    assert_eq!(table.write("k", vec![0; limits::MAX_VALUE + 1]).await, Err(Error::TooLarge));
    Ok(())
}

async fn batches(table: &Table) -> Result<(), Error> {
    let object = NewObject { value: NewValue::Bytes(b"v"), ttl: None };
    let version = table.multi_put(&[("a", object)]).await.remove(0)?;
    assert_eq!(table.multi_remove(&["a", "b"]).await, [Ok(Some(version)), Ok(None)]);
    Ok(())
}

async fn prefixes(table: &Table) -> Result<(), Error> {
    let mut changes = table.watch_prefix("stock/");
    assert_eq!(changes.next().await.unwrap()?, Change::Reset);
    table.increment_within("stock/tea", 1, 0..).await?;
    let change = changes.next().await.unwrap()?;
    assert!(matches!(change, Change::Written(_) | Change::Reset), "{change:?}");
    table.remove("stock/tea").await?;
    let change = changes.next().await.unwrap()?;
    assert!(matches!(change, Change::Removed(_) | Change::Reset), "{change:?}");
    Ok(())
}

async fn one_attempt(client: &Client, table: &Table) -> Result<(), Error> {
    let mut attempt = client.with_fast_commits(true).transaction();
    attempt.multi_read(table, &["a"]).await?;
    attempt.write(table, "b", "v");
    table.write("a", "changed").await?;
    assert_eq!(attempt.commit().await, Err(Error::Conflict));
    Ok(())
}

async fn ranges(table: &Table) -> Result<(), Error> {
    let delays = table.typed::<serde_json::Value>();
    let late = serde_json::json!({ "delay": 20 });
    delays.write_for("a1", &late, HOUR).await?;
    delays.write("a2", &late).await?;
    assert_eq!(delays.watch("a1").next().await.unwrap()?.unwrap().value, late);
    assert_eq!(delays.scan().next().await.unwrap()?.1.value, late);

    assert_eq!(table.range("a".."b").count_objects().await?, 2);
    let mut page = delays.entries(table.range("a".."b").limit(1));
    page.next().await.unwrap()?;
    let position: RangePosition = page.position().unwrap().to_string().parse()?;
    assert_eq!(table.range("a".."b").after(&position).next().await.unwrap()?.0, "a2");

    table.create_index("by_delay", "delay").await?;
    table.find_range("by_delay", 15..60).next().await.unwrap()?;
    Ok(())
}

async fn locks_and_groups(table: &Table) -> Result<(), Error> {
    table.try_lock("lock", HOUR).await?.unwrap().release().await?;
    let group = table.group("group");
    let me = group.join("value", HOUR).await?;
    tokio::select! {
        members = group.members() => assert_eq!(members?.len(), 1),
        () = me.lost() => panic!("the member is lost"),
    }
    me.leave().await.map(drop)
}

/// The errors and the traits of other crates that programs rely on. This needs only to compile.
const _: fn(Error) -> bool = |error| {
    fn stream<S: futures_core::Stream<Item = Result<(bytes::Bytes, Object), Error>>>() {}
    stream::<Scan>();
    let _ = |object: Object| -> Bytes { object.value };
    matches!(
        error,
        Error::Timeout { maybe_applied: true }
            | Error::Unavailable { .. }
            | Error::OutOfMemory
            | Error::QuotaExceeded
            | Error::NotEnoughBackups
            | Error::ClusterReplaced
            | Error::Forked
            | Error::LockLost
            | Error::IsACounter
            | Error::InvalidPosition
            | Error::LimitReached(_)
            | Error::NeedsUpgrade { .. }
            | Error::TableNotFound
            | Error::UnknownTable(_)
    )
};
