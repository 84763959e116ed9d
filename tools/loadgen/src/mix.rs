//! The named mixes of operations, with their key distributions.

use std::str::FromStr;

use fastrand::Rng;

use crate::keys::Distribution;

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BenchOp {
    /// Read a key.
    Read,
    /// Write a key that exists.
    Update,
    /// Write a new key.
    Insert,
    /// Some objects from a key on, in order.
    Range,
    /// Some objects from a key's hash on. It stands in for a range if the table cannot be ordered.
    Scan,
    /// Read a key, then write it.
    ReadModifyWrite,
    /// Read and write several keys atomically.
    Transaction,
}

impl BenchOp {
    /// The names under which latencies are reported.
    pub(crate) const LABELS: [&str; 5] =
        ["read", "write", "scan", "read_modify_write", "transaction"];

    /// The index of this operation's name in `LABELS`.
    pub(crate) fn label(self) -> usize {
        match self {
            Self::Read => 0,
            Self::Update | Self::Insert => 1,
            Self::Range | Self::Scan => 2,
            Self::ReadModifyWrite => 3,
            Self::Transaction => 4,
        }
    }
}

/// A named mix of operations.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OperationMix {
    /// Its name on the command line.
    pub(crate) name: &'static str,
    pub(crate) distribution: Distribution,
    /// The operation that only reads.
    pub(crate) read: BenchOp,
    /// The operation that writes.
    pub(crate) write: BenchOp,
    /// The share of the operations that write, from 0 to 1.
    pub(crate) write_share: f64,
}

const fn mix(name: &'static str, distribution: Distribution, write_share: f64) -> OperationMix {
    OperationMix { name, distribution, read: BenchOp::Read, write: BenchOp::Update, write_share }
}

const WORKLOADS: [OperationMix; 10] = {
    use BenchOp::{Insert, Range, ReadModifyWrite};
    use Distribution::{Latest, Uniform, Zipfian};
    [
        mix("a", Zipfian, 0.5),
        mix("b", Zipfian, 0.05),
        mix("c", Zipfian, 0.0),
        OperationMix { write: Insert, ..mix("d", Latest, 0.05) },
        OperationMix { read: Range, write: Insert, ..mix("e", Zipfian, 0.05) },
        OperationMix { write: ReadModifyWrite, ..mix("f", Zipfian, 0.5) },
        mix("read", Uniform, 0.0),
        mix("write", Uniform, 1.0),
        mix("write-hot", Zipfian, 1.0),
        mix("mixed", Uniform, 0.5),
    ]
};

impl OperationMix {
    /// The next operation's kind.
    pub(crate) fn next(&self, random: &mut Rng) -> BenchOp {
        if random.f64() < self.write_share { self.write } else { self.read }
    }
}

impl FromStr for OperationMix {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        WORKLOADS.into_iter().find(|workload| workload.name.eq_ignore_ascii_case(text)).ok_or_else(
            || "workloads are a, b, c, d, e, f, read, write, write-hot and mixed".to_owned(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_kept() {
        let workload: OperationMix = "B".parse().expect("a workload of that name");
        let mut random = Rng::with_seed(3);
        let reads = (0..10_000).filter(|_| workload.next(&mut random) == BenchOp::Read).count();
        assert!((9_300..9_700).contains(&reads));
        assert!("g".parse::<OperationMix>().is_err());
    }
}
