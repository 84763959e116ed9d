//! Builds a new group from one surviving directory and the servers' mirrors, when most coordinators are
//! lost for good (`docs/design/rescue.md`). This module is pure; `shell::rescue` handles the files.
//!
//! The survivor may have been behind, while servers have acted on later decisions:
//!
//! ```text
//! slot                   ... 40   41   42   43
//! survivor's journal     ─────┤
//! server 2's mirror      ───────────────┤          the new state ends here
//! lost coordinators      ────────────────────┤     no server has heard of slot 43
//! ```
//!
//! The rescue continues the mirror. It cannot know what slot 43 has issued, so it skips a wide range
//! of ids, versions and ballots.
//!
//! # Invariants
//! 1. The new state has every decision on which an answering server has acted, and every one whose
//!    quorum included the survivor, unless an earlier one is lost.
//! 2. The new group's generation and ballots are above all that the lost coordinators reached. A
//!    server that has obeyed the new group refuses the lost coordinators. These stop when they
//!    learn of the new group.
//! 3. The cluster stays the same, so servers and clients keep working.
//! 4. The new group issues no id that the lost coordinators may have issued (rule `rescue-reuses-no-id`).
//!
//! # Limits
//! - A server learns within half a second that a decision is published. If it stops sooner, and has
//!   missed no other decision, it does not notice that it has diverged.
//! - Only a server with a mirror can notice that it has diverged. Any other that was silent joins
//!   the rescued cluster.
//! - A mirror on a failed disk lasts only while its server runs.
//! - Client leases that were opened in the last half second count as ended.
//! - In a cluster without backups, masters keep the mirrors in memory.

mod history;
mod survey;

use std::collections::BTreeSet;

use paxos::{Ballot, Group, GroupId, Member, Record, Snapshot};
use ramkeep_wire::{ClusterId, PeerId, ServerId};

use self::history::Continued;
use self::survey::Chosen;
pub use self::survey::Survey;
use crate::core::RecoverError;
use crate::core::opening::check_settled;
use crate::journal::JournalOwner;
use crate::state::LAST_RELEASE_WITHOUT_MIRRORS;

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
    /// The cluster is of a version at which servers kept no mirrors.
    #[error(
        "the servers of this cluster keep no mirrors of the journal at its version, and only ramkeep \
         {LAST_RELEASE_WITHOUT_MIRRORS} can rescue without them. Nothing was changed. Run this command and then the cluster with \
         {LAST_RELEASE_WITHOUT_MIRRORS}, and upgrade when `ramkeep status --wait-whole` succeeds"
    )]
    WithoutMirrors,
    /// The new group is invalid.
    #[error(
        "a group has 1, 3 or 5 coordinators, each with a number of its own and a short address"
    )]
    Group,
    /// Servers have acted on decisions that no history has.
    #[error(
        "the servers at {} have followed decisions that neither this coordinator nor any server that \
         answers has kept, so a rescue could lose their data or serve old values. Nothing was changed. \
         To save the data, leave them running, and find a server with a current mirror, because theirs are \
         missing or damaged: start those that are stopped, and name new addresses in --ask. To rescue without those decisions, copy the \
         directories of these servers, and name them in --skip. What was written to them, or with them \
         as backups, may then be lost or have old values",
        ahead.join(", ")
    )]
    Ahead { ahead: Vec<String> },
    /// Some servers follow an earlier rescue, and others have what it lost.
    #[error(
        "the servers at {} have followed an earlier rescue, which lacked decisions that the servers at \
         {} have followed. The two cannot be merged. Nothing was changed. To save the data: if the \
         rescued cluster has taken writes, start its coordinators, save each changed table with \
         `ramkeep export`, and stop the coordinators. Then keep the others running, and run this again \
         with the first servers stopped. The first servers can join afterwards with empty directories",
        rescued.join(", "),
        ahead.join(", ")
    )]
    Forked {
        /// The addresses of the servers that follow the earlier rescue.
        rescued: Vec<String>,
        /// The addresses of the others.
        ahead: Vec<String>,
    },
}

/// What the group of an earlier rescue had, if this rescue goes back to the servers that it missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscardedEra {
    /// The servers of that group that do not answer, with their addresses. They hold its writes.
    pub servers: Vec<(ServerId, String)>,
    /// The tables that the new group lacks.
    pub tables: Vec<String>,
}

