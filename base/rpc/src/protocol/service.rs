//! The interface of request handlers: a [`Service`] opens a [`Session`] for each connection.

use std::sync::Arc;

use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{ClusterId, Micros, Party, ProtocolVersion, Role};

use crate::protocol::principal::PeerPrincipal;
use crate::protocol::receive::{Batch, KIND_CODES};
use crate::protocol::wake::Wake;

/// The process at the other end of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The peer's party in the handshake; `NONE` when it has no id yet.
    pub party: Party,
    /// The result of authenticating the peer.
    pub principal: PeerPrincipal,
    /// The cluster that the peer named; all zero if the peer did not know it.
    pub cluster: ClusterId,
    /// The newest version that the peer speaks.
    pub version: ProtocolVersion,
    /// The peer's address, for messages.
    pub address: String,
    /// Grows with each connection that this process accepts.
    pub number: u64,
    /// When the connection was accepted.
    pub accepted: Micros,
}

/// A handler for some kinds of envelopes.
pub trait Service: Send + Sync + 'static {
    /// Called on a connection's first envelope for this service. `wake` asks for a call of the
    /// session's `poll`; any thread may keep and use it.
    fn open(&self, peer: &Peer, wake: Wake) -> Box<dyn Session>;
}

/// The steps of [`Session::prefetch`], in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrefetchStep {
    /// Fetch the index entries that locate the data.
    Index,
    /// Fetch the data.
    Data,
}

/// One service's side of one connection. It runs to completion on the worker that owns the
/// connection, and must not block.
pub trait Session: Send {
    /// Handles the envelopes that came in one read, appending replies (whole envelopes) to `out`.
    ///
    /// No envelope is taken once more than [`Batch::max_output_bytes`] bytes are in `out`: the rest
    /// of the batch is left. Envelopes may be left only then and while replies are held; they are
    /// offered again when that has changed. A session that has worked for long calls
    /// [`Batch::end_turn`].
    ///
    /// # Errors
    /// A refusal is sent to the peer, and the connection closed.
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal>;

    /// Prefetches memory, so that the cache misses of several connections overlap. Only a hint:
    /// `received` is not validated, and may be for another service.
    fn prefetch(&mut self, _step: PrefetchStep, _received: &[u8]) {}

    /// Releases replies that were held (durable now, journal synced, ...). Called after each wake,
    /// and after replies were sent while `holds`. Says whether something was written.
    fn poll(&mut self, _now: Micros, _out: &mut Vec<u8>) -> bool {
        false
    }

    /// Whether replies are held. The session must then arrange for a wake, and implement `poll`.
    fn holds(&self) -> bool {
        false
    }

    /// When a session that holds replies must be polled, even without a wake.
    fn deadline(&self) -> Option<Micros> {
        None
    }

    /// Bytes of held replies. A session that holds only few need not count them.
    fn held(&self) -> usize {
        0
    }

    /// The work since the last call, in the unit of `MAX_WORK`. A session whose work follows from the
    /// length of its requests need not count it.
    fn take_work(&mut self) -> u64 {
        0
    }
}

/// Maps kinds of envelopes to services.
#[derive(Clone)]
pub struct Router {
    services: Vec<Arc<dyn Service>>,
    table: [u8; KIND_CODES],
}

/// The maximum number of services in a router.
pub(crate) const MAX_SERVICES: usize = 4;
/// In the table: no service handles this kind.
pub(crate) const UNROUTED: u8 = u8::MAX;
/// In the table: the peer's role may not send this kind.
pub(crate) const NOT_ALLOWED: u8 = UNROUTED - 1;

impl Default for Router {
    fn default() -> Self {
        Self { services: Vec::new(), table: [UNROUTED; KIND_CODES] }
    }
}

impl Router {
    /// Creates a router without services.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Routes `kinds` to `service`.
    ///
    /// # Panics
    /// When one of them is answered by another service already, or at the fifth service.
    #[must_use]
    pub fn route(mut self, kinds: &[Kind], service: Arc<dyn Service>) -> Self {
        assert!(self.services.len() < MAX_SERVICES, "too many services");
        let index = self.services.len() as u8;
        for kind in kinds {
            let entry = &mut self.table[*kind as usize];
            assert_eq!(*entry, UNROUTED, "{kind:?} is routed twice");
            *entry = index;
        }
        self.services.push(service);
        self
    }

    /// Replaces the service of `kind` with what `wrap` makes of it.
    ///
    /// # Panics
    /// If `kind` has no service.
    #[must_use]
    pub fn wrap(
        mut self,
        kind: Kind,
        wrap: impl FnOnce(Arc<dyn Service>) -> Arc<dyn Service>,
    ) -> Self {
        let service = &mut self.services[usize::from(self.table[kind as usize])];
        *service = wrap(Arc::clone(service));
        self
    }

    /// The routing table for a peer of this role.
    pub(crate) fn table_for(&self, role: Role) -> [u8; KIND_CODES] {
        let mut table = self.table;
        for kind in Kind::ALL.iter().filter(|kind| !kind.may_come_from(role)) {
            let entry = &mut table[*kind as usize];
            if *entry != UNROUTED {
                *entry = NOT_ALLOWED;
            }
        }
        table
    }

    pub(crate) fn service(&self, index: u8) -> &dyn Service {
        &*self.services[usize::from(index)]
    }
}

/// A closure that opens sessions is a service.
impl<F> Service for F
where
    F: Fn(&Peer, Wake) -> Box<dyn Session> + Send + Sync + 'static,
{
    fn open(&self, peer: &Peer, wake: Wake) -> Box<dyn Session> {
        self(peer, wake)
    }
}
