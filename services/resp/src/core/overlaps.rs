//! Chooses the queue for a pipeline of plain commands on strings. Other jobs queue by their first key, but
//! such a pipeline has many keys, and any of them may be hot.
//!
//! After such a pipeline has conflicted, the pipelines of its database register their keys for a while. A new
//! pipeline joins the oldest queue that has one of its keys, or else opens a new queue:
//!
//! ```text
//!  pipeline 1: a b c   opens queue 1
//!  pipeline 2: x y     opens queue 2, and neither waits for queue 1 nor fails with it
//!  pipeline 3: d b     joins queue 1, because of b
//! ```
//!
//! So pipelines on hot keys soon share their commits, and stop conflicting with each other.

use std::cell::{Cell, RefCell};
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::time::Duration;

use foldhash::HashMap;
use foldhash::quality::FixedState;
use ramkeep_wire::Micros;

use super::AtomicJob;
use super::jobs::SubmittedJob;
use crate::limits::DATABASES;

/// How long pipelines register their keys after one has conflicted. Joining a queue does not renew that
/// time: pipelines that wait in a queue overlap more often, so the queues would keep themselves going.
const REGISTRATION_PERIOD: Duration = Duration::from_secs(1);

/// The keys of the pipelines that wait or run.
#[derive(Debug, Default)]
pub(super) struct Overlaps {
    /// For the hash of each key: the number of its queue, and how many registered commands use the key.
    keys: RefCell<HashMap<u64, (u64, usize)>>,
    last_queue: Cell<u64>,
    registers_until: [Cell<Micros>; DATABASES as usize],
}

/// Keeps the keys of one pipeline registered until it is dropped.
pub(super) struct Registration<'a> {
    overlaps: &'a Overlaps,
    hashes: Vec<u64>,
    /// The number of its queue.
    pub(super) queue: u64,
}

/// Whether the jobs are plain string commands on at least two different keys. Such jobs can share a queue
/// safely, because none of them is slow or waits for a disk.
fn is_string_pipeline<'j>(jobs: &(impl Iterator<Item = &'j AtomicJob> + Clone)) -> bool {
    let is_plain = |job: &AtomicJob| job.has_one_key() && job.steps[0].command.native.is_some();
    let mut keys = jobs.clone().map(|job| &job.steps[0].request[1]);
    jobs.clone().all(is_plain) && keys.next().is_some_and(|first| keys.any(|key| key != first))
}

impl Overlaps {
    /// Records that the transaction of these jobs has conflicted, and is retried.
    pub(super) fn record_conflict(&self, now: Micros, jobs: &[SubmittedJob]) {
        if is_string_pipeline(&jobs.iter().map(|submitted| &submitted.job)) {
            self.mark_contended(now, jobs[0].job.db);
        }
    }

    pub(super) fn mark_contended(&self, now: Micros, db: u8) {
        self.registers_until[usize::from(db)].set(now + REGISTRATION_PERIOD);
    }

    /// Whether the pipelines of a database register their keys.
    pub(super) fn is_contended(&self, now: Micros, db: u8) -> bool {
        self.registers_until.get(usize::from(db)).is_some_and(|until| now < until.get())
    }

    /// Registers the keys of these jobs, and chooses their queue. Returns `None` unless the jobs are a
    /// pipeline of string commands, and their database has had conflicts lately.
    pub(super) fn register(&self, now: Micros, jobs: &[AtomicJob]) -> Option<Registration<'_>> {
        let db = jobs.first()?.db;
        if !self.is_contended(now, db) || !is_string_pipeline(&jobs.iter()) {
            return None;
        }
        let hash =
            |job: &AtomicJob| FixedState::default().hash_one((job.db, &job.steps[0].request[1]));
        let hashes = Vec::from_iter(jobs.iter().map(hash));
        let mut keys = self.keys.borrow_mut();
        let oldest = hashes.iter().filter_map(|hash| Some(keys.get(hash)?.0)).min();
        if oldest.is_none() {
            self.last_queue.update(|last| last + 1);
        }
        let queue = oldest.unwrap_or(self.last_queue.get());
        for hash in &hashes {
            let entry = keys.entry(*hash).or_default();
            *entry = (queue, entry.1 + 1);
        }
        Some(Registration { overlaps: self, hashes, queue })
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut keys = self.overlaps.keys.borrow_mut();
        for hash in &self.hashes {
            let Entry::Occupied(mut entry) = keys.entry(*hash) else {
                unreachable!("it is registered")
            };
            entry.get_mut().1 -= 1;
            if entry.get().1 == 0 {
                entry.remove();
            }
        }
    }
}
