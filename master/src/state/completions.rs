//! Saved results of clients' calls. A repeated call gets its result and does not run again (RIFL,
//! Lee et al., SOSP 2015, sections 3 and 4).
//!
//! A client that gets no reply cannot know whether its increment has run, so it sends it again. Each request
//! also has an *ack id*, up to which the client has all replies:
//!
//! ```text
//!  request          what happens                      results kept
//!  call 7, ack 5    runs; the reply is lost           6 7
//!  call 7, ack 6    gets the saved result             7
//!  call 8, ack 7    runs                              8
//!  call 7, ack 5    a late duplicate: `Stale`         8
//! ```
//!
//! # Invariants
//! 1. Every call that has run and is not acknowledged has a result here. The result is saved before
//!    the writer is unlocked.
//! 2. Results are forgotten only up to the client's ack id, with their tablet, or with the client
//!    once its lease is known to have ended. Calls up to the ack id, and all of a client whose
//!    lease has ended, are refused from then on.
//! 3. Memory is bounded: [`MAX_CLIENTS`] clients and [`MAX_SAVED`] results (fewer in a small
//!    master). Above that limit a client may still use an equal share, and run the call right after
//!    its ack id. Replayed results are always accepted.
//! 4. A call leaves room for the older calls of its client. Only those can move the ack id, and
//!    only the ack id frees results.
//!
//! A call that changed something has a completion in the log, in the group of its effect. The
//! result of any other call is only in memory. That is safe after a crash: a client that retries
//! has not seen the result, and late duplicates are lost with the master's connections. A master
//! that regains a range closes its connections for the same reason (rule `regain-closes-old-connections`).
//!
//! # Why results are kept in this way
//! The result of a rejected write is saved too. Otherwise a delayed first copy could run after the
//! client has seen the rejection.
//!
//! A master forgets a client only when the leader says that the lease has ended. Each answer to a
//! heartbeat carries one page of ended leases. So the leader keeps no state per master, and no
//! write waits for a master to ask about a client.
//!
//! A master saves at most one result per 2 KiB of its memory. At that limit, a client that has more
//! than an equal share gets `RetryLater`. Results do not use the master's free memory, because they
//! accumulate during a recovery, which needs that memory.

use std::collections::{BTreeMap, VecDeque};

use ramkeep_memory::Slot;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{Completion, NewEntry, completion_len};
use ramkeep_wire::limits::MAX_RPC_WINDOW;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::transaction::{Participant, TransactionId};
use ramkeep_wire::{
    ClientId, EndedClients, KeyHash, KnownEnded, LogPosition, RpcId, TableId, Version,
};

use crate::state::answer::MutationAnswer;
use crate::state::tablets::{Owned, first_overlap, single_hash};

/// Maximum number of saved results per master. Further calls must retry.
pub const MAX_SAVED: usize = 1 << 20;
/// Maximum number of clients that a master tracks.
pub const MAX_CLIENTS: usize = 1 << 17;
/// Capacity that a client's empty queue of results keeps.
const RETAINED_CAPACITY: usize = 1 << 10;
/// Number of older calls per reserved result, once a third of the limit is reserved.
const CALLS_PER_RESULT: usize = 8;

/// Proof that a call runs for the first time. Only [`Completions::admit`] creates one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fresh {
    client: ClientId,
    rpc: RpcId,
    ack: RpcId,
}

impl Fresh {
    /// The completion to append with the call's effect.
    #[inline]
    pub(crate) fn completion<'a>(
        &self,
        owned: Owned<'_>,
        version: Version,
        counter: Option<i64>,
    ) -> NewEntry<'a> {
        NewEntry::Completion(Completion {
            client: self.client,
            rpc: self.rpc,
            ack: self.ack,
            table: owned.table(),
            hash: owned.hash(),
            version,
            counter,
        })
    }

    /// The participant that this call prepares.
    pub(crate) fn participant(&self, owned: Owned<'_>, index: u16) -> Option<Participant> {
        let first = self.rpc.0.checked_sub(index.into()).filter(|id| *id > 0)?;
        Some(Participant {
            table: owned.table(),
            hash: owned.hash(),
            transaction: TransactionId { client: self.client, first: RpcId(first) },
            index,
        })
    }
}

