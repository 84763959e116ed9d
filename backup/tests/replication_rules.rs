//! How a backup handles each replication message.

use ramkeep_backup::{BackupConnection, FrameStore, Geometry, MemoryStore};
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::envelope::{Envelope, Header, Kind};
use ramkeep_wire::limits::FRAME_RESERVE_DIVISOR;
use ramkeep_wire::replicate::ReplicateStatus::{self, *};
use ramkeep_wire::replicate::{Replicate, ReplicateAck, flags};
use ramkeep_wire::*;

use crate::common::*;

fn status(ack: &ReplicateAck) -> (ReplicateStatus, u32, u32, u8) {
    (ack.status, ack.epoch.0, ack.length, ack.flags)
}

fn opened(length: usize) -> (Memory, Segment) {
    let mut backup = backup(4);
    let mut segment = Segment::new(MASTER, 1);
    segment.grow(length);
    let ack = send(&mut backup, &segment, 0, OPEN);
    assert_eq!(status(&ack), (Done, 1, length as u32, flags::COMPLETE));
    (backup, segment)
}

#[test]
fn a_replica_opens_grows_and_closes() {
    let (mut backup, mut segment) = opened(100);
    segment.grow(50);
    let ack = send(&mut backup, &segment, 100, MORE);
    assert_eq!(status(&ack), (Done, 1, 150, flags::COMPLETE));
    let ack = send(&mut backup, &segment, 150, CLOSE);
    assert_eq!(status(&ack), (Done, 1, 150, flags::COMPLETE | flags::CLOSED));
    let info = verified(&mut backup, &segment).expect("a closed replica is shown");
    assert!(info.closed && info.length == 150 && !info.inherited && info.boot == BOOT);
}

#[test]
fn some_frames_are_kept_until_a_recovery_needs_them() {
    const FRAMES: u32 = 8;
    let mut backup = backup(FRAMES);
    let opens = |backup: &mut Memory, master, id| {
        let mut segment = Segment::new(master, id);
        segment.grow(10);
        send(backup, &segment, 0, OPEN).status
    };
    let dead = ServerId(6);
    assert_eq!(opens(&mut backup, dead, 1), Done);
    let kept = u64::from(FRAMES) / FRAME_RESERVE_DIVISOR as u64;
    let free = u64::from(FRAMES) - kept;
    for id in 2..=free {
        assert_eq!(opens(&mut backup, MASTER, id), Done, "{id}");
    }
    assert_eq!(opens(&mut backup, MASTER, 20), NoFrame);
    // A copy of the dead master's log needs them, as long as its replicas are here.
    backup.fence(dead);
    assert_eq!(opens(&mut backup, MASTER, 20), Done);
    backup.free_master(dead);
    assert_eq!(opens(&mut backup, MASTER, 21), NoFrame);
    let mut known = Segment::new(MASTER, 20);
    known.grow(30);
    assert_eq!(send(&mut backup, &known, 10, MORE).status, Done);
}

/// Opens a replica. Returns the status, and whether the backup has few frames left.
fn open(backup: &mut Memory, id: u64, kind: SegmentKind, more: u8) -> (ReplicateStatus, bool) {
    let mut segment = Segment { kind, ..Segment::new(MASTER, id) };
    let ack = send(backup, segment.grow(10), 0, OPEN | more);
    (ack.status, ack.flags & flags::FEW_FRAMES != 0)
}

#[test]
fn masters_are_told_when_few_frames_are_left_and_may_still_clean() {
    let mut backup = backup(16);
    let mut open = |id, kind, more| open(&mut backup, id, kind, more);
    let head = SegmentKind::Head;
    let survivor = SegmentKind::Survivor;
    let cleans = flags::CLEANS;
    // Four frames are reserved, and one more still counts as few.
    let acks = (1..=12).map(|id| open(id, head, 0));
    let acks: Vec<_> = acks.map(|(status, few)| (status == Done, few)).collect();
    assert!(acks[..10].iter().all(|ack| *ack == (true, false)), "{acks:?}");
    assert_eq!(acks[10..], [(true, true); 2]);
    assert_eq!(open(13, head, 0), (NoFrame, true));
    assert_eq!(open(13, survivor, cleans), (Done, true));
    assert_eq!(open(14, survivor, cleans), (NoFrame, true));
    // Cleaned segments leave the log once the head is durable.
    assert_eq!(open(14, head, cleans), (Done, true));
    assert_eq!(open(15, head, cleans), (NoFrame, true));
}

