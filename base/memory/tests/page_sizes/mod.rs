//! All kinds of memory keep their promises with pages of 4, 16 and 64 KiB.
#![cfg(not(loom))]

mod kernel;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering::Relaxed;

use kernel::with_each_page_size;
use ramkeep_memory::{
    AtomicArray, CacheLine, NARROW_BYTES, PageBuffer, RING_BYTES, Rings, SegmentMemory, SharedFile,
    WORDS_PER_LINE, reserve_huge,
};

/// The unit of the layout of frames, whatever the size of a page.
const BLOCK: usize = 4 << 10;

fn allocated(file: &File) -> usize {
    file.metadata().unwrap().blocks() as usize * 512
}

/// A field of `/proc/self/smaps` for the mapping that holds `address`.
fn mapping_field(address: usize, field: &str) -> String {
    let holds = |line: &str| {
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        let [start, end] = [start, end].map(|hex| usize::from_str_radix(hex, 16).ok());
        Some((start?..end?).contains(&address))
    };
    let all = fs::read_to_string("/proc/self/smaps").unwrap();
    let mut lines = all.lines().skip_while(|line| holds(line) != Some(true));
    let found = lines.find_map(|line| line.strip_prefix(field));
    found.unwrap().trim().to_owned()
}

#[test]
fn released_lines_are_zero_and_their_neighbours_untouched() {
    with_each_page_size(|page| {
        let [block, page] = [BLOCK, page].map(|bytes| bytes / size_of::<CacheLine>());
        let lines = 3 * page + 5;
        let edges = [0, 1, block, page - 1, page, page + block, 3 * page, lines];
        let array = AtomicArray::new(lines).unwrap();
        for start in edges {
            for end in edges.into_iter().filter(|end| *end >= start) {
                let words = || (0..lines).flat_map(|line| array.line(line).iter());
                words().for_each(|word| word.store(1, Relaxed));
                array.release(start..end);
                array.populate(start..end);
                let zeroed = words().enumerate().filter(|(_, word)| word.load(Relaxed) == 0);
                let released = start * WORDS_PER_LINE..end * WORDS_PER_LINE;
                assert!(zeroed.map(|(at, _)| at).eq(released), "{start}..{end}");
            }
        }
    });
}

#[test]
fn a_buffer_that_shrinks_or_is_dropped_gives_back_its_own_pages_only() {
    with_each_page_size(|page| {
        let [mut shrunk, dropped, kept] = [1, 2, 3].map(|byte| {
            let mut buffer = PageBuffer::default();
            buffer.resize(PageBuffer::MAX_LEN);
            buffer.fill(byte);
            buffer
        });
        let resident = || {
            let field = mapping_field(kept.as_ptr().addr(), "Rss:");
            field.trim_end_matches(" kB").parse::<usize>().unwrap() << 10
        };
        let full = resident();
        shrunk.resize(page - 1);
        assert_eq!(full - resident(), PageBuffer::MAX_LEN - page);
        drop(dropped);
        assert_eq!(full - resident(), 2 * PageBuffer::MAX_LEN - page);
        assert!(shrunk.iter().all(|byte| *byte == 1) && kept.iter().all(|byte| *byte == 3));
    });
}

#[test]
fn lines_become_resident_and_go_back_to_the_system() {
    with_each_page_size(|page| {
        let lines = 8 * page / size_of::<CacheLine>();
        let array = AtomicArray::new(lines).unwrap();
        let resident = || {
            let field = mapping_field(array.line(0).as_ptr().addr(), "Rss:");
            field.trim_end_matches(" kB").parse::<usize>().unwrap() << 10
        };
        (0..lines).for_each(|line| array.line(line)[0].store(1, Relaxed));
        let full = resident();
        array.release(1..lines - 1);
        assert_eq!(full - resident(), 6 * page);
        array.populate(1..lines - 1);
        assert_eq!(resident(), full);
    });
}

