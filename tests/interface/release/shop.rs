//! The program of `docs/tutorial.md`.

use std::time::{Duration, Instant};

use ramkeep_client::{Client, Error};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::from_env().await?;
    let shop = client.open_table("shop").await?;
    let first = shop.increment("sold", 0).await?;
    let mut sales = 0;
    let mut slowest = Duration::ZERO;
    let mut is_open = true;
    while is_open {
        let began = Instant::now();
        let sale = client.transact(async |tx| {
            tx.increment(&shop, "stock", -1).await?;
            tx.increment(&shop, "sold", 1).await
        });
        sales += 1;
        assert_eq!(sale.await?, first + sales, "each sale counts exactly once");
        is_open = shop.read("closed").await?.is_none();
        slowest = slowest.max(began.elapsed());
    }
    let total = shop.increment("stock", 0).await? + shop.increment("sold", 0).await?;
    println!("{sales} sales; the slowest took {slowest:?}; stock and sold add up to {total}");
    Ok(())
}

pub(crate) fn run() -> Result<(), Error> {
    main()
}
