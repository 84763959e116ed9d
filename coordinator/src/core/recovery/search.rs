//! Lists the replicas that living backups hold of one crashed master's log, and fetches those that
//! must be verified.
//!
//! # Invariants
//! 1. The search waits for a complete inventory from every living backup, with two exceptions. It
//!    skips a backup that enlisted after the crash after a lease plus [`NEWCOMER_WAIT`]. It skips a
//!    silent backup that refuses the dead master after a lease plus [`SILENT_WAIT`]. While a backup
//!    is skipped, no data is reported missing: that backup may have it.
//! 2. A search has one open question per backup, and ignores answers to other questions.
//! 3. Only backups that are known to refuse the dead master are asked.
//! 4. The size of an inventory is bounded.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::limits::{MAX_INVENTORY, MAX_REPLICATE_BYTES, SEGMENT_SIZE};
use ramkeep_wire::{BootId, Micros, SegmentId, ServerId};

use super::end::{CrashedLog, Finder, FinderStep, FoundEnd, Gone, HeldReplica, Stuck, and_more};
use crate::limits::{ASK_AGAIN, ASK_SOON, MAX_LISTED, NEWCOMER_WAIT, SILENT_WAIT};
use crate::mutants;

/// Asks one backup; gives the question's token.
pub(super) type AskBackup<'a> = dyn FnMut(ServerId, BackupRequest) -> Option<u64> + 'a;

/// A living backup, in relation to one dead master.
#[derive(Clone, Copy, Debug)]
pub(super) struct Living {
    /// The boot of its machine.
    pub(super) boot: BootId,
    /// The backup is known to refuse the dead master.
    pub(super) refuses: bool,
    /// The backup enlisted after the crash.
    pub(super) is_new: bool,
}

/// The inventory that one backup has sent so far.
#[derive(Debug)]
struct Listing {
    living: Living,
    replicas: Vec<ReplicaInfo>,
    complete: bool,
    question: Question,
}

/// A question, under way or due.
#[derive(Clone, Copy, Debug)]
struct Question {
    asked: Option<u64>,
    due: Micros,
}

impl Question {
    fn due(at: Micros) -> Self {
        Self {
            asked: None,
            due: at,
        }
    }

    /// Asks if it is time to.
    fn ask(&mut self, now: Micros, ask: impl FnOnce() -> Option<u64>) {
        if self.asked.is_none() && self.due <= now {
            self.asked = ask();
            self.due = now + ASK_SOON;
        }
    }

    fn again(&mut self, now: Micros, wait: Duration) {
        *self = Self::due(now + wait);
    }
}

/// A replica that is being fetched.
#[derive(Debug)]
struct ReplicaRead {
    held: HeldReplica,
    /// The replica is only verified, not read as a head.
    only_proves: bool,
    bytes: Vec<u8>,
    question: Question,
}

/// The result of one step of the search.
#[derive(Debug)]
pub(super) enum Looked {
    /// Answers are awaited.
    Waits,
    /// The end is known.
    Found(FoundEnd),
    /// The available replicas prove no end.
    Stuck(Stuck),
}

/// The search for the end of one log.
#[derive(Debug)]
pub(super) struct EndSearch {
    /// By this time even a freshly started backup can send its inventory.
    begins: Micros,
    /// When the wait for the next backup that may be skipped ends.
    leaves_out: Option<Micros>,
    /// All backups that are not skipped have sent their inventories.
    listed: bool,
    listings: BTreeMap<ServerId, Listing>,
    reading: Option<ReplicaRead>,
}

impl EndSearch {
    /// A backup that has just started shows nothing for as long as a lease.
    pub(super) fn new(now: Micros, lease: Duration) -> Self {
        Self {
            begins: now + lease,
            leaves_out: None,
            listed: false,
            listings: BTreeMap::new(),
            reading: None,
        }
    }

