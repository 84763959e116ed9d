//! The promise, counted in machines: an acknowledged write survives the death of its master
//! together with the loss of all but one replica.
//!
//! # Invariants
//! 1. A master's replicas are never on its own machine, so losses there do not count for it.
//! 2. A replica is unavailable while its machine has no process. It is lost once its frames are
//!    lost or damaged. A living master replaces it; a dead master cannot.
//! 3. Each loss of frames counts, even on the same machine: before a master hears of the loss, it
//!    may place another replica of the segment on the next process there. Until that process
//!    starts, the machine counts once.

use std::collections::BTreeSet;

use ramkeep_coordinator::state::{Server, State};
use ramkeep_wire::ServerId;

use crate::inspect;
use crate::world::World;

/// The copies that a master's log may lack.
#[derive(Clone, Debug, Default)]
pub struct LostCopies {
    /// Machines whose replicas are unavailable until they restart.
    pub down: BTreeSet<usize>,
    /// Permanent losses that are not repaired yet.
    pub gone: usize,
    /// Replicas that the recorded sets of its heads are short of (rule `writes-need-enough-backups`), or that
    /// are damaged wherever they are.
    pub shortfall: usize,
}

impl LostCopies {
    /// Copies that may be lacking.
    #[must_use]
    pub fn copies(&self) -> usize {
        self.down.len() + self.gone + self.shortfall
    }

    /// The worse of the losses of two logs, with and without the machines that will restart.
    #[must_use]
    pub fn worst(&self, other: &Self) -> [usize; 2] {
        [self.copies().max(other.copies()), self.for_good().max(other.for_good())]
    }

    /// Copies that may be lacking once all processes are back.
    #[must_use]
    pub fn for_good(&self) -> usize {
        self.gone + self.shortfall
    }
}

/// Where a server runs, or ran.
#[must_use]
pub fn machine_of(world: &World, state: &State, server: ServerId) -> Option<usize> {
    let found = state.servers().by_id(server)?;
    let is_there = |machine: &usize| found.addresses.contains(&world.machines[*machine].address);
    world.server_machines().find(is_there)
}

/// Counts the copies that `master` may lack. `losses` holds the indexes in `world.losses` that it
/// has not repaired.
#[must_use]
pub fn lost(
    world: &World,
    state: &State,
    master: ServerId,
    losses: &BTreeSet<usize>,
) -> LostCopies {
    let own = machine_of(world, state, master);
    let elsewhere = |machine: &usize| Some(*machine) != own;
    let wiped = losses.iter().map(|number| world.losses[*number].machine);
    let gone = wiped.chain(world.damaged.iter().copied());
    let is_counted = |machine: &usize| {
        let last = world.machines[*machine].lost;
        world.damaged.contains(machine) || last.is_some_and(|number| losses.contains(&number))
    };
    let down = inspect::down(world).into_iter();
    let gone = gone.filter(elsewhere).count();
    LostCopies {
        down: down
            .filter(|machine| world.has_frames(*machine))
            .filter(|machine| elsewhere(machine) && !is_counted(machine))
            .collect(),
        gone,
        shortfall: match world.spoiled.contains(&master) {
            true => replicas(state).saturating_sub(1),
            // The copy that degraded writes lack is that of the lost frames, if there are any.
            false if world.may_degrade => {
                usize::from(gone == 0 && may_be_degraded(world, state, master))
            }
            false => inspect::shortfall(state, master),
        },
    }
}

/// Whether a log may hold writes that have reached a single backup. Only its master can deny that.
fn may_be_degraded(world: &World, state: &State, master: ServerId) -> bool {
    let running = world
        .server_machines()
        .filter_map(|machine| world.master(machine))
        .find(|running| running.me() == master);
    inspect::shortfall(state, master) > 0
        || running.is_none_or(|running| running.stats().under_replicated > 0)
}

/// Whether the promise holds if the machines in `dying` die and those in `damaged` are damaged. A
/// dead master's log must keep a copy. A living master may lack `most` copies.
#[must_use]
pub fn covers(
    world: &World,
    dying: &BTreeSet<usize>,
    damaged: &BTreeSet<usize>,
    most: usize,
) -> bool {
    let Some(state) = inspect::recorded(world) else {
        return false;
    };
    let running = running(world, |machine| !dying.contains(&machine));
    with_logs(world, &state).into_iter().all(|master| {
        let mut lost = lost(world, &state, master, &world.wiped);
        let own = machine_of(world, &state, master);
        let hit = |machine: &&usize| Some(**machine) != own && world.has_frames(**machine);
        let counted = |machine: &&usize| !world.damaged.contains(machine);
        lost.down.extend(dying.iter().filter(hit).filter(counted));
        lost.gone += damaged.iter().filter(hit).count();
        let found = state.servers().by_id(master);
        let lives = running.contains(&master) && found.is_none_or(|found| !found.is_crashed());
        let bound = match lives {
            true => most,
            false => replicas(&state).saturating_sub(1),
        };
        lost.copies() <= bound
    })
}

