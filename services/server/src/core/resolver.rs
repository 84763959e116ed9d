//! Commits or aborts the transactions that their clients have abandoned (`docs/design/transactions.md`).
//!
//! A client that dies during a commit leaves *records* on the masters: locks, and commit records. For each
//! stale record, this master asks the masters of the transaction's other keys for their votes. It then
//! decides only its own record, and the other masters do the same for theirs. One key is the *primary*. Its
//! lock names all other keys, and their locks name only the primary.
//!
//! Say that a client locks keys on masters A and B, with the primary on A, and then dies. After 150 to 300
//! ms, both masters find their locks stale:
//!
//! ```text
//!  record              asks   the vote    decision
//!  B's lock            A      Locked      none: B asks again later
//!  A's lock            B      Locked      commit, which leaves a commit record
//!  B's lock            A      Committed   commit
//!  A's commit record   B      Gone        forget the record
//! ```
//!
//! If the client had died before it locked the key on B, A would hear `Gone`, and abort.
//!
//! # Invariants
//! 1. A vote counts only once a later answer of the same master confirms that the vote is durable. A master
//!    confirms that only under its lease, which proves that it had not been replaced when it voted (rule
//!    `log-no-vote-first`).
//! 2. A table counts as dropped only if it is missing from a tablet map that was requested after the record
//!    was found. An older map may lack a table that was created since.
//! 3. A tablet that is being dropped counts as having no records once its master has released it, or is dead.
//!    The drop waits for this master's locks, so waiting for the end of the drop would be a deadlock (rule
//!    `drop-waits-for-locks`).
//! 4. The yes vote of this master's own lock counts only when it is synced, like the votes of other masters
//!    (rule `sync-each-commit-step`).
//! 5. Records that wait for the same primary share one query. So the number of queries in a tick does not
//!    grow with the number of keys in a transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_master::core::Master;
use ramkeep_master::store::MasterLease;
use ramkeep_rpc::outbound::{CallRules, Calls, OutboundEnd, OutboundId, OutboundRules};
use ramkeep_wire::coordinator::{MappedTable, Request, Tablet, TabletMap, TabletState};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::limits::MAX_ITEMS;
use ramkeep_wire::transaction::{Decision, Participant, RecordKind, Vote, Votes};
use ramkeep_wire::{LogPosition, MapVersion, Micros, Party, ServerId, postcards};

/// A record is stale after one to two times this timeout. A live client ends it far sooner.
const RECORD_TIMEOUT: Duration = Duration::from_millis(150);
/// Time after which no client is expected to end a stale lock.
const ABANDONED_AFTER: Duration = Duration::from_secs(1);
/// How long a record may be stuck before a warning is logged, and the interval between warnings.
const WARN_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between two requests for the map.
const MIN_MAP_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of one record's peers that are queried at a time.
const MAX_QUERIED_PEERS: usize = 2 * MAX_ITEMS;

const OUTBOUND: OutboundRules =
    OutboundRules { backoff: Duration::from_millis(20), max_waiting: 1 };
const CALLS: CallRules = CallRules { timeout: Duration::from_millis(250), max_in_flight: 1 };

type RecordId = (Participant, RecordKind);

/// A query for the vote of a record's peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoteQuery {
    record: RecordId,
    /// The peer's index in the record.
    at: usize,
    /// Whether the peer's tablet was being dropped when it was asked.
    is_dropping: bool,
}

/// A lock or commit record that has timed out, with the votes of its peers.
#[derive(Debug)]
struct StaleRecord {
    peers: Vec<(Participant, Option<Vote>)>,
    /// The other records that get its decision (invariant 5).
    siblings: Vec<Participant>,
    found: Micros,
    /// A log position at or after the end of the record.
    within: LogPosition,
}

/// The votes of a master that it has not confirmed yet.
#[derive(Debug)]
struct UnconfirmedVotes {
    at: LogPosition,
    votes: Vec<(VoteQuery, Vote)>,
}

/// The cached tablet map, fetched on demand.
#[derive(Debug, Default)]
struct KnownMap {
    version: MapVersion,
    tables: Vec<MappedTable>,
    /// The map includes all changes that were decided before this time.
    as_of: Micros,
    is_wanted: bool,
    is_requested: bool,
    next_request: Micros,
}

