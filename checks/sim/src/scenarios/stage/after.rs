//! Scenario steps for recoveries: check the owners of tablets and the surviving data.

use ramkeep_wire::coordinator::{Answer, ClusterStatus, Request, Roles, ServerState, TabletState};
use ramkeep_wire::{LogPosition, ServerId, Version};

use super::{Played, SEGMENT, ScenarioStage, ensure};
use crate::history::{Invocation, Observed};

impl ScenarioStage {
    /// Starts another master. Returns its machine.
    pub fn begin_master(&mut self) -> usize {
        let master = true;
        let backup = false;
        let memory = 60 * u64::from(SEGMENT);
        self.world.add_server(Roles { master, backup }, 1, memory)
    }

    /// Starts another master and waits until it is up. Returns its machine.
    pub fn add_master(&mut self) -> Result<usize, String> {
        let machine = self.begin_master();
        self.until("another master is up", |stage| {
            let server = stage.server_of(machine);
            stage.state().is_ok_and(|state| {
                let found = state.servers().by_id(server);
                found.is_some_and(|found| found.state == ServerState::Up)
            })
        })?;
        Ok(machine)
    }

    /// Lets two new masters share this many keys of the clients' table. Needs small partitions. Returns
    /// their machines.
    pub fn share_table(&mut self, keys: usize) -> Result<[usize; 2], String> {
        let masters = [self.add_master()?, self.add_master()?];
        self.overwrite(keys, keys)?;
        // The leader sizes the partitions by the last heartbeat.
        self.pass(200);
        self.kill_master();
        let objects =
            |stage: &Self, machine| stage.world.master(machine).map_or(0, |m| m.stats().objects);
        self.until("two masters share the table", |stage| {
            stage.is_served() && masters.iter().all(|machine| objects(stage, *machine) > 0)
        })?;
        // The coordinators forget the dead master.
        self.pass(300);
        self.overwrite(keys, keys)?;
        Ok(masters)
    }

    /// The server on a machine.
    #[must_use]
    pub fn server_of(&self, machine: usize) -> ServerId {
        let node = self.world.server(machine);
        node.map(|node| node.server()).unwrap_or_default()
    }

    pub fn kill_master(&mut self) -> ServerId {
        let id = self.master_id();
        self.kill(self.master);
        id
    }

    /// Whether all tablets of the clients' table are a server's, confirmed or not.
    #[must_use]
    pub fn owns(&self, server: ServerId) -> bool {
        self.tablets(|tablet| tablet.owner == server)
    }

