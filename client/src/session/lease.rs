//! The client lease: the right to have this client's completions kept.
//!
//! Taken with the first mutation and renewed while the client lives. Mutations wait for it, since
//! only under a lease can they be sent again without running twice.

use std::time::Duration;

use ramkeep_wire::coordinator::Request;
use ramkeep_wire::{ClientLease, Micros};

/// The wait after the coordinators refused a lease.
const RETRY: Duration = Duration::from_secs(1);

/// The lease and when to ask about it.
#[derive(Debug)]
pub(super) struct Lease {
    nonce: [u8; 16],
    held: ClientLease,
    length: Duration,
    wanted: bool,
    ask_at: Micros,
}

impl Lease {
    /// Not held. `nonce` is random.
    pub(super) fn new(nonce: [u8; 16]) -> Self {
        Self { nonce, held: ClientLease::NONE, length: RETRY, wanted: false, ask_at: Micros(0) }
    }

    /// The lease under which mutations are sent; `NONE` until one is granted.
    #[inline]
    pub(super) fn held(&self) -> ClientLease {
        self.held
    }

    /// A mutation begins. Returns the request to send, if one is due.
    #[inline]
    pub(super) fn want(&mut self, now: Micros) -> Option<Request> {
        if self.wanted {
            return None;
        }
        self.wanted = true;
        self.due(now)
    }

    /// A mutation waits for the lease. The next tick requests it.
    pub(super) fn want_soon(&mut self) {
        self.wanted = true;
    }

    /// The request that is due.
    pub(super) fn due(&mut self, now: Micros) -> Option<Request> {
        if !self.wanted || now < self.ask_at {
            return None;
        }
        self.ask_at = self.renewal(now);
        let lease = self.held;
        let nonce = self.nonce;
        Some(if lease.is_some() {
            Request::RenewClientLease { lease }
        } else {
            Request::OpenClientLease { nonce }
        })
    }

    /// When [`Lease::due`] may have something.
    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.wanted.then_some(self.ask_at)
    }

    pub(super) fn opened(&mut self, now: Micros, lease: ClientLease, lease_us: u64) {
        self.held = lease;
        self.length = Duration::from_micros(lease_us);
        self.ask_at = self.renewal(now);
    }

    fn renewal(&self, now: Micros) -> Micros {
        now + self.length.max(RETRY * 3) / 3
    }

    /// The coordinators don't know the lease: another will be asked for, under another nonce.
    pub(super) fn lost(&mut self, now: Micros) {
        self.held = ClientLease::NONE;
        let number = u64::from_le_bytes(self.nonce[..8].try_into().expect("8 of 16 bytes"));
        self.nonce[..8].copy_from_slice(&number.wrapping_add(1).to_le_bytes());
        self.ask_at = now;
    }

    /// The coordinators gave no lease, or did not renew it now: they will be asked again.
    pub(super) fn refused(&mut self, now: Micros) {
        self.ask_at = now + RETRY;
    }
}