/// Collects the votes for stale locks and commit records, and decides them.
#[derive(Debug)]
pub(super) struct Resolver {
    pub(super) calls: Calls<ServerId, Vec<VoteQuery>>,
    /// The servers that there is a connection to, and whether each owes an answer.
    requested: BTreeMap<ServerId, bool>,
    unconfirmed: BTreeMap<ServerId, UnconfirmedVotes>,
    records: BTreeMap<RecordId, StaleRecord>,
    /// A time, and the next record number at that time. Lower numbers are stale after the timeout.
    watermark: Option<(Micros, u64)>,
    /// The time of the last check for records.
    checked_at: Micros,
    warned_at: Micros,
    map: KnownMap,
}

/// The votes of this master. Without its lease it confirms none.
pub(super) fn votes_of(master: &Master, now: Micros, of: &[Participant]) -> Votes {
    let mut votes = master.store().votes(of);
    if master.lease(now) != MasterLease::Held {
        votes.durable = LogPosition::ZERO;
    }
    votes
}

/// Groups the records that wait for the same primary. The first of a group stands for the others.
fn grouped(records: Vec<RecordId>) -> BTreeMap<RecordId, Vec<Participant>> {
    let mut groups = BTreeMap::<_, (RecordId, Vec<Participant>)>::new();
    for (participant, kind) in records {
        groups
            .entry((participant.transaction, kind, participant.index == 0))
            .and_modify(|(_, others)| others.push(participant))
            .or_insert(((participant, kind), Vec::new()));
    }
    groups.into_values().collect()
}

impl StaleRecord {
    /// The decision that follows from the votes, if the log is synced up to `synced`. Clears the
    /// votes that must be requested again.
    fn decision(&mut self, id: RecordId, synced: LogPosition) -> Option<Decision> {
        let (own, kind) = id;
        let own_yes_counts = self.peers.is_empty() || self.within <= synced;
        planted::hook!(COMMIT_UNSYNCED_LOCK => let own_yes_counts = true);
        let has = |vote| self.peers.iter().any(|(_, known)| *known == vote);
        let is_primary_lock = kind == RecordKind::Lock && own.index == 0;
        let decision = match kind {
            RecordKind::Lock if has(Some(Vote::Committed)) => Some(Decision::Commit),
            RecordKind::Lock if has(Some(Vote::Gone)) => Some(Decision::Abort),
            _ if has(None) => None,
            // All peers are locked. Only the primary may turn that into a commit.
            RecordKind::Lock => (is_primary_lock && own_yes_counts).then_some(Decision::Commit),
            // A peer that is still locked needs this record to learn the outcome.
            RecordKind::Commit => (!has(Some(Vote::Locked))).then_some(Decision::Forget),
        };
        // These records wait for their peers to be decided, so they must ask again.
        if decision.is_none() && !is_primary_lock {
            for (_, vote) in &mut self.peers {
                vote.take_if(|vote| *vote == Vote::Locked);
            }
        }
        decision
    }
}

impl KnownMap {
    /// The tablet of a participant, if a master may have it now. `None` if the map lacks the table.
    fn tablet(&self, of: &Participant) -> Option<Option<&Tablet>> {
        let at = self.tables.binary_search_by_key(&of.table, |mapped| mapped.table);
        let tablets = &self.tables[at.ok()?].tablets;
        let tablet = tablets.get(tablets.partition_point(|tablet| tablet.last < of.hash));
        Some(
            tablet.filter(|tablet| {
                matches!(tablet.state, TabletState::Normal | TabletState::Dropping)
            }),
        )
    }
}

impl Resolver {
    pub(super) fn new(id_space: u8) -> Self {
        Self {
            calls: Calls::new(id_space, OUTBOUND, CALLS),
            requested: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            records: BTreeMap::new(),
            watermark: None,
            checked_at: Micros(0),
            warned_at: Micros(0),
            map: KnownMap::default(),
        }
    }

    /// Decides what it can, and asks for the votes that are missing. The master needs a replication pass
    /// afterwards.
    pub(super) fn handle_tick(&mut self, now: Micros, master: &Master) {
        self.find_stale(now, master);
        for (server, _) in self.calls.handle_tick(now) {
            self.disconnect(server);
        }
        if self.records.is_empty() {
            let all = Vec::from_iter(self.requested.keys().copied());
            all.into_iter().for_each(|server| self.disconnect(server));
            return self.unconfirmed.clear();
        }
        for (server, queries) in self.queries(master) {
            self.request_votes(now, master, server, queries);
        }
        self.decide(master);
        self.warn_if_stuck(now);
    }

