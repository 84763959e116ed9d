//! Builds a new group from one surviving directory, when most coordinators are lost for good. This
//! module is pure; `shell::rescue` handles the files.
//!
//! # Invariants
//! 1. The new state has every decision whose quorum included the survivor: all slots that the
//!    survivor accepted count as decided. Only decisions made without the survivor are lost.
//! 2. The new group's generation and ballots are above all that the lost coordinators reached. A
//!    server that has obeyed the new group refuses the lost coordinators. These stop when they
//!    learn of the new group.
//! 3. The cluster stays the same, so servers and clients keep working.
//! 4. The new group issues no id that the lost coordinators may have issued (SAFETY 38).

use std::collections::BTreeMap;

use paxos::limits::Timing;
use paxos::{Ballot, Entry, Group, GroupId, Member, Record, Slot, Snapshot, Stored};
use ramkeep_wire::coordinator::ServerState;
use ramkeep_wire::{ClusterId, Micros, PeerId, ProtocolVersion};

use crate::core::{Config, Coordinator, RecoverError, default_settings};
use crate::journal::JournalOwner;
use crate::mutants;

/// Generations that a rescue skips: more than the lost coordinators can have added on their own.
const SKIPPED_GENERATIONS: u32 = 1 << 10;
/// List and map versions that a rescue skips: more than the lost coordinators can have published.
const SKIPPED_VERSIONS: u64 = 1 << 32;
/// Bits of a ballot's round below the generation.
const ROUND_BITS: u32 = 32;

/// A coordinator of the new group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RescueMember {
    /// The coordinator's id and incarnation.
    pub owner: JournalOwner,
    /// The coordinator's address in the new group.
    pub address: String,
}

/// Why a rescue is not possible.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RescueError {
    /// No coordinator can be restored from the directory.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// The directory never belonged to a cluster.
    #[error("the directory holds no cluster: use the directory of a surviving coordinator")]
    Nothing,
    /// The directory's coordinator was never a member, or was replaced.
    #[error(
        "this coordinator is no member of its group and may lack decisions: use a member's directory"
    )]
    NoMember,
    /// The new group is invalid.
    #[error(
        "a group has 1, 3 or 5 coordinators, each with a number of its own and a short address"
    )]
    Group,
}

/// A new group, built from one directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescue {
    /// The cluster, which stays the same.
    pub cluster: ClusterId,
    /// The old group.
    pub was: Group,
    /// The last slot that is in the state.
    pub slot: u64,
    /// How many of the last slots were accepted, but are not known to be decided.
    pub taken: u64,
    /// Slots below the last for which the survivor has no entry.
    pub holes: Vec<u64>,
    /// Servers that were not declared crashed.
    pub servers: usize,
    /// The tables, by name.
    pub tables: Vec<String>,
    /// The snapshot for each coordinator of the new group.
    pub snapshot: Snapshot,
    /// The journal records that go with the snapshot.
    pub records: Vec<Record>,
}

/// The slots accepted since the snapshot, as a normal restart would load them.
#[derive(Default)]
struct AcceptedTail {
    by_slot: BTreeMap<Slot, Ballot>,
    decided: Slot,
    /// The highest ballot that was promised, or accepted under.
    highest: Ballot,
}

impl AcceptedTail {
    fn of(stored: &Stored) -> Self {
        let base = stored.snapshot.as_ref().map_or(Slot(0), |snapshot| snapshot.slot);
        let mut accepted = Self { decided: base, ..Self::default() };
        let mut noted = Slot(0);
        for record in &stored.records {
            match record {
                Record::Group(_) => {}
                Record::Promised(ballot) => accepted.highest = accepted.highest.max(*ballot),
                Record::Accepted { slot, .. } if *slot <= noted => {}
                Record::Accepted { slot, ballot, .. } => {
                    accepted.highest = accepted.highest.max(*ballot);
                    accepted.by_slot.insert(*slot, *ballot);
                }
                Record::Decided(slot) => noted = noted.max(*slot),
            }
        }
        accepted.decided = accepted.decided.max(noted);
        accepted
    }

