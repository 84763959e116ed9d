//! Rings carry a stream unchanged, use little memory, and survive a hostile peer.
#![cfg(not(loom))]

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};

use proptest::prelude::*;
use ramkeep_memory::{Awaited, BrokenRing, NARROW_BYTES, RING_BYTES, Rings};
use rustix::fs::{MemfdFlags, memfd_create};

const SECOND_HALF: u64 = 1 << 20;

fn pair() -> (Rings, Rings, File) {
    let (first, file) = Rings::create().unwrap();
    (first, Rings::open(&file).unwrap(), file.into())
}

proptest! {
    #[test]
    fn bytes_arrive_unchanged_and_in_order(
        steps in prop::collection::vec((0..9, prop_oneof![1..99_usize, 1..600_000_usize]), 1..80),
    ) {
        let (sender, receiver, _) = pair();
        let pattern = (0..251).collect::<Vec<u8>>().repeat(2_402);
        let mut sent = 0;
        let mut received = 0;
        for (step, len) in steps {
            let capacity = if sender.is_wide() { RING_BYTES } else { NARROW_BYTES };
            let has_room = sent - received < capacity;
            let has_bytes = sent > received;
            prop_assert_eq!(sender.has(Awaited::Writable), has_room);
            prop_assert_eq!(receiver.has(Awaited::Bytes), has_bytes);
            match step {
                0..4 => {
                    let begin = sent;
                    let end = sent + len;
                    while let count @ 1.. = sender.send(&pattern[sent % 251..][..end - sent]).unwrap() {
                        sent += count;
                    }
                    prop_assert_eq!(sent > begin, has_room);
                }
                4..7 => {
                    let mut bytes = vec![0; len];
                    let count = receiver.receive(&mut bytes).unwrap();
                    prop_assert_eq!(count > 0, has_bytes);
                    prop_assert!(bytes[..count] == pattern[received % 251..][..count]);
                    received += count;
                }
                7 => prop_assert_eq!(sender.widen(), !has_bytes),
                _ => sender.trim(),
            }
        }
    }

    #[test]
    fn no_origin_leads_out_of_the_ring(origin: u64, written in 1..=RING_BYTES, wide in 0..3_u64) {
        let (victim, _, file) = pair();
        let positions = [written as u64, origin, wide].map(u64::to_ne_bytes).concat();
        file.write_all_at(&positions, SECOND_HALF).unwrap();
        file.write_all_at(&vec![7; RING_BYTES], SECOND_HALF + 192).unwrap();
        let mut bytes = vec![0; 2 * RING_BYTES];
        let count = victim.receive(&mut bytes).unwrap();
        prop_assert!((1..=written).contains(&count) && bytes[..count] == vec![7; count]);
    }
}

#[test]
fn impossible_positions_are_errors() {
    for position in [RING_BYTES as u64 + 1, 1 << 63] {
        let (victim, _, file) = pair();
        for field in [0, 64] {
            file.write_all_at(&position.to_ne_bytes(), SECOND_HALF + field).unwrap();
        }
        assert!(victim.has(Awaited::Bytes) && victim.has(Awaited::Writable));
        assert_eq!(victim.receive(&mut [0; 9]), Err(BrokenRing));
        assert_eq!(victim.send(b"x"), Err(BrokenRing));
    }
}

#[test]
fn neither_side_can_shrink_the_file_under_the_other() {
    assert!(pair().2.set_len(0).is_err());
    let unsealed = File::from(memfd_create("test", MemfdFlags::ALLOW_SEALING).unwrap());
    unsealed.set_len(2 * SECOND_HALF).unwrap();
    assert!(Rings::open(&unsealed.into()).is_err());
}

#[test]
fn small_messages_stay_in_one_page_and_a_grown_ring_is_trimmed() {
    let (sender, receiver, file) = pair();
    let pages = || file.metadata().unwrap().blocks() * 512 / rustix::param::page_size() as u64;
    let mut bytes = vec![1; RING_BYTES];
    for _ in 0..1_000 {
        assert_eq!(sender.send(&bytes[..999]), receiver.receive(&mut bytes));
    }
    assert_eq!((pages(), sender.has_grown()), (2, false));
    for capacity in [NARROW_BYTES, RING_BYTES] {
        while sender.send(&bytes) != Ok(0) {}
        assert_eq!(receiver.receive(&mut bytes), Ok(capacity));
        assert!(pages() > 3 && sender.has_grown() && sender.widen());
    }
    sender.trim();
    assert!(pages() <= 3 && !sender.has_grown() && !sender.is_wide());
}