    /// Whether all tablets of the clients' table are served.
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.tablets(|tablet| tablet.state == TabletState::Normal)
    }

    pub(super) fn tablets(&self, all: impl Fn(&ramkeep_wire::coordinator::Tablet) -> bool) -> bool {
        let Ok(state) = self.state() else {
            return false;
        };
        let record = state.tables().by_id(self.table());
        record.is_some_and(|record| record.table.tablets.iter().all(all))
    }

    /// Runs until the master on `machine` serves all tablets of the clients' table.
    pub fn until_served_by(&mut self, machine: usize) -> Played {
        self.until("the tablets are served by the next master", |stage| {
            stage.owns(stage.server_of(machine)) && stage.is_served()
        })
    }

    /// Where the tablets' takeovers are.
    pub fn takeovers(&self) -> Result<Vec<LogPosition>, String> {
        let state = self.state()?;
        let record = state.tables().by_id(self.table());
        let record = record.ok_or("the table is missing")?;
        let tablets = record.table.tablets.iter();
        Ok(tablets.map(|tablet| tablet.takeover).collect())
    }

    /// The bytes that clients and replays have appended to the master on a machine.
    #[must_use]
    pub(in crate::scenarios) fn written(&self, machine: usize) -> u64 {
        let master = self.world.master(machine);
        master.map_or(0, |master| master.store().stats().cleaning.written)
    }

    /// The append position of the master on a machine.
    #[must_use]
    pub fn appended(&self, machine: usize) -> LogPosition {
        let master = self.world.master(machine);
        master.map_or(LogPosition::ZERO, |master| master.store().writer().log().appended_position())
    }

    pub(in crate::scenarios) fn answer(
        &mut self,
        key: &str,
        action: Invocation,
    ) -> Result<Observed, String> {
        self.begin(0, key, action);
        self.until("the call is answered", ScenarioStage::idle)?;
        Ok(self.last(key).outcome.clone())
    }

    /// Checks that `key` has the value `wanted`.
    pub fn reads(&mut self, key: &str, wanted: &str) -> Played {
        match self.answer(key, Invocation::Read)? {
            Observed::Found { value, .. } if value == wanted.as_bytes() => Ok(()),
            other => Err(format!("{key}, which is {wanted}, was read as {other:?}")),
        }
    }

    /// Checks that `key` can be read.
    pub fn is_readable(&mut self, key: &str) -> Played {
        match self.answer(key, Invocation::Read)? {
            Observed::Found { .. } | Observed::Absent => Ok(()),
            other => Err(format!("{key} was read as {other:?}")),
        }
    }

    /// Checks that `key` has no object.
    pub fn is_absent(&mut self, key: &str) -> Played {
        match self.answer(key, Invocation::Read)? {
            Observed::Absent => Ok(()),
            other => Err(format!("{key} should be absent, but was read as {other:?}")),
        }
    }

    /// Removes `key`, which must exist.
    pub fn remove(&mut self, key: &str) -> Played {
        match self.answer(key, Invocation::remove())? {
            Observed::Removed { version: Some(_) } => Ok(()),
            other => Err(format!("the removal of {key} was answered {other:?}")),
        }
    }

    /// The highest version that an answer named of a key.
    #[must_use]
    pub fn highest(&self, key: &str) -> Option<Version> {
        let versions = self.operations(key).iter().filter_map(|o| match &o.outcome {
            Observed::Written { version } | Observed::Found { version, .. } => Some(*version),
            _ => None,
        });
        versions.max()
    }

    /// Sends a request to the coordinators and waits for the answer.
    pub fn ask(&mut self, request: Request) -> Result<Answer, String> {
        let machine = self.add_admin(0, 0);
        self.world.instruct_admin(machine, |driver| driver.ask_for(request));
        self.until("the coordinators answer", |stage| {
            let admin = stage.world.admin(machine);
            admin.is_some_and(|admin| admin.answer().is_some())
        })?;
        let answer = self.world.admin(machine).and_then(|admin| admin.answer());
        answer.cloned().ok_or_else(|| "no answer".into())
    }

    /// The status that the coordinators report.
    pub fn status(&mut self) -> Result<Box<ClusterStatus>, String> {
        match self.ask(Request::Status)? {
            Answer::Status(status) => Ok(status),
            other => Err(format!("expected a status, got {other:?}")),
        }
    }

    /// Makes `times` writes, cycling through `keys` keys.
    pub fn overwrite(&mut self, keys: usize, times: usize) -> Played {
        for number in 0..times {
            let key = format!("k{}", number % keys);
            match self.answer(&key, Invocation::write("x".repeat(800)))? {
                Observed::Written { .. } => {}
                other => return Err(format!("write {number} was answered {other:?}")),
            }
        }
        Ok(())
    }

    /// Writes to one key after another until a write is refused; gives the keys.
    pub fn fill(&mut self) -> Result<Vec<String>, String> {
        let mut keys = Vec::new();
        loop {
            let key = format!("k{}", keys.len());
            match self.answer(&key, Invocation::write("x".repeat(800)))? {
                Observed::Written { .. } => keys.push(key),
                Observed::Failed | Observed::Unknown => return Ok(keys),
                other => return Err(format!("a write was answered {other:?}")),
            }
            ensure(keys.len() < 10_000, "memory is bounded")?;
        }
    }
}