/// Whether a call may run.
#[derive(Debug)]
pub(crate) enum CallAdmission {
    /// The call is new; its result must be saved.
    Fresh(Fresh),
    /// The call runs without exactly-once tracking.
    Untracked,
    /// The call has already run.
    Known(SavedResult),
    Refused(Status),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SavedResult {
    rpc: RpcId,
    pub(crate) version: Version,
    counter: i64,
    /// The result may be sent once the log is durable up to here.
    pub(crate) until: LogPosition,
    hash: KeyHash,
    table: TableId,
    /// The slot that holds its completion, if it has one.
    slot: Option<Slot>,
    pub(crate) status: Status,
    has_counter: bool,
}

impl SavedResult {
    fn of(rpc: RpcId, owned: Owned<'_>, answer: &MutationAnswer, head: Slot) -> Self {
        Self {
            rpc,
            version: answer.version,
            counter: answer.counter.unwrap_or(0),
            until: answer.visibility.awaited().unwrap_or(LogPosition::ZERO),
            hash: owned.hash(),
            table: owned.table(),
            slot: answer.appended.then_some(head),
            status: answer.status,
            has_counter: answer.counter.is_some(),
        }
    }

    /// The counter's new value, if the call was an increment.
    pub(crate) fn counter(&self) -> Option<i64> {
        self.has_counter.then_some(self.counter)
    }

    /// Whether its key is in one of the sorted, disjoint `ranges`.
    fn is_in(&self, ranges: &[TabletGrant]) -> bool {
        first_overlap(ranges, &single_hash(self.table, self.hash)).is_some()
    }

    fn completion(&self, client: ClientId, ack: RpcId) -> Completion {
        Completion {
            client,
            rpc: self.rpc,
            ack,
            table: self.table,
            hash: self.hash,
            version: self.version,
            counter: self.counter(),
        }
    }
}

/// How many results are saved, and how much of each slot their completions take.
#[derive(Debug, Default)]
struct ResultCounts {
    results: usize,
    bytes: Vec<u32>,
}

impl ResultCounts {
    #[inline]
    fn add(&mut self, saved: &SavedResult) {
        self.results += 1;
        if let Some(Slot(slot)) = saved.slot {
            let slot = slot as usize;
            if slot >= self.bytes.len() {
                self.bytes.resize(slot + 1, 0);
            }
            self.bytes[slot] += completion_len(saved.has_counter) as u32;
        }
    }

    #[inline]
    fn remove(&mut self, saved: &SavedResult) {
        self.results -= 1;
        if let Some(Slot(slot)) = saved.slot {
            self.bytes[slot as usize] -= completion_len(saved.has_counter) as u32;
        }
    }
}

#[derive(Debug, Default)]
struct ClientCalls {
    ack: RpcId,
    /// Sorted by rpc id. All ids are above `ack`.
    saved: VecDeque<SavedResult>,
}

impl ClientCalls {
    /// Forgets the results up to `ack`.
    #[inline]
    fn acknowledge(&mut self, ack: RpcId, kept: &mut ResultCounts) {
        if ack > self.ack {
            self.ack = ack;
            self.forget(ack, kept);
        }
    }

    fn forget(&mut self, ack: RpcId, kept: &mut ResultCounts) {
        while let Some(saved) = self.saved.pop_front_if(|saved| saved.rpc <= ack) {
            kept.remove(&saved);
        }
    }

