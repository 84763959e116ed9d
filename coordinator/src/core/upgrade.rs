//! Chooses the cluster version: when the cluster is made, and when an operator raises it.
//!
//! # Invariants
//! 1. A raise is proposed only if every member of the group and every living server has lately
//!    shown this leader that it speaks the version (SAFETY 39, 40).
//! 2. A server that is older than the cluster version is refused before anything changes.

use std::time::Duration;

use ramkeep_wire::coordinator::{Answer, Enlist, Refused, Request};
use ramkeep_wire::{CertificateKey, ClusterId, HashSeed, LeaseSecret, Micros, PeerId};
use ramkeep_wire::{ProtocolVersion, Secrets};

use super::{Coordinator, Origin};
use crate::command::Command;
use crate::mutants;

/// A coordinator that is silent for longer may have been started with another build.
const SHOWN_WITHIN: Duration = Duration::from_secs(1);
/// The most processes that a refusal names.
const MAX_NAMED: usize = 8;

/// The version of another coordinator, from the connection of its last message.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShownVersion {
    version: ProtocolVersion,
    /// `None` once a connection has closed.
    at: Option<Micros>,
}

impl Coordinator {
    /// A message of `peer` came on a connection on which it speaks `version`.
    pub fn handle_peer_version(&mut self, now: Micros, peer: PeerId, version: ProtocolVersion) {
        if !self.shown.contains_key(&peer) {
            let listed = self.coordinators();
            let founders = &self.config.peers;
            self.shown.retain(|id, _| {
                listed.iter().any(|one| one.peer == *id) || founders.iter().any(|one| one.0 == *id)
            });
        }
        self.shown.insert(peer, ShownVersion { version, at: Some(now) });
    }

    /// A connection of `peer` has closed. It may come back as another build.
    pub fn handle_peer_left(&mut self, peer: PeerId) {
        if let Some(shown) = self.shown.get_mut(&peer) {
            shown.at = None;
        }
    }

    /// The command that makes a cluster, at the newest version that no founder is known to lack.
    pub(super) fn bootstrap(&mut self) -> Command {
        let cluster = ClusterId(self.entropy.draw());
        let secrets = Secrets {
            hash_seed: HashSeed(self.entropy.draw()),
            leases: LeaseSecret(self.entropy.draw()),
        };
        let settings = self.config.settings.clone();
        let shown = self.shown.values().map(|shown| shown.version);
        match shown.fold(self.config.newest, ProtocolVersion::min) {
            ProtocolVersion::V12 => Command::Bootstrap { cluster, secrets, settings },
            version => Command::BootstrapAt { version, cluster, secrets, settings },
        }
    }

    /// Refuses a server that speaks `version`, if that is below the cluster's.
    pub(super) fn check_server_version(&self, version: ProtocolVersion) -> Result<(), Refused> {
        let needed = self.state.cluster_version();
        if version >= needed || mutants::ENLIST_OLD_SERVERS.is_planted() {
            return Ok(());
        }
        // Every version can read this variant.
        Err(Refused::Invalid(format!(
            "this server speaks version {version}, but the cluster is upgraded to version {needed}: \
             start it with the newer ramkeep, and the same directory"
        )))
    }

    /// Proposes to enlist a server that speaks `version`.
    pub(super) fn admit(&mut self, token: u64, request: Enlist, version: ProtocolVersion) {
        match self.check_server_version(version) {
            Ok(()) => self.propose_request(token, None, Request::Enlist(request)),
            Err(why) => self.refuse(token, why),
        }
    }

    /// The command that enlists a server that was just checked against the cluster version.
    pub(super) fn enlistment(&mut self, request: Enlist) -> Command {
        let key = CertificateKey(self.entropy.draw());
        let version = match mutants::COMMAND_BEFORE_RAISE.is_planted() {
            true => self.config.newest,
            false => self.state.cluster_version(),
        };
        match version {
            ProtocolVersion::V12 => Command::Enlist { request, key },
            version => Command::EnlistAt { version, request, key },
        }
    }

    /// Handles an operator's request to raise the cluster version.
    pub(super) fn raise_version(&mut self, token: u64, version: ProtocolVersion) {
        if version <= self.state.cluster_version() {
            return self.reply(token, Answer::Noted);
        }
        let mut behind = self.coordinators_behind(version);
        behind.extend(self.servers_behind(version));
        if behind.len() > MAX_NAMED {
            let more = behind.split_off(MAX_NAMED).len();
            behind.push(format!("and {more} more"));
        }
        if !behind.is_empty() {
            return self.refuse(token, Refused::NotUpgraded(behind.join(", ")));
        }
        let list = self.state.list_version();
        self.propose(&Command::RaiseVersion { version, list }, Origin::Request(token));
    }

    /// What keeps each coordinator from `wanted`. A silent learner has no vote, and does not count.
    fn coordinators_behind(&self, wanted: ProtocolVersion) -> Vec<String> {
        let behind = self.coordinators().into_iter().filter_map(|one| {
            let speaks = if one.peer == self.config.peer {
                Some(self.config.newest)
            } else if mutants::RAISE_PAST_COORDINATORS.is_planted() {
                Some(wanted)
            } else {
                let shown = self.shown.get(&one.peer);
                let is_fresh = |at| self.now.since(at) <= SHOWN_WITHIN;
                let fresh = shown.filter(|shown| shown.at.is_some_and(is_fresh));
                fresh.map(|shown| shown.version)
            };
            let why = obstacle(speaks, wanted).filter(|_| one.member || speaks.is_some())?;
            Some(format!("coordinator {} {why}", one.peer))
        });
        behind.collect()
    }

    /// What keeps each living server from `wanted`. A server has one version for its whole life.
    fn servers_behind(&self, wanted: ProtocolVersion) -> Vec<String> {
        let living = self.state.servers().iter().filter(|(_, server)| {
            !server.is_crashed() && !mutants::RAISE_PAST_SERVERS.is_planted()
        });
        let behind = living.filter_map(|(id, _)| {
            let speaks = self.leader.watches.get(&id).and_then(|watch| watch.version);
            Some(format!("server {id} {}", obstacle(speaks, wanted)?))
        });
        behind.collect()
    }
}

/// Why a process that has shown `speaks` is not ready for `wanted`.
fn obstacle(speaks: Option<ProtocolVersion>, wanted: ProtocolVersion) -> Option<String> {
    match speaks {
        None => Some("is silent".to_owned()),
        Some(version) => (version < wanted).then(|| format!("speaks version {version}")),
    }
}
