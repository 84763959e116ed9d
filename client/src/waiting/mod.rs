//! Watches, locks and groups (`docs/design/waiting.md`). Their logic is async, but has no runtime, clock or
//! sockets: a [`WaitingHost`] gives them. So the simulator runs it as it ships.
//!
//! # Limits
//! - The keys of dead waiters expire within 20 s. Each gap that waiters leave in a queue adds 16
//!   bytes to it.
//! - A write to a lock's key is retried for ten minutes, or until 32,768 later writes of its
//!   connections have begun. A lock that is granted after that, or after its program has ended,
//!   stays until it expires.

mod lock;
mod members;
mod prefix;
mod queue;
mod roster;
#[cfg(test)]
mod tests;
mod tickets;
mod watch;

use std::time::Duration;

use ramkeep_wire::{Micros, TableId};

pub use self::lock::{Contender, Tenure};
pub use self::members::{Member, MemberView};
pub use self::prefix::{Change, follow_prefix};
pub use self::queue::LockQueue;
pub(crate) use self::roster::ROSTER_ENTRY_LEN;
pub use self::roster::{GroupKeys, Listing, RosterChange};
pub use self::watch::KeyFollower;
use crate::{AnyOperation, Error, Object, Operation, Outcome};

/// Number of renewals of a key within its time to live.
const RENEWALS_PER_TTL: u32 = 3;

/// One table of a cluster, and a clock.
#[expect(
    async_fn_in_trait,
    reason = "only the real client's futures are `Send`, and their types are known"
)]
pub trait WaitingHost {
    /// The table.
    fn table(&self) -> TableId;

    /// The monotonic clock.
    fn now(&self) -> Micros;

    /// The timeout of an ordinary operation.
    fn operation_timeout(&self) -> Duration;

    /// Runs an operation, which ends by `deadline`.
    async fn run(&self, operation: AnyOperation<'_>, deadline: Micros) -> Result<Outcome, Error>;
}

/// A [`WaitingHost`] with the timers and transactions that locks need.
#[expect(async_fn_in_trait, reason = "a lock stays on one thread")]
pub trait LockHost: WaitingHost {
    /// How long a write to a lock's key goes on after its deadline. Only its answer tells whether there is
    /// a lock to release.
    const DEADLINE_GRACE: Duration;

    /// Waits until the clock shows this time.
    async fn sleep_until(&self, time: Micros);

    /// Changes a key's value in a transaction, so that no writer starves. An empty value stands for
    /// an absent object.
    ///
    /// # Errors
    /// Those of the transaction.
    async fn edit(
        &self,
        key: &[u8],
        ttl: Duration,
        change: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<(), Error>;
}

/// Runs an ordinary operation.
async fn run(host: &impl WaitingHost, operation: Operation<'_>) -> Result<Outcome, Error> {
    host.run(operation.into(), host.now() + host.operation_timeout()).await
}

async fn read(host: &impl WaitingHost, key: &[u8]) -> Result<Option<Object>, Error> {
    run(host, Operation::Read { table: host.table(), key }).await?.into_object()
}
