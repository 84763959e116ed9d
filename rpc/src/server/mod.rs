//! The accepting side: listeners and their connections.

mod connection;
mod listen;
mod places;
mod shared;

pub use listen::{BindError, Serving};
