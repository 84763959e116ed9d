//! Collects what the survivor and the servers know, and chooses the history that a rescue continues.
//!
//! # Invariants
//! 1. The chosen history has every decision on which an answering server has acted. If there is no such
//!    history, nothing is chosen (rule `rescue-keeps-acted-decisions`).
//! 2. A server can withhold its mirror or block the choice, but cannot add a decision.
//!
//! # Eras
//! Each rescue begins an *era*, and the state records the slot at which the previous one ended. A
//! server that knows a later published slot of that era has *diverged*. The state keeps its address
//! until another server enlists there, or until the next rescue. That rescue prefers its mirror to
//! the later era, unless an answering server has followed that era too.

use std::collections::{BTreeMap, BTreeSet};

use paxos::{Group, Stored};
use ramkeep_wire::mirror::MirrorReport;
use ramkeep_wire::{ClusterId, PeerId, ServerId};

use super::RescueError;
use super::history::{Continued, History, SurvivorJournal};
use crate::consensus::Unreadable;
use crate::core::RecoverError;
use crate::journal::JournalOwner;
use crate::mirror::MirrorKeys;

/// A server that has answered.
#[derive(Debug)]
struct ServerAnswer {
    /// Its report, without the bytes.
    report: MirrorReport,
    /// Its mirror, if it has an intact one.
    mirror: Option<History>,
}

/// The history that a rescue continues.
#[derive(Debug)]
pub(super) struct Chosen {
    pub(super) continued: Continued,
    /// The address of the server whose mirror it is. `None` for the survivor's own.
    pub(super) source: Option<String>,
}

/// What the survivor and the servers know.
#[derive(Debug)]
pub struct Survey {
    pub(super) journal: SurvivorJournal,
    /// All that the survivor knows by itself.
    pub(super) own: History,
    keys: MirrorKeys,
    /// The servers that have answered, by address.
    answers: BTreeMap<String, ServerAnswer>,
}

impl Survey {
    /// Begins with the survivor's journal.
    ///
    /// # Errors
    /// When the journal is unusable, or is not that of a member.
    pub fn new(survivor: JournalOwner, stored: Stored) -> Result<Self, RescueError> {
        let journal = SurvivorJournal::load(survivor, stored)?;
        let own = journal.continued(&journal.decided).map_err(too_new)?.history;
        let constants = own.state.constants().ok_or(RescueError::Nothing)?;
        let incarnation = paxos::Incarnation(survivor.incarnation);
        if !own.group.contains(paxos::PeerId(survivor.peer.0), incarnation) {
            return Err(RescueError::NoMember);
        }
        let keys = MirrorKeys::new(own.group.id, &constants.secrets);
        Ok(Self { journal, own, keys, answers: BTreeMap::new() })
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.own.state.constants().map(|constants| constants.cluster).unwrap_or_default()
    }

    /// The latest group that the survivor or a server knows.
    #[must_use]
    pub fn group(&self) -> &Group {
        let groups = self.histories().map(|history| &history.group);
        groups.max_by_key(|group| group.generation).unwrap_or(&self.own.group)
    }

    /// The address of a member, as the survivor knows it.
    #[must_use]
    pub fn address_of(&self, member: PeerId) -> String {
        let found = self.own.group.member(paxos::PeerId(member.0));
        found.map(|found| found.address.clone()).unwrap_or_default()
    }

    /// Adds the answer of the server at `address`, with all bytes of its mirror.
    ///
    /// # Errors
    /// When a newer release wrote the mirror.
    pub fn add(&mut self, address: String, mut report: MirrorReport) -> Result<(), RescueError> {
        let bytes = std::mem::take(&mut report.bytes);
        let mirror = History::of_mirror(&self.keys, &bytes).map_err(too_new)?;
        self.answers.insert(address, ServerAnswer { report, mirror });
        Ok(())
    }

    fn histories(&self) -> impl Iterator<Item = &History> {
        self.answers.values().filter_map(|answer| answer.mirror.as_ref()).chain([&self.own])
    }

