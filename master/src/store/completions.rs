//! What came of clients' calls, so that a call that comes again gets its result and does not run
//! again (RIFL, Lee et al., SOSP 2015, sections 3 and 4).
//!
//! # Invariants
//! 1. A call that has run, and that its client has not said to be over, is known here: its result is
//!    saved before the writer is let go.
//! 2. Results are forgotten only up to the client's ack id, with their tablet, or with the client once
//!    its lease is known to have ended. Calls up to the ack id, and all of a client whose lease has
//!    ended, are refused from then on.
//! 3. What is kept is bounded: [`MAX_SAVED`] results, or fewer where memory is small, of [`MAX_CLIENTS`] clients;
//!    beyond that an equal share of them for each client, and one whose next ack id waits for it; and what clients that
//!    live may still ask for of what was replayed here.
//!
//! A call that changed something has a completion in the log, in the group of its effect. One that
//! changed nothing is known here alone: should the master crash, nobody has seen an answer of its
//! who could still ask, and the connections on which it could come late are gone with the master.

use std::collections::{BTreeMap, VecDeque};

use ramkeep_memory::Slot;
use ramkeep_wire::data::Status;
use ramkeep_wire::entry::{Completion, NewEntry, completion_len};
use ramkeep_wire::limits::MAX_RPC_WINDOW;
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{
    ClientId, EndedClients, KeyHash, KnownEnded, LogPosition, RpcId, TableId, Version,
};

use super::answer::MutationAnswer;
use super::tablets::Owned;
use crate::mutants;

/// Results that one master saves at most; a client that wants more is told to try again.
pub const MAX_SAVED: usize = 1 << 20;
/// Clients that one master knows at most.
pub const MAX_CLIENTS: usize = 1 << 17;
/// Room for results that a client without any keeps.
const KEPT_ROOM: usize = 1 << 10;

/// A call that runs now, for the first time. Only [`Completions::admit`] makes one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fresh {
    client: ClientId,
    rpc: RpcId,
    ack: RpcId,
}

impl Fresh {
    /// What is appended with the effect of the call.
    #[inline]
    pub(super) fn completion<'a>(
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
}

/// Whether a call may run.
#[derive(Debug)]
pub(super) enum CallAdmission {
    /// It runs; its result must be saved.
    Fresh(Fresh),
    /// It runs, and nobody will ask for its result again.
    Unremembered,
    /// It ran.
    Known(SavedResult),
    /// It may not, or not now.
    Refused(Status),
}

/// A result.
#[derive(Clone, Copy, Debug)]
pub(super) struct SavedResult {
    rpc: RpcId,
    pub(super) version: Version,
    counter: i64,
    /// May be told once the log is durable up to here.
    pub(super) until: LogPosition,
    hash: KeyHash,
    table: TableId,
    /// Where its completion stands, if it has one.
    slot: Option<Slot>,
    pub(super) status: Status,
    has_counter: bool,
}

impl SavedResult {
    fn of(rpc: RpcId, owned: Owned<'_>, answer: &MutationAnswer, head: Slot) -> Self {
        Self {
            rpc,
            version: answer.version,
            counter: answer.counter.unwrap_or(0),
            until: answer.shown.err().unwrap_or(LogPosition::ZERO),
            hash: owned.hash(),
            table: owned.table(),
            slot: answer.appended.then_some(head),
            status: answer.status,
            has_counter: answer.counter.is_some(),
        }
    }

    /// What it made of a counter.
    pub(super) fn counter(&self) -> Option<i64> {
        self.has_counter.then_some(self.counter)
    }

    fn is_of(&self, range: &TabletGrant) -> bool {
        self.table == range.table && (range.first..=range.last).contains(&self.hash)
    }
}

/// How many results are saved, and how much of each slot their completions take.
#[derive(Debug, Default)]
struct Kept {
    results: usize,
    bytes: Vec<u32>,
}

impl Kept {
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

/// The calls of one client.
#[derive(Debug, Default)]
struct ClientCalls {
    ack: RpcId,
    /// In growing order of rpc ids, all above `ack`.
    saved: VecDeque<SavedResult>,
}

impl ClientCalls {
    /// Forgets what is over.
    #[inline]
    fn acknowledge(&mut self, ack: RpcId, kept: &mut Kept) {
        if ack > self.ack {
            self.ack = ack;
            self.forget(ack, kept);
        }
    }

    fn forget(&mut self, ack: RpcId, kept: &mut Kept) {
        while let Some(saved) = self.saved.pop_front_if(|saved| saved.rpc <= ack) {
            kept.remove(&saved);
        }
    }

