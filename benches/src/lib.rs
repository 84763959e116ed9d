//! Benchmarks of Ramkeep, alone and beside other systems. This library holds what they share: processes, clusters of
//! them, systems that are measured in turns, goals, and a store in the same process.
#![forbid(unsafe_code)]

pub mod cluster;
pub mod process;
mod report;
pub mod store;
mod system;

use std::process::ExitCode;

pub use report::{Goal, by_key, median, short};
pub use system::{System, Turns};

/// Why a comparison ended early, as a person reads it.
pub type BenchError = Box<dyn std::error::Error + Send + Sync>;

/// The result of anything that can end a comparison.
pub type BenchResult<T> = Result<T, BenchError>;

/// How a program ends; says on standard error why it failed.
#[must_use]
pub fn end(program: &str, outcome: BenchResult<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("{program}: {failure}");
            ExitCode::FAILURE
        }
    }
}
