//! Frames on a disk: what a power failure leaves, the budgets, and replicas that leave RAM.

use std::time::Duration;

use proptest::prelude::*;
use ramkeep_backup::{
    Area, Backup, BackupConnection, DiskOptions, FrameStore, Frames, MemoryStore, REVIEW_INTERVAL,
    ServerRam,
};
use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::disk::{DiskLimit, DiskState, SyncMark};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::order::LogEnd;
use ramkeep_wire::replicate::{ReplicateAck, ReplicateStatus, flags};
use ramkeep_wire::*;

use crate::common::*;

const WALL: WallTime = WallTime(1_800_000_000_000_000);
const SECOND: Duration = Duration::from_secs(1);

/// A backup on a disk, with its clock.
struct Machine {
    backup: Memory,
    now: Micros,
    options: DiskOptions,
}

impl Machine {
    fn new(options: DiskOptions) -> Self {
        // In `play`, each of 40 events may leave a copy that waits for a sync.
        let mut store = MemoryStore::new(geometry(48));
        Frames::format(&mut store, BOOT).unwrap();
        store.put_on_disk();
        Self::start(store, BOOT, options)
    }

    fn start(store: MemoryStore, boot: BootId, options: DiskOptions) -> Self {
        let mut backup = Backup::open(store, boot, Micros(0)).unwrap();
        backup.set_disk_options(options);
        backup.assign(CLUSTER, BACKUP, LEASE_US).unwrap();
        let now = NOW;
        Self { backup, now, options }
    }

    fn restart(self) -> Self {
        let boot = self.backup.boot();
        Self::start(self.backup.into_store(), boot, self.options)
    }

    fn reboot(self, is_written: impl FnMut() -> bool) -> Self {
        let boot = BootId([self.backup.boot().0[0] + 1; 16]);
        let mut store = self.backup.into_store();
        store.lose_power(is_written);
        Self::start(store, boot, self.options)
    }

    fn send(&mut self, segment: &Segment, offset: u32, flags: u8) -> ReplicateAck {
        let message = segment.message(offset, flags);
        let ack = self.backup.handle_replicate(self.now, segment.master, &message);
        check(&self.backup);
        ack
    }

    /// The length that the disk has of a replica.
    fn synced(&mut self, segment: &Segment) -> u32 {
        let ack = self.send(segment, segment.bytes.len() as u32, flags::ON_DISK);
        assert_ne!(ack.flags & flags::ON_DISK, 0, "{ack:?}");
        ack.length
    }

    fn state(&mut self, segment: &Segment) -> DiskState {
        DiskState::from_flags(self.send(segment, segment.bytes.len() as u32, flags::LEASE).flags)
    }

    /// Begins a sync if one is due.
    fn begin(&mut self) -> bool {
        let is_due = self.backup.sync_due().is_some_and(|due| due <= self.now);
        if is_due {
            self.backup.begin_sync(self.now, WallTime(WALL.0 + self.now.0));
            self.backup.store_mut().begin_sync();
        }
        is_due
    }

    fn finish(&mut self) {
        self.backup.store_mut().finish_sync();
        self.backup.finish_sync(self.now, Ok(()));
        check(&self.backup);
    }

    /// Runs the syncs that are due, and counts them.
    fn sync(&mut self) -> usize {
        std::iter::from_fn(|| self.begin().then(|| self.finish())).count()
    }

    fn fetch(&mut self, segment: &Segment) -> (BackupResponse, Vec<u8>) {
        let request =
            BackupRequest::Fetch { master: MASTER, segment: segment.id, offset: 0, length: SIZE };
        let answer = self.backup.handle_request(self.now, Party::server(MASTER), request);
        (answer.response, answer.bytes.to_vec())
    }

    /// The replica of a segment, which must match its certificate.
    fn replica(&mut self, segment: &Segment) -> Option<ReplicaInfo> {
        self.fetch(segment);
        while let Some(frame) = self.backup.poll_load() {
            self.backup.handle_loaded(self.now, frame, true);
        }
        verified(&mut self.backup, segment)
    }

    /// Whether the leader would take this replica as proof of a log's end.
    fn proves_end(&self, replica: &ReplicaInfo) -> bool {
        replica.boot == self.backup.boot()
    }
}

fn every(sync_every: Duration) -> DiskOptions {
    DiskOptions { sync_every, ..DiskOptions::default() }
}

