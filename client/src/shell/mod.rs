//! The client's sockets, clock and tasks: drives sessions.
//!
//! The *driver*, a task of its own, sends the callers' batches and receives their answers while they
//! sleep. It also connects, and watches the time. A call that is alone on its shard saves that
//! detour: it sends, and polls the sockets for its own answers.
//!
//! A *call* is what one caller awaits, as in [`crate::session`].
//!
//! # Invariants
//! 1. Locks are taken in this order: a link's receive lock, its send lock, a shard's state. Nothing
//!    is sent, received, woken or awaited under the state's. The state of a client's shard is locked before
//!    that of its sibling for waits or locks.
//! 2. No call depends on another, because a program may stop polling any future at any time. While
//!    a caller sleeps, the driver has the sockets or is about to take them.
//! 3. Calls hold a thread of a runtime for at most `MAX_HOLD` before its timers and IO get a turn.
//! 4. A driver that its runtime does not run while callers wait is replaced by the watchdog.
//! 5. A forked child neither locks nor drops a shard that it has inherited (SAFETY 82).

pub mod blocking;
mod builder;
mod call;
mod client;
mod driver;
mod environment;
pub(crate) mod front;
mod gathering;
mod keeper;
mod park;
mod queue;
mod required_lock;
mod restored;
mod shard;
mod shards;
mod spin;
mod table;
mod transaction;
mod transaction_runner;
mod turn;
#[cfg(feature = "serde")]
mod typed;
mod watchdog;

pub use builder::Builder;
pub use client::{Client, TableInfo};
pub use table::{
    Bounds, Election, Group, GroupWatch, IndexBounds, IndexInfo, KeyWatch, Leader, LeaderWatch,
    LockGuard, Membership, Range, Scan, Table,
};
pub use transaction::Transaction;
#[cfg(feature = "serde")]
pub use typed::{TypedEntries, TypedObject, TypedTable, TypedTransaction, TypedWatch};