#[test]
fn a_slot_that_is_given_back_takes_nothing_of_its_neighbours() {
    with_each_page_size(|page| {
        for size in [BLOCK, 3 * BLOCK, page, 2 * page + BLOCK] {
            let memory = SegmentMemory::new(3, size).unwrap();
            let bytes = vec![7; size];
            let mut slots = [(); 3].map(|()| memory.claim().unwrap());
            slots.iter_mut().for_each(|slot| slot.append(&bytes).unwrap());
            let [before, middle, after] = slots;
            memory.free(middle.close());
            // It is free when an epoch or two have passed.
            assert!((0..10).any(|_| {
                memory.reclaim();
                memory.release_beyond(2)
            }));
            memory.populate_all();
            let guard = memory.pin();
            for kept in [before, after] {
                let found = memory.slice(&guard, kept.slot(), 0..size);
                assert!(found == Some(&bytes), "slots of {size} bytes");
            }
        }
    });
}

#[test]
fn huge_pages_are_asked_for_only_where_they_have_2_mib() {
    with_each_page_size(|page| {
        let has_flag = |address, flag| {
            let flags = mapping_field(address, "VmFlags:");
            flags.split(' ').any(|found| found == flag)
        };
        let exist = fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap();
        let array = AtomicArray::new(1 << 20).unwrap();
        let address = array.line(0).as_ptr().addr();
        assert_eq!(has_flag(address, "hg"), exist && page == BLOCK);
        assert_eq!(has_flag(address, "nh"), exist && page != BLOCK);
        let mut buffer = Vec::new();
        reserve_huge(&mut buffer, 8 << 20);
        assert!(buffer.capacity() >= 8 << 20);
        let address = buffer.as_ptr().addr();
        assert_eq!(has_flag(address, "hg"), exist && page == BLOCK);
    });
}

#[test]
fn regions_that_share_pages_keep_their_bytes() {
    with_each_page_size(|_| {
        for (size, place) in [(BLOCK, env!("CARGO_TARGET_TMPDIR")), ((2 << 20) + BLOCK, "/dev/shm")]
        {
            let folder = tempfile::tempdir_in(place).unwrap();
            let path = folder.path().join("frames");
            let file = SharedFile::open(&path, 3 * size).unwrap();
            for part in [0, 2, 1] {
                let mut region = file.region(part * size..(part + 1) * size).unwrap();
                region.use_huge_pages(|| {});
                region.reserve().unwrap();
                region.populate(1..size);
                region.fill(part as u8 + 1);
                region.sync().unwrap();
            }
            let expected = [1, 2, 3].map(|byte| vec![byte; size]).concat();
            assert!(fs::read(&path).unwrap() == expected);
        }
    });
}

#[test]
fn a_region_reserves_all_pages_that_a_write_to_it_can_touch() {
    with_each_page_size(|page| {
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = folder.path().join("frames");
        let file = SharedFile::open(&path, 4 * page).unwrap();
        file.region(2 * page - 1..2 * page + 1).unwrap().reserve().unwrap();
        assert!(allocated(&File::open(&path).unwrap()) >= 2 * page);
    });
}

#[test]
fn a_trimmed_ring_keeps_its_header_and_the_other_direction() {
    with_each_page_size(|page| {
        let (first, file) = Rings::create().unwrap();
        let second = Rings::open(&file).unwrap();
        let file = File::from(file);
        let mut bytes = vec![1; RING_BYTES];
        for (sender, receiver) in [(&first, &second), (&second, &first)] {
            assert_eq!(receiver.send(b"under way"), Ok(9));
            while sender.send(&bytes) != Ok(0) {}
            assert_eq!(receiver.receive(&mut bytes), Ok(NARROW_BYTES));
            assert!(allocated(&file) > NARROW_BYTES);
            sender.trim();
            assert!(allocated(&file) <= 2 * page.max(2 * BLOCK));
            assert_eq!(sender.receive(&mut bytes), Ok(9));
            assert_eq!(&bytes[..9], b"under way");
        }
    });
}