    /// Advances the search. `backups` are all living backups.
    pub(super) fn look(
        &mut self,
        now: Micros,
        dead: &CrashedLog,
        backups: &BTreeMap<ServerId, Living>,
        finder: &Finder,
        gone: &mut Gone,
        ask: &mut AskBackup<'_>,
    ) -> Looked {
        self.follow(now, backups, gone);
        self.ask_for_listings(now, dead.master, ask);
        self.listed = self.judge_listings(now);
        if !self.listed {
            return Looked::Waits;
        }
        if backups.is_empty() {
            return Looked::Stuck(Stuck::from("no backup is running"));
        }
        if self.reading.is_none() {
            match finder.step(dead, &self.shown(), gone) {
                FinderStep::Found(found) => return Looked::Found(found),
                FinderStep::Stuck(stuck) => return Looked::Stuck(self.note_skipped(stuck)),
                FinderStep::Read(held) => self.reading = Some(ReplicaRead::of(now, held, false)),
                FinderStep::Prove(held) => self.reading = Some(ReplicaRead::of(now, held, true)),
            }
        }
        if let Some(reading) = &mut self.reading {
            reading.ask(now, ask);
        }
        Looked::Waits
    }

    /// Adds listings for new backups and removes those of crashed ones.
    fn follow(&mut self, now: Micros, backups: &BTreeMap<ServerId, Living>, gone: &mut Gone) {
        let listings = &mut self.listings;
        for (server, listing) in listings.extract_if(.., |server, _| !backups.contains_key(server))
        {
            let shown = listing.replicas.iter();
            gone.held
                .extend(shown.map(|replica| (replica.segment, server)));
        }
        if let Some(reading) = &self.reading
            && !backups.contains_key(&reading.held.by)
        {
            self.reading = None;
        }
        for (server, living) in backups {
            let listing = self.listings.entry(*server).or_insert_with(|| Listing {
                living: *living,
                replicas: Vec::new(),
                complete: false,
                question: Question::due(now),
            });
            listing.living = *living;
        }
    }

    fn ask_for_listings(&mut self, now: Micros, master: ServerId, ask: &mut AskBackup<'_>) {
        for (server, listing) in self.listings.iter_mut().filter(|(_, one)| one.is_open()) {
            let after = listing.replicas.last().map(|replica| replica.segment);
            let request = BackupRequest::Inventory { master, after };
            listing.question.ask(now, || ask(*server, request));
        }
    }

    /// Whether every living backup has sent its inventory or may be skipped.
    fn judge_listings(&mut self, now: Micros) -> bool {
        let open = self.listings.values().filter(|listing| !listing.complete);
        let patience = open.map(|listing| match listing.living {
            Living { is_new: true, .. } => Some(self.begins + NEWCOMER_WAIT),
            Living { refuses: true, .. } if !mutants::WAIT_FOR_THE_SILENT.is_planted() => {
                Some(self.begins + SILENT_WAIT)
            }
            // This backup may still acknowledge the dead master's writes.
            _ => None,
        });
        let waited_for: Vec<_> = patience
            .filter(|until| until.is_none_or(|until| now < until))
            .collect();
        self.leaves_out = waited_for.iter().flatten().min().copied();
        waited_for.is_empty()
    }

    /// Whether the inventories were complete at the last step.
    pub(super) fn is_listed(&self) -> bool {
        self.listed
    }

    /// If a backup was skipped, names it in the reason and reports no loss: it may have the data.
    fn note_skipped(&self, stuck: Stuck) -> Stuck {
        let mut left_out = self.listings.iter().filter(|(_, one)| !one.complete);
        match left_out.next() {
            None => stuck,
            Some((server, _)) => Stuck {
                why: format!("{}; {server:?} has not listed its replicas yet", stuck.why),
                missing: None,
            },
        }
    }

    fn shown(&self) -> Vec<HeldReplica> {
        let all = self.listings.iter();
        all.flat_map(|(by, listing)| {
            let held = |replica: &ReplicaInfo| HeldReplica {
                by: *by,
                boot: listing.living.boot,
                replica: *replica,
            };
            listing.replicas.iter().map(held)
        })
        .collect()
    }

    /// An answer came in, or got lost.
    pub(super) fn answered(
        &mut self,
        now: Micros,
        dead: &CrashedLog,
        finder: &mut Finder,
        server: ServerId,
        token: u64,
        answer: Option<(BackupResponse, Vec<u8>)>,
    ) {
        if let Some(reading) = &mut self.reading
            && reading.question.asked == Some(token)
        {
            match reading.answered(now, answer) {
                ReadProgress::On => {}
                ReadProgress::Whole => {
                    let (held, bytes) = (&reading.held, &reading.bytes);
                    if reading.only_proves {
                        finder.prove(dead, held, bytes);
                    } else {
                        finder.read(dead, held, bytes);
                    }
                    self.reading = None;
                }
                ReadProgress::Changed => {
                    self.reading = None;
                    self.list_again(now, server);
                }
            }
        } else if let Some(listing) = self.listings.get_mut(&server)
            && listing.question.asked == Some(token)
        {
            listing.answered(now, dead.master, answer);
        }
    }

