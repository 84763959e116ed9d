//! Chooses the cluster version: when the cluster is made, and when an operator raises it.
//!
//! # Invariants
//! 1. A raise is proposed only if every member of the group and every live server has lately
//!    shown this leader that it speaks the version (rules `decide-by-cluster-version` and `no-server-below-version`).
//! 2. A server that is older than the cluster version is refused before anything changes.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{CoordinatorReport, Enlist, Refused};
use ramkeep_wire::{CertificateKey, ClusterId, HashSeed, LeaseSecret, Micros, PeerId};
use ramkeep_wire::{ProtocolVersion, Secrets};

use super::Config;
use super::view::LeaderView;
use crate::command::Command;
use crate::entropy::Entropy;
use crate::state::State;

/// How long a peer's version is trusted. After a longer silence it may run another build.
const PEER_VERSION_TTL: Duration = Duration::from_secs(1);
/// Maximum number of processes that a refusal names.
const MAX_NAMED: usize = 8;

/// The version of another coordinator, from the connection of its last message.
#[derive(Clone, Copy, Debug)]
struct PeerVersion {
    version: ProtocolVersion,
    /// The time of the last message; `None` once a connection has closed.
    at: Option<Micros>,
}

impl PeerVersion {
    fn is_fresh(&self, now: Micros) -> bool {
        self.at.is_some_and(|at| now.since(at) <= PEER_VERSION_TTL)
    }
}

/// The versions of the other coordinators.
#[derive(Debug, Default)]
pub(super) struct PeerVersions(BTreeMap<PeerId, PeerVersion>);

impl PeerVersions {
    /// Records a peer's version. A new peer displaces those that are no longer listed.
    pub(super) fn record(
        &mut self,
        now: Micros,
        peer: PeerId,
        version: ProtocolVersion,
        is_listed: impl Fn(PeerId) -> bool,
    ) {
        if !self.0.contains_key(&peer) {
            self.0.retain(|id, _| is_listed(*id));
        }
        self.0.insert(peer, PeerVersion { version, at: Some(now) });
    }

    pub(super) fn invalidate(&mut self, peer: PeerId) {
        self.0.entry(peer).and_modify(|reported| reported.at = None);
    }

    /// Whether a coordinator has lately been heard that speaks less than `newest`.
    pub(super) fn hears_older(&self, now: Micros, newest: ProtocolVersion) -> bool {
        planted::hook!(OPEN_BESIDE_COORDINATORS => return false);
        self.0.values().any(|reported| reported.is_fresh(now) && reported.version < newest)
    }

    /// The command that makes a cluster, at the newest version that no founder is known to lack.
    pub(super) fn bootstrap(
        &self,
        config: &Config,
        min_replicas: u8,
        entropy: &mut Entropy,
    ) -> Command {
        let cluster = ClusterId(entropy.draw());
        let secrets =
            Secrets { hash_seed: HashSeed(entropy.draw()), leases: LeaseSecret(entropy.draw()) };
        let settings = config.settings.clone();
        let reported = self.0.values().map(|reported| reported.version);
        match reported.fold(config.newest, ProtocolVersion::min) {
            version if min_replicas < settings.replicas => {
                Command::BootstrapWithMinimum { version, cluster, secrets, settings, min_replicas }
            }
            version => Command::BootstrapAt { version, cluster, secrets, settings },
        }
    }

    /// The command that raises the cluster version, unless a process is not ready for it.
    pub(super) fn raise(
        &self,
        view: &LeaderView<'_>,
        config: &Config,
        coordinators: &[CoordinatorReport],
        version: ProtocolVersion,
    ) -> Result<Command, Refused> {
        let mut behind = self.coordinators_behind(view.now, config, coordinators, version);
        behind.extend(servers_behind(view, version));
        if behind.len() > MAX_NAMED {
            let more = behind.split_off(MAX_NAMED).len();
            behind.push(format!("and {more} more"));
        }
        if !behind.is_empty() {
            return Err(Refused::NotUpgraded(behind.join(", ")));
        }
        Ok(Command::RaiseVersion { version, list: view.state.list_version() })
    }

    /// Describes the coordinators not ready for `wanted`. Silent learners have no vote, and are
    /// skipped.
    fn coordinators_behind(
        &self,
        now: Micros,
        config: &Config,
        coordinators: &[CoordinatorReport],
        wanted: ProtocolVersion,
    ) -> Vec<String> {
        let behind = coordinators.iter().filter_map(|report| {
            let speaks = if report.peer == config.peer {
                Some(config.newest)
            } else {
                planted::hook!(RAISE_PAST_COORDINATORS => return None);
                let fresh = self.0.get(&report.peer).filter(|reported| reported.is_fresh(now));
                fresh.map(|reported| reported.version)
            };
            let why = obstacle(speaks, wanted).filter(|_| report.member || speaks.is_some())?;
            Some(format!("coordinator {} {why}", report.peer))
        });
        behind.collect()
    }
}

/// Refuses a server that speaks `version`, if that is below the cluster's.
pub(super) fn check_server_version(state: &State, version: ProtocolVersion) -> Result<(), Refused> {
    let needed = state.cluster_version();
    planted::hook!(ENLIST_OLD_SERVERS => return Ok(()));
    if version >= needed {
        return Ok(());
    }
    Err(Refused::Invalid(format!(
        "this server speaks version {version}, but the cluster is upgraded to version {needed}: \
         start it with the newer ramkeep, and the same directory"
    )))
}

/// The command that enlists a server that was just checked against the cluster version.
pub(super) fn enlistment(
    state: &State,
    config: &Config,
    entropy: &mut Entropy,
    request: Enlist,
) -> Command {
    let key = CertificateKey(entropy.draw());
    let mut version = state.cluster_version();
    planted::hook!(COMMAND_BEFORE_RAISE => version = config.newest);
    Command::EnlistAt { version, request, key }
}

/// Describes the live servers not ready for `wanted`. A server's version never changes.
fn servers_behind(view: &LeaderView<'_>, wanted: ProtocolVersion) -> Vec<String> {
    planted::hook!(RAISE_PAST_SERVERS => return Vec::new());
    let behind = view.state.servers().live().filter_map(|(id, _)| {
        let speaks = view.detector.version(id);
        Some(format!("server {id} {}", obstacle(speaks, wanted)?))
    });
    behind.collect()
}

/// Why a process that has shown `speaks` is not ready for `wanted`.
fn obstacle(speaks: Option<ProtocolVersion>, wanted: ProtocolVersion) -> Option<String> {
    match speaks {
        None => Some("is silent".to_owned()),
        Some(version) => (version < wanted).then(|| format!("speaks version {version}")),
    }
}
