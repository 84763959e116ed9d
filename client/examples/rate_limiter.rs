//! A rate limiter with fixed windows. A user's first request begins a window, in the same step that
//! counts it. So no counter is ever without a time to live, and nobody stays blocked.
//!
//! Around the end of a window, a user can make up to twice the limit of requests in a short time.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example rate_limiter`.
#![forbid(unsafe_code)]

use std::time::Duration;

use ramkeep_client::{Client, Error, Table};

/// Requests that a user may make in one window.
const LIMIT: i64 = 3;

/// Counts a request, and says whether it is allowed. A refused one does not prolong the window.
async fn allow(requests: &Table, user: &str, window: Duration) -> Result<bool, Error> {
    Ok(requests.increment_for(user, 1, window).await? <= LIMIT)
}

async fn show(client: Client) -> Result<(), Error> {
    let requests = client.create_table("requests").await?;
    for number in 1..=5 {
        let allowed = allow(&requests, "ann", Duration::from_secs(10)).await?;
        println!("request {number} is allowed: {allowed}");
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    show(Client::from_env().await?).await
}

#[cfg(test)]
mod tests {
    use ramkeep_testkit::Cluster;
    use tokio::task::JoinSet;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[tokio::test]
    async fn of_many_requests_at_once_the_limit_is_allowed_in_each_window() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        show(cluster.client()).await?;
        let requests = cluster.client().open_table("requests").await?;
        for _ in 0..2 {
            let mut all = JoinSet::new();
            for requests in vec![requests.clone(); 20] {
                all.spawn(async move { i64::from(allow(&requests, "bob", HOUR).await.unwrap()) });
            }
            assert_eq!(all.join_all().await.iter().sum::<i64>(), LIMIT);
            assert!(!allow(&requests, "bob", 2 * HOUR).await?);
            assert!(requests.read("bob").await?.unwrap().ttl.unwrap() <= HOUR);
            requests.expire("bob", Duration::ZERO).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn windows_that_end_between_requests_leave_no_lasting_counter() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        let requests = cluster.client().create_table("requests").await?;
        let mut users = JoinSet::new();
        for (requests, number) in vec![requests; 100].into_iter().zip(1..) {
            users.spawn(async move {
                let user = number.to_string();
                let window = Duration::from_micros(200 * number);
                let mut allowed = 0;
                // This takes at least three windows.
                while allowed <= 2 * LIMIT {
                    allowed += i64::from(allow(&requests, &user, window).await.unwrap());
                    let counter = requests.read(&user).await.unwrap();
                    assert!(counter.is_none_or(|counter| counter.ttl.is_some()), "{user}");
                }
            });
        }
        let ended = tokio::time::timeout(Duration::from_secs(60), users.join_all()).await;
        assert!(ended.is_ok(), "a user stays blocked");
        Ok(())
    }
}
