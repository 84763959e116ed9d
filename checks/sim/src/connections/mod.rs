//! The connection layer of a simulated process. It hides handshakes, trying addresses in turn,
//! misdirected envelopes and refusals from the node.
//!
//! # Invariants
//! 1. `ramkeep_rpc` decides whether a connection opens, what it may carry and why it ends, as it
//!    does over sockets. This layer only passes bytes and time.
//! 2. An outbound connection reports `Up` before any data, and `Down` once and last. It reports
//!    nothing after the process has closed it.
//! 3. An accepted connection reports `Accepted` once its peer is known. It reports `Gone` once and
//!    last, unless the process closed it.

mod accepting;
mod carrier;
mod connecting;
#[cfg(test)]
pub(crate) mod rig;
mod states;
mod table;
#[cfg(test)]
mod tests;

pub use carrier::{CarrierQueue, OutboundCarrier};
pub use states::ConnectionEvent;
pub use table::Connections;
