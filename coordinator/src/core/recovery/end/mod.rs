//! Finds where a crashed master's log ends, from the replicas that backups list ("The end of the log" in
//! `docs/safety.md`).
//!
//! The coordinators are not told of each new head, and the master cannot be asked. Backups hold replicas of
//! different ages, some of them left behind long ago. Ending the log too early loses acknowledged writes.
//! Ending it late is harmless, because a write without a reply may or may not have happened.
//!
//! A master closes a head before it acknowledges any write in the next one. So an open replica marks the end
//! of the log, unless the replica is stale. Three facts tell which open replicas matter:
//!
//! - The *epoch* of a head grows when the master replaces one of the head's backups. The coordinators record
//!   the new epoch. An open replica with a lower epoch may have missed writes.
//! - The *recovery floor*, or *floor*, is a segment and an epoch that the coordinators record for each
//!   master. The master raises it as its log grows. Recovery ignores open replicas below the floor, such as
//!   an old head on a backup that was away for an hour (rule `ignore-heads-below-floor`).
//! - The master appends the *active mark* to a head when the previous head is closed on all its backups.
//!   Nothing in a head was acknowledged before that.
//!
//! Say that the coordinators have recorded epoch 2 for segment 65, and a floor at segment 65. The backups
//! list these replicas:
//!
//! ```text
//!  backup   segment   state    epoch   bytes   verdict
//!  A        1         open     1         500   ignored: it is below the floor
//!  B        1         closed           2 MiB   needed, because the digest in 65 names it
//!  C        65        open     1         800   ignored: C was replaced, and has missed writes
//!  B        65        open     2       1,200   counts
//!  D        65        open     2       1,500   counts, and is the longest: the end
//!  D        129       open     1         200   no active mark, so nothing in it was acknowledged
//! ```
//!
//! [`EndFinder::step`] does no IO. It names the next replica whose bytes it needs. The caller (`search/`)
//! fetches that replica and calls again, until the end is found or something is missing.
//!
//! # Files
//! ```text
//!  mod.rs        chooses the last head, and checks that all segments of its digest exist
//!  prefix.rs     finds a shorter, complete log after a power failure
//!  shorter.rs    decides whether a shorter end may replace a decided one
//!  suspects.rs   tracks the segments that a recovery master could not verify
//!  explain.rs    tells the operator why no end was found
//! ```
//!
//! # Invariants
//! 1. An open replica *counts* as evidence of the end if it is a head, has at least the recorded epoch, is
//!    not below the floor, and was written since its machine booted. Of several heads that count, a later one
//!    is the end only if it has its active mark, or if a closed head proves the earlier ones stale.
//! 2. A replica's contents are trusted only if they match its certificate.
//! 3. An end is valid only if backups hold every segment of its digest, closed, and with the length and
//!    certificate that the digest gives. If a recovery master failed to verify a segment, the leader must
//!    verify a copy itself (rule `leader-verifies-damage`).
//! 4. The end is the longest replica of the last head, open or closed. So a backup that offers an outdated
//!    replica causes no loss while a correct replica exists. If a decided end disappears, a shorter one
//!    replaces it without an operator only if that is known to lose no acknowledged write (`shorter.rs`), and
//!    only until the first partition is recovered.
//! 5. The only exception to these rules is a loss that an operator has accepted. The accepted loss must cover
//!    all that is missing. If no head counts, it must also assert that every backup that may have one is dead
//!    (rule `accept-loss-by-name`).
//! 6. A replica in the format of a newer release is neither damaged nor missing. If the search must read it,
//!    the search is stuck, and offers no loss to accept.
//! 7. If a power failure explains what is missing, only the latest writes, the *tail*, are lost
//!    (`prefix.rs`).

