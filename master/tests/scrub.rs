//! A master reads back and verifies its replicas, and replaces the damaged ones.

use std::time::Duration;

use ramkeep_master::core::{CHUNK, ScrubRequest};
use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::coordinator::DamagedReplica;
use ramkeep_wire::coordinator::ServerState::{Crashed, Up};
use ramkeep_wire::data::Status;
use ramkeep_wire::{SegmentId, ServerId};

use crate::rig::{OWNER, Rig, TABLE, corrupt, put, send_list, value_of, whole};

/// Closed, before the head.
const CLOSED: u64 = 3;

impl Rig {
    /// With that many backups, two copies of each segment, and some segments that are closed.
    fn with_closed_segments(backups: u64) -> Self {
        // Each of its segments takes more than one request.
        let mut rig = Self::with_backups(2, backups);
        rig.replicate();
        rig.store().take_tablets(&[whole(TABLE)]).unwrap();
        let mut number = 0_u64;
        while rig.store().writer().log().head() <= SegmentId(CLOSED) {
            rig.write(number);
            number += 1;
            rig.replicate();
        }
        rig.replicate();
        rig
    }

    fn write(&self, number: u64) {
        let value = vec![number as u8; 100_000];
        assert_eq!(put(self.store(), TABLE, &number.to_le_bytes(), &value), Status::Ok);
    }

    /// Answers one request, if there is one; whether a damaged replica was found.
    fn scrub(&mut self) -> Option<bool> {
        let ask = self.master.poll_scrub(CHUNK)?;
        Some(self.answer(&ask))
    }

    /// Scrubs at the ticks of an idle server. Returns the bytes that were read in each second.
    fn scrub_for(&mut self, seconds: usize, pass: Duration) -> Vec<u32> {
        let mut read = vec![0; seconds];
        for tick in 0..10 * seconds {
            self.now.0 += 100_000;
            if let Some(ask) = self.master.poll_paced_scrub(self.now, pass)
                && let BackupRequest::Fetch { length, .. } = ask.request
            {
                read[tick / 10] += length;
                assert!(!self.answer(&ask), "no replica is damaged");
            }
        }
        read
    }

    /// Returns whether a damaged replica was found.
    fn answer(&self, ask: &ScrubRequest) -> bool {
        let BackupRequest::Fetch { length: length @ ..=CHUNK, .. } = ask.request else {
            panic!("{ask:?}")
        };
        let (response, bytes) = self.backups[&ask.to].answer(self.now, &ask.request).unwrap();
        assert!(matches!(response, BackupResponse::Unknown) || bytes.len() == length as usize);
        self.master.handle_scrubbed(Some(&(response, bytes)))
    }

    /// Reads everything back a few times.
    fn scrub_all(&mut self) -> usize {
        let mut found = 0;
        for _ in 0..200 {
            found += usize::from(self.scrub() == Some(true));
            self.replicate();
        }
        found
    }

    /// A closed replica of the oldest segment.
    fn oldest(&self) -> (ServerId, SegmentId) {
        let (segment, backup) = self.closed().map(|(by, info)| (info.segment, by)).min().unwrap();
        (backup, segment)
    }

    fn damage(&mut self, name: (ServerId, SegmentId)) {
        let bytes = &mut self.replicas(name.0).get_mut(&name.1).unwrap().1;
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
    }

    /// Changes a byte of a segment in the master's memory, which is found out.
    fn corrupt(&self, segment: SegmentId) {
        let store = self.store();
        corrupt(store, segment, 5_000);
        store.mark_corrupt(segment);
    }

    fn copies(&self, segment: SegmentId) -> Vec<ServerId> {
        self.closed().filter(|(_, info)| info.segment == segment).map(|(by, _)| by).collect()
    }
}

