//! Reports a table's usage on this master.

use ramkeep_wire::data::{EvictionTask, Item, Op, ResponseItem, Status, TableUsage, UsageRequest};
use ramkeep_wire::envelope::Header;
use ramkeep_wire::limits::MAX_TABLETS_PER_TABLE;
use ramkeep_wire::{KeyHash, LogPosition, postcards};

use super::batch::OperationBatch;
use super::replies::response;
use crate::log::Visibility;
use crate::state::{RefusedOp, are_valid_ranges, whole};
use crate::store::eviction;

/// Maximum ranges per request. Tablets can split while a client goes from master to master.
const MAX_RANGES: usize = 4 * MAX_TABLETS_PER_TABLE;

fn read_request(item: &Item<'_>) -> Option<UsageRequest> {
    let request: UsageRequest = postcards::decode(item.value).ok()?;
    let is_valid = are_valid_ranges(&request.hashes, MAX_RANGES)
        && request.hashes[0].0 == KeyHash::from_prefix(item.key);
    is_valid.then_some(request)
}

impl OperationBatch<'_> {
    /// Handles a usage request. The reply waits until everything that it counts is durable, unless
    /// the request is for departures.
    pub(super) fn usage(&mut self, reply: &Header, item: &Item<'_>) -> Result<(), RefusedOp> {
        let UsageRequest { hashes, mut errand } =
            read_request(item).ok_or(RefusedOp(Status::Invalid))?;
        let table = item.table;
        if errand.is_some() && !self.peer.may(Op::Restore, table) {
            return Err(RefusedOp(Status::Denied));
        }
        let (first, _) = hashes[0];
        self.tablets.served(table, &[], first)?;
        // The connection is about to close, and what a task hands out would be lost with the answer.
        if errand.is_some() && self.store.is_outdated(self.begun) {
            return Err(RefusedOp(Status::RetryLater));
        }
        let writer = self.writer.as_mut().expect("it is locked");
        if let Some(EvictionTask::Evict(keys, scarcity)) = errand {
            eviction::evict_for_front(writer, self.store, table, keys, scarcity, self.wall.now());
        }
        let durable = self.store.durability().position();
        let is_prompt = errand == Some(EvictionTask::TakeDepartures);
        let departures = match errand {
            Some(EvictionTask::TakeDepartures) => {
                Some(writer.departures.take(table, durable, self.wall.now()))
            }
            Some(EvictionTask::TakeDueHashes) => {
                Some(writer.deadlines.take_due_hashes(table, self.wall.now()))
            }
            _ => None,
        };
        errand.take_if(|_| departures.is_some());
        let all = whole(&table);
        let (own, others) = self.tablets.divide(table, &hashes);
        let is_exact = own == self.tablets.divide(table, &vec![(all.first, all.last)]).0
            && !self.tablets.is_frozen(table, all.first, all.last)
            && !writer.adoptions.has_table(table)
            && writer.unserved_ranges().all(|range| range.table != table);
        let mut counts = writer.quotas().counts(table);
        // Eviction cannot take a key that is not copied.
        if errand.is_none()
            && let Some(adoption) = writer.adoptions.served(writer.replays())
        {
            counts += adoption.remainder.keys_of(table);
        }
        let usage = TableUsage {
            master: writer.log().config().master,
            others,
            counts,
            is_exact,
            oldest_lock: writer.transactions.records.oldest_changing_lock(table),
            next_lock: writer.transactions.records.next_number(),
            memory: writer.account().budget(),
            excess: errand.and_then(|_| eviction::take_excess(writer, table)),
            evictable: errand
                .map(|_| writer.evictor.all_evictable(writer.quotas()))
                .unwrap_or_default(),
            orphans: errand
                .map(|errand| writer.redis_garbage.answer(table, errand, self.wall.now()))
                .unwrap_or_default(),
        };
        let mut answer = postcards::encode(&usage);
        answer.extend(departures.iter().flat_map(postcards::encode));
        let end = if is_prompt { durable } else { writer.log().appended_position() };
        let has_departures = is_prompt && departures.is_some_and(|page| !page.is_empty());
        self.put_usage(reply, &response(item.id, Status::Ok, &answer), end, has_departures);
        Ok(())
    }

    /// Sends an answer when the log is durable up to `end`.
    fn put_usage(
        &mut self,
        reply: &Header,
        answer: &ResponseItem<'_>,
        end: LogPosition,
        has_departures: bool,
    ) {
        // Without the lease, a redirect would replace the only copy of the departures. An empty answer
        // does need it, or a front could keep asking a master that was replaced.
        let needs_lease = !has_departures;
        planted::hook!(DEPARTURES_NEED_LEASE => let needs_lease = true);
        match self.store.durability().visibility(end) {
            Visibility::Now(durable) if !needs_lease => {
                self.start = self.output.put_without_lease(self.start, durable, reply, answer);
            }
            visibility => self.output.put(visibility, false, reply, answer),
        }
    }
}