    /// Every address at which a server is known to have listened. Each mirror may add further ones.
    /// Those of crashed servers count too, because their successors mostly listen there.
    #[must_use]
    pub fn addresses(&self) -> BTreeSet<String> {
        let servers = self.histories().flat_map(|history| history.state.servers().iter());
        servers.flat_map(|(_, server)| server.addresses.iter().cloned()).collect()
    }

    /// The servers that are live in `history` and have not answered, with their addresses.
    pub(super) fn silent(&self, history: &History) -> Vec<(ServerId, String)> {
        let has_answered =
            |id| self.answers.values().any(|answer| answer.report.server == Some(id));
        let silent = history.state.servers().live().filter(|(id, _)| !has_answered(*id));
        silent.map(|(id, server)| (id, server.addresses.join(","))).collect()
    }

    /// Whether a server listens at this address, by the latest history that is known.
    #[must_use]
    pub fn expects_server_at(&self, address: &str) -> bool {
        let latest = self.histories().max_by_key(|history| history.last()).unwrap_or(&self.own);
        let mut live = latest.state.servers().live();
        live.any(|(_, server)| server.addresses.iter().any(|known| known == address))
    }

    /// How many addresses have answered.
    #[must_use]
    pub fn answers(&self) -> usize {
        self.answers.len()
    }

    /// Chooses the latest history that contradicts no server.
    ///
    /// That need not be the latest of all. If an earlier rescue has missed the servers, and they have
    /// refused its group, then their mirrors are right and the survivor's later era is void.
    pub(super) fn choose(&self) -> Result<Chosen, RescueError> {
        let mirrors = self.answers.iter().filter_map(|(address, answer)| {
            planted::hook!(RESCUE_IGNORES_MIRRORS => return None);
            Some((answer.mirror.as_ref()?, Some(address)))
        });
        let mut bases = Vec::from_iter([(&self.journal.decided, None)].into_iter().chain(mirrors));
        bases.sort_by_key(|(history, _)| std::cmp::Reverse(history.last()));
        if !bases[0].0.state.has_mirrors() {
            return Err(RescueError::WithoutMirrors);
        }
        let mut latest = None;
        for (base, source) in bases {
            let continued = self.journal.continued(base).map_err(too_new)?;
            let is_latest = self.ahead_of(&continued.history).is_empty();
            planted::hook!(RESCUE_OVERRULES_SERVERS => let is_latest = true);
            planted::hook!(RESCUE_IGNORES_MIRRORS => let is_latest = true);
            if is_latest {
                let source = source.filter(|_| base.last() != self.own.last()).cloned();
                return Ok(Chosen { continued, source });
            }
            latest.get_or_insert(continued.history);
        }
        Err(self.contradiction(latest.as_ref().unwrap_or(&self.own)))
    }

    /// The addresses of the servers that have acted on a decision that `history` lacks.
    fn ahead_of(&self, history: &History) -> Vec<String> {
        let is_ahead = |report: &MirrorReport| {
            // For a server without a mirror, the list shows it. After a restart, only its directory does.
            let mut known = report.server.iter().chain(report.logs.iter().flatten());
            !history.includes(report.published)
                || report.list > history.state.list_version()
                || known.any(|id| !history.state.servers().was_issued(*id))
        };
        let ahead = self.answers.iter().filter(|(_, answer)| is_ahead(&answer.report));
        ahead.map(|(address, _)| address.clone()).collect()
    }

    fn contradiction(&self, latest: &History) -> RescueError {
        let ahead = self.ahead_of(latest);
        let era = latest.last().era;
        let is_lost =
            |answer: &ServerAnswer| latest.state.lineage().has_lost(answer.report.published);
        let rescued = self.answers.iter().filter(|(_, answer)| answer.report.published.era == era);
        let rescued = Vec::from_iter(rescued.map(|(address, _)| address.clone()));
        if self.answers.values().any(is_lost) && !rescued.is_empty() {
            RescueError::Forked { rescued, ahead }
        } else {
            RescueError::Ahead { ahead }
        }
    }
}

fn too_new(unreadable: Unreadable) -> RescueError {
    let what = format!("slot {}", unreadable.slot);
    RecoverError::Unreadable { what, why: unreadable.why }.into()
}
