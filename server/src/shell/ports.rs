//! The services on a server's port: data requests, and what the core answers.

use std::sync::Arc;

use ramkeep_master::store::WallClock;
use ramkeep_rpc::{Batch, Link, Peer, PrefetchStep, Proved, Router, Service, Session, Wake, clock};
use ramkeep_wire::Micros;
use ramkeep_wire::hello::Refusal;

use super::server::ServerShell;
use crate::core::{CONTROL_KINDS, DATA_KINDS, DataLine};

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
        Box::new(DataPort {
            shell: self.0.clone(),
            peer: peer.proved.clone(),
            line: None,
            wake,
        })
    }
}

struct DataPort {
    shell: Arc<ServerShell>,
    peer: Proved,
    /// Opened by the first request that finds a master.
    line: Option<DataLine<Link>>,
    wake: Wake,
}

impl Session for DataPort {
    fn handle_batch(
        &mut self,
        _: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let line = match &mut self.line {
            Some(line) => line,
            none => none.insert(self.shell.open_line(&self.peer, &self.wake)?),
        };
        let rested = self
            .shell
            .plane()
            .is_some_and(|plane| plane.master().rests());
        line.handle(batch, out, &clock::now, WallClock(&clock::wall))?;
        if rested {
            self.shell.wake_timer();
        }
        self.nudge();
        Ok(())
    }

    fn prefetch(&mut self, step: PrefetchStep, received: &[u8]) {
        if let Some(line) = &mut self.line {
            line.prefetch(step, received);
        }
    }

    fn poll(&mut self, _: Micros, out: &mut Vec<u8>) -> bool {
        let Some(line) = &mut self.line else {
            return false;
        };
        let released = line.release(out, &clock::now, WallClock(&clock::wall));
        self.nudge();
        released
    }

    fn holds(&self) -> bool {
        self.line.as_ref().is_some_and(DataLine::holds)
    }

    fn held(&self) -> usize {
        self.line.as_ref().map_or(0, DataLine::held)
    }
}

impl DataPort {
    /// If the connection has more work, wakes it after the worker's other tasks have run.
    fn nudge(&self) {
        if self.line.as_ref().is_some_and(DataLine::wants_a_turn) {
            self.wake.wake();
        }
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
