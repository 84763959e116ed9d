//! The tests: which there are, and how they are chosen by name.

use std::fmt;

use crate::engine::Shape;
use crate::protocol::MeasuredOp::{self, DurableSet, Get, Mixed, MultiGet, Set};
use crate::workload::VALUE_BYTES;

const CONNECTIONS: [usize; 5] = [1, 10, 50, 200, 1_000];
const DEPTHS: [u32; 2] = [1, 16];
const LARGE_KIB: [usize; 4] = [1, 16, 128, 1_024];
/// A batch of a stream has at most this many requests, and this many bytes or one value.
const STREAM_BATCH: (usize, usize) = (32, 256 << 10);
/// Keys of a multi-read.
const MULTI: u32 = 100;

/// One row group of the report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Test {
    /// Words with `_` between them.
    pub(crate) name: String,
    /// What the client does.
    pub(crate) shape: Shape,
}

impl Test {
    fn new(words: impl fmt::Display, shape: Shape) -> Self {
        let op = match shape.op {
            Get => "read",
            MultiGet => "multiread",
            Set => "write",
            Mixed => "mixed",
            DurableSet => "durable",
        };
        let name = format!("{op}_{words}");
        Self { name, shape }
    }

    /// Each connection sends `depth` requests at once, and the next when all are answered.
    fn batches(op: MeasuredOp, connections: usize, depth: u32) -> Self {
        let shape =
            Shape { op, connections, batch: depth, window: depth, value_bytes: VALUE_BYTES };
        Self::new(format_args!("c{connections}_d{depth}"), shape)
    }

    fn large(op: MeasuredOp, kib: usize) -> Self {
        Self::new(format_args!("large_{kib}KiB"), stream(op, kib << 10))
    }

    /// Whether the name has every word of `pattern`.
    pub(crate) fn matches(&self, pattern: &str) -> bool {
        ramkeep_benches::has_words(&self.name, pattern)
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// One connection with two batches in flight: the server always has the next request.
pub(crate) fn stream(op: MeasuredOp, value_bytes: usize) -> Shape {
    let batch = (STREAM_BATCH.1 / value_bytes).clamp(1, STREAM_BATCH.0) as u32;
    Shape { op, connections: 1, batch, window: 2 * batch, value_bytes }
}

/// Every test.
pub(crate) fn all() -> Vec<Test> {
    let mut tests = Vec::new();
    for op in [Get, Set, Mixed] {
        for connections in CONNECTIONS {
            tests.extend(DEPTHS.map(|depth| Test::batches(op, connections, depth)));
        }
    }
    tests.extend([Get, Set].map(|op| Test::new("filled_d64", stream(op, VALUE_BYTES))));
    let multi = Shape { batch: MULTI, window: 2 * MULTI, ..stream(MultiGet, VALUE_BYTES) };
    tests.extend([Test::batches(Get, 1, 64), Test::new(MULTI, multi)]);
    for kib in LARGE_KIB {
        tests.extend([Get, Set].map(|op| Test::large(op, kib)));
    }
    for (connections, depth) in [(1, 1), (1, 64), (50, 1), (50, 16)] {
        tests.push(Test::batches(DurableSet, connections, depth));
    }
    tests.push(Test::large(DurableSet, 128));
    tests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_chooses_by_whole_words_and_a_name_chooses_one_test() {
        let chosen = |pattern: &str| all().iter().filter(|test| test.matches(pattern)).count();
        assert_eq!(chosen("read_d16"), CONNECTIONS.len());
        assert_eq!(chosen("mixed_c10"), DEPTHS.len());
        assert!(all().iter().all(|test| chosen(&test.name) == 1));
    }
}
