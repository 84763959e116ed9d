//! Counts operations by their kind and their status.

use std::sync::atomic::{AtomicU64, Ordering};

use ramkeep_wire::TableId;
use ramkeep_wire::data::{Op, Status};

/// Exclusive upper bounds of the operation and status codes.
const OPS: usize = 32;
const STATUSES: usize = 32;

/// The operation counters of all connections.
#[derive(Debug, Default)]
pub(crate) struct OperationCounts([[AtomicU64; OPS]; STATUSES]);

impl OperationCounts {
    fn add(&self, op: usize, status: Status, count: u32) {
        self.0[status as usize % STATUSES][op % OPS].fetch_add(count.into(), Ordering::Relaxed);
    }

    /// The nonzero counters, as operation code, status code and count.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u8, u8, u64)> {
        let rows = (0..).zip(&self.0);
        let cells = rows
            .flat_map(|(status, row)| (0..).zip(row).map(move |(op, count)| (op, status, count)));
        let counts = cells.map(|(op, status, count)| (op, status, count.load(Ordering::Relaxed)));
        counts.filter(|(.., count)| *count > 0)
    }
}

/// The counters of one batch. A run of equal outcomes updates the shared counters once.
#[derive(Debug, Default)]
pub(crate) struct BatchCounts {
    /// Reads are the most frequent, so they are counted apart and do not end a run.
    found: u32,
    absent: u32,
    run: Option<(Op, Status, u32)>,
    pub(crate) reads: u32,
    pub(crate) mutations: u32,
    /// The table of the last operation.
    pub(crate) table: TableId,
}

impl BatchCounts {
    #[inline]
    pub(crate) fn add(&mut self, op: Op, status: Status, all: &OperationCounts) {
        self.reads += u32::from(matches!(op, Op::Read | Op::Watch));
        self.mutations += u32::from(op.mutates());
        match (op, status, &mut self.run) {
            (Op::Read, Status::Ok, _) => self.found += 1,
            (Op::Read, Status::Absent, _) => self.absent += 1,
            (.., Some(run)) if (run.0, run.1) == (op, status) => run.2 += 1,
            (.., run) => {
                if let Some((op, status, count)) = run.replace((op, status, 1)) {
                    all.add(op as usize, status, count);
                }
            }
        }
    }

    /// Flushes the remaining counts to the shared counters.
    #[inline]
    pub(crate) fn finish(&self, all: &OperationCounts) {
        let reads = [(Op::Read, Status::Ok, self.found), (Op::Read, Status::Absent, self.absent)];
        for (op, status, count) in reads.into_iter().chain(self.run) {
            if count > 0 {
                all.add(op as usize, status, count);
            }
        }
    }
}

#[cfg(test)]
#[test]
fn every_operation_is_counted_once_under_its_kind_and_status() {
    let all = OperationCounts::default();
    let mut tally = BatchCounts::default();
    let ops = || (0..=u8::MAX).filter_map(Op::from_code);
    let statuses = || (0..=u8::MAX).filter_map(Status::from_code);
    let mut expected = Vec::new();
    for (op, status) in statuses().flat_map(|status| ops().map(move |op| (op, status))) {
        (0..op as u8).for_each(|_| tally.add(op, status, &all));
        expected.push((op as u8, status as u8, op as u64));
    }
    tally.finish(&all);
    assert_eq!(Vec::from_iter(all.all()), expected);
}
