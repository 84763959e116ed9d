//! Inspects the replicas in a world, and checks that each log can be recovered from them.

use std::collections::BTreeSet;
use std::sync::Arc;

use ramkeep_backup::{Backup, FrameStore};
use ramkeep_coordinator::state::State;
use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::coordinator::{ServerState, Tablet};
use ramkeep_wire::standby::{AdoptedLog, StandbyState};
use ramkeep_wire::{KeyHasher, LogPosition, Micros, Party, SegmentId, ServerId};

use crate::check::durable::{self, Discrepancy};
use crate::check::log_end::{EndChoice, FoundReplica, MasterRecord, Unrecoverable, log_end};
use crate::history::TableKey;
use crate::node::ServerNode;
use crate::world::{Disk, MachineRole, World};

/// What one machine's frames hold of one master's segments.
#[derive(Clone, Debug)]
pub struct HeldSegments {
    pub machine: usize,
    /// The complete replicas with their bytes.
    pub replicas: Vec<(ReplicaInfo, Vec<u8>)>,
}

/// Why a master's replicas would not survive a recovery.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DurabilityBreach {
    /// The end of the log can't be found.
    #[error("{master:?}'s log can't be recovered without machines {without:?}: {why}")]
    NoLog {
        /// Whose log.
        master: ServerId,
        /// The machines lost beside the master's.
        without: Vec<usize>,
        /// Why not.
        why: Unrecoverable,
    },
    /// The log that recovery would take lacks what clients were told.
    #[error("{master:?}'s log, recovered without machines {without:?}: {loss}")]
    Loses {
        /// Whose log.
        master: ServerId,
        /// The machines lost beside the master's.
        without: Vec<usize>,
        /// What is lost.
        loss: Discrepancy,
    },
}

/// The newest state that the coordinators have decided.
#[must_use]
pub fn recorded(world: &World) -> Option<Arc<State>> {
    world.group.state()
}

/// What the coordinator has recorded of a master.
#[must_use]
pub fn master_record(state: &State, master: ServerId) -> Option<MasterRecord> {
    let server = state.servers().by_id(master)?;
    Some(MasterRecord {
        cluster: state.constants()?.cluster,
        master,
        key: server.key,
        floor: server.floor,
        epochs: server
            .epochs
            .iter()
            .map(|(segment, recorded)| (*segment, recorded.epoch))
            .collect(),
        adopted: state.adopted_by(master),
    })
}

/// The most backups that a recorded set of the master's heads lacks. These backups were declared
/// crashed and are not replaced yet (rule `writes-need-enough-backups`).
#[must_use]
pub fn shortfall(state: &State, master: ServerId) -> usize {
    let wanted = state.constants().map_or(0, |c| c.settings.replicas);
    let Some(server) = state.servers().by_id(master) else {
        return 0;
    };
    let low = server.floor.map_or(SegmentId(0), |floor| floor.0);
    let sets = server.epochs.range(low..);
    sets.map(|(_, recorded)| usize::from(wanted).saturating_sub(recorded.backups.len()))
        .max()
        .unwrap_or(0)
}

/// The tablets that a master owns, or owned when it died, except those of dropped tables.
#[must_use]
pub fn tablets(state: &State, owner: ServerId) -> Vec<Tablet> {
    state
        .tables()
        .iter()
        .filter(|record| record.dropping.is_none())
        .flat_map(|record| &record.table.tablets)
        .filter(|tablet| tablet.owner == owner)
        .copied()
        .collect()
}

/// The takeover of the tablet that a key is in; `None` if it is not the master's. Entries before it
/// are of an earlier owner, or of a replay that was given up (rule `ignore-entries-before-takeover`).
pub type Ownership<'a> = dyn Fn(&TableKey) -> Option<LogPosition> + 'a;

/// How the cluster hashes keys.
#[must_use]
pub fn hasher(state: &State) -> KeyHasher {
    let constants = state.constants();
    constants.map_or_else(KeyHasher::default, |all| KeyHasher::new(all.secrets.hash_seed))
}

/// The tablet that a key is in.
#[must_use]
pub fn tablet_of<'a>(
    hasher: &KeyHasher,
    owned: &'a [Tablet],
    place: &TableKey,
) -> Option<&'a Tablet> {
    let (table, key) = place;
    let hash = hasher.hash(*table, key);
    owned
        .iter()
        .find(|tablet| tablet.table == *table && (tablet.first..=tablet.last).contains(&hash))
}

