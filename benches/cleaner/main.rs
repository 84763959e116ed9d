//! The cleaner of one master's log, in one thread, with no network and no backups: how full memory
//! gets, and what overwriting costs the fuller it is. Figures are of the thread's own time, which
//! other processes on the machine do not lengthen.
//!
//! `cargo bench -p ramkeep-benches --bench cleaner -- [segments] [filling|overwriting]`
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used)]

mod filled;
mod filling;
mod others;
mod overwriting;
mod world;

use ramkeep_benches::store::size_of_run;

/// Segments of 2 MiB.
const SEGMENTS: u64 = 512;
/// The size under `cargo test`.
const SEGMENTS_IN_TESTS: u64 = 32;

fn main() {
    let segments = size_of_run(SEGMENTS, SEGMENTS_IN_TESTS);
    println!("a log of {segments} segments of 2 MiB, beside its index\n");
    let names = |part: &str| std::env::args().any(|argument| argument == part);
    if !names("overwriting") {
        filling::report(segments);
    }
    if !names("filling") {
        overwriting::report(segments);
    }
}
