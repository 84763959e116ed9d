//! The programs of `docs/patterns.md`, each with a test of its promise.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ramkeep_client::{Bytes, Change, Client, Error, Table};

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use ramkeep_testkit::Cluster;

/// Returns whether a ticket was left.
async fn sell(client: &Client, shop: &Table, order: &str) -> Result<bool, Error> {
    let sale = client.transact(async |tx| {
        tx.add_within(shop, "stock", -1, 0..);
        tx.write(shop, format!("order/{order}"), "1 ticket");
        Ok(())
    });
    match sale.await {
        Ok(()) => Ok(true),
        Err(Error::OutOfBounds { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn counter(table: &Table, key: &str) -> Result<Option<i64>, Error> {
    Ok(table.read(key).await?.and_then(|object| object.counter()))
}

#[tokio::test]
async fn concurrent_buyers_get_exactly_the_stock() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    // Across masters the sales take turns, and each waits for the disks of a busy machine.
    let client = &cluster.client().with_deadline(Duration::from_mins(1));
    let orders = Vec::from_iter((0..40).map(|order| order.to_string()));
    let keys = Vec::from_iter(orders.iter().map(|order| format!("order/{order}")));
    let kept = client.create_table("kept").await?;
    let spread = client.create_spread_table("spread").await?;
    for shop in [kept, spread] {
        shop.increment("stock", 25).await?;
        let sold = try_join_all(orders.iter().map(|order| sell(client, &shop, order))).await?;
        assert_eq!(sold.iter().filter(|is_sold| **is_sold).count(), 25);
        let stored = shop.multi_read(&keys).await?;
        assert_eq!(Vec::from_iter(stored.iter().map(Option::is_some)), sold);
        let alone = shop.increment_within("stock", -1, 0..).await;
        assert!(matches!(alone, Err(Error::OutOfBounds { .. })), "{alone:?}");
        assert_eq!(counter(&shop, "stock").await?, Some(0));
        if shop.name() == "kept" {
            assert_eq!(client.counters().conflicts, 0);
        }
    }
    Ok(())
}

async fn deposit(client: &Client, bank: &Table, request: &str, cents: i64) -> Result<(), Error> {
    let receipt = format!("receipt/{request}");
    let deposit = client.transact(async |tx| {
        if tx.read(bank, &receipt).await?.is_none() {
            tx.write_for(bank, &receipt, "done", Duration::from_hours(24));
            tx.add(bank, "balance", cents);
        }
        Ok(())
    });
    deposit.await
}

#[tokio::test]
async fn a_repeated_request_runs_once_while_its_receipt_lives() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let client = &cluster.client();
    let bank = client.create_table("bank").await?;
    try_join_all((0..8).map(|_| deposit(client, &bank, "overlapping", 1))).await?;
    assert_eq!(counter(&bank, "balance").await?, Some(1));

    let fault = cluster.lose_replies();
    let lost = deposit(&client.with_deadline(Duration::from_secs(1)), &bank, "lost", 10).await;
    assert_eq!(lost, Err(Error::Timeout { maybe_applied: true }));
    drop(fault);
    deposit(client, &bank, "lost", 10).await?;
    assert_eq!(counter(&bank, "balance").await?, Some(11));

    cluster.advance_clock(Duration::from_hours(25)).await?;
    deposit(client, &bank, "lost", 10).await?;
    assert_eq!(counter(&bank, "balance").await?, Some(21));
    Ok(())
}

/// Returns whether the user has got the address. The user's previous address becomes free.
async fn set_email(client: &Client, users: &Table, user: &str, email: &str) -> Result<bool, Error> {
    let claim = format!("owner/{}", email.to_lowercase());
    let profile = format!("claim/{user}");
    let change = client.transact(async |tx| {
        if let Some(owner) = tx.read(users, &claim).await? {
            return Ok(owner.value == user);
        }
        if let Some(previous) = tx.read(users, &profile).await? {
            tx.remove(users, previous.value);
        }
        tx.write(users, &claim, user);
        tx.write(users, &profile, &claim);
        Ok(true)
    });
    change.await
}

#[tokio::test]
async fn an_address_has_one_owner_until_that_one_changes_it() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let client = &cluster.client();
    let users = client.create_spread_table("users").await?;
    let names = ["ada", "bob", "cy", "dee", "eve"];
    let claims = names.map(|name| set_email(client, &users, name, "Me@example.org"));
    let got = try_join_all(claims).await?;
    assert_eq!(got.iter().filter(|has_got| **has_got).count(), 1);
    let owner = names[got.iter().position(|has_got| *has_got).unwrap()];

    assert!(set_email(client, &users, owner, "me@example.org").await?);
    assert!(!set_email(client, &users, "fay", "me@example.org").await?);
    assert!(set_email(client, &users, owner, "new@example.org").await?);
    assert!(set_email(client, &users, "fay", "me@example.org").await?);
    assert!(!set_email(client, &users, "fay", "new@example.org").await?);
    Ok(())
}

fn order_key(customer: u64, placed_ms: u64, order: &str) -> String {
    format!("{customer}/{placed_ms:020}/{order}")
}

/// Returns up to 20 orders, and the `after` for the next page. An empty page is the end.
async fn newest_orders(
    orders: &Table,
    customer: u64,
    after: Option<&str>,
) -> Result<(Vec<Bytes>, Option<String>), Error> {
    let mut range = orders.prefix(format!("{customer}/")).reverse().limit(20);
    if let Some(position) = after {
        range = range.after(&position.parse()?);
    }
    let mut page = Vec::new();
    while let Some(entry) = range.next().await {
        let (_, order) = entry?;
        page.push(order.value);
    }
    Ok((page, range.position().map(|position| position.to_string())))
}

#[tokio::test]
async fn pages_have_each_order_of_one_customer_once_and_the_newest_first() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let orders = cluster.client().create_ordered_table("orders").await?;
    for time in 0..45 {
        orders.write(order_key(7, time, "a"), time.to_string()).await?;
        orders.write(order_key(70, time, "a"), "of another customer").await?;
    }
    let mut after = None;
    let mut shown = Vec::new();
    for (expected, later) in [20, 20, 5, 0].into_iter().zip(100..) {
        let (page, position) = newest_orders(&orders, 7, after.as_deref()).await?;
        assert_eq!(page.len(), expected);
        shown.extend(page);
        after = position;
        orders.write(order_key(7, later, "a"), "placed meanwhile").await?;
    }
    assert_eq!(shown, Vec::from_iter((0..45).rev().map(|time| time.to_string())));
    assert_eq!(newest_orders(&orders, 70, after.as_deref()).await, Err(Error::InvalidPosition));
    Ok(())
}

