//! Opens the directories of a cluster whose version is below [`ProtocolVersion::OLDEST`].
//!
//! This build replays their journals, but cannot run a cluster at such a version. So the first leader raises the
//! version before it answers a request or recovers a log:
//!
//! ```text
//! elected ──> probes the listed servers ──> none runs ──> RaiseVersion ──> leads as usual
//!                                       └─> one runs ───> this process ends, and names the step
//! ```
//!
//! # Invariants
//! 1. The version rises only while no process of an earlier release is known to run. That process would be cut off
//!    by an operator who expects a rolling upgrade. An absent process blocks nothing
//!    (rule `no-raise-beside-old-release`).
//! 2. The raise is one decision, so a crash leaves the cluster at either version, and the next leader continues.
//! 3. A state with an unsettled rescue is never run (rule `refuse-doubtful-state`).

use std::collections::BTreeSet;
use std::time::Duration;

use ramkeep_wire::version::upgrade_step;
use ramkeep_wire::{Micros, PeerId, ProtocolVersion, ServerId};

use crate::state::LAST_RELEASE_WITHOUT_MIRRORS;
use crate::state::State;

/// How often a leader checks whether it can raise the version.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A server that has not answered its probe in this time counts as absent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long this coordinator works beside one of the latest release while its state is too old. The state may only
/// be behind, and this is enough to catch up.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);

/// Why this build does not run a cluster. Nothing that an earlier release needs was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unopenable {
    /// It has the server's addresses.
    #[error("{}", still_runs("the server at", .0.escape_debug()))]
    ServerRuns(String),
    #[error("{}", still_runs("coordinator", .0))]
    CoordinatorRuns(PeerId),
    #[error(
        "the coordinators were rescued without mirrors, and only ramkeep {LAST_RELEASE_WITHOUT_MIRRORS} can find out what that \
         rescue has lost. Nothing was changed. Start {LAST_RELEASE_WITHOUT_MIRRORS} on all directories, restart each server that \
         has run since before the rescue, and wait until `ramkeep status --wait-whole` succeeds. Then upgrade"
    )]
    UnsettledRescue,
}

fn still_runs(role: &str, id: impl std::fmt::Display) -> String {
    format!(
        "the cluster is below version {}, and {role} {id} still runs an earlier release. Nothing was changed, so this \
         coordinator can run its old binary again. {}",
        ProtocolVersion::OLDEST,
        upgrade_step()
    )
}

/// Whether there is a cluster, and its version is one that this build cannot run.
pub(crate) fn is_unopened(state: &State) -> bool {
    state.constants().is_some() && state.cluster_version() < ProtocolVersion::OLDEST
}

/// Refuses a state that no leader of this build may continue.
pub(crate) fn check_settled(state: &State) -> Result<(), Unopenable> {
    if state.has_unsettled_rescue() { Err(Unopenable::UnsettledRescue) } else { Ok(()) }
}

/// An elected leader's wait for the servers of an unopened cluster.
#[derive(Debug)]
pub(super) struct Opening {
    /// The servers that may still run.
    awaited: BTreeSet<ServerId>,
    probes_end: Micros,
    next_check: Micros,
}

impl Opening {
    /// Begins the wait. The caller probes the servers that it [awaits](Self::awaits).
    pub(super) fn new(now: Micros, state: &State) -> Self {
        // A crashed server without a successor may have been started again with its old binary.
        let mut awaited = BTreeSet::from_iter(state.servers().live().map(|(id, _)| id));
        awaited.extend(state.servers().away());
        planted::hook!(OPEN_BESIDE_SERVERS => awaited.clear());
        Self { awaited, probes_end: now + PROBE_TIMEOUT, next_check: now }
    }

    pub(super) fn awaits(&self, server: ServerId) -> bool {
        self.awaited.contains(&server)
    }

    /// Records that no old process runs at a server's addresses.
    pub(super) fn record_absence(&mut self, server: ServerId) {
        self.awaited.remove(&server);
    }

    pub(super) fn due(&self) -> Micros {
        self.next_check
    }

    /// Whether all servers count as absent.
    pub(super) fn poll(&mut self, now: Micros) -> bool {
        self.next_check = now + CHECK_INTERVAL;
        self.awaited.is_empty() || self.probes_end <= now
    }
}

/// Since when coordinators of the latest release are heard while this one's cluster is unopened.
#[derive(Debug, Default)]
pub(super) struct OldPeers(Option<Micros>);

impl OldPeers {
    /// Records a message of such a coordinator, and refuses once this one cannot merely be behind.
    pub(super) fn record(
        &mut self,
        now: Micros,
        peer: PeerId,
        state: &State,
    ) -> Result<(), Unopenable> {
        self.0 = is_unopened(state).then(|| self.0.unwrap_or(now));
        match self.0 {
            Some(since) if now.since(since) >= CATCH_UP_TIME => {
                Err(Unopenable::CoordinatorRuns(peer))
            }
            _ => Ok(()),
        }
    }
}
