//! Lists the replicas that live backups hold of one crashed master's log, and fetches those that
//! must be verified. [`EndFinder`] draws the conclusions; this module asks, waits and retries.
//!
//! The search should hear every backup, but one silent backup must not keep tablets down for ever. Say
//! that B and C hold the head, and both are known to refuse the crashed master. B lists its replicas,
//! and C stays silent. After a lease and 10 s, the search goes on with B's replica, which has every
//! acknowledged write. If a segment is missing then, `status` names C and offers no loss.
//!
//! ```text
//!           all listed or skipped
//!  listing ──────────────────────► EndFinder::step ──► Found or Stuck
//!     ▲                       Read or │     ▲
//!     │ the replica has        Verify ▼     │ all its bytes
//!     └─ changed, or is withheld ──── reading
//! ```
//!
//! # Invariants
//! 1. The search waits for a complete inventory from every live backup, with three exceptions. It
//!    skips a backup that enlisted after the crash after a lease plus [`NEW_BACKUP_TIMEOUT`]. It
//!    skips a silent backup that refuses the dead master after a lease plus
//!    [`SILENT_BACKUP_TIMEOUT`]. And it skips a backup that sends no part of a listed replica for
//!    that long, or that sends [`MAX_BAD_HEADS`] heads which fail their certificates. For a silent
//!    backup that is known to be cut off, it waits only for the lease.
//! 2. A search has one open query per backup, and ignores answers to other queries.
//! 3. Only backups that are known to refuse the dead master are asked.
//! 4. The size of an inventory is bounded.
//! 5. While a backup is skipped, no data is reported missing: that backup may have it.
//!
//! # New backups
//! A backup that enlisted after the crash need not confirm the fence. The crashed master can learn
//! of that backup only from a server list that also shows its own crash.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo, part_lengths};
use ramkeep_wire::limits::{MAX_INVENTORY, MAX_REPLICATE_BYTES, SEGMENT_SIZE};
use ramkeep_wire::{BootId, Micros, SegmentId, ServerId, plural};

use super::end::{
    CrashedBackups, CrashedLog, EndFinder, FinderStep, FoundEnd, HeldReplica, UnknownEnd,
};
use super::text::and_more;
use crate::limits::{
    MAX_LISTED, NEW_BACKUP_TIMEOUT, RECOVERY_BACKOFF, SHORT_RETRY_DELAY, SILENT_BACKUP_TIMEOUT,
};

/// Maximum number of invalid heads from one backup in a search, because a backup may invent any
/// number. The next search continues after those that failed.
const MAX_BAD_HEADS: u32 = 4;

/// Sends a query to one backup, and returns its token.
pub(super) type QueryBackup<'a> = dyn FnMut(ServerId, BackupRequest) -> Option<u64> + 'a;

/// A live backup, in relation to one dead master.
#[derive(Clone, Copy, Debug)]
pub(super) struct LiveBackup {
    /// The boot of its machine.
    pub(super) boot: BootId,
    /// The backup is known to refuse the dead master.
    pub(super) refuses: bool,
    /// The backup enlisted after the crash.
    pub(super) is_new: bool,
    pub(super) is_on_probation: bool,
    /// The backup is on probation, and the leader cannot reach it.
    pub(super) is_cut_off: bool,
}

/// The inventory that one backup has sent so far.
#[derive(Debug)]
struct Listing {
    status: LiveBackup,
    replicas: Vec<ReplicaInfo>,
    complete: bool,
    /// Whether the backup failed to send a replica that it listed. This search then skips it.
    withholds: bool,
    bad_heads: u32,
    query: Query,
}

/// A query that is in flight or scheduled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Query {
    pub(super) asked: Option<u64>,
    pub(super) due: Micros,
}

impl Query {
    pub(super) fn due(at: Micros) -> Self {
        Self { asked: None, due: at }
    }

    /// Sends the query if it is due.
    pub(super) fn ask(&mut self, now: Micros, ask: impl FnOnce() -> Option<u64>) {
        if self.asked.is_none() && self.due <= now {
            self.asked = ask();
            // This matters only if too many queries were in flight, so that none was sent.
            self.due = now + SHORT_RETRY_DELAY;
        }
    }

