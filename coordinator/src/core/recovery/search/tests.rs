//! A search, with backups that answer late, wrongly or never.

use ramkeep_wire::certificate::{Certificate, CertificateKey, SegmentKind};
use ramkeep_wire::{ClusterId, ReplicationEpoch};

use super::*;
use crate::core::recovery::progress::{RecoveryProgress, SearchPhase};

const M: ServerId = ServerId(1);
const B: ServerId = ServerId(2);
const NOW: Micros = Micros(1_000_000);
const LEASE: Duration = Duration::from_millis(200);

fn dead() -> CrashedLog {
    CrashedLog {
        replicas: 2,
        cluster: ClusterId([1; 16]),
        master: M,
        keys: CertificateKey([1; 32]).into(),
        floor: None,
        epochs: BTreeMap::new(),
        accepted: None,
        decided: None,
        is_partly_recovered: false,
    }
}

/// A backup that enlisted before M crashed, and knows of the crash.
fn there() -> LiveBackup {
    LiveBackup {
        boot: BootId([0; 16]),
        refuses: true,
        is_new: false,
        is_on_probation: false,
        is_cut_off: false,
    }
}

fn closed(segment: u64) -> ReplicaInfo {
    ReplicaInfo {
        master: M,
        segment: SegmentId(segment),
        kind: SegmentKind::Head,
        epoch: ReplicationEpoch(1),
        length: 1,
        closed: true,
        certificate: Certificate::NONE,
        boot: BootId([0; 16]),
        inherited: false,
    }
}

struct Bench {
    search: EndSearch,
    finder: EndFinder,
    gone: CrashedBackups,
    backups: BTreeMap<ServerId, LiveBackup>,
    now: Micros,
    asked: Vec<(u64, ServerId, BackupRequest)>,
    tokens: u64,
}

impl Bench {
    fn new() -> Self {
        Self {
            search: EndSearch::new(NOW, LEASE),
            finder: EndFinder::default(),
            gone: CrashedBackups::default(),
            backups: BTreeMap::from([(B, there())]),
            now: NOW,
            asked: Vec::new(),
            tokens: 0,
        }
    }

    fn poll(&mut self) -> SearchOutcome {
        let asked = &mut self.asked;
        let tokens = &mut self.tokens;
        let mut ask = |server, request| {
            *tokens += 1;
            asked.push((*tokens, server, request));
            Some(*tokens)
        };
        let finder = &self.finder;
        let gone = &mut self.gone;
        let now = self.now;
        let backups = &self.backups;
        self.search.poll(now, &dead(), backups, finder, gone, &mut ask)
    }

    /// The answer to the only query since the last one.
    fn answer(&mut self, response: Option<BackupResponse>) -> BackupRequest {
        assert_eq!(self.asked.len(), 1, "{:?}", self.asked);
        let (token, server, request) = self.asked.remove(0);
        let answer = response.map(|response| (response, Vec::new()));
        let finder = &mut self.finder;
        self.search.answered(self.now, &dead(), finder, server, token, answer);
        request
    }

    fn waits(&mut self) {
        assert!(matches!(self.poll(), SearchOutcome::Pending));
    }

    /// Advances the time until the next query is due.
    fn pass(&mut self) {
        self.now = self.search.due().expect("something to ask").max(self.now);
    }
}

#[test]
fn an_inventory_comes_in_pages_and_the_shorter_one_is_the_last() {
    let mut bench = Bench::new();
    let most = MAX_INVENTORY as u64;
    bench.waits();
    let page = (1..=most).map(closed).collect();
    let first = bench.answer(Some(BackupResponse::Inventory(page)));
    let asks = |after| BackupRequest::Inventory { master: M, after };
    assert_eq!(first, asks(None));
    bench.waits();
    let second = bench.answer(Some(BackupResponse::Inventory(vec![closed(most + 1)])));
    assert_eq!(second, asks(Some(SegmentId(most))));
    assert!(matches!(bench.poll(), SearchOutcome::Stuck(_)), "no head is there");
    assert_eq!(bench.search.inventory().len(), MAX_INVENTORY + 1);
    assert!(bench.asked.is_empty());
}

