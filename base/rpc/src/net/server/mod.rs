//! The accepting side: listeners and their connections.

mod connection;
mod listen;
mod queue;
mod requests;
mod shared;
mod slots;

pub use listen::{BindError, Serving};
