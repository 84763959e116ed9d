//! The client's shell: the sockets, clock, tasks and threads around the state machine of [`crate::session`].
//!
//! Many tasks and threads share one client, and their operations should leave in few, large messages. But a
//! program that makes one call at a time should not pay for waking another task. So concurrent callers sleep
//! while a background task does their IO, and a caller that is alone does its own.
//!
//! # The parts
//! A *call* is what one caller awaits: one operation, a batch of operations, or a commit. A *link* is a
//! connection to one server or coordinator.
//!
//! | part | what it is | file |
//! |---|---|---|
//! | shard | one session behind a mutex, with at most one link to each server; not a part of the data | `shard.rs` |
//! | shards | the shards of one client: one by default, more with `Builder::connections` | `shards.rs` |
//! | call | the future that a caller awaits; dropping it cancels the call | `call.rs` |
//! | admission queue | the callers that wait while their shard has too much pending work | `admission.rs` |
//! | turn | one poll of a call's future, in which the call polls the sockets or goes to sleep | `turn.rs` |
//! | driver | one task for each shard, which connects, runs the timers, and does the IO of sleeping callers | `driver.rs` |
//! | watchdog | one thread for each process, which gives a driver its own thread if tokio does not run it | `watchdog.rs` |
//! | keeper | one thread for each client that uses `Table::lock`, which acquires, renews and releases the locks | `keeper/` |
//!
//! ```text
//!  caller --> admission queue --> shard: session <--> links <--> servers
//!                                          ^
//!               watchdog --checks--> driver task
//! ```
//!
//! Watches run on one extra shard, and the keeper has shards of its own. So neither competes with the
//! program's calls for capacity.
//!
//! The other files serve these parts. `spin.rs` decides how long to poll, and `gathering.rs` how long the
//! driver waits for a larger batch. `transaction.rs` does the IO of a transaction, and `required_lock.rs`
//! commits one that requires a lock. `successors.rs` follows a table through a restore. `park.rs` blocks a
//! plain thread on a call, and `spans.rs` traces calls.
//!
//! # The way of one write
//! Say that 16 tasks use one client, and one of them awaits `flights.write("LH400", "on time")`.
//!
//! 1. `Table::write` creates a `SingleCall` on the table's shard. The first poll of that future locks the
//!    shard.
//! 2. The shard has capacity and nobody waits for it, so the call skips the admission queue.
//! 3. The session encodes the write, hashes the key, and queues the write for the key's master, say server 2.
//! 4. The call takes its turn, and sees that other calls are open. So it registers its waker, wakes the
//!    driver, and returns `Pending`. Other tasks queue their operations in the same way.
//! 5. The driver *flushes* the shard: it sends everything that is queued. The operations for server 2 share
//!    one message.
//! 6. The answer of server 2 wakes the driver, which passes it to the session. The session stores the result,
//!    and `Shard::release` wakes the caller after it has unlocked the shard.
//! 7. The caller's next poll takes the result, and returns the new version.
//!
//! If the task makes one call after another and no other call is open, its calls are *lone*. A lone call does
//! steps 5 and 6 itself: it flushes, and polls the socket in a loop. If the answer is slow, the call goes to
//! sleep, and the driver receives the answer.
//!
//! Read `call.rs` first, then `turn.rs`, `shard.rs` and `driver.rs`.
//!
//! # Invariants
//! 1. Mutexes are locked in this order: a link's receive lock, the link's send lock, a shard's state. A
//!    client's own shard is locked before a shard of its watches or of its keeper. No code sends, receives,
//!    wakes a task or awaits while it has a shard's state locked.
//! 2. No call depends on another call's future, because a program may stop polling any future at any time. So
//!    while a caller sleeps, the driver receives from the sockets, or is about to begin.
//! 3. Polling calls occupy a runtime's thread for at most `MAX_HOLD`. Then they yield, so that the runtime
//!    can handle its timers and IO.
//! 4. If callers wait and the runtime does not run the driver, the watchdog starts a new driver on a thread.
//! 5. A forked child neither locks nor drops a shard that it has inherited
//!    (rule `forked-child-sends-nothing`).
//! 6. Nothing here uses `crate::api`.

mod admission;
pub(crate) mod call;
mod driver;
mod gathering;
pub(crate) mod keeper;
pub(crate) mod park;
pub(crate) mod prefix_interest;
mod required_lock;
pub(crate) mod shard;
pub(crate) mod shards;
mod spans;
mod spin;
mod successors;
pub(crate) mod transaction;
mod turn;
pub(crate) mod watchdog;
