//! Lists the replicas that living backups hold of one crashed master's log, and fetches those that
//! must be verified.
//!
//! # Invariants
//! 1. The search waits for a complete inventory from every living backup, with three exceptions.
//!    It skips a backup that enlisted after the crash after a lease plus [`NEWCOMER_WAIT`]. It
//!    skips a silent backup that refuses the dead master after a lease plus [`SILENT_WAIT`]. And it
//!    skips a backup that sends no part of a listed replica for that long, or that sends
//!    [`MAX_BAD_HEADS`] heads which fail their certificates. For a silent backup that is known to
//!    be cut off, it waits only for the lease.
//! 2. A search has one open question per backup, and ignores answers to other questions.
//! 3. Only backups that are known to refuse the dead master are asked.
//! 4. The size of an inventory is bounded.
//! 5. While a backup is skipped, no data is reported missing: that backup may have it.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo, part_lengths};
use ramkeep_wire::limits::{MAX_INVENTORY, MAX_REPLICATE_BYTES, SEGMENT_SIZE};
use ramkeep_wire::{BootId, Micros, SegmentId, ServerId};

use super::end::{
    CrashedBackups, CrashedLog, Finder, FinderStep, FoundEnd, HeldReplica, UnprovedEnd, and_more,
};
use crate::limits::{ASK_AGAIN, ASK_SOON, MAX_LISTED, NEWCOMER_WAIT, SILENT_WAIT};
use crate::mutants;

/// A backup may invent any number of heads. The next search goes on after those that failed.
const MAX_BAD_HEADS: u32 = 4;

/// Asks one backup; gives the question's token.
pub(super) type AskBackup<'a> = dyn FnMut(ServerId, BackupRequest) -> Option<u64> + 'a;

/// A living backup, in relation to one dead master.
#[derive(Clone, Copy, Debug)]
pub(super) struct LivingBackup {
    /// The boot of its machine.
    pub(super) boot: BootId,
    /// The backup is known to refuse the dead master.
    pub(super) refuses: bool,
    /// The backup enlisted after the crash.
    pub(super) is_new: bool,
    /// The backup is on probation, and the leader cannot reach it.
    pub(super) is_cut_off: bool,
}

/// The inventory that one backup has sent so far.
#[derive(Debug)]
struct Listing {
    living: LivingBackup,
    replicas: Vec<ReplicaInfo>,
    complete: bool,
    /// It did not send a replica that it listed, so this search asks it no more.
    withholds: bool,
    bad_heads: u32,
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
        Self { asked: None, due: at }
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
    /// The first answer without bytes since the last part came.
    fails_since: Option<Micros>,
    question: Question,
}

