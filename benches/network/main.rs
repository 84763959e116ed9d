//! Counts the round trips of commands on an emulated network. Needs root, iproute2 and /dev/net/tun.
//!
//! Each machine is a network namespace with a link to a router, in which a thread delays the packets.
#![forbid(unsafe_code)]

mod tcp;
mod trips;

use std::process::ExitCode;

use ramkeep_benches::end;

// A network namespace belongs to a thread, so all tasks run on this one.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    end("network", trips::print().await)
}
