//! Tests that real work gets through to a peer (rule `test-paths-with-large-messages`).
//!
//! An empty probe on an old connection passes a wrong MTU, a full table of a firewall, and a clock by
//! which no certificate is valid. A *path test* passes none of them:
//!
//! ```text
//!  connect and authenticate ──> send 10 KiB ──> receive them back ──> close
//! ```
//!
//! # Invariants
//! 1. A test stays open until an attempt passes, so its age is the length of the fault.
//! 2. A peer that has ended has no fault of its path, and neither has one that says that it is busy.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::checkup::MAX_PATH_REASON;
use ramkeep_wire::envelope::{self, Envelope, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party};

use super::{OutboundAction, OutboundEnd, OutboundId, OutboundRules, OutboundTable};

/// It exceeds a jumbo frame, and fits TCP's first window.
static PADDING: [u8; 10 << 10] = [0; 10 << 10];
/// A test that is open for this long puts its path in doubt.
const LATE_AFTER: Duration = Duration::from_millis(500);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed attempt, unless the owner asks for the next one.
const RETRY_DELAY: Duration = Duration::from_millis(250);

const HANGS: &str = "a new connection hangs, as behind a firewall or with a wrong MTU";
const LOSES_LARGE: &str = "small packets arrive and large ones do not, as with a wrong MTU";

/// Appends the answer to a probe.
pub fn echo(probe: &Envelope<'_>, out: &mut Vec<u8>) {
    let padding = &PADDING[..probe.payload.len().min(PADDING.len())];
    envelope::append(out, probe.header.reply(Kind::ProbeReply), padding);
}

#[derive(Debug)]
struct OpenTest {
    addresses: Vec<String>,
    to: Party,
    since: Micros,
    /// When the running attempt is given up, or the next one begins.
    next_attempt: Micros,
    reason: String,
}

/// The tests of one process, by peer.
#[derive(Debug)]
pub struct PathTests<K> {
    outbound: OutboundTable<K>,
    /// Whether the peers answer probes. Otherwise a test ends with its handshake.
    sends_probes: bool,
    open: BTreeMap<K, OpenTest>,
    /// When the last test began that has passed.
    passed: BTreeMap<K, Micros>,
}

impl<K: Ord + Clone> PathTests<K> {
    #[must_use]
    pub fn new(id_space: u8) -> Self {
        let rules = OutboundRules { backoff: Duration::ZERO, max_waiting: 0 };
        let sends_probes = true;
        planted::hook!(SMALL_PATH_TESTS => let sends_probes = false);
        Self {
            outbound: OutboundTable::new(id_space, rules),
            sends_probes,
            open: BTreeMap::new(),
            passed: BTreeMap::new(),
        }
    }

    /// Tests that send no probe.
    #[must_use]
    pub fn of_handshakes(id_space: u8) -> Self {
        Self { sends_probes: false, ..Self::new(id_space) }
    }

    /// Begins an attempt, unless one runs, or a test has passed that is younger than `max_age`.
    pub fn test(
        &mut self,
        now: Micros,
        key: &K,
        addresses: &[String],
        to: Party,
        max_age: Duration,
    ) {
        let is_fresh = self.passed.get(key).is_some_and(|at| now.since(*at) < max_age);
        if (is_fresh && !self.open.contains_key(key)) || self.outbound.connection(key).is_some() {
            return;
        }
        let earlier = self.open.remove(key).map(|test| (test.since, test.reason));
        let (since, reason) = earlier.unwrap_or_else(|| (now, HANGS.to_owned()));
        self.outbound.ensure(now, key, addresses, to);
        let next_attempt = now + ATTEMPT_TIMEOUT;
        let test = OpenTest { addresses: addresses.to_vec(), to, since, next_attempt, reason };
        self.open.insert(key.clone(), test);
    }

    /// Repeats the attempts that have failed or hang.
    pub fn handle_tick(&mut self, now: Micros) {
        for (key, test) in self.open.iter_mut().filter(|(_, test)| test.next_attempt <= now) {
            test.next_attempt = now + ATTEMPT_TIMEOUT;
            self.outbound.forget(key);
            self.outbound.ensure(now, key, &test.addresses, test.to);
        }
    }

    /// Discounts all tests that have passed.
    pub fn forget_passes(&mut self) {
        self.passed.clear();
    }

    /// Forgets the peers for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        self.outbound.retain(&keep);
        self.open.retain(|key, _| keep(key));
        self.passed.retain(|key, _| keep(key));
    }

    /// Whether a test has passed, and no later one is late.
    #[must_use]
    pub fn is_proven(&self, now: Micros, key: &K) -> bool {
        self.passed.contains_key(key)
            && self.open.get(key).is_none_or(|test| now.since(test.since) < LATE_AFTER)
    }

    /// The peers whose tests have failed for at least `time`, each with the reason.
    pub fn faults(&self, now: Micros, time: Duration) -> impl Iterator<Item = (K, String)> {
        let old = self.open.iter().filter(move |(_, test)| now.since(test.since) >= time);
        old.map(|(key, test)| (key.clone(), test.reason.clone()))
    }

    pub fn handle_up(&mut self, connection: OutboundId, local: Party, peer: Party) {
        let Some(key) = self.outbound.handle_up(connection, local, peer) else { return };
        if !self.sends_probes {
            return self.pass(key);
        }
        self.outbound.send(&key, Kind::Probe, 0, &PADDING);
        self.open.entry(key).and_modify(|test| LOSES_LARGE.clone_into(&mut test.reason));
    }

    pub fn handle_received(&mut self, connection: OutboundId) {
        if let Some(key) = self.outbound.key(connection).cloned() {
            self.pass(key);
        }
    }

    pub fn handle_down(&mut self, now: Micros, connection: OutboundId, end: &OutboundEnd) {
        let Some((key, was_up)) = self.outbound.handle_down(now, connection) else { return };
        let test = self.open.get_mut(&key).expect("only an open test has a connection");
        test.next_attempt = now + RETRY_DELAY;
        match end {
            OutboundEnd::Refused(Refusal::Busy) => self.pass(key),
            OutboundEnd::Nobody => {
                self.open.remove(&key);
                self.passed.remove(&key);
            }
            // TCP gives up a connection whose large packets get lost.
            _ if was_up => {}
            _ => {
                test.reason = format!("a new connection fails: {end}");
                test.reason.truncate(test.reason.floor_char_boundary(MAX_PATH_REASON));
            }
        }
    }

    fn pass(&mut self, key: K) {
        self.outbound.forget(&key);
        let test = self.open.remove(&key).expect("only an open test has a connection");
        self.passed.insert(key, test.since);
    }

    pub fn poll_output(&mut self) -> Option<OutboundAction> {
        self.outbound.poll_output()
    }
}