/// Whether the promise still covers everything when all processes die and come back.
#[must_use]
pub fn covers_a_cold_start(world: &World) -> bool {
    let Some(state) = inspect::recorded(world) else {
        return false;
    };
    let keeps = |master| lost(world, &state, master, &world.wiped).for_good() < replicas(&state);
    with_logs(world, &state).into_iter().all(keeps)
}

fn replicas(state: &State) -> usize {
    state.constants().map_or(0, |c| usize::from(c.settings.replicas))
}

/// Masters that own tablets, owned some when they died, or may get some. A dead master may still
/// get a table until it is declared crashed. Its log also counts while a standby has adopted it.
#[must_use]
pub fn with_logs(world: &World, state: &State) -> Vec<ServerId> {
    let may_get = |found: &Server| found.roles.master && !found.is_crashed();
    let all = state.servers().iter();
    let has_log = |server, found: &_| may_get(found) || !inspect::tablets(state, server).is_empty();
    let mut found: Vec<_> =
        all.filter(|(server, found)| has_log(*server, found)).map(|(server, _)| server).collect();
    // A recovery master may take over tablets before that is decided.
    found.extend(running(world, |machine| inspect::is_master(world, machine)));
    found.extend(state.adoptions().map(|(_, adoption)| adoption.master));
    found.sort_unstable();
    found.dedup();
    found
}

/// Servers that are alive and not about to die.
fn running(world: &World, stays: impl Fn(usize) -> bool) -> BTreeSet<ServerId> {
    let now = world.events.now();
    let is_doomed = |server: ServerId| {
        let mut doomed = world.doomed.iter();
        doomed.any(|(id, until)| *id == server && *until > now)
    };
    world
        .server_machines()
        .filter(|machine| stays(*machine) && !world.is_dying(*machine))
        .filter_map(|machine| world.server(machine))
        .filter(|node| !node.stopped() && !is_doomed(node.server()))
        .map(|node| node.server())
        .filter(|server| *server != ServerId(0))
        .collect()
}

/// Masters with a log that are declared crashed or have no process.
pub(crate) fn dead_with_logs(world: &World) -> usize {
    let Some(state) = inspect::recorded(world) else {
        return 0;
    };
    let running: BTreeSet<_> =
        world.server_machines().filter_map(|m| Some(world.server(m)?.server())).collect();
    let is_dead = |server: &ServerId| {
        let found = state.servers().by_id(*server);
        found.is_some_and(|found| found.is_crashed()) || !running.contains(server)
    };
    let all = with_logs(world, &state);
    all.iter().filter(|server| is_dead(server)).count()
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::coordinator::Roles;

    use super::with_logs;
    use crate::inspect;
    use crate::network::Delays;
    use crate::run::{FRAMES, SEGMENTS};
    use crate::world::{Death, World};

    #[test]
    fn a_master_that_died_without_a_tablet_counts_until_it_is_decided_dead() {
        let mut world =
            World::for_tests(Delays { usual: (10, 50), late_per_mille: 0, late: (500, 8_000) });
        world.add_coordinators(1);
        let memory = SEGMENTS * u64::from(world.config.settings.segment_size);
        let [master, backup] = [(true, false), (false, true)];
        let add = |world: &mut World, (master, backup)| {
            world.add_server(Roles { master, backup }, FRAMES, memory)
        };
        add(&mut world, backup);
        let machine = add(&mut world, master);
        let until = |world: &mut World, is: &dyn Fn(&World) -> bool| {
            for _ in 0..1_000_000 {
                if is(world) {
                    return;
                }
                world.step();
            }
            panic!("it does not come to that");
        };
        let enlisted = |world: &World| {
            let server = world.server(machine).map(|node| node.server());
            let state = inspect::recorded(world);
            state.is_some_and(|state| server.is_some_and(|s| state.servers().by_id(s).is_some()))
        };
        until(&mut world, &enlisted);
        let server = world.server(machine).map(|node| node.server()).unwrap();
        let process = world.machines[machine].process.unwrap();
        world.kill(process, Death::Kill);

        let counts = |world: &World| {
            let state = inspect::recorded(world).unwrap();
            assert!(inspect::tablets(&state, server).is_empty());
            with_logs(world, &state).contains(&server)
        };
        assert!(counts(&world), "it may be given a table");
        until(&mut world, &|world| {
            let state = inspect::recorded(world).unwrap();
            state.servers().by_id(server).unwrap().is_crashed()
        });
        assert!(!counts(&world), "nothing of it is needed");
    }
}
