//! The client's sockets, clock and tasks: drives sessions.
//!
//! The *driver*, a task of its own, sends the callers' batches and receives their answers while they
//! sleep. It also connects, and watches the time. A call that is alone on its shard saves that
//! detour: it sends, and polls the sockets for its own answers.
//!
//! A *call* is what one caller awaits, as in [`crate::session`].
//!
//! ```text
//!  caller --> admission queue --> shard: session --> links --> servers
//!                                   ^
//!         watchdog --checks--> driver task
//! ```
//!
//! Watches have one further shard, and the thread of the lock `keeper` has its own. Read `call` first,
//! then `turn`, `shard` and `driver`.
//!
//! # Invariants
//! 1. Locks are taken in this order: a link's receive lock, its send lock, a shard's state. Nothing
//!    is sent, received, woken or awaited under the state's. The state of a client's shard is locked before
//!    that of its sibling for waits or locks.
//! 2. No call depends on another, because a program may stop polling any future at any time. While
//!    a caller sleeps, the driver has the sockets or is about to take them.
//! 3. Calls hold a thread of a runtime for at most `MAX_HOLD` before its timers and IO get a turn.
//! 4. A driver that its runtime does not run while callers wait is replaced by the watchdog.
//! 5. A forked child neither locks nor drops a shard that it has inherited (rule `forked-child-sends-nothing`).
//! 6. Nothing here uses `crate::api`.

mod admission;
pub(crate) mod call;
mod driver;
mod gathering;
pub(crate) mod keeper;
pub(crate) mod park;
mod required_lock;
pub(crate) mod shard;
pub(crate) mod shards;
mod spans;
mod spin;
mod successors;
pub(crate) mod transaction;
mod turn;
pub(crate) mod watchdog;