mod explain;
mod prefix;
mod shorter;
mod suspects;

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::certificate::{Claim, SegmentKind};
use ramkeep_wire::coordinator::Loss;
use ramkeep_wire::entry::{DigestItem, Entry};
use ramkeep_wire::limits::{MAX_ASSERTED_DEAD, MAX_GIVEN_UP};
use ramkeep_wire::order::LogEnd;
use ramkeep_wire::segment::{SegmentError, TooNew, UnverifiedSegment};
use ramkeep_wire::{
    BootId, ClusterId, ListVersion, LogPosition, ReplicationEpoch, SegmentId, ServerId, WallTime,
};

use explain::describe_holders;
use ramkeep_wire::segment::LogKeys;
pub(super) use suspects::Suspects;

/// The replicated facts about a crashed master's log.
#[derive(Clone, Debug)]
pub(super) struct CrashedLog {
    pub(super) cluster: ClusterId,
    pub(super) master: ServerId,
    pub(super) keys: LogKeys,
    /// The number of copies of each segment.
    pub(super) replicas: u8,
    /// The recovery floor: open replicas below this segment and epoch are ignored.
    pub(super) floor: Option<(SegmentId, ReplicationEpoch)>,
    /// The recorded epochs, by segment.
    pub(super) epochs: BTreeMap<SegmentId, ReplicationEpoch>,
    /// The loss that an operator has accepted.
    pub(super) accepted: Option<Loss>,
    /// The decided end, if any. It stays valid while a backup holds it.
    pub(super) decided: Option<LogEnd>,
    /// Whether some tablets were already recovered with the decided end. Choosing another end for the rest
    /// then counts as a loss.
    pub(super) is_partly_recovered: bool,
}

/// A replica and the live backup that holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HeldReplica {
    pub(super) by: ServerId,
    /// The id of the present boot of that backup's machine.
    pub(super) boot: BootId,
    pub(super) replica: ReplicaInfo,
}

/// The next step towards finding the end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FinderStep {
    /// Give [`EndFinder::read`] the bytes of this replica.
    Read(HeldReplica),
    /// Give [`EndFinder::verify`] the bytes of this replica.
    Verify(HeldReplica),
    Found(FoundEnd),
    /// The available replicas determine no end.
    Stuck(UnknownEnd),
}

/// The reason why no end was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UnknownEnd {
    /// The text for `status`.
    pub(super) why: String,
    /// The loss that an operator would have to accept.
    pub(super) missing: Option<Loss>,
    /// Set if that loss is only what a power failure cut off.
    pub(super) power_cut: Option<PowerCut>,
}

/// A log has lost its latest writes to a power failure, and nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PowerCut {
    /// All writes that were acknowledged up to this time are preserved.
    pub(super) kept_until: Option<WallTime>,
    /// A backup that may have more has not come back.
    pub(super) awaits_backups: bool,
}

impl From<&str> for UnknownEnd {
    fn from(why: &str) -> Self {
        Self { why: why.into(), missing: None, power_cut: None }
    }
}

/// The end of a complete log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FoundEnd {
    pub(super) end: LogEnd,
    /// Bytes of all segments.
    pub(super) bytes: u64,
}

/// What a verified head contains: whether it has the active mark, and its last digest.
#[derive(Debug, Default)]
struct HeadFacts {
    active: bool,
    digest: Option<Vec<DigestItem>>,
}

/// Finds the end of one log.
#[derive(Debug, Default)]
pub(super) struct EndFinder {
    /// The verified heads, by claim and certificate.
    facts: BTreeMap<HeadClaim, HeadFacts>,
    /// Replicas whose certificate does not match their bytes.
    quarantined: BTreeMap<(ServerId, SegmentId), HeadClaim>,
    /// Replicas whose certificate matches, but which this build cannot read.
    too_new: BTreeMap<HeadClaim, TooNew>,
    /// Segments that a recovery master could not verify.
    pub(super) suspects: Suspects,
    /// The bytes of the decided end's head, if it was just verified.
    pub(super) decided_head: Option<Vec<u8>>,
}

/// Identifies one state of a replica within a log: its segment, epoch and length, and the hash of its
/// certificate.
type HeadClaim = (SegmentId, ReplicationEpoch, u32, [u8; 32]);

