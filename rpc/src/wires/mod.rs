//! Wires: a core's outgoing connections, without IO. The core emits [`WireOutput`]s and is told the
//! results. Sockets ([`crate::Wiring`]) or the simulator's network carry out the outputs.
//!
//! # Invariants
//! 1. Each key has at most one wire. A [`WireId`] is never reused. Events of a replaced or closed
//!    wire are stale, and are ignored.
//! 2. Envelopes on one wire leave in order. When a wire ends, queued envelopes and those in flight
//!    are lost, and the sender is told of the end.
//! 3. At most [`WireRules::max_waiting`] envelopes wait for a connection; the oldest are dropped.
//! 4. After a wire ended, the next to that key is made [`WireRules::rest`] later at the earliest.

mod calls;
mod reach;
mod table;
#[cfg(test)]
mod tests;
mod types;

pub use calls::{CallLost, CallRules, Calls, EndedCalls};
pub use reach::{Attempt, Reach};
pub use table::{WireRules, Wires};
pub use types::{WireEnd, WireId, WireOutput};
