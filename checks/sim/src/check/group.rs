//! Checks the coordinators from outside, with a view of all of them at the same instant.
//!
//! # Invariants, each a finding when it does not hold
//! 1. Agreement: two coordinators that have applied the same slots have the same state, byte by
//!    byte.
//! 2. No two coordinators lead with a valid lease at the same instant.
//! 3. No coordinator answers from its state once a higher ballot is decided. The versions of server
//!    lists and maps in answers never decrease.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;

use foldhash::fast::FixedState;
use ramkeep_coordinator::state::State;
use ramkeep_coordinator::{Coordinator, GatewayEnd};
use ramkeep_wire::coordinator::{Answer, Response};
use ramkeep_wire::envelope::{Envelope, Kind};
use ramkeep_wire::{Ballot, ListVersion, MapVersion, Micros, postcards};

use crate::clock::Clock;
use crate::network::ProcessId;

/// What the coordinators of a world have done.
#[derive(Debug, Default)]
pub struct GroupWatch {
    /// By slot: a hash over the state after it.
    states: BTreeMap<u64, u64>,
    /// The last slot that each process has applied.
    applied: BTreeMap<ProcessId, u64>,
    newest: Option<(u64, Arc<State>)>,
    /// The leaders, each with its ballot and the end of its lease in true time.
    leading: BTreeMap<ProcessId, (Ballot, Micros)>,
    map: MapVersion,
    list: ListVersion,
    findings: Vec<String>,
}

impl GroupWatch {
    /// The last slot that any coordinator has applied: whatever is in it is decided for good.
    #[must_use]
    pub fn slot(&self) -> u64 {
        self.newest.as_ref().map_or(0, |(slot, _)| *slot)
    }

    /// The state after that slot.
    #[must_use]
    pub fn state(&self) -> Option<Arc<State>> {
        self.newest.as_ref().map(|(_, state)| state.clone())
    }

    /// The violations found so far.
    #[must_use]
    pub fn findings(&self) -> &[String] {
        &self.findings
    }

    /// Records a violation.
    pub fn find(&mut self, what: String) {
        self.findings.push(what);
    }

    fn listed(&mut self, version: ListVersion) {
        if version < self.list {
            self.find(format!("an answer goes back to list {version:?}"));
        }
        self.list = self.list.max(version);
    }

    /// Checks a coordinator after it has handled an input.
    pub fn acted(&mut self, now: Micros, clock: Clock, process: ProcessId, core: &Coordinator) {
        let slot = core.node().decided().0;
        if self.applied.insert(process, slot) != Some(slot) {
            self.agrees(process, slot, core.state());
        }
        let lease = core.leads().then(|| core.node().lease_until()).flatten();
        match lease.map(|until| until.0) {
            // A group of one has its lease for ever.
            Some(u64::MAX) => self.leads(now, process, core.ballot(), Micros::NEVER),
            Some(shown) => self.leads(now, process, core.ballot(), clock.when(Micros(shown))),
            None => {
                self.leading.remove(&process);
            }
        }
    }

    /// Checks the reason for which a coordinator stops.
    pub fn ended(&mut self, why: &GatewayEnd) {
        if let GatewayEnd::Unreadable(why) = why {
            self.find(format!("a coordinator can't go on: {why}"));
        }
    }

    /// A coordinator's process has ended.
    pub fn gone(&mut self, process: ProcessId) {
        self.applied.remove(&process);
        self.leading.remove(&process);
    }

    fn agrees(&mut self, process: ProcessId, slot: u64, state: &State) {
        let mut hasher = FixedState::with_seed(7).build_hasher();
        hasher.write(&postcards::encode(&(state.cluster_version(), state, state.moves())));
        let hash = hasher.finish();
        if *self.states.entry(slot).or_insert(hash) != hash {
            self.find(format!("{process:?} disagrees on the state after slot {slot}"));
        }
        if self.newest.is_none() || slot > self.slot() {
            self.newest = Some((slot, Arc::new(state.clone())));
        }
    }

    fn leads(&mut self, now: Micros, process: ProcessId, ballot: Ballot, until: Micros) {
        self.leading.insert(process, (ballot, until));
        if until <= now {
            return;
        }
        let mut all = self.leading.iter();
        let other = all.find(|(id, (_, until))| **id != process && *until > now);
        if let Some((id, (theirs, _))) = other {
            let text = format!(
                "{process:?} leads under {ballot} and {id:?} under {theirs}, both with a lease"
            );
            self.find(text);
        }
    }

    /// Checks an answer that a coordinator sends.
    pub fn answers(&mut self, envelope: &Envelope<'_>) {
        if envelope.header.kind == Kind::ProbeReply {
            return;
        }
        match postcards::decode(envelope.payload) {
            Ok(response) => self.check_response(&response),
            Err(error) => self.find(format!("a coordinator's answer cannot be decoded: {error}")),
        }
    }

    fn check_response(&mut self, response: &Response) {
        let from_state = match &response.answer {
            Answer::Map(map) => {
                let last_page = map.as_ref().filter(|map| !map.more);
                let version = last_page.map(|map| map.version);
                if version.is_some_and(|version| version < self.map) {
                    self.find(format!("an answer goes back to map {version:?}"));
                }
                self.map = self.map.max(version.unwrap_or_default());
                true
            }
            Answer::Servers(list) | Answer::Heard { list, .. } => {
                list.iter().for_each(|list| self.listed(list.version));
                true
            }
            Answer::HeardWithChanges { changes, .. } => {
                self.listed(changes.version);
                true
            }
            Answer::Status(_) => true,
            _ => false,
        };
        let led = self.newest.as_ref().map(|(_, state)| state.ballot());
        if from_state && led.is_some_and(|led| led > response.ballot) {
            let old = response.ballot;
            let led = led.unwrap_or_default();
            self.find(format!("{old} answers from its state although {led} leads"));
        }
    }
}
