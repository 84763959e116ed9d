//! The *reclaimer* asks the masters for *orphans*, the collections that have lost their keys, and removes
//! their parts. If a database with an eviction policy is still too full after that, the reclaimer tells the
//! masters to [evict](super::eviction) keys.
//!
//! The reclaimer works in *rounds*. In each round, it *visits* the databases that are due. A visit *claims*
//! the orphans at their masters, so that other fronts do not remove the same parts.
//!
//! # Invariants
//! 1. If a [waiting write](super::throttle) has asked for a round, that round visits all databases. It also
//!    waits until other fronts have removed the orphans that they have claimed, because the write may need
//!    that memory.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use ramkeep_client::Error;
use ramkeep_client::internal::UsageOfMasters;
use ramkeep_wire::Micros;
use ramkeep_wire::data::EvictionTask;
use ramkeep_wire::eviction::Scarcity;
use ramkeep_wire::redis_keys::{CLAIM_TIMEOUT, MAX_CLAIMED_ORPHANS};

use super::eviction::{evict, excess_of_table, max_excess};
use super::garbage::free_collections;
use super::{FrontCore, FrontHost, HostTable};
use crate::limits::DATABASES;

/// Maximum interval between two visits to a database with parts.
const PARTS_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum interval for a database without parts.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval after a visit that has found garbage. More garbage gathers meanwhile, so the next visit
/// removes it with fewer commits.
const GARBAGE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval under memory pressure. An interval doubles with each visit that finds no work.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// How often a front asks whether other fronts have finished their claims.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// While visits keep finding garbage, keys are evicted only if the masters are too full at this many visits
/// in a row.
const EXCESS_SAMPLES: usize = 3;

struct DatabaseReclaimer<'a, H: FrontHost> {
    front: &'a FrontCore<H>,
    db: u8,
    /// The id that distinguishes this front's claims from those of others.
    claimant: u64,
    due: Micros,
    interval: Duration,
    /// By how much the masters were too full at the latest visits, as fractions of their evictable bytes.
    excesses: Vec<f64>,
}

/// The distinct orphans that the masters have reported.
pub(super) fn orphans_of(usage: &UsageOfMasters) -> Vec<u64> {
    let ids = usage.masters.iter().flat_map(|master| &master.orphans).copied();
    Vec::from_iter(BTreeSet::from_iter(ids))
}

pub(super) async fn run<H: FrontHost>(front: Rc<FrontCore<H>>) {
    let claimant = front.host.random().unwrap_or(0);
    let mut databases = Vec::from_iter((0..DATABASES).map(|db| DatabaseReclaimer {
        front: &*front,
        db,
        claimant,
        due: Micros(0),
        interval: IDLE_INTERVAL,
        excesses: Vec::new(),
    }));
    loop {
        let is_awaited = front.throttle.begin_round();
        let now = front.host.now();
        for database in databases.iter_mut().filter(|database| is_awaited || database.due <= now) {
            database.run_once(is_awaited).await;
        }
        front.throttle.end_round();
        let next = databases.iter().fold(Micros::NEVER, |next, database| next.min(database.due));
        front.throttle.idle(&*front.host, next.since(front.host.now())).await;
    }
}

