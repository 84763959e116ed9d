//! Crash recovery on one core: replay alone, then the whole recovery. Figures use the thread's
//! processor time, so other processes do not affect them.
//!
//! `cargo bench -p ramkeep-benches --bench recovery -- [objects]`
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used)]

mod crashed;
mod pipeline;
mod replay;

use ramkeep_benches::store::size_of_run;

const OBJECTS: u64 = 2_000_000;
/// The size under `cargo test`.
const OBJECTS_IN_TESTS: u64 = 20_000;
const KEY: usize = 20;

fn main() {
    let objects = size_of_run(OBJECTS, OBJECTS_IN_TESTS);
    let value = crashed::VALUE.len();
    println!("{objects} objects of {KEY}-byte keys and {value}-byte values, one thread\n");
    replay::report(objects);
    pipeline::report(objects);
}