    #[inline]
    fn find(&self, rpc: RpcId) -> Result<usize, usize> {
        // Calls mostly arrive in order, so a new one needs no search.
        match self.saved.back() {
            Some(last) if last.rpc >= rpc => {
                self.saved.binary_search_by_key(&rpc, |saved| saved.rpc)
            }
            _ => Err(self.saved.len()),
        }
    }
}

/// The saved results and ack ids of all clients.
#[derive(Debug, Default)]
pub(crate) struct Completions {
    ended: KnownEnded,
    indexes: BTreeMap<ClientId, usize>,
    calls: Vec<ClientCalls>,
    free: Vec<usize>,
    /// Cache of the last lookup in `indexes`.
    last: Option<(ClientId, usize)>,
    kept: ResultCounts,
    /// Maximum number of saved results.
    limit: usize,
}

impl Completions {
    /// An empty table that saves up to `limit` results.
    pub(crate) fn with_limit(limit: usize) -> Self {
        Self { limit: limit.min(MAX_SAVED), ..Self::default() }
    }

    /// An empty table that knows which client leases have ended.
    pub(crate) fn with_ended_clients(ended: &KnownEnded) -> Self {
        Self { ended: ended.clone(), ..Self::default() }
    }

    /// Log bytes of the results above the limit. Replays bring such results.
    #[inline]
    pub(crate) fn excess_bytes(&self) -> u64 {
        let beyond = self.kept.results.saturating_sub(self.limit);
        (beyond * completion_len(false)) as u64
    }

    /// The leases that are known to have ended.
    pub(crate) fn ended(&self) -> &KnownEnded {
        &self.ended
    }

    /// Applies a client's ack id, and decides whether its call `rpc` may run.
    #[inline]
    pub(crate) fn admit(&mut self, client: ClientId, ack: RpcId, rpc: RpcId) -> CallAdmission {
        if client == ClientId(0) || rpc == RpcId(0) {
            return CallAdmission::Untracked;
        }
        let calls = match self.enter(client, MAX_CLIENTS) {
            Ok(index) => &mut self.calls[index],
            Err(status) => return CallAdmission::Refused(status),
        };
        calls.acknowledge(ack, &mut self.kept);
        planted::hook!(FORGET_UNACKNOWLEDGED => calls.forget(RpcId(rpc.0 - 1), &mut self.kept));
        // The client has finished this call, so this is a late duplicate. Its result is forgotten,
        // and it must not run again.
        if rpc <= calls.ack {
            return CallAdmission::Refused(Status::Stale);
        }
        let mut found = calls.find(rpc);
        planted::hook!(FORGET_COMPLETION => found = found.and_then(Err));
        let older_saved = match found {
            Ok(at) => return CallAdmission::Known(calls.saved[at]),
            Err(at) => at,
        };
        let older = rpc.0 - calls.ack.0 - 1;
        if older >= MAX_RPC_WINDOW {
            return CallAdmission::Refused(Status::RetryLater);
        }
        let missing = (older as usize).saturating_sub(older_saved);
        let share = || self.limit.div_ceil(self.indexes.len());
        // The oldest call always runs. Otherwise a full table could keep the ack id from ever
        // advancing.
        let may_run = older == 0
            || may_save(self.kept.results, self.limit, missing)
            || may_save(calls.saved.len(), share(), missing);
        if may_run {
            CallAdmission::Fresh(Fresh { client, rpc, ack: calls.ack })
        } else {
            CallAdmission::Refused(Status::RetryLater)
        }
    }

    /// Saves a call's result. If the call appended a completion, that is in the slot `head`.
    #[inline]
    pub(crate) fn save(
        &mut self,
        fresh: Fresh,
        owned: Owned<'_>,
        answer: &MutationAnswer,
        head: Slot,
    ) {
        self.put(fresh.client, SavedResult::of(fresh.rpc, owned, answer, head));
    }

