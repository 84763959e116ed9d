//! The part of a table's quota that this master may use, if other masters serve the table too
//! (`docs/design/quotas.md`).
//!
//! To raise its allowance, a master runs a *survey*: it sends its *claim* to the other masters, and
//! they answer with theirs. It then takes its claim, or else what the others have left of the quota.
//!
//! Asking the others for each write would cost a round trip, and fixed shares would refuse writes while the
//! table is half empty. Say that two masters share a quota of 100 MiB, and A surveys:
//!
//! ```text
//!  | A has 30 | A claims 10 more | unclaimed: 10 | B may keep 10 more | B has 40 |
//! ```
//!
//! A then writes without asking, and surveys again when it has used half of its 10 MiB.
//!
//! # Invariants
//! 1. An open claim is part of every answer. So of two masters that survey at once, at least one
//!    sees the other's claim, and the allowances add up to the quota at most (rule `claim-quota-first`).
//! 2. A write is refused only by a survey that began after the write arrived.
//! 3. An estimate causes no refusal and no eviction, unless the last count was near the quota.
//!
//! # Claims
//! A claim covers a master's bytes, the writes that wait, and one of N + 1 equal parts of the free
//! room, if N masters serve the table. If two want the last room, the lower server id gets it.
//! Nothing is stored: a master gives up its allowance when its tablets or the quota change.
//!
//! A survey does not count a range that is being replayed. It estimates a range that has left and
//! is not swept yet by its width. For key hashes that no answer covers, it counts the last claims
//! of the absent masters, and at least these hashes' share of the quota.
//!
//! # Eviction
//! A table with a policy evicts only by a survey of the last 100 ms that found the whole table
//! nearly full. Each master then makes room for its own writes. After the quota is lowered, each
//! evicts the same fraction of its bytes. A master that has nothing to evict asks the fullest one
//! that has, and its write waits up to 3 s for that.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::quota::{QuotaClaim, QuotaHolding};
use ramkeep_wire::{ClientId, KeyHash, Micros, RpcId, ServerId, TableId};

/// The number of key hashes.
pub(super) const ALL_HASHES: u128 = 1 << u64::BITS;
/// A table is near its quota if less than `1 / NEAR_DIVISOR` of that is free.
const NEAR_DIVISOR: u64 = 6;
/// Age from which a survey is repeated while the table evicts.
const SURVEY_INTERVAL: Duration = Duration::from_millis(50);
/// Age from which a survey is repeated while the table is near its quota. Another master may lose its
/// data and then crash, and an old count would make this one evict from a table that is nearly empty.
const NEAR_SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// Age from which a survey causes no eviction, because other masters may have lost data since.
const SURVEY_TTL: Duration = Duration::from_millis(100);
/// How long the room for a waiting write is kept from other masters after its last retry.
const PROMISE_TTL: Duration = Duration::from_millis(100);
/// Time after which a write that is not retried is forgotten.
const WAIT_TTL: Duration = Duration::from_secs(2);
/// How long a write waits for another master to evict.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of waiting writes that are remembered. Further ones retry until there is a place.
const MAX_WAITING: usize = 4_096;

/// Identifies a write across its retries.
pub(crate) type WriteId = (ClientId, RpcId, KeyHash);

/// A write that the allowance has no room for.
#[derive(Clone, Copy, Debug)]
struct WaitingWrite {
    bytes: u64,
    /// The number of surveys that had begun when it arrived.
    surveys: u64,
    arrived: Micros,
    retried: Micros,
    /// Whether the next survey should ask another master to evict for it.
    wants_eviction: bool,
}

/// What the last survey has found.
#[derive(Clone, Copy, Debug, Default)]
struct Finding {
    /// The number of that survey, from 1.
    number: u64,
    at: Micros,
    /// The table's bytes on this master, and on all others.
    own: u64,
    elsewhere: u64,
    /// The masters that serve the table, without this one.
    peers: u64,
    /// Whether the masters have counted each key hash exactly once.
    is_exact: bool,
    /// The fullest master that can evict, and its bytes.
    evictor: Option<(ServerId, u64)>,
}

