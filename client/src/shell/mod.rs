//! The client's sockets, clock and tasks: drives sessions.
//!
//! While a lane is alone on its thread, its callers drive the core. One of them *leads*: it sends
//! what is queued, and polls the sockets for all until its own answers are there. The others sleep.
//!
//! When polling has gone on for too long, or several lanes share the thread, all callers sleep. The
//! *driver*, a task of its own, then sends their batches and sleeps on the sockets. The driver
//! always connects, receives from the coordinators and watches the time.
//!
//! # Invariants
//! 1. Locks are taken in this order: a link's receive lock, its send lock, a lane's state. Nothing
//!    is sent, received, woken or awaited under the state's.
//! 2. While a call waits, some call leads, or the driver sleeps on the sockets or is about to.
//! 3. The driver replaces a leader that nobody has polled for a whole round.
//! 4. A driver that its runtime does not run while callers wait is replaced by the watchdog.

mod call;
mod driver;
mod lane;
mod lanes;
mod lead;
mod park;
mod spin;
mod watchdog;

pub(crate) use call::{ask, many, one, unexpected, wait_for_map};
pub(crate) use lane::Lane;
pub(crate) use lanes::ClientState;
pub(crate) use park::block_on;
pub(crate) use watchdog::drive;