async fn open_scores(client: &Client) -> Result<Table, Error> {
    let scores = client.create_table("scores").await?;
    scores.create_index("by_points", "points").await?; // of values such as {"points":700}
    Ok(scores)
}

async fn rank(scores: &Table, points: i64) -> Result<u64, Error> {
    let ahead = scores.find_range("by_points", points + 1..).count_objects().await?;
    Ok(ahead + 1)
}

#[tokio::test]
async fn players_with_equal_points_share_a_rank() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let scores = open_scores(&cluster.client()).await?;
    for (player, points) in [("ada", 1_000), ("bob", 700), ("cy", 700), ("dee", 90)] {
        scores.write(player, format!(r#"{{"points":{points}}}"#)).await?;
    }
    let ranks = try_join_all([1_000, 700, 90].map(|points| rank(&scores, points))).await?;
    assert_eq!(ranks, [1, 2, 4]);
    scores.write("dee", r#"{"points":701}"#).await?;
    assert_eq!(rank(&open_scores(&cluster.client()).await?, 700).await?, 3);
    assert_eq!(scores.find_range("by_points", 0..).limit(2).count_objects().await?, 2);
    Ok(())
}

type Slot = Arc<tokio::sync::OnceCell<Option<Bytes>>>;

struct PriceCache {
    table: Table,
    /// `None` while the watch cannot report changes.
    slots: Mutex<Option<HashMap<Bytes, Slot>>>,
}

impl PriceCache {
    async fn price(&self, item: &str) -> Result<Option<Bytes>, Error> {
        let key = Bytes::from(format!("price/{item}"));
        let slot = match &mut *self.slots.lock().unwrap() {
            Some(slots) => slots.entry(key.clone()).or_default().clone(),
            None => Slot::default(),
        };
        let read = async || Ok(self.table.read(&key).await?.map(|price| price.value));
        slot.get_or_try_init(read).await.cloned()
    }

    /// Runs in a task of its own, for as long as the cache is in use.
    async fn follow(&self) -> Result<(), Error> {
        let mut changes = self.table.with_deadline(Duration::from_secs(1)).watch_prefix("price/");
        while let Some(change) = changes.next().await {
            let mut slots = self.slots.lock().unwrap();
            match change {
                Ok(Change::Written(key) | Change::Removed(key)) => {
                    slots.as_mut().and_then(|slots| slots.remove(&key));
                }
                Ok(_) => *slots = Some(HashMap::new()), // `Change::Reset`
                Err(error) => {
                    *slots = None;
                    if !error.is_safe_to_repeat() {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }
}

async fn eventually(what: &str, holds: impl AsyncFn() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), waiting).await.expect(what);
}

/// Waits until the cache has this price of tea, so that it answers without a request.
async fn await_cached(cache: &PriceCache, price: Option<&'static str>) {
    let expected = Ok(price.map(Bytes::from));
    let is_cached = async || {
        cache.price("tea").await == expected
            && cache.price("tea").now_or_never().as_ref() == Some(&expected)
    };
    eventually("the cache has the price", is_cached).await;
}

#[tokio::test]
async fn the_cache_follows_changes_and_serves_nothing_in_an_outage() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let table = cluster.client().create_table("prices").await?;
    let cache = Arc::new(PriceCache { table: table.clone(), slots: Mutex::new(None) });
    let follower = cache.clone();
    let following = tokio::spawn(async move { follower.follow().await });
    await_cached(&cache, None).await;
    for price in ["3", "4", "5"] {
        let (written, _) = tokio::join!(table.write("price/tea", price), cache.price("tea"));
        written?;
        await_cached(&cache, Some(price)).await;
    }

    let outage = cluster.begin_outage();
    eventually("the cache is cleared", async || cache.slots.lock().unwrap().is_none()).await;
    assert_eq!(cache.price("tea").now_or_never(), None);
    drop(outage);
    table.write("price/tea", "6").await?;
    await_cached(&cache, Some("6")).await;

    cluster.crash_server().await?;
    table.remove("price/tea").await?;
    await_cached(&cache, None).await;

    cluster.client().drop_table("prices").await?;
    assert_eq!(following.await.unwrap(), Err(Error::TableNotFound));
    assert_eq!(cache.price("tea").await, Err(Error::TableNotFound));
    Ok(())
}
