//! Sessions that end after half an hour without a visit. A visit renews a session in the same step
//! that reads it. A change by a background job does not renew it.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example sessions`.
#![forbid(unsafe_code)]

use std::time::Duration;

use ramkeep_client::{Client, Error, NewValue, Reject, Table};

const IDLE: Duration = Duration::from_secs(30 * 60);

/// Begins a session. A real program draws `id` from a secure random source.
async fn log_in(sessions: &Table, id: &str, data: &str) -> Result<(), Error> {
    sessions.write_for(id, data, IDLE).await.map(drop)
}

/// The data of a session, unless it has ended. The renewal costs as much as a write.
async fn visit(sessions: &Table, id: &str) -> Result<Option<String>, Error> {
    let session = sessions.touch(id, IDLE).await?;
    Ok(session.map(|session| String::from_utf8_lossy(&session.value).into_owned()))
}

/// Replaces the data of a session. Returns false if the session has ended.
async fn change(sessions: &Table, id: &str, data: &str) -> Result<bool, Error> {
    // Without the condition, a session that has just ended would come back and never end.
    let data = NewValue::Bytes(data.as_bytes());
    match sessions.put_keeping_ttl(id, data, Reject::absent()).await {
        Ok(_) => Ok(true),
        Err(Error::Rejected { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn show(client: Client) -> Result<(), Error> {
    let sessions = client.create_table("sessions").await?;
    log_in(&sessions, "7f3a", "Ann, economy").await?;
    change(&sessions, "7f3a", "Ann, business").await?;
    println!("a visit finds {:?}", visit(&sessions, "7f3a").await?);
    sessions.remove("7f3a").await?;
    println!("after logging out: {:?}", visit(&sessions, "7f3a").await?);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    show(Client::from_env().await?).await
}

#[cfg(test)]
mod tests {
    use ramkeep_testkit::Cluster;

    use super::*;

    #[tokio::test]
    async fn only_a_visit_renews_a_session_and_nothing_revives_it() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        show(cluster.client()).await?;
        let sessions = cluster.client().open_table("sessions").await?;
        let left = async || sessions.read("s").await.unwrap().unwrap().ttl.unwrap();

        log_in(&sessions, "s", "old").await?;
        assert!(left().await > IDLE / 2);
        sessions.expire("s", IDLE / 2).await?;
        assert!(change(&sessions, "s", "new").await?);
        assert!(left().await <= IDLE / 2);
        assert_eq!(visit(&sessions, "s").await?.unwrap(), "new");
        assert!(left().await > IDLE / 2);

        sessions.expire("s", Duration::ZERO).await?;
        assert!(!change(&sessions, "s", "late").await?);
        assert_eq!(visit(&sessions, "s").await?, None);
        Ok(())
    }
}