#[test]
fn a_page_that_makes_no_sense_is_not_taken() {
    let of_another = ReplicaInfo { master: B, ..closed(1) };
    let too_many = (1..=MAX_INVENTORY as u64 + 1).map(closed).collect();
    for page in [vec![closed(2), closed(1)], vec![closed(1), closed(1)], vec![of_another], too_many]
    {
        let mut bench = Bench::new();
        bench.waits();
        bench.answer(Some(BackupResponse::Inventory(page)));
        assert!(bench.search.inventory().is_empty());
        bench.waits();
        assert!(bench.asked.is_empty(), "it is asked again after a while");
        bench.pass();
        bench.waits();
        assert_eq!(bench.asked.len(), 1);
    }
}

#[test]
fn a_backup_that_is_not_ready_or_not_reached_is_asked_again() {
    let mut bench = Bench::new();
    bench.waits();
    bench.answer(Some(BackupResponse::NotYet { wait_us: 70_000 }));
    assert_eq!(bench.search.due(), Some(Micros(NOW.0 + 70_000)));
    bench.pass();
    bench.waits();
    bench.answer(None);
    bench.pass();
    bench.waits();
    bench.answer(Some(BackupResponse::Inventory(Vec::new())));
    assert!(matches!(bench.poll(), SearchOutcome::Stuck(_)));
}

#[test]
fn a_late_answer_to_an_earlier_question_is_not_listened_to() {
    let mut bench = Bench::new();
    bench.waits();
    let (token, ..) = bench.asked.remove(0);
    bench.backups.clear();
    assert!(matches!(bench.poll(), SearchOutcome::Stuck(_)), "no backup is running");
    bench.backups.insert(B, there());
    bench.waits();
    let late = Some((BackupResponse::Inventory(vec![closed(1)]), Vec::new()));
    let finder = &mut bench.finder;
    bench.search.answered(NOW, &dead(), finder, B, token, late);
    assert!(bench.search.inventory().is_empty());
}

#[test]
fn a_backup_that_enlisted_after_the_crash_is_asked_once_it_refuses_and_awaited_only_so_long() {
    let newcomer = ServerId(3);
    let mut bench = Bench::new();
    let unreported = LiveBackup { refuses: false, is_new: true, ..there() };
    bench.backups.insert(newcomer, unreported);
    bench.waits();
    bench.answer(Some(BackupResponse::Inventory(vec![closed(1)])));
    bench.waits();
    assert!(bench.asked.is_empty() && !bench.search.is_listed());
    bench.pass();
    assert_eq!(bench.now, NOW + LEASE + NEW_BACKUP_TIMEOUT);
    let SearchOutcome::Stuck(stuck) = bench.poll() else {
        panic!("it waits for ever");
    };
    assert!(bench.search.is_listed());
    assert!(stuck.why.contains("server 3 has not listed"), "{stuck:?}");
    assert_eq!(stuck.missing, None, "it may have what is missing");
    // A new search waits for that backup again.
    bench.search = EndSearch::new(bench.now, LEASE);
    bench.backups.insert(newcomer, LiveBackup { refuses: true, ..unreported });
    bench.waits();
    assert_eq!(bench.asked.len(), 2);
    for (token, server, _) in std::mem::take(&mut bench.asked) {
        let page = Some((BackupResponse::Inventory(Vec::new()), Vec::new()));
        let now = bench.now;
        let finder = &mut bench.finder;
        bench.search.answered(now, &dead(), finder, server, token, page);
    }
    let SearchOutcome::Stuck(stuck) = bench.poll() else {
        panic!("all have shown what they hold");
    };
    assert!(stuck.missing.is_some());
}

#[test]
fn a_living_backup_that_shows_nothing_is_left_out_once_it_refuses_the_dead_master() {
    let mut bench = Bench::new();
    let silent = ServerId(3);
    bench.backups.insert(silent, there());
    bench.waits();
    let (token, server, _) = bench.asked.remove(0);
    let page = Some((BackupResponse::Inventory(vec![closed(1)]), Vec::new()));
    let finder = &mut bench.finder;
    bench.search.answered(NOW, &dead(), finder, server, token, page);
    bench.now = NOW + LEASE + SILENT_BACKUP_TIMEOUT;
    bench.backups.get_mut(&silent).unwrap().refuses = false;
    bench.waits();
    bench.backups.get_mut(&silent).unwrap().refuses = true;
    let SearchOutcome::Stuck(stuck) = bench.poll() else {
        panic!("it waits for ever");
    };
    assert!(stuck.why.contains("server 3 has not listed"), "{stuck:?}");
    assert_eq!(stuck.missing, None, "it may have what is missing");
}