    fn last(&self) -> Slot {
        let last = self.by_slot.last_key_value().map(|(slot, _)| *slot);
        last.map_or(self.decided, |last| last.max(self.decided))
    }
}

/// Builds a group of `seats`. The first is the survivor, and `stored` is its data.
///
/// # Errors
/// When the stored data is unusable, or the group is invalid.
pub fn rescue(seats: &[RescueMember], mut stored: Stored) -> Result<Rescue, RescueError> {
    let survivor = seats.first().ok_or(RescueError::Group)?;
    let accepted = AcceptedTail::of(&stored);
    let decided = accepted.decided;
    let mut last = accepted.last();
    if mutants::RESCUE_FORGETS.is_planted() {
        last = decided;
    }
    let unknown = (decided.0 + 1..last.0).map(Slot);
    let holes: Vec<Slot> = unknown.filter(|slot| !accepted.by_slot.contains_key(slot)).collect();
    for slot in &holes {
        stored.records.push(Record::Accepted {
            slot: *slot,
            ballot: accepted.highest,
            entry: Entry::Noop,
        });
    }
    stored.records.push(Record::Decided(last));
    let core = load(survivor, stored)?;
    let node = core.node();
    let mut state = core.state().clone();
    let cluster = state.constants().ok_or(RescueError::Nothing)?.cluster;
    let was = node.group().cloned().ok_or(RescueError::Nothing)?;
    if !node.is_member() {
        return Err(RescueError::NoMember);
    }
    let group = new_group(seats, was.id, was.generation, accepted.highest)?;
    // Every ballot that the lost coordinators can promise is below this one.
    let first = Ballot { round: u64::from(group.generation) << ROUND_BITS, peer: paxos::PeerId(0) };
    if !mutants::RESCUE_KEEPS_VERSIONS.is_planted() {
        state.skip_versions(SKIPPED_VERSIONS);
    }
    let live = state.servers().entries();
    Ok(Rescue {
        cluster,
        slot: last.0,
        taken: last.0 - decided.0,
        holes: holes.iter().map(|slot| slot.0).collect(),
        servers: live.filter(|entry| entry.state != ServerState::Crashed).count(),
        tables: state.tables().iter().map(|record| record.table.name.clone()).collect(),
        snapshot: Snapshot { slot: last, group, state: state.to_bytes().into() },
        records: vec![Record::Promised(first), Record::Decided(last)],
        was,
    })
}

/// Restores the survivor's core. Its outputs are never carried out.
fn load(survivor: &RescueMember, stored: Stored) -> Result<Coordinator, RecoverError> {
    let config = Config {
        peer: survivor.owner.peer,
        incarnation: survivor.owner.incarnation,
        address: survivor.address.clone(),
        peers: Vec::new(),
        settings: default_settings(),
        timing: Timing::default(),
        founds: false,
        newest: ProtocolVersion::NEWEST,
        entropy: [0; 32],
    };
    Coordinator::new(Micros(1), config, stored)
}

fn new_group(
    seats: &[RescueMember],
    id: GroupId,
    generation: u32,
    highest: Ballot,
) -> Result<Group, RescueError> {
    let reached = u32::try_from(highest.round >> ROUND_BITS).unwrap_or(u32::MAX);
    let members = seats.iter().map(|seat| Member {
        id: paxos::PeerId(seat.owner.peer.0),
        incarnation: paxos::Incarnation(seat.owner.incarnation),
        address: seat.address.clone(),
    });
    let mut members: Vec<Member> = members.collect();
    members.sort_by_key(|member| member.id);
    let step = if mutants::RESCUE_KEEPS_GENERATION.is_planted() { 0 } else { SKIPPED_GENERATIONS };
    let group = Group { id, generation: generation.max(reached).saturating_add(step), members };
    if group.is_valid() { Ok(group) } else { Err(RescueError::Group) }
}

/// The members of the old group, except the survivor.
#[must_use]
pub fn lost(was: &Group, survivor: PeerId) -> Vec<(PeerId, String)> {
    let members = was.members.iter().filter(|member| member.id.0 != survivor.0);
    members.map(|member| (PeerId(member.id.0), member.address.clone())).collect()
}
