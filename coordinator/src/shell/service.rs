//! Passes envelopes from incoming connections to the gateway, and its answers back.

use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_rpc::{Batch, Peer, Service, Session, Wake};
use ramkeep_wire::Micros;
use ramkeep_wire::hello::Refusal;

use super::hub::{Hub, ReplyQueue};
use crate::gateway::SessionId;

/// Accepts requests and Paxos messages.
pub(super) struct GatewayService(pub(super) Arc<Hub>);

impl Service for GatewayService {
    fn open(&self, peer: &Peer, wake: Wake) -> Box<dyn Session> {
        let (id, outbox) = self.0.open_session(peer, wake);
        Box::new(GatewaySession { hub: self.0.clone(), id, outbox })
    }
}

struct GatewaySession {
    hub: Arc<Hub>,
    id: SessionId,
    outbox: Arc<Mutex<ReplyQueue>>,
}

impl Session for GatewaySession {
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        self.poll(now, out);
        while batch.peek().is_some() && self.hub.take(self.id, out.len(), batch)? {
            // Most requests are answered at once. Their answers count towards the limit of unsent
            // bytes.
            self.poll(now, out);
        }
        Ok(())
    }

    fn poll(&mut self, _now: Micros, out: &mut Vec<u8>) -> bool {
        let mut outbox = self.outbox.lock();
        let wrote = !outbox.bytes.is_empty();
        out.append(&mut outbox.bytes);
        wrote
    }

    fn holds(&self) -> bool {
        let outbox = self.outbox.lock();
        outbox.unanswered > 0 || !outbox.bytes.is_empty()
    }
}

impl Drop for GatewaySession {
    fn drop(&mut self) {
        self.hub.close_session(self.id);
    }
}