    #[inline]
    fn find(&self, rpc: RpcId) -> Result<usize, usize> {
        match self.saved.back() {
            Some(last) if last.rpc >= rpc => {
                self.saved.binary_search_by_key(&rpc, |saved| saved.rpc)
            }
            _ => Err(self.saved.len()),
        }
    }
}

/// All that is known of clients' calls.
#[derive(Debug, Default)]
pub(super) struct Completions {
    ended: KnownEnded,
    places: BTreeMap<ClientId, usize>,
    calls: Vec<ClientCalls>,
    free: Vec<usize>,
    /// The client asked for last, and its place.
    last: Option<(ClientId, usize)>,
    kept: Kept,
    /// Results that may be saved.
    most: usize,
}

impl Completions {
    /// For calls that run here: so many results may be saved.
    pub(super) fn saving(most: usize) -> Self {
        Self {
            most: most.min(MAX_SAVED),
            ..Self::default()
        }
    }

    /// Nothing, but for which leases have ended.
    pub(super) fn knowing(ended: &KnownEnded) -> Self {
        Self {
            ended: ended.clone(),
            ..Self::default()
        }
    }

    /// Bytes of results beyond those that may be saved here, for which room is kept: they came with replays.
    #[inline]
    pub(super) fn bytes_beyond(&self) -> u64 {
        let beyond = self.kept.results.saturating_sub(self.most);
        (beyond * completion_len(false)) as u64
    }

    /// The leases that are known to have ended.
    pub(super) fn ended(&self) -> &KnownEnded {
        &self.ended
    }

    /// Whether the call `rpc` of a client, whose calls up to `ack` are over, may run.
    #[inline]
    pub(super) fn admit(&mut self, client: ClientId, ack: RpcId, rpc: RpcId) -> CallAdmission {
        if client == ClientId(0) || rpc == RpcId(0) {
            return CallAdmission::Unremembered;
        }
        let calls = match self.enter(client, MAX_CLIENTS) {
            Ok(place) => &mut self.calls[place],
            Err(status) => return CallAdmission::Refused(status),
        };
        calls.acknowledge(ack, &mut self.kept);
        if mutants::FORGET_UNACKNOWLEDGED.is_planted() {
            calls.forget(RpcId(rpc.0 - 1), &mut self.kept);
        }
        if rpc <= calls.ack {
            return CallAdmission::Refused(Status::Stale);
        }
        match calls.find(rpc) {
            Ok(at) if !mutants::FORGET_COMPLETION.is_planted() => {
                CallAdmission::Known(calls.saved[at])
            }
            _ if rpc.0 - calls.ack.0 > MAX_RPC_WINDOW
                || (self.kept.results >= self.most
                    && calls.saved.len() * self.places.len() >= self.most
                    && rpc.0 > calls.ack.0 + 1) =>
            {
                CallAdmission::Refused(Status::RetryLater)
            }
            _ => CallAdmission::Fresh(Fresh {
                client,
                rpc,
                ack: calls.ack,
            }),
        }
    }

    /// Saves what came of a call; if it appended something that is in the slot `head`.
    #[inline]
    pub(super) fn save(
        &mut self,
        fresh: Fresh,
        owned: Owned<'_>,
        answer: &MutationAnswer,
        head: Slot,
    ) {
        self.put(
            fresh.client,
            SavedResult::of(fresh.rpc, owned, answer, head),
        );
    }

    fn put(&mut self, client: ClientId, saved: SavedResult) {
        let Ok(place) = self.enter(client, usize::MAX) else {
            return;
        };
        let calls = &mut self.calls[place];
        self.kept.add(&saved);
        match calls.find(saved.rpc) {
            Ok(at) => self
                .kept
                .remove(&std::mem::replace(&mut calls.saved[at], saved)),
            Err(at) => calls.saved.insert(at, saved),
        }
    }

    /// The place of a client whose lease is not known to have ended; of one more than `most` there is
    /// none.
    #[inline]
    fn enter(&mut self, client: ClientId, most: usize) -> Result<usize, Status> {
        match self.last {
            Some((last, place)) if last == client => Ok(place),
            _ => self.look_up(client, most),
        }
    }