/// Only messages for the newest heads ask for a lease.
#[test]
fn a_copy_that_heals_a_closed_head_has_no_time() {
    let mut machine = Machine::new(every(SECOND));
    let mut segment = Segment::new(MASTER, 1);
    machine.send(segment.grow(700), 0, OPEN | flags::CLOSED);
    machine.sync();
    let replica = machine.reboot(|| false).replica(&segment).unwrap();
    let mark = SyncMark::from_boot(replica.boot).unwrap();
    assert_eq!((replica.closed, mark.received), (true, WallTime(0)));
}

#[test]
fn a_sudden_power_failure_leaves_the_checkpoint_and_its_time() {
    let mut machine = Machine::new(every(SECOND));
    let mut segment = Segment::new(MASTER, 1);
    let ack = machine.send(segment.grow(700), 0, OPEN | flags::LEASE);
    assert_ne!(ack.flags & flags::UNSYNCED, 0);
    assert_eq!(machine.sync(), 0, "writes share a sync");
    machine.now = NOW + SECOND / 4;
    assert_eq!((machine.sync(), machine.synced(&segment)), (2, 700));
    machine.send(segment.grow(700), 700, MORE);

    let mut machine = machine.reboot(|| true);
    let replica = machine.replica(&segment).unwrap();
    let mark = SyncMark::from_boot(replica.boot).unwrap();
    assert_eq!((replica.length, mark.received), (700, WallTime(WALL.0 + NOW.0)));

    machine.backup.seal();
    machine.sync();
    let again = machine.reboot(|| false).replica(&segment);
    assert_eq!(again, Some(replica), "a later seal proves nothing");
}

#[test]
fn a_replica_that_cannot_change_proves_its_end_after_a_reboot() {
    let seal = |mut machine: Machine| {
        machine.backup.seal();
        machine
    };
    let fence = |mut machine: Machine| {
        machine.backup.fence(MASTER);
        machine
    };
    for stop in [seal, fence, Machine::restart] {
        let mut machine = Machine::new(every(SECOND));
        let mut segment = Segment::new(MASTER, 1);
        machine.send(segment.grow(700), 0, OPEN);
        let mut machine = stop(machine);
        let late = machine.send(segment.grow(9), 700, MORE | flags::LEASE);
        assert!(late.status != ReplicateStatus::Done && late.lease_us == 0);
        assert!(!machine.backup.is_synced());
        machine.sync();
        assert!(machine.backup.is_synced());

        let mut machine = machine.reboot(|| false).reboot(|| false);
        let replica = machine.replica(&segment).unwrap();
        assert!(replica.length == 700 && machine.proves_end(&replica));
    }
}