    pub(super) fn retry_after(&mut self, now: Micros, wait: Duration) {
        *self = Self::due(now + wait);
    }
}

/// A replica that is being fetched.
#[derive(Debug)]
struct ReplicaRead {
    held: HeldReplica,
    /// The replica is only verified, not read as a head.
    verify_only: bool,
    bytes: Vec<u8>,
    /// The first answer without bytes since the last part came.
    fails_since: Option<Micros>,
    query: Query,
}

/// The result of one step of the search.
#[derive(Debug)]
pub(super) enum SearchOutcome {
    /// Answers are awaited.
    Pending,
    /// The end is known.
    Found(FoundEnd),
    /// The available replicas determine no end.
    Stuck(UnknownEnd),
}

/// The search for the end of one log.
#[derive(Debug)]
pub(super) struct EndSearch {
    /// By this time even a freshly started backup can send its inventory.
    begins: Micros,
    /// When the wait for the next backup that may be skipped ends.
    skip_deadline: Option<Micros>,
    /// All backups that are not skipped have sent their inventories.
    listed: bool,
    listings: BTreeMap<ServerId, Listing>,
    reading: Option<ReplicaRead>,
}

impl EndSearch {
    /// Starts a search. A backup that has just started lists nothing for one `lease`.
    pub(super) fn new(now: Micros, lease: Duration) -> Self {
        Self {
            begins: now + lease,
            skip_deadline: None,
            listed: false,
            listings: BTreeMap::new(),
            reading: None,
        }
    }

    /// Advances the search. `backups` are all live backups.
    pub(super) fn poll(
        &mut self,
        now: Micros,
        dead: &CrashedLog,
        backups: &BTreeMap<ServerId, LiveBackup>,
        finder: &EndFinder,
        gone: &mut CrashedBackups,
        ask: &mut QueryBackup<'_>,
    ) -> SearchOutcome {
        self.follow(now, backups, gone);
        self.request_listings(now, dead.master, ask);
        self.listed = self.check_listings(now);
        // Any backup may have the longest replica of the last head.
        if !self.listed {
            return SearchOutcome::Pending;
        }
        if backups.is_empty() {
            return SearchOutcome::Stuck(UnknownEnd::from("no backup is running"));
        }
        gone.has_failed_since_crash |= self.skipped().is_some();
        if self.reading.is_none() {
            match finder.step(dead, &self.inventory(), gone) {
                FinderStep::Found(found) => return SearchOutcome::Found(found),
                FinderStep::Stuck(stuck) => {
                    return SearchOutcome::Stuck(self.explain_skipped(stuck));
                }
                FinderStep::Read(held) => self.reading = Some(ReplicaRead::of(now, held, false)),
                FinderStep::Verify(held) => self.reading = Some(ReplicaRead::of(now, held, true)),
            }
        }
        if let Some(reading) = &mut self.reading {
            reading.ask(now, ask);
        }
        SearchOutcome::Pending
    }

    /// Adds listings for new backups and removes those of crashed ones.
    fn follow(
        &mut self,
        now: Micros,
        backups: &BTreeMap<ServerId, LiveBackup>,
        gone: &mut CrashedBackups,
    ) {
        let listings = &mut self.listings;
        for (server, listing) in listings.extract_if(.., |server, _| !backups.contains_key(server))
        {
            // If a segment turns out to be missing, `status` can then name the server to bring
            // back.
            let inventory = listing.replicas.iter();
            gone.held.extend(inventory.map(|replica| (replica.segment, server)));
        }
        if let Some(reading) = &self.reading
            && !backups.contains_key(&reading.held.by)
        {
            self.reading = None;
        }
        for (server, status) in backups {
            let listing = self.listings.entry(*server).or_insert_with(|| Listing {
                status: *status,
                replicas: Vec::new(),
                complete: false,
                withholds: false,
                bad_heads: 0,
                query: Query::due(now),
            });
            listing.status = *status;
        }
    }

    fn request_listings(&mut self, now: Micros, master: ServerId, ask: &mut QueryBackup<'_>) {
        for (server, listing) in self.listings.iter_mut().filter(|(_, listing)| listing.is_open()) {
            let after = listing.replicas.last().map(|replica| replica.segment);
            let request = BackupRequest::Inventory { master, after };
            listing.query.ask(now, || ask(*server, request));
        }
    }

