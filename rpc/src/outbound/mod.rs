//! A core's outbound connections, without IO. The core emits [`OutboundAction`]s and is told the
//! results. Sockets ([`crate::OutboundDriver`]) or the simulator's network carry out the outputs.
//!
//! # Invariants
//! 1. Each key has at most one connection. A [`OutboundId`] is never reused. Events of a replaced or closed
//!    connection are stale, and are ignored.
//! 2. Envelopes on one connection leave in order. When a connection ends, queued envelopes and those in flight
//!    are lost, and the sender is told of the end.
//! 3. At most [`OutboundRules::max_waiting`] envelopes wait for a connection; the oldest are dropped.
//! 4. After a connection ended, the next to that key is made [`OutboundRules::rest`] later at the earliest.

mod calls;
mod reach;
mod table;
#[cfg(test)]
mod tests;
mod types;

pub use calls::{CallLost, CallRules, Calls, EndedCalls};
pub use reach::{Attempt, Reach};
pub use table::{OutboundRules, OutboundTable};
pub use types::{OutboundAction, OutboundEnd, OutboundId};