fn head_claim(replica: &ReplicaInfo) -> HeadClaim {
    let hash = replica.certificate.hash;
    (replica.segment, replica.epoch, replica.length, hash)
}

/// What the leader knows about crashed backups, which may hold replicas that the search cannot see.
#[derive(Debug, Default)]
pub(super) struct CrashedBackups {
    /// Segments that a backup listed before it crashed.
    pub(super) held: BTreeMap<SegmentId, ServerId>,
    /// Crashed backups whose frames have not come back.
    pub(super) backups: Vec<ServerId>,
    /// For each data directory of those backups, the version of the server list that first showed the
    /// directory's last owner as crashed.
    pub(super) crashed_in: Vec<ListVersion>,
    /// A backup that may hold the log has come back with its frames after a reboot.
    pub(super) has_rebooted: bool,
    /// A backup has crashed after the master, or is skipped because it does not answer.
    pub(super) has_failed_since_crash: bool,
    /// Whether a head was written with fewer than k backups, all of which may be absent. No live backup would
    /// then know of that head.
    pub(super) may_hold_short_head: bool,
}

impl CrashedLog {
    /// Whether the loss that the operator has accepted covers `loss`.
    ///
    /// The list of dead backups matters only if the tail is lost, because an absent backup could then have a
    /// later head. Otherwise the end is certain, and further crashes of backups change nothing.
    fn has_given_up(&self, loss: &Loss) -> bool {
        let Some(accepted) = &self.accepted else {
            return false;
        };
        let covers = |server| accepted.dead.contains(server);
        let covers_tail = |left| {
            let is_left = accepted.tail.is_some_and(|kept| kept <= left);
            planted::hook!(LOST_TAIL_GROWS => let is_left = accepted.tail.is_some());
            is_left && loss.dead.iter().all(covers)
        };
        loss.tail.is_none_or(covers_tail)
            && loss.segments.iter().all(|segment| accepted.segments.contains(segment))
    }

    /// Turns any end other than the decided one into a loss that an operator must accept by name. Partitions
    /// with different ends could each have a different part of one transaction (rule
    /// `one-end-for-all-partitions`).
    fn keep_decided_end(&self, step: FinderStep, gone: &CrashedBackups) -> FinderStep {
        const WHY: &str = "some tablets were recovered with writes that no live backup has \
                           any more, so a transaction may be torn";
        match step {
            FinderStep::Found(FoundEnd { end, .. }) if Some(end) != self.decided => {
                let loss = Loss {
                    dead: gone.backups.clone(),
                    segments: self
                        .accepted
                        .as_ref()
                        .map(|loss| loss.segments.clone())
                        .unwrap_or_default(),
                    tail: Some(LogPosition::new(end.segment, end.length)),
                };
                if self.has_given_up(&loss) {
                    return step;
                }
                let why = format!("{WHY}; {}", describe_holders(gone));
                FinderStep::Stuck(UnknownEnd { why, missing: Some(loss), power_cut: None })
            }
            FinderStep::Stuck(UnknownEnd { why, missing, power_cut: Some(_) }) => {
                FinderStep::Stuck(UnknownEnd {
                    why: format!("{WHY}; {why}"),
                    missing,
                    power_cut: None,
                })
            }
            step => step,
        }
    }

    fn gave_up(&self, segment: SegmentId) -> bool {
        let accepted = self.accepted.as_ref();
        accepted.is_some_and(|loss| loss.segments.contains(&segment))
    }

    /// Whether a replica is evidence of the log's end (invariant 1).
    fn counts(&self, held: &HeldReplica) -> bool {
        let replica = &held.replica;
        is_certified_head(replica)
            && !replica.closed
            && self.has_current_epoch(replica)
            // After a reboot, the disk may have less than the backup had acknowledged from its RAM.
            && !held.is_from_before_boot()
    }

