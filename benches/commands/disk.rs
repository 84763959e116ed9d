//! What a sync costs on the disk below both systems.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;
use std::time::Instant;

use hdrhistogram::Histogram;
use ramkeep_benches::{BenchResult, median};
use rustix::fs::{FallocateFlags, fallocate, fdatasync};
use serde::Serialize;

/// Bytes of one append.
const BLOCK: usize = 4096;
/// Appends that are measured.
const APPENDS: usize = 300;
/// Syncs above this count as this. Nanoseconds.
const HIGHEST: u64 = 60_000_000_000;

/// Cost of an append of 4 KiB to a file whose blocks are there, with its `fdatasync`.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct SyncCost {
    /// Microseconds, median.
    pub(crate) p50_us: f64,
    /// Microseconds.
    pub(crate) p99_us: f64,
    /// Sequential appends per second.
    pub(crate) per_s: f64,
}

impl SyncCost {
    /// Prints a line. `blocks` says how the file's blocks were allocated.
    pub(crate) fn print(self, blocks: &str) {
        let p50 = self.p50_us;
        let p99 = self.p99_us;
        let per_s = self.per_s;
        println!(
            "4 KiB appended and fdatasync, blocks {blocks}: p50 {p50:.0} us, p99 {p99:.0} us, {per_s:.0}/s"
        );
    }
}

/// The cost for both ways to preallocate a file.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct DiskCost {
    /// The blocks were written before, so a sync writes no file metadata.
    pub(crate) written_before: SyncCost,
    /// The blocks were reserved by `fallocate` only, as etcd does it.
    pub(crate) reserved_only: SyncCost,
}

impl DiskCost {
    /// The medians of several measurements.
    pub(crate) fn median(all: &[Self]) -> Self {
        let of = |figure: &dyn Fn(&Self) -> f64| median(all.iter().map(figure));
        let cost = |way: fn(&Self) -> SyncCost| SyncCost {
            p50_us: of(&|one| way(one).p50_us),
            p99_us: of(&|one| way(one).p99_us),
            per_s: of(&|one| way(one).per_s),
        };
        Self {
            written_before: cost(|one| one.written_before),
            reserved_only: cost(|one| one.reserved_only),
        }
    }
}

/// Measures what syncs cost in this directory.
pub(crate) fn measure(directory: &Path) -> BenchResult<DiskCost> {
    Ok(DiskCost {
        written_before: appends(&directory.join("written"), true)?,
        reserved_only: appends(&directory.join("reserved"), false)?,
    })
}

fn appends(path: &Path, written: bool) -> BenchResult<SyncCost> {
    let mut options = OpenOptions::new();
    let file = options.create_new(true).write(true).open(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, (BLOCK * APPENDS) as u64)?;
    if written {
        (&file).write_all(&vec![0; BLOCK * APPENDS])?;
    }
    file.sync_all()?;
    let mut file = OpenOptions::new().write(true).open(path)?;
    let mut took = Histogram::<u64>::new_with_bounds(1, HIGHEST, 3)?;
    let begin = Instant::now();
    for number in 0..APPENDS {
        let start = Instant::now();
        file.write_all(&[number as u8; BLOCK])?;
        fdatasync(&file)?;
        took.saturating_record(start.elapsed().as_nanos() as u64);
    }
    let elapsed = begin.elapsed();
    std::fs::remove_file(path)?;
    let us = |percentile| took.value_at_percentile(percentile) as f64 / 1e3;
    Ok(SyncCost {
        p50_us: us(50.0),
        p99_us: us(99.0),
        per_s: APPENDS as f64 / elapsed.as_secs_f64(),
    })
}
