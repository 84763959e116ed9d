//! Limits the number of connections, and chooses which one to evict. Each connection has a slot.
//!
//! If a full listener only refused, one leaking application could lock out all others, and the
//! operator too. So a newcomer may evict. If tenant A has 900 busy connections and B has 100, B's
//! next one evicts the idlest of A, and A's next one is refused.
//!
//! ```text
//! accepted ──> Unauthenticated ──> Authenticated ──> given back
//!                     └──> Evicted <──┘  (counts as free, and closes in its next turn)
//! ```
//!
//! # Invariants
//! 1. At most [`MAX_CONNECTIONS`] clients are connected. [`RESERVED_CONNECTIONS`] more slots are
//!    kept for servers, coordinators, operators and unauthenticated peers.
//! 2. When slots or file descriptors run out, an authenticated peer evicts the client that was idle
//!    longest, if that was idle for at least [`IDLE_TIMEOUT`]. Otherwise the peer takes a slot from
//!    the [`Tenant`] that has the most, if that makes their shares more even.
//! 3. A new connection evicts an unauthenticated one before any client: the oldest from the source
//!    that has the most.
//! 4. A server, coordinator or operator with at most [`ASSURED_CONNECTIONS`] gets in, and is never
//!    evicted for lack of slots. No other peer takes the last [`HANDSHAKE_CONNECTIONS`] slots.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use ramkeep_wire::limits::{
    ASSURED_CONNECTIONS, HANDSHAKE_CONNECTIONS, MAX_CONNECTIONS, RESERVED_CONNECTIONS,
};
use ramkeep_wire::{Micros, Role};

use crate::net::transport::stream::Source;
use crate::protocol::principal::PeerPrincipal;
use crate::protocol::wake::Wake;

/// The idle time after which a connection may be evicted for another.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The slots for authenticated peers.
const MAX_AUTHENTICATED: usize = MAX_CONNECTIONS + RESERVED_CONNECTIONS - HANDSHAKE_CONNECTIONS;

/// Identifies a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SlotId(u64);

/// The state that a connection shares with [`ConnectionSlots`].
#[derive(Debug, Default)]
pub(super) struct SlotUsage {
    /// When something was last sent or received.
    pub(super) at: AtomicU64,
    /// Bytes of replies that wait for the peer to read; 0 for servers and coordinators.
    pub(super) unread: AtomicUsize,
    /// Bytes of buffer that requests pin while the peer neither completes them nor reads.
    pub(super) unhandled: AtomicUsize,
    /// The connection is evicted and must close.
    pub(super) evicted: AtomicBool,
}

/// The peers whose connections are counted together: those with one role and one name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tenant {
    role: Role,
    /// The name in the certificate; none for trusted peers.
    name: Option<String>,
}

impl Tenant {
    pub(super) fn new(role: Role, principal: &PeerPrincipal) -> Self {
        let name = match principal {
            PeerPrincipal::Trusted => None,
            PeerPrincipal::Certified { name, .. } => Some(name.clone()),
        };
        Self { role, name }
    }

    fn is_client(&self) -> bool {
        matches!(self.role, Role::Client | Role::Unknown)
    }

