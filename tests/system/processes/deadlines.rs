//! Every call of the client ends by its deadline while the whole cluster is paused.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use ramkeep_client::{
    AccessChange, Client, Error, NewObject, NewValue, Reject, RestoredObject, Rights, Scope, Table,
    Version,
};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use crate::harness::{send, suspend};
use crate::support::single_server;

const DEADLINE: Duration = Duration::from_secs(2);
const TTL: Duration = Duration::from_secs(600);

/// A call, and its source text.
type Call<'a> = (&'static str, LocalBoxFuture<'a, Option<Error>>);

macro_rules! calls {
    ($($call:expr),* $(,)?) => {
        vec![$((stringify!($call), async move { $call.err() }.boxed_local())),*]
    };
}

fn calls_of_client<'a>(client: &'a Client, table: &'a Table, address: &'a str) -> Vec<Call<'a>> {
    calls![
        Client::builder().coordinators([address]).deadline(DEADLINE).connect().await,
        client.create_table("new").await,
        client.create_spread_table("new").await,
        client.create_ordered_table("new").await,
        client.open_table("new").await,
        client.drop_table("t").await,
        client.keep_together("t", true).await,
        client
            .change_access(AccessChange {
                scope: Scope { user: None, table: None },
                rights: Rights::READ,
                granted: true
            })
            .await,
        client.tables().await,
        client.tablet_map().await,
        client.status().await,
        client.transact(async |tx| tx.increment(table, "k", 1).await).await,
        client.transaction().read(table, "k").await,
        client.transaction().read_all(&[(table, "k")]).await,
        {
            let mut tx = client.transaction();
            ["a", "b"].iter().for_each(|key| tx.write(table, key, "v"));
            tx.commit().await
        },
    ]
}

fn calls_of_table(table: &Table) -> Vec<Call<'_>> {
    let value = NewValue::Bytes(b"v");
    let object = NewObject { value, ttl: None };
    calls![
        table.read("k").await,
        table.touch("k", TTL).await,
        table.write("k", "v").await,
        table.write_with("k", "v", Reject::exists()).await,
        table.write_for("k", "v", TTL).await,
        table.write_keeping_ttl("k", "v").await,
        table.put("k", object, Reject::never()).await,
        table.put_keeping_ttl("k", value, Reject::never()).await,
        table.update("k", |_| Some("v")).await,
        table.expire("k", TTL).await,
        table.expire_with("k", TTL, Reject::absent()).await,
        table.persist("k").await,
        table.remove("k").await,
        table.remove_with("k", Reject::absent()).await,
        table.increment("k", 1).await,
        table.increment_for("k", 1, TTL).await,
        table.increment_within("k", 1, 0..).await,
        table.read_json::<u8>("k").await,
        table.write_json("k", &1).await,
        table.multi_read(&["k"]).await,
        table.multi_write(&[("k", "v")]).await.remove(0),
        table.multi_put(&[("k", object)]).await.remove(0),
        table.multi_restore(&[("k", RestoredObject::new(value, Version(9)))]).await.remove(0),
        table.multi_remove(&["k"]).await.remove(0),
        table.multi_increment(&[("k", 1)]).await.remove(0),
        table.scan().next().await.unwrap(),
        table.prefix("k").next().await.unwrap(),
        table.prefix("k").count_objects().await,
        table.find("i", "v").next().await.unwrap(),
        table.create_index("i", "f").await,
        table.create_numeric_index("i", "f").await,
        table.drop_index("i").await,
        table.indexes().await,
        table.is_ordered().await,
        table.watch("k").next().await.unwrap(),
        table.watch_prefix("k").next().await.unwrap(),
        table.lock("k", TTL).await,
        table.try_lock("k", TTL).await,
        table.election("k").campaign("v", TTL).await,
        table.election("k").watch_leader().next().await.unwrap(),
        table.group("g").join("v", TTL).await,
        table.group("g").members().await,
        table.group("g").watch().next().await.unwrap(),
    ]
}

/// The last two calls come while a write of their key is unanswered.
async fn calls_of_holders<'a>(client: &'a Client, table: &'a Table) -> Vec<Call<'a>> {
    let lock = async |key| table.lock(key, TTL).await.unwrap();
    let join = async || table.group("g").join("v", TTL).await.unwrap();
    let [idle, changing, required, busy] =
        [lock("1").await, lock("2").await, lock("3").await, lock("4").await];
    let [member, changing_member, busy_member] = [join().await, join().await, join().await];
    calls![
        idle.release().await,
        member.leave().await,
        changing.set_value("w").await,
        changing_member.set_value("w").await,
        {
            let mut tx = client.transaction();
            tx.require_lock(&required);
            tx.write(table, "k", "v");
            tx.commit().await
        },
        {
            timeout(DEADLINE / 10, busy.set_value("w")).await.unwrap_err();
            busy.release().await
        },
        {
            timeout(DEADLINE / 10, busy_member.set_value("w")).await.unwrap_err();
            busy_member.leave().await
        },
    ]
}

/// The names of the public async methods in a folder of sources.
fn methods_in(path: &std::path::Path) -> BTreeSet<String> {
    if path.is_dir() {
        return path
            .read_dir()
            .unwrap()
            .flat_map(|entry| methods_in(&entry.unwrap().path()))
            .collect();
    }
    let text = std::fs::read_to_string(path).unwrap();
    let starts = text.split("    pub async fn ").skip(1);
    starts.map(|rest| rest.split(['(', '<']).next().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn every_call_ends_by_its_deadline_in_a_paused_cluster() {
    let cluster = single_server();
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let table = client.create_ordered_table("t").await.unwrap().with_deadline(DEADLINE);
    let client = client.with_deadline(DEADLINE);
    let mut calls = calls_of_holders(&client, &table).await;
    calls.extend(calls_of_client(&client, &table, &cluster.coordinators));
    calls.extend(calls_of_table(&table));

    let mut untested = methods_in(concat!(env!("CARGO_MANIFEST_DIR"), "/client/src/api").as_ref());
    let words = calls.iter().flat_map(|(text, _)| text.split(['.', '(', ':']));
    words.for_each(|word| _ = untested.remove(word.trim()));
    // The first only reads the settings for `connect`, and the second has no deadline.
    assert_eq!(Vec::from_iter(untested), ["from_env", "lost"]);

    cluster.members.iter().for_each(|member| suspend(member.pid));
    let count = calls.len() as u64;
    let ends = calls.into_iter().map(async |(text, call)| {
        tokio::select! {
            biased;
            error = call => match error {
                Some(Error::Timeout { .. } | Error::Unavailable { .. }) => None,
                other => Some(format!("{text} gives {other:?}")),
            },
            () = sleep(DEADLINE * 19 / 10) => Some(format!("{text} is late")),
        }
    });
    let wrong = Vec::from_iter(join_all(ends).await.into_iter().flatten());
    cluster.members.iter().for_each(|member| send(member.pid, Signal::CONT));
    assert_eq!(wrong, [""; 0]);
    // `connect` has another client, and the four watches have connections of their own.
    assert_eq!(client.counters().timeouts, count - 5);
}
