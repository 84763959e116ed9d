//! The standby's side, while its masters live: accepts their listings, and runs a *follower* for each master
//! (`store/follower.rs`).
//!
//! A worker thread handles each listing. It borrows the listed replicas from this server's backup. Such a
//! *loan* keeps the backup from reusing the replica's frame. A background thread then lets the follower index
//! the borrowed replicas. After a crash, [`FollowedMasters::take`] hands the follower to the failover.
//!
//! # Invariants
//! 1. The worker never waits for a follower, except to hand it to a failover.
//! 2. A follower is only a cache. If it is invalidated, or finds a damaged replica, a new follower replaces
//!    it.
//! 3. Each loan is renewed periodically. The master may have replaced the replica, often because it was
//!    damaged. Without a renewal, the old frame would stay pinned (rule `reuse-frame-after-loans`).
//! 4. A follower's indexes use the part of this master's memory that its own data leaves free
//!    (`store/engine/side_memory.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use ramkeep_wire::indexes::Indexes;
use ramkeep_wire::standby::{DataSize, FollowProgress, Listing, MAX_FOLLOWED, Readiness};
use ramkeep_wire::{Micros, SegmentId, ServerId};

use crate::state::{DamagedLoan, LentReplica};
use crate::store::{FollowedLog, Follower, Store, Writer};

/// A live master that sends no listing for this long has another standby, or is cut off.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of listings between a follower's sweeps for ended client leases.
const LISTINGS_PER_SWEEP: u64 = 16;
/// Number of listings between renewals of a loan.
const LISTINGS_PER_LOAN: u64 = 16;
/// Steps that one follower does before the next follower gets its turn.
const STEPS: usize = 2;

/// The state of one master that this server stands by for.
#[derive(Debug, Default)]
struct Followed {
    last_listing: Micros,
    log: FollowedLog,
    listings: u64,
    /// Whether the follower has not seen `log` yet.
    has_update: bool,
    has_work: bool,
    /// How many listed segments the follower has indexed.
    indexed: usize,
    /// Bytes of the follower's sorted indexes. The followed master may report fewer, if it has evicted an
    /// index for lack of memory.
    sorted: u64,
    /// A damaged replica that is not yet reported to the master.
    damaged: Option<SegmentId>,
    follower: Arc<Mutex<Option<Follower>>>,
}

impl Followed {
    fn unindexed_segments(&self) -> usize {
        self.log.segments.len().saturating_sub(self.indexed)
    }

    /// Whether this server could take over now, and whether the data would fit. `None` if it could not take
    /// over.
    fn readiness(&self, store: &Store) -> Option<Readiness> {
        let listed = self.log.segments.len();
        // With less than half of the segments indexed, a scattered recovery would be faster than replaying
        // the rest on this one server.
        if self.indexed == 0 || 2 * self.indexed < listed {
            return None;
        }
        if store.could_adopt(listed, &self.log.size)? {
            Some(Readiness::HasRoom)
        } else {
            Some(Readiness::NeedsMoves)
        }
    }
}

/// The memory of a follower for data of this size, whose sorted indexes have `sorted` bytes so far.
fn memory_for(size: &DataSize, sorted: u64) -> u64 {
    crate::index::bytes_for(size.objects.objects).saturating_add(size.sorted.max(sorted))
}

#[derive(Debug, Default)]
pub(crate) struct FollowedMasters {
    masters: Mutex<BTreeMap<ServerId, Followed>>,
}

impl FollowedMasters {
    /// Refuses `master` if this server already follows one of its `neighbours`, the masters of the same
    /// failure domain. They may crash together, and a server can adopt only one log at a time. If this server
    /// follows both already, it keeps the master with the lower id.
    pub(crate) fn check_neighbours(
        &self,
        master: ServerId,
        neighbours: &[ServerId],
    ) -> Result<(), String> {
        let masters = self.masters.lock();
        let is_new = !masters.contains_key(&master);
        match neighbours
            .iter()
            .find(|other| masters.contains_key(other) && (is_new || **other < master))
        {
            Some(other) => {
                Err(format!("it stands by for server {other} of the same failure domain"))
            }
            None => Ok(()),
        }
    }