impl<H: FrontHost> DatabaseReclaimer<'_, H> {
    async fn run_once(&mut self, is_awaited: bool) {
        let front = self.front;
        let began = front.host.now();
        let max_interval = self.visit(is_awaited).await.unwrap_or_else(|error| {
            tracing::debug!(db = self.db, %error, "the parts of removed keys stay for the moment");
            if error == Error::TableNotFound {
                front.databases.invalidate();
            }
            front.throttle.pace(self.db, None);
            IDLE_INTERVAL
        });
        if max_interval > MIN_INTERVAL {
            front.eviction_lag.set_behind(self.db, false);
        }
        self.interval = max_interval.min(2 * self.interval);
        self.due = began + self.interval;
    }

    /// Reclaims garbage, and evicts if needed. Returns the maximum interval until the next visit.
    async fn visit(&mut self, is_awaited: bool) -> Result<Duration, Error> {
        let front = self.front;
        let Some(table) = front.databases.known(self.db) else {
            front.throttle.pace(self.db, None);
            return Ok(IDLE_INTERVAL);
        };
        // Read the count before asking the masters. Their answer covers the garbage of the writes so far, but
        // may lack that of later writes.
        let written = front.throttle.written(self.db);
        let usage = table.usage(|_| Some(EvictionTask::ClaimOrphans(self.claimant))).await?;
        let counts = usage.counts();
        let has_backlog =
            usage.masters.iter().any(|master| master.orphans.len() >= MAX_CLAIMED_ORPHANS);
        // A database that has had parts will probably get more, so it stays paced while it has none.
        let expects_parts = counts.parts > 0 || front.throttle.is_paced(self.db);
        let is_paced = has_backlog || (expects_parts && front.databases.evicts(self.db));
        front.throttle.pace(self.db, is_paced.then_some(counts.bytes));

        let orphans = orphans_of(&usage);
        let excess = match (max_excess(&usage), front.databases.limits_of(table.id).0) {
            (Some((share, Scarcity::Quota)), Some(quota)) => {
                excess_of_table(&usage, share, quota).map(|share| (share, Scarcity::Quota))
            }
            (excess, _) => excess,
        };
        let needs_space = counts.parts > 0 && (is_awaited || excess.is_some());
        let mut had_garbage = !orphans.is_empty();
        free_collections(front, self.db, &table, &orphans).await?;
        if had_garbage || needs_space {
            had_garbage |= self.release(&table, needs_space).await?;
        }
        if !has_backlog {
            front.throttle.record_clean(self.db, written);
        }

        let share = self.share_to_evict(excess.map(|(share, _)| share), had_garbage);
        let mut is_urgent = has_backlog || (had_garbage && excess.is_some());
        if let Some((share, (_, scarcity))) = share.zip(excess) {
            is_urgent |= evict(front, self.db, &table, &usage, share, scarcity).await?;
        }
        Ok(match counts.parts {
            _ if is_urgent => MIN_INTERVAL,
            _ if had_garbage => GARBAGE_INTERVAL,
            0 => IDLE_INTERVAL,
            _ => PARTS_INTERVAL,
        })
    }

    /// Releases this front's claims. Returns whether other fronts had claims. With `needs_space`, waits until
    /// those fronts have removed their orphans.
    async fn release(&self, table: &HostTable<H>, needs_space: bool) -> Result<bool, Error> {
        let release = || table.usage(|_| Some(EvictionTask::ReleaseOrphans(self.claimant)));
        let mut awaited = orphans_of(&release().await?);
        let had_claims = !awaited.is_empty();
        // Limit the wait, because a front whose removals keep failing renews its claim forever.
        let deadline = self.front.host.now() + CLAIM_TIMEOUT;
        while needs_space && !awaited.is_empty() && self.front.host.now() < deadline {
            self.front.host.sleep(CLAIM_POLL_INTERVAL).await;
            let claimed = orphans_of(&release().await?);
            awaited.retain(|id| claimed.contains(id));
            self.front.throttle.record_freed(self.db, 0);
        }
        Ok(had_claims)
    }

    /// The fraction of keys to evict. If the visit has found garbage, the `excess` included that garbage, and
    /// may be gone now. So the result is then `None` until [`EXCESS_SAMPLES`] visits in a row have seen an
    /// excess, and is the smallest of them.
    fn share_to_evict(&mut self, excess: Option<f64>, had_garbage: bool) -> Option<f64> {
        match excess {
            Some(share) if had_garbage => self.excesses.push(share),
            _ => {
                self.excesses.clear();
                return excess;
            }
        }
        (self.excesses.len() >= EXCESS_SAMPLES).then(|| self.excesses.drain(..).fold(1.0, f64::min))
    }
}
