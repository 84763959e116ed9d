//! Many tasks increment one counter. Each increment is applied exactly once, even if servers crash.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example counter`.
#![forbid(unsafe_code)]

use ramkeep_client::{Client, Error};
use tokio::task::JoinSet;

async fn show(client: Client) -> Result<(), Error> {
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

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let coordinator = std::env::args().nth(1);
    let coordinator = coordinator.unwrap_or_else(|| "127.0.0.1:7100".to_owned());
    show(Client::connect([coordinator]).await?).await
}

#[cfg(test)]
mod tests {
    use ramkeep_testkit::Cluster;

    use super::*;

    #[tokio::test]
    async fn each_visit_is_counted_once() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        for total in [100, 200] {
            show(cluster.client()).await?;
            let visits = cluster.client().open_table("visits").await?;
            assert_eq!(visits.read("/start").await?.unwrap().counter(), Some(total));
        }
        Ok(())
    }
}
