//! The measurements: which there are, and one of them on one system.

use std::fmt;
use std::time::Duration;

use ramkeep_benches::BenchResult;
use ramkeep_benches::process::cpu_time;

use crate::engine::{Limit, Shape};
use crate::protocol::MeasuredOp;
use crate::systems::AnySystem;
use crate::workload::KeySequence;

/// Requests in flight of the throughput tests.
const DEPTH: u32 = 64;
/// Keys of a multi-read.
const MULTI: u32 = 100;
/// Writes of one measurement at most: what a log without a cleaner has room for.
const MAX_WRITES: u64 = 400_000;
/// The warm-up lasts a measurement's duration divided by this number.
const WARM_UP: u32 = 8;

/// One row group of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Test {
    /// Name in JSON.
    pub(crate) name: &'static str,
    /// Heading of its table.
    pub(crate) title: &'static str,
    /// The operation, batch size and window.
    pub(crate) shape: Shape,
}

impl Test {
    const fn new(
        name: &'static str,
        title: &'static str,
        op: MeasuredOp,
        batch: u32,
        window: u32,
    ) -> Self {
        Self {
            name,
            title,
            shape: Shape { op, batch, window },
        }
    }

    /// Operations of one measurement at most.
    fn most(self) -> u64 {
        match self.shape.op {
            MeasuredOp::Get | MeasuredOp::MultiGet => u64::MAX,
            MeasuredOp::Set | MeasuredOp::DurableSet => MAX_WRITES,
        }
    }

    /// Whether the test measures latency.
    pub(crate) fn is_latency(self) -> bool {
        self.shape.window == 1
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// Reads one at a time.
pub(crate) const READ_ONE: Test =
    Test::new("read_depth_1", "Read, one at a time", MeasuredOp::Get, 1, 1);
/// Reads at depth 64 with the window kept filled: the server always has the next request.
pub(crate) const READ_FULL: Test = Test::new(
    "read_depth_64",
    "Read, depth 64 kept filled (by 32)",
    MeasuredOp::Get,
    DEPTH / 2,
    DEPTH,
);
/// Reads in batches of 64, each sent when the one before is answered.
pub(crate) const READ_BATCH: Test = Test::new(
    "read_batch_64",
    "Read, batches of 64, one at a time",
    MeasuredOp::Get,
    DEPTH,
    DEPTH,
);
/// Multi-reads, two in flight.
pub(crate) const READ_MULTI: Test = Test::new(
    "multi_read_100",
    "Multi-read of 100 keys, two in flight",
    MeasuredOp::MultiGet,
    MULTI,
    2 * MULTI,
);
/// Writes one at a time, no copies.
pub(crate) const WRITE_ONE: Test = Test::new(
    "write_depth_1",
    "Write without copies, one at a time",
    MeasuredOp::Set,
    1,
    1,
);
/// Writes at depth 64 with the window kept filled.
pub(crate) const WRITE_FULL: Test = Test::new(
    "write_depth_64",
    "Write without copies, depth 64 kept filled (by 32)",
    MeasuredOp::Set,
    DEPTH / 2,
    DEPTH,
);
/// Durable writes one at a time.
pub(crate) const DURABLE_ONE: Test = Test::new(
    "durable_write_depth_1",
    "Write with two copies, one at a time",
    MeasuredOp::DurableSet,
    1,
    1,
);
/// Durable writes in batches of 64.
pub(crate) const DURABLE_BATCH: Test = Test::new(
    "durable_write_batch_64",
    "Write with two copies, batches of 64",
    MeasuredOp::DurableSet,
    DEPTH,
    DEPTH,
);

/// The tests without replication.
pub(crate) const SINGLE: [Test; 6] = [
    READ_ONE, READ_FULL, READ_BATCH, READ_MULTI, WRITE_ONE, WRITE_FULL,
];
/// The tests with two copies.
pub(crate) const REPLICATED: [Test; 2] = [DURABLE_ONE, DURABLE_BATCH];

/// One measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Of this test.
    pub(crate) test: Test,
    /// On this system.
    pub(crate) system: &'static str,
    /// Objects read or written.
    pub(crate) operations: u64,
    /// How long it took.
    pub(crate) elapsed: Duration,
    /// Processor time of all server processes meanwhile.
    pub(crate) cpu: Duration,
    /// Percentiles 50, 99 and 99.9 of the round trip, in nanoseconds.
    pub(crate) percentiles: [u64; 3],
}

/// How much is measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    /// Length of one measurement.
    pub(crate) each: Duration,
    /// Objects in each system.
    pub(crate) keys: u32,
}

/// Whether a system has no objects: it answers bytes with bytes.
fn is_echo(system: &AnySystem) -> bool {
    system.name().starts_with("echo")
}

/// Writes every key once.
pub(crate) fn load(system: &AnySystem, write: MeasuredOp, effort: Effort) -> BenchResult<()> {
    if is_echo(system) {
        return Ok(());
    }
    let shape = Shape {
        op: write,
        batch: DEPTH,
        window: DEPTH,
    };
    let all = Limit(Duration::MAX, effort.keys.into());
    system
        .connect()?
        .run(shape, &mut KeySequence::InOrder(0), all)?;
    Ok(())
}

/// Runs one test on one system. Returns `None` if the test does not apply.
pub(crate) fn measure(
    system: &AnySystem,
    test: Test,
    effort: Effort,
    round: u32,
) -> BenchResult<Option<Sample>> {
    if is_echo(system) && !test.is_latency() {
        return Ok(None);
    }
    let mut session = system.connect()?;
    let mut keys = KeySequence::random(effort.keys, u64::from(round) + 1);
    let warm = Limit(effort.each / WARM_UP, test.most() / u64::from(WARM_UP));
    session.run(test.shape, &mut keys, warm)?;
    let pids = system.pids();
    let before = cpu_time(&pids)?;
    let counted = Limit(effort.each, test.most());
    let run = session.run(test.shape, &mut keys, counted)?;
    Ok(Some(Sample {
        test,
        system: system.name(),
        operations: run.operations,
        elapsed: run.elapsed,
        cpu: cpu_time(&pids)?.saturating_sub(before),
        percentiles: [50.0, 99.0, 99.9].map(|p| run.latency.value_at_percentile(p)),
    }))
}
