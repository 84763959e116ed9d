//! A lock, and a resource that checks its fencing token.
//!
//! A holder may stall until its lock has expired, and then go on as if it still held it. No lock can
//! prevent that. So the guarded resource remembers the highest token that it has seen, and refuses
//! lower ones. The versions of a key only grow, also across expiry, removal and failover. So each
//! holder has a higher token than all before it.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example lock`.
#![forbid(unsafe_code)]

use std::time::Duration;

use ramkeep_client::{Client, Error};

const MINUTE: Duration = Duration::from_secs(60);

/// What the lock guards. It stands for a file server or a database that checks tokens.
#[derive(Default)]
struct Resource {
    highest: u64,
}

impl Resource {
    fn accepts(&mut self, token: u64) -> bool {
        self.highest = self.highest.max(token);
        token == self.highest
    }
}

async fn show(client: Client) -> Result<(), Error> {
    let locks = client.create_table("locks").await?;
    let mut gate = Resource::default();
    let ann = locks.lock("gate", MINUTE).await?;
    assert!(gate.accepts(ann.token()));
    println!("Ann has token {}", ann.token());

    // The key goes, as it would if Ann's process stalled for a minute.
    locks.remove("gate").await?;
    let bob = locks.lock("gate", MINUTE).await?;
    assert!(gate.accepts(bob.token()));
    println!("Bob has token {}", bob.token());

    assert!(!gate.accepts(ann.token()));
    ann.lost().await;
    assert!(!ann.release().await?);
    println!("Ann can no longer use the gate or release the lock");
    assert!(bob.release().await?);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    show(Client::from_env().await?).await
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use ramkeep_testkit::Cluster;

    use super::*;

    #[tokio::test]
    async fn a_stale_holder_is_refused() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        show(cluster.client()).await
    }

    #[tokio::test]
    async fn contenders_never_hold_the_lock_together_while_servers_crash() -> Result<(), Error> {
        let cluster = Cluster::start().await?;
        let client = cluster.client().with_deadline(MINUTE);
        let locks = client.create_table("locks").await?;
        let is_held = Cell::new(false);
        let tokens = RefCell::new(Vec::new());
        let contend = async || {
            for turn in 0..5 {
                let lock = locks.lock("gate", 10 * MINUTE).await?;
                assert!(!is_held.replace(true));
                tokens.borrow_mut().push(lock.token());
                // This is the only table, so each crash hits the lock's server.
                if turn == 2 {
                    cluster.crash_server().await?;
                }
                assert!(locks.read("gate").await?.is_some() && lock.is_held());
                is_held.set(false);
                assert!(lock.release().await?);
            }
            Ok::<(), Error>(())
        };
        tokio::try_join!(contend(), contend(), contend())?;
        let tokens = tokens.into_inner();
        assert!(
            tokens.len() == 15 && tokens.is_sorted_by(|token, next| token < next),
            "{tokens:?}"
        );
        Ok(())
    }
}
