//! The client lease. While it lasts, masters keep the saved results of this client's mutations.
//!
//! The client requests the lease with its first mutation, and renews it for as long as the client lives.
//! Mutations wait for the lease, because without saved results a resent mutation could run twice.

use std::time::Duration;

use ramkeep_wire::coordinator::Request;
use ramkeep_wire::{ClientLease, Micros};

/// The wait after the coordinators refused a lease.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The client lease and its renewal timer.
#[derive(Debug)]
pub(super) struct Lease {
    nonce: [u8; 16],
    held: ClientLease,
    length: Duration,
    wanted: bool,
    next_request_at: Micros,
}

impl Lease {
    /// Creates the state of a client without a lease. `nonce` must be random.
    pub(super) fn new(nonce: [u8; 16]) -> Self {
        Self {
            nonce,
            held: ClientLease::NONE,
            length: RETRY_DELAY,
            wanted: false,
            next_request_at: Micros(0),
        }
    }

    /// The lease under which mutations are sent; `NONE` until one is granted.
    #[inline]
    pub(super) fn held(&self) -> ClientLease {
        self.held
    }

    /// Records that the client needs a lease. Returns true the first time.
    #[inline]
    pub(super) fn want(&mut self) -> bool {
        !std::mem::replace(&mut self.wanted, true)
    }

    /// Returns the request that opens or renews the lease, if one is due.
    pub(super) fn due(&mut self, now: Micros) -> Option<Request> {
        if !self.wanted || now < self.next_request_at {
            return None;
        }
        self.next_request_at = self.renewal(now);
        let lease = self.held;
        let nonce = self.nonce;
        Some(if lease.is_some() {
            Request::RenewClientLease { lease }
        } else {
            Request::OpenClientLease { nonce }
        })
    }

    /// When the next request is due.
    pub(super) fn next_timeout(&self) -> Option<Micros> {
        self.wanted.then_some(self.next_request_at)
    }

    pub(super) fn opened(&mut self, now: Micros, lease: ClientLease, lease_us: u64) {
        self.held = lease;
        self.length = Duration::from_micros(lease_us);
        self.next_request_at = self.renewal(now);
    }

    fn renewal(&self, now: Micros) -> Micros {
        now + self.length.max(RETRY_DELAY * 3) / 3
    }

    /// Drops a lease that the coordinators do not know, and schedules a request with a new nonce.
    pub(super) fn lost(&mut self, now: Micros) {
        self.held = ClientLease::NONE;
        let number = u64::from_le_bytes(self.nonce[..8].try_into().expect("8 of 16 bytes"));
        self.nonce[..8].copy_from_slice(&number.wrapping_add(1).to_le_bytes());
        self.next_request_at = now;
    }

    /// Schedules a retry after the coordinators refused to grant or renew the lease.
    pub(super) fn refused(&mut self, now: Micros) {
        self.next_request_at = now + RETRY_DELAY;
    }
}