/// One table's allowance. Its methods take the bytes that this master serves as `own`.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    quota: u64,
    /// The bytes that this master may serve.
    limit: u64,
    /// The bytes above which a survey is due, so that writes seldom reach the limit.
    renew_at: u64,
    is_due: bool,
    /// The claim of the open survey.
    open_claim: Option<u64>,
    /// The number of surveys that have begun, and when the last began.
    surveys: u64,
    began: Micros,
    finding: Finding,
    /// Whether the last exact count was near the quota.
    was_near: bool,
    /// The last claims of other masters. They stand in for those that crash or do not answer.
    claims: BTreeMap<ServerId, u64>,
    waiting: BTreeMap<WriteId, WaitingWrite>,
    /// The bytes down to which another master has asked this one to evict, and when.
    evict_to: Option<(u64, Micros)>,
    /// The time of the last tick.
    now: Micros,
}

fn is_near(bytes: u64, quota: u64) -> bool {
    bytes > quota - quota / NEAR_DIVISOR
}

/// `bytes * part / whole`, for a part that is at most the whole.
pub(super) fn fraction(bytes: u64, part: u128, whole: u128) -> u64 {
    (u128::from(bytes) * part / whole.max(1)) as u64
}

impl Allowance {
    /// An allowance of nothing, for which a survey is due.
    pub(super) fn new(quota: u64, own: u64, now: Micros) -> Self {
        let was_near = is_near(own, quota);
        Self { quota, is_due: true, began: now, was_near, now, ..Self::default() }
    }

