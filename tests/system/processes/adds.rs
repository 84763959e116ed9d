//! Adds to counters, which the masters compute at the commit.

use std::time::Duration;

use futures_util::future::join_all;
use ramkeep_client::blocking::{BlockingClient, BlockingTable, BlockingTransaction};
use ramkeep_client::{Client, Error, Table};
use ramkeep_cluster::blocking::WAIT_TIMEOUT;
use ramkeep_testkit::Cluster;

use crate::harness::await_that;
use crate::support::single_server;

const STOCK: i64 = 300;
const SELLERS: usize = 16;
const HOUR: Duration = Duration::from_secs(3_600);

/// Sells until the stock is gone, with an order for each sale. Returns the number of its sales.
async fn sell_out(client: &Client, shop: &Table, seller: usize) -> i64 {
    let mut sales = 0;
    loop {
        let sale = client.transact(async |tx| {
            tx.add_within(shop, "stock", -1, 0..);
            tx.write(shop, format!("order/{seller}/{sales}"), "");
            Ok(())
        });
        match sale.await {
            Ok(()) => sales += 1,
            Err(Error::OutOfBounds { .. }) => return sales,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Sells the whole stock from many tasks while `meanwhile` runs, and checks the books. `meanwhile` returns how
/// much there is to sell beside [`STOCK`].
async fn assert_sells_exactly(client: &Client, shop: &Table, meanwhile: impl Future<Output = i64>) {
    shop.increment("stock", STOCK).await.unwrap();
    let sellers = join_all((0..SELLERS).map(|seller| sell_out(client, shop, seller)));
    let (sales, extra) = tokio::join!(sellers, meanwhile);
    let mut scan = shop.scan();
    let mut orders = 0;
    while let Some(entry) = scan.next().await {
        orders += i64::from(entry.unwrap().0.starts_with(b"order/"));
    }
    assert_eq!([sales.iter().sum(), orders, stock(shop).await], [STOCK + extra, STOCK + extra, 0]);
}

async fn stock(shop: &Table) -> i64 {
    shop.read("stock").await.unwrap().unwrap().counter().unwrap()
}

/// Reads and changes the stock outside of transactions, until it is gone. Returns what it has added.
async fn audit(shop: &Table) -> i64 {
    let mut last = STOCK;
    while last > 0 {
        let changed = shop.increment("stock", 0).await.unwrap();
        let read = stock(shop).await;
        assert!(0 <= read && read <= changed && changed <= last, "{last}, {changed}, {read}");
        last = read;
    }
    0
}

#[tokio::test]
async fn sales_on_one_master_never_oversell_and_never_conflict() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().with_deadline(WAIT_TIMEOUT);
    let shop = client.create_table("shop").await?;
    assert_sells_exactly(&client, &shop, audit(&shop)).await;
    assert_eq!(client.counters().conflicts, 0);
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn sales_across_masters_never_oversell() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().with_deadline(WAIT_TIMEOUT);
    let shop = client.create_spread_table("shop").await?;
    assert_sells_exactly(&client, &shop, audit(&shop)).await;
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn each_sale_counts_once_through_a_crash() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().with_deadline(WAIT_TIMEOUT);
    for is_spread in [false, true] {
        let shop = match is_spread {
            true => client.create_spread_table("spread").await?,
            false => client.create_table("whole").await?,
        };
        // The reserve keeps the sales going until the crash is over.
        let reserve = 1 << 40;
        shop.increment("stock", reserve).await?;
        let crash = async {
            while stock(&shop).await > reserve + STOCK - 20 {}
            cluster.crash_server().await.unwrap();
            let withdrawn = client.transact(async |tx| {
                let surplus = tx.increment(&shop, "stock", 0).await? - 50;
                tx.add(&shop, "stock", -surplus);
                Ok::<_, Error>(surplus)
            });
            reserve - withdrawn.await.unwrap()
        };
        assert_sells_exactly(&client, &shop, crash).await;
        client.drop_table(shop.name()).await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "long"]
async fn a_plain_write_ends_sales_that_would_go_on_for_ever() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().with_deadline(WAIT_TIMEOUT);
    for shop in [client.create_table("whole").await?, client.create_spread_table("spread").await?] {
        shop.increment("stock", i64::MAX).await?;
        let sellers = join_all((0..SELLERS).map(|seller| sell_out(&client, &shop, seller)));
        let (_, written) = tokio::join!(sellers, async {
            while stock(&shop).await > i64::MAX - 50 {}
            shop.write("stock", "0").await
        });
        let left = shop.read("stock").await?.unwrap();
        assert_eq!((left.value, left.version), ("0".into(), written?));
    }
    Ok(())
}

/// A table, and transactions that also write other keys of it. In a spread table, they span masters.
struct Shop {
    client: BlockingClient,
    table: BlockingTable,
}

impl Shop {
    /// Runs `test` on a table with one master, and on a spread table.
    fn test_both(test: impl Fn(&Self, &BlockingTable) -> Result<(), Error>) -> Result<(), Error> {
        let cluster = Cluster::start_blocking()?;
        let client = cluster.blocking_client().with_deadline(WAIT_TIMEOUT);
        for table in [client.create_table("whole")?, client.create_spread_table("spread")?] {
            test(&Self { client: client.clone(), table: table.clone() }, &table)?;
        }
        Ok(())
    }

    /// Commits `changes`. Asserts that the other keys change if that succeeds, and only then.
    #[track_caller]
    fn commit(&self, changes: impl FnOnce(&mut BlockingTransaction)) -> Result<(), Error> {
        let others = Vec::from_iter((0..16).map(|key| [key]));
        let before = self.table.multi_read(&others)?;
        let mut tx = self.client.transaction();
        others.iter().for_each(|key| tx.write(&self.table, key, "v"));
        changes(&mut tx);
        let committed = tx.commit();
        for (before, after) in before.into_iter().zip(self.table.multi_read(&others)?) {
            assert_eq!(before != after, committed.is_ok(), "{committed:?}");
        }
        committed
    }

    fn counter(&self, key: &str) -> Option<i64> {
        self.table.read(key).unwrap().map(|object| object.counter().unwrap())
    }
}

#[track_caller]
fn assert_out_of_bounds<T>(result: Result<T, Error>, of: &BlockingTable, counter: &str) {
    let error = result.err().expect("the sum is out of bounds");
    assert!(error.to_string().contains(counter), "{error}");
    let Error::OutOfBounds { table, key, .. } = error else { panic!("{error}") };
    assert_eq!((table, &key[..]), (of.id(), counter.as_bytes()));
}

#[test]
fn a_sum_out_of_bounds_changes_nothing_and_names_its_key() -> Result<(), Error> {
    Shop::test_both(|shop, table| {
        table.increment("seats", 2)?;
        let book = |seats: i64, meals: i64| {
            shop.commit(|tx| {
                tx.add_within(table, "seats", -seats, 0..);
                tx.add_within(table, "meals", meals, ..3);
            })
        };
        assert_out_of_bounds(book(3, 1), table, "seats");
        assert_out_of_bounds(book(1, 3), table, "meals");
        assert_eq!([shop.counter("seats"), shop.counter("meals")], [Some(2), None]);
        book(2, 2)?;
        assert_eq!([shop.counter("seats"), shop.counter("meals")], [Some(0), Some(2)]);

        // Each of several adds to one key has its own bounds.
        let overdrawn = shop.commit(|tx| {
            tx.add_within(table, "seats", -1, 0..);
            tx.add(table, "seats", 5);
        });
        assert_out_of_bounds(overdrawn, table, "seats");
        shop.commit(|tx| {
            tx.add(table, "seats", 5);
            tx.add_within(table, "seats", -1, 4..=4);
        })?;
        assert_eq!(shop.counter("seats"), Some(4));
        Ok(())
    })
}

#[test]
fn a_transaction_that_reads_a_counter_sees_its_adds_and_conflicts() -> Result<(), Error> {
    Shop::test_both(|shop, table| {
        table.increment("n", 10)?;
        let read = |tx: &mut BlockingTransaction| tx.read(table, "n").unwrap().unwrap().counter();
        shop.commit(|tx| {
            tx.add(table, "n", 1);
            assert_eq!(read(tx), Some(11));
            tx.add(table, "n", 2);
            assert_eq!((read(tx), shop.counter("n")), (Some(13), Some(10)));
        })?;
        shop.commit(|tx| {
            tx.add(table, "n", 1);
            table.increment("n", 100).unwrap();
        })?;
        assert_eq!(shop.counter("n"), Some(114));
        let overtaken = shop.commit(|tx| {
            tx.add(table, "n", 1);
            read(tx);
            table.increment("n", 100).unwrap();
        });
        assert_eq!((overtaken, shop.counter("n")), (Err(Error::Conflict), Some(214)));
        Ok(())
    })
}

#[test]
fn adds_writes_and_removals_of_one_key_take_effect_in_their_order() -> Result<(), Error> {
    Shop::test_both(|shop, table| {
        let keys = ["add, write", "write, add", "add, remove", "remove, add"];
        assert!(table.multi_increment(&keys.map(|key| (key, 100))).iter().all(Result::is_ok));
        shop.commit(|tx| {
            tx.add(table, "add, write", 1);
            tx.write(table, "add, write", "7");
            tx.write(table, "write, add", "7");
            tx.add(table, "write, add", 1);
            tx.add(table, "add, remove", 1);
            tx.remove(table, "add, remove");
            tx.remove(table, "remove, add");
            tx.add(table, "remove, add", 1);
        })?;
        assert_eq!(keys.map(|key| shop.counter(key)), [Some(7), Some(8), None, Some(1)]);

        let overwritten = shop.commit(|tx| {
            tx.add_within(table, "add, write", -8, 0..);
            tx.write(table, "add, write", "50");
        });
        assert_out_of_bounds(overwritten, table, "add, write");
        let removed = shop.commit(|tx| {
            tx.remove(table, "write, add");
            tx.add_within(table, "write, add", -1, 0..);
        });
        assert_out_of_bounds(removed, table, "write, add");
        Ok(())
    })
}

#[test]
fn an_add_refuses_a_text_and_an_overflow_and_keeps_the_time_to_live() -> Result<(), Error> {
    Shop::test_both(|shop, table| {
        table.write("text", "many")?;
        table.increment("highest", i64::MAX)?;
        table.write_for("brief", "5", HOUR)?;
        let add_beside_others = |key| {
            let refused = shop.commit(|tx| {
                ["a", key, "z"].iter().for_each(|key| tx.add(table, key, 1));
            });
            refused.unwrap_err()
        };
        let text = add_beside_others("text");
        assert!(text.to_string().starts_with(r#"not a counter: the value of "text""#), "{text}");
        assert!(matches!(text, Error::NotACounterAt { table: id, .. } if id == table.id()));
        let highest = add_beside_others("highest");
        assert!(matches!(highest, Error::OverflowAt { key, .. } if key == "highest"));
        shop.commit(|tx| tx.add(table, "brief", 1))?;
        assert_eq!(table.increment_within("brief", 1, 0..)?, 7);
        let ttl = table.read("brief")?.unwrap().ttl;
        assert!(ttl.is_some_and(|ttl| HOUR / 2 < ttl && ttl <= HOUR), "{ttl:?}");
        Ok(())
    })
}

#[test]
fn an_increment_stays_within_its_bounds() -> Result<(), Error> {
    Shop::test_both(|shop, table| {
        assert_out_of_bounds(table.increment_within("seats", -1, 0..), table, "seats");
        assert_eq!(shop.counter("seats"), None);
        assert_eq!(table.increment_within("seats", 3, 0..=3)?, 3);
        assert_out_of_bounds(table.increment_within("seats", 1, 0..4), table, "seats");
        assert_out_of_bounds(table.increment_within("seats", 0, ..i64::MIN), table, "seats");
        assert_eq!(table.increment_within("seats", -3, 0..)?, 0);
        table.write("text", "many")?;
        assert_eq!(table.increment_within("text", 1, 0..), Err(Error::NotACounter));
        Ok(())
    })
}

#[test]
fn an_add_under_a_lock_needs_both_the_lock_and_its_bounds() -> Result<(), Error> {
    Shop::test_both(|shop, table| {
        table.increment("seats", 2)?;
        let guard = table.lock("lock", HOUR)?;
        let book = |seats: i64| {
            shop.commit(|tx| {
                tx.require_lock(&guard);
                tx.add_within(table, "seats", -seats, 0..);
            })
        };
        book(1)?;
        assert_out_of_bounds(book(2), table, "seats");
        assert!(guard.is_held());
        table.remove("lock")?;
        assert_eq!((book(1), shop.counter("seats")), (Err(Error::LockLost), Some(1)));
        Ok(())
    })
}

#[tokio::test]
async fn of_many_sales_under_one_lock_only_those_beyond_the_stock_fail() -> Result<(), Error> {
    let cluster = Cluster::start().await?;
    let client = cluster.client().with_deadline(WAIT_TIMEOUT);
    let shop = client.create_spread_table("shop").await?;
    shop.increment("stock", 10).await?;
    let guard = shop.lock("lock", HOUR).await?;
    let sales = join_all((0..SELLERS).map(async |seller| {
        let sale = client.transact(async |tx| {
            tx.require_lock(&guard);
            tx.add_within(&shop, "stock", -1, 0..);
            tx.write(&shop, seller.to_string(), "");
            Ok(())
        });
        sale.await
    }));
    let sales = sales.await;
    for (seller, sale) in sales.iter().enumerate() {
        assert!(matches!(sale, Ok(()) | Err(Error::OutOfBounds { .. })), "{sale:?}");
        assert_eq!(shop.read(seller.to_string()).await?.is_some(), sale.is_ok());
    }
    assert_eq!((sales.iter().flatten().count(), stock(&shop).await), (10, 0));
    Ok(())
}

#[test]
fn a_full_quota_admits_an_add_to_a_counter_but_no_new_counter() -> Result<(), Error> {
    let cluster = single_server();
    let client = BlockingClient::connect(&cluster.addresses)?.with_deadline(WAIT_TIMEOUT);
    let table = client.create_table("t")?;
    table.increment("old", 1)?;
    cluster.json(&["table", "quota", "t", "1"]);
    let mut fillers = 0_u32..;
    await_that("the quota holds", || {
        table.write(fillers.next().unwrap().to_string(), "v") == Err(Error::QuotaExceeded)
    });
    let add = |key: &str| {
        let mut tx = client.transaction();
        tx.add(&table, key, 1);
        tx.commit()
    };
    assert_eq!([add("old"), add("new")], [Ok(()), Err(Error::QuotaExceeded)]);
    assert_eq!((table.increment_within("old", 1, 0..)?, table.read("new")?), (3, None));
    Ok(())
}
