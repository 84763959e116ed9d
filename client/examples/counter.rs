//! Many count at once, and nothing is counted twice or not at all, whatever happens to servers
//! meanwhile.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example counter`.
#![forbid(unsafe_code)]

use ramkeep_client::{Client, Error};
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let coordinator = std::env::args().nth(1);
    let coordinator = coordinator.unwrap_or_else(|| "127.0.0.1:7100".to_owned());
    let client = Client::connect([coordinator]).await?;
    let visits = client.create_table("visits").await?;
    let before = visits.increment("/start", 0).await?;
    let mut visitors = JoinSet::new();
    for _ in 0..100 {
        let visits = visits.clone();
        visitors.spawn(async move { visits.increment("/start", 1).await });
    }
    while let Some(counted) = visitors.join_next().await {
        counted.expect("no visitor panics")?;
    }
    let after = visits.increment("/start", 0).await?;
    println!("{} visits, {after} in all", after - before);
    Ok(())
}