    /// Gives the allowance up, because tablets have come or gone with their data.
    pub(super) fn revoke(&mut self) {
        self.limit = 0;
        self.open_claim = None;
        self.finding = Finding::default();
        self.is_due = true;
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    /// Whether the table may grow by `bytes` here.
    #[inline]
    pub(super) fn admit(&mut self, own: u64, bytes: u64) -> bool {
        let wanted = own + bytes;
        self.is_due |= wanted > self.renew_at.min(self.limit);
        let fits = wanted <= self.limit;
        // Another master has asked for the bytes that it had counted, and not for this write's.
        if fits && let Some((level, _)) = &mut self.evict_to {
            *level = level.saturating_add(bytes);
        }
        fits
    }

    /// Records a write of `bytes` that was not admitted. Returns whether the table has no room for
    /// it. Otherwise the write should retry.
    pub(super) fn is_full_for(&mut self, write: WriteId, own: u64, bytes: u64) -> bool {
        let Self { now, surveys, quota, finding, .. } = *self;
        if self.waiting.len() < MAX_WAITING {
            let new =
                WaitingWrite { bytes, surveys, arrived: now, retried: now, wants_eviction: false };
            self.waiting.entry(write).or_insert(new);
        }
        let is_surveyed = self.waiting.get_mut(&write).is_some_and(|waiting| {
            *waiting = WaitingWrite { bytes, retried: now, ..*waiting };
            finding.number > waiting.surveys
        });
        let is_conclusive = is_surveyed && (finding.is_exact || self.was_near);
        let elsewhere = if is_conclusive { finding.elsewhere } else { 0 };
        elsewhere.saturating_add(own + bytes) > quota
    }

    /// Asks another master to evict for a write that the table has no room for. Returns whether the
    /// write should retry.
    pub(super) fn evict_elsewhere(&mut self, write: WriteId) -> bool {
        let is_recent =
            |waiting: &&mut WaitingWrite| self.now.since(waiting.arrived) < EVICTION_TIMEOUT;
        let waiting = self.waiting.get_mut(&write).filter(is_recent);
        let Some((waiting, _)) = waiting.zip(self.finding.evictor) else { return false };
        waiting.wants_eviction = true;
        true
    }

    /// Forgets a write that has its result.
    pub(super) fn end_wait(&mut self, write: WriteId) {
        self.waiting.remove(&write);
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The bytes of the waiting writes that fit into `free`.
    fn promised(&self, free: u64) -> u64 {
        let retrying = |write: &&WaitingWrite| self.now.since(write.retried) < PROMISE_TTL;
        let add = |sum: u64, write: &WaitingWrite| match sum + write.bytes {
            more if more <= free => more,
            _ => sum,
        };
        self.waiting.values().filter(retrying).fold(0, add)
    }

    /// Advances the time. `headroom` is the divisor of the table's eviction, if it can evict here.
    pub(super) fn handle_tick(&mut self, now: Micros, own: u64, headroom: Option<u64>) {
        self.now = now;
        self.waiting.retain(|_, write| now.since(write.retried) < WAIT_TTL);
        self.evict_to.take_if(|(level, at)| own <= *level || now.since(*at) > SURVEY_TTL);
        // Only another survey shows whether the eviction of all masters together was enough.
        let most = own.max(self.finding.own);
        let evicts = headroom.is_some_and(|headroom| most > self.eviction_level(headroom));
        let age = now.since(self.finding.at);
        self.is_due |= evicts && age >= SURVEY_INTERVAL;
        self.is_due |= self.was_near && self.open_claim.is_none() && age >= NEAR_SURVEY_INTERVAL;
    }

    /// The bytes that this master should evict, so that `1 / headroom` of the quota stays free.
    pub(super) fn excess(&self, own: u64, headroom: u64) -> u64 {
        // A silent master makes surveys slow, which must not stop eviction. So a finding does not
        // age while the next survey is open.
        let now = if self.open_claim.is_some() { self.began } else { self.now };
        let is_fresh = now.since(self.finding.at) < SURVEY_TTL;
        let level = if is_fresh { self.eviction_level(headroom) } else { u64::MAX };
        own.saturating_sub(self.evict_to.map_or(level, |(asked, _)| asked.min(level)))
    }

    /// The bytes above which this master evicts. If the table is too full, each master evicts the
    /// same fraction of its bytes. Beyond that, each makes room for its own writes.
    fn eviction_level(&self, headroom: u64) -> u64 {
        let Finding { number, own, elsewhere, is_exact, .. } = self.finding;
        let level = self.quota - self.quota / headroom;
        let total = own.saturating_add(elsewhere);
        if number == 0 || !(is_exact || self.was_near) {
            u64::MAX
        } else if total <= level {
            level - elsewhere
        } else if is_exact {
            fraction(level, own.into(), total.into())
        } else {
            own
        }
    }

    /// Opens a survey, and returns the claim to send. It has room for the waiting writes, and an
    /// equal part of the rest. One more part stays unclaimed, for whoever asks next.
    pub(super) fn begin_survey(&mut self, table: TableId, own: u64) -> QuotaClaim {
        let free = self.quota.saturating_sub(own.saturating_add(self.finding.elsewhere));
        let wanted = self.promised(free);
        let max_spare = (free - wanted) / (self.finding.peers.max(1) + 2);
        let claim = own + wanted + max_spare;
        self.is_due = false;
        self.surveys += 1;
        self.began = self.now;
        self.open_claim = Some(claim);
        let asks = |write: &mut WaitingWrite| {
            std::mem::take(&mut write.wants_eviction).then_some(write.bytes)
        };
        let eviction = self.waiting.values_mut().filter_map(asks).max().unwrap_or(0);
        let evictor = self.finding.evictor.filter(|_| eviction > free);
        let evict_to = evictor.map(|(master, bytes)| (master, bytes.saturating_sub(eviction)));
        QuotaClaim { table, claim, max_spare, evict_to }
    }

    /// Gives up the room that the master `from` asks for. Returns the claim that is left.
    pub(super) fn answer(
        &mut self,
        me: ServerId,
        from: ServerId,
        asked: &QuotaClaim,
        own: u64,
    ) -> u64 {
        self.claims.insert(from, asked.claim);
        if let Some((_, level)) = asked.evict_to.filter(|(master, _)| *master == me) {
            self.evict_to = Some((level, self.now));
        }
        let kept = |claim: u64| {
            let needed = own + self.promised(claim.saturating_sub(own));
            claim.min(needed.saturating_add(asked.max_spare))
        };
        let limit = kept(self.limit);
        // If two masters want the last room at once, the lower id gets it.
        let open_claim = self.open_claim.map(|claim| {
            if from < me { claim.min(own.saturating_add(asked.max_spare)) } else { kept(claim) }
        });
        if limit < self.limit {
            self.set_limit(limit, own);
        }
        self.open_claim = open_claim;
        planted::hook!(HIDE_OPEN_CLAIM => let open_claim = None);
        own.max(limit).max(open_claim.unwrap_or(0))
    }

    fn set_limit(&mut self, limit: u64, own: u64) {
        self.limit = limit;
        self.renew_at = limit - limit.saturating_sub(own) / 2;
    }

    /// Ends the survey, and takes as much of the claim as the others have left. `own` is this
    /// master's holding. Returns whether that is within the new allowance.
    pub(super) fn end_survey(
        &mut self,
        own: &QuotaHolding,
        answers: &[(ServerId, QuotaHolding)],
    ) -> bool {
        let Some(claim) = self.open_claim.take() else { return false };
        let holdings = || answers.iter().copied();
        let sum = |of: fn(QuotaHolding) -> u64| {
            holdings().fold(0, |sum: u64, (_, holding)| sum.saturating_add(of(holding)))
        };
        let hashes: u128 = holdings().map(|(_, holding)| u128::from(holding.hashes)).sum();
        let hashes = hashes + u128::from(own.hashes);
        let is_exact =
            hashes == ALL_HASHES && own.is_exact && holdings().all(|(_, holding)| holding.is_exact);
        holdings().for_each(|(master, _)| _ = self.claims.remove(&master));
        let unknown = self.reserve_for(ALL_HASHES.saturating_sub(hashes));
        self.claims.extend(holdings().map(|(master, holding)| (master, holding.claim)));

        let left = self.quota.saturating_sub(sum(|holding| holding.claim).saturating_add(unknown));
        self.set_limit(self.limit.max(claim.min(left)), own.bytes);
        let evictors = holdings().filter(|(_, holding)| holding.can_evict);
        let evictors = evictors.map(|(master, holding)| (master, holding.bytes));
        // The first claim was made without knowing the table's size.
        self.is_due |= self.finding.number == 0 && self.limit < claim;
        self.finding = Finding {
            number: self.surveys,
            at: self.now,
            own: own.bytes,
            elsewhere: sum(|holding| holding.bytes).saturating_add(unknown),
            peers: holdings().filter(|(_, holding)| holding.hashes > 0).count() as u64,
            is_exact,
            evictor: evictors.max_by_key(|(_, bytes)| *bytes),
        };
        if is_exact {
            self.was_near = is_near(own.bytes.saturating_add(self.finding.elsewhere), self.quota);
        }
        own.bytes <= self.limit
    }

    /// The bytes to leave for `missing` hashes that no answer covers: the last claims of the absent
    /// masters, and at least the hashes' share of the quota. So two sides of a network fault
    /// cannot both take the free room.
    fn reserve_for(&mut self, missing: u128) -> u64 {
        if missing == 0 {
            self.claims.clear();
        }
        let claimed = self.claims.values().fold(0, |sum: u64, claim| sum.saturating_add(*claim));
        claimed.max(fraction(self.quota, missing, ALL_HASHES))
    }
}