    /// Whether the tenant may have this many connections whatever others need. Trusted servers and
    /// coordinators have no names to tell them apart, so they have no limit.
    fn is_assured(&self, connections: usize) -> bool {
        !self.is_client() && (self.name.is_none() || connections <= ASSURED_CONNECTIONS)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ConnectionStage {
    /// Not authenticated yet.
    Unauthenticated(Source),
    Authenticated(Tenant),
    /// Evicted, but not closed yet.
    Evicted,
}

struct SlotEntry {
    stage: ConnectionStage,
    used: Arc<SlotUsage>,
    wake: Wake,
}

impl SlotEntry {
    fn idle(&self, now: Micros) -> Duration {
        now.since(Micros(self.used.at.load(Ordering::Relaxed)))
    }
}

/// The slots of one listener.
#[derive(Default)]
pub(super) struct ConnectionSlots {
    taken: BTreeMap<SlotId, SlotEntry>,
    unauthenticated: BTreeMap<Source, BTreeSet<SlotId>>,
    tenants: BTreeMap<Tenant, BTreeSet<SlotId>>,
    /// The bytes that the requests of each of these tenants pin.
    requests: BTreeMap<Tenant, Arc<AtomicUsize>>,
    /// The number of connections in `tenants`, and how many of them are clients.
    authenticated: usize,
    clients: usize,
    /// The number of evicted connections in `taken`.
    closing: usize,
    /// Few file descriptors are left.
    is_low_on_files: bool,
    last: u64,
}

impl ConnectionSlots {
    #[cfg(test)]
    fn len(&self) -> usize {
        self.taken.len()
    }

    /// Takes a slot for a new connection, if there is one. If `is_low_on_files`, also evicts an
    /// unauthenticated connection.
    pub(super) fn take(
        &mut self,
        now: Micros,
        source: Source,
        wake: &Wake,
        is_low_on_files: bool,
    ) -> Option<(SlotId, Arc<SlotUsage>)> {
        let staying = self.taken.len() - self.closing;
        let are_taken = staying >= MAX_CONNECTIONS + RESERVED_CONNECTIONS;
        let has_evicted = (are_taken || is_low_on_files) && self.evict_unauthenticated();
        if are_taken && !has_evicted && !self.evict_idle(now) {
            return None;
        }
        self.is_low_on_files = is_low_on_files;
        self.last += 1;
        let id = SlotId(self.last);
        let used = Arc::new(SlotUsage::default());
        let entry = SlotEntry {
            stage: ConnectionStage::Unauthenticated(source),
            used: used.clone(),
            wake: wake.clone(),
        };
        self.taken.insert(id, entry);
        self.unauthenticated.entry(source).or_default().insert(id);
        Some((id, used))
    }

    /// Records the authenticated peer, and returns whether the connection may stay. May evict
    /// another connection.
    pub(super) fn authenticate(&mut self, id: SlotId, now: Micros, tenant: Tenant) -> bool {
        // The connection may have been evicted during its handshake.
        let waits = |entry: &SlotEntry| matches!(entry.stage, ConnectionStage::Unauthenticated(_));
        if !self.taken.get(&id).is_some_and(waits) || !self.find_slot(now, &tenant) {
            return false;
        }
        self.authenticated += 1;
        self.clients += usize::from(tenant.is_client());
        self.tenants.entry(tenant.clone()).or_default().insert(id);
        self.change(id, ConnectionStage::Authenticated(tenant));
        true
    }

    /// Returns whether `tenant` may have one more connection, and evicts another if necessary.
    fn find_slot(&mut self, now: Micros, tenant: &Tenant) -> bool {
        let needs_client_slot = tenant.is_client() && self.clients >= MAX_CONNECTIONS;
        let is_short =
            self.is_low_on_files || needs_client_slot || self.authenticated >= MAX_AUTHENTICATED;
        if !is_short || self.evict_idle(now) {
            return true;
        }
        let wanted = self.tenants.get(tenant).map_or(0, BTreeSet::len) + 1;
        let is_assured = tenant.is_assured(wanted);
        // The loser must keep at least as many as the winner gets. Otherwise two tenants would
        // evict each other in turn. An assured tenant gets in regardless (invariant 4).
        let largest = self
            .evictable()
            .filter(|(other, _)| other.is_client() || !needs_client_slot)
            .max_by_key(|(_, ids)| ids.len())
            .filter(|(_, ids)| is_assured || ids.len() > wanted);
        match largest.and_then(|(_, ids)| self.idlest(now, ids.iter())) {
            Some(id) => self.evict(id),
            None => is_assured,
        }
    }

    /// The tenants that may lose a connection to others, with their slots.
    fn evictable(&self) -> impl Iterator<Item = (&Tenant, &BTreeSet<SlotId>)> {
        let tenants = self.tenants.iter();
        tenants.filter(|(tenant, ids)| !tenant.is_assured(ids.len()))
    }

    /// The connection among `ids` that was idle longest.
    fn idlest<'a>(&self, now: Micros, ids: impl Iterator<Item = &'a SlotId>) -> Option<SlotId> {
        ids.copied().max_by_key(|id| (self.taken[id].idle(now), Reverse(*id)))
    }

    /// Evicts an unauthenticated connection, if there is one.
    fn evict_unauthenticated(&mut self) -> bool {
        let of_one = |ids: &BTreeSet<SlotId>| Some((ids.len(), Reverse(*ids.first()?)));
        match self.unauthenticated.values().filter_map(of_one).max() {
            Some((_, Reverse(oldest))) => self.evict(oldest),
            None => false,
        }
    }

    /// Evicts the client that was idle longest, if it was idle for at least [`IDLE_TIMEOUT`].
    fn evict_idle(&mut self, now: Micros) -> bool {
        let clients = self.tenants.iter().filter(|(tenant, _)| tenant.is_client());
        match self.idlest(now, clients.flat_map(|(_, ids)| ids)) {
            Some(id) if self.taken[&id].idle(now) >= IDLE_TIMEOUT => self.evict(id),
            _ => false,
        }
    }

    /// Evicts the connections with the most `bytes` among those that were idle for `timeout`: at most `count`.
    pub(super) fn evict_stalled(
        &mut self,
        now: Micros,
        timeout: Duration,
        count: usize,
        bytes: fn(&SlotUsage) -> &AtomicUsize,
    ) {
        let stalled = self.taken.iter().filter_map(|(id, entry)| {
            let bytes = bytes(&entry.used).load(Ordering::Relaxed);
            let stalls = bytes > 0 && entry.idle(now) >= timeout;
            (stalls && entry.stage != ConnectionStage::Evicted).then_some((Reverse(bytes), *id))
        });
        for (_, id) in BTreeSet::from_iter(stalled).into_iter().take(count) {
            self.evict(id);
        }
    }

    /// The count of request bytes of a connection's tenant, unless the connection is assured.
    pub(super) fn requests_of_tenant(&mut self, id: SlotId) -> Option<Arc<AtomicUsize>> {
        let ConnectionStage::Authenticated(tenant) = &self.taken.get(&id)?.stage else {
            return None;
        };
        let is_assured = tenant.is_assured(self.tenants[tenant].len());
        (!is_assured).then(|| self.requests.entry(tenant.clone()).or_default().clone())
    }

    /// Tells the connection to close.
    fn evict(&mut self, id: SlotId) -> bool {
        self.closing += 1;
        let entry = self.change(id, ConnectionStage::Evicted);
        entry.used.evicted.store(true, Ordering::Relaxed);
        entry.wake.wake();
        true
    }

    fn change(&mut self, id: SlotId, to: ConnectionStage) -> &SlotEntry {
        let entry = self.taken.get_mut(&id).expect("the connection has a slot");
        let was = std::mem::replace(&mut entry.stage, to);
        self.uncount(id, was);
        &self.taken[&id]
    }

    fn uncount(&mut self, id: SlotId, was: ConnectionStage) {
        match was {
            ConnectionStage::Unauthenticated(source) => {
                remove_slot(&mut self.unauthenticated, &source, id);
            }
            ConnectionStage::Authenticated(tenant) => {
                self.authenticated -= 1;
                self.clients -= usize::from(tenant.is_client());
                remove_slot(&mut self.tenants, &tenant, id);
                if !self.tenants.contains_key(&tenant) {
                    self.requests.remove(&tenant);
                }
            }
            ConnectionStage::Evicted => self.closing -= 1,
        }
    }

    pub(super) fn give_back(&mut self, id: SlotId) {
        if let Some(entry) = self.taken.remove(&id) {
            self.uncount(id, entry.stage);
        }
    }

    /// Wakes all connections. Returns false if there are none.
    pub(super) fn wake_all(&self) -> bool {
        self.taken.values().for_each(|entry| entry.wake.wake());
        !self.taken.is_empty()
    }
}

/// Removes a slot from its group, and the group once it is empty.
fn remove_slot<K: Ord>(groups: &mut BTreeMap<K, BTreeSet<SlotId>>, key: &K, id: SlotId) {
    if let Some(ids) = groups.get_mut(key) {
        ids.remove(&id);
        if ids.is_empty() {
            groups.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Micros = Micros(10_000_000);
    const HERE: Source = Source::User(1);

    struct Taken {
        id: SlotId,
        used: Arc<SlotUsage>,
    }

    impl Taken {
        fn evicted(&self) -> bool {
            self.used.evicted.load(Ordering::Relaxed)
        }
    }

    fn take(slots: &mut ConnectionSlots, source: Source, is_low_on_files: bool) -> Option<Taken> {
        let (id, used) = slots.take(NOW, source, &Wake::new(), is_low_on_files)?;
        used.at.store(NOW.0, Ordering::Relaxed);
        Some(Taken { id, used })
    }

    fn connect(slots: &mut ConnectionSlots, now: Micros, role: Role) -> Option<(Taken, bool)> {
        let taken = take(slots, HERE, false)?;
        taken.used.at.store(now.0, Ordering::Relaxed);
        let stays = slots.authenticate(taken.id, now, trusted(role));
        if !stays {
            slots.give_back(taken.id);
        }
        Some((taken, stays))
    }

    fn trusted(role: Role) -> Tenant {
        Tenant::new(role, &PeerPrincipal::Trusted)
    }

    /// Connects with a certificate. `None`: the peer is refused.
    fn enter(
        slots: &mut ConnectionSlots,
        role: Role,
        name: &str,
        is_low_on_files: bool,
    ) -> Option<Taken> {
        let taken = take(slots, HERE, is_low_on_files)?;
        let name = Some(name.to_owned());
        if slots.authenticate(taken.id, NOW, Tenant { role, name }) {
            return Some(taken);
        }
        slots.give_back(taken.id);
        None
    }

    fn with_clients(count: usize) -> (ConnectionSlots, Vec<Taken>) {
        let mut slots = ConnectionSlots::default();
        let client = |_| connect(&mut slots, NOW, Role::Client);
        let clients: Vec<_> = (0..count).filter_map(client).collect();
        assert!(clients.iter().all(|(_, stays)| *stays));
        (slots, clients.into_iter().map(|(taken, _)| taken).collect())
    }

    fn full() -> (ConnectionSlots, Vec<Taken>) {
        with_clients(MAX_CONNECTIONS)
    }

    fn evicted_indexes(all: &[Taken]) -> Vec<usize> {
        let evicted = |(at, slot): (usize, &Taken)| slot.evicted().then_some(at);
        all.iter().enumerate().filter_map(evicted).collect()
    }

    #[test]
    fn members_get_in_when_clients_have_taken_every_slot() {
        let (mut slots, clients) = full();
        let (_, stays) = connect(&mut slots, NOW, Role::Client).unwrap();
        assert!(!stays, "all clients have just moved something");
        let members = [Role::Server, Role::Coordinator, Role::Operator];
        for role in members.into_iter().cycle().take(MAX_AUTHENTICATED - MAX_CONNECTIONS) {
            assert!(connect(&mut slots, NOW, role).unwrap().1);
        }
        assert_eq!(evicted_indexes(&clients), []);
        assert!(connect(&mut slots, NOW, Role::Server).unwrap().1);
        assert_eq!(evicted_indexes(&clients), [0]);
    }

    #[test]
    fn silent_connections_keep_no_server_out() {
        let (mut slots, _clients) = full();
        let silent: Vec<_> =
            (0..RESERVED_CONNECTIONS).map(|_| take(&mut slots, HERE, false).unwrap()).collect();
        for _ in 0..3 {
            assert!(connect(&mut slots, NOW, Role::Server).unwrap().1);
        }
        assert_eq!(evicted_indexes(&silent), [0, 1, 2]);
        assert!(!slots.authenticate(silent[0].id, NOW, trusted(Role::Server)));
        silent.iter().for_each(|slot| slots.give_back(slot.id));
        assert_eq!((slots.len(), slots.closing), (MAX_CONNECTIONS + 3, 0));
        assert!(slots.unauthenticated.is_empty());
    }

    #[test]
    fn a_source_that_floods_evicts_only_its_own_connections() {
        let mut slots = ConnectionSlots::default();
        let honest = take(&mut slots, Source::User(2), false).unwrap();
        let flood: Vec<_> =
            (0..20).map(|number| take(&mut slots, HERE, number >= 10).unwrap()).collect();
        assert_eq!(evicted_indexes(&flood), (0..10).collect::<Vec<_>>());
        assert!(slots.authenticate(honest.id, NOW, trusted(Role::Server)));
    }

    #[test]
    fn while_files_are_scarce_members_get_in_and_clients_replace_idle_ones() {
        let (mut slots, clients) = with_clients(4);
        let mut connect = |role| {
            let slot = take(&mut slots, HERE, true).unwrap();
            let stays = slots.authenticate(slot.id, NOW, trusted(role));
            if !stays {
                slots.give_back(slot.id);
            }
            stays
        };
        assert!(connect(Role::Server) && !connect(Role::Client), "all are in use");
        for (idle, role) in [(1, Role::Client), (2, Role::Operator)] {
            let long_ago = NOW.0 - 2 * IDLE_TIMEOUT.as_micros() as u64;
            clients[idle].used.at.store(long_ago, Ordering::Relaxed);
            assert!(connect(role) && clients[idle].evicted());
        }
        assert!(!connect(Role::Client));
        assert_eq!(evicted_indexes(&clients), [0, 1, 2]);
    }

    #[test]
    fn of_those_who_read_nothing_the_one_with_most_is_sent_away() {
        let (mut slots, clients) = with_clients(4);
        let timeout = Duration::from_secs(2);
        for (client, (unread, seconds)) in clients.iter().zip([(9, 1), (5, 3), (6, 3), (0, 3)]) {
            client.used.unread.store(unread, Ordering::Relaxed);
            let at = NOW.0 - seconds * 1_000_000;
            client.used.at.store(at, Ordering::Relaxed);
        }
        slots.evict_stalled(NOW, timeout, 1, |used| &used.unread);
        assert_eq!(evicted_indexes(&clients), [2]);
        slots.evict_stalled(NOW, timeout, 1, |used| &used.unread);
        slots.evict_stalled(NOW, timeout, 1, |used| &used.unread);
        assert_eq!(evicted_indexes(&clients), [1, 2]);
    }

    #[test]
    fn the_client_that_was_idle_the_longest_makes_room() {
        let (mut slots, clients) = full();
        clients[7].used.at.store(NOW.0 - 5, Ordering::Relaxed);
        let later = NOW + IDLE_TIMEOUT;
        let (_, stays) = connect(&mut slots, later, Role::Client).unwrap();
        assert!(stays);
        assert_eq!(evicted_indexes(&clients), [7]);
        slots.give_back(clients[7].id);
        assert_eq!(slots.len(), MAX_CONNECTIONS);
    }

    #[test]
    fn a_slot_that_is_given_back_is_there_for_the_next() {
        let (mut slots, clients) = full();
        slots.give_back(clients[0].id);
        assert!(connect(&mut slots, NOW, Role::Client).unwrap().1);
        assert!(!connect(&mut slots, NOW, Role::Client).unwrap().1);
    }

    #[test]
    fn one_name_that_takes_every_slot_keeps_nobody_out() {
        let roles = [Role::Client, Role::Operator, Role::Server, Role::Coordinator];
        for (greedy, files) in roles.into_iter().flat_map(|role| [(role, 100), (role, usize::MAX)])
        {
            let mut slots = ConnectionSlots::default();
            let more = |open| enter(&mut slots, greedy, "greedy", open >= files);
            let held: Vec<_> = (0..2 * MAX_AUTHENTICATED).map_while(more).collect();
            assert!(held.len() <= files.min(MAX_AUTHENTICATED));
            let is_low_on_files = held.len() == files;
            let honest =
                roles.map(|role| enter(&mut slots, role, "honest", is_low_on_files).unwrap());
            assert!(enter(&mut slots, greedy, "greedy", is_low_on_files).is_none());
            assert_eq!(evicted_indexes(&honest), []);
            held.iter().chain(&honest).for_each(|slot| slots.give_back(slot.id));
            assert_eq!((slots.authenticated, slots.clients, slots.closing), (0, 0, 0));
            assert!(slots.tenants.is_empty());
        }
    }
}