#[test]
fn what_is_right_is_read_back_and_left_alone() {
    let mut rig = Rig::with_closed_segments(3);
    let before = rig.backups.clone();
    assert_eq!(rig.scrub_all(), 0);
    assert!(rig.backups == before && rig.freed.is_empty());
    assert!(rig.master.heartbeat().damaged.is_empty());
}

#[test]
fn a_damaged_replica_is_reported_and_made_anew_elsewhere() {
    let mut rig = Rig::with_closed_segments(3);
    let (backup, segment) = rig.oldest();
    rig.damage((backup, segment));
    assert_eq!(rig.scrub_all(), 1);
    let damaged = DamagedReplica { backup, master: OWNER, segment };
    assert_eq!(rig.master.heartbeat().damaged, [damaged]);
    let copies = rig.copies(segment);
    assert!(copies.len() == 2 && !copies.contains(&backup), "{copies:?}");
    assert_eq!(rig.master.stats().under_replicated, 0);
    assert!(rig.freed.contains(&(backup, segment)));
}

#[test]
fn where_there_is_no_other_backup_it_is_freed_and_made_anew_there() {
    let mut rig = Rig::with_closed_segments(2);
    let (backup, segment) = rig.oldest();
    let right = rig.replicas(backup)[&segment].1.clone();
    rig.damage((backup, segment));
    assert_eq!(rig.scrub_all(), 1);
    assert_eq!(rig.copies(segment).len(), 2);
    assert!(rig.replicas(backup)[&segment].1 == right);
    assert_eq!(rig.master.stats().under_replicated, 0);
}

#[test]
fn a_replica_that_its_backup_does_not_know_any_more_is_made_anew() {
    let mut rig = Rig::with_closed_segments(3);
    let (backup, segment) = rig.oldest();
    rig.replicas(backup).remove(&segment);
    assert_eq!(rig.scrub_all(), 1);
    assert_eq!(rig.copies(segment).len(), 2);
}

#[test]
fn a_replica_is_called_damaged_only_after_it_was_read_twice() {
    let mut rig = Rig::with_closed_segments(3);
    let name = rig.oldest();
    rig.damage(name);
    let reads_it = |rig: &Rig| {
        let ask = rig.master.poll_scrub(CHUNK).unwrap();
        let fetch =
            |segment| BackupRequest::Fetch { master: OWNER, segment, offset: 0, length: CHUNK };
        (ask.to, ask.request) == (name.0, fetch(name.1))
    };
    while !reads_it(&rig) {
        assert_eq!(rig.scrub(), Some(false));
    }
    assert_eq!(rig.scrub(), Some(false));
    while !reads_it(&rig) {
        assert_eq!(rig.scrub(), Some(false));
    }
    // The second time it is as it should be.
    rig.damage(name);
    assert_eq!(rig.scrub_all(), 0);
    assert!(rig.freed.is_empty());
}

#[test]
fn a_backup_that_does_not_answer_does_not_keep_others_from_being_read() {
    let rig = Rig::with_closed_segments(3);
    let silent = rig.master.poll_scrub(CHUNK).unwrap().to;
    assert!(!rig.master.handle_scrubbed(None));
    assert_ne!(rig.master.poll_scrub(CHUNK).unwrap().to, silent);
}

#[test]
fn a_growing_log_does_not_keep_a_pass_at_one_backup() {
    let mut rig = Rig::with_closed_segments(2);
    let head = |rig: &Rig| rig.store().writer().log().head();
    let mut numbers = 1_000..;
    let mut backups = Vec::new();
    while backups.len() < CLOSED as usize + 3 {
        let ask = rig.master.poll_scrub(CHUNK).unwrap();
        rig.answer(&ask);
        if matches!(ask.request, BackupRequest::Fetch { offset: 0, .. }) {
            backups.push(ask.to);
            let before = head(&rig);
            while head(&rig) == before {
                rig.write(numbers.next().unwrap());
                rig.replicate();
            }
        }
    }
    assert!(backups.iter().any(|backup| *backup != backups[0]), "{backups:?}");
}

