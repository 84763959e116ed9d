//! A lock that expires, whose version is its fencing token.
//!
//! A holder may stall until its lock has expired, and then go on as if it still held it. No lock can
//! prevent that. So the guarded resource remembers the highest token that it has seen, and refuses
//! lower ones. The versions of a key only grow, also across expiry, removal and failover. So each
//! holder has a higher token than all before it.
//!
//! `ramkeep up`, and beside it `cargo run -p ramkeep-client --example lock`.
#![forbid(unsafe_code)]

use std::time::Duration;

use ramkeep_client::{Client, Error, NewObject, NewValue, Reject, Table, Version};

const MINUTE: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(10);

struct Lock<'a> {
    locks: &'a Table,
    name: &'a str,
    /// The version that acquiring made. It stays the same while the lock is held.
    token: Version,
    /// The latest version. Each renewal makes a new one, and the next condition must name that.
    version: Version,
}

impl<'a> Lock<'a> {
    /// Waits until the lock is free, and takes it for `ttl`. After an error the lock may be taken
    /// without a holder; it then expires.
    async fn acquire(locks: &'a Table, name: &'a str, ttl: Duration) -> Result<Self, Error> {
        let value = NewValue::Bytes(b"");
        let ttl = Some(ttl);
        let lock = NewObject { value, ttl };
        loop {
            if let Some(token) = unless_rejected(locks.put(name, lock, Reject::exists()).await)? {
                return Ok(Self { locks, name, token, version: token });
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Keeps the lock for `ttl` from now. Returns false if it is lost. After an error, treat it as
    /// lost too: the renewal may have made a version that this holder does not know.
    async fn renew(&mut self, ttl: Duration) -> Result<bool, Error> {
        let is_mine = Reject::unless_version(self.version);
        let renewed = self.locks.expire_with(self.name, ttl, is_mine).await;
        let renewed = unless_rejected(renewed)?.flatten();
        self.version = renewed.unwrap_or(self.version);
        Ok(renewed.is_some())
    }

    /// Frees the lock. Returns false if it was lost, and then leaves the next holder alone.
    async fn release(self) -> Result<bool, Error> {
        let is_mine = Reject::unless_version(self.version);
        Ok(unless_rejected(self.locks.remove_with(self.name, is_mine).await)?.is_some())
    }
}

fn unless_rejected<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Rejected { .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// What the lock guards. It stands for a file server or a database that checks tokens.
#[derive(Default)]
struct Resource {
    highest: Version,
}

impl Resource {
    fn accepts(&mut self, token: Version) -> bool {
        self.highest = self.highest.max(token);
        token == self.highest
    }
}

async fn show(client: Client) -> Result<(), Error> {
    let locks = client.create_table("locks").await?;
    let mut gate = Resource::default();
    let mut ann = Lock::acquire(&locks, "gate", MINUTE).await?;
    assert!(gate.accepts(ann.token));
    assert!(ann.renew(Duration::from_millis(100)).await?);
    println!("Ann has token {}, and renewed to version {}", ann.token, ann.version);

    // Ann stalls, and her lock expires.
    let bob = Lock::acquire(&locks, "gate", MINUTE).await?;
    assert!(gate.accepts(bob.token));
    println!("Bob has token {}", bob.token);

    // Ann wakes up.
    assert!(!gate.accepts(ann.token));
    assert!(!ann.renew(MINUTE).await?);
    assert!(!ann.release().await?);
    println!("Ann can no longer use the gate, renew the lock or release it");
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
                let mut lock = Lock::acquire(&locks, "gate", 10 * MINUTE).await?;
                assert!(!is_held.replace(true));
                tokens.borrow_mut().push(lock.token);
                // Three crashes replace every server, so one of them hits the lock's.
                if turn == 2 {
                    cluster.crash_server().await?;
                }
                assert!(lock.renew(10 * MINUTE).await? && lock.version > lock.token);
                is_held.set(false);
                assert!(lock.release().await?);
            }
            Ok::<(), Error>(())
        };
        tokio::try_join!(contend(), contend(), contend())?;
        let tokens = tokens.into_inner();
        assert!(tokens.len() == 15 && tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
        Ok(())
    }
}