    /// Whether a replica has at least the recorded epoch of its segment, and is not below the recovery floor.
    fn has_current_epoch(&self, replica: &ReplicaInfo) -> bool {
        let recorded = self.epochs.get(&replica.segment);
        planted::hook!(END_IGNORES_EPOCH => let recorded = None);
        let floor = self.floor;
        planted::hook!(END_IGNORES_FLOOR => let floor = None);
        recorded.is_none_or(|epoch| replica.epoch >= *epoch)
            && floor.is_none_or(|floor| (replica.segment, replica.epoch) >= floor)
    }

    fn claim(&self, replica: &ReplicaInfo) -> Claim {
        if replica.closed {
            let segment = replica.segment;
            let kind = replica.kind;
            return Claim::closed(self.cluster, self.master, segment, kind, replica.length);
        }
        Claim {
            cluster: self.cluster,
            master: self.master,
            segment: replica.segment,
            kind: replica.kind,
            epoch: replica.epoch,
            length: replica.length,
            closed: false,
        }
    }
}

impl HeldReplica {
    fn is_from_before_boot(&self) -> bool {
        planted::hook!(END_IGNORES_REBOOT => return false);
        self.replica.inherited && self.replica.boot != self.boot
    }
}

impl EndFinder {
    /// The next step, given the inventories of all live backups.
    pub(super) fn step(
        &self,
        dead: &CrashedLog,
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
    ) -> FinderStep {
        // A decided end is kept as long as a backup holds it: partitions with different ends could split a
        // transaction.
        let decided = dead.decided.as_ref();
        let still = decided.and_then(|end| self.check(dead, end, inventory, gone));
        let step = match still.unwrap_or_else(|| self.choose(dead, inventory, gone)) {
            FinderStep::Stuck(stuck) => {
                // If a power failure explains the gap, a shorter complete log is offered instead of
                // one with holes.
                let prefix = self.prefix(dead, inventory, gone);
                prefix.unwrap_or(FinderStep::Stuck(stuck))
            }
            step => step,
        };
        match step {
            FinderStep::Read(held) | FinderStep::Verify(held)
                if let Some(why) = self.too_new.get(&head_claim(&held.replica)) =>
            {
                FinderStep::Stuck(format!("{why}: upgrade this coordinator").as_str().into())
            }
            step if dead.is_partly_recovered => {
                planted::hook!(TWO_ENDS_OF_A_LOG => return step);
                dead.keep_decided_end(step, gone)
            }
            step => step,
        }
    }

    /// Chooses an end. None is decided yet, or no backup has the decided one.
    fn choose(
        &self,
        dead: &CrashedLog,
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
    ) -> FinderStep {
        let mut heads: BTreeMap<SegmentId, Vec<&HeldReplica>> = BTreeMap::new();
        for held in inventory.iter().filter(|held| dead.counts(held)) {
            if self.is_verifiable(held) {
                heads.entry(held.replica.segment).or_default().push(held);
            }
        }
        let Some((&oldest, _)) = heads.first_key_value() else {
            return self.without_head(dead, inventory, gone);
        };
        let mut last = oldest;
        // Look for the newest head with an active mark. The oldest open head is the fallback, so its mark
        // need not be read.
        for (&segment, replicas) in heads.iter().skip(1).rev() {
            let Some(longest) = longest(replicas.iter().copied()) else {
                continue;
            };
            match self.facts_of(longest) {
                None => return FinderStep::Read(*longest),
                // Without the mark, nothing in this head was acknowledged, and the one before it
                // may not be closed.
                Some(facts) if facts.active => {
                    last = segment;
                    break;
                }
                Some(_) => {}
            }
        }
        // Heads close in order. If a closed head lies between `last` and a later open head, then the open
        // replica of `last` is stale, and the log reaches that later head.
        let overtaking = inventory.iter().filter_map(|held| {
            let replica = &held.replica;
            let is_later = replica.segment > last && replica.closed && is_certified_head(replica);
            let (next, _) = heads.range(replica.segment..).next()?;
            (is_later && self.is_verifiable(held)).then_some((*next, held))
        });
        let overtaking = overtaking.max_by_key(|(next, _)| *next);
        planted::hook!(END_AT_OVERTAKEN_HEAD => let overtaking = None);
        if let Some((next, closed)) = overtaking {
            // A faulty backup could list a closed head that never existed, so the head is verified first.
            if self.facts_of(closed).is_none() {
                return FinderStep::Read(*closed);
            }
            last = next;
        }
        // The master may have crashed while it closed this head, so a closed replica can be the
        // longest.
        let open = heads.remove(&last).into_iter().flatten();
        let closed = inventory.iter().filter(|held| {
            let replica = &held.replica;
            let is_last = replica.segment == last && replica.closed;
            is_last && is_certified_head(replica) && self.is_verifiable(held)
        });
        let Some(longest) = longest(open.chain(closed)) else {
            return self.without_head(dead, inventory, gone);
        };
        match self.facts_of(longest) {
            None => FinderStep::Read(*longest),
            Some(facts) => {
                let doubt = self.doubt_shorter_end(dead, &longest.replica, inventory, gone);
                self.complete(dead, Some((&longest.replica, facts)), inventory, gone, doubt)
            }
        }
    }