#[test]
fn a_recovery_that_does_not_end_holds_up_reading_back_for_a_while_only() {
    let mut rig = Rig::with_closed_segments(4);
    assert!(rig.scrub().is_some());
    send_list(&rig.master, 2, &[(1, Up), (2, Up), (3, Up), (4, Up), (5, Crashed)]);
    assert_eq!(rig.scrub(), None);
    rig.now.0 += 6_000_000;
    rig.replicate();
    assert!(rig.scrub().is_some());
}

#[test]
fn a_segment_whose_memory_rots_is_written_anew_from_a_replica() {
    let mut rig = Rig::with_closed_segments(3);
    let (backup, segment) = rig.oldest();
    // One backup cannot supply the segment.
    rig.damage((backup, segment));
    let written = rig.master.stats().objects;
    rig.store().mark_corrupt(segment);
    for _ in 0..200 {
        rig.scrub();
        rig.replicate();
        let _ = rig.master.clean(Some(usize::MAX / 2));
    }
    let store = rig.store();
    assert!(store.writer().log().info(segment).is_none(), "it has left");
    for number in 0..written {
        assert_eq!(value_of(store, &number.to_le_bytes()).unwrap(), vec![number as u8; 100_000]);
    }
    assert!(rig.copies(segment).is_empty());
}

#[test]
fn a_segment_that_nobody_can_repair_keeps_no_help_from_others() {
    let mut rig = Rig::with_closed_segments(3);
    for number in 100..120 {
        rig.write(number);
        rig.replicate();
    }
    let (_, lost) = rig.oldest();
    let repaired = rig.closed().map(|(_, info)| info.segment).max().unwrap();
    assert!(repaired > lost);
    for backup in rig.copies(lost) {
        rig.damage((backup, lost));
    }
    for segment in [lost, repaired] {
        rig.corrupt(segment);
    }
    for _ in 0..400 {
        rig.scrub();
        rig.replicate();
        let _ = rig.master.clean(Some(usize::MAX / 2));
    }
    let is_there = |segment| rig.store().writer().log().info(segment).is_some();
    assert!(is_there(lost) && !is_there(repaired));
}

#[test]
fn a_pass_reads_every_replica_once_and_evenly() {
    let mut rig = Rig::with_closed_segments(3);
    let turn = 60 / rig.closed().count();
    let all: u32 = rig.closed().map(|(_, info)| info.length).sum();
    let pass = Duration::from_secs(60);
    // The first turn passes without a read.
    rig.scrub_for(turn, pass);
    let read = rig.scrub_for(60, pass);
    assert_eq!(read.iter().sum::<u32>(), all);
    assert!(read.iter().all(|bytes| *bytes < 3 * all / 60), "{read:?}");
}

#[test]
fn a_slow_pass_reads_a_replica_in_small_pieces_and_without_a_break() {
    let mut rig = Rig::with_closed_segments(3);
    let pass = Duration::from_secs(24 * 3_600);
    assert_eq!(rig.scrub_for(10, pass), [0; 10]);
    let replicas = rig.closed().count();
    rig.now.0 += pass.as_micros() as u64 / replicas as u64;
    assert_eq!(rig.scrub_for(10, pass), [8 << 10; 10]);
}

#[test]
fn corrupt_memory_is_repaired_at_once_however_rare_scrubbing_is() {
    for pass in [Duration::ZERO, Duration::MAX] {
        let mut rig = Rig::with_closed_segments(3);
        assert_eq!(rig.scrub_for(10, pass), [0; 10]);
        let (_, segment) = rig.oldest();
        rig.corrupt(segment);
        rig.scrub_for(1, pass);
        for _ in 0..200 {
            rig.replicate();
            let _ = rig.master.clean(Some(usize::MAX / 2));
        }
        assert!(rig.store().writer().log().info(segment).is_none(), "it has left");
    }
}
