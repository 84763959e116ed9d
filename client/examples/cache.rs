//! A cache whose entries expire. The servers remove them, whether a client reads them or not.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example cache`.
#![forbid(unsafe_code)]

use std::time::Duration;

use ramkeep_client::{Client, Error, Table};

const MINUTE: Duration = Duration::from_secs(60);

async fn get(cache: &Table, key: &str) -> Result<Option<String>, Error> {
    let entry = cache.read(key).await?;
    Ok(entry.map(|entry| String::from_utf8_lossy(&entry.value).into_owned()))
}

async fn show(client: Client) -> Result<(), Error> {
    let cache = client.create_table("cache").await?;
    cache.write_for("weather/OSL", "rain", MINUTE).await?;
    cache.write_for("weather/LIS", "sun", MINUTE).await?;
    // A time to live can change later. This one ends at once.
    cache.expire("weather/LIS", Duration::ZERO).await?;
    println!("Oslo: {:?}", get(&cache, "weather/OSL").await?);
    println!("Lisbon: {:?}", get(&cache, "weather/LIS").await?);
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
    async fn an_entry_stays_until_its_time_to_live_ends() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        show(cluster.client()).await?;
        let cache = cluster.client().open_table("cache").await?;
        assert_eq!(get(&cache, "weather/OSL").await?.unwrap(), "rain");
        assert!(cache.read("weather/OSL").await?.unwrap().ttl.unwrap() <= MINUTE);
        assert_eq!(get(&cache, "weather/LIS").await?, None);
        Ok(())
    }
}
