//! Chooses and removes keys. A search goes round the index, and takes the oldest of each sample.

use std::time::Duration;

use ramkeep_memory::Guard;
use ramkeep_wire::entry::Object;
use ramkeep_wire::redis_keys::{id_of_parts, is_part};
use ramkeep_wire::{KeyHash, Spot, WallTime};

use super::EvictionScope;
use crate::index::Reference;
use crate::mutants;
use crate::store::answer::RefusedOp;
use crate::store::transactions::WallTerm;
use crate::store::{Owned, Store, Tablets, Writer, work};

/// Keys in a sample.
const SAMPLE: usize = 96;
/// One in so many of them goes.
const VICTIMS_PART: usize = 6;
/// The most buckets that one step looks at.
const STEP_BUCKETS: usize = 512;
/// After a whole round without a key to evict, writes fail for so long instead of waiting.
const FRUITLESS_FOR: Duration = Duration::from_millis(200);

/// A step ends when it has freed so many bytes, or evicted so many keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvictionGoal {
    pub(super) bytes: u64,
    pub(super) keys: u32,
    /// Whether keys with parts stay, because no front would remove those.
    pub(super) spares_collections: bool,
}

#[derive(Clone, Copy, Debug)]
struct SampledKey {
    hash: KeyHash,
    reference: Reference,
    used: u16,
}

/// How far the search in one scope is.
#[derive(Debug, Default)]
pub(super) struct VictimSearch {
    at: Spot,
    sample: Vec<SampledKey>,
    /// The spots that the sample covers.
    covered: u128,
    /// The oldest keys of the last sample, the very oldest last.
    victims: Vec<SampledKey>,
    fruitless: WallTerm,
}

impl VictimSearch {
    pub(super) fn is_fruitless(&self, now: WallTime) -> bool {
        self.fruitless.lasts(now)
    }
}

/// What stays the same during a step.
struct EvictionStep<'a> {
    store: &'a Store,
    guard: &'a Guard,
    tablets: &'a Tablets,
    scope: EvictionScope,
    spares_collections: bool,
    now: WallTime,
}

impl Writer {
    /// Works towards a goal for one step. Returns whether another step would get further.
    pub(super) fn pursue(
        &mut self,
        store: &Store,
        guard: &Guard,
        scope: EvictionScope,
        mut goal: EvictionGoal,
        now: WallTime,
    ) -> bool {
        if store.write_refusal().is_some() {
            return false;
        }
        let tablets = &store.tablets();
        let spares_collections = goal.spares_collections;
        let step = EvictionStep { store, guard, tablets, scope, spares_collections, now };
        let mut search = self.evictor.searches.remove(&scope).unwrap_or_default();
        let budget = self.budget();
        let wanted = goal.bytes;
        let mut bucket = Vec::new();
        let mut buckets = 0;
        let has_more = loop {
            if goal.bytes == 0 || goal.keys == 0 || search.is_fruitless(now) {
                break false;
            } else if buckets == STEP_BUCKETS || self.has_spent(budget) {
                break true;
            }
            match search.victims.pop().map(|victim| self.remove_victim(&step, victim)) {
                Some(Ok(None)) => {}
                Some(Ok(Some(bytes))) => {
                    goal.bytes = goal.bytes.saturating_sub(bytes);
                    goal.keys -= 1;
                }
                Some(Err(_)) => break false,
                None => {
                    self.sample_bucket(&step, &mut search, &mut bucket);
                    buckets += 1;
                }
            }
        };
        if let Some(demand) = self.evictor.demands.get_mut(&scope) {
            demand.bytes = demand.bytes.saturating_sub(wanted - goal.bytes);
        }
        self.evictor.searches.insert(scope, search);
        has_more
    }

    /// Adds the next bucket to the sample, and chooses the victims if that is complete.
    fn sample_bucket(
        &mut self,
        step: &EvictionStep<'_>,
        search: &mut VictimSearch,
        bucket: &mut Vec<Reference>,
    ) {
        let entries = step.store.entries(step.guard);
        let end = *step.store.index().bucket_at(search.at, bucket).end();
        bucket.iter().for_each(|reference| entries.prefetch(*reference));
        for &reference in &*bucket {
            let Some(object) = entries.object(reference) else { continue };
            self.charge(work::of_look(object.key));
            if let Some(owned) = self.may_evict(step, &object) {
                let hash = owned.hash();
                search.sample.push(SampledKey {
                    hash,
                    reference,
                    used: self.evictor.uses.of(hash),
                });
            }
        }
        search.covered += u128::from(end.0 - search.at.0) + 1;
        search.at = end.next().unwrap_or_default();
        if search.sample.len() < SAMPLE && search.covered <= u64::MAX.into() {
            return;
        }
        if search.sample.is_empty() {
            search.fruitless = WallTerm::new(step.now, FRUITLESS_FOR);
        }
        search.sample.sort_by_key(|one| self.evictor.uses.age(one.used));
        let spared = search.sample.len() - search.sample.len().div_ceil(VICTIMS_PART);
        search.victims.extend(search.sample.drain(..).skip(spared));
        search.covered = 0;
    }

    /// The key of an object, if it may go.
    fn may_evict<'k>(&self, step: &EvictionStep<'_>, object: &Object<'k>) -> Option<Owned<'k>> {
        let policy = self.evictor.policies.get(&object.table)?;
        let stays = !step.scope.has(object.table)
            || !policy.covers(object.expiry.is_some())
            || (is_part(object.key) && !mutants::EVICT_PARTS.is_planted())
            || (step.spares_collections && id_of_parts(object.value).is_some());
        if stays {
            return None;
        }
        let owned = step.tablets.owned(object.table, object.key)?;
        let is_locked = self.transactions.records.is_locked(owned.place());
        (!is_locked || mutants::EVICT_LOCKED.is_planted()).then_some(owned)
    }

    /// Removes a key, unless it has been used since it was sampled. Returns the bytes that this frees.
    fn remove_victim(
        &mut self,
        step: &EvictionStep<'_>,
        victim: SampledKey,
    ) -> Result<Option<u64>, RefusedOp> {
        let SampledKey { hash, reference, used } = victim;
        let is_untouched = self.evictor.uses.of(hash) == used
            && step.store.index().lookup(hash, |one| one == reference).is_some();
        let object = is_untouched.then(|| step.store.entries(step.guard).object(reference));
        let Some(object) = object.flatten() else { return Ok(None) };
        let Some(owned) = self.may_evict(step, &object) else { return Ok(None) };
        self.verify(step.guard, reference)?;
        let old = self.current(step.guard, owned).filter(|old| old.reference == reference);
        let Some(old) = old else { return Ok(None) };
        match mutants::EVICT_UNLOGGED.is_planted() {
            true => self.discard_object(hash, object.key.len(), &old),
            false => _ = self.remove_object(None, owned, &old)?,
        }
        self.quotas.update(object.table, |counts| counts.evicted += 1);
        Ok(Some(match step.scope {
            EvictionScope::Quota(_) => object.key.len() + object.value.len(),
            EvictionScope::Memory => old.len,
        } as u64))
    }
}