/// What every machine's frames hold of a master's segments, also where no process runs.
#[must_use]
pub fn held(world: &mut World, master: ServerId) -> Vec<HeldSegments> {
    let machines: Vec<usize> = world.server_machines().collect();
    let mut all = Vec::new();
    for machine in machines {
        let found = if let Disk::Frames(frames) = &world.machines[machine].disk {
            let backup = Backup::open(frames.clone(), world.boot(machine), Micros(0)).ok();
            backup.map(|mut backup| replicas(&mut backup, master))
        } else {
            let read = |node: &ServerNode| Some(replicas(&mut *node.backup()?, master));
            world.with_server(machine, |node, _| read(node)).flatten()
        };
        all.extend(found.map(|replicas| HeldSegments { machine, replicas }));
    }
    all
}

/// As [`held`], together with the segments of the master whose log that one has adopted.
#[must_use]
pub fn held_of_log(world: &mut World, record: &MasterRecord) -> Vec<HeldSegments> {
    let mut all = held(world, record.master);
    if let Some(adopted) = &record.adopted {
        for (own, earlier) in all.iter_mut().zip(held(world, adopted.master)) {
            own.replicas.extend(earlier.replicas);
        }
    }
    all
}

/// Reads a master's replicas from a backup. Asks as that master, which needs no fence. Asks at a
/// time when all leases have expired, in case the master is fenced.
fn replicas<S: FrameStore>(
    backup: &mut Backup<S>,
    master: ServerId,
) -> Vec<(ReplicaInfo, Vec<u8>)> {
    let now = Micros(u64::MAX);
    let from = Party::server(master);
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let request = BackupRequest::Inventory { master, after };
        let BackupResponse::Inventory(page) = backup.handle_request(now, from, request).response
        else {
            return found;
        };
        let Some(last) = page.last() else {
            return found;
        };
        after = Some(last.segment);
        for info in page {
            let bytes = backup.peek(master, info.segment);
            found.extend(bytes.map(|bytes| (info, bytes.to_vec())));
        }
    }
}

/// Whether every acknowledged operation on keys of `master` survives the loss of it and of any
/// `more` machines beside those in `down`.
pub fn check_master(
    world: &World,
    held: &[HeldSegments],
    record: &MasterRecord,
    owned: &Ownership<'_>,
    down: &BTreeSet<usize>,
    more: usize,
) -> Result<usize, DurabilityBreach> {
    let candidates: Vec<usize> = held
        .iter()
        .filter(|held| !held.replicas.is_empty() && !down.contains(&held.machine))
        .map(|held| held.machine)
        .collect();
    let mut checked = 0;
    for others in subsets(&candidates, more) {
        let without: Vec<usize> = down.iter().copied().chain(others).collect();
        check_without(world, held, record, owned, &without)?;
        checked += 1;
    }
    Ok(checked)
}

fn check_without(
    world: &World,
    held: &[HeldSegments],
    record: &MasterRecord,
    owned: &Ownership<'_>,
    without: &[usize],
) -> Result<(), DurabilityBreach> {
    let found: Vec<FoundReplica<'_>> = held
        .iter()
        .filter(|held| !without.contains(&held.machine))
        .flat_map(|held| {
            let boot = world.boot(held.machine);
            held.replicas.iter().map(move |(info, contents)| FoundReplica {
                backup: ServerId(held.machine as u64),
                info: *info,
                before_reboot: info.boot != boot,
                contents,
            })
        })
        .collect();
    // A replica whose newest certificate is torn falls back to the previous one.
    let older = !world.damaged.is_empty() || !world.rolled_back.is_empty();
    let may_be_old = older || world.spoiled.contains(&record.master);
    let choice = match may_be_old {
        true => EndChoice::Longest,
        false => EndChoice::Shortest,
    };
    let log = log_end(record, &found, choice).map_err(|why| DurabilityBreach::NoLog {
        master: record.master,
        without: without.to_vec(),
        why,
    })?;
    let counts = |place: &TableKey, at| owned(place).is_some_and(|takeover| at >= takeover);
    let mut replayed = durable::replay(&log.segments, &counts);
    if let Some(adopted) = &record.adopted {
        let hasher = recorded(world).map(|state| hasher(&state)).unwrap_or_default();
        replayed.add(&log.adopted, &|place, at| {
            owned(place) == Some(adopted.takeover)
                && earlier_takeover(&hasher, adopted, place).is_some_and(|takeover| at >= takeover)
        });
    }
    let loses =
        |loss| DurabilityBreach::Loses { master: record.master, without: without.to_vec(), loss };
    if let Some((place, state)) = replayed.reused.first() {
        return Err(loses(Discrepancy::VersionReused { place: place.clone(), state: *state }));
    }
    for (place, operations) in world.history.keys() {
        if owned(place).is_some() {
            durable::check_key(place, operations, &replayed).map_err(loses)?;
        }
    }
    Ok(())
}

/// The takeover that a key's tablet had in an adopted log.
fn earlier_takeover(hasher: &KeyHasher, log: &AdoptedLog, place: &TableKey) -> Option<LogPosition> {
    let hash = hasher.hash(place.0, &place.1);
    let mut tablets = log.tablets.iter().filter(|tablet| tablet.range.table == place.0);
    tablets
        .find(|tablet| (tablet.range.first..=tablet.range.last).contains(&hash))
        .map(|tablet| tablet.takeover)
}