    fn list_again(&mut self, now: Micros, server: ServerId) {
        if let Some(listing) = self.listings.get_mut(&server) {
            listing.replicas.clear();
            listing.complete = false;
            listing.question.again(now, ASK_SOON);
        }
    }

    /// When the next question or deadline is due.
    pub(super) fn due(&self) -> Option<Micros> {
        let listings = self.listings.values().filter(|listing| listing.is_open());
        let listings = listings.map(|listing| listing.question);
        // Fetching continues once the inventories are complete.
        let reading = self.reading.iter().filter(|_| self.listed);
        let reading = reading.map(|reading| reading.question);
        let open = listings.chain(reading).filter(|q| q.asked.is_none());
        open.map(|question| question.due)
            .chain(self.leaves_out)
            .min()
    }

    /// Describes what the search waits for, for `status`.
    pub(super) fn phase(&self) -> String {
        if let Some(reading) = &self.reading {
            let (segment, by) = (reading.held.replica.segment, reading.held.by);
            let what = if reading.only_proves { "" } else { "the head " };
            return format!("the leader reads {what}{segment:?} from {by:?}");
        }
        let mut open = (self.listings.iter()).filter(|(_, listing)| !listing.complete);
        match open.next() {
            None => "all backups have listed their replicas".to_owned(),
            Some((first, _)) => {
                let more = and_more(" ", open.count());
                format!(
                    "waiting for the list of replicas from {first:?}{more} ({} backups in all)",
                    self.listings.len()
                )
            }
        }
    }
}

impl Listing {
    /// Whether there is something to ask.
    fn is_open(&self) -> bool {
        !self.complete && self.living.refuses
    }

    fn answered(
        &mut self,
        now: Micros,
        master: ServerId,
        answer: Option<(BackupResponse, Vec<u8>)>,
    ) {
        match answer {
            Some((BackupResponse::Inventory(page), _)) if self.takes(master, &page) => {
                self.complete = page.len() < MAX_INVENTORY;
                self.replicas.extend(page);
                self.question = Question::due(now);
            }
            Some((BackupResponse::NotYet { wait_us }, _)) => {
                let wait = Duration::from_micros(wait_us);
                self.question.again(now, wait.clamp(MIN_WAIT, ASK_AGAIN));
            }
            None => self.question.again(now, ASK_SOON),
            Some((response, _)) => {
                tracing::warn!(%master, ?response, "a backup sent no valid inventory");
                self.replicas.clear();
                self.question.again(now, ASK_AGAIN);
            }
        }
    }

    /// Whether `page` is a valid continuation of the inventory.
    fn takes(&self, master: ServerId, page: &[ReplicaInfo]) -> bool {
        let mut last = self.replicas.last().map_or(SegmentId(0), |r| r.segment);
        let ordered = page.iter().all(|replica| {
            let after = std::mem::replace(&mut last, replica.segment) < replica.segment;
            after && replica.master == master
        });
        let room = MAX_LISTED.saturating_sub(self.replicas.len());
        ordered && page.len() <= MAX_INVENTORY.min(room)
    }
}

/// A wait of zero would be a busy loop.
const MIN_WAIT: Duration = Duration::from_millis(1);

enum ReadProgress {
    On,
    Whole,
    Changed,
}

impl ReplicaRead {
    fn of(now: Micros, held: HeldReplica, only_proves: bool) -> Self {
        Self {
            held,
            only_proves,
            bytes: Vec::new(),
            question: Question::due(now),
        }
    }

    fn ask(&mut self, now: Micros, ask: &mut AskBackup<'_>) {
        let replica = &self.held.replica;
        let left = (replica.length as usize).saturating_sub(self.bytes.len());
        let request = BackupRequest::Fetch {
            master: replica.master,
            segment: replica.segment,
            offset: self.bytes.len() as u32,
            length: left.min(MAX_REPLICATE_BYTES) as u32,
        };
        let by = self.held.by;
        self.question.ask(now, || ask(by, request));
    }

