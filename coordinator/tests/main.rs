//! The integration tests of the coordinator.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod apply;
mod core;
mod process;

use ramkeep_wire::ListVersion;
use ramkeep_wire::checkup::{Checkup, ClockReading, Vitals};
use ramkeep_wire::order::OrderReply;

/// The answer of a server that reaches all others, and whose clocks are the leader's.
fn healthy_vitals(checkup: &Checkup) -> OrderReply {
    let clock = ClockReading { now: checkup.sent, wall_us: checkup.sent.0, origin_us: 0 };
    OrderReply::Vitals(Vitals { list: ListVersion(u64::MAX), clock, ..Vitals::default() })
}