#[test]
fn without_memory_for_a_frame_no_replica_opens() {
    let mut backup = backup(2);
    let mut segment = Segment::new(MASTER, 1);
    backup.store_mut().limit_capacity(0);
    segment.grow(10);
    assert_eq!(send(&mut backup, &segment, 0, OPEN).status, NoFrame);
    backup.store_mut().limit_capacity(2);
    assert_eq!(send(&mut backup, &segment, 0, OPEN).status, Done);
}

#[test]
fn when_the_file_system_is_full_there_are_frames_left_to_clean_with() {
    let mut backup = backup(64);
    backup.store_mut().limit_capacity(40);
    let head = SegmentKind::Head;
    let survivor = SegmentKind::Survivor;
    let cleans = flags::CLEANS;
    let acks: Vec<_> = (1..=32).map(|id| open(&mut backup, id, head, 0)).collect();
    let opened = acks.iter().take_while(|ack| **ack == (Done, false)).count();
    assert!(opened >= 20, "{acks:?}");
    assert!(acks[opened..].iter().all(|(_, few)| *few), "{acks:?}");
    assert_eq!(acks[31], (NoFrame, true));
    assert_eq!(backup.stats().frames, 40, "as many as there is room for");
    for (id, kind) in [(40, survivor), (41, head)] {
        assert_eq!(open(&mut backup, id, kind, cleans), (Done, true), "{kind:?}");
    }
    // The cleaned segments are freed.
    let segments = (1..=15).map(SegmentId).collect();
    let free = BackupRequest::Free { master: MASTER, segments };
    backup.handle_request(NOW, Party::server(MASTER), free);
    assert_eq!(open(&mut backup, 50, head, 0), (Done, false));
    backup.store_mut().limit_capacity(100);
    (51..70).for_each(|id| assert_eq!(open(&mut backup, id, head, 0), (Done, false)));
    assert_eq!(backup.stats().frames, 64);
}

#[test]
fn keep_frees_only_the_unlisted_replicas_in_any_order() {
    for listed in [[1, 3, 5], [5, 3, 1], [3, 5, 1]] {
        let mut backup = backup(64);
        (1..=5).for_each(|id| assert_eq!(open(&mut backup, id, SegmentKind::Head, 0).0, Done));
        let segments = listed.map(SegmentId).to_vec();
        ask(&mut backup, MASTER, BackupRequest::Keep { master: MASTER, segments });
        let kept = inventory(&mut backup, MASTER);
        let kept = Vec::from_iter(kept.iter().map(|replica| replica.segment.0));
        assert_eq!(kept, [1, 3, 5], "{listed:?}");
    }
}

#[test]
fn an_overlap_must_be_what_is_held() {
    let (mut backup, mut segment) = opened(100);
    segment.grow(100);
    segment.bytes[60] ^= 1;
    assert_eq!(send(&mut backup, &segment, 50, MORE).status, Refused);
    segment.bytes[60] ^= 1;
    assert_eq!(send(&mut backup, &segment, 50, MORE).status, Done);
    assert_eq!(verified(&mut backup, &segment).map(|i| i.length), Some(200));
}

#[test]
fn a_lower_epoch_is_refused_and_a_higher_one_adopted_without_a_byte() {
    let (mut backup, mut segment) = opened(100);
    let old = segment.clone();
    segment.epoch = ReplicationEpoch(3);
    let ack = send(&mut backup, &segment, 100, MORE);
    assert_eq!(status(&ack), (Done, 3, 100, flags::COMPLETE));
    assert_eq!(verified(&mut backup, &segment).map(|i| i.epoch.0), Some(3));
    let stale = send(&mut backup, &old, 100, MORE);
    assert_eq!(status(&stale), (StaleEpoch, 3, 100, flags::COMPLETE));
}

