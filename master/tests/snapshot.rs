//! A master's part in a snapshot: the steps, their limits, and the export beside the cleaner.

use std::collections::BTreeMap;

use proptest::prelude::*;
use ramkeep_master::core::MasterConfig;
use ramkeep_master::mutants;
use ramkeep_master::store::Cleaned;
use ramkeep_wire::coordinator::Settings;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::Entry;
use ramkeep_wire::limits::{MAX_SNAPSHOT_PAUSE, SNAPSHOT_IDLE_TIMEOUT, SNAPSHOT_PART};
use ramkeep_wire::segment::entries;
use ramkeep_wire::snapshot::SnapshotResponse::{Done, NotYet, Refused};
use ramkeep_wire::snapshot::SnapshotStep::{Advance, End, List, Pause, Prepare, Resume};
use ramkeep_wire::snapshot::{
    CutId, SnapshotRefusal, SnapshotRequest, SnapshotResponse, SnapshotStep,
};
use ramkeep_wire::{SegmentId, Version, postcards};

use crate::rig::{Rig, TABLE, master_config, mutate, whole};

const PREPARE: SnapshotStep = Prepare { write_delay_us: 0 };
const LIST: SnapshotStep = List { from: SegmentId(0) };

/// The versions of the live objects, by key.
type Objects = BTreeMap<Vec<u8>, Version>;

/// Takes snapshots of a master that has one table and no backups.
struct Driver {
    rig: Rig,
    cut: CutId,
    objects: Objects,
}

impl Driver {
    fn without_lease(segment_size: u32, seed: u64) -> Self {
        let usual = master_config(0);
        let settings = Settings { lease_us: 60_000_000, segment_size, ..usual.settings };
        let memory = (72 << 10) + 24 * u64::from(segment_size);
        let rig = Rig::new(MasterConfig { settings, memory, seed, ..usual });
        rig.store().take_tablets(&[whole(TABLE)]).unwrap();
        Self { rig, cut: CutId { snapshot: [1; 16], attempt: 1 }, objects: Objects::new() }
    }

    fn new(segment_size: u32) -> Self {
        let mut driver = Self::without_lease(segment_size, 1);
        driver.rig.grant_lease();
        driver
    }

    fn ask_for_bytes(&self, step: SnapshotStep) -> (SnapshotResponse, Vec<u8>) {
        let cut = self.cut;
        let mut out = Vec::new();
        self.rig.master.handle_snapshot(self.rig.now, &SnapshotRequest { cut, step }, &mut out);
        let (response, bytes) = postcards::decode_front(&out).unwrap();
        (response, bytes.to_vec())
    }

    fn ask(&self, step: SnapshotStep) -> SnapshotResponse {
        self.ask_for_bytes(step).0
    }

    fn steps<const N: usize>(&self, steps: [SnapshotStep; N]) {
        for step in steps {
            assert_eq!(self.ask(step), Done);
        }
    }

    /// Cuts the log. Returns the lengths of its segments.
    fn cut(&self) -> BTreeMap<SegmentId, u32> {
        self.steps([PREPARE, Pause, Resume]);
        let SnapshotResponse::Segments { page, more, .. } = self.ask(LIST) else {
            panic!("the cut is durable");
        };
        assert!(!more);
        page.into_iter().collect()
    }

    fn fetch(&self, segment: SegmentId, length: u32) -> Vec<u8> {
        let offsets = (0..length).step_by(SNAPSHOT_PART);
        let parts = offsets.map(|offset| {
            self.ask_for_bytes(SnapshotStep::FetchUpTo { segment, offset, length: u32::MAX })
        });
        let bytes: Vec<u8> = parts.flat_map(|(_, bytes)| bytes).collect();
        assert_eq!(bytes.len(), length as usize);
        for (length, end) in [(5, 6), (u32::MAX, bytes.len().min(1 + SNAPSHOT_PART))] {
            let step = SnapshotStep::FetchUpTo { segment, offset: 1, length };
            assert_eq!(self.ask_for_bytes(step).1, bytes[1..end]);
        }
        bytes
    }

    /// Fetches and releases the segment that the master names.
    fn fetch_next(&self, lengths: &BTreeMap<SegmentId, u32>) -> Option<Vec<u8>> {
        let SnapshotResponse::Next { segment, .. } = self.ask(Advance { done: vec![] }) else {
            panic!("the export goes on");
        };
        let bytes = self.fetch(segment?, lengths[&segment?]);
        self.ask(Advance { done: vec![segment?] });
        Some(bytes)
    }

