//! A queue for replication traffic, which a master sends directly and not as an output of the
//! server core.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_rpc::outbound::{OutboundAction, OutboundId};
use ramkeep_server::core::LinkCarrier;

/// Carries envelopes over a connection.
#[derive(Clone, Debug)]
pub struct OutboundCarrier {
    outbound: OutboundId,
    queue: CarrierQueue,
}

/// Sends and closes that the process has not performed yet. Clones share the queue.
#[derive(Clone, Debug, Default)]
pub struct CarrierQueue(Arc<Mutex<VecDeque<OutboundAction>>>);

impl CarrierQueue {
    /// A carrier for a connection that is up.
    #[must_use]
    pub fn over(&self, outbound: OutboundId) -> OutboundCarrier {
        let queue = self.clone();
        OutboundCarrier { outbound, queue }
    }

    /// Takes the next queued action.
    #[must_use]
    pub fn pop(&self) -> Option<OutboundAction> {
        self.0.lock().pop_front()
    }
}

impl LinkCarrier for OutboundCarrier {
    fn send(&self, build: impl FnOnce(&mut Vec<u8>)) -> bool {
        let outbound = self.outbound;
        let mut bytes = Vec::new();
        build(&mut bytes);
        let send = OutboundAction::Send { connection: outbound, bytes };
        self.queue.0.lock().push_back(send);
        true
    }

    fn close(&self) {
        let close = OutboundAction::Close { connection: self.outbound };
        self.queue.0.lock().push_back(close);
    }
}
