//! What a shared, locked file promises.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ramkeep_memory::{LentBytes, Region, SharedFile, SharedFileError};

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().expect("a folder for the test")
}

#[test]
fn what_was_written_is_there_when_the_file_is_opened_again() {
    let folder = folder();
    let path = folder.path().join("frames");
    let file = SharedFile::open(&path, 8192).unwrap();
    let mut region = file.region(4096..8192).unwrap();
    region.write(10, b"bytes");
    region.store_u64_release(16, 0x0102_0304_0506_0708);
    drop((region, file));
    assert_eq!(fs::metadata(&path).unwrap().len(), 8192);
    assert_eq!(fs::read(&path).unwrap()[4096 + 16], 8, "little-endian");

    let file = SharedFile::open(&path, 8192).unwrap();
    let region = file.region(0..8192).unwrap();
    assert_eq!(&region[4106..4111], b"bytes");
    assert_eq!(region[4112..4120], 0x0102_0304_0506_0708_u64.to_le_bytes());
    assert!(region[..4096].iter().all(|&byte| byte == 0));
}

#[test]
fn a_large_write_shows_in_the_mapping_beside_small_ones() {
    // The build's folder is on a disk, where large writes pass the mapping by.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = folder.path().join("frames");
    let mut region = SharedFile::open(&path, 1 << 20).unwrap().region(4096..1 << 20).unwrap();
    let parts = [vec![1; 10], vec![2; 100_000], vec![3; 10]];
    for (offset, part) in [0, 10, 100_010].into_iter().zip(&parts) {
        region.write(offset, part);
    }
    assert!(region.starts_with(&parts.concat()));
    assert!(fs::read(&path).unwrap()[4096..] == region[..]);
}

#[test]
fn a_file_is_open_once_at_a_time_and_as_long_as_a_region_lives() {
    let folder = folder();
    let path = folder.path().join("frames");
    let file = SharedFile::open(&path, 4096).unwrap();
    assert!(matches!(SharedFile::open(&path, 4096), Err(SharedFileError::InUse)));
    let region = file.region(0..1).unwrap();
    drop(file);
    assert!(matches!(SharedFile::open(&path, 4096), Err(SharedFileError::InUse)));
    drop(region);
    assert!(SharedFile::open(&path, 4096).is_ok());
}

#[test]
fn a_file_grows_but_is_never_cut_off() {
    let folder = folder();
    let path = folder.path().join("frames");
    fs::write(&path, b"begin").unwrap();
    let file = SharedFile::open(&path, 4096).unwrap();
    assert_eq!(file.len(), 4096);
    assert_eq!(&file.region(0..6).unwrap()[..], b"begin\0");
    drop(file);
    let error = SharedFile::open(&path, 100).unwrap_err();
    assert!(matches!(error, SharedFileError::TooLong { found: 4096, wanted: 100 }), "{error}");
    assert_eq!(fs::metadata(&path).unwrap().len(), 4096);
}

#[test]
fn regions_never_overlap() {
    let folder = folder();
    let file = SharedFile::open(&folder.path().join("frames"), 100).unwrap();
    let middle = file.region(40..60).unwrap();
    for (start, end) in [(0, 41), (40, 60), (45, 50), (59, 100), (0, 100), (90, 101), (5, 5)] {
        assert!(file.region(start..end).is_err(), "{start}..{end}");
    }
    let before = file.region(0..40).unwrap();
    let after = file.region(60..100).unwrap();
    drop(middle);
    let middle = file.region(50..60).unwrap();
    assert!(file.region(40..51).is_err());
    drop((before, middle, after));
    assert!(file.region(0..100).is_ok());
}

#[test]
#[should_panic(expected = "word at odd offset 4")]
fn a_word_at_an_unaligned_place_is_refused() {
    let folder = folder();
    let file = SharedFile::open(&folder.path().join("frames"), 100).unwrap();
    file.region(0..100).unwrap().store_u64_release(4, 1);
}

#[test]
#[should_panic(expected = "out of range")]
fn a_write_past_a_region_is_refused() {
    let folder = folder();
    let file = SharedFile::open(&folder.path().join("frames"), 100).unwrap();
    file.region(0..10).unwrap().write(8, b"abc");
}

#[test]
fn populating_a_region_changes_no_byte() {
    let folder = folder();
    let file = SharedFile::open(&folder.path().join("frames"), 65_536).unwrap();
    let mut region = file.region(4096..65_536).unwrap();
    region.write(5000, b"bytes");
    region.populate(0..61_440);
    region.populate(100..100);
    assert_eq!(&region[5000..5005], b"bytes");
    assert!(region[..5000].iter().all(|&byte| byte == 0));
}

