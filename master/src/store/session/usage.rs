//! Answers what this master has of a table, from its counts.

use ramkeep_wire::data::{EvictionErrand, Item, Op, Status, TableUsage, UsageRequest};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
use ramkeep_wire::{KeyHash, postcards};

use super::OperationBatch;
use super::replies::response;
use crate::store::answer::RefusedOp;
use crate::store::ownership::whole;

/// The most ranges of a request. Tablets can be cut while a client goes from master to master.
const MAX_RANGES: usize = 4 * MAX_TABLETS_PER_TABLE;

fn read_request(item: &Item<'_>) -> Option<UsageRequest> {
    let request: UsageRequest = postcards::decode(item.value).ok()?;
    let hashes = &request.hashes;
    let is_valid = hashes.first()?.0 == KeyHash::in_front_of(item.key)
        && hashes.len() <= MAX_RANGES
        && hashes.iter().all(|(first, last)| first <= last)
        && hashes.is_sorted_by(|one, next| one.1 < next.0);
    is_valid.then_some(request)
}

impl OperationBatch<'_> {
    /// The answer waits until all that it counts is durable.
    pub(super) fn usage(&mut self, reply: &Header, item: &Item<'_>) -> Result<(), RefusedOp> {
        let UsageRequest { hashes, errand } =
            read_request(item).ok_or(RefusedOp(Status::Invalid))?;
        let table = item.table;
        if errand.is_some() && !self.peer.may(Op::Restore, table) {
            return Err(RefusedOp(Status::Denied));
        }
        let (first, _) = hashes[0];
        if self.tablets.owned_at(table, &[], first).is_none() {
            return Err(RefusedOp(self.tablets.refusal(table, first).status));
        }
        let writer = self.writer.as_mut().expect("it is locked");
        if let Some(EvictionErrand::Evict(keys, scarcity)) = errand {
            writer.evict_for_front(self.store, table, keys, scarcity, self.wall.now());
        }
        let all = whole(&table);
        let (own, others) = self.tablets.divide(table, &hashes);
        let is_exact = own == self.tablets.divide(table, &vec![(all.first, all.last)]).0
            && !self.tablets.is_frozen(table, all.first, all.last)
            && !writer.sweep.is_pending(&all)
            && !writer.has_adopted(table)
            && writer.replays.ranges().all(|range| range.table != table);
        let mut counts = writer.quotas.counts(table);
        // Eviction cannot take a key that is not copied.
        if errand.is_none() {
            counts += writer.adopted_keys(table);
        }
        let usage = TableUsage {
            master: writer.log.config().master,
            others,
            counts,
            is_exact,
            oldest_lock: writer.transactions.records.oldest_changing_lock(table),
            next_lock: writer.transactions.records.next,
            memory: writer.account.budget(),
            excess: errand.and_then(|_| writer.take_excess(table)),
            evictable: errand.map(|_| writer.all_evictable()).unwrap_or_default(),
            orphans: errand.map(|_| writer.evictor.take_orphans(table)).unwrap_or_default(),
        };
        let end = writer.log.appended_position();
        let shown = self.store.durability().reached(end).ok_or(end);
        self.output.put(
            shown,
            false,
            reply,
            &response(item.id, Status::Ok, &postcards::encode(&usage)),
        );
        Ok(())
    }
}
