//! The services on a server's port: data requests, and what the core answers.

use std::sync::Arc;

use ramkeep_master::store::WallClock;
use ramkeep_rpc::{Batch, Link, Peer, PrefetchStep, Router, Service, Session, Wake, clock};
use ramkeep_wire::Micros;
use ramkeep_wire::hello::Refusal;

use super::server::ServerShell;
use crate::core::{CONTROL_KINDS, DATA_KINDS, DataConnection};

/// Answers [`crate::core::DATA_KINDS`].
#[derive(Debug)]
pub(super) struct DataService(pub(super) Arc<ServerShell>);

/// Answers [`crate::core::CONTROL_KINDS`].
#[derive(Clone, Debug)]
pub(super) struct ControlService(pub(super) Arc<ServerShell>);

impl ServerShell {
    /// The services on the server's port. They refuse requests until the server is enlisted.
    #[must_use]
    pub fn router(self: &Arc<Self>) -> Router {
        let router = Router::new()
            .reporting(&self.identity)
            .route(DATA_KINDS, Arc::new(DataService(self.clone())))
            .route(CONTROL_KINDS, Arc::new(ControlService(self.clone())));
        match &self.backup {
            Some(backup) => router.route(ramkeep_backup::KINDS, Arc::new(backup.clone())),
            None => router,
        }
    }
}

impl Service for DataService {
    fn open(&self, peer: &Peer, wake: Wake) -> Box<dyn Session> {
        match self.0.open_data(&peer.proved, wake) {
            Ok(connection) => Box::new(connection),
            Err(refusal) => Box::new(RefusingSession(refusal)),
        }
    }
}

/// Gives the connection the real clocks.
impl Session for DataConnection<Link> {
    fn handle_batch(
        &mut self,
        _: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        self.handle(batch, out, &clock::now, WallClock(&clock::wall))
    }

    fn prefetch(&mut self, step: PrefetchStep, received: &[u8]) {
        self.prefetch_key(step, received);
    }

    fn poll(&mut self, _: Micros, out: &mut Vec<u8>) -> bool {
        self.release(out, &clock::now, WallClock(&clock::wall))
    }

    fn holds(&self) -> bool {
        self.session().holds()
    }

    fn held(&self) -> usize {
        self.session().held()
    }
}

/// Refuses the first request, which closes the connection.
struct RefusingSession(Refusal);

impl Session for RefusingSession {
    fn handle_batch(
        &mut self,
        _: Micros,
        _: &mut Batch<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        Err(self.0.clone())
    }

    fn poll(&mut self, _: Micros, _: &mut Vec<u8>) -> bool {
        false
    }

    fn holds(&self) -> bool {
        false
    }
}

impl Service for ControlService {
    fn open(&self, _: &Peer, _: Wake) -> Box<dyn Session> {
        Box::new(self.clone())
    }
}

impl Session for ControlService {
    fn handle_batch(
        &mut self,
        _: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        self.0
            .with_core(|core, now| core.handle_requests(now, batch, out))
    }

    fn poll(&mut self, _: Micros, _: &mut Vec<u8>) -> bool {
        false
    }

    fn holds(&self) -> bool {
        false
    }
}
