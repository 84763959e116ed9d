//! The checkers for client histories, replicas and coordinators.

pub mod durable;
mod gaps;
pub mod group;
pub mod instant;
mod lease;
pub mod ledger;
pub mod linear;
pub mod log_end;
mod model;
pub(crate) mod progress;
pub mod redis;
pub mod restores;
pub mod serial;
pub mod stock;
mod sums;
pub mod tails;
pub mod waits;
pub mod wgl;
pub mod zones;

pub use linear::check_history;
