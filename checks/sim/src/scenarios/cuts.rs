//! Scenarios of partial cuts, with four servers and coordinators on the machines of three.

use std::time::Duration;

use ramkeep_wire::coordinator::{FailureReport, Request, Roles};

use super::stage::ensure;
use super::{Played, ScenarioStage};
use crate::faults::{CutKind, CutPlan, CutTrial};
use crate::network::LinkShape;
use crate::trace::Lines;
use crate::world::World;
use crate::{inspect, promise};

/// The links between the zones of a region.
const ZONES: LinkShape =
    LinkShape { megabits: 1_000, round_trip: Duration::from_millis(2), burst: 16 << 10 };
/// The objects that are written before a cut. They are enough for balancing to move some.
const KEYS: usize = 200;

/// A cluster that has worked around a cut, which still holds.
struct CutCluster {
    stage: ScenarioStage,
    victim: usize,
    /// The machine whose servers were declared crashed.
    taken_out: Option<usize>,
    /// Whether the leader has named a failing link of the victim.
    is_named: bool,
}

/// Where the victim of a cut is.
#[derive(Clone, Copy)]
enum VictimPlace {
    /// On the machine without a coordinator.
    Alone,
    BesideLeader,
}

impl CutCluster {
    /// Plays a cut with all checks of [`CutTrial`].
    fn after(kind: CutKind, place: VictimPlace, lines: Lines) -> Result<Self, String> {
        let world = World::on_links(1, ZONES, 8 << 10, lines);
        let mut stage = ScenarioStage::on_links(world, &[Roles::BOTH; 4], 60, 1)?;
        // The table was created without balancing, so every server has a part.
        stage.ask(Request::SetBalancing(true))?;
        stage.overwrite(KEYS, KEYS)?;
        let leader = stage.world.leaders_host().ok_or("nobody leads")?;
        let follower = stage.backups[usize::from(stage.backups[0] == leader)];
        let victim = match place {
            VictimPlace::Alone => stage.backups[3],
            VictimPlace::BesideLeader => leader,
        };
        let plan = CutPlan {
            kind,
            victim,
            other: if kind == CutKind::HearsOnlyLeader { leader } else { follower },
            calm: Duration::ZERO,
            restart_after: Duration::from_secs(1),
        };
        let mut trial = CutTrial::new(&mut stage.world, plan);
        let mut is_named = false;
        loop {
            if let Some(outcome) = trial.step(&mut stage.world)? {
                return Ok(Self { stage, victim, taken_out: outcome.taken_out, is_named });
            }
            is_named |= names_a_link_of(&stage, victim);
            stage.pass_us(CutTrial::STEP.as_micros() as u64);
        }
    }

    fn victim_is_named_and_taken_out(&self) -> Played {
        ensure(self.is_named, "the leader names no failing link of the victim")?;
        let out = self.taken_out;
        ensure(out == Some(self.victim), &format!("{out:?} is taken out, not {}", self.victim))
    }

    /// Reads all objects while the cut holds.
    fn has_lost_nothing(mut self) -> Played {
        let value = "x".repeat(800);
        (0..KEYS).try_for_each(|key| self.stage.reads(&format!("k{key}"), &value))?;
        self.stage.close()
    }
}

/// What the leader would tell `status`.
fn failures(stage: &ScenarioStage) -> Option<FailureReport> {
    Some(stage.world.coordinator(stage.world.leader()?)?.core().failures())
}

fn names_a_link_of(stage: &ScenarioStage, machine: usize) -> bool {
    let (Some(report), Ok(state)) = (failures(stage), stage.state()) else {
        return false;
    };
    let mut ends = report.links.iter().flat_map(|link| link.from.into_iter().chain([link.to]));
    ends.any(|server| promise::machine_of(&stage.world, &state, server) == Some(machine))
}

fn has_tablets(stage: &ScenarioStage, machine: usize) -> bool {
    stage.state().is_ok_and(|state| !inspect::tablets(&state, stage.server_of(machine)).is_empty())
}

/// A leader on the victim's own machine still reaches it, and must go by the others' reports.
pub(super) fn cut_a_server_behind_a_firewall_is_taken_out(lines: Lines) -> Played {
    for place in [VictimPlace::Alone, VictimPlace::BesideLeader] {
        let cluster = CutCluster::after(CutKind::Firewall, place, lines)?;
        cluster.victim_is_named_and_taken_out()?;
        cluster.has_lost_nothing()?;
    }
    Ok(())
}

pub(super) fn cut_a_server_that_hears_only_the_leader_is_taken_out(lines: Lines) -> Played {
    let cluster = CutCluster::after(CutKind::HearsOnlyLeader, VictimPlace::Alone, lines)?;
    cluster.victim_is_named_and_taken_out()?;
    cluster.has_lost_nothing()
}

/// Two servers do without their link. A server without a link to the leader's machine must go.
pub(super) fn cut_one_bad_link_takes_out_at_most_one_server(lines: Lines) -> Played {
    let cluster = CutCluster::after(CutKind::OneWay, VictimPlace::Alone, lines)?;
    ensure(cluster.is_named, "the leader does not name the link")?;
    ensure(cluster.taken_out.is_none(), "a server with enough backups is taken out")?;
    cluster.has_lost_nothing()?;
    CutCluster::after(CutKind::BothWays, VictimPlace::BesideLeader, lines)?.has_lost_nothing()
}

pub(super) fn cut_a_liar_takes_out_at_most_one_server(lines: Lines) -> Played {
    for kind in [CutKind::LiesAboutOne, CutKind::LiesAboutAll] {
        let cluster = CutCluster::after(kind, VictimPlace::Alone, lines)?;
        ensure(cluster.is_named, "the lies do not reach the leader")?;
        let spares_others = cluster.taken_out.is_none_or(|machine| machine == cluster.victim);
        ensure(spares_others, &format!("{kind:?} takes out an honest server"))?;
        cluster.has_lost_nothing()?;
    }
    Ok(())
}

/// After its second flap the server stays empty, until an operator asks for balance.
pub(super) fn cut_a_flapping_server_gets_no_data_back(lines: Lines) -> Played {
    let mut cluster = CutCluster::after(CutKind::Flapping, VictimPlace::Alone, lines)?;
    let victim = cluster.victim;
    let stage = &mut cluster.stage;
    ensure(!has_tablets(stage, victim), "balancing has refilled the server")?;
    let report = failures(stage).ok_or("nobody leads")?;
    let warns = report.backed_off.iter().any(|entry| entry.server == stage.server_of(victim));
    ensure(warns, &format!("the leader does not warn: {report:?}"))?;
    stage.ask(Request::BalanceOnce)?;
    stage.until("the server is refilled", |stage| has_tablets(stage, victim))?;
    cluster.has_lost_nothing()
}
