//! Servers probe each other in turn, so that a hung server is soon suspected even without traffic (RAMCloud,
//! TOCS 2015, section 5.1).
//!
//! # Invariants
//! 1. At most one probe is in flight, and only to a server that the list shows as live.
//! 2. A peer is not blamed for a pause of this process: a gap of [`PROBE_PAUSE`] or more between two ticks
//!    restarts the probe's timeout. That happens only once for each probe, so that a busy machine still
//!    notices a silent peer.
//! 3. The prober reports only symptoms. The leader probes the server itself, and decides whether the server
//!    is dead (rules `new-process-new-id` and `bound-suspicion`).
//!
//! The prober does no IO. The time is an argument, and the intervals come from a seeded generator.

use std::collections::VecDeque;
use std::time::Duration;

use ramkeep_wire::coordinator::{MAX_PROBED, Request, ServerList, ServerState, Symptom};
use ramkeep_wire::limits::{PROBE_INTERVAL, PROBE_PAUSE, PROBE_ROUND, PROBE_TIMEOUT};
use ramkeep_wire::{ListVersion, Micros, ServerId, SplitMix64};

/// An action that the prober asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a few a second")]
pub enum ProbeStep {
    /// Probe a server, then call [`Prober::handle_answer`] or [`Prober::handle_failed`] with the
    /// number.
    Probe {
        /// Identifies this probe.
        number: u64,
        server: ServerId,
        addresses: Vec<String>,
    },
    /// Send this to the coordinators' leader. It may be lost, because the symptom will recur.
    Report(Request),
}

/// Chooses servers to probe, and notices missing answers.
#[derive(Debug)]
pub struct Prober {
    me: ServerId,
    random: SplitMix64,
    version: ListVersion,
    peers: Vec<(ServerId, Vec<String>)>,
    ticked: Option<Micros>,
    next: Micros,
    last: u64,
    open_probe: Option<OpenProbe>,
    steps: VecDeque<ProbeStep>,
}

#[derive(Clone, Copy, Debug)]
struct OpenProbe {
    number: u64,
    server: ServerId,
    since: Micros,
    /// Whether the timeout was restarted after a pause.
    renewed: bool,
}

impl Prober {
    /// The prober of server `me`. `seed` spreads its probes in time.
    #[must_use]
    pub fn new(me: ServerId, seed: u64) -> Self {
        Self {
            me,
            random: SplitMix64(seed),
            version: ListVersion(0),
            peers: Vec::new(),
            ticked: None,
            next: Micros(0),
            last: 0,
            open_probe: None,
            steps: VecDeque::new(),
        }
    }

    /// Whether `server` is a live peer.
    #[must_use]
    pub fn knows(&self, server: ServerId) -> bool {
        self.addresses_of(server).is_some()
    }

    /// The addresses of a live peer.
    pub(super) fn addresses_of(&self, server: ServerId) -> Option<&[String]> {
        // The server list is ordered by id.
        let at = self.peers.binary_search_by_key(&server, |peer| peer.0).ok()?;
        Some(&self.peers[at].1)
    }

    /// The peers that this server probes, with their addresses: those with the next ids.
    pub(super) fn probed(&self) -> impl Iterator<Item = &(ServerId, Vec<String>)> {
        let (below, above) =
            self.peers.split_at(self.peers.partition_point(|peer| peer.0 < self.me));
        above.iter().chain(below).take(MAX_PROBED)
    }

