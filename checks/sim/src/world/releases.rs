//! Mixed versions: each machine has the binary of a release, and a process runs that of its start.
//!
//! The latest release is played by today's cores with a lower newest version. So the world itself
//! checks what the real binary would choke on.
//!
//! # Invariants, each a finding when it does not hold
//! 1. No process is sent anything that is newer than its release (rule `send-only-known-messages`).
//! 2. No living server is older than the cluster version (rule `no-server-below-version`).

use std::collections::BTreeMap;

use ramkeep_wire::coordinator::{Request, Response};
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::{ProtocolVersion, postcards};

use super::World;
use crate::network::{NetEvent, ProcessId};
use crate::rng::Rng;

/// The releases in a world.
#[derive(Debug)]
pub struct Releases {
    /// What machines get that are added.
    pub usual: ProtocolVersion,
    /// The release of each server process, by the nonce of its enlistment.
    pub(super) of_servers: BTreeMap<[u8; 16], ProtocolVersion>,
    /// The last slot whose servers were checked.
    checked: u64,
}

impl Default for Releases {
    fn default() -> Self {
        Self { usual: ProtocolVersion::NEWEST, of_servers: BTreeMap::new(), checked: 0 }
    }
}

impl Releases {
    /// Lets the next machines get the latest release, from which a seed upgrades.
    pub(crate) fn begin_old(&mut self) {
        self.usual = ProtocolVersion::OLDEST;
    }

    /// Lets the next machine get the old release with a chance of `percent`, else the newest.
    pub(crate) fn draw(&mut self, rng: &mut Rng, percent: u64) {
        self.usual = match rng.percent(percent) {
            true => ProtocolVersion::OLDEST,
            false => ProtocolVersion::NEWEST,
        };
    }
}

impl World {
    /// The cluster version that is decided.
    #[must_use]
    pub fn cluster_version(&self) -> ProtocolVersion {
        let state = self.group.state();
        state.map(|state| state.cluster_version()).unwrap_or_default()
    }

    /// An operator asks the leader to finish the upgrade. `None`: nobody leads.
    pub fn ask_to_finish(&mut self) -> Option<()> {
        let request = Request::RaiseVersion(ProtocolVersion::NEWEST);
        let leader = self.leader().filter(|leader| !self.is_paused(*leader))?;
        self.log(format_args!("-- an operator asks to finish the upgrade"));
        self.with_coordinator(leader, |node, context| node.ask(context, &request))
    }

    /// Checks an event before `process` gets it.
    pub(super) fn check_delivery(&mut self, process: ProcessId, event: &NetEvent) {
        let (Some(running), NetEvent::Deliver { bytes, .. }) =
            (self.processes.get(&process), event)
        else {
            return;
        };
        if running.release < ProtocolVersion::NEWEST
            && let Ok(Some((envelope, _))) = envelope::parse(bytes)
            && let Some(needed) = since(&envelope).filter(|needed| *needed > running.release)
        {
            let address = &self.machines[running.machine].address;
            let kind = envelope.header.kind;
            self.violations.push(format!(
                "{address} speaks version {}, and is sent a {kind:?} of version {needed}",
                running.release
            ));
        }
    }

    /// Checks the servers of the latest decided state.
    pub(super) fn check_server_versions(&mut self) {
        let slot = self.group.slot();
        if std::mem::replace(&mut self.releases.checked, slot) == slot {
            return;
        }
        let Some(state) = self.group.state() else {
            return;
        };
        for (id, server) in state.servers().iter().filter(|(_, server)| !server.is_crashed()) {
            let release = self.releases.of_servers.get(&server.nonce);
            if release.is_some_and(|release| *release < state.cluster_version()) {
                let violation = format!("{id:?} is older than the cluster version, and lives");
                self.violations.push(violation);
            }
        }
    }
}

/// The first version that can read an envelope, if the versions differ in its kind.
fn since(envelope: &Envelope<'_>) -> Option<ProtocolVersion> {
    let payload = envelope.payload;
    match envelope.header.kind {
        Kind::CoordinatorRequest => Some(postcards::decode::<Request>(payload).ok()?.since()),
        Kind::CoordinatorResponse => {
            Some(postcards::decode::<Response>(payload).ok()?.answer.since())
        }
        _ => None,
    }
}
