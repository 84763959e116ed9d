//! Closed replicas are lent without a copy, and their frames stay pinned meanwhile.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use ramkeep_backup::{Backup, FrameStore, MappedStore, MemoryStore, mutants};
use ramkeep_memory::SharedFile;
use ramkeep_wire::replicate::ReplicateStatus;
use ramkeep_wire::*;

use crate::common::*;

planted::caught! {
    mutants::REUSE_LENT_FRAME => a_lent_frame_is_reused_only_after_its_last_loan,
}

/// A backup with one frame, in a file.
fn mapped(folder: &Path) -> Backup<MappedStore> {
    let file = SharedFile::open(&folder.join("frames"), geometry(1).file_len()).unwrap();
    enlisted_on(MappedStore::new(&file, geometry(1)).unwrap())
}

fn filled(id: u64) -> Segment {
    let mut segment = Segment::new(MASTER, id);
    segment.grow(500);
    segment
}

fn store_closed<S: FrameStore>(backup: &mut Backup<S>, segment: &Segment) -> ReplicateStatus {
    backup.handle_replicate(NOW, MASTER, &segment.message(0, OPEN | CLOSE)).status
}

#[test]
fn a_lent_frame_is_reused_only_after_its_last_loan() {
    fn check<S: FrameStore>(mut backup: Backup<S>) {
        let first = filled(1);
        let second = filled(2);
        store_closed(&mut backup, &first);
        let (_, bytes) = backup.lend(MASTER, first.id).unwrap();
        let (_, again) = backup.lend(MASTER, first.id).unwrap();
        backup.free_master(MASTER);
        drop(bytes);
        assert_eq!(backup.free_frames(), 0);
        assert_eq!(backup.stats().used, 1);
        assert_eq!(store_closed(&mut backup, &second), ReplicateStatus::NoFrame);
        assert_eq!(again.copy_all(), first.bytes);
        drop(again);
        assert_eq!(store_closed(&mut backup, &second), ReplicateStatus::Done);
    }
    let folder = tempfile::tempdir().unwrap();
    check(backup(1));
    check(mapped(folder.path()));
}

#[test]
fn only_a_closed_replica_is_lent_and_also_after_a_restart() {
    let mut running = backup(2);
    let segment = filled(1);
    assert!(running.lend(MASTER, SEGMENT).is_none());
    send(&mut running, &segment, 0, OPEN);
    assert!(running.lend(MASTER, SEGMENT).is_none());
    send(&mut running, &segment, 500, CLOSE);
    let (info, bytes) = restart(running).lend(MASTER, SEGMENT).unwrap();
    assert!(info.inherited && segment.verifies(&info, &bytes.copy_all()));
}

#[test]
fn a_freed_replica_does_not_return_although_it_was_lent() {
    let mut running = backup(1);
    store_closed(&mut running, &filled(1));
    let _loan = running.lend(MASTER, SEGMENT).unwrap();
    running.free_master(MASTER);
    assert_eq!(inventory(&mut restart(running), MASTER), []);
}

#[test]
fn lent_bytes_are_the_frames_own_and_outlive_the_backup() {
    let folder = tempfile::tempdir().unwrap();
    let mut running = mapped(folder.path());
    let mut segment = filled(1);
    store_closed(&mut running, &segment);
    let (_, bytes) = running.lend(MASTER, SEGMENT).unwrap();
    // A new epoch is written to the header page.
    segment.epoch = ReplicationEpoch(2);
    assert_eq!(store_closed(&mut running, &segment), ReplicateStatus::Done);
    drop(running);
    assert_eq!(bytes.copy_all(), segment.bytes);
    let file = File::options().write(true).open(folder.path().join("frames")).unwrap();
    let length = segment.bytes.len();
    file.write_all_at(&vec![0; geometry(1).file_len()], 0).unwrap();
    assert_eq!(bytes.copy_all(), vec![0; length]);
}

#[test]
fn a_backup_that_seals_or_has_lost_its_disk_lends_nothing() {
    let changes: [fn(&mut Memory); 2] = [Backup::seal, |backup| {
        backup.begin_sync(NOW, WallTime::default());
        backup.finish_sync(NOW, Err("broken".to_owned()));
    }];
    for change in changes {
        let mut store = MemoryStore::new(geometry(1));
        store.put_on_disk();
        let mut running = enlisted_on(store);
        store_closed(&mut running, &filled(1));
        assert!(running.lend(MASTER, SEGMENT).is_some());
        change(&mut running);
        assert!(!running.can_lend());
        assert!(running.lend(MASTER, SEGMENT).is_none());
    }
}