    /// One of the `silent` servers, if an abandoned lock waits for its vote.
    pub(super) fn needed_among(&self, now: Micros, silent: &[ServerId]) -> Option<ServerId> {
        let abandoned = self.records.iter().filter(|((_, kind), record)| {
            *kind == RecordKind::Lock && now.since(record.found) >= ABANDONED_AFTER
        });
        let peers = abandoned.flat_map(|(_, record)| &record.peers);
        let awaited = peers.filter(|(_, vote)| vote.is_none());
        let tablets = awaited.filter_map(|(peer, _)| self.map.tablet(peer).flatten());
        tablets.map(|tablet| tablet.owner).find(|owner| silent.contains(owner))
    }

    /// Applies the decisions that are known, as far as one budget of work allows.
    fn decide(&mut self, master: &Master) {
        let store = master.store();
        let budget = store.writer().budget();
        let synced = store.durability().synced_position();
        let mut is_spent = false;
        self.records.retain(|id, record| {
            let Some(decision) = record.decision(*id, synced).filter(|_| !is_spent) else {
                return true;
            };
            // A sibling that cannot be decided yet is found again later.
            while let Some(other) = record.siblings.pop() {
                let peers = record.peers.iter().map(|(peer, _)| peer);
                if store.peers_of(other, id.1).is_some_and(|theirs| theirs.iter().eq(peers)) {
                    store.decide(&other, decision);
                }
                is_spent = store.writer().has_spent(budget);
                if is_spent {
                    return true;
                }
            }
            let is_decided = store.decide(&id.0, decision);
            is_spent = is_decided && store.writer().has_spent(budget);
            !is_decided
        });
    }

    fn find_stale(&mut self, now: Micros, master: &Master) {
        let store = master.store();
        let passed = now.since(std::mem::replace(&mut self.checked_at, now));
        let Some(next) = store.next_record() else {
            self.watermark = None;
            return self.records.clear();
        };
        if self.watermark.is_some() {
            store.spend_grace_periods(passed);
        }
        // Records have numbers but no times. All below the watermark are at least as old as it is.
        let (since, number) = *self.watermark.get_or_insert((now, next));
        if now.since(since) < RECORD_TIMEOUT {
            return;
        }
        self.watermark = Some((now, next));
        let old = grouped(store.records_before(number));
        self.records.retain(|id, _| old.contains_key(id));
        let budget = store.writer().budget();
        for (id, siblings) in old {
            if !self.records.contains_key(&id)
                && let Some(peers) = store.peers_of(id.0, id.1)
            {
                let peers = peers.into_iter().map(|peer| (peer, None)).collect();
                let record =
                    StaleRecord { peers, siblings, found: now, within: store.await_sync() };
                self.records.insert(id, record);
                if store.writer().has_spent(budget) {
                    // The next tick goes on.
                    self.watermark = Some((since, number));
                    return;
                }
            }
        }
    }

