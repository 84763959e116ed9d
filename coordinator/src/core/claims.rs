//! Handles a new server that claims the directory of a live server. The claim is refused while
//! the original answers.
//!
//! # Invariants
//! 1. No server takes the identity of a running server (rule `one-process-per-identity`). The leader probes
//!    the original. Only a sign of life at least [`MAX_MESSAGE_DELAY`] after the claim counts: the original
//!    may have sent an earlier one just before it died.
//! 2. A dead original does not block the claim. Its absence from its addresses (except those of the
//!    claimant) proves its death. A silent original gets the usual time of a suspicion.

use std::time::Duration;

use ramkeep_wire::coordinator::{Enlist, Refused};
use ramkeep_wire::limits::MAX_SERVERS;
use ramkeep_wire::order::{Order, OrderCommand};
use ramkeep_wire::{Ballot, Micros, ProtocolVersion, ServerId};

use super::CoreOutput;
use crate::state::State;

/// Maximum number of claims that are checked at once. All servers may restart together at new addresses.
const MAX_CLAIMS: usize = MAX_SERVERS;
/// Interval between probes of a server whose identity is claimed.
const CLAIM_PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The last messages of a dead server arrive within this time.
const MAX_MESSAGE_DELAY: Duration = Duration::from_millis(200);

/// A request to enlist.
#[derive(Debug)]
pub(super) struct Enlisting {
    pub(super) token: u64,
    pub(super) request: Enlist,
    /// The newest version that the server speaks.
    pub(super) version: ProtocolVersion,
}

/// An enlisting server's claim to the directory of a live server.
#[derive(Debug)]
struct DirectoryClaim {
    claimant: Enlisting,
    original: ServerId,
    /// The original's addresses that the claimant does not use.
    elsewhere: Vec<String>,
    since: Micros,
    next: Micros,
}

/// The claims that are being checked.
#[derive(Debug, Default)]
pub(super) struct DirectoryClaims(Vec<DirectoryClaim>);

impl DirectoryClaims {
    /// Holds back a request that has [`claimed`] a directory. Returns whether the claim is new.
    pub(super) fn add(
        &mut self,
        now: Micros,
        claimant: Enlisting,
        original: ServerId,
        elsewhere: Vec<String>,
    ) -> Result<bool, Refused> {
        let mut claimants = self.0.iter_mut().map(|claim| &mut claim.claimant);
        if let Some(known) = claimants.find(|known| known.request.nonce == claimant.request.nonce) {
            // The claimant has retried, and accepts only the answer to its latest request.
            known.token = claimant.token;
            return Ok(false);
        }
        if self.0.len() >= MAX_CLAIMS {
            return Err(Refused::Limit("pending directory claims".into()));
        }
        self.0.push(DirectoryClaim { claimant, original, elsewhere, since: now, next: now });
        Ok(true)
    }

    /// Removes the claims on the originals that `these` selects, and returns their claimants.
    pub(super) fn take(&mut self, these: impl Fn(ServerId) -> bool) -> Vec<Enlisting> {
        self.0.extract_if(.., |claim| these(claim.original)).map(|claim| claim.claimant).collect()
    }

    /// Removes the claims on a server that gave a sign of life. Returns the refusals, by token.
    pub(super) fn refuse(
        &mut self,
        now: Micros,
        state: &State,
        server: ServerId,
    ) -> Vec<(u64, Refused)> {
        let is_refuted = |claim: &mut DirectoryClaim| {
            claim.original == server && now.since(claim.since) >= MAX_MESSAGE_DELAY
        };
        let refusal = |claim: DirectoryClaim| {
            let address = state.servers().by_id(server).and_then(|found| found.addresses.first());
            let claimant = claim.claimant.request.addresses.first();
            tracing::warn!(%server, address, claimant,
                "a copy of the directory of a server that runs was started: it is refused");
            let address = address.cloned().unwrap_or_default();
            (claim.claimant.token, Refused::Claimed { server, address })
        };
        self.0.extract_if(.., is_refuted).map(refusal).collect()
    }

    /// Returns the probes of originals that are due, and schedules the next ones.
    pub(super) fn take_probes(&mut self, now: Micros, ballot: Ballot) -> Vec<CoreOutput> {
        let probe = |claim: &mut DirectoryClaim| {
            claim.next = now + CLAIM_PROBE_INTERVAL;
            let order = Order { ballot, command: OrderCommand::Probe };
            CoreOutput::Order { server: claim.original, addresses: claim.elsewhere.clone(), order }
        };
        self.0.iter_mut().filter(|claim| claim.next <= now).map(probe).collect()
    }

    /// When the next probe is due.
    pub(super) fn due(&self) -> Option<Micros> {
        self.0.iter().map(|claim| claim.next).min()
    }
}

/// The live server whose directory the request claims, and the addresses at which it may
/// still run. These exclude the claimant's own addresses.
pub(super) fn claimed(state: &State, request: &Enlist) -> Option<(ServerId, Vec<String>)> {
    let original = request.replaces?;
    let found = state.live_server(original).ok()?;
    let is_retry = state.servers().by_nonce(&request.nonce).is_some();
    let mut elsewhere = found.addresses.clone();
    // The claimant listens at its own addresses, so the original cannot run there.
    elsewhere.retain(|address| !request.addresses.contains(address));
    let nowhere = elsewhere.is_empty() || is_retry;
    planted::hook!(KILL_THE_ORIGINAL => let nowhere = true);
    (!nowhere).then_some((original, elsewhere))
}
