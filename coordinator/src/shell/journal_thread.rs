//! The thread that owns the files: it alone waits for the disk.
//!
//! # Invariants
//! 1. Jobs are done in order. Records that wait together are written as one record of the journal,
//!    with one sync: a machine that fails keeps all of them or none.
//! 2. Where there is no room, or no file can be opened, it waits and tries again. Until then this
//!    coordinator takes part as one whose disk is slow.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;
use std::time::Duration;

use paxos::Record;
use ramkeep_wire::postcards;

use super::files::{Files, FilesError};
use super::hub::Hub;
use crate::desk::DiskJob;

/// Bytes of records that are written with one sync, unless one job alone has more.
const MAX_TOGETHER: usize = 4 << 20;

/// Before what the disk had no room for is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// What it is asked to do, in order.
pub(super) enum JournalJob {
    /// Put this on the disk, and say when it is safe.
    Persist(DiskJob),
    /// End.
    Close,
}

/// Starts it.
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
    let mut next = None;
    let rest = || {
        std::thread::sleep(RETRY);
        !hub.is_closing()
    };
    while let Some(job) = next.take().or_else(|| jobs.recv().ok()) {
        match job {
            JournalJob::Persist(DiskJob {
                seq,
                snapshot: None,
                records,
            }) => {
                let mut batch = RecordBatch::default();
                batch.add(seq, records);
                next = batch.gather(jobs);
                let record = postcards::encode(&batch.records);
                until_done(|| files.append(&record), rest)?;
                hub.input(|desk, now| desk.handle_persisted(now, batch.seq));
            }
            JournalJob::Persist(DiskJob {
                seq,
                snapshot: Some(snapshot),
                records,
            }) => {
                let records = records
                    .iter()
                    .map(|record| postcards::encode(&[record].as_slice()));
                let records: Vec<_> = records.collect();
                let snapshot = postcards::encode(&snapshot);
                until_done(|| files.snapshot(&snapshot, &records), rest)?;
                hub.input(|desk, now| desk.handle_persisted(now, seq));
            }
            JournalJob::Close => return Ok(()),
        }
    }
    Ok(())
}

/// Does `work`, again and again while the disk can't take it yet and `rest` says to go on.
fn until_done(
    mut work: impl FnMut() -> Result<(), FilesError>,
    mut rest: impl FnMut() -> bool,
) -> Result<(), FilesError> {
    let mut waits = false;
    loop {
        let outcome = work();
        match &outcome {
            Err(error @ FilesError::NotYet { .. }) => {
                if !std::mem::replace(&mut waits, true) {
                    tracing::warn!(%error, "this coordinator decides nothing until this can be written");
                }
                if !rest() {
                    return outcome;
                }
            }
            _ => {
                if waits && outcome.is_ok() {
                    tracing::info!("the journal is written again");
                }
                return outcome;
            }
        }
    }
}

/// Records that are written together.
#[derive(Default)]
struct RecordBatch {
    /// Of the last job in it.
    seq: u64,
    records: Vec<Record>,
    /// About as many bytes as they take.
    bytes: usize,
}

impl RecordBatch {
    fn add(&mut self, seq: u64, records: Vec<Record>) {
        self.seq = seq;
        self.bytes += records.iter().map(Record::size).sum::<usize>();
        self.records.extend(records);
    }

    /// Adds the records that wait by now. The job that comes after them, if one does.
    fn gather(&mut self, jobs: &Receiver<JournalJob>) -> Option<JournalJob> {
        while self.bytes < MAX_TOGETHER {
            match jobs.try_recv() {
                Ok(JournalJob::Persist(DiskJob {
                    seq,
                    snapshot: None,
                    records,
                })) => self.add(seq, records),
                Ok(other) => return Some(other),
                Err(_) => return None,
            }
        }
        None
    }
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
        let mut rests = 0;
        let rest = || {
            let stands = std::fs::read(directory.path().join(JOURNAL)).unwrap();
            assert!(stands == stood, "the journal was touched");
            rests += 1;
            if rests == 3 {
                std::fs::remove_dir(&in_the_way).unwrap();
            }
            true
        };
        until_done(|| files.snapshot(b"state", &[b"kept".to_vec()]), rest).unwrap();
        assert_eq!(rests, 3);
        files.append(b"after").unwrap();
        drop(files);
        let (_, found) = open();
        assert_eq!(found.snapshot, Some(b"state".to_vec()));
        assert_eq!(found.records, [b"kept".to_vec(), b"after".to_vec()]);
    }

    #[test]
    fn who_is_stopped_waits_for_no_disk() {
        let directory = tempfile::tempdir().unwrap();
        let (mut files, _) = Files::open(directory.path(), PeerId(1), [5; 16]).unwrap();
        std::fs::create_dir(directory.path().join("snapshot.new")).unwrap();
        let ended = until_done(|| files.snapshot(b"state", &[]), || false);
        assert!(matches!(ended, Err(FilesError::NotYet { .. })));
    }
}
