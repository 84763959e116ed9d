//! Decides when to forget the servers that were drained and then stopped.
//!
//! An operator may stop a server before its drain has ended, and a recovery must then be able to ask for
//! its directory. So it is forgotten only when all data has had its copies for long enough to be synced.

use ramkeep_wire::Micros;

use super::copies::CopyCounts;
use crate::command::Command;
use crate::limits::RETIREMENT_DELAY;
use crate::state::State;

/// The wait before a retired server is forgotten.
#[derive(Debug, Default)]
pub(super) struct Retirement {
    healed_since: Option<Micros>,
}

impl Retirement {
    /// The commands that are due. It needs no timer, because checkups wake the leader.
    pub(super) fn poll(&mut self, now: Micros, state: &State, copies: &CopyCounts) -> Vec<Command> {
        let is_healed = || state.replicas() == 0 || copies.redundancy(state).is_healed;
        let waits = !state.standing().retired().is_empty() && is_healed();
        self.healed_since = waits.then(|| self.healed_since.unwrap_or(now));
        match self.healed_since.take_if(|since| now.since(*since) >= RETIREMENT_DELAY) {
            Some(_) => {
                state.standing().retired().iter().copied().map(Command::ForgetServer).collect()
            }
            None => Vec::new(),
        }
    }
}