#[test]
fn a_copy_under_way_is_invisible_until_it_is_complete() {
    let mut backup = backup(1);
    let mut segment = Segment::new(MASTER, 1);
    segment.grow(1000);
    for (from, to) in [(0, 400), (400, 999)] {
        let ack = backup.handle_replicate(NOW, MASTER, &segment.part(from, to, COPY));
        assert_eq!(status(&ack), (Done, 1, to, 0));
        assert_eq!(verified(&mut backup, &segment), None);
    }
    let ack = send(&mut backup, &segment, 999, MORE);
    assert_eq!(status(&ack), (Done, 1, 1000, flags::COMPLETE));
    assert_eq!(verified(&mut backup, &segment).map(|i| i.length), Some(1000));
}

#[test]
fn a_closed_replica_takes_only_identical_repeats() {
    let (mut backup, mut segment) = opened(100);
    let open = segment.clone();
    send(&mut backup, &segment, 100, CLOSE);
    let closed = flags::CLOSED | flags::COMPLETE;
    assert_eq!(status(&send(&mut backup, &segment, 0, CLOSE)), (Done, 1, 100, closed));
    assert_eq!(
        status(&send(&mut backup, &open, 0, OPEN)),
        (Done, 1, 100, closed),
        "a late repeat from before the close"
    );
    let mut other = segment.message(100, CLOSE);
    other.certificate.hash[0] ^= 1;
    assert_eq!(backup.handle_replicate(NOW, MASTER, &other).status, Closed);
    segment.grow(1);
    assert_eq!(send(&mut backup, &segment, 100, MORE).status, Closed);
    assert_eq!(send(&mut backup, &segment, 101, CLOSE).status, Closed);
    segment.bytes[0] ^= 1;
    segment.bytes.truncate(100);
    assert_eq!(send(&mut backup, &segment, 0, CLOSE).status, Refused);
    assert!(verified(&mut backup, &open).is_some_and(|info| info.closed));
}

#[test]
fn a_closed_replica_follows_the_epoch() {
    let (mut backup, mut segment) = opened(100);
    send(&mut backup, &segment, 100, CLOSE);
    segment.epoch = ReplicationEpoch(9);
    let ack = send(&mut backup, &segment, 100, CLOSE);
    assert_eq!(ack.epoch.0, 9);
    let mut backup = restart(backup);
    let info = verified(&mut backup, &segment).expect("closed replicas are shown");
    assert_eq!((info.epoch.0, info.closed), (9, true));
}

#[test]
fn a_certificate_never_covers_less_than_the_one_before() {
    let (mut backup, mut segment) = opened(100);
    segment.bytes.truncate(50);
    segment.epoch = ReplicationEpoch(2);
    assert_eq!(send(&mut backup, &segment, 0, MORE).status, Refused);
    segment.epoch = ReplicationEpoch(1);
    assert_eq!(send(&mut backup, &segment, 0, CLOSE).status, Refused);
    segment.grow(50);
    assert_eq!(verified(&mut backup, &segment).map(|i| i.length), Some(100));
}

#[test]
fn another_certificate_for_the_same_state_is_refused() {
    let (mut backup, segment) = opened(100);
    let mut message = segment.message(100, MORE);
    message.certificate.hash[31] ^= 0x80;
    assert_eq!(backup.handle_replicate(NOW, MASTER, &message).status, Refused);
    assert!(verified(&mut backup, &segment).is_some());
}

#[test]
fn messages_that_make_no_sense_are_refused_and_take_no_frame() {
    let mut backup = backup(1);
    let mut segment = Segment::new(MASTER, 1);
    segment.grow(SIZE as usize + 1);
    let good = segment.part(0, 10, OPEN);
    let wrong = [
        Replicate { flags: OPEN | 0x40, ..good },
        Replicate { flags: flags::OPEN | flags::CLOSED, ..good },
        Replicate { certificate: Certificate::NONE, ..good },
        Replicate { segment: SegmentId(0), ..good },
        Replicate { length: 11, ..good },
        segment.message(0, OPEN),
        Replicate { offset: u32::MAX, length: 9, ..good },
    ];
    for message in wrong {
        let ack = backup.handle_replicate(NOW, MASTER, &message);
        assert_eq!(ack.status, Refused, "{message:?}");
    }
    let nobody = backup.handle_replicate(NOW, ServerId(0), &good);
    assert_eq!(nobody.status, Refused);
    assert_eq!(backup.stats().used, 0);
    assert_eq!(backup.handle_replicate(NOW, MASTER, &good).status, Done);
    let other_kind = Replicate { kind: SegmentKind::Side, ..good };
    assert_eq!(backup.handle_replicate(NOW, MASTER, &other_kind).status, Refused);
}

