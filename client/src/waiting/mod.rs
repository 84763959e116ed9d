//! Watches and locks (`docs/design/waiting.md`). Their logic is async, but has no runtime, clock or
//! sockets: a [`WaitingHost`] gives them. So the simulator runs it as it ships.

mod lock;
mod watch;

use std::time::Duration;

use ramkeep_wire::{Micros, TableId};

pub use self::lock::{Contender, Tenure};
pub use self::watch::KeyFollower;
use crate::{AnyOperation, Error, Outcome};

/// One table of a cluster, and a clock.
#[expect(
    async_fn_in_trait,
    reason = "only the shell's futures are `Send`, and their types are known"
)]
pub trait WaitingHost {
    /// The table.
    fn table(&self) -> TableId;

    /// The monotonic clock.
    fn now(&self) -> Micros;

    /// The time for an ordinary operation.
    fn patience(&self) -> Duration;

    /// Runs an operation, which ends by `deadline`.
    ///
    /// # Errors
    /// Its own.
    async fn run(&self, operation: AnyOperation<'_>, deadline: Micros) -> Result<Outcome, Error>;

    /// Changes a key's value in a transaction, so that no writer starves. No bytes stand for no object.
    ///
    /// # Errors
    /// Those of the transaction.
    async fn edit(&self, key: &[u8], change: impl Fn(&[u8]) -> Vec<u8>) -> Result<(), Error>;
}
