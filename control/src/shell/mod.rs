//! Requests over sockets, for tokio programs: the command line, drills, benchmarks and tests.

mod coordinators;
mod direct;

pub use coordinators::Coordinators;
pub use direct::{Direct, NoAnswer};