#[test]
fn a_secured_end_survives_a_power_failure_on_a_backup_that_lacked_it() {
    for restarts in [false, true] {
        let mut machine = Machine::new(every(SECOND));
        let mut segment = Segment::new(MASTER, 1);
        machine.send(segment.grow(700), 0, OPEN);
        let mut machine = if restarts { machine.restart() } else { machine };
        machine.backup.fence(MASTER);
        machine.now = NOW + 10 * SECOND;
        machine.sync();
        let certificate = segment.grow(200).certificate(900, false);
        let end = LogEnd { segment: segment.id, length: 900, epoch: segment.epoch, certificate };
        let mut part = None;
        loop {
            let request = BackupRequest::SecureEnd { master: MASTER, end, part: part.take() };
            let leader = Party::coordinator(PeerId(1));
            match machine.backup.handle_request(machine.now, leader, request).response {
                BackupResponse::Lacks(at) => {
                    part = Some((at, segment.bytes[at as usize..].to_vec()));
                }
                BackupResponse::NotYet { .. } => assert!(machine.sync() > 0),
                BackupResponse::Done => break,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(machine.reboot(|| false).replica(&segment).unwrap().length, 900);
    }
}

#[test]
fn an_end_is_not_secured_by_the_unsynced_checkpoint_of_a_killed_process() {
    let mut machine = Machine::new(every(SECOND));
    let mut segment = Segment::new(MASTER, 1);
    machine.send(segment.grow(700), 0, OPEN);
    machine.backup.fence(MASTER);
    assert!(machine.begin());
    machine.finish();
    assert!(machine.begin());

    let mut machine = machine.restart();
    machine.backup.fence(MASTER);
    let certificate = segment.certificate(700, false);
    let end = LogEnd { segment: segment.id, length: 700, epoch: segment.epoch, certificate };
    let secure = |machine: &mut Machine| {
        let request = BackupRequest::SecureEnd { master: MASTER, end, part: None };
        machine.backup.handle_request(NOW, Party::coordinator(PeerId(1)), request).response
    };
    assert!(matches!(secure(&mut machine), BackupResponse::NotYet { .. }));
    machine.sync();
    assert_eq!(secure(&mut machine), BackupResponse::Done);
    assert_eq!(machine.reboot(|| false).replica(&segment).unwrap().length, 700);
}

/// A power failure can bring back the header of a freed frame, over the bytes of its next replica.
#[test]
fn a_freed_copy_that_returns_does_not_displace_its_equal() {
    for mut bits in 0..64 {
        let mut machine = Machine::new(every(SECOND));
        let mut other = Segment::new(ServerId(MASTER.0 + 1), 1);
        let mut segment = Segment::new(MASTER, 1);
        // This gives the newer copy the lower frame.
        machine.send(other.grow(100), 0, OPEN);
        machine.send(segment.grow(100), 0, OPEN | CLOSE);
        let mut machine = machine.restart();
        machine.backup.free_master(other.master);
        machine.send(&segment, 0, OPEN | CLOSE);

        let mut machine = machine.restart();
        machine.sync();
        machine.send(&other, 0, OPEN);
        let mut machine = machine.reboot(|| {
            bits = u8::rotate_right(bits, 1);
            bits >= 0x80
        });
        assert_eq!(machine.replica(&segment).unwrap().length, 100);
    }
}

planted::caught! {
    ramkeep_backup::mutants::EVICT_LENT_FRAME =>
        lent_replicas_stay_in_ram_and_the_others_leave_it_although_there_is_room,
    ramkeep_backup::mutants::TRUST_LENT_PAGES =>
        a_lent_replica_that_the_kernel_has_dropped_is_loaded_again,
    ramkeep_backup::mutants::PIN_BEYOND_ROOM =>
        lent_replicas_give_way_beyond_the_room_until_their_master_crashes,
    ramkeep_backup::mutants::FAILED_DISK_TAKES_ALL_RAM =>
        after_a_failed_sync_new_replicas_take_only_the_ram_beyond_the_bound,
    ramkeep_backup::mutants::INHERIT_IN_FRAME_ORDER =>
        a_freed_copy_that_returns_does_not_displace_its_equal,
    ramkeep_backup::mutants::FORGET_FAILED_SYNC =>
        a_restart_writes_what_a_failed_sync_has_left_in_the_cache,
    ramkeep_backup::mutants::TRUST_INHERITED_CHECKPOINT =>
        a_checkpoint_of_a_killed_process_frees_no_older_copy_until_it_is_synced,
    ramkeep_backup::mutants::TRUST_INHERITED_CHECKPOINT =>
        an_end_is_not_secured_by_the_unsynced_checkpoint_of_a_killed_process,
    ramkeep_backup::mutants::SECURED_UNSYNCED =>
        a_secured_end_survives_a_power_failure_on_a_backup_that_lacked_it,
}

/// Sends a message over a connection, and returns the acknowledgements that leave at once.
fn answer(
    machine: &mut Machine,
    link: &mut BackupConnection,
    segment: &Segment,
    flags: u8,
) -> Vec<u8> {
    let mut payload = Vec::new();
    let mut bytes = Vec::new();
    let mut out = Vec::new();
    segment.message(0, flags).write(&mut payload);
    let to = Party::server(BACKUP);
    let from = Party::server(MASTER);
    envelope::append(&mut bytes, Header::new(Kind::Replicate, 1, to, from), &payload);
    let (envelope, _) = envelope::parse(&bytes).unwrap().unwrap();
    machine.backup.answer(machine.now, link, &envelope, &mut out, None).unwrap();
    out
}

fn released(machine: &Machine, link: &mut BackupConnection) -> Vec<ReplicateAck> {
    let mut out = Vec::new();
    link.release(&machine.backup, &mut out);
    let acks = out.chunks(envelope::HEADER_LEN + ReplicateAck::LEN);
    acks.map(|ack| ReplicateAck::read(&ack[envelope::HEADER_LEN..]).unwrap()).collect()
}

#[test]
fn with_an_interval_of_zero_acknowledgements_wait_for_their_sync() {
    let mut machine = Machine::new(every(Duration::ZERO));
    let mut segment = Segment::new(MASTER, 1);
    let link = &mut BackupConnection::new(1);
    assert_eq!(answer(&mut machine, link, segment.grow(100), OPEN), []);
    assert!(machine.begin());
    assert_eq!(answer(&mut machine, link, segment.grow(100), OPEN), []);
    let mut lengths = Vec::new();
    for _ in 0..3 {
        machine.finish();
        lengths.push(Vec::from_iter(released(&machine, link).iter().map(|ack| ack.length)));
        machine.begin();
    }
    assert_eq!(lengths, [vec![], vec![100], vec![200]]);

    answer(&mut machine, link, segment.grow(100), OPEN);
    assert!(machine.begin());
    machine.backup.finish_sync(NOW, Err("it is gone".into()));
    assert_eq!(released(&machine, link)[0].status, ReplicateStatus::Refused);
    let refused = machine.send(segment.grow(100), 300, MORE);
    assert_eq!(refused.status, ReplicateStatus::Refused);

    let mut machine = machine.reboot(|| false);
    let replica = machine.replica(&segment).unwrap();
    assert!(replica.length == 200 && machine.proves_end(&replica));
}

#[test]
fn a_master_is_told_when_the_sync_that_it_asked_for_has_ended() {
    let mut machine = Machine::new(every(SECOND));
    let mut segment = Segment::new(MASTER, 1);
    let link = &mut BackupConnection::new(1);
    answer(&mut machine, link, segment.grow(100), OPEN);
    assert!(!link.holds(), "nobody has asked");
    for _ in 0..2 {
        assert_ne!(answer(&mut machine, link, &segment, flags::ON_DISK), []);
    }
    assert_eq!(released(&machine, link), []);
    assert_eq!(machine.sync(), 2);
    let notices = released(&machine, link);
    let acks = Vec::from_iter(notices.iter().map(|notice| (notice.status, notice.length)));
    assert_eq!(acks, [(ReplicateStatus::Synced, 100)]);
    assert!(!link.holds());
}

#[test]
fn a_disk_that_hangs_is_late_then_at_its_budget_then_slow() {
    let battery = 4 * SECOND;
    let mut machine = Machine::new(DiskOptions { battery, ..every(SECOND) });
    let mut segment = Segment::new(MASTER, 1);
    machine.send(segment.grow(100), 0, OPEN | CLOSE);
    assert!(machine.begin());
    let states = [700, 900, 2_100, 4_100].map(|ms| {
        machine.now = NOW + Duration::from_millis(ms);
        machine.state(&segment)
    });
    use DiskState::{AtBudget, Good, Late, Slow};
    assert_eq!(states, [Good, Late, AtBudget, Slow]);
    machine.finish();
    machine.sync();
    let report = machine.backup.disk_report(machine.now);
    assert_eq!((report.state, report.limited_by), (Good, Some(DiskLimit::Battery)));
    assert!(report.rate < 100_000, "{report:?}");
    let later = machine.backup.disk_report(machine.now + 6 * SECOND);
    assert_eq!((later.limited_by, later.unwritten, later.written), (None, 0, 100));
}

#[test]
fn masters_are_held_back_at_half_of_what_the_battery_allows() {
    // The first rate, 8 MiB/s, writes 32 KiB in this time.
    let battery = Duration::from_micros(3_907);
    let mut machine = Machine::new(DiskOptions { battery, ..every(SECOND) });
    let states = [1, 2, 3].map(|id| {
        let ack = machine.send(Segment::new(MASTER, id).grow(8_000), 0, OPEN);
        DiskState::from_flags(ack.flags)
    });
    assert_eq!(states, [DiskState::Good, DiskState::Good, DiskState::AtBudget]);
}

#[test]
fn after_a_failed_sync_the_backup_goes_on_in_memory_and_says_so() {
    let mut machine = Machine::new(every(SECOND));
    let mut segment = Segment::new(MASTER, 1);
    machine.send(segment.grow(100), 0, OPEN);
    assert_eq!(machine.synced(&segment), 0);
    assert!(machine.begin());
    machine.backup.finish_sync(NOW, Err("it is gone".into()));
    let ack = machine.send(segment.grow(100), 100, CLOSE);
    assert_eq!(ack.status, ReplicateStatus::Done);
    assert_eq!(DiskState::from_flags(ack.flags), DiskState::Failed);
    assert_eq!((machine.sync(), machine.synced(&segment)), (0, 0));
    assert_eq!(machine.backup.disk_report(NOW).error.unwrap(), "it is gone");
    assert_eq!(machine.replica(&segment).unwrap().length, 200);
}

#[test]
fn only_synced_closed_replicas_leave_ram_and_a_fetch_brings_them_back() {
    let replica_memory = Some(2 * u64::from(SIZE));
    let mut machine = Machine::new(DiskOptions { replica_memory, ..every(SECOND) });
    let segments = [(1, CLOSE), (2, CLOSE), (3, MORE), (4, MORE)].map(|(id, flags)| {
        let mut segment = Segment::new(MASTER, id);
        machine.send(segment.grow(100), 0, OPEN | flags);
        segment
    });
    let evicted = |machine: &mut Machine| {
        std::iter::from_fn(|| machine.backup.poll_evict(machine.now)).count()
    };
    assert_eq!(evicted(&mut machine), 0);
    machine.sync();
    assert_eq!(evicted(&mut machine), 2);
    assert_eq!(machine.fetch(&segments[2]).1, segments[2].bytes);

    for was_read in [false, true] {
        assert!(matches!(machine.fetch(&segments[0]).0, BackupResponse::NotYet { .. }));
        let frame = machine.backup.poll_load().unwrap();
        machine.backup.handle_loaded(NOW, frame, was_read);
        assert_eq!(evicted(&mut machine), 0, "it waits for its fetch");
        let (response, bytes) = machine.fetch(&segments[0]);
        assert_eq!(response == BackupResponse::Unknown, !was_read);
        assert_eq!(bytes == segments[0].bytes, was_read);
    }
    assert_eq!(evicted(&mut machine), 1);
    assert_eq!(machine.backup.disk_report(NOW).resident, 2 * u64::from(SIZE));
}

#[test]
fn lent_replicas_stay_in_ram_and_the_others_leave_it_although_there_is_room() {
    let replica_memory = Some(10 * u64::from(SIZE));
    let mut machine = Machine::new(DiskOptions { replica_memory, ..every(SECOND) });
    let [first, second, third] = [1, 2, 3].map(|id| {
        let mut segment = Segment::new(MASTER, id);
        machine.send(segment.grow(100), 0, OPEN | CLOSE);
        segment.id
    });
    machine.sync();
    let resident_after = |machine: &mut Machine, seconds| {
        for _ in 0..seconds {
            machine.now = machine.now + SECOND;
            while machine.backup.poll_evict(machine.now).is_some() {}
        }
        machine.backup.disk_report(machine.now).resident / u64::from(SIZE)
    };
    let loan = machine.backup.lend(MASTER, first).unwrap();
    assert_eq!([resident_after(&mut machine, 1), resident_after(&mut machine, 9)], [3, 1]);

    assert!(machine.backup.lend(MASTER, second).is_none(), "no worker reads the disk");
    let frame = machine.backup.poll_load().unwrap();
    machine.backup.handle_loaded(machine.now, frame, true);
    let later = machine.backup.lend(MASTER, second).unwrap();
    assert_eq!(resident_after(&mut machine, 10), 2);

    let needed = |all: &[_]| machine.backup.memory_needed_to_lend(MASTER, all.iter().copied());
    assert_eq!(needed(&[first, second]), None);
    assert_eq!(needed(&[first, second, third]), Some(16 * u64::from(SIZE)));
    drop((loan, later));
    assert_eq!(resident_after(&mut machine, 5), 0);
}

const RAM: u64 = 1 << 30;

impl Machine {
    /// A backup in a server with plenty of RAM, and with so many closed and synced replicas.
    fn with_replicas(count: u64) -> Self {
        let ram = Some(ServerRam { total: RAM, beyond_bound: 3 * u64::from(SIZE) });
        let mut machine = Self::new(DiskOptions { ram, ..every(SECOND) });
        (1..=count).for_each(|id| assert_eq!(machine.store(id), ReplicateStatus::Done));
        machine.sync();
        machine
    }

    fn store(&mut self, id: u64) -> ReplicateStatus {
        self.send(Segment::new(MASTER, id).grow(100), 0, OPEN | CLOSE).status
    }

    fn leave_room_for(&mut self, frames: u64) {
        self.backup.set_anonymous_ram(RAM - RAM / 32 - (32 << 20) - frames * u64::from(SIZE));
    }

    /// The frames in RAM, once all have left it that should.
    fn resident(&mut self) -> u64 {
        self.now = self.now + 10 * SECOND;
        while self.backup.poll_evict(self.now).is_some() {}
        check(&self.backup);
        self.backup.disk_report(self.now).resident / u64::from(SIZE)
    }

    /// Runs so many steps of the review, and returns how many replicas were loaded in each.
    fn review(&mut self, steps: usize, is_in_ram: bool) -> Vec<usize> {
        let step = |_| {
            self.now = self.now + REVIEW_INTERVAL;
            while let Some(review) = self.backup.poll_review(self.now) {
                self.backup.handle_reviewed(self.now, review, is_in_ram);
            }
            let loads = Vec::from_iter(std::iter::from_fn(|| self.backup.poll_load()));
            loads.iter().for_each(|frame| self.backup.handle_loaded(self.now, *frame, true));
            check(&self.backup);
            loads.len()
        };
        (0..steps).map(step).collect()
    }
}

#[test]
fn replicas_leave_ram_only_when_the_server_needs_it_and_the_lent_and_the_latest_stay() {
    let mut machine = Machine::with_replicas(30);
    let loans = [1, 2].map(|id| machine.backup.lend(MASTER, SegmentId(id)).unwrap());
    assert_eq!(machine.resident(), 30);

    machine.leave_room_for(20);
    assert_eq!(machine.resident(), 20);
    machine.leave_room_for(0);
    assert_eq!(machine.resident(), loans.len() as u64 + 12);
    let is_in_ram =
        [1, 3, 18, 19, 30].map(|id| machine.backup.lend(MASTER, SegmentId(id)).is_some());
    assert_eq!(is_in_ram, [true, false, false, true, true]);
    assert_eq!(machine.backup.memory_needed_to_lend(MASTER, (1..=30).map(SegmentId)), None);
}

#[test]
fn a_lent_replica_that_the_kernel_has_dropped_is_loaded_again() {
    let mut machine = Machine::with_replicas(5);
    let loans = [1, 2].map(|id| machine.backup.lend(MASTER, SegmentId(id)).unwrap());
    assert_eq!(machine.review(5, true), [0; 5]);
    assert_eq!(machine.review(5, false), [0, 0, 0, 1, 1]);
    assert_eq!(machine.resident(), 2);

    // The loads pause if the kernel takes those pages too, and the report stays true.
    assert_eq!(machine.review(20, false).into_iter().sum::<usize>(), 4);
    assert_eq!(machine.resident(), 0);
    machine.now = machine.now + 60 * SECOND;
    assert_eq!(machine.review(5, false).into_iter().sum::<usize>(), 2);

    // A restart leaves the replicas in the page cache.
    drop(loans);
    let mut machine = machine.restart();
    machine.sync();
    machine.review(5, true);
    assert_eq!(machine.resident(), 5);
}

#[test]
fn one_loss_late_in_a_sweep_does_not_pause_the_loads() {
    let mut machine = Machine::with_replicas(5);
    let _loans = [1, 2, 3, 4, 5].map(|id| machine.backup.lend(MASTER, SegmentId(id)).unwrap());
    machine.review(4, true);
    assert_eq!(machine.review(11, false), [1; 11]);
}

#[test]
fn lent_replicas_give_way_beyond_the_room_until_their_master_crashes() {
    let mut machine = Machine::with_replicas(30);
    machine.leave_room_for(20);
    let lend_all = |machine: &mut Machine| {
        Vec::from_iter((1..=30).map(|id| machine.backup.lend(MASTER, SegmentId(id)).unwrap()))
    };
    let _loans = lend_all(&mut machine);
    assert_eq!(machine.resident(), 20);
    lend_all(&mut machine);
    assert_eq!(machine.backup.poll_load(), None, "a renewal needs no load");

    let loads = |machine: &mut Machine| machine.review(30, false).into_iter().sum::<usize>();
    assert_eq!(loads(&mut machine), 20 - 12);
    machine.leave_room_for(15);
    machine.review(30, true);
    assert_eq!(machine.resident(), 15);
    machine.backup.fence(MASTER);
    machine.sync();
    assert_eq!(loads(&mut machine), 30);
    assert_eq!(machine.resident(), 30);

    let living = ServerId(MASTER.0 + 100);
    machine.send(Segment::new(living, 1).grow(100), 0, OPEN | CLOSE);
    assert!(machine.backup.lend(living, SegmentId(1)).is_none(), "the adoption needs the RAM");
    machine.leave_room_for(100);
    assert!(machine.backup.lend(living, SegmentId(1)).is_some());
}

#[test]
fn a_fetch_is_loaded_before_the_log_of_a_new_standby() {
    let mut machine = Machine::with_replicas(20);
    machine.leave_room_for(0);
    machine.resident();
    assert!((1..=8).all(|id| machine.backup.lend(MASTER, SegmentId(id)).is_none()));
    let last = Segment::new(MASTER, 8);
    assert!(matches!(machine.fetch(&last).0, BackupResponse::NotYet { .. }));
    let frame = machine.backup.poll_load().unwrap();
    machine.backup.handle_loaded(machine.now, frame, true);
    assert!(!machine.fetch(&last).1.is_empty());
}

#[test]
fn after_a_failed_sync_new_replicas_take_only_the_ram_beyond_the_bound() {
    let mut machine = Machine::with_replicas(5);
    machine.store(6);
    assert!(machine.begin());
    machine.backup.store_mut().fail_sync();
    machine.backup.finish_sync(machine.now, Err("Input/output error".to_owned()));
    let is_stored = [7, 8, 9, 10].map(|id| machine.store(id) == ReplicateStatus::Done);
    assert_eq!(is_stored, [true, true, true, false]);
}

/// The last release reads only the certificate slots, and rewrites only those.
#[test]
fn a_frame_that_the_last_release_has_used_again_is_not_hidden_by_its_checkpoint() {
    let mut machine = Machine::new(every(SECOND));
    let mut first = Segment::new(MASTER, 1);
    machine.send(first.grow(100), 0, OPEN | CLOSE);
    machine.sync();
    let area = machine.backup.area_of(MASTER, first.id).unwrap();

    let mut old = backup(16);
    let mut second = Segment::new(MASTER, 2);
    send(&mut old, second.grow(300), 0, OPEN);
    let theirs = old.store().bytes(old.area_of(MASTER, second.id).unwrap());
    for range in [0..128, 2048..2176, 4096..theirs.len()] {
        machine.backup.store_mut().write(area, range.start, &theirs[range]);
    }
    let mut machine = machine.reboot(|| true);
    assert_eq!(machine.replica(&first), None);
    let replica = machine.replica(&second).unwrap();
    assert!(replica.length == 300 && !machine.proves_end(&replica));
}

#[test]
fn replicas_without_a_stamp_get_their_checkpoints_only_in_their_cluster() {
    let mut old = backup(16);
    let mut segment = Segment::new(MASTER, 1);
    send(&mut old, segment.grow(300), 0, OPEN);
    let mut store = old.into_store();
    store.put_on_disk();
    let mut waiting = Backup::open(store, BOOT, Micros(0)).unwrap();
    waiting.seal();
    assert!(waiting.sync_due().is_none() && waiting.is_synced());

    let mut machine = Machine::start(waiting.into_store(), BOOT, every(SECOND));
    machine.sync();
    let mut machine = machine.reboot(|| false);
    let replica = machine.replica(&segment).unwrap();
    assert!(replica.length == 300 && machine.proves_end(&replica));
}

/// These bytes are stored data: they never change.
#[test]
fn a_header_page_has_its_checkpoints_and_stamps_at_their_places() {
    let mut machine = Machine::new(every(SECOND));
    let mut segment = Segment::new(MASTER, 1);
    machine.send(segment.grow(100), 0, OPEN | flags::LEASE);
    machine.synced(&segment);
    machine.sync();
    machine.backup.seal();
    machine.sync();
    let area: Area = machine.backup.area_of(MASTER, segment.id).unwrap();
    let page = machine.backup.store().bytes(area);
    let stamp = b"\x05\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0";
    assert_eq!([&page[128..144], &page[2176..2192]], [stamp; 2]);
    let marks = [b"RKSYNC\0\0\0\0\xe8\x53\x5c\x18\xa3\x01", b"RKFINAL\0\0\0\0\0\0\0\0\0"];
    for (slot, mark) in [1024, 3072].into_iter().zip(marks) {
        assert_eq!(&page[slot + 32..slot + 48], mark);
        assert_eq!(page[slot + 8..slot + 32], page[8..32]);
        assert_eq!(page[slot + 48..slot + 124], page[48..124]);
    }
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Append(usize),
    Close,
    /// Another master overwrites the next free frame, and frees it again.
    Reuse,
    /// Begins or ends a sync.
    Disk,
    Kill,
    /// The running sync fails, and the process restarts.
    SyncFails,
    /// The bits say which sectors reached the disk.
    PowerFails(u64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (1..200usize).prop_map(Event::Append),
        1 => Just(Event::Close),
        2 => Just(Event::Reuse),
        12 => Just(Event::Disk),
        3 => Just(Event::Kill),
        1 => Just(Event::SyncFails),
        2 => any::<u64>().prop_map(Event::PowerFails),
    ]
}

/// Checks that no event loses bytes that were reported as synced. The master copies its segment to
/// each new process, under a new epoch while it is open.
fn play(events: &[Event]) {
    let mut machine = Machine::new(every(SECOND));
    let mut segment = Segment::new(MASTER, 1);
    let mut synced = 0;
    let mut is_syncing = false;
    let mut is_closed = false;
    machine.send(segment.grow(1), 0, OPEN);
    for &event in events {
        match event {
            Event::Append(_) if is_closed => {}
            Event::Append(count) => drop(machine.send(segment.grow(count), 0, OPEN)),
            Event::Close => {
                is_closed = true;
                machine.send(&segment, 0, CLOSE);
            }
            Event::Reuse => {
                let other = ServerId(MASTER.0 + 1);
                machine.send(Segment::new(other, 1).grow(10), 0, OPEN);
                machine.backup.free_master(other);
            }
            Event::Disk if std::mem::take(&mut is_syncing) => machine.finish(),
            Event::Disk => is_syncing = machine.begin(),
            Event::Kill | Event::SyncFails | Event::PowerFails(_) => {
                if matches!(event, Event::SyncFails) {
                    machine.backup.store_mut().fail_sync();
                }
                machine = match event {
                    Event::PowerFails(mut bits) => machine.reboot(|| {
                        bits = bits.rotate_left(1);
                        bits & 1 == 1
                    }),
                    _ => machine.restart(),
                };
                let kept = machine.replica(&segment).map_or(0, |replica| replica.length);
                assert!(kept >= synced, "{kept} of {synced} bytes are left");
                is_syncing = false;
                segment.epoch.0 += u32::from(!is_closed);
                machine.send(&segment, 0, if is_closed { OPEN | CLOSE } else { OPEN });
            }
        }
        synced = synced.max(machine.synced(&segment));
    }
}

#[test]
fn a_checkpoint_of_a_killed_process_frees_no_older_copy_until_it_is_synced() {
    use Event::{Append, Disk, Kill, PowerFails};
    let synced_copy = [Append(1), PowerFails(0), Disk, Disk, Disk, Disk, PowerFails(0)];
    let unsynced_checkpoint = [Kill, Disk, Disk, Disk, Kill];
    // Only sectors of the synced copy's frame reach the disk.
    let failure = [PowerFails(0x7000_0000_0000_0000)];
    play(&[&synced_copy[..], &unsynced_checkpoint, &failure].concat());
    // The same after further appends.
    let synced_copy = [Append(97), Append(111), Disk, Disk, Disk, Disk, Append(125), PowerFails(0)];
    let unsynced_checkpoint = [Kill, Append(179), Disk, Disk, Disk, Kill, Disk];
    let failure = [PowerFails(15_402_310_725_607_096_320)];
    play(&[&synced_copy[..], &unsynced_checkpoint, &failure].concat());
}

#[test]
fn a_restart_writes_what_a_failed_sync_has_left_in_the_cache() {
    // The first sync has the bytes, and the second their checkpoint.
    for good_syncs in 0..2 {
        let mut machine = Machine::new(every(SECOND));
        let mut segment = Segment::new(MASTER, 1);
        machine.send(segment.grow(700), 0, OPEN | CLOSE);
        for _ in 0..good_syncs {
            assert!(machine.begin());
            machine.finish();
        }
        assert!(machine.begin());
        machine.backup.store_mut().fail_sync();
        let mut machine = machine.restart();
        machine.sync();
        assert!(machine.backup.is_synced());
        assert_eq!(machine.reboot(|| false).replica(&segment).unwrap().length, 700);
    }
}

proptest! {
    #[test]
    fn what_was_reported_as_synced_outlives_kills_and_power_failures(
        events in prop::collection::vec(event(), 1..40),
    ) {
        play(&events);
    }
}