    /// Whether no probe waits for its answer.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.open_probe.is_none()
    }

    /// Replaces the peers with the live servers of `list`, if the list is newer.
    pub fn take_list(&mut self, list: &ServerList) {
        if list.version <= self.version {
            return;
        }
        self.version = list.version;
        let others = list.servers.iter().filter(|entry| entry.server != self.me);
        let live = others.filter(|entry| entry.state != ServerState::Crashed);
        self.peers = live.map(|entry| (entry.server, entry.addresses.clone())).collect();
        self.open_probe = self.open_probe.filter(|open_probe| self.knows(open_probe.server));
    }

    /// Handles timers. Call it every few milliseconds, then drain [`Prober::poll_step`].
    pub fn handle_tick(&mut self, now: Micros) {
        let before = self.ticked.replace(now).unwrap_or(now);
        if let Some(open_probe) = &mut self.open_probe {
            if now.since(before) >= PROBE_PAUSE && !open_probe.renewed {
                open_probe.since = now;
                open_probe.renewed = true;
            } else if now.since(open_probe.since) >= PROBE_TIMEOUT {
                let server = open_probe.server;
                self.open_probe = None;
                self.report_suspect(server, Symptom::Silent);
            }
        }
        if self.open_probe.is_none() && now >= self.next {
            self.probe(now);
        }
    }

    fn probe(&mut self, now: Micros) {
        // Add jitter, so that the probes of a cluster that started at once spread out.
        let mean = PROBE_ROUND.checked_div(self.peers.len() as u32).unwrap_or_default();
        let interval = mean.max(PROBE_INTERVAL) - PROBE_INTERVAL / 4;
        let spread = self.random.below((PROBE_INTERVAL / 2).as_micros() as u64);
        self.next = now + interval + Duration::from_micros(spread);
        // Round-robin bounds the time until a failing link is noticed.
        let turn = self.last.checked_rem(self.peers.len().min(MAX_PROBED) as u64);
        let Some((server, addresses)) = turn.and_then(|at| self.probed().nth(at as usize)).cloned()
        else {
            return;
        };
        assert!(self.open_probe.is_none(), "at most one probe is in flight");
        assert_ne!(server, self.me, "a server does not probe itself");
        self.last += 1;
        let number = self.last;
        self.open_probe = Some(OpenProbe { number, server, since: now, renewed: false });
        self.steps.push_back(ProbeStep::Probe { number, server, addresses });
    }

    /// Handles the answer to the probe `number`.
    pub fn handle_answer(&mut self, number: u64) {
        self.open_probe = self.open_probe.filter(|open_probe| open_probe.number != number);
    }

    /// Reports that a probe failed with `symptom`. The prober detects timeouts itself.
    pub fn handle_failed(&mut self, number: u64, symptom: Symptom) {
        if let Some(open_probe) = self.open_probe.take_if(|open_probe| open_probe.number == number)
        {
            self.report_suspect(open_probe.server, symptom);
        }
    }

    /// Reports that a connection to `server` closed unexpectedly.
    pub fn handle_closed(&mut self, server: ServerId) {
        self.report_suspect(server, Symptom::Closed);
    }

    /// The next action that the caller must perform.
    pub fn poll_step(&mut self) -> Option<ProbeStep> {
        self.steps.pop_front()
    }

    /// Queues a suspicion, unless one is already queued for this server.
    fn report_suspect(&mut self, server: ServerId, symptom: Symptom) {
        let is_same = |step: &ProbeStep| matches!(step, ProbeStep::Report(Request::Suspect { server: queued, .. }) if *queued == server);
        if self.knows(server) && !self.steps.iter().any(is_same) {
            self.steps.push_back(ProbeStep::Report(Request::Suspect {
                server,
                by: self.me,
                symptom,
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::coordinator::{Roles, ServerEntry};

    use super::*;

    const ME: ServerId = ServerId(1);
    const TICK: Duration = Duration::from_millis(10);

    fn entry(id: u64, state: ServerState) -> ServerEntry {
        ServerEntry {
            server: ServerId(id),
            roles: Roles { master: true, backup: true },
            addresses: vec![format!("server-{id}")],
            state,
            replaces: None,
            recovered: false,
            name: None,
        }
    }

    fn list(version: u64, servers: &[(u64, ServerState)]) -> ServerList {
        let servers = servers.iter().map(|(id, state)| entry(*id, *state));
        ServerList {
            version: ListVersion(version),
            servers: servers.collect(),
            ..ServerList::default()
        }
    }

    fn prober() -> Prober {
        let mut prober = Prober::new(ME, 7);
        let up = |id| (id, ServerState::Up);
        prober.take_list(&list(1, &[up(1), up(2), up(3), up(4)]));
        prober
    }

    /// Ticks for `time`, and calls `answer` for each probe. Returns the symptoms and the probed
    /// servers.
    fn run(
        prober: &mut Prober,
        from: Micros,
        time: Duration,
        mut answer: impl FnMut(&mut Prober, u64, ServerId),
    ) -> (Vec<(ServerId, Symptom)>, Vec<ServerId>) {
        let mut reports = Vec::new();
        let mut probed = Vec::new();
        let mut now = from;
        while now < from + time {
            prober.handle_tick(now);
            while let Some(step) = prober.poll_step() {
                match step {
                    ProbeStep::Probe { number, server, .. } => {
                        probed.push(server);
                        answer(prober, number, server);
                    }
                    ProbeStep::Report(Request::Suspect { server, by, symptom }) => {
                        assert_eq!(by, ME);
                        reports.push((server, symptom));
                    }
                    ProbeStep::Report(other) => panic!("{other:?}"),
                }
            }
            now = now + TICK;
        }
        (reports, probed)
    }

    #[test]
    fn all_others_are_probed_at_the_interval_and_nobody_who_answers_is_told_of() {
        let mut prober = prober();
        let time = PROBE_ROUND / 3 * 100;
        let (reports, probed) = run(&mut prober, Micros(0), time, |prober, number, _| {
            prober.handle_answer(number);
        });
        assert_eq!(reports, []);
        assert!((85..=115).contains(&probed.len()), "{}", probed.len());
        for server in [2, 3, 4].map(ServerId) {
            let count = probed.iter().filter(|peer| **peer == server).count();
            assert!((18..=52).contains(&count), "{server}: {count}");
        }
        assert!(!probed.contains(&ME));
    }

    #[test]
    fn one_that_is_silent_is_told_of_once_for_each_probe() {
        let mut prober = prober();
        let silent = ServerId(3);
        let time = PROBE_ROUND / 3 * 50;
        let (reports, probed) = run(&mut prober, Micros(0), time, |prober, number, server| {
            if server != silent {
                prober.handle_answer(number);
            }
        });
        let count = probed.iter().filter(|peer| **peer == silent).count();
        assert!(reports.iter().all(|report| *report == (silent, Symptom::Silent)));
        assert!(count > 5 && (count - 1..=count).contains(&reports.len()));
    }

    #[test]
    fn a_refused_probe_is_told_at_once_and_an_answer_comes_too_late_for_another_probe() {
        let mut prober = prober();
        let (reports, _) = run(&mut prober, Micros(0), TICK, |prober, number, _| {
            prober.handle_failed(number + 1, Symptom::Refused);
            prober.handle_answer(number + 1);
            prober.handle_failed(number, Symptom::Refused);
            prober.handle_failed(number, Symptom::Refused);
        });
        assert_eq!(reports.len(), 1);
        assert_eq!(reports[0].1, Symptom::Refused);
    }

    #[test]
    fn its_own_pause_is_nobodys_silence() {
        let mut prober = prober();
        let never = |_: &mut Prober, _, _| ();
        let (_, probed) = run(&mut prober, Micros(0), TICK, never);
        assert_eq!(probed.len(), 1);
        // The prober was paused for ten seconds, and the answer waits in the socket.
        let woken = Micros(10_000_000);
        prober.handle_tick(woken);
        assert_eq!(prober.poll_step(), None);
        prober.handle_answer(1);
        let (reports, _) = run(&mut prober, woken + TICK, PROBE_TIMEOUT, never);
        assert_eq!(reports, []);
    }

    #[test]
    fn one_whose_ticks_are_always_late_notices_silence_all_the_same() {
        let mut prober = prober();
        let mut reports = 0;
        for tick in 0..200 {
            prober.handle_tick(Micros(tick * 40_000));
            while let Some(step) = prober.poll_step() {
                reports += u32::from(matches!(step, ProbeStep::Report(_)));
            }
        }
        assert!(reports > 20, "{reports}");
    }

    #[test]
    fn the_dead_are_neither_probed_nor_told_of() {
        let mut prober = prober();
        let (_, probed) = run(&mut prober, Micros(0), TICK, |_, _, _| ());
        let dead = probed[0];
        let state = |id| {
            if ServerId(id) == dead { (id, ServerState::Crashed) } else { (id, ServerState::Up) }
        };
        prober.take_list(&list(2, &[1, 2, 3, 4].map(state)));
        prober.take_list(&list(1, &[1, 2, 3, 4].map(|id| (id, ServerState::Up))));
        prober.handle_closed(dead);
        let time = PROBE_ROUND / 2 * 20;
        let (reports, probed) = run(&mut prober, Micros(10_000), time, |prober, number, _| {
            prober.handle_answer(number);
        });
        assert_eq!(reports, []);
        assert!(probed.len() > 10 && !probed.contains(&dead));
    }

    #[test]
    fn a_closed_connection_is_told_of_at_once() {
        let mut prober = prober();
        prober.handle_closed(ServerId(2));
        prober.handle_closed(ServerId(2));
        prober.handle_closed(ServerId(4));
        let (reports, _) = run(&mut prober, Micros(0), TICK, |_, _, _| ());
        let closed = |id| (ServerId(id), Symptom::Closed);
        assert_eq!(reports, [closed(2), closed(4)]);
    }
}