    fn look_up(&mut self, client: ClientId, most: usize) -> Result<usize, Status> {
        let place = match self.places.get(&client) {
            Some(place) => *place,
            None if self.ended.has(client) && !mutants::SERVE_ENDED_CLIENTS.is_planted() => {
                return Err(Status::LeaseOver);
            }
            None if self.places.len() >= most => return Err(Status::RetryLater),
            None => {
                let place = self.free.pop().unwrap_or_else(|| {
                    self.calls.push(ClientCalls::default());
                    self.calls.len() - 1
                });
                self.places.insert(client, place);
                place
            }
        };
        self.last = Some((client, place));
        Ok(place)
    }

    /// Forgets the clients whose leases have ended. Only those are looked at that something is said of.
    pub(super) fn clients_ended(&mut self, ended: &EndedClients) {
        if !self.ended.learn(ended) {
            return;
        }
        self.last = None;
        let known = self.places.range(ended.from..ended.below);
        let over = known.filter(|(client, _)| self.ended.has(**client));
        let over: Vec<ClientId> = over.map(|(client, _)| *client).collect();
        for client in over {
            if let Some(place) = self.places.remove(&client) {
                let calls = std::mem::take(&mut self.calls[place]);
                calls.saved.iter().for_each(|saved| self.kept.remove(saved));
                self.free.push(place);
            }
        }
    }

    /// Forgets results of what is not served here any more: a whole table, or ranges.
    pub(super) fn forget_where(&mut self, ranges: &[TabletGrant]) {
        for calls in &mut self.calls {
            if calls.saved.is_empty() {
                continue;
            }
            calls.saved.retain(|saved| {
                let is_gone = ranges.iter().any(|range| saved.is_of(range));
                if is_gone {
                    self.kept.remove(saved);
                }
                !is_gone
            });
            if calls.saved.is_empty() {
                calls.saved.shrink_to(KEPT_ROOM);
            }
        }
    }

    /// Notes a completion of another master's log that belongs here, `until` a position of this log, in which it
    /// stands in `slot`.
    pub(super) fn replayed(
        &mut self,
        completion: &Completion,
        until: LogPosition,
        slot: Option<Slot>,
    ) {
        let Completion {
            client,
            rpc,
            table,
            hash,
            version,
            counter,
            ..
        } = *completion;
        self.put(
            client,
            SavedResult {
                rpc,
                version,
                counter: counter.unwrap_or(0),
                until,
                hash,
                table,
                slot,
                status: Status::Ok,
                has_counter: counter.is_some(),
            },
        );
    }

    /// Notes what a client said in another master's log. False if nothing of the call is wanted.
    pub(super) fn heard(&mut self, client: ClientId, ack: RpcId, rpc: RpcId) -> bool {
        let Ok(place) = self.enter(client, usize::MAX) else {
            return false;
        };
        let calls = &mut self.calls[place];
        calls.acknowledge(ack, &mut self.kept);
        rpc > calls.ack
    }

    /// Whether the result of a call is saved: its client may still ask for it.
    pub(super) fn has(&self, client: ClientId, rpc: RpcId) -> bool {
        let place = self.places.get(&client);
        place.is_some_and(|place| self.calls[*place].find(rpc).is_ok())
    }

    /// The completion of a call stands in another slot now.
    pub(super) fn relocated(&mut self, client: ClientId, rpc: RpcId, slot: Slot) {
        let Some(place) = self.places.get(&client) else {
            return;
        };
        let calls = &mut self.calls[*place];
        if let Ok(at) = calls.find(rpc) {
            let saved = &mut calls.saved[at];
            self.kept.remove(saved);
            saved.slot = Some(slot);
            self.kept.add(saved);
        }
    }

    /// Bytes of a slot that are completions of which the clients may still ask for the result.
    pub(super) fn bytes_in(&self, slot: Slot) -> u64 {
        let bytes = self.kept.bytes.get(slot.0 as usize);
        bytes.copied().unwrap_or(0).into()
    }

    /// The same of all slots.
    pub(super) fn bytes(&self) -> u64 {
        self.kept.bytes.iter().copied().map(u64::from).sum()
    }

    /// How many results are saved.
    pub(super) fn len(&self) -> usize {
        self.kept.results
    }

    /// Takes a result out, with what a completion of it says.
    pub(super) fn pop(&mut self) -> Option<Completion> {
        while let Some((&client, &place)) = self.places.first_key_value() {
            let calls = &mut self.calls[place];
            if let Some(saved) = calls.saved.pop_front() {
                self.kept.remove(&saved);
                return Some(Completion {
                    client,
                    rpc: saved.rpc,
                    ack: calls.ack,
                    table: saved.table,
                    hash: saved.hash,
                    version: saved.version,
                    counter: saved.counter(),
                });
            }
            self.places.pop_first();
            self.last = None;
        }
        None
    }
}
