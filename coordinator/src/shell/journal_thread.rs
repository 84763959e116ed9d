//! The thread that owns the files: it alone waits for the disk.
//!
//! # Invariants
//! 1. Jobs are done in order. Records that wait together are written as one record of the journal,
//!    with one sync: a machine that fails keeps all of them or none.
//! 2. If the disk is full or no file can be opened, the thread waits and retries. To the group this
//!    looks like a slow disk.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;
use std::time::Duration;

use paxos::Record;
use ramkeep_rpc::platform::boot_id;
use ramkeep_wire::checkup::MemberMachine;
use ramkeep_wire::postcards;

use super::files::{Files, FilesError};
use super::hub::{Hub, JournalJob};
use crate::gateway::DiskJob;

/// Maximum bytes of records that are written with one sync, unless one job alone is larger.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) fn start(
    files: Files,
    jobs: Receiver<JournalJob>,
    hub: Arc<Hub>,
) -> io::Result<JoinHandle<()>> {
    let thread = std::thread::Builder::new().name("ramkeep-journal".into());
    thread.spawn(move || {
        if let Err(error) = run(files, &jobs, &hub) {
            tracing::error!(%error, "the journal can't be written: this process ends");
            hub.fail(error);
        }
    })
}

fn run(mut files: Files, jobs: &Receiver<JournalJob>, hub: &Arc<Hub>) -> Result<(), FilesError> {
    let boot = boot_id().ok();
    let mut next = None;
    let back_off = || {
        std::thread::sleep(RETRY_DELAY);
        !hub.is_closing()
    };
    while let Some(JournalJob::Persist(mut job)) = next.take().or_else(|| jobs.recv().ok()) {
        if let Some(image) = &job.snapshot {
            let image = postcards::encode(image);
            let records = encode_each(&job.records);
            retry_until_done(|| files.save_image(&image, &records), back_off)?;
        } else {
            next = gather(&mut job, jobs);
            let record = postcards::encode(&job.records);
            retry_until_done(|| files.append(&record), back_off)?;
        }
        // An idle group decides something every few seconds, so this stays current.
        let machine = MemberMachine { boot, lacks_space: files.lacks_space() };
        hub.input(|gateway, now| {
            gateway.set_machine(machine);
            gateway.handle_persisted(now, job.seq);
        });
    }
    Ok(())
}

/// Repeats `work` while it fails with `NotYet` and `back_off` returns true.
fn retry_until_done(
    mut work: impl FnMut() -> Result<(), FilesError>,
    mut back_off: impl FnMut() -> bool,
) -> Result<(), FilesError> {
    let mut waits = false;
    loop {
        let outcome = work();
        match &outcome {
            Err(error @ FilesError::NotYet { .. }) => {
                if !std::mem::replace(&mut waits, true) {
                    tracing::warn!(%error, "this coordinator decides nothing until this can be written");
                }
                if !back_off() {
                    return outcome;
                }
            }
            _ => {
                if waits && outcome.is_ok() {
                    tracing::info!("the journal is writable again");
                }
                return outcome;
            }
        }
    }
}

/// Encodes each Paxos record as a journal record of its own.
pub(super) fn encode_each(records: &[Record]) -> Vec<Vec<u8>> {
    let encode = |record: &Record| postcards::encode(&[record].as_slice());
    records.iter().map(encode).collect()
}

/// Adds the records of queued jobs to `batch`. Returns the job that could not be added, if any.
fn gather(batch: &mut DiskJob, jobs: &Receiver<JournalJob>) -> Option<JournalJob> {
    let size = |job: &DiskJob| job.records.iter().map(Record::size).sum::<usize>();
    let mut bytes = size(batch);
    while bytes < MAX_BATCH_BYTES {
        match jobs.try_recv().ok()? {
            JournalJob::Persist(job) if job.snapshot.is_none() => {
                bytes += size(&job);
                batch.seq = job.seq;
                batch.records.extend(job.records);
            }
            // An image replaces the journal, so the records before it are written first.
            other => return Some(other),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::PeerId;
    use ramkeep_wire::directory::JOURNAL;

    use super::*;

    #[test]
    fn a_snapshot_that_can_not_be_written_is_tried_again_and_nothing_is_lost() {
        let directory = tempfile::tempdir().unwrap();
        let in_the_way = directory.path().join("snapshot.new");
        let open = || Files::open(directory.path(), PeerId(1), [5; 16]).unwrap();
        let (mut files, _) = open();
        files.append(b"before").unwrap();
        std::fs::create_dir(&in_the_way).unwrap();
        let stood = std::fs::read(directory.path().join(JOURNAL)).unwrap();
        let mut retries = 0;
        let back_off = || {
            let stands = std::fs::read(directory.path().join(JOURNAL)).unwrap();
            assert!(stands == stood, "the journal was touched");
            retries += 1;
            if retries == 3 {
                std::fs::remove_dir(&in_the_way).unwrap();
            }
            true
        };
        retry_until_done(|| files.save_image(b"state", &[b"kept".to_vec()]), back_off).unwrap();
        assert_eq!(retries, 3);
        files.append(b"after").unwrap();
        drop(files);
        let (_, found) = open();
        assert_eq!(found.image, Some(b"state".to_vec()));
        assert_eq!(found.records, [b"kept".to_vec(), b"after".to_vec()]);
    }

    #[test]
    fn a_stopped_journal_thread_waits_for_no_disk() {
        let directory = tempfile::tempdir().unwrap();
        let (mut files, _) = Files::open(directory.path(), PeerId(1), [5; 16]).unwrap();
        std::fs::create_dir(directory.path().join("snapshot.new")).unwrap();
        let ended = retry_until_done(|| files.save_image(b"state", &[]), || false);
        assert!(matches!(ended, Err(FilesError::NotYet { .. })));
    }
}