    /// Whether every live backup has sent its inventory or may be skipped.
    fn check_listings(&mut self, now: Micros) -> bool {
        let open = self.listings.values().filter(|listing| listing.is_awaited());
        let deadlines = open.map(|listing| match listing.status {
            LiveBackup { is_cut_off: true, refuses: true, .. } => Some(self.begins),
            LiveBackup { is_new: true, .. } => Some(self.begins + NEW_BACKUP_TIMEOUT),
            LiveBackup { refuses: true, .. } => {
                planted::hook!(WAIT_FOR_THE_SILENT => return None);
                Some(self.begins + SILENT_BACKUP_TIMEOUT)
            }
            // This backup may still acknowledge the dead master's writes.
            _ => None,
        });
        let waited_for: Vec<_> =
            deadlines.filter(|until| until.is_none_or(|until| now < until)).collect();
        self.skip_deadline = waited_for.iter().flatten().min().copied();
        waited_for.is_empty()
    }

    /// Whether the inventories were complete at the last step.
    pub(super) fn is_listed(&self) -> bool {
        self.listed
    }

    /// A backup without which the search goes on, once [`Self::is_listed`].
    fn skipped(&self) -> Option<(&ServerId, &Listing)> {
        self.listings.iter().find(|(_, listing)| !listing.complete)
    }

    /// If a backup was skipped, names it in the reason and reports no loss: it may have the data.
    fn explain_skipped(&self, stuck: UnknownEnd) -> UnknownEnd {
        let Some((server, listing)) = self.skipped() else {
            return stuck;
        };
        let what = if listing.withholds {
            "lists replicas that it does not send intact: stop it if this lasts"
        } else {
            "has not listed its replicas yet"
        };
        format!("{}; server {server} {what}", stuck.why).as_str().into()
    }

    fn inventory(&self) -> Vec<HeldReplica> {
        let all = self.listings.iter();
        all.flat_map(|(by, listing)| {
            let held = |replica: &ReplicaInfo| HeldReplica {
                by: *by,
                boot: listing.status.boot,
                replica: *replica,
            };
            listing.replicas.iter().map(held)
        })
        .collect()
    }