#[test]
fn a_backup_is_skipped_only_if_it_sends_no_part_for_the_whole_wait() {
    let replica = ReplicaInfo { length: SEGMENT_SIZE as u32, ..closed(1) };
    let by = B;
    let boot = there().boot;
    let mut read = ReplicaRead::of(NOW, HeldReplica { by, boot, replica }, false);
    let mut answer = |waits: u32, part: Option<usize>| {
        let response = BackupResponse::Bytes { replica, length: 0 };
        read.answered(NOW + SILENT_BACKUP_TIMEOUT * waits, part.map(|len| (response, vec![0; len])))
    };
    for (waits, part) in [(1, None), (2, Some(MAX_REPLICATE_BYTES)), (3, None)] {
        assert!(matches!(answer(waits, part), ReadProgress::InProgress));
    }
    assert!(matches!(answer(3, Some(1)), ReadProgress::Changed));
    assert!(matches!(answer(4, None), ReadProgress::Withheld));
}

#[test]
fn a_backup_that_invents_heads_is_skipped_after_a_few() {
    let certificate = Certificate { algorithm: 1, hash: [7; 32] };
    let invented = |id| ReplicaInfo { length: 0, certificate, ..closed(id) };
    let mut bench = Bench::new();
    bench.waits();
    bench.answer(Some(BackupResponse::Inventory((1..=99).map(invented).collect())));
    for replica in (96..=99).rev().map(invented) {
        bench.waits();
        bench.answer(Some(BackupResponse::Bytes { replica, length: 0 }));
    }
    let SearchOutcome::Stuck(UnknownEnd { why, missing: None, .. }) = bench.poll() else {
        panic!("it reads on, or reports a loss");
    };
    assert!(why.contains("server 2 lists replicas that it does not send"), "{why}");
}

#[test]
fn a_reading_that_waits_for_another_backups_inventory_is_not_due() {
    let mut bench = Bench::new();
    bench.waits();
    bench.answer(Some(BackupResponse::Inventory(vec![closed(1)])));
    let held = HeldReplica { by: B, boot: BootId([0; 16]), replica: closed(1) };
    bench.search.reading = Some(ReplicaRead::of(NOW, held, false));
    bench.waits();
    let another = LiveBackup { refuses: false, ..there() };
    bench.backups.insert(ServerId(3), another);
    bench.waits();
    bench.answer(None);
    assert_eq!(bench.search.due(), None, "it refuses nobody yet");
    bench.backups.insert(ServerId(3), there());
    bench.waits();
    let (token, server, _) = bench.asked.remove(0);
    let page = Some((BackupResponse::Inventory(Vec::new()), Vec::new()));
    let now = bench.now;
    let finder = &mut bench.finder;
    bench.search.answered(now, &dead(), finder, server, token, page);
    bench.waits();
    bench.pass();
    bench.waits();
    let fetches = matches!(bench.asked[..], [(_, B, BackupRequest::Fetch { .. })]);
    assert!(fetches, "it goes on: {:?}", bench.asked);
}

#[test]
fn what_a_backup_showed_is_remembered_when_it_is_gone() {
    let mut bench = Bench::new();
    bench.waits();
    bench.answer(Some(BackupResponse::Inventory(vec![closed(3)])));
    bench.backups.clear();
    bench.poll();
    assert_eq!(bench.gone.held.get(&SegmentId(3)), Some(&B));
}

#[test]
fn a_search_is_not_due_while_its_recovery_pauses() {
    let mut bench = Bench::new();
    bench.poll();
    let mut progress = RecoveryProgress::new(NOW);
    progress.count(1, 0);
    progress.next_step = bench.search.due().unwrap() + LEASE;
    progress.phase = SearchPhase::Searching(Box::new(bench.search));
    assert_eq!(progress.due(), Some(progress.next_step));
}