    fn answered(&mut self, now: Micros, answer: Option<(BackupResponse, Vec<u8>)>) -> ReadProgress {
        let wanted = self.held.replica.length as usize;
        let left = wanted.saturating_sub(self.bytes.len());
        match answer {
            None => {
                self.question.again(now, ASK_SOON);
                ReadProgress::On
            }
            Some((BackupResponse::NotYet { wait_us }, _)) => {
                let wait = Duration::from_micros(wait_us);
                self.question.again(now, wait.clamp(MIN_WAIT, ASK_AGAIN));
                ReadProgress::On
            }
            Some((BackupResponse::Bytes { replica, .. }, bytes))
                if replica == self.held.replica
                    && wanted <= SEGMENT_SIZE
                    && bytes.len() <= left
                    && (!bytes.is_empty() || left == 0) =>
            {
                self.bytes.extend_from_slice(&bytes);
                self.question = Question::due(now);
                if bytes.len() == left {
                    ReadProgress::Whole
                } else {
                    ReadProgress::On
                }
            }
            Some(_) => ReadProgress::Changed,
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::certificate::{Certificate, CertificateKey, SegmentKind};
    use ramkeep_wire::{ClusterId, ReplicationEpoch};

    use super::*;

    const M: ServerId = ServerId(1);
    const B: ServerId = ServerId(2);
    const NOW: Micros = Micros(1_000_000);
    const LEASE: Duration = Duration::from_millis(200);

    fn dead() -> CrashedLog {
        CrashedLog {
            cluster: ClusterId([1; 16]),
            master: M,
            key: CertificateKey([1; 32]),
            floor: None,
            epochs: BTreeMap::new(),
            accepted: None,
            decided: None,
        }
    }

    /// One that was there when M crashed, and has heard of it.
    fn there() -> Living {
        Living {
            boot: BootId([0; 16]),
            refuses: true,
            is_new: false,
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
        finder: Finder,
        gone: Gone,
        backups: BTreeMap<ServerId, Living>,
        now: Micros,
        asked: Vec<(u64, ServerId, BackupRequest)>,
        tokens: u64,
    }

    impl Bench {
        fn new() -> Self {
            Self {
                search: EndSearch::new(NOW, LEASE),
                finder: Finder::default(),
                gone: Gone::default(),
                backups: BTreeMap::from([(B, there())]),
                now: NOW,
                asked: Vec::new(),
                tokens: 0,
            }
        }

        fn look(&mut self) -> Looked {
            let (asked, tokens) = (&mut self.asked, &mut self.tokens);
            let mut ask = |server, request| {
                *tokens += 1;
                asked.push((*tokens, server, request));
                Some(*tokens)
            };
            let (finder, gone) = (&self.finder, &mut self.gone);
            let (now, backups) = (self.now, &self.backups);
            self.search
                .look(now, &dead(), backups, finder, gone, &mut ask)
        }

        /// The answer to the only question since the last one.
        fn answer(&mut self, response: Option<BackupResponse>) -> BackupRequest {
            assert_eq!(self.asked.len(), 1, "{:?}", self.asked);
            let (token, server, request) = self.asked.remove(0);
            let answer = response.map(|response| (response, Vec::new()));
            let finder = &mut self.finder;
            self.search
                .answered(self.now, &dead(), finder, server, token, answer);
            request
        }

        fn waits(&mut self) {
            assert!(matches!(self.look(), Looked::Waits));
        }

        /// Until the next question is due.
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
        assert!(matches!(bench.look(), Looked::Stuck(_)), "no head is there");
        assert_eq!(bench.search.shown().len(), MAX_INVENTORY + 1);
        assert!(bench.asked.is_empty());
    }

    #[test]
    fn a_page_that_makes_no_sense_is_not_taken() {
        let of_another = ReplicaInfo {
            master: B,
            ..closed(1)
        };
        let too_many = (1..=MAX_INVENTORY as u64 + 1).map(closed).collect();
        for page in [
            vec![closed(2), closed(1)],
            vec![closed(1), closed(1)],
            vec![of_another],
            too_many,
        ] {
            let mut bench = Bench::new();
            bench.waits();
            bench.answer(Some(BackupResponse::Inventory(page)));
            assert!(bench.search.shown().is_empty());
            bench.waits();
            assert!(bench.asked.is_empty(), "it is asked again after a while");
            bench.pass();
            bench.waits();
            assert_eq!(bench.asked.len(), 1);
        }
    }

    #[test]
    fn who_is_not_ready_or_not_reached_is_asked_again() {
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
        assert!(matches!(bench.look(), Looked::Stuck(_)));
    }

    #[test]
    fn a_late_answer_to_an_earlier_question_is_not_listened_to() {
        let mut bench = Bench::new();
        bench.waits();
        let (token, ..) = bench.asked.remove(0);
        bench.backups.clear();
        assert!(
            matches!(bench.look(), Looked::Stuck(_)),
            "no backup is running"
        );
        bench.backups.insert(B, there());
        bench.waits();
        let late = Some((BackupResponse::Inventory(vec![closed(1)]), Vec::new()));
        let finder = &mut bench.finder;
        bench.search.answered(NOW, &dead(), finder, B, token, late);
        assert!(bench.search.shown().is_empty());
    }

    #[test]
    fn who_enlisted_after_the_crash_is_asked_once_it_refuses_and_waited_for_only_so_long() {
        let newcomer = ServerId(3);
        let mut bench = Bench::new();
        let unheard = Living {
            refuses: false,
            is_new: true,
            ..there()
        };
        bench.backups.insert(newcomer, unheard);
        bench.waits();
        bench.answer(Some(BackupResponse::Inventory(vec![closed(1)])));
        bench.waits();
        assert!(bench.asked.is_empty() && !bench.search.is_listed());
        bench.pass();
        assert_eq!(bench.now, NOW + LEASE + NEWCOMER_WAIT);
        let Looked::Stuck(stuck) = bench.look() else {
            panic!("it waits for ever");
        };
        assert!(bench.search.is_listed());
        assert!(stuck.why.contains("server-3 has not listed"), "{stuck:?}");
        assert_eq!(stuck.missing, None, "it may have what is missing");
        // Another search does not begin with that.
        bench.search = EndSearch::new(bench.now, LEASE);
        bench.backups.insert(
            newcomer,
            Living {
                refuses: true,
                ..unheard
            },
        );
        bench.waits();
        assert_eq!(bench.asked.len(), 2);
        for (token, server, _) in std::mem::take(&mut bench.asked) {
            let page = Some((BackupResponse::Inventory(Vec::new()), Vec::new()));
            let (now, finder) = (bench.now, &mut bench.finder);
            bench
                .search
                .answered(now, &dead(), finder, server, token, page);
        }
        let Looked::Stuck(stuck) = bench.look() else {
            panic!("all have shown what they hold");
        };
        assert!(stuck.missing.is_some());
    }

    #[test]
    fn who_lives_and_shows_nothing_is_left_out_once_it_refuses_the_dead_master() {
        let mut bench = Bench::new();
        let silent = ServerId(3);
        bench.backups.insert(silent, there());
        bench.waits();
        let (token, server, _) = bench.asked.remove(0);
        let page = Some((BackupResponse::Inventory(vec![closed(1)]), Vec::new()));
        let finder = &mut bench.finder;
        bench
            .search
            .answered(NOW, &dead(), finder, server, token, page);
        bench.now = NOW + LEASE + SILENT_WAIT;
        bench.backups.get_mut(&silent).unwrap().refuses = false;
        bench.waits();
        bench.backups.get_mut(&silent).unwrap().refuses = true;
        let Looked::Stuck(stuck) = bench.look() else {
            panic!("it waits for ever");
        };
        assert!(stuck.why.contains("server-3 has not listed"), "{stuck:?}");
        assert_eq!(stuck.missing, None, "it may have what is missing");
    }

    /// Seed 2950 of the simulator: the question was due, and was not put.
    #[test]
    fn a_reading_that_waits_for_another_backups_inventory_is_not_due() {
        let mut bench = Bench::new();
        bench.waits();
        bench.answer(Some(BackupResponse::Inventory(vec![closed(1)])));
        let held = HeldReplica {
            by: B,
            boot: BootId([0; 16]),
            replica: closed(1),
        };
        bench.search.reading = Some(ReplicaRead::of(NOW, held, false));
        bench.waits();
        let another = Living {
            refuses: false,
            ..there()
        };
        bench.backups.insert(ServerId(3), another);
        bench.waits();
        bench.answer(None);
        assert_eq!(bench.search.due(), None, "it refuses nobody yet");
        bench.backups.insert(ServerId(3), there());
        bench.waits();
        let (token, server, _) = bench.asked.remove(0);
        let page = Some((BackupResponse::Inventory(Vec::new()), Vec::new()));
        let (now, finder) = (bench.now, &mut bench.finder);
        bench
            .search
            .answered(now, &dead(), finder, server, token, page);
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
        bench.look();
        assert_eq!(bench.gone.held.get(&SegmentId(3)), Some(&B));
    }
}
