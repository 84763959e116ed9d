//! Samples the keys that may be evicted, and removes those that the search chooses.

use ramkeep_memory::Guard;
use ramkeep_wire::WallTime;
use ramkeep_wire::entry::Object;
use ramkeep_wire::eviction::ROSTER_SUFFIX;
use ramkeep_wire::redis_keys::{HashDeadlines, id_of_parts, is_part};

use crate::index::Reference;
use crate::state::{EvictionScope, Owned, RefusedOp, SampledKey, Tablets, VictimSearch, work};
use crate::store::engine::{Store, Writer};

/// Maximum number of buckets that one step scans.
const STEP_BUCKETS: usize = 512;
/// The bytes to free and the keys to evict. A step ends when it reaches either.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvictionGoal {
    pub(super) bytes: u64,
    pub(super) keys: u32,
    /// Whether to skip keys with parts, because no front would remove the parts.
    pub(super) skips_collections: bool,
}

struct EvictionStep<'a> {
    store: &'a Store,
    guard: &'a Guard,
    tablets: &'a Tablets,
    scope: EvictionScope,
    skips_collections: bool,
    now: WallTime,
}

/// Does one step towards `goal`. Returns whether another step would make progress.
pub(super) fn evict_towards(
    writer: &mut Writer,
    store: &Store,
    guard: &Guard,
    scope: EvictionScope,
    mut goal: EvictionGoal,
    budget: work::WorkBudget,
    now: WallTime,
) -> bool {
    if store.write_refusal().is_some() {
        return false;
    }
    let tablets = &store.tablets();
    let skips_collections = goal.skips_collections;
    let step = EvictionStep { store, guard, tablets, scope, skips_collections, now };
    let mut search = writer.evictor.searches.remove(&scope).unwrap_or_default();
    let wanted = goal.bytes;
    let mut bucket = Vec::new();
    let mut buckets = 0;
    let has_more = loop {
        if goal.bytes == 0 || goal.keys == 0 || search.is_exhausted(now) {
            break false;
        } else if buckets == STEP_BUCKETS || writer.has_spent(budget) {
            break true;
        }
        match search.victims.pop().map(|victim| step.remove_victim(writer, victim)) {
            Some(Ok(None)) => {}
            Some(Ok(Some(bytes))) => {
                goal.bytes = goal.bytes.saturating_sub(bytes);
                goal.keys -= 1;
            }
            Some(Err(_)) => break false,
            None => {
                step.sample_bucket(writer, &mut search, &mut bucket);
                buckets += 1;
            }
        }
    };
    if let Some(demand) = writer.evictor.demands.get_mut(&scope) {
        demand.bytes = demand.bytes.saturating_sub(wanted - goal.bytes);
    }
    writer.evictor.searches.insert(scope, search);
    has_more
}

impl EvictionStep<'_> {
    /// Adds the next bucket to the sample, and chooses the victims if that is complete.
    fn sample_bucket(
        &self,
        writer: &mut Writer,
        search: &mut VictimSearch,
        bucket: &mut Vec<Reference>,
    ) {
        let entries = self.store.entries(self.guard);
        let end = *self.store.index().bucket_at(search.at, bucket).end();
        bucket.iter().for_each(|reference| entries.prefetch(*reference));
        for &reference in &*bucket {
            let Some(object) = entries.object(reference) else { continue };
            writer.charge(work::of_lookup(object.key));
            if let Some(owned) = self.may_evict(writer, &object) {
                let hash = owned.hash();
                search.sample.push(SampledKey {
                    hash,
                    reference,
                    used: writer.evictor.uses.of(hash),
                });
            }
        }
        search.end_bucket(end, &writer.evictor, self.now);
    }

    /// The key of an object, if the object is evictable.
    fn may_evict<'k>(&self, writer: &Writer, object: &Object<'k>) -> Option<Owned<'k>> {
        let policy = writer.evictor.policies.get(&object.table)?;
        // The deadlines of a hash's fields do not make its key one that expires.
        let expires = object.expiry.is_some()
            && HashDeadlines::of(object.value).is_none_or(|hash| hash.of_key.is_some());
        let belongs_to_collection = is_part(object.key);
        planted::hook!(EVICT_PARTS => let belongs_to_collection = false);
        let stays = !self.scope.has(object.table)
            || !policy.covers(expires)
            || (expires && object.key.ends_with(ROSTER_SUFFIX))
            || belongs_to_collection
            || (self.skips_collections && id_of_parts(object.value).is_some());
        if stays {
            return None;
        }
        let owned = self.tablets.owned(object.table, object.key)?;
        let is_locked = writer.transactions.records.is_locked(owned.location());
        planted::hook!(EVICT_LOCKED => let is_locked = false);
        (!is_locked).then_some(owned)
    }

    /// Removes a key, unless it has been used since it was sampled. Returns the bytes that this frees.
    fn remove_victim(
        &self,
        writer: &mut Writer,
        victim: SampledKey,
    ) -> Result<Option<u64>, RefusedOp> {
        let SampledKey { hash, reference, used } = victim;
        let is_untouched = writer.evictor.uses.of(hash) == used
            && self.store.index().lookup(hash.spot(), |indexed| indexed == reference).is_some();
        let object = is_untouched.then(|| self.store.entries(self.guard).object(reference));
        let Some(object) = object.flatten() else { return Ok(None) };
        let Some(owned) = self.may_evict(writer, &object) else { return Ok(None) };
        writer.verify(self.guard, reference)?;
        let old = writer.current(self.guard, owned).filter(|old| old.reference == reference);
        let Some(old) = old else { return Ok(None) };
        writer.evict_object(owned, &old)?;
        Ok(Some(match self.scope {
            EvictionScope::Quota(_) => object.key.len() + object.value.len(),
            EvictionScope::Memory => old.len,
        } as u64))
    }
}
