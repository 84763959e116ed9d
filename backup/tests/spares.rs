//! The RAM of the frames follows their use.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

use ramkeep_backup::{Backup, FrameDemand, Geometry, MappedStore};
use ramkeep_memory::SharedFile;
use ramkeep_wire::replicate::ReplicateStatus;
use ramkeep_wire::*;
use tempfile::NamedTempFile;

use crate::common::*;

const FRAMES: u32 = 80;
const FRAME: usize = 256 << 10;

/// A backup in tmpfs. The test does the work of its thread.
struct SparingBackup {
    backup: Backup<MappedStore>,
    demand: FrameDemand,
    file: NamedTempFile,
    /// The bytes of the file when it had only its superblock.
    empty: u64,
}

fn allocated(file: &File) -> u64 {
    file.metadata().unwrap().blocks() * 512
}

impl SparingBackup {
    fn new() -> Self {
        Self::with_frames(FRAMES)
    }

    fn with_frames(frames: u32) -> Self {
        let file = NamedTempFile::new_in("/dev/shm").unwrap();
        let geometry = Geometry::new(frames, FRAME as u32).unwrap();
        let shared = SharedFile::open(file.path(), geometry.file_len()).unwrap();
        let mut backup = enlisted_on(MappedStore::new(&shared, geometry).unwrap());
        backup.follow_use();
        Self { backup, demand: FrameDemand::default(), empty: allocated(file.as_file()), file }
    }

    fn send(&mut self, segment: &Segment, offset: usize) {
        let message = segment.message(offset as u32, OPEN);
        let ack = self.backup.handle_replicate(NOW, MASTER, &message);
        assert_eq!(ack.status, ReplicateStatus::Done);
    }

    fn fill(&mut self, frames: u64) {
        (1..=frames).for_each(|id| self.send(Segment::new(MASTER, id).grow(FRAME), 0));
    }

    /// Prepares and releases frames at this time. Returns the RAM of all contents, in whole frames.
    fn review(&mut self, seconds: u64) -> usize {
        let target = self.demand.review(Micros(seconds * 1_000_000), &self.backup);
        while let Some(mut spare) = self.backup.lend_spare(target.wanted) {
            spare.prepare(|| ());
            self.backup.return_spare(spare);
        }
        while let Some(mut spare) = self.backup.lend_surplus(target.kept) {
            spare.release();
            self.backup.return_spare(spare);
        }
        (allocated(self.file.as_file()) - self.empty) as usize / FRAME
    }
}

#[test]
fn small_replicas_take_little_ram_and_no_spare_until_one_is_half_full() {
    let mut sparing = SparingBackup::new();
    let mut segment = Segment::new(MASTER, 1);
    sparing.send(Segment::new(MASTER, 2).grow(100), 0);
    sparing.send(segment.grow(100), 0);
    assert_eq!(sparing.review(0), 0);
    while segment.bytes.len() < FRAME {
        let offset = segment.bytes.len();
        sparing.send(segment.grow(10_000.min(FRAME - offset)), offset);
    }
    assert_eq!(sparing.review(1), 1 + 4);
    assert!(sparing.backup.peek(MASTER, SEGMENT).unwrap() == segment.bytes);
}

#[test]
fn spares_follow_the_rate_and_the_frames_in_use_and_freed_frames_leave_after_a_moment() {
    let mut sparing = SparingBackup::new();
    for start in [0, 10] {
        sparing.fill(32);
        assert_eq!(sparing.review(start), 32 + 4 + 16, "many were taken lately");
        assert_eq!(sparing.review(start + 1), 32 + 4 + 16);
        assert_eq!(sparing.review(start + 2), 32 + 4);
        sparing.backup.free_master(MASTER);
        assert_eq!(sparing.review(start + 3), 32 + 4);
        assert_eq!(sparing.review(start + 4), 0);
        assert_eq!(sparing.backup.free_frames(), FRAMES as usize);
    }
}

#[test]
fn freed_frames_stay_resident_within_a_bound_until_the_writes_pause() {
    let mut sparing = SparingBackup::new();
    sparing.fill(32);
    sparing.review(0);
    sparing.backup.free_master(MASTER);
    let mut head = Segment::new(MASTER, 33);
    let append = |second| {
        let offset = head.bytes.len() as u32;
        let message = head.grow(FRAME / 32).message(offset, OPEN | replicate::flags::LEASE);
        let ack = sparing.backup.handle_replicate(NOW, MASTER, &message);
        assert_eq!(ack.status, ReplicateStatus::Done);
        sparing.review(second)
    };
    let resident = Vec::from_iter((1..10).map(append));
    assert_eq!(resident[3..], [1 + 12; 6]);
    assert_eq!(sparing.review(12), 1);
}

#[test]
fn a_lent_frame_keeps_its_memory_until_the_loan_ends() {
    let mut sparing = SparingBackup::new();
    let mut segment = Segment::new(MASTER, 1);
    sparing.backup.handle_replicate(NOW, MASTER, &segment.grow(FRAME).message(0, OPEN | CLOSE));
    let (_, bytes) = sparing.backup.lend(MASTER, SEGMENT).unwrap();
    sparing.backup.free_master(MASTER);
    assert_eq!([0, 1, 2].map(|second| sparing.review(second)), [1; 3]);
    assert!(bytes.copy_all() == segment.bytes);
    drop(bytes);
    assert_eq!([3, 4, 5, 6].map(|second| sparing.review(second))[3], 0);
}

#[test]
#[ignore = "long"]
fn a_start_with_many_frames_allocates_none_and_visits_each_once() {
    const MANY: u32 = 65_536;
    let SparingBackup { mut backup, empty, .. } = SparingBackup::with_frames(MANY);
    // A tmpfs may give the superblock a huge page.
    assert!(empty <= 2 << 20, "{empty} bytes are allocated");
    let mut released = 0;
    while let Some(mut spare) = backup.lend_surplus(0) {
        spare.release();
        backup.return_spare(spare);
        released += 1;
    }
    assert_eq!(released, MANY);
}