    /// The segments of a listing whose replicas the backup should lend.
    ///
    /// # Errors
    /// The reason why this server does not stand by for that master. If it lacks the memory, it
    /// stops following.
    pub(crate) fn wanted(
        &self,
        store: &Store,
        master: ServerId,
        listing: &Listing,
    ) -> Result<Vec<SegmentId>, String> {
        let mut masters = self.masters.lock();
        let others =
            || masters.iter().filter(|(id, _)| **id != master).map(|(_, followed)| followed);
        // A master that is followed already stays so. This refusal tells it that it shares its standby.
        let limit = if listing.may_share { MAX_FOLLOWED } else { 1 };
        if others().count() >= limit {
            return Err(format!("it stands by for {} already", others().count()));
        }
        let own =
            memory_for(&listing.size, masters.get(&master).map_or(0, |followed| followed.sorted));
        let all = others().map(|followed| memory_for(&followed.log.size, followed.sorted));
        let limit = |writer: &Writer| writer.room_for_replays(0).min(writer.side_limit());
        if all.fold(own, u64::saturating_add) > limit(&store.writer()) {
            masters.remove(&master);
            return Err("it has no free memory for another index".to_owned());
        }
        let known = masters.get(&master);
        let is_wanted = |position: u64, id: SegmentId| {
            known.is_none_or(|known| {
                let is_held = matches!(known.log.segments.get(&id), Some(Some(_)));
                // Adding the segment's position spreads the renewals, so that each listing renews only a few
                // loans.
                let is_due = (position + known.listings).is_multiple_of(LISTINGS_PER_LOAN);
                known.damaged != Some(id) && (!is_held || is_due)
            })
        };
        let all = (0..).zip(&listing.segments);
        let wanted =
            all.filter(|(position, segment)| segment.is_ready && is_wanted(*position, segment.id));
        Ok(wanted.map(|(_, segment)| segment.id).collect())
    }

    /// Takes a listing, with the replicas that were [wanted](Self::wanted).
    pub(crate) fn take_listing(
        &self,
        now: Micros,
        store: &Store,
        master: ServerId,
        listing: Listing,
        mut lent: BTreeMap<SegmentId, LentReplica>,
        indexes: Indexes,
    ) -> FollowProgress {
        let mut masters = self.masters.lock();
        let followed = masters.entry(master).or_default();
        let mut known = std::mem::take(&mut followed.log.segments);
        let ids = listing.segments.iter().map(|segment| segment.id).filter(|id| !id.is_adopted());
        let segments = ids.map(|id| (id, lent.remove(&id).or_else(|| known.remove(&id).flatten())));
        let Listing { tablets, size, .. } = listing;
        followed.log = FollowedLog { segments: segments.collect(), tablets, size, indexes };
        followed.last_listing = now;
        followed.listings += 1;
        followed.has_update = true;
        followed.has_work = true;
        FollowProgress {
            behind: followed.unindexed_segments() as u32,
            readiness: followed.readiness(store),
            damaged: followed.damaged.take(),
        }
    }

    /// Stops following the masters that `is_over` selects. Its second argument is whether the
    /// master's listings have timed out.
    pub(crate) fn dismiss(&self, now: Micros, is_over: impl Fn(ServerId, bool) -> bool) {
        self.masters.lock().retain(|id, followed| {
            !is_over(*id, now.since(followed.last_listing) >= LISTING_TIMEOUT)
        });
    }

    /// The memory of all followers.
    pub(crate) fn bytes(&self) -> u64 {
        let masters = self.masters.lock();
        masters.values().map(|it| memory_for(&it.log.size, it.sorted)).fold(0, u64::saturating_add)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.masters.lock().values().any(|followed| followed.has_work)
    }

    /// The most segments that a failover would have to index first.
    pub(crate) fn lag(&self) -> usize {
        self.masters.lock().values().map(Followed::unindexed_segments).max().unwrap_or(0)
    }