    /// Writes a value of `len` bytes, or removes the key if that is 0.
    fn mutate(&mut self, key: u8, len: usize) -> Status {
        let key = [key];
        let answer = mutate(self.rig.store(), TABLE, &key, (len > 0).then_some(&vec![7; len]));
        match (answer.status, len) {
            (Status::Ok, 0) => self.objects.remove(&key[..]),
            (Status::Ok, _) => self.objects.insert(key.to_vec(), answer.version),
            _ => None,
        };
        answer.status
    }

    fn clean(&self, steps: usize) {
        let works = |_: &usize| !matches!(self.rig.master.clean(Some(100)), Cleaned::Idle);
        (0..steps).take_while(works).count();
    }

    fn is_paused(&self) -> bool {
        self.rig.store().write_refusal() == Some(Status::RetryLater)
    }
}

fn live_objects(segments: &[Vec<u8>]) -> Objects {
    let mut newest = BTreeMap::new();
    for entry in segments.iter().flat_map(|bytes| entries(bytes)) {
        let (key, found) = match entry.unwrap().1 {
            Entry::Object(object) => (object.key, (object.version, false)),
            Entry::Tombstone(dead) => (dead.key, (dead.version, true)),
            _ => continue,
        };
        let known = newest.entry(key.to_vec()).or_insert(found);
        *known = found.max(*known);
    }
    let live = newest.into_iter().filter(|(_, (_, is_dead))| !is_dead);
    live.map(|(key, (version, _))| (key, version)).collect()
}

#[test]
fn a_pause_that_ends_by_itself_counts_only_if_the_log_has_not_grown() {
    for (writes, expected) in [(false, Done), (true, Refused(SnapshotRefusal::PauseEnded))] {
        let mut driver = Driver::new(8 << 10);
        driver.steps([PREPARE, Pause]);
        driver.rig.pass(MAX_SNAPSHOT_PAUSE / 2);
        // A repeated request does not make the pause longer.
        driver.steps([PREPARE, Pause]);
        assert!(driver.is_paused());
        driver.rig.pass(MAX_SNAPSHOT_PAUSE / 2);
        assert!(!driver.is_paused());
        if writes {
            driver.mutate(1, 10);
        }
        assert_eq!(driver.ask(Resume), expected);
        assert_eq!(driver.rig.store().is_exporting(), !writes);
    }
}

#[test]
fn nothing_is_shown_without_the_lease_or_out_of_turn() {
    let mut driver = Driver::without_lease(8 << 10, 1);
    let segment = SegmentId(1);
    let out_of_turn = Refused(SnapshotRefusal::OutOfTurn);
    assert_eq!(driver.ask(Pause), Refused(SnapshotRefusal::Forgotten));
    driver.steps([PREPARE]);
    assert_eq!(driver.ask(Resume), out_of_turn);
    driver.steps([Pause]);
    assert_eq!(driver.ask(LIST), out_of_turn);
    driver.steps([Resume]);
    assert_eq!(driver.ask(LIST), NotYet);
    assert_eq!(driver.ask(SnapshotStep::FetchUpTo { segment, offset: 0, length: 1 }), out_of_turn);
    driver.rig.grant_lease();
    assert!(matches!(driver.ask(LIST), SnapshotResponse::Segments { .. }));
    assert_eq!(driver.ask(Pause), out_of_turn);
    for (segment, offset) in [(segment, 8 << 10), (segment, u32::MAX), (SegmentId(u64::MAX), 0)] {
        assert_eq!(
            driver.ask(SnapshotStep::FetchUpTo { segment, offset, length: u32::MAX }),
            out_of_turn
        );
    }
    driver.rig.master.fence();
    assert_eq!(driver.ask(LIST), Refused(SnapshotRefusal::NoMaster));
}

#[test]
fn another_snapshot_waits_for_the_end_or_the_silence_of_the_first() {
    let mut driver = Driver::new(8 << 10);
    driver.cut();
    let first = driver.cut;
    driver.cut.snapshot = [2; 16];
    assert_eq!(driver.ask(PREPARE), Refused(SnapshotRefusal::Busy));
    let end = End { corrupt: None };
    assert_eq!(driver.ask(end.clone()), Refused(SnapshotRefusal::Forgotten));
    assert!(driver.rig.store().is_exporting());
    driver.rig.pass(SNAPSHOT_IDLE_TIMEOUT);
    assert!(!driver.rig.store().is_exporting());
    driver.steps([PREPARE, Pause, end]);
    assert!(!driver.is_paused());
    driver.cut = first;
    driver.cut();
}

