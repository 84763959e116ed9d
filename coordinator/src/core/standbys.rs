//! What the leader knows of standbys: who could take over from whom, and how far those are that have.
//!
//! None of it is replicated. Servers repeat their claims with each heartbeat, and the leader asks for
//! the progress of each adoption until it ends.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::Answer;
use ramkeep_wire::order::OrderReply;
use ramkeep_wire::standby::{Absorbing, MAX_FOLLOWED, Readiness};
use ramkeep_wire::{Micros, ServerId};

use super::{Coordinator, Origin};
use crate::command::Command;
use crate::state::State;

/// A claim counts for so many heartbeats. The report that withdraws it may be lost.
const CLAIM_HEARTBEATS: u32 = 20;
/// A coordinator that is silent for this long may have been lost with the crashed server.
const COORDINATOR_LOST: Duration = Duration::from_millis(150);

/// The reports of standbys.
#[derive(Debug, Default)]
pub(super) struct Standbys {
    /// By standby: until when its last report counts, and the masters that it has named.
    claims: BTreeMap<ServerId, (Micros, Vec<(ServerId, Readiness)>)>,
    /// By the master that has adopted segments.
    absorbing: BTreeMap<ServerId, Absorbing>,
}

impl Standbys {
    /// Forgets the crashed servers, and the adoptions that have ended.
    pub(super) fn follow(&mut self, state: &State) {
        self.claims.retain(|server, _| state.living(*server).is_ok());
        self.absorbing
            .retain(|by, _| state.living(*by).is_ok() && state.adopted_master(*by).is_some());
    }

    /// The best standby of a master. One that serves its tablets already is the only choice.
    pub(super) fn of(&self, now: Micros, master: ServerId) -> Option<(ServerId, Readiness)> {
        let all = self.claims.iter().filter_map(|(server, (until, masters))| {
            let (_, readiness) = masters.iter().find(|(named, _)| *named == master)?;
            (now < *until || *readiness == Readiness::Serves).then_some((*server, *readiness))
        });
        all.min_by_key(|(_, readiness)| match readiness {
            Readiness::Serves => 0,
            Readiness::HasRoom => 1,
            Readiness::NeedsMoves => 2,
        })
    }

    /// The masters that copy adopted data, with their last answers.
    pub(super) fn absorbing(&self) -> impl Iterator<Item = (ServerId, &Absorbing)> {
        self.absorbing.iter().map(|(by, progress)| (*by, progress))
    }
}

impl Coordinator {
    /// Whether no coordinator seems to be lost. Moves need all of them.
    pub(super) fn hears_all_coordinators(&self) -> bool {
        let mut members = self.consensus.node().members().into_iter();
        members.all(|one| one.silent.is_some_and(|silent| silent < COORDINATOR_LOST))
    }

    /// Takes a server's report of the masters that it can take over from.
    pub(super) fn note_standbys(
        &mut self,
        token: u64,
        by: ServerId,
        mut masters: Vec<(ServerId, Readiness)>,
    ) {
        if let Err(why) = self.state.living(by) {
            return self.refuse(token, why);
        }
        // The followed masters, and the one that it has taken over from.
        masters.truncate(MAX_FOLLOWED + 1);
        let lasts: Duration = self.heartbeat_interval() * CLAIM_HEARTBEATS;
        self.leader.standbys.claims.insert(by, (self.now + lasts, masters));
        self.reply(token, Answer::Noted);
    }

    /// A server has stopped serving for good. It is declared crashed without a probe, unless the whole
    /// cluster stops.
    pub(super) fn leaving(&mut self, token: u64, server: ServerId) {
        let is_held = self.now < self.leader.holds_crashes_until;
        let watch =
            self.leader.watches.get_mut(&server).filter(|watch| !watch.declaring && !is_held);
        if let Some(watch) = watch {
            watch.declaring = true;
            tracing::info!(%server, "a server leaves");
            self.propose(&Command::DeclareCrashed { server }, Origin::Crash(server));
        }
        self.reply(token, Answer::Noted);
    }

    /// Handles the answer of a master that has adopted the segments of `master`.
    pub(super) fn absorb_answered(&mut self, by: ServerId, master: ServerId, reply: &OrderReply) {
        if self.state.adopted_master(by) != Some(master) {
            return;
        }
        match reply {
            OrderReply::Absorbing(progress) => {
                let last = self.leader.standbys.absorbing.insert(by, *progress);
                self.dirty |= last.is_none_or(|last| (last.excess > 0) != (progress.excess > 0));
            }
            // If the command is lost, the next answer repeats it.
            OrderReply::Done => self.propose(&Command::AdoptionEnded { master, by }, Origin::Own),
            _ => {}
        }
    }
}
