//! Turns the flags of `up` into a plan that `ramkeep-cluster` starts.

pub(crate) mod args;
pub mod plan;
pub mod ports;
pub(crate) mod settings;