    #[inline]
    fn put(&mut self, client: ClientId, saved: SavedResult) {
        let Ok(index) = self.enter(client, usize::MAX) else {
            return;
        };
        let calls = &mut self.calls[index];
        self.kept.add(&saved);
        match calls.find(saved.rpc) {
            Ok(at) => self.kept.remove(&std::mem::replace(&mut calls.saved[at], saved)),
            Err(at) if at == calls.saved.len() => calls.saved.push_back(saved),
            Err(at) => calls.saved.insert(at, saved),
        }
    }

    /// Finds or adds a client. Fails if its lease has ended, or if it would exceed `limit` clients.
    #[inline]
    fn enter(&mut self, client: ClientId, limit: usize) -> Result<usize, Status> {
        match self.last {
            Some((last, index)) if last == client => Ok(index),
            _ => self.look_up(client, limit),
        }
    }

    fn look_up(&mut self, client: ClientId, limit: usize) -> Result<usize, Status> {
        let has_ended = || {
            planted::hook!(SERVE_ENDED_CLIENTS => return false);
            self.ended.has(client)
        };
        let index = match self.indexes.get(&client) {
            Some(index) => *index,
            None if has_ended() => return Err(Status::LeaseOver),
            None if self.indexes.len() >= limit => return Err(Status::RetryLater),
            None => {
                let index = self.free.pop().unwrap_or_else(|| {
                    self.calls.push(ClientCalls::default());
                    self.calls.len() - 1
                });
                self.indexes.insert(client, index);
                index
            }
        };
        self.last = Some((client, index));
        Ok(index)
    }

    /// Forgets the clients whose leases have ended. Visits only the id range that `ended` covers.
    pub(crate) fn clients_ended(&mut self, ended: &EndedClients) {
        if !self.ended.learn(ended) {
            return;
        }
        // The cached index may be given to another client.
        self.last = None;
        let known = self.indexes.range(ended.from..ended.below);
        let over = known.filter(|(client, _)| self.ended.has(**client));
        let over: Vec<ClientId> = over.map(|(client, _)| *client).collect();
        for client in over {
            if let Some(index) = self.indexes.remove(&client) {
                let calls = std::mem::take(&mut self.calls[index]);
                calls.saved.iter().for_each(|saved| self.kept.remove(saved));
                self.free.push(index);
            }
        }
    }

    pub(crate) fn forget_ranges(&mut self, ranges: &[TabletGrant]) {
        let mut ranges = ranges.to_vec();
        ranges.sort_unstable();
        for calls in &mut self.calls {
            if calls.saved.is_empty() {
                continue;
            }
            calls.saved.retain(|saved| {
                let is_gone = saved.is_in(&ranges);
                if is_gone {
                    self.kept.remove(saved);
                }
                !is_gone
            });
            if calls.saved.is_empty() {
                calls.saved.shrink_to(RETAINED_CAPACITY);
            }
        }
    }

    /// The logged completions for keys in the sorted `ranges` whose calls may still be retried.
    pub(crate) fn logged_completions(&self, ranges: &[TabletGrant]) -> Vec<Completion> {
        let mut logged = Vec::new();
        for (&client, &index) in &self.indexes {
            let calls = &self.calls[index];
            let all = calls.saved.iter().filter(|saved| saved.slot.is_some());
            let inside = all.filter(|saved| saved.is_in(ranges));
            logged.extend(inside.map(|saved| saved.completion(client, calls.ack)));
        }
        logged
    }

    /// Saves the result of a replayed completion, which is in `slot` and ends at `until` in this
    /// log.
    pub(crate) fn replayed(
        &mut self,
        completion: &Completion,
        until: LogPosition,
        slot: Option<Slot>,
    ) {
        let saved = SavedResult {
            rpc: completion.rpc,
            version: completion.version,
            counter: completion.counter.unwrap_or(0),
            until,
            hash: completion.hash,
            table: completion.table,
            slot,
            status: Status::Ok,
            has_counter: completion.counter.is_some(),
        };
        self.put(completion.client, saved);
    }