#[test]
fn a_full_segment_fits_its_frame() {
    let mut backup = backup(2);
    let mut segment = Segment::new(MASTER, 1);
    segment.grow(SIZE as usize);
    assert_eq!(send(&mut backup, &segment, 0, OPEN).length, SIZE);
    assert_eq!(verified(&mut backup, &segment).map(|i| i.length), Some(SIZE));
}

#[test]
fn a_lease_is_granted_when_asked_for_and_done() {
    let (mut backup, mut segment) = opened(10);
    assert_eq!(send(&mut backup, &segment, 10, MORE).lease_us, 0);
    let lease = MORE | flags::LEASE;
    assert_eq!(send(&mut backup, &segment, 10, lease).lease_us, LEASE_US);
    segment.grow(10);
    assert_eq!(send(&mut backup, &segment, 15, lease).lease_us, 0, "a gap");
    backup.fence(MASTER);
    let ack = send(&mut backup, &segment, 10, lease);
    assert_eq!((ack.status, ack.lease_us), (Fenced, 0));
    assert_eq!(length_after_lease_expiry(&mut backup, &segment), 10);
}

/// The fenced master's replica, seen by recovery once the grant has run out.
fn length_after_lease_expiry(backup: &mut Memory, segment: &Segment) -> u32 {
    use ramkeep_wire::backup::{BackupRequest, BackupResponse};
    let request = BackupRequest::Inventory { master: segment.master, after: None };
    let later = Micros(NOW.0 + 10 * u64::from(LEASE_US));
    let answer = backup.handle_request(later, Party::server(ServerId(77)), request);
    match answer.response {
        BackupResponse::Inventory(shown) => shown[0].length,
        other => panic!("no inventory: {other:?}"),
    }
}

#[test]
fn the_frames_allocated_in_advance_stay_while_a_recovery_is_stuck() {
    let mut backup = backup(200);
    let mut crashed = Segment::new(ServerId(6), 1);
    send(&mut backup, crashed.grow(9), 0, OPEN);
    backup.fence(crashed.master);
    for id in 1..=30 {
        let ack = send(&mut backup, Segment::new(MASTER, id).grow(9), 0, OPEN);
        assert_eq!(ack.status, Done);
    }
    // Another program fills the file system. Cleaning needs the frames that are left.
    let store = backup.store_mut();
    store.limit_capacity(0);
    assert_eq!(store.max_frames() - 31, 16);
}

#[test]
fn a_large_part_that_leaves_from_its_frame_is_the_same_envelope() {
    let mut backup = enlisted_on(MemoryStore::new(Geometry::new(4, 1 << 20).unwrap()));
    send(&mut backup, Segment::new(MASTER, 1).grow(100_000), 0, OPEN);
    let payload = &postcards::encode(&BackupRequest::Fetch {
        master: MASTER,
        segment: SEGMENT,
        offset: 7,
        length: 90_000,
    });
    let to = Party::server(BACKUP);
    let from = Party::server(MASTER);
    let header = Header::new(Kind::BackupRequest, 1, to, from);
    let request = Envelope { header, payload };
    let mut copied = Vec::new();
    backup.answer(NOW, &mut BackupConnection::new(1), &request, &mut copied, None).unwrap();
    assert!(envelope::parse(&copied).is_ok_and(|whole| whole.is_some()));
    for room in [0, 20, 50_000, copied.len()] {
        let socket = |front: &[u8], back: &[u8]| {
            assert!([front, back].concat() == copied);
            room
        };
        let direct = ramkeep_rpc::DirectSender::new(&socket, 1);
        let mut out = Vec::new();
        backup
            .answer(NOW, &mut BackupConnection::new(1), &request, &mut out, Some(&direct))
            .unwrap();
        assert!(out == copied[room..]);
    }
}

planted::caught! {
    ramkeep_backup::mutants::ACCEPT_STALE_EPOCH => a_lower_epoch_is_refused_and_a_higher_one_adopted_without_a_byte,
    ramkeep_backup::mutants::SHOW_INCOMPLETE => a_copy_under_way_is_invisible_until_it_is_complete,
    ramkeep_backup::mutants::HEAR_FENCED => a_lease_is_granted_when_asked_for_and_done,
}
