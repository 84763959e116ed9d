//! The Rust blocks of `docs/client.md`, with checks of what the page says about them.

use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Builder, Client, Error, Reject, Table};
use serde::{Deserialize, Serialize};

pub(crate) fn run() -> Result<(), Error> {
    with_a_runtime()?;

    let flights = BlockingClient::from_env()?.open_table("flights")?;
    flights.write("LH400", "landed")?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn with_a_runtime() -> Result<(), Error> {
    let client = Client::from_env().await?;
    let flights = client.create_table("flights").await?;
    flights.write("LH400", "on time").await?;
    if let Some(object) = flights.read("LH400").await? {
        println!("{:?} at version {}", object.value, object.version);
    }

    connect_with_a_certificate().await?;
    conditions(&flights).await?;
    times_to_live(&flights).await?;
    batches(&client.create_table("batches").await?).await?;
    transactions(&client).await?;
    hot_counters(&client, &flights).await?;
    ranges(&client).await?;
    typed_values(&client).await?;
    waiting(&client, &flights).await?;
    membership(&client.create_table("services").await?).await?;
    deadlines(&flights).await
}

async fn connect_with_a_certificate() -> Result<(), Error> {
    let builder = Builder::from_env()?.certificate("alice");
    let client = builder.deadline(Duration::from_secs(30)).connect().await?;

    client.open_table("flights").await.map(drop)
}

async fn conditions(flights: &Table) -> Result<(), Error> {
    match flights.write_with("seat/1A", "Ada", Reject::exists()).await {
        Ok(_) => println!("booked"),
        Err(Error::Rejected { .. }) => println!("taken"),
        Err(error) => return Err(error),
    }
    assert_eq!(flights.read("seat/1A").await?.unwrap().value, "Ada");

    let append = flights.update("stops", |old| {
        let stops = old.map_or(&[][..], |old| &old.value);
        Some([stops, b"FRA,"].concat())
    });
    append.await?;
    assert_eq!(flights.read("stops").await?.unwrap().value, "FRA,");
    Ok(())
}

async fn times_to_live(flights: &Table) -> Result<(), Error> {
    let hour = Duration::from_secs(3600);
    flights.write_for("gate", "A26", hour).await?;
    let gate = flights.touch("gate", hour).await?; // reads and renews
    let requests = flights.increment_for("requests", 1, hour).await?;

    assert!(gate.is_some_and(|gate| gate.ttl.is_some()));
    assert_eq!(requests, 1);
    Ok(())
}

async fn batches(flights: &Table) -> Result<(), Error> {
    for written in flights.multi_write(&[("LH1", "a"), ("LH2", "b")]).await {
        written?;
    }
    let mut scan = flights.scan();
    while let Some(entry) = scan.next().await {
        let (key, object) = entry?;
        println!("{key:?} {:?}", object.value);
    }

    let sums = flights.multi_increment(&[("sold", 2), ("LH1", 1), ("free", -2)]).await;
    assert_eq!(sums, [Ok(2), Err(Error::NotACounter), Ok(-2)]); // LH1 is "a"

    let found = flights.multi_read(&["LH2", "none"]).await?;
    assert!(matches!(&found[..], [Some(second), None] if second.value == "b"));
    Ok(())
}

async fn transactions(client: &Client) -> Result<(), Error> {
    let accounts = client.create_table("accounts").await?;
    accounts.increment("ada", 100).await?;
    let transfer = client.transact(async |tx| {
        let ada = tx.read(&accounts, "ada").await?;
        if ada.and_then(|ada| ada.counter()) < Some(30) {
            return Ok(false);
        }
        tx.increment(&accounts, "ada", -30).await?;
        tx.increment(&accounts, "bob", 30).await?;
        tx.write(&accounts, "last transfer", "30 from Ada to Bob");
        Ok::<_, Error>(true)
    });
    let is_paid = transfer.await?;

    assert!(is_paid);
    assert_eq!(accounts.increment("bob", 0).await?, 30);
    Ok(())
}

async fn hot_counters(client: &Client, flights: &Table) -> Result<(), Error> {
    let sale = client.transact(async |tx| {
        tx.add_within(flights, "free seats", -1, 0..);
        tx.write(flights, "booking/17", "Ada");
        Ok(())
    });
    match sale.await {
        Ok(()) => println!("booked"),
        Err(Error::OutOfBounds { key, .. }) => println!("no {key:?} are left"),
        Err(error) => return Err(error),
    }

    assert_eq!(flights.multi_read(&["free seats", "booking/17"]).await?, [None, None]);
    Ok(())
}

async fn ranges(client: &Client) -> Result<(), Error> {
    let events = client.create_ordered_table("events").await?;
    events.write("2026-05-01/a", r#"{"gate":"A26"}"#).await?;
    let mut newest = events.prefix("2026-05").reverse().limit(20);
    while let Some(entry) = newest.next().await {
        let (key, object) = entry?;
        println!("{key:?} {:?}", object.value);
    }
    let position = newest.position(); // for `after`, on the next page

    assert_eq!(position.unwrap().as_bytes(), b"2026-05-01/a");
    events.create_index("by_gate", "gate").await?;
    let at_the_gate = events.find("by_gate", "A26").next().await;
    let in_the_hall = events.find_range("by_gate", "A".."B").next().await;

    assert_eq!(at_the_gate.unwrap()?.0, in_the_hall.unwrap()?.0);
    Ok(())
}

async fn typed_values(client: &Client) -> Result<(), Error> {
    #[derive(Serialize, Deserialize)]
    struct Session { user: String, visits: u32 }

    let sessions = client.create_table("sessions").await?.typed::<Session>();
    let new = Session { user: "Ada".into(), visits: 0 };
    sessions.put("7f3a", &new, Some(Duration::from_secs(1800)), Reject::exists()).await?;
    let visit = |old: Option<Session>| old.map(|old| Session { visits: old.visits + 1, ..old });
    sessions.update("7f3a", visit).await?; // keeps the time to live
    client.transact(async |tx| tx.typed(&sessions).update("7f3a", visit).await).await?;
    let visits = sessions.read("7f3a").await?.map(|session| session.value.visits);

    assert_eq!(visits, Some(2));
    Ok(())
}

async fn waiting(client: &Client, flights: &Table) -> Result<(), Error> {
    let mut states = flights.watch("gate");
    while let Some(state) = states.next().await {
        match state {
            Ok(Some(gate)) if gate.value == "A26" => break,
            Ok(_) => println!("another gate, or none"),
            Err(error) if error.is_safe_to_repeat() => println!("the board is stale: {error}"),
            Err(error) => return Err(error),
        }
    }

    let board = async |token: u64| flights.write_json("boarded", &token).await.map(drop);
    let guard = flights.lock("boarding", Duration::from_secs(10)).await?;
    tokio::select! {
        done = board(guard.token()) => done?,
        () = guard.lost() => println!("another holder may be boarding"),
    }
    guard.release().await?;

    let guard = flights.lock("boarding", Duration::from_secs(10)).await?;
    let boarded = client.transact(async |tx| {
        tx.require_lock(&guard);
        tx.increment(flights, "boarded", 1).await
    });
    println!("{} on board", boarded.await?);
    guard.release().await?;

    assert!(matches!(flights.multi_read(&["boarded", "boarding"]).await?[..], [Some(_), None]));
    Ok(())
}

async fn membership(services: &Table) -> Result<(), Error> {
    let election = services.election("scheduler");
    let mut leaders = election.watch_leader();
    let guard = election.campaign("starting", Duration::from_secs(10)).await?;
    guard.set_value("10.0.0.7:8080").await?; // keeps the lock and the term
    if let Some(Ok(Some(leader))) = leaders.next().await {
        println!("{:?} leads in term {:?}", leader.value, leader.term);
    }
    guard.release().await?;

    let workers = services.group("workers");
    let me = workers.join("starting", Duration::from_secs(10)).await?;
    me.set_value("10.0.0.7:8080").await?;
    let mut lists = workers.watch();
    while let Some(list) = lists.next().await {
        match list {
            Ok(members) if members.iter().any(|member| member.id == me.id()) => break,
            Ok(members) => println!("{} others are alive", members.len()),
            Err(error) if error.is_safe_to_repeat() => println!("the list is stale: {error}"),
            Err(error) => return Err(error),
        }
    }
    me.leave().await?;

    assert_eq!(services.scan().next().await, None);
    Ok(())
}

async fn deadlines(flights: &Table) -> Result<(), Error> {
    let hurried = flights.with_deadline(Duration::from_millis(200));
    match hurried.increment("seats", -1).await {
        Ok(left) => println!("{left} seats left"),
        Err(error) if error.is_safe_to_repeat() => println!("not applied: {error}"),
        Err(Error::Timeout { .. }) => println!("maybe applied"),
        Err(error) => return Err(error),
    }
    Ok(())
}

#[tokio::test]
async fn a_flight_survives_a_crash() -> Result<(), Error> {
    let cluster = ramkeep_testkit::Cluster::start().await?;
    let flights = cluster.client().create_table("flights").await?;
    flights.write("LH400", "on time").await?;
    cluster.crash_server().await?;
    assert!(flights.read("LH400").await?.is_some());
    Ok(())
}

#[tokio::test]
async fn a_write_is_applied_although_its_reply_is_lost() -> Result<(), Error> {
    let cluster = ramkeep_testkit::Cluster::start().await?;
    let flights = cluster.client().create_table("flights").await?;
    let fault = cluster.lose_replies();
    let written = flights.with_deadline(Duration::from_secs(1)).write("LH400", "late").await;
    drop(fault);
    assert_eq!(written, Err(Error::Timeout { maybe_applied: true }));
    assert!(flights.read("LH400").await?.is_some());
    Ok(())
}
