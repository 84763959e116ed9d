//! Lent replicas of which a page becomes zeros after a chosen read.

use std::sync::{Arc, Mutex};

use ramkeep_master::store::{FollowedLog, LentReplica, Store};
use ramkeep_memory::LentBytes;

use super::{contents, listing};

/// Page sizes. The small one takes only a part of a value, and the large one a whole segment.
const PAGES: [usize; 2] = [32, 4_096];

/// The failure of the page in the middle of a read, just after that read.
#[derive(Debug)]
pub(crate) struct PageFault {
    page: usize,
    /// The reads before that one.
    earlier_reads: usize,
    /// The reads since [`Self::arm`].
    reads: Mutex<Option<usize>>,
}

impl PageFault {
    /// Begins to count reads.
    pub(crate) fn arm(&self) {
        *self.reads.lock().unwrap() = Some(0);
    }

    /// Stops counting reads. Returns whether the page has failed.
    pub(crate) fn disarm(&self) -> bool {
        self.reads.lock().unwrap().take() > Some(self.earlier_reads)
    }

    fn count_read(&self) -> bool {
        let mut reads = self.reads.lock().unwrap();
        let is_due = *reads == Some(self.earlier_reads);
        *reads = reads.map(|reads| reads + 1);
        is_due
    }

    /// A listing of a store's log, whose replicas have this fault.
    pub(crate) fn listing(self: &Arc<Self>, store: &Store) -> FollowedLog {
        let mut log = listing(store, |_| true);
        for (id, replica) in &mut log.segments {
            let bytes = Mutex::new(contents(store, *id));
            let loan = Arc::new(FailingLoan { bytes, fault: Arc::clone(self) });
            *replica = replica.as_ref().map(|intact| LentReplica::new(intact.certificate, loan));
        }
        log
    }
}

#[derive(Debug)]
struct FailingLoan {
    bytes: Mutex<Vec<u8>>,
    fault: Arc<PageFault>,
}

impl LentBytes for FailingLoan {
    fn size(&self) -> usize {
        self.bytes.lock().unwrap().len()
    }

    fn copy_to(&self, offset: usize, copy: &mut [u8]) {
        let mut bytes = self.bytes.lock().unwrap();
        bytes.copy_to(offset, copy);
        if self.fault.count_read() {
            let page = self.fault.page;
            bytes.chunks_mut(page).nth((offset + copy.len() / 2) / page).unwrap().fill(0);
        }
    }
}

/// Runs `test` once for each of its reads, with a page that fails after that read. `test` arms the
/// fault, and returns the result of [`PageFault::disarm`].
pub(crate) fn after_every_read(test: impl Fn(&Arc<PageFault>) -> bool) {
    for page in PAGES {
        let has_failed = |&earlier_reads: &usize| {
            println!("a page of {page} bytes fails after read {earlier_reads}");
            test(&Arc::new(PageFault { page, earlier_reads, reads: Mutex::default() }))
        };
        assert!((0..).take_while(has_failed).count() > 0, "the test reads no frame");
    }
}