    /// Handles an answer, or its loss.
    pub(super) fn answered(
        &mut self,
        now: Micros,
        dead: &CrashedLog,
        finder: &mut EndFinder,
        server: ServerId,
        token: u64,
        answer: Option<(BackupResponse, Vec<u8>)>,
    ) {
        if let Some(reading) = &mut self.reading
            && reading.query.asked == Some(token)
        {
            match reading.answered(now, answer) {
                ReadProgress::InProgress => {}
                ReadProgress::Complete => {
                    let held = &reading.held;
                    let bytes = &reading.bytes;
                    if reading.verify_only {
                        finder.verify(dead, held, bytes);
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
            && listing.query.asked == Some(token)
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
            listing.query.retry_after(now, SHORT_RETRY_DELAY);
        }
    }

    /// When the next query or deadline is due.
    pub(super) fn due(&self) -> Option<Micros> {
        let listings = self.listings.values().filter(|listing| listing.is_open());
        let listings = listings.map(|listing| listing.query);
        // Fetching continues once the inventories are complete.
        let reading = self.reading.iter().filter(|_| self.listed);
        let reading = reading.map(|reading| reading.query);
        let open = listings.chain(reading).filter(|q| q.asked.is_none());
        open.map(|query| query.due).chain(self.skip_deadline).min()
    }

    /// Describes what the search waits for, for `status`.
    pub(super) fn phase(&self) -> String {
        if let Some(reading) = &self.reading {
            let segment = reading.held.replica.segment;
            let by = reading.held.by;
            let what = if reading.verify_only { "" } else { "the head " };
            return format!("the leader reads {what}segment {segment} from server {by}");
        }
        let mut open = self.listings.iter().filter(|(_, listing)| listing.is_awaited());
        match open.next() {
            None => "all backups have listed their replicas".to_owned(),
            Some((first, _)) => {
                let more = and_more(" ", open.count());
                format!(
                    "waiting for the list of replicas from server {first}{more} ({} in all)",
                    plural::count(self.listings.len(), "backup")
                )
            }
        }
    }
}

impl Listing {
    fn is_awaited(&self) -> bool {
        !self.complete && !self.withholds
    }

    /// Whether more of the inventory can be requested.
    fn is_open(&self) -> bool {
        self.is_awaited() && self.status.refuses
    }

    fn answered(
        &mut self,
        now: Micros,
        master: ServerId,
        answer: Option<(BackupResponse, Vec<u8>)>,
    ) {
        match answer {
            Some((BackupResponse::Inventory(page), _)) if self.is_valid_page(master, &page) => {
                self.complete = page.len() < MAX_INVENTORY;
                self.replicas.extend(page);
                self.query = Query::due(now);
            }
            Some((BackupResponse::NotYet { wait_us }, _)) => {
                self.query.retry_after(now, retry_delay(wait_us));
            }
            None => self.query.retry_after(now, SHORT_RETRY_DELAY),
            Some((response, _)) => {
                tracing::warn!(%master, ?response, "a backup sent no valid inventory");
                self.replicas.clear();
                self.query.retry_after(now, RECOVERY_BACKOFF.min);
            }
        }
    }

    /// Whether `page` is a valid continuation of the inventory.
    fn is_valid_page(&self, master: ServerId, page: &[ReplicaInfo]) -> bool {
        let mut last = self.replicas.last().map_or(SegmentId(0), |r| r.segment);
        let ordered = page.iter().all(|replica| {
            let after = std::mem::replace(&mut last, replica.segment) < replica.segment;
            after && replica.master == master
        });
        let allowed = MAX_LISTED - self.replicas.len();
        ordered && page.len() <= MAX_INVENTORY.min(allowed)
    }
}

/// Minimum retry delay. A delay of zero would be a busy loop.
const MIN_WAIT: Duration = Duration::from_millis(1);

/// How long to wait for a backup that is not ready.
pub(super) fn retry_delay(asked_micros: u64) -> Duration {
    Duration::from_micros(asked_micros).clamp(MIN_WAIT, RECOVERY_BACKOFF.min)
}

enum ReadProgress {
    InProgress,
    Complete,
    Changed,
    Withheld,
}

impl ReplicaRead {
    fn of(now: Micros, held: HeldReplica, verify_only: bool) -> Self {
        Self { held, verify_only, bytes: Vec::new(), fails_since: None, query: Query::due(now) }
    }

    fn ask(&mut self, now: Micros, ask: &mut QueryBackup<'_>) {
        let replica = &self.held.replica;
        let left = replica.length as usize - self.bytes.len();
        let request = BackupRequest::Fetch {
            master: replica.master,
            segment: replica.segment,
            offset: self.bytes.len() as u32,
            length: left.min(MAX_REPLICATE_BYTES) as u32,
        };
        let by = self.held.by;
        self.query.ask(now, || ask(by, request));
    }

    fn retry(&mut self, now: Micros, wait: Duration) -> ReadProgress {
        self.query.retry_after(now, wait);
        let is_over = now >= *self.fails_since.get_or_insert(now) + SILENT_BACKUP_TIMEOUT;
        planted::hook!(WAIT_FOR_THE_HEAD => let is_over = false);
        if is_over { ReadProgress::Withheld } else { ReadProgress::InProgress }
    }

    fn answered(&mut self, now: Micros, answer: Option<(BackupResponse, Vec<u8>)>) -> ReadProgress {
        let wanted = self.held.replica.length as usize;
        let left = wanted - self.bytes.len();
        match answer {
            None => self.retry(now, SHORT_RETRY_DELAY),
            Some((BackupResponse::NotYet { wait_us }, _)) => self.retry(now, retry_delay(wait_us)),
            Some((BackupResponse::Bytes { replica, .. }, bytes))
                // The bytes are verified against the listed certificate, so the replica must still
                // be the listed one.
                if replica == self.held.replica
                    && wanted <= SEGMENT_SIZE
                    && part_lengths(wanted, left).contains(&bytes.len()) =>
            {
                self.bytes.extend_from_slice(&bytes);
                self.fails_since = None;
                self.query = Query::due(now);
                if bytes.len() == left { ReadProgress::Complete } else { ReadProgress::InProgress }
            }
            Some(_) => ReadProgress::Changed,
        }
    }
}

#[cfg(test)]
mod tests;
