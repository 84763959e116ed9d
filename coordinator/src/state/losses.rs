//! Losses that operators have accepted (rule `accept-loss-by-name`).
//!
//! # Invariants
//! 1. A loss is accepted only for a crashed master whose log is waited for. Accepting
//!    abandons any earlier plan, so all later attempts replay the same log.
//! 2. A backup that is asserted dead was declared crashed, and no server has returned with its
//!    frames.
//! 3. Accepting the same loss again changes nothing, and abandons no plan.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{AcceptedLoss, Loss, Refused};
use ramkeep_wire::limits::{MAX_ASSERTED_DEAD, MAX_GIVEN_UP};
use serde::{Deserialize, Serialize};

use super::{Servers, Tables};
use crate::limits::LOSSES_KEPT;

/// The accepted losses, by master. Ids grow, so the oldest come first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses(BTreeMap<ServerId, Loss>);

impl Losses {
    /// The accepted loss of this master's log.
    #[must_use]
    pub fn of(&self, master: ServerId) -> Option<&Loss> {
        self.0.get(&master)
    }

    pub fn iter(&self) -> impl Iterator<Item = AcceptedLoss> + '_ {
        self.0.iter().map(|(master, loss)| AcceptedLoss { master: *master, loss: loss.clone() })
    }

    /// Returns whether the loss is new.
    pub(super) fn accept(
        &mut self,
        accepted: &AcceptedLoss,
        may_hide_takeover: bool,
        servers: &Servers,
        tables: &Tables,
    ) -> Result<bool, Refused> {
        let AcceptedLoss { master, loss } = accepted;
        check_loss(loss)?;
        servers.check_crashed(*master)?;
        if self.of(*master) == Some(loss) {
            return Ok(false);
        }
        let is_waited_for = |master: ServerId| tables.lost().any(|tablet| tablet.owner == master);
        if !is_waited_for(*master) && !may_hide_takeover {
            let what = format!("no tablet waits for the log of server {master}");
            return Err(Refused::Invalid(what));
        }
        let away = servers.away();
        if let Some(there) = loss.dead.iter().find(|server| !away.contains(server)) {
            let what = format!("server {there} is not dead, or its frames are there");
            return Err(Refused::Invalid(what));
        }
        self.0.insert(*master, loss.clone());
        // A loss whose recovery still runs must stay, because later attempts depend on it.
        while self.0.len() > LOSSES_KEPT {
            let mut known = self.0.keys().copied();
            let Some(oldest) = known.find(|master| !is_waited_for(*master)) else {
                break;
            };
            self.0.remove(&oldest);
        }
        Ok(true)
    }
}

/// The checks of a loss that need no state.
pub(crate) fn check_loss(loss: &Loss) -> Result<(), Refused> {
    let grows = loss.segments.is_sorted_by(|a, b| a < b) && loss.dead.is_sorted_by(|a, b| a < b);
    if !grows || (loss.segments.is_empty() && loss.tail.is_none()) {
        let what = "a loss must name segments or the tail, with sorted and distinct ids";
        return Err(Refused::Invalid(what.into()));
    }
    if loss.segments.len() > MAX_GIVEN_UP || loss.dead.len() > MAX_ASSERTED_DEAD {
        return Err(Refused::Limit(format!(
            "{MAX_GIVEN_UP} segments and {MAX_ASSERTED_DEAD} servers given up"
        )));
    }
    Ok(())
}
