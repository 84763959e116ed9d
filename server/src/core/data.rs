//! The data requests of one connection: runs them in batches, and holds replies that must wait.
//!
//! # Invariants
//! 1. A batch locks the writer only while it mutates. Its changes are sent to the backups before
//!    the batch ends, or [`DataPlane::unsent`] is raised.
//! 2. The lease is judged by a clock that is read after everything was looked up (SAFETY 1).
//! 3. A connection that holds replies is registered to be woken, or asks for another turn.

use std::cell::Cell;
use std::sync::Arc;

use ramkeep_master::core::Master;
use ramkeep_master::store::{Cleaned, DataSession, DirectReplies, MasterLease, WallClock};
use ramkeep_rpc::{Batch, PrefetchStep, Proved, Wake};
use ramkeep_wire::envelope::{HEADER_LEN, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{KeyHash, Micros};

use super::links::LinkCarrier;
use super::plane::DataPlane;

/// The data operations of one connection.
#[derive(Debug)]
pub struct DataLine<C> {
    plane: Arc<DataPlane<C>>,
    data: DataSession,
    wake: Wake,
    /// The plane's wake count when `wake` was registered. The registration holds until that count
    /// changes.
    registered: Option<u64>,
    wants_a_turn: bool,
    /// The key whose bucket was prefetched.
    coming: Option<KeyHash>,
}

impl<C: LinkCarrier> DataLine<C> {
    /// A new connection of `peer`. `wake` is called when held replies may be ready.
    pub(super) fn new(plane: Arc<DataPlane<C>>, peer: &Proved, wake: Wake) -> Self {
        Self {
            plane,
            data: DataSession::of(peer.user()),
            wake,
            registered: None,
            wants_a_turn: false,
            coming: None,
        }
    }

    /// See [`ramkeep_rpc::Session::prefetch`].
    pub fn prefetch(&mut self, step: PrefetchStep, received: &[u8]) {
        let store = self.plane.master().store();
        if step == PrefetchStep::Index {
            let payload = received.get(HEADER_LEN..);
            self.coming = payload.and_then(|payload| store.prefetch_bucket(payload));
        } else if let Some(hash) = self.coming {
            store.prefetch_object(hash);
        }
    }

    /// Runs the data requests at the front of a batch while `out` has room, and appends the replies
    /// that need not wait.
    ///
    /// # Errors
    /// If a request is malformed.
    pub fn handle(
        &mut self,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) -> Result<(), Refusal> {
        let (mut mutated, mut ended, mut owes) = (false, Micros(0), 0);
        let room = batch.room();
        self.data.limit(room);
        while !self.data.full() && out.len() <= room && batch.peek() == Some(Kind::DataRequest) {
            let run = run(self.plane.master(), &mut self.data, batch, out, clock, wall)?;
            mutated |= run.mutated;
            ended = run.ended;
            owes += run.owes;
        }
        if self.data.take_scan_removals() || mutated {
            self.plane.send_writes(ended);
        }
        // Help the cleaner while the backups store the writes.
        if owes > 0 && self.plane.master().help(owes) == Cleaned::Sealed {
            self.plane.pump(clock());
        }
        if self.data.holds() {
            self.release(out, clock, wall);
        }
        Ok(())
    }

    /// Whether replies are held: [`DataLine::release`] is to be called again.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.data.holds()
    }

    /// Bytes of the replies that are held.
    #[must_use]
    pub fn held(&self) -> usize {
        self.data.held()
    }

    /// Whether the connection has more work, such as a scan, for which no wake will come.
    #[must_use]
    pub fn wants_a_turn(&self) -> bool {
        self.wants_a_turn
    }

    /// Appends the held replies that are ready, and returns whether there were any. If replies
    /// remain, registers the connection to be woken.
    pub fn release(
        &mut self,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) -> bool {
        let released = self.release_ready(out, clock, wall);
        if self.data.take_scan_removals() {
            self.plane.pump(clock());
        }
        released
    }

    fn release_ready(
        &mut self,
        out: &mut Vec<u8>,
        clock: &impl Fn() -> Micros,
        wall: WallClock<'_>,
    ) -> bool {
        self.wants_a_turn = false;
        let (plane, data) = (&self.plane, &mut self.data);
        let (master, store) = (plane.master(), plane.master().store());
        // Another worker may renew the lease between two looks, and then wakes nobody.
        let lacked = Cell::new(false);
        let lease = || {
            let judged = master.lease(clock());
            lacked.set(lacked.get() || judged != MasterLease::Held);
            judged
        };
        let mut released = data.release(store, wall, lease, out);
        if !data.holds() {
            return released;
        }
        if self.registered != Some(plane.wakes()) {
            self.registered = Some(plane.hold(&self.wake));
            // More may have become durable before the registration.
            released |= data.release(store, wall, lease, out);
        }
        if lease() != MasterLease::Held || lacked.get() {
            plane.wait_for_lease();
            if master.rests() {
                master.resume(clock());
                plane.pump(clock());
            }
            // The lease may have been renewed or given up before the wait was announced.
            released |= data.release(store, wall, lease, out);
        }
        self.wants_a_turn = data.works(out.len()) && lease() == MasterLease::Held;
        released
    }
}

/// The result of a run of data envelopes.
struct DataTurn {
    /// Something was changed that backups must get.
    mutated: bool,
    /// See [`Writer::owes_help`](ramkeep_master::store::Writer::owes_help).
    owes: u64,
    /// The time, read after the last envelope was handled.
    ended: Micros,
}

/// Runs the data envelopes at the front of a batch.
fn run(
    master: &Master,
    data: &mut DataSession,
    batch: &mut Batch<'_>,
    out: &mut Vec<u8>,
    clock: &impl Fn() -> Micros,
    wall: WallClock<'_>,
) -> Result<DataTurn, Refusal> {
    let lease = &|| master.lease(clock());
    let send = batch
        .direct()
        .map(|to| |out: &mut _, value: &_| to.send(out, value));
    let mut session = data.begin(master.store(), wall, out);
    if let Some(send) = &send {
        session.send_directly(DirectReplies { lease, send });
    }
    let mut outcome = Ok(());
    while outcome.is_ok() && !session.full() && batch.peek() == Some(Kind::DataRequest) {
        let Some(envelope) = batch.next() else { break };
        outcome = session
            .envelope(&envelope.header, envelope.payload)
            .map_err(|error| Refusal::Malformed(error.to_string()));
    }
    let owes = session.owes_help();
    let mut ended = Micros(0);
    session.end(|| {
        ended = clock();
        master.lease(ended)
    });
    outcome.map(|()| DataTurn {
        mutated: owes.is_some() && master.has_backups(),
        owes: owes.unwrap_or(0),
        ended,
    })
}