    /// Applies a replayed completion's ack id. Returns whether the client may still retry the call.
    pub(crate) fn apply_ack(&mut self, completion: &Completion) -> bool {
        let Ok(index) = self.enter(completion.client, usize::MAX) else {
            return false;
        };
        let calls = &mut self.calls[index];
        calls.acknowledge(completion.ack, &mut self.kept);
        completion.rpc > calls.ack
    }

    /// The completion that makes a prepare vote no. `None` if the prepare cannot run any more, also
    /// after a crash.
    pub(crate) fn veto(&mut self, participant: &Participant) -> Option<Completion> {
        let client = participant.transaction.client;
        let rpc = participant.rpc();
        let index = self.enter(client, usize::MAX).ok()?;
        let calls = &mut self.calls[index];
        // The client has given out this rpc id, so it has finished all calls outside the window.
        calls.acknowledge(RpcId(rpc.0.saturating_sub(MAX_RPC_WINDOW)), &mut self.kept);
        let is_logged = calls.find(rpc).is_ok_and(|at| calls.saved[at].slot.is_some());
        (rpc > calls.ack && !is_logged).then_some(Completion {
            client,
            rpc,
            ack: calls.ack,
            table: participant.table,
            hash: participant.hash,
            version: Version(0),
            counter: None,
        })
    }

    /// Whether the result of a call is still saved for a retry.
    pub(crate) fn has(&self, client: ClientId, rpc: RpcId) -> bool {
        let index = self.indexes.get(&client);
        index.is_some_and(|index| self.calls[*index].find(rpc).is_ok())
    }

    /// Records that the cleaner has relocated a call's completion to `slot`.
    pub(crate) fn relocated(&mut self, client: ClientId, rpc: RpcId, slot: Slot) {
        let Some(index) = self.indexes.get(&client) else {
            return;
        };
        let calls = &mut self.calls[*index];
        if let Ok(at) = calls.find(rpc) {
            let saved = &mut calls.saved[at];
            self.kept.remove(saved);
            saved.slot = Some(slot);
            self.kept.add(saved);
        }
    }

    /// Bytes of live completions in a slot.
    pub(crate) fn bytes_in(&self, slot: Slot) -> u64 {
        let bytes = self.kept.bytes.get(slot.0 as usize);
        bytes.copied().unwrap_or(0).into()
    }

    /// Bytes of live completions in all slots.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept.bytes.iter().copied().map(u64::from).sum()
    }

    /// How many results are saved.
    pub(crate) fn len(&self) -> usize {
        self.kept.results
    }

    /// Removes one result and returns it as a completion.
    pub(crate) fn pop(&mut self) -> Option<Completion> {
        while let Some((&client, &index)) = self.indexes.first_key_value() {
            let calls = &mut self.calls[index];
            if let Some(saved) = calls.saved.pop_front() {
                self.kept.remove(&saved);
                return Some(saved.completion(client, calls.ack));
            }
            self.indexes.pop_first();
            self.last = None;
        }
        None
    }
}

/// Whether a call may save its result when `saved` of `limit` results are in use. Its client has
/// `missing` older calls that are unacknowledged and have no result here (invariant 4).
///
/// Each missing call may still come, so an old call leaves room for all of them. But most of them
/// usually belong to other masters, so a young call leaves only a part, and any call may use the
/// first third of the limit.
#[inline]
fn may_save(saved: usize, limit: usize, missing: usize) -> bool {
    planted::hook!(RESULTS_FIRST_COME => return saved < limit);
    let third = limit / 3;
    let kept_free = missing.min(third + third.min(missing / CALLS_PER_RESULT));
    saved + kept_free < limit
}

/// The client that sent an envelope.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallingClient {
    /// The client's id; 0 turns off exactly-once tracking.
    pub(crate) client: ClientId,
    /// All of the client's calls up to this one are finished.
    pub(crate) ack: RpcId,
}