#[test]
fn a_later_try_replaces_an_earlier_one_and_not_the_reverse() {
    let mut driver = Driver::new(8 << 10);
    driver.steps([PREPARE, Pause]);
    driver.cut.attempt = 2;
    driver.steps([PREPARE]);
    assert!(!driver.is_paused());
    driver.cut.attempt = 1;
    assert_eq!(driver.ask(PREPARE), Refused(SnapshotRefusal::OutOfTurn));
    assert_eq!(driver.ask(Pause), Refused(SnapshotRefusal::Forgotten));
}

#[test]
fn logs_of_equal_ids_and_keys_have_different_names() {
    let listed = |seed| {
        let mut driver = Driver::without_lease(8 << 10, seed);
        driver.rig.grant_lease();
        driver.cut();
        driver.ask(LIST)
    };
    assert_eq!(listed(1), listed(1));
    assert_ne!(listed(1), listed(2));
}

#[test]
fn an_eighth_of_the_log_is_copied_aside_then_the_cleaner_waits() {
    let mut driver = Driver::new(256 << 10);
    for key in 0..200 {
        assert_eq!(driver.mutate(key % 100, 20_000), Status::Ok);
    }
    let lengths = driver.cut();
    let objects = driver.objects.clone();
    let gone = |driver: &Driver| driver.rig.store().writer().log().cleaner_steps().gone;
    driver.clean(500);
    assert_eq!((gone(&driver), driver.rig.master.clean(Some(100))), (3, Cleaned::Waits));
    let mut segments = Vec::from_iter(driver.fetch_next(&lengths));
    driver.clean(500);
    assert_eq!(gone(&driver), 4, "the segment that waited is fetched first");
    segments.extend(std::iter::from_fn(|| driver.fetch_next(&lengths)));
    assert_eq!(live_objects(&segments), objects);
}

#[derive(Clone, Debug)]
enum Happening {
    Mutate(u8, usize),
    Clean(usize),
    Fetch,
}

fn happenings() -> impl Strategy<Value = Vec<Happening>> {
    let event = prop_oneof![
        12 => (0..100u8, 1..1_500usize).prop_map(|(key, len)| Happening::Mutate(key, len)),
        4 => (0..100u8).prop_map(|key| Happening::Mutate(key, 0)),
        4 => (1..6usize).prop_map(Happening::Clean),
        1 => Just(Happening::Fetch),
    ];
    prop::collection::vec(event, 0..500)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    #[ignore = "long"]
    fn a_cut_at_any_step_of_the_cleaner_reads_as_the_store_was(
        before in happenings(),
        during in happenings(),
    ) {
        let mut driver = Driver::new(8 << 10);
        let mut cut = None;
        let mut segments = Vec::new();
        for part in [before, during] {
            for happening in part {
                match (happening, &cut) {
                    (Happening::Mutate(key, len), _) => drop(driver.mutate(key, len)),
                    (Happening::Clean(steps), _) => driver.clean(steps),
                    (Happening::Fetch, Some((lengths, _))) => {
                        segments.extend(driver.fetch_next(lengths));
                    }
                    (Happening::Fetch, None) => {}
                }
            }
            cut.get_or_insert_with(|| (driver.cut(), driver.objects.clone()));
        }
        let (lengths, objects) = cut.unwrap();
        segments.extend(std::iter::from_fn(|| driver.fetch_next(&lengths)));
        prop_assert_eq!(segments.len(), lengths.len());
        prop_assert_eq!(live_objects(&segments), objects);
    }
}

/// A reader of the snapshot would commit a transaction whose locks a power failure can still lose.
#[test]
fn a_snapshot_has_no_transaction_that_a_power_failure_aborts() {
    let mut driver = Driver::new(4_096);
    driver.rig.store().durability().enable_disk_sync();
    assert_eq!(driver.mutate(1, 100), Status::Ok);
    // A vote waits for the disks in this way, as `store/syncing.rs` shows.
    let vote = driver.rig.store().await_sync();
    assert_eq!(driver.mutate(2, 100), Status::Ok);
    driver.steps([PREPARE, Pause, Resume]);
    assert_eq!(driver.ask(LIST), NotYet);
    // The plain write behind the vote need not be synced.
    driver.rig.store().durability().set_synced(vote);
    assert!(matches!(driver.ask(LIST), SnapshotResponse::Segments { .. }));
}

planted::caught! {
    mutants::EXPORT_UNSYNCED_LOCKS => a_snapshot_has_no_transaction_that_a_power_failure_aborts,
    mutants::EXPORT_WITHOUT_LEASE => nothing_is_shown_without_the_lease_or_out_of_turn,
}