/// A new group, built from one directory and the servers' mirrors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescue {
    /// The cluster, which stays the same.
    pub cluster: ClusterId,
    /// The old group.
    pub was: Group,
    /// The last slot that the survivor knew.
    pub survivor_slot: u64,
    /// The last slot that is in the state.
    pub slot: u64,
    /// The address of the server whose mirror was used, if one knew better than the survivor.
    pub source: Option<String>,
    /// The servers that were not declared crashed and have not answered, with their addresses. Only
    /// they can know of later decisions.
    pub silent: Vec<(ServerId, String)>,
    /// What this rescue gives up of an earlier one.
    pub discarded: Option<DiscardedEra>,
    /// How many of the last slots were accepted, but are not known to be decided.
    pub taken: u64,
    /// The slots up to the survivor's last that are left out.
    pub holes: Vec<u64>,
    /// Servers that were not declared crashed.
    pub servers: usize,
    /// The tables, by name.
    pub tables: Vec<String>,
    /// The image for each coordinator of the new group.
    pub snapshot: Snapshot,
    /// The journal records that go with the image.
    pub records: Vec<Record>,
}

/// Builds a group of `seats`, of which the first is the survivor.
///
/// # Errors
/// When the servers contradict every history, or the group is invalid.
pub fn rescue(seats: &[RescueMember], survey: &Survey) -> Result<Rescue, RescueError> {
    let Chosen { continued: Continued { history, taken, holes }, source } = survey.choose()?;
    // The new era would hide the doubts of an earlier rescue.
    check_settled(&history.state).map_err(RecoverError::from)?;
    let was = survey.group().clone();
    let group = new_group(seats, was.id, was.generation, survey.journal.highest)?;
    // Every ballot that the lost coordinators can promise is below this one.
    let first = Ballot { round: u64::from(group.generation) << ROUND_BITS, peer: paxos::PeerId(0) };
    let silent = survey.silent(&history);
    let tables = history.table_names();
    let discarded = (survey.own.last().era > history.last().era).then(|| {
        let kept = BTreeSet::from_iter(&tables);
        let gone = survey.own.table_names().into_iter().filter(|name| !kept.contains(name));
        DiscardedEra { servers: survey.silent(&survey.own), tables: gone.collect() }
    });
    let mut state = history.state;
    // Each earlier rescue that this one sets aside has issued ids from a range of its own.
    let rescues = ((group.generation - history.group.generation) / SKIPPED_GENERATIONS).max(1);
    planted::hook!(RESCUE_KEEPS_VERSIONS => let rescues = 0);
    (0..rescues).for_each(|_| state.skip_versions(SKIPPED_VERSIONS));
    state.begin_era(history.slot.0, group.generation);
    Ok(Rescue {
        cluster: survey.cluster(),
        survivor_slot: survey.own.slot.0,
        slot: history.slot.0,
        source,
        silent,
        discarded,
        taken,
        holes,
        servers: state.servers().live().count(),
        tables,
        snapshot: Snapshot { slot: history.slot, group, state: state.to_bytes().into() },
        records: vec![Record::Promised(first), Record::Decided(history.slot)],
        was,
    })
}

fn new_group(
    seats: &[RescueMember],
    id: GroupId,
    generation: u32,
    highest: Ballot,
) -> Result<Group, RescueError> {
    // A ballot can show a generation whose membership the survivor has never learned.
    let reached = u32::try_from(highest.round >> ROUND_BITS).unwrap_or(u32::MAX);
    let members = seats.iter().map(|seat| Member {
        id: paxos::PeerId(seat.owner.peer.0),
        incarnation: paxos::Incarnation(seat.owner.incarnation),
        address: seat.address.clone(),
    });
    let mut members: Vec<Member> = members.collect();
    members.sort_by_key(|member| member.id);
    let highest = generation.max(reached);
    let generation = highest.saturating_add(SKIPPED_GENERATIONS);
    planted::hook!(RESCUE_KEEPS_GENERATION => let generation = highest);
    let group = Group { id, generation, members };
    if group.is_valid() { Ok(group) } else { Err(RescueError::Group) }
}

/// The members of the old group, except the survivor.
#[must_use]
pub fn lost(was: &Group, survivor: PeerId) -> Vec<(PeerId, String)> {
    let members = was.members.iter().filter(|member| member.id.0 != survivor.0);
    members.map(|member| (PeerId(member.id.0), member.address.clone())).collect()
}
