//! Handles a new server that claims the directory of a living server. The claim is refused while
//! the original answers.
//!
//! # Invariants
//! 1. No server takes the identity of a running server (SAFETY 30). The leader probes the original.
//!    Only a sign of life at least [`HEARD_LATER`] after the claim counts: the original may have
//!    sent an earlier one just before it died.
//! 2. A dead original does not block the claim. Its absence from its addresses (except those of the
//!    claimant) proves its death. A silent original gets the usual time of a suspicion.

use std::time::Duration;

use ramkeep_wire::coordinator::{Enlist, Refused};
use ramkeep_wire::limits::MAX_SERVERS;
use ramkeep_wire::order::{Order, OrderCommand};
use ramkeep_wire::{Micros, ProtocolVersion, ServerId};

use super::{Coordinator, CoreOutput};
use crate::mutants;
use crate::state::check_enlist;

/// Most claims that are checked at once. All servers may restart together at new addresses.
const MAX_CLAIMS: usize = MAX_SERVERS;
/// Interval between probes of a server whose identity is claimed.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The last messages of a dead server arrive within this time.
const HEARD_LATER: Duration = Duration::from_millis(200);

/// An enlisting server's claim to the directory of a living server.
#[derive(Debug)]
pub(super) struct DirectoryClaim {
    pub(super) token: u64,
    request: Enlist,
    /// The newest version that the claimant speaks.
    version: ProtocolVersion,
    original: ServerId,
    /// The original's addresses that the claimant does not use.
    elsewhere: Vec<String>,
    since: Micros,
    next: Micros,
}

impl Coordinator {
    /// Enlists a server, once the previous owner of its directory is known to be gone.
    pub(super) fn enlist(&mut self, token: u64, request: Enlist, version: ProtocolVersion) {
        if let Err(why) = self.check_server_version(version).and(check_enlist(&request)) {
            return self.refuse(token, why);
        }
        let Some((original, elsewhere)) = self.claimed(&request) else {
            return self.admit(token, request, version);
        };
        let mut asked = self.claims.iter_mut();
        if let Some(known) = asked.find(|claim| claim.request.nonce == request.nonce) {
            known.token = token;
            return;
        }
        if self.claims.len() >= MAX_CLAIMS {
            return self.refuse(token, Refused::Limit("pending directory claims".into()));
        }
        let now = self.now;
        if let Some(watch) = self.leader.watches.get_mut(&original) {
            watch.suspect(now);
        }
        self.claims.push(DirectoryClaim {
            token,
            request,
            version,
            original,
            elsewhere,
            since: now,
            next: now,
        });
        self.dirty = true;
    }

    /// The living server whose directory the request claims, and the addresses at which it may
    /// still run. These exclude the claimant's own addresses.
    fn claimed(&self, request: &Enlist) -> Option<(ServerId, Vec<String>)> {
        let original = request.replaces?;
        let found = self.state.living(original).ok()?;
        let is_retry = self.state.servers().by_nonce(&request.nonce).is_some();
        let mut elsewhere = found.addresses.clone();
        elsewhere.retain(|address| !request.addresses.contains(address));
        let nowhere = elsewhere.is_empty() || is_retry || mutants::KILL_THE_ORIGINAL.is_planted();
        (!nowhere).then_some((original, elsewhere))
    }

    /// Enlists the claimants whose originals are declared crashed, and probes the other originals.
    pub(super) fn check_claims(&mut self) {
        let state = &self.state;
        let gone = |claim: &mut DirectoryClaim| state.living(claim.original).is_err();
        let granted: Vec<DirectoryClaim> = self.claims.extract_if(.., gone).collect();
        self.grant(granted);
        let now = self.now;
        let ballot = self.ballot();
        for claim in self.claims.iter_mut().filter(|claim| claim.next <= now) {
            claim.next = now + ASK_EVERY;
            self.outputs.push_back(CoreOutput::Order {
                server: claim.original,
                addresses: claim.elsewhere.clone(),
                order: Order { ballot, command: OrderCommand::Probe },
            });
        }
    }

    /// When [`Coordinator::check_claims`] has something to do.
    pub(super) fn claims_due(&self) -> Option<Micros> {
        self.claims.iter().map(|claim| claim.next).min()
    }

    fn grant(&mut self, granted: Vec<DirectoryClaim>) {
        for claim in granted {
            self.admit(claim.token, claim.request, claim.version);
        }
    }

    /// Enlists the claimants of a server that is absent from its addresses.
    pub(super) fn claim_is_free(&mut self, original: ServerId) {
        let of = |claim: &mut DirectoryClaim| claim.original == original;
        let granted = self.claims.extract_if(.., of).collect();
        self.grant(granted);
    }

    /// Refuses the claimants of a server that gave a sign of life.
    pub(super) fn claim_is_refused(&mut self, original: ServerId) {
        let now = self.now;
        let later = |claim: &mut DirectoryClaim| {
            claim.original == original && now.since(claim.since) >= HEARD_LATER
        };
        let refused: Vec<DirectoryClaim> = self.claims.extract_if(.., later).collect();
        for claim in refused {
            let found = self.state.servers().by_id(original);
            let address = found.and_then(|found| found.addresses.first());
            let claimant = claim.request.addresses.first();
            tracing::warn!(server = %original, ?address, ?claimant,
                "a copy of the directory of a server that runs was started: it is refused");
            let refused = Refused::Claimed {
                server: original,
                address: address.cloned().unwrap_or_default(),
            };
            self.refuse(claim.token, refused);
        }
    }
}