/// All subsets of `items` with exactly `size` members, or with fewer if `items` is shorter.
fn subsets(items: &[usize], size: usize) -> Vec<Vec<usize>> {
    if size == 0 || items.is_empty() {
        return vec![Vec::new()];
    }
    if size >= items.len() {
        return vec![items.to_vec()];
    }
    let mut with: Vec<Vec<usize>> = subsets(&items[1..], size - 1);
    for subset in &mut with {
        subset.push(items[0]);
    }
    with.extend(subsets(&items[1..], size));
    with
}

/// Masters that the coordinator has not declared crashed, with their machines.
#[must_use]
pub fn live_masters(world: &World, state: &State) -> Vec<(usize, ServerId)> {
    world
        .server_machines()
        .filter_map(|machine| {
            let node = world.server(machine)?;
            let master = node.master()?;
            let found = state.servers().by_id(master.me())?;
            (found.state != ServerState::Crashed && !node.stopped())
                .then_some((machine, master.me()))
        })
        .collect()
}

/// The backups of each segment of a running master's log, as it knows them.
#[must_use]
pub fn placement(world: &World, machine: usize) -> Vec<(SegmentId, Vec<ServerId>)> {
    let Some(master) = world.master(machine) else {
        return Vec::new();
    };
    let segments: Vec<_> = master.store().writer().log().segments().collect();
    segments.into_iter().map(|segment| (segment, master.backups_of(segment))).collect()
}

/// The head of a running master's log.
#[must_use]
pub fn head(world: &World, machine: usize) -> Option<SegmentId> {
    let master = world.server(machine)?.master()?;
    Some(master.store().writer().log().head())
}

/// Whether a master runs there.
#[must_use]
pub fn is_master(world: &World, machine: usize) -> bool {
    matches!(&world.machines[machine].role, MachineRole::Server(config) if config.roles.master)
}

/// Whether the master that runs there has tablets, and a standby that could take them over.
#[must_use]
pub fn has_ready_standby(world: &World, machine: usize) -> bool {
    let master = world.master(machine).filter(|master| master.tablets() > 0);
    let state = master.map(|master| master.failover_report(true).standby);
    matches!(state, Some(StandbyState::Appointed(_, progress)) if progress.readiness.is_some())
}

/// Whether the log of the master that runs there names adopted segments.
#[must_use]
pub fn is_adopting(world: &World, machine: usize) -> bool {
    world.master(machine).is_some_and(|master| master.store().tablets().is_adopting())
}

/// Whether a backup and no master runs there.
#[must_use]
pub fn is_backup_only(world: &World, machine: usize) -> bool {
    matches!(&world.machines[machine].role, MachineRole::Server(config) if !config.roles.master)
}

/// Whether a coordinator runs there.
#[must_use]
pub fn is_coordinator(world: &World, machine: usize) -> bool {
    matches!(world.machines[machine].role, MachineRole::Coordinator(_))
}

/// Machines without a process, or with one that is about to die.
#[must_use]
pub fn down(world: &World) -> BTreeSet<usize> {
    world
        .server_machines()
        .filter(|m| world.machines[*m].process.is_none() || world.is_dying(*m))
        .collect()
}

/// Masters that have no memory left for a few more segments, or no frames for their copies.
#[must_use]
pub fn full_masters(world: &World, state: &State) -> Vec<ServerId> {
    let least = 3 * u64::from(world.config.settings.segment_size);
    let replicas = usize::from(world.config.settings.replicas);
    // The backups with spare frames.
    let backups = world
        .server_machines()
        .filter_map(|machine| Some((machine, world.server(machine)?.backup()?)))
        .filter(|(_, backup)| !backup.has_few_frames());
    let spare: Vec<usize> = backups.map(|(machine, _)| machine).collect();
    let is_full = |machine: usize| {
        let master = world.master(machine);
        let others = spare.iter().filter(|other| **other != machine).count();
        others < replicas || master.is_none_or(|master| master.store().room_for_writes() < least)
    };
    let masters = live_masters(world, state).into_iter();
    let full = masters.filter(|(machine, _)| is_full(*machine));
    full.map(|(_, server)| server).collect()
}

#[cfg(test)]
mod tests {
    use super::subsets;

    #[test]
    fn subsets_have_just_the_size_asked_for() {
        assert_eq!(subsets(&[1, 2, 3], 0), [Vec::<usize>::new()]);
        let two = subsets(&[1, 2, 3], 2);
        assert_eq!(two.len(), 3);
        assert!(two.iter().all(|subset| subset.len() == 2));
        assert_eq!(subsets(&[1], 2), [vec![1]]);
    }
}