/// The result of one step of the search.
#[derive(Debug)]
pub(super) enum SearchOutcome {
    /// Answers are awaited.
    Waits,
    /// The end is known.
    Found(FoundEnd),
    /// The available replicas prove no end.
    Stuck(UnprovedEnd),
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
        backups: &BTreeMap<ServerId, LivingBackup>,
        finder: &Finder,
        gone: &mut CrashedBackups,
        ask: &mut AskBackup<'_>,
    ) -> SearchOutcome {
        self.follow(now, backups, gone);
        self.ask_for_listings(now, dead.master, ask);
        self.listed = self.judge_listings(now);
        if !self.listed {
            return SearchOutcome::Waits;
        }
        if backups.is_empty() {
            return SearchOutcome::Stuck(UnprovedEnd::from("no backup is running"));
        }
        if self.reading.is_none() {
            match finder.step(dead, &self.shown(), gone) {
                FinderStep::Found(found) => return SearchOutcome::Found(found),
                FinderStep::Stuck(stuck) => return SearchOutcome::Stuck(self.note_skipped(stuck)),
                FinderStep::Read(held) => self.reading = Some(ReplicaRead::of(now, held, false)),
                FinderStep::Prove(held) => self.reading = Some(ReplicaRead::of(now, held, true)),
            }
        }
        if let Some(reading) = &mut self.reading {
            reading.ask(now, ask);
        }
        SearchOutcome::Waits
    }

    /// Adds listings for new backups and removes those of crashed ones.
    fn follow(
        &mut self,
        now: Micros,
        backups: &BTreeMap<ServerId, LivingBackup>,
        gone: &mut CrashedBackups,
    ) {
        let listings = &mut self.listings;
        for (server, listing) in listings.extract_if(.., |server, _| !backups.contains_key(server))
        {
            let shown = listing.replicas.iter();
            gone.held.extend(shown.map(|replica| (replica.segment, server)));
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
                withholds: false,
                bad_heads: 0,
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
        let open = self.listings.values().filter(|listing| listing.is_awaited());
        let patience = open.map(|listing| match listing.living {
            LivingBackup { is_cut_off: true, refuses: true, .. } => Some(self.begins),
            LivingBackup { is_new: true, .. } => Some(self.begins + NEWCOMER_WAIT),
            LivingBackup { refuses: true, .. } if !mutants::WAIT_FOR_THE_SILENT.is_planted() => {
                Some(self.begins + SILENT_WAIT)
            }
            // This backup may still acknowledge the dead master's writes.
            _ => None,
        });
        let waited_for: Vec<_> =
            patience.filter(|until| until.is_none_or(|until| now < until)).collect();
        self.leaves_out = waited_for.iter().flatten().min().copied();
        waited_for.is_empty()
    }

    /// Whether the inventories were complete at the last step.
    pub(super) fn is_listed(&self) -> bool {
        self.listed
    }

    /// A backup without which the search goes on, once [`Self::is_listed`].
    fn skipped(&self) -> Option<(&ServerId, &Listing)> {
        self.listings.iter().find(|(_, one)| !one.complete)
    }

    /// If a backup was skipped, names it in the reason and reports no loss: it may have the data.
    fn note_skipped(&self, stuck: UnprovedEnd) -> UnprovedEnd {
        let Some((server, listing)) = self.skipped() else {
            return stuck;
        };
        let what = match listing.withholds {
            true => "does not send intact what it lists: stop it if this lasts",
            false => "has not listed its replicas yet",
        };
        format!("{}; {server:?} {what}", stuck.why).as_str().into()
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
                    let held = &reading.held;
                    let bytes = &reading.bytes;
                    if reading.only_proves {
                        finder.prove(dead, held, bytes);
                    } else if !finder.read(dead, held, bytes)
                        && let Some(listing) = self.listings.get_mut(&server)
                    {
                        listing.bad_heads += 1;
                        if listing.bad_heads == MAX_BAD_HEADS {
                            self.forget_listing(now, server, true);
                        }
                    }
                    self.reading = None;
                }
                ReadProgress::Changed => self.forget_listing(now, server, false),
                ReadProgress::Withheld => self.forget_listing(now, server, true),
            }
        } else if let Some(listing) = self.listings.get_mut(&server)
            && listing.question.asked == Some(token)
        {
            listing.answered(now, dead.master, answer);
        }
    }

    /// Ends the reading. The backup is asked for its inventory again, unless it `withholds`.
    fn forget_listing(&mut self, now: Micros, server: ServerId, withholds: bool) {
        if withholds {
            tracing::warn!(%server, "skipped a backup that does not send what it lists");
        }
        self.reading = None;
        if let Some(listing) = self.listings.get_mut(&server) {
            listing.replicas.clear();
            listing.complete = false;
            listing.withholds = withholds;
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
        open.map(|question| question.due).chain(self.leaves_out).min()
    }

    /// Describes what the search waits for, for `status`.
    pub(super) fn phase(&self) -> String {
        if let Some(reading) = &self.reading {
            let segment = reading.held.replica.segment;
            let by = reading.held.by;
            let what = if reading.only_proves { "" } else { "the head " };
            return format!("the leader reads {what}{segment:?} from {by:?}");
        }
        let mut open = self.listings.iter().filter(|(_, listing)| listing.is_awaited());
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
    fn is_awaited(&self) -> bool {
        !self.complete && !self.withholds
    }

    /// Whether there is something to ask.
    fn is_open(&self) -> bool {
        self.is_awaited() && self.living.refuses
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
                self.question.again(now, wait_of(wait_us));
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

/// How long to wait for a backup that is not ready.
fn wait_of(asked_micros: u64) -> Duration {
    Duration::from_micros(asked_micros).clamp(MIN_WAIT, ASK_AGAIN)
}

enum ReadProgress {
    On,
    Whole,
    Changed,
    Withheld,
}

impl ReplicaRead {
    fn of(now: Micros, held: HeldReplica, only_proves: bool) -> Self {
        Self {
            held,
            only_proves,
            bytes: Vec::new(),
            fails_since: None,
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

    fn retry(&mut self, now: Micros, wait: Duration) -> ReadProgress {
        self.question.again(now, wait);
        let is_over = now >= *self.fails_since.get_or_insert(now) + SILENT_WAIT;
        match is_over && !mutants::WAIT_FOR_THE_HEAD.is_planted() {
            true => ReadProgress::Withheld,
            false => ReadProgress::On,
        }
    }

    fn answered(&mut self, now: Micros, answer: Option<(BackupResponse, Vec<u8>)>) -> ReadProgress {
        let wanted = self.held.replica.length as usize;
        let left = wanted.saturating_sub(self.bytes.len());
        match answer {
            None => self.retry(now, ASK_SOON),
            Some((BackupResponse::NotYet { wait_us }, _)) => self.retry(now, wait_of(wait_us)),
            Some((BackupResponse::Bytes { replica, .. }, bytes))
                if replica == self.held.replica
                    && wanted <= SEGMENT_SIZE
                    && part_lengths(wanted, left).contains(&bytes.len()) =>
            {
                self.bytes.extend_from_slice(&bytes);
                self.fails_since = None;
                self.question = Question::due(now);
                if bytes.len() == left { ReadProgress::Whole } else { ReadProgress::On }
            }
            Some(_) => ReadProgress::Changed,
        }
    }
}

#[cfg(test)]
mod tests;
