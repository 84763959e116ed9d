//! Faults of whole hosts, in clusters that may write with a single backup.
//!
//! # Invariants
//! 1. A host loses its frames only while every log has all its copies. A second loss keeps them.

use ramkeep_wire::coordinator::Request;

use super::{Fault, Faults, process};
use crate::schedule::Event;
use crate::world::{Death, World};
use crate::{inspect, promise};

/// A single copy tolerates none of these (rules `certify-every-segment` and `trust-no-single-backup`).
pub(super) const BAD_BACKUP_FAULTS: [Fault; 5] =
    [Fault::DamageFrames, Fault::OldPages, Fault::SpoilReplicas, Fault::RolledBack, Fault::Lies];
/// The longest times for which a host is away, in microseconds.
const AWAY: [u64; 4] = [50_000, 1_500_000, 4_000_000, 4_000_000];

impl Faults {
    pub(super) fn lose_host(&mut self, world: &mut World) -> Option<()> {
        promise::covers_a_cold_start(world).then_some(())?;
        let host = self.rng.index(world.domains.len());
        let machines = world.running_on_host(host);
        let longest = *self.rng.choose(&AWAY);
        let away = self.rng.micros(longest / 3..longest);
        let hangs = self.rng.percent(30);
        let loses_frames = self.rng.percent(30) && self.may_lose(world, &machines);
        world.log(format_args!("-- host {host} is lost for {away:?}"));
        for machine in machines {
            let process = process(world, machine)?;
            let until = world.events.now() + away;
            if hangs {
                let server = world.server(machine).map(|node| (node.server(), until));
                world.doomed.extend(server);
                world.pause(process, away);
            } else {
                let is_wiped = loses_frames && inspect::is_master(world, machine);
                world.kill(process, if is_wiped { Death::PowerLoss } else { Death::Kill });
                world.events.at(until + self.rng.micros(0..20_000), Event::Restart(machine));
            }
        }
        Some(())
    }

    pub(super) fn set_minimum(&mut self, world: &mut World) -> Option<()> {
        let request = Request::SetMinReplicas(if self.rng.percent(15) { 2 } else { 1 });
        let leader = world.leader().filter(|leader| !world.is_paused(*leader))?;
        (world.cluster_version() >= request.since()).then_some(())?;
        world.with_coordinator(leader, |node, context| node.ask(context, &request))
    }
}
