//! The faults between clients and servers. They wrap each server's service for data requests, so the
//! cluster behind them stays healthy, and a fault ends at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ramkeep_rpc::{Batch, Peer, Router, Service, Session, Wake};
use ramkeep_wire::data::{Attributes, Item, Items, ResponseItem, Status};
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Version};

/// A fault of a [`Cluster`](crate::Cluster). It lasts until it is dropped.
#[derive(Debug)]
#[must_use = "the fault ends when it is dropped"]
pub struct Fault(Arc<AtomicUsize>);

impl Drop for Fault {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Counts the faults of one kind that are in force.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultSwitch(Arc<AtomicUsize>);

impl FaultSwitch {
    pub(crate) fn begin(&self) -> Fault {
        self.0.fetch_add(1, Ordering::SeqCst);
        Fault(Arc::clone(&self.0))
    }

    fn is_on(&self) -> bool {
        self.0.load(Ordering::SeqCst) > 0
    }
}

/// The faults that all servers of a cluster share.
#[derive(Clone, Debug, Default)]
pub(crate) struct Faults {
    pub(crate) outage: FaultSwitch,
    pub(crate) lost_replies: FaultSwitch,
}

impl Faults {
    /// Puts the faults in front of a server's data requests.
    pub(crate) fn inject(&self, router: Router) -> Router {
        let faults = self.clone();
        router.wrap(Kind::DataRequest, |data: Arc<dyn Service>| {
            Arc::new(move |peer: &Peer, wake: Wake| -> Box<dyn Session> {
                let server = data.open(peer, wake);
                Box::new(FaultySession { server, faults: faults.clone(), is_within_request: false })
            })
        })
    }
}

/// A client's connection.
struct FaultySession {
    server: Box<dyn Session>,
    faults: Faults,
    /// Whether the server has run a part of the next request.
    is_within_request: bool,
}

fn items_of<'a>(request: &Envelope<'a>) -> impl Iterator<Item = Item<'a>> {
    let mut items = Items::read(request.payload).ok();
    std::iter::from_fn(move || items.as_mut()?.next_item().ok()?)
}

/// Tells the client to try all items again later. So it knows that none has run, which silence would leave open.
fn refuse(request: &Envelope<'_>, out: &mut Vec<u8>) {
    let start = envelope::begin(out, request.header.reply(Kind::DataResponse));
    for Item { id, .. } in items_of(request) {
        let status = Status::RetryLater;
        ResponseItem { id, status, version: Version(0), value: &[], attributes: Attributes::NONE }
            .write(out);
    }
    envelope::seal(out, start);
}

impl FaultySession {
    /// Runs a request. If that changes anything, closes the connection before the reply.
    fn lose_reply(
        &mut self,
        now: Micros,
        request: &Envelope<'_>,
        bytes: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let start = out.len();
        loop {
            let mut alone = Batch::new(bytes);
            self.server.handle_batch(now, &mut alone, out)?;
            if alone.taken() > 0 {
                break;
            } else if !alone.is_next_begun() {
                // The server takes no request at present, so the client must send this one again.
                return Err(Refusal::Busy);
            }
        }
        if items_of(request).any(|item| item.op.mutates()) {
            out.truncate(start);
            return Err(Refusal::Busy);
        }
        Ok(())
    }
}

impl Session for FaultySession {
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let is_outage = self.faults.outage.is_on();
        if self.is_within_request || !(is_outage || self.faults.lost_replies.is_on()) {
            let handled = self.server.handle_batch(now, batch, out);
            self.is_within_request =
                batch.is_next_begun() || (self.is_within_request && batch.taken() == 0);
            return handled;
        }
        while let Some(request) = batch.next() {
            if is_outage {
                refuse(&request, out);
            } else {
                self.lose_reply(now, &request, batch.bytes_of(&request), out)?;
            }
        }
        Ok(())
    }

    fn poll(&mut self, now: Micros, out: &mut Vec<u8>) -> bool {
        self.server.poll(now, out)
    }

    fn holds(&self) -> bool {
        self.server.holds()
    }

    fn deadline(&self) -> Option<Micros> {
        self.server.deadline()
    }

    fn held(&self) -> usize {
        self.server.held()
    }

    fn take_work(&mut self) -> u64 {
        self.server.take_work()
    }
}
