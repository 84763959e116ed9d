//! The connection layer of a simulated process. It hides handshakes, trying addresses in turn,
//! misdirected envelopes and refusals from the node.
//!
//! # Invariants
//! 1. `ramkeep_rpc` decides whether a connection opens, what it may carry and why it ends, as it
//!    does over sockets. This layer only passes bytes and time.
//! 2. A connection reports `Up` before any data, and `Down` once and last. It reports nothing after the
//!    process has closed it.
//! 3. An accepted connection reports `Accepted` once its peer is known. It reports `Gone` once and
//!    last, unless the process closed it.

mod accepting;
mod carrier;
mod making;
mod states;
mod table;
#[cfg(test)]
mod tests;
#[cfg(test)]
pub(crate) mod toys;

pub use carrier::{Carried, OutboundCarrier};
pub use states::Happening;
pub use table::Connections;
