//! Benchmarks of Ramkeep, alone and beside other systems. This library holds what they share:
//! processes, clusters of them, rounds of measurements, and reports.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]

pub mod certificates;
pub mod cluster;
pub mod directory;
pub mod footprint;
pub mod process;
pub mod redis;
pub mod region;
mod report;
pub mod resp;
pub mod rounds;
pub mod throttle;

pub use report::{
    cell, figure, median, median_run, print_head, print_table, quantile, range, short,
};

/// An error that ends a benchmark.
pub type BenchError = Box<dyn std::error::Error + Send + Sync>;

/// The result of anything that can end a comparison.
pub type BenchResult<T> = Result<T, BenchError>;