    /// The queries for each master. A master with unconfirmed votes gets only an empty request.
    fn queries(&mut self, master: &Master) -> BTreeMap<ServerId, Vec<VoteQuery>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for (id, record) in &mut self.records {
            let peers = record.peers.iter_mut().enumerate();
            for (at, (peer, vote)) in
                peers.filter(|(_, (_, vote))| vote.is_none()).take(MAX_QUERIED_PEERS)
            {
                let tablet = self.map.tablet(peer);
                let is_dropping =
                    tablet.flatten().is_some_and(|tablet| tablet.state == TabletState::Dropping);
                let query = VoteQuery { record: *id, at, is_dropping };
                match tablet {
                    Some(Some(tablet)) if is_dropping && !master.is_live(tablet.owner) => {
                        *vote = Some(Vote::Gone);
                    }
                    Some(Some(tablet)) => all.entry(tablet.owner).or_default().push(query),
                    // A map from before the record could predate the table too (invariant 2).
                    None if self.map.as_of > record.found => *vote = Some(Vote::Gone),
                    Some(None) | None => self.map.is_wanted = true,
                }
            }
        }
        self.unconfirmed.retain(|server, _| all.contains_key(server));
        all.extend(self.unconfirmed.keys().map(|server| (*server, Vec::new())));
        all
    }

    /// Keeps the queries that fit in one request, and returns their peers. Records that wait for
    /// others query repeatedly, so those others go first.
    fn choose(&self, queries: &mut Vec<VoteQuery>) -> Vec<Participant> {
        queries.sort_by_key(|query| (query.record.1, query.record.0.index != 0));
        queries.truncate(MAX_ITEMS);
        queries.iter().map(|query| self.records[&query.record].peers[query.at].0).collect()
    }

    fn request_votes(
        &mut self,
        now: Micros,
        master: &Master,
        server: ServerId,
        mut all: Vec<VoteQuery>,
    ) {
        let peers = self.choose(&mut all);
        if server == master.me() {
            return self.handle_votes(server, all, &votes_of(master, now, &peers));
        }
        // That master still owes the answer to the last request.
        if self.requested.insert(server, true) == Some(true) {
            return;
        }
        let addresses = master.addresses_of(server);
        let party = Party::server(server);
        let kind = Kind::VoteRequest;
        let payload = postcards::encode(&peers);
        let called = self.calls.call(now, &server, &addresses, party, kind, &payload, all);
        if called.is_err() {
            self.failed(server);
        }
    }

    fn handle_votes(&mut self, server: ServerId, queries: Vec<VoteQuery>, answer: &Votes) {
        self.map.is_wanted |=
            answer.votes.iter().any(|vote| matches!(vote, None | Some(Vote::Elsewhere)));
        let votes = queries.into_iter().zip(&answer.votes);
        let votes = votes.filter_map(|(query, vote)| match (*vote)? {
            Vote::Elsewhere => query.is_dropping.then_some((query, Vote::Gone)),
            vote => Some((query, vote)),
        });
        let at = answer.at;
        let votes = Vec::from_iter(votes);
        let earlier = self.unconfirmed.remove(&server);
        planted::hook!(BELIEVE_EARLY_VOTES if earlier.is_none() => let earlier = Some(UnconfirmedVotes { at: answer.durable, votes: votes.clone() }));
        let unconfirmed = match earlier {
            Some(unconfirmed) if unconfirmed.at <= answer.durable => unconfirmed,
            unconfirmed => {
                // A master that is cut off from its backups may have been replaced.
                self.map.is_wanted |= unconfirmed.is_some();
                self.unconfirmed
                    .insert(server, unconfirmed.unwrap_or(UnconfirmedVotes { at, votes }));
                return;
            }
        };
        for (query, vote) in unconfirmed.votes {
            if let Some(record) = self.records.get_mut(&query.record) {
                record.peers[query.at].1 = Some(vote);
            }
        }
    }

    fn failed(&mut self, server: ServerId) {
        self.requested.insert(server, false);
        self.map.is_wanted = true;
    }

    fn disconnect(&mut self, server: ServerId) {
        self.calls.forget(&server);
        self.requested.remove(&server);
        self.map.is_wanted = true;
    }

    fn warn_if_stuck(&mut self, now: Micros) {
        let is_late = |(_, record): &(_, &StaleRecord)| now.since(record.found) >= WARN_INTERVAL;
        if now.since(self.warned_at) >= WARN_INTERVAL
            && let Some(((own, _), record)) = self.records.iter().find(is_late)
        {
            self.warned_at = now;
            let Some((peer, _)) = record.peers.iter().find(|(_, vote)| vote.is_none()) else {
                return tracing::warn!(
                    table = %own.table,
                    records = self.records.len(),
                    "keys stay locked until this master's log takes writes; see `ramkeep status`"
                );
            };
            tracing::warn!(
                table = %own.table,
                waits_for_table = %peer.table,
                waits_for_server = self.map.tablet(peer).flatten().map(|tablet| tablet.owner.0),
                records = self.records.len(),
                "keys stay locked until this master reaches all tablets of their transactions; see `ramkeep status`"
            );
        }
    }

    pub(super) fn handle_received(&mut self, connection: OutboundId, envelope: &Envelope<'_>) {
        let Some((server, queries)) = self.calls.handle_received(connection, envelope) else {
            return;
        };
        self.requested.insert(server, false);
        match postcards::decode(envelope.payload) {
            Ok(votes) => self.handle_votes(server, queries, &votes),
            Err(_) => self.failed(server),
        }
    }

    pub(super) fn handle_down(&mut self, now: Micros, connection: OutboundId, end: &OutboundEnd) {
        if let Some(ended) = self.calls.handle_down(now, connection, end) {
            self.failed(ended.key);
        }
    }

    /// The request for the map, if one is due. [`Resolver::handle_map`] must follow.
    pub(super) fn poll_request(&mut self, now: Micros) -> Option<Request> {
        let map = &mut self.map;
        if !map.is_wanted || map.is_requested || now < map.next_request || self.records.is_empty() {
            return None;
        }
        map.is_wanted = false;
        map.is_requested = true;
        map.next_request = now + MIN_MAP_INTERVAL;
        Some(Request::Map { known: map.version })
    }

    /// Handles the answer to the map request sent at `requested`. `None` means that it failed.
    pub(super) fn handle_map(&mut self, requested: Micros, answer: Option<Option<TabletMap>>) {
        let map = &mut self.map;
        map.is_requested = false;
        match &answer {
            // Only a complete map proves that a table is gone.
            None | Some(Some(TabletMap { more: true, .. })) => map.is_wanted = true,
            Some(_) => map.as_of = requested,
        }
        if let Some(page) = answer.flatten().filter(|page| page.version >= map.version) {
            map.version = page.version;
            page.apply_to(&mut map.tables);
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::transaction::TransactionId;
    use ramkeep_wire::{KeyHash, TableId};

    use super::*;

    fn participant(index: u16) -> Participant {
        Participant {
            table: TableId(1),
            hash: KeyHash(0),
            transaction: TransactionId::default(),
            index,
        }
    }

    /// What becomes of a lock whose primary's master gives these answers: a vote, whether its tablet
    /// is being dropped, and how far the master's log is durable. Each vote is at position 9.
    fn decision(answers: &[(Vote, bool, u64)]) -> Option<Decision> {
        let mut resolver = Resolver::new(0);
        let record = (participant(1), RecordKind::Lock);
        let old = StaleRecord {
            peers: vec![(participant(0), None)],
            siblings: Vec::new(),
            found: Micros(0),
            within: LogPosition::ZERO,
        };
        resolver.records.insert(record, old);
        for &(vote, is_dropping, durable) in answers {
            let votes = vec![Some(vote)];
            let at = LogPosition(9);
            let durable = LogPosition(durable);
            let query = VoteQuery { record, at: 0, is_dropping };
            resolver.handle_votes(ServerId(1), vec![query], &Votes { votes, at, durable });
        }
        resolver.records.get_mut(&record)?.decision(record, LogPosition::ZERO)
    }

    #[test]
    fn a_primary_commits_only_when_its_own_lock_is_synced_too() {
        let primary = (participant(0), RecordKind::Lock);
        let mut record = StaleRecord {
            peers: vec![(participant(1), Some(Vote::Locked))],
            siblings: Vec::new(),
            found: Micros(0),
            within: LogPosition(9),
        };
        assert_eq!(record.decision(primary, LogPosition(8)), None);
        assert_eq!(record.decision(primary, LogPosition(9)), Some(Decision::Commit));
    }

    #[test]
    fn a_vote_counts_when_a_later_answer_says_that_it_is_durable() {
        let gone = |durable| (Vote::Gone, false, durable);
        assert_eq!(decision(&[gone(9)]), None);
        assert_eq!(decision(&[gone(9), gone(8)]), None);
        assert_eq!(decision(&[gone(8), gone(9)]), Some(Decision::Abort));
        assert_eq!(decision(&[(Vote::Committed, false, 9); 2]), Some(Decision::Commit));
        assert_eq!(decision(&[(Vote::Locked, false, 9); 2]), None);
    }

    #[test]
    fn a_key_that_its_master_does_not_serve_is_gone_only_if_it_is_being_dropped() {
        assert_eq!(decision(&[(Vote::Elsewhere, false, 9); 2]), None);
        assert_eq!(decision(&[(Vote::Elsewhere, true, 9); 2]), Some(Decision::Abort));
    }

    #[test]
    fn the_records_of_a_large_transaction_ask_once_for_each_kind() {
        let kind = |index| if index < 1_000 { RecordKind::Lock } else { RecordKind::Commit };
        let groups = grouped((0..1_500).map(|index| (participant(index), kind(index))).collect());
        let sizes = groups.iter().map(|((first, _), others)| (first.index, others.len()));
        assert_eq!(Vec::from_iter(sizes), [(0, 0), (1, 998), (1_000, 499)]);
    }

    planted::caught! {
        crate::mutants::COMMIT_UNSYNCED_LOCK => a_primary_commits_only_when_its_own_lock_is_synced_too,
        crate::mutants::BELIEVE_EARLY_VOTES => a_vote_counts_when_a_later_answer_says_that_it_is_durable,
    }
}
