//! The decisions of a group as one source knows them: the survivor's journal, or a server's mirror.

use std::collections::BTreeMap;

use paxos::limits::Timing;
use paxos::{Ballot, Entry, Group, Record, Slot, Stored};
use ramkeep_wire::mirror::DecisionId;
use ramkeep_wire::{Micros, ProtocolVersion, postcards};

use super::RescueError;
use crate::consensus::{self, Unreadable};
use crate::core::{Config, Coordinator, default_settings};
use crate::journal::JournalOwner;
use crate::mirror::{MirrorKeys, MirrorRecord};
use crate::state::State;

/// The state and the group after a slot.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) slot: Slot,
    pub(super) state: State,
    pub(super) group: Group,
}

impl History {
    /// Replays a mirror. `None` if it has no intact image.
    pub(super) fn of_mirror(keys: &MirrorKeys, bytes: &[u8]) -> Result<Option<Self>, Unreadable> {
        let mut history: Option<Self> = None;
        for plaintext in keys.open(bytes) {
            let slot = history.as_ref().map_or(0, |history| history.slot.0);
            let unreadable = |why: postcards::Malformed| Unreadable { slot, why: why.0 };
            match (postcards::decode(&plaintext).map_err(unreadable)?, &mut history) {
                (MirrorRecord::Snapshot(image), _) => {
                    let state = State::from_bytes(&image.state, ProtocolVersion::NEWEST);
                    let state = state.map_err(unreadable)?;
                    history = Some(Self { slot: image.slot, state, group: image.group });
                }
                (MirrorRecord::Decided(slot, entry), Some(history)) => {
                    history.apply(slot, &entry)?;
                }
                (MirrorRecord::Decided(..), None) => break,
            }
        }
        Ok(history)
    }

    fn apply(&mut self, slot: Slot, entry: &Entry) -> Result<(), Unreadable> {
        match entry {
            Entry::Commands(commands) => {
                for bytes in commands {
                    // A refusal is a result like any other.
                    let _ =
                        self.state.apply(&consensus::read(slot.0, bytes, ProtocolVersion::NEWEST)?);
                }
            }
            Entry::Reconfigure(group) if group.generation > self.group.generation => {
                self.group = group.clone();
            }
            Entry::Reconfigure(_) | Entry::Noop => {}
        }
        self.slot = slot;
        Ok(())
    }

    pub(super) fn last(&self) -> DecisionId {
        DecisionId { era: self.state.lineage().era, slot: self.slot.0 }
    }

    pub(super) fn includes(&self, decision: DecisionId) -> bool {
        decision <= self.last() && !self.state.lineage().has_lost(decision)
    }

    pub(super) fn table_names(&self) -> Vec<String> {
        self.state.tables().iter().map(|record| record.table.name.clone()).collect()
    }
}

/// A history that is continued with the slots that the survivor has only accepted.
#[derive(Debug)]
pub(super) struct Continued {
    pub(super) history: History,
    /// How many slots were added.
    pub(super) taken: u64,
    /// The slots up to the survivor's last that are left out.
    pub(super) holes: Vec<u64>,
}

#[derive(Debug)]
pub(super) struct SurvivorJournal {
    /// The slots that it knows to be decided.
    pub(super) decided: History,
    /// The later slots that it has accepted.
    accepted: BTreeMap<Slot, (Ballot, Entry)>,
    /// The highest ballot that it has promised, or accepted under.
    pub(super) highest: Ballot,
}

impl SurvivorJournal {
    /// Reads a journal as a normal restart would.
    pub(super) fn load(owner: JournalOwner, stored: Stored) -> Result<Self, RescueError> {
        let mut accepted = BTreeMap::new();
        let mut highest = Ballot::default();
        for record in &stored.records {
            match record {
                Record::Promised(ballot) => highest = highest.max(*ballot),
                Record::Accepted { slot, ballot, entry } => {
                    highest = highest.max(*ballot);
                    accepted.insert(*slot, (*ballot, entry.clone()));
                }
                Record::Group(_) | Record::Decided(_) => {}
            }
        }
        let config = Config {
            peer: owner.peer,
            incarnation: owner.incarnation,
            address: String::new(),
            peers: Vec::new(),
            settings: default_settings(),
            timing: Timing::default(),
            founds: false,
            newest: ProtocolVersion::NEWEST,
            entropy: [0; 32],
        };
        // The core's outputs are never carried out.
        let core = Coordinator::new(Micros(1), config, stored)?;
        let slot = core.node().decided();
        let group = core.node().group().cloned().ok_or(RescueError::Nothing)?;
        Ok(Self {
            decided: History { slot, state: core.state().clone(), group },
            accepted: accepted.split_off(&slot.next()),
            highest,
        })
    }

    /// Continues `base` with the accepted slots after it, because a quorum may have decided them.
    pub(super) fn continued(&self, base: &History) -> Result<Continued, Unreadable> {
        let mut continued = Continued { history: base.clone(), taken: 0, holes: Vec::new() };
        let last = self.accepted.last_key_value().map(|(slot, _)| slot.0);
        // In another era, the same slot numbers stand for other decisions.
        let is_same_era = base.last().era == self.decided.last().era;
        let last = last.filter(|_| is_same_era);
        planted::hook!(RESCUE_FORGETS => let last = None);
        for slot in (base.slot.0 + 1..=last.unwrap_or(0)).map(Slot) {
            // A leader decides all entries of lower ballots before its `Lead`, or never.
            let is_current = |ballot: Ballot| consensus::ballot(ballot) >= base.state.ballot();
            // A command can have another effect if one before it is missing: an enlistment would get
            // another id. What the mirrors lack has had no effect, and is left out.
            let is_behind_hole = !continued.holes.is_empty();
            match self.accepted.get(&slot) {
                Some((ballot, entry)) if is_current(*ballot) && !is_behind_hole => {
                    continued.history.apply(slot, entry)?;
                    continued.taken += 1;
                }
                _ => continued.holes.push(slot.0),
            }
        }
        Ok(continued)
    }
}
