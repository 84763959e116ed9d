//! Loans of a [`MemoryStore`](crate::MemoryStore), whose pages can fail between any two reads.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ramkeep_memory::LentBytes;
use ramkeep_wire::entry::{self, Entry, SegmentHeader};
use ramkeep_wire::{SegmentId, ServerId};

/// Pages are small like simulated segments, so that a value spans several.
const PAGE: usize = 256;

/// A page that becomes zeros just after it was read.
#[derive(Clone, Copy, Debug)]
pub struct PageFailure {
    /// Only reads of this master's replicas count.
    pub master: ServerId,
    /// The reads that come before that one.
    pub earlier_reads: u64,
    /// The page has this byte of the read, modulo its length.
    pub byte: usize,
}

/// Bytes of a lent replica that have become zeros.
#[derive(Clone, Debug)]
pub struct FailedPage {
    pub master: ServerId,
    pub segment: SegmentId,
    pub bytes: Range<usize>,
}

#[derive(Debug, Default)]
struct FailureState {
    planned: Option<PageFailure>,
    failed: Option<FailedPage>,
}

/// What a store shares with its loans.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageFailures(Arc<Mutex<FailureState>>);

impl PageFailures {
    pub(crate) fn plan(&self, failure: PageFailure) {
        lock(&self.0).planned = Some(failure);
    }

    pub(crate) fn take_failed(&self) -> Option<FailedPage> {
        lock(&self.0).failed.take()
    }

    /// Counts a read of a replica of `size` bytes. Returns the page that fails after it.
    fn count(&self, of: &SegmentHeader, read: Range<usize>, size: usize) -> Option<Range<usize>> {
        let mut state = lock(&self.0);
        let planned = state.planned.as_mut().filter(|planned| planned.master == of.master)?;
        if planned.earlier_reads > 0 {
            planned.earlier_reads -= 1;
            return None;
        }
        let start = (read.start + planned.byte.checked_rem(read.len())?) / PAGE * PAGE;
        let bytes = start..size.min(start + PAGE);
        let failed = FailedPage { master: of.master, segment: of.segment, bytes: bytes.clone() };
        *state = FailureState { planned: None, failed: Some(failed) };
        Some(bytes)
    }
}

/// A copy of a frame's contents. It pins the frame, as a loan of a mapped frame does.
#[derive(Debug)]
pub(crate) struct SimulatedLoan {
    bytes: Mutex<Vec<u8>>,
    /// `None` if the frame was damaged before it was lent.
    header: Option<SegmentHeader>,
    failures: PageFailures,
}

impl SimulatedLoan {
    pub(crate) fn new(bytes: Vec<u8>, failures: PageFailures) -> Self {
        let header = if let Ok((Entry::SegmentHeader(header), _)) = entry::read(&bytes) {
            Some(header)
        } else {
            None
        };
        Self { bytes: Mutex::new(bytes), header, failures }
    }
}

impl LentBytes for SimulatedLoan {
    fn size(&self) -> usize {
        lock(&self.bytes).len()
    }

    fn copy_to(&self, offset: usize, copy: &mut [u8]) {
        let mut bytes = lock(&self.bytes);
        let read = offset..offset + copy.len();
        copy.copy_from_slice(&bytes[read.clone()]);
        if let Some(header) = &self.header
            && let Some(page) = self.failures.count(header, read, bytes.len())
        {
            bytes[page].fill(0);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