    /// Verifies the fetched bytes of a head. Returns false, and quarantines the replica, if they do
    /// not match its certificate.
    pub(super) fn read(&mut self, dead: &CrashedLog, held: &HeldReplica, contents: &[u8]) -> bool {
        let replica = &held.replica;
        let claim = dead.claim(replica);
        let unverified = UnverifiedSegment::new(claim, replica.certificate, contents);
        match unverified.verify_in(&dead.keys) {
            Ok(verified) => {
                let mut facts = HeadFacts::default();
                for (_, entry) in verified.entries() {
                    match entry {
                        // The last digest counts, because the cleaner changes the log's segments.
                        Entry::Digest(digest) => facts.digest = Some(digest.iter().collect()),
                        Entry::Active(_) => facts.active = true,
                        Entry::Object(_)
                        | Entry::Tombstone(_)
                        | Entry::Completion(_)
                        | Entry::SafeVersion(_)
                        | Entry::SegmentHeader(_) => {}
                    }
                }
                self.facts.insert(head_claim(replica), facts);
                if dead.decided.is_some_and(|end| end.segment == replica.segment) {
                    self.decided_head = Some(contents.to_vec());
                }
                true
            }
            Err(SegmentError::TooNew(why)) => {
                self.too_new.insert(head_claim(replica), why);
                true
            }
            Err(error) => {
                tracing::warn!(backup = %held.by, master = %dead.master,
                    segment = %replica.segment, %error, "a replica is damaged: set aside");
                self.quarantined.insert((held.by, replica.segment), head_claim(replica));
                false
            }
        }
    }

    /// Verifies the fetched bytes of a closed replica of a suspect segment.
    pub(super) fn verify(&mut self, dead: &CrashedLog, held: &HeldReplica, contents: &[u8]) {
        let replica = &held.replica;
        let unverified = UnverifiedSegment::new(dead.claim(replica), replica.certificate, contents);
        let verified = unverified.verify_in(&dead.keys);
        if let Err(SegmentError::TooNew(why)) = verified {
            self.too_new.insert(head_claim(replica), why);
            return;
        }
        let is_intact = verified.is_ok();
        if !is_intact {
            tracing::warn!(backup = %held.by, master = %dead.master, segment = %replica.segment,
                "a replica is damaged");
        }
        self.suspects.record_verdict(held, is_intact);
    }

    /// Forgets the verified heads, so that they are read again. Damaged heads stay quarantined.
    pub(super) fn clear_cache(&mut self) {
        self.facts.clear();
    }

