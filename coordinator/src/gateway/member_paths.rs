//! A coordinator's tests of its paths to the other members, and its answers to theirs.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use ramkeep_rpc::outbound::{PathTests, echo};
use ramkeep_wire::checkup::{MemberCheckup, MemberVitals};
use ramkeep_wire::envelope::Envelope;
use ramkeep_wire::{Micros, Party, PeerId};

use super::{GatewayOutput, SessionId};
use crate::core::Coordinator;

/// The id space of the connections that test paths.
pub(super) const ID_SPACE: u8 = 4;
/// How long a test of the leader counts, and one of a follower. Tests begin with checkups, which come once
/// a second.
const LEADER_TEST_TTL: Duration = Duration::from_millis(4_500);
const FOLLOWER_TEST_TTL: Duration = Duration::from_millis(7_500);
/// A test that fails for this long is reported.
const FAULT_AFTER: Duration = Duration::from_millis(1_500);

#[derive(Debug)]
pub(super) struct MemberPaths {
    pub(super) tests: PathTests<PeerId>,
    last: MemberCheckup,
    /// The sessions of other members' tests.
    sessions: BTreeSet<SessionId>,
    echoes: VecDeque<GatewayOutput>,
}

impl MemberPaths {
    pub(super) fn new() -> Self {
        Self {
            tests: PathTests::new(ID_SPACE),
            last: MemberCheckup::default(),
            sessions: BTreeSet::new(),
            echoes: VecDeque::new(),
        }
    }

    /// Begins the tests that are due, and answers the checkup of `leader`.
    pub(super) fn check(
        &mut self,
        now: Micros,
        leader: PeerId,
        checkup: MemberCheckup,
        core: &Coordinator,
    ) -> MemberVitals {
        let members = core.node().members().into_iter().map(|status| PeerId(status.member.id.0));
        let others = Vec::from_iter(members.filter(|id| *id != core.peer_id()));
        let last = std::mem::replace(&mut self.last, checkup);
        // A new leader must not step down for a fault from the time when it was away.
        self.tests.retain(|id| others.contains(id) && last.ballot == checkup.ballot);
        if last != checkup {
            self.tests.forget_passes();
        }
        self.tests.handle_tick(now);
        for id in &others {
            // A connection starts with the last address.
            let addresses = core.node().addresses_of(paxos::PeerId(id.0)).into_iter().rev();
            let addresses = Vec::from_iter(addresses.map(str::to_owned));
            let max_age = if *id == leader { LEADER_TEST_TTL } else { FOLLOWER_TEST_TTL };
            self.tests.test(now, id, &addresses, Party::coordinator(*id), max_age);
        }
        MemberVitals {
            checkup,
            unproven: others.into_iter().filter(|id| !self.tests.is_proven(now, id)).collect(),
            faults: self.tests.faults(now, FAULT_AFTER).collect(),
            machine: core.machine(),
        }
    }

    pub(super) fn handle_probe(&mut self, session: SessionId, probe: &Envelope<'_>) {
        let mut bytes = Vec::new();
        echo(probe, &mut bytes);
        self.sessions.insert(session);
        self.echoes.push_back(GatewayOutput::Reply { session, bytes });
    }

    /// Returns whether the session has only served a test.
    pub(super) fn close_session(&mut self, session: SessionId) -> bool {
        self.sessions.remove(&session)
    }

    pub(super) fn poll_output(&mut self) -> Option<GatewayOutput> {
        self.echoes.pop_front().or_else(|| self.tests.poll_output().map(GatewayOutput::Outbound))
    }
}