#[test]
fn no_file_is_mapped_to_which_somebody_has_put_a_link() {
    let folder = folder();
    let [notes, path] = ["notes", "frames"].map(|name| folder.path().join(name));
    fs::write(&notes, "mine").unwrap();
    std::os::unix::fs::symlink(&notes, &path).unwrap();
    assert!(SharedFile::open(&path, 4096).is_err());
    assert_eq!(fs::read_to_string(&notes).unwrap(), "mine");
}

#[test]
fn what_was_cut_off_does_not_come_back_as_zeros() {
    let folder = folder();
    let path = folder.path().join("frames");
    let file = SharedFile::open(&path, 1 << 16).unwrap();
    let region = file.region(0..1 << 16).unwrap();
    let other = std::fs::File::options().write(true).open(&path).unwrap();
    other.set_len(0).unwrap();
    region.reserve().unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().len(), 0);
}

#[test]
fn huge_pages_change_no_byte_of_a_region_or_its_neighbours() {
    const PART: usize = (3 << 20) + 4096;
    let folder = tempfile::tempdir_in("/dev/shm").unwrap();
    let path = folder.path().join("frames");
    let file = SharedFile::open(&path, 3 * PART).unwrap();
    let mut regions = [0, PART, 2 * PART].map(|at| file.region(at..at + PART).unwrap());
    assert_eq!(regions[0].as_ptr().addr() % (2 << 20), 0);
    regions[0].fill(1);
    regions[2].fill(3);
    regions.iter_mut().for_each(|region| region.use_huge_pages(|| {}));
    assert!(fs::read(&path).unwrap() == [1, 0, 3].map(|byte| vec![byte; PART]).concat());
}

#[test]
fn evicting_and_loading_change_no_byte() {
    // The target folder is on a disk, unless the whole build is in memory.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let len = 3 << 20;
    let file = SharedFile::open(&folder.path().join("frames"), len).unwrap();
    let mut region = file.region(0..len).unwrap();
    region.reserve().unwrap();
    for (byte, is_synced) in [(7, true), (9, false)] {
        region.fill(byte);
        if is_synced {
            file.sync().unwrap();
        }
        file.evict(100..len - 100);
        file.load(4096..len).unwrap();
        assert!(region.iter().all(|found| *found == byte));
    }
    region.discard(4096..len - 1);
    assert!(region[..4096].iter().all(|found| *found == 9) && region[len - 1] == 9);
}

#[test]
fn lent_bytes_cannot_be_changed_or_taken_until_the_loan_ends() {
    let changes: [fn(&mut Region); 5] = [
        |region| region.write(4095, b"ab"),
        |region| region.store_u64_release(4096, 1),
        |region| region.discard(0..8192),
        |region| region.release(0..8192),
        |region| region[0] = 1,
    ];
    let folder = folder();
    let file = SharedFile::open(&folder.path().join("frames"), 8192).unwrap();
    let mut region = file.region(0..8192).unwrap();
    for change in changes {
        region.write(4096, b"lent");
        let loan = region.lend(4096..4100);
        region.write(4090, b"header");
        assert!(catch_unwind(AssertUnwindSafe(|| change(&mut region))).is_err());
        assert_eq!(loan.copy_all(), b"lent");
        drop(loan);
        change(&mut region);
    }
    let loan = region.lend(4090..4095);
    drop(region);
    assert!(file.region(0..8192).is_err());
    drop(loan);
    assert!(file.region(0..8192).is_ok());
}

#[test]
fn appends_keep_all_earlier_bytes_and_the_next_region() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let len = 300_000;
    let file = SharedFile::open(&folder.path().join("frames"), 2 * len).unwrap();
    let [mut region, mut next] = [0, len].map(|start| file.region(start..start + len).unwrap());
    for stale in [&mut region, &mut next] {
        stale.reserve().unwrap();
        stale.fill(9);
    }
    file.sync().unwrap();
    file.evict(0..2 * len);
    let mut end = 0;
    for part in [1, 4_095, 0, 100, 5_000, 70_000].into_iter().cycle().take(20) {
        region.append(end, &vec![7; part]);
        end += part;
    }
    region.append(end, &vec![7; len - end]);
    assert!(region.iter().all(|byte| *byte == 7) && next.iter().all(|byte| *byte == 9));
}