    /// All replicas that were found damaged.
    pub(super) fn quarantined(&self) -> impl Iterator<Item = (ServerId, SegmentId)> + '_ {
        self.quarantined.keys().copied().chain(self.suspects.damaged())
    }

    /// Whether a closed replica is trusted. `None`: it must be read first.
    fn is_intact(&self, dead: &CrashedLog, held: &HeldReplica) -> Option<bool> {
        planted::hook!(BELIEVE_INVENTORIES => return Some(true));
        if dead.gave_up(held.replica.segment) { Some(true) } else { self.suspects.is_intact(held) }
    }

    fn facts_of(&self, held: &HeldReplica) -> Option<&HeadFacts> {
        self.facts.get(&head_claim(&held.replica))
    }

    fn is_quarantined(&self, held: &HeldReplica) -> bool {
        let known = self.quarantined.get(&(held.by, held.replica.segment));
        // The verdict holds only for the state that was read. The replica may have changed since.
        known == Some(&head_claim(&held.replica))
    }

    fn is_verifiable(&self, held: &HeldReplica) -> bool {
        !self.is_quarantined(held) && self.may_have_digest(&held.replica)
    }

    /// False if a replica was read and has no digest. Such a replica is no evidence of the end: nothing in a
    /// head is acknowledged before all its backups have the digest at its start.
    fn may_have_digest(&self, replica: &ReplicaInfo) -> bool {
        let facts = self.facts.get(&head_claim(replica));
        facts.is_none_or(|facts| facts.digest.is_some())
    }

    /// Checks that a log with a decided end is still complete. `None`: no backup holds that end.
    fn check(
        &self,
        dead: &CrashedLog,
        end: &LogEnd,
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
    ) -> Option<FinderStep> {
        if *end == LogEnd::NOTHING {
            return Some(FinderStep::Found(found(*end, &[])));
        }
        let is_end = |held: &&HeldReplica| {
            let replica = &held.replica;
            let fits = if end.is_closed() {
                replica.closed && replica.certificate == end.certificate
            } else {
                replica.length >= end.length
            };
            fits && replica.segment == end.segment
                && replica.certificate.is_some()
                && self.may_have_digest(replica)
        };
        let mut copies = inventory.iter().filter(|held| !self.is_quarantined(held));
        let held = copies.find(is_end)?;
        Some(match self.facts_of(held) {
            None => FinderStep::Read(*held),
            Some(facts) => {
                match self.complete(dead, Some((&held.replica, facts)), inventory, gone, None) {
                    // This replica may be longer than the decided end, which stays as it is.
                    FinderStep::Found(FoundEnd { bytes, .. }) => {
                        FinderStep::Found(FoundEnd { end: *end, bytes })
                    }
                    step => step,
                }
            }
        })
    }

    /// Handles a log in which no open head counts. Its latest writes are lost, unless a backup returns. The
    /// loss that is offered to the operator ends the log with the newest head, open or closed, that can be
    /// verified.
    fn without_head(
        &self,
        dead: &CrashedLog,
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
    ) -> FinderStep {
        let left = inventory
            .iter()
            .filter(|held| is_certified_head(&held.replica) && self.is_verifiable(held));
        let rank = |head: &ReplicaInfo| (head.segment, head.closed, head.length, head.epoch);
        let newest = left.max_by_key(|held| rank(&held.replica));
        let facts = newest.map(|held| self.facts_of(held));
        let last = match (newest, facts) {
            (Some(held), Some(None)) => return FinderStep::Read(*held),
            (Some(held), Some(Some(facts))) => Some((&held.replica, facts)),
            _ => None,
        };
        let why = self.no_head(dead, inventory);
        self.complete(dead, last, inventory, gone, Some(why))
    }

    /// Checks that every segment in the digest of the head `last` is available, or given up by an operator.
    /// `no_end` is set if `last` may not be the true last head, and gives the reason. The operator must then
    /// give up the tail too.
    fn complete(
        &self,
        dead: &CrashedLog,
        last: Option<(&ReplicaInfo, &HeadFacts)>,
        inventory: &[HeldReplica],
        gone: &CrashedBackups,
        no_end: Option<String>,
    ) -> FinderStep {
        let is_closed = |held: &&HeldReplica| held.replica.closed && !self.is_quarantined(held);
        // Sort the replicas into trusted ones and ones that must be read first.
        let mut intact = BTreeSet::new();
        let mut unread = BTreeMap::new();
        for held in inventory.iter().filter(is_closed) {
            let name = replica_key(&held.replica);
            match self.is_intact(dead, held) {
                Some(true) => drop(intact.insert(name)),
                Some(false) => {}
                None => drop(unread.insert(name, held)),
            }
        }
        let is_present = |item: &DigestItem| intact.contains(&named(item));
        let own = last.map(|(replica, _)| replica.segment);
        let digest = last.into_iter().flat_map(|(_, facts)| facts.digest.iter().flatten());
        let others = digest.filter(|item| Some(item.segment) != own && dead.keys.has(item.segment));
        let (present, missing): (Vec<&DigestItem>, Vec<_>) =
            others.partition(|item| is_present(item));
        // A segment is not missing while one of its copies is unread.
        let mut to_verify = missing.iter().filter_map(|item| unread.get(&named(item)));
        if let Some(held) = to_verify.next() {
            return FinderStep::Verify(**held);
        }
        planted::hook!(MISSING_SEGMENT_IGNORED => let missing = Vec::new());
        let end = last.map_or(LogEnd::NOTHING, |(replica, _)| end_of(replica));
        if missing.is_empty() && no_end.is_none() {
            return FinderStep::Found(found(end, &present));
        }
        // A segment that was given up stays given up, so the new loss must name it too.
        let given_up = Vec::from_iter(present.iter().filter(|item| dead.gave_up(item.segment)));
        planted::hook!(NAME_WHAT_IS_NEW => let given_up = Vec::new());
        let named = missing.iter().chain(given_up);
        let mut segments: Vec<_> = named.map(|item| item.segment).collect();
        segments.sort_unstable();
        segments.dedup();
        let loss = Loss {
            dead: gone.backups.clone(),
            segments,
            tail: no_end.is_some().then(|| LogPosition::new(end.segment, end.length)),
        };
        if dead.has_given_up(&loss) {
            return FinderStep::Found(found(end, &present));
        }
        let mut reasons: Vec<String> = no_end.into_iter().collect();
        if !missing.is_empty() {
            reasons.push(self.describe_missing(&missing, inventory, gone));
        } else if !gone.backups.is_empty() {
            reasons.push(describe_holders(gone));
        }
        // A loss can be offered only if its lists fit in one command of the coordinators.
        let can_be_named =
            loss.segments.len() <= MAX_GIVEN_UP && loss.dead.len() <= MAX_ASSERTED_DEAD;
        FinderStep::Stuck(UnknownEnd {
            why: reasons.join("; "),
            missing: can_be_named.then_some(loss),
            power_cut: None,
        })
    }
}

