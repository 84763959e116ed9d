//! Hands the tablets that a standby has taken over back to the crashed server, once that server has restarted. A
//! new server that replaces the crashed one can get them too.
//!
//! Without a handback, the standby would copy the adopted data into its own log, and balancing would then move the
//! data again. A handback sends the data straight from the standby's frames, so it is replicated only once.
//!
//! A restarted server gets its tablets even while balancing is off. A replacement gets them only while it is on.

use ramkeep_wire::moves::MoveStage;
use ramkeep_wire::order::{OrderCommand, TabletGrant};
use ramkeep_wire::{Micros, ServerId};

use super::thresholds::MAX_HANDBACK_ABORTS;
use crate::command::Command;
use crate::core::effects::{LeaderEffect, Origin};
use crate::core::view::LeaderView;
use crate::state::check_ranges;

/// Paces the requests for adopted tablets.
#[derive(Debug, Default)]
pub(in crate::core) struct Handbacks {
    next_check: Micros,
}

impl Handbacks {
    pub(in crate::core) fn due(&self, view: &LeaderView<'_>) -> Option<Micros> {
        ready_standbys(view).next().map(|_| self.next_check)
    }

    /// Asks each standby for its adopted ranges, if a server is ready to take them.
    pub(in crate::core) fn advance(
        &mut self,
        view: &LeaderView<'_>,
        effects: &mut Vec<LeaderEffect>,
    ) {
        if self.due(view).is_some_and(|due| due <= view.now) {
            self.next_check = view.now + view.state.heartbeat_interval();
            effects.extend(
                ready_standbys(view).map(|by| LeaderEffect::Order(by, OrderCommand::OfferAdopted)),
            );
        }
    }

    /// Returns the proposal to move the ranges that the standby `from` has offered, if that is still
    /// possible.
    pub(in crate::core) fn offered(
        view: &LeaderView<'_>,
        from: ServerId,
        mut ranges: Vec<TabletGrant>,
    ) -> Option<LeaderEffect> {
        ranges.retain(|range| view.state.table(range.table).is_some_and(|it| it.is_normal()));
        check_ranges(&ranges).ok()?;
        let to = target(view, from)?;
        Some(LeaderEffect::Propose(Command::BeginMove { ranges, from, to }, Origin::Own))
    }
}

fn ready_standbys(view: &LeaderView<'_>) -> impl Iterator<Item = ServerId> {
    view.state.adoptions().map(|(by, _)| by).filter(|by| target(view, *by).is_some())
}

/// A master that has joined since the crash, and whose free memory is at least one and a half times the
/// adopted data that the standby has yet to copy. `None` while balancing is off.
fn replacement(view: &LeaderView<'_>, crashed: ServerId, standby: ServerId) -> Option<ServerId> {
    let state = view.state;
    let lost = state.servers().by_id(crashed)?;
    // A new process on the same address may enlist before the crash is declared.
    let has_come_since = |id: ServerId| {
        state.servers().by_id(id).filter(|_| id > crashed).is_some_and(|server| {
            Some(server.enlisted_in) >= lost.crashed_in
                || server.addresses.first() == lost.addresses.first()
        })
    };
    let (_, progress) = view.standbys.absorbing().find(|(by, _)| *by == standby)?;
    let has_room = |id| {
        let stats = view.detector.heartbeat(id).and_then(|report| report.master);
        stats.is_some_and(|stats| progress.left <= stats.room / 3 * 2)
    };
    // Skip a server that has restarted in the place of another old server. It awaits that server's tablets.
    let mut new = state.servers().iter().filter(|(id, server)| {
        server.is_ready_master()
            && has_come_since(*id)
            && server.replaces.is_none_or(has_come_since)
    });
    let (id, _) = new.find(|(id, _)| has_room(*id))?;
    state.moves().is_balancing().then_some(id)
}

/// The server to which `standby` can hand its adopted tablets at present.
fn target(view: &LeaderView<'_>, standby: ServerId) -> Option<ServerId> {
    let state = view.state;
    let moves = state.moves();
    let crashed = state.adopted_master(standby)?;
    // A restarted server has a new id, and names the id that it replaces. Ids ascend, so one pass follows the
    // chain through several restarts.
    let successor = state.servers().iter().fold(crashed, |last, (id, server)| {
        if [Some(crashed), Some(last)].contains(&server.replaces) { id } else { last }
    });
    let has_restarted = state.live_server(successor).is_ok();
    let successor = if has_restarted { successor } else { replacement(view, crashed, standby)? };
    let aborts = moves
        .reports()
        .filter(|report| report.what.to == successor && report.what.stage == MoveStage::Aborted);
    let is_busy = |server| moves.open().any(|open| open.from == server || open.to == server);
    let is_possible = state.live_server(successor).ok()?.is_ready_master()
        && state.tables().lost().next().is_none()
        && !(is_busy(standby) || is_busy(successor));
    let is_wise = aborts.count() < MAX_HANDBACK_ABORTS
        && !moves.draining().contains(&successor)
        && !view.detector.holds_crashes(view.now)
        && view.addresses.backoff_of(view.now, state, successor).is_none();
    (is_possible && is_wise).then_some(successor)
}
