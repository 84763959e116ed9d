//! The leader's view of standbys: which masters each could replace, and the progress of adoptions.
//!
//! None of it is replicated. Servers repeat their claims with each heartbeat, and the leader asks for
//! the progress of each adoption until it ends.

use std::collections::BTreeMap;

use ramkeep_wire::standby::{Absorbing, MAX_FOLLOWED, Readiness};
use ramkeep_wire::{Micros, ServerId};

use crate::state::State;

/// Lifetime of a claim, in heartbeats. Claims expire because a withdrawal may be lost.
const CLAIM_HEARTBEATS: u32 = 20;

/// The reports of standbys.
#[derive(Debug, Default)]
pub(super) struct Standbys {
    /// By standby: until when its last report counts, and the masters that it has named.
    claims: BTreeMap<ServerId, (Micros, Vec<(ServerId, Readiness)>)>,
    /// The progress of each adoption, by the adopting master.
    absorbing: BTreeMap<ServerId, Absorbing>,
}

impl Standbys {
    /// Forgets the crashed servers, and the adoptions that have ended.
    pub(super) fn follow(&mut self, state: &State) {
        self.claims.retain(|server, _| state.live_server(*server).is_ok());
        self.absorbing
            .retain(|by, _| state.live_server(*by).is_ok() && state.adopted_master(*by).is_some());
    }

    /// The best standby of a master.
    pub(super) fn of(&self, now: Micros, master: ServerId) -> Option<(ServerId, Readiness)> {
        let all = self.claims.iter().filter_map(|(server, (until, masters))| {
            let (_, readiness) = masters.iter().find(|(named, _)| *named == master)?;
            (now < *until).then_some((*server, *readiness))
        });
        all.min_by_key(|(_, readiness)| *readiness != Readiness::HasRoom)
    }

    /// The masters that copy adopted data, with their last answers.
    pub(super) fn absorbing(&self) -> impl Iterator<Item = (ServerId, &Absorbing)> {
        self.absorbing.iter().map(|(by, progress)| (*by, progress))
    }

    /// Records a server's report of the masters that it can take over from.
    pub(super) fn record_claims(
        &mut self,
        now: Micros,
        state: &State,
        by: ServerId,
        mut masters: Vec<(ServerId, Readiness)>,
    ) {
        // The followed masters, and the one that it has taken over from.
        masters.truncate(MAX_FOLLOWED + 1);
        self.claims.insert(by, (now + state.heartbeat_interval() * CLAIM_HEARTBEATS, masters));
    }

    /// Records the progress of an adoption. Returns whether the need for moves may have changed.
    pub(super) fn record_progress(&mut self, by: ServerId, progress: Absorbing) -> bool {
        let last = self.absorbing.insert(by, progress);
        last.is_none_or(|last| (last.excess > 0) != (progress.excess > 0))
    }

    /// A standby that cannot copy what it has adopted before some of that moves away.
    pub(super) fn overfull(&self) -> Option<ServerId> {
        let mut all = self.absorbing();
        all.find(|(_, progress)| progress.excess > 0).map(|(by, _)| by)
    }
}