fn is_certified_head(replica: &ReplicaInfo) -> bool {
    replica.kind == SegmentKind::Head
        && replica.certificate.is_some()
        && !replica.segment.is_adopted()
}

/// The longest replica. A tie goes to an open replica, whose certificate also verifies the others.
fn longest<'a>(replicas: impl Iterator<Item = &'a HeldReplica>) -> Option<&'a HeldReplica> {
    planted::hook!(SHORTEST_END => return replicas.min_by_key(|held| held.replica.length));
    replicas.max_by_key(|held| (held.replica.length, !held.replica.closed))
}

fn replica_key(replica: &ReplicaInfo) -> (SegmentId, u32, [u8; 32]) {
    (replica.segment, replica.length, replica.certificate.hash)
}

fn named(item: &DigestItem) -> (SegmentId, u32, [u8; 32]) {
    (item.segment, item.length, item.certificate.hash)
}

fn end_of(replica: &ReplicaInfo) -> LogEnd {
    LogEnd {
        segment: replica.segment,
        length: replica.length,
        epoch: if replica.closed { LogEnd::NOTHING.epoch } else { replica.epoch },
        certificate: replica.certificate,
    }
}

fn found(end: LogEnd, others: &[&DigestItem]) -> FoundEnd {
    let others = others.iter().map(|item| u64::from(item.length));
    let bytes = u64::from(end.length) + others.sum::<u64>();
    FoundEnd { end, bytes }
}

#[cfg(test)]
mod tests;