    /// The masters that this server could take over from. The heartbeats carry these *claims* to the leader.
    pub(crate) fn claims(&self, store: &Store) -> Vec<(ServerId, Readiness)> {
        let masters = self.masters.lock();
        masters
            .iter()
            .filter_map(|(id, followed)| Some((*id, followed.readiness(store)?)))
            .collect()
    }

    /// Hands the follower of a crashed master to its failover.
    pub(crate) fn take(&self, master: ServerId) -> Option<Follower> {
        let followed = self.masters.lock().remove(&master)?;
        let mut follower = followed.follower.lock().take()?;
        // The background thread may not have passed the last listing to the follower yet.
        follower.follow(followed.log);
        Some(follower)
    }

    /// Lets each follower do some steps. Returns whether one had work.
    pub(crate) fn step(&self, store: &Store) -> bool {
        let mut after = ServerId(0);
        while let Some(master) = self.next_with_work(after) {
            self.step_one(store, master);
            after = master;
        }
        after != ServerId(0)
    }

    fn next_with_work(&self, after: ServerId) -> Option<ServerId> {
        let masters = self.masters.lock();
        masters.iter().find(|(id, followed)| **id > after && followed.has_work).map(|(id, _)| *id)
    }

    fn step_one(&self, store: &Store, master: ServerId) {
        let mut masters = self.masters.lock();
        let Some(followed) = masters.get_mut(&master) else {
            return;
        };
        let update = std::mem::take(&mut followed.has_update).then(|| followed.log.clone());
        let sweeps = update.is_some() && followed.listings.is_multiple_of(LISTINGS_PER_SWEEP);
        let shared = Arc::clone(&followed.follower);
        // Workers need this map for listings, so it is unlocked during the indexing (invariant 1).
        drop(masters);
        let turn = FollowerTurn::run(store, master, &mut shared.lock(), update, sweeps);
        let mut masters = self.masters.lock();
        let Some(followed) = masters.get_mut(&master) else {
            return;
        };
        followed.indexed = turn.indexed.unwrap_or(followed.indexed);
        followed.sorted = turn.sorted;
        // A listing may have arrived during the turn.
        followed.has_work = turn.has_more || followed.has_update;
        if let Some(DamagedLoan(segment)) = turn.damaged {
            tracing::warn!(%master, %segment, "a replica is damaged; its master is told");
            followed.damaged = Some(segment);
            followed.log.segments.entry(segment).and_modify(|replica| *replica = None);
        }
    }
}

/// The result of one turn of a follower.
#[derive(Debug, Default)]
struct FollowerTurn {
    has_more: bool,
    /// How many listed segments are indexed, if that may have changed.
    indexed: Option<usize>,
    /// Bytes of the sorted indexes.
    sorted: u64,
    damaged: Option<DamagedLoan>,
}

impl FollowerTurn {
    /// Runs up to [`STEPS`] steps. An invalidated follower is dropped; the next listing replaces
    /// it.
    fn run(
        store: &Store,
        master: ServerId,
        held: &mut Option<Follower>,
        update: Option<FollowedLog>,
        sweeps: bool,
    ) -> Self {
        if held.is_none() && update.is_some() {
            let made = Follower::new(store, master);
            *held = made.inspect_err(|error| tracing::warn!(%error, "cannot stand by")).ok();
        }
        let mut turn = Self::default();
        let Some(follower) = held else {
            return turn;
        };
        let mut has_changed = update.is_some();
        if let Some(log) = update {
            follower.follow(log);
        }
        if sweeps {
            follower.forget_ended_clients(store);
        }
        for _ in 0..STEPS {
            let stepped = follower.work();
            turn.has_more = stepped == Ok(true);
            turn.damaged = stepped.err();
            has_changed |= follower.is_between_segments();
            if !turn.has_more {
                break;
            }
        }
        turn.indexed = match held.take_if(|follower| follower.is_invalidated()) {
            Some(_) => Some(0),
            None => held.as_ref().filter(|_| has_changed).map(|follower| follower.progress().0),
        };
        turn.sorted = held.as_ref().map_or(0, Follower::sorted_bytes);
        turn
    }
}
