//! Failure detection: suspects silent servers, probes them, and judges them dead.
//!
//! # Invariants
//! 1. A heartbeat, a report or any reply clears a suspicion, however late it is.
//! 2. A server is declared crashed only after it had time to answer several probes and did not.
//! 3. Silence counts only while this coordinator runs and leads. Timers restart after an election
//!    or a pause (SAFETY 8), and time without CPU is subtracted ([`Liveness::starved`]).
//! 4. Another server's report only starts a suspicion, at most once per [`REPORT_SPACING`]. The
//!    leader's own probes decide (SAFETY 10).
//! 5. Where living processes have stalled lately, a silent server gets more time ([`Grace`]).

use std::time::Duration;

use ramkeep_wire::coordinator::{Heartbeat, SuspicionCounts};
use ramkeep_wire::{ListVersion, Micros, ProtocolVersion};

use super::copies::CopyWatch;
use super::cuts::LinkWatch;
use crate::limits::{
    CLOSED_CRASH_AFTER, GRACE_FADES, GRACE_PER_STALL, LEAST_GRACE, MIN_PROBES, MOST_GRACE,
    PROBE_CLOSED_EVERY, PROBE_EVERY, REPORT_SPACING,
};

/// How long a server may stay silent after its heartbeats are overdue.
#[derive(Debug, Default)]
pub(super) struct Grace {
    /// When all stalls so far are forgotten.
    faded: Micros,
}

impl Grace {
    /// A living process, this one or a server, was late by `stall`.
    pub(super) fn stalled(&mut self, now: Micros, stall: Duration) {
        let grace = (stall * GRACE_PER_STALL).min(MOST_GRACE);
        self.faded = self.faded.max(now + grace * GRACE_FADES);
    }

    /// The grace while `suspected` of `all` servers are suspected. If most are, the likely cause is
    /// the leader's own network.
    pub(super) fn at(&self, now: Micros, suspected: usize, all: usize) -> Duration {
        match 2 * suspected > all {
            true => MOST_GRACE,
            false => (self.faded.since(now) / GRACE_FADES).max(LEAST_GRACE),
        }
    }
}

/// The leader's unreplicated knowledge of a living server.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    heard: Micros,
    suspicion: Option<Suspicion>,
    /// When another server's report last started a suspicion.
    reported: Option<Micros>,
    pub(super) counts: SuspicionCounts,
    /// The last report.
    pub(super) heartbeat: Option<Heartbeat>,
    /// Where its copies are.
    pub(super) copies: CopyWatch,
    /// Which of its links fail.
    pub(super) links: LinkWatch,
    /// The newest version that it speaks, once it has reported.
    pub(super) version: Option<ProtocolVersion>,
    /// The newest server list that it is known to have.
    pub(super) confirmed: ListVersion,
    /// Its crash has been proposed.
    pub(super) declaring: bool,
}

#[derive(Debug, Default)]
struct Suspicion {
    since: Micros,
    probes: u32,
    last_probe: Option<Micros>,
    closed_since: Option<Micros>,
    refused: u32,
}

/// What to do about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DetectorVerdict {
    /// Nothing.
    Fine,
    /// Probe the server now.
    Probe,
    /// Wait for the answer to the last probe.
    Wait,
    /// The server is dead.
    Dead,
}

impl Liveness {
    pub(super) fn new(now: Micros) -> Self {
        Self { heard: now, ..Self::default() }
    }

    /// A server that has always been silent, for a planted fault.
    pub(super) fn long_silent() -> Self {
        let mut watch = Self::new(Micros(0));
        watch.suspect(Micros(0));
        (0..MIN_PROBES).for_each(|_| watch.probed(Micros(0)));
        watch
    }

    /// Restarts the silence timer and clears any suspicion.
    pub(super) fn hear(&mut self, now: Micros) {
        self.heard = now;
        self.suspicion = None;
    }

    /// For how long the server has been silent; zero before its first report.
    pub(super) fn silence(&self, now: Micros) -> Duration {
        match self.heartbeat {
            Some(_) => now.since(self.heard),
            None => Duration::ZERO,
        }
    }

    pub(super) fn is_suspected(&self) -> bool {
        self.suspicion.is_some()
    }

    /// Whether its port has refused a connection during this suspicion.
    pub(super) fn has_ended(&self) -> bool {
        self.suspicion.as_ref().is_some_and(|suspicion| suspicion.refused > 0)
    }

    /// Subtracts `late` from the silence, because this coordinator did not run for that long.
    /// Refused connections still count.
    pub(super) fn starved(&mut self, late: Duration) {
        self.heard = self.heard + late;
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.since = suspicion.since + late;
            suspicion.last_probe = suspicion.last_probe.map(|at| at + late);
        }
    }

    /// Starts a suspicion, unless there is one.
    pub(super) fn suspect(&mut self, now: Micros) {
        if self.suspicion.is_none() {
            self.counts.suspicions += 1;
            self.suspicion = Some(Suspicion { since: now, ..Suspicion::default() });
        }
    }

    /// Another server reports this one as dead. Returns whether that started a suspicion.
    pub(super) fn report(&mut self, now: Micros) -> bool {
        self.counts.reports += 1;
        let lately = |at: Micros| now < at + REPORT_SPACING;
        if self.suspicion.is_some() || self.reported.is_some_and(lately) {
            return false;
        }
        self.reported = Some(now);
        self.suspect(now);
        true
    }

    /// A connection to the server closed.
    pub(super) fn closed(&mut self, now: Micros) {
        self.suspect(now);
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.closed_since.get_or_insert(now);
        }
    }

    /// No process listens at its address.
    pub(super) fn refused(&mut self, now: Micros) {
        self.closed(now);
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.refused += 1;
        }
    }

    /// A probe goes out.
    pub(super) fn probed(&mut self, now: Micros) {
        self.counts.probes += 1;
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.probes += 1;
            suspicion.last_probe = Some(now);
        }
    }

    /// Judges the server. Silence makes it suspected after `suspect_after`, and dead `grace` later.
    pub(super) fn judge(
        &mut self,
        now: Micros,
        suspect_after: Duration,
        grace: Duration,
    ) -> DetectorVerdict {
        if self.suspicion.is_none() && now.since(self.heard) >= suspect_after {
            self.suspect(now);
        }
        let Some(suspicion) = &self.suspicion else {
            return DetectorVerdict::Fine;
        };
        let spacing = suspicion.spacing();
        if suspicion.last_probe.is_none_or(|at| now >= at + spacing) {
            // The last probe had its time to be answered.
            // A server that has not reported yet may still be starting, or looking for this leader.
            let grace = self.heartbeat.as_ref().map_or(MOST_GRACE, |_| grace);
            let is_silent = now.since(self.heard) >= suspect_after + grace;
            return if suspicion.probes >= MIN_PROBES && (is_silent || suspicion.is_refused(now)) {
                DetectorVerdict::Dead
            } else {
                DetectorVerdict::Probe
            };
        }
        DetectorVerdict::Wait
    }

    /// When to judge the server next.
    pub(super) fn due(&self, suspect_after: Duration) -> Micros {
        match &self.suspicion {
            None => self.heard + suspect_after,
            Some(suspicion) => {
                suspicion.last_probe.map_or(suspicion.since, |at| at + suspicion.spacing())
            }
        }
    }
}

impl Suspicion {
    /// The interval between probes. It is shorter once a connection has closed.
    fn spacing(&self) -> Duration {
        if self.closed_since.is_some() { PROBE_CLOSED_EVERY } else { PROBE_EVERY }
    }

    fn is_refused(&self, now: Micros) -> bool {
        let closed = |since: Micros| now.since(since) >= CLOSED_CRASH_AFTER;
        self.refused >= MIN_PROBES && self.closed_since.is_some_and(closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUSPECT: Duration = Duration::from_millis(500);

    /// Judges every 10 ms until the server is dead or `until`; probes meet `answer`.
    fn run(
        watch: &mut Liveness,
        from: u64,
        until: u64,
        mut probe: impl FnMut(&mut Liveness, Micros),
    ) -> Option<u64> {
        for ms in (from..until).step_by(10) {
            let now = Micros(ms * 1_000);
            match watch.judge(now, SUSPECT, LEAST_GRACE) {
                DetectorVerdict::Dead => return Some(ms),
                DetectorVerdict::Probe => {
                    watch.probed(now);
                    probe(watch, now);
                }
                DetectorVerdict::Fine | DetectorVerdict::Wait => {}
            }
        }
        None
    }

    #[test]
    fn a_silent_server_is_probed_and_then_dead() {
        let mut watch = Liveness::new(Micros(0));
        watch.heartbeat = Some(Heartbeat::of(ramkeep_wire::ServerId(1)));
        let mut probes = 0;
        let dead = run(&mut watch, 0, 10_000, |_, _| probes += 1).unwrap();
        assert_eq!(dead, 800);
        assert!(probes >= MIN_PROBES);
    }

    #[test]
    fn the_grace_grows_with_stalls_and_fades_again() {
        let mut grace = Grace::default();
        let ms = Duration::from_millis;
        grace.stalled(Micros(0), ms(100));
        assert_eq!(grace.at(Micros(0), 2, 4), LEAST_GRACE);
        assert_eq!(grace.at(Micros(0), 3, 4), MOST_GRACE);
        grace.stalled(Micros(0), ms(12_000));
        grace.stalled(Micros(0), ms(1));
        let after = [0, 30, 60].map(|seconds| grace.at(Micros(seconds * 1_000_000), 1, 4));
        assert_eq!(after, [MOST_GRACE, ms(1_000), LEAST_GRACE]);
    }

    #[test]
    fn a_closed_port_is_dead_sooner() {
        let mut watch = Liveness::new(Micros(0));
        watch.closed(Micros(0));
        let dead = run(&mut watch, 0, 10_000, Liveness::refused).unwrap();
        assert!((150..200).contains(&dead), "{dead}");
    }

    #[test]
    fn a_port_that_refused_once_is_not_yet_closed() {
        let mut watch = Liveness::new(Micros(0));
        watch.closed(Micros(0));
        let mut refuses = true;
        let dead = run(&mut watch, 0, 10_000, |watch, now| {
            if std::mem::take(&mut refuses) {
                watch.refused(now);
            }
        });
        assert!(dead.unwrap() >= 2_000, "{dead:?}");
    }

    #[test]
    fn a_closed_connection_alone_is_not_death() {
        let mut watch = Liveness::new(Micros(0));
        watch.closed(Micros(0));
        assert_eq!(run(&mut watch, 0, 10_000, Liveness::hear), None);
    }

    #[test]
    fn what_others_say_is_verified_at_a_bounded_pace() {
        let mut watch = Liveness::new(Micros(0));
        let mut verified = 0;
        for ms in 0..1_000 {
            let now = Micros(ms * 1_000);
            verified += u32::from(watch.report(now));
            // It answers at once.
            watch.hear(now);
        }
        assert_eq!(verified, 10);
        assert_eq!((watch.counts.reports, watch.counts.suspicions), (1_000, 10));
    }

    #[test]
    fn others_say_so_and_still_the_leaders_own_probes_decide() {
        let mut watch = Liveness::new(Micros(0));
        let dead = run(&mut watch, 0, 10_000, |watch, now| {
            watch.report(now);
        });
        assert!(dead.unwrap() >= 2_000, "{dead:?}");
        let mut watch = Liveness::new(Micros(0));
        let mut reporting = |from| {
            watch.report(Micros(from * 1_000));
            run(&mut watch, from, from + 1_000, Liveness::hear)
        };
        assert!((0..100).all(|second| reporting(second * 1_000).is_none()));
    }

    #[test]
    fn time_in_which_the_coordinator_did_not_run_is_nobodys_silence() {
        let mut watch = Liveness::new(Micros(0));
        watch.report(Micros(0));
        assert_eq!(run(&mut watch, 0, 1_900, |_, _| ()), None);
        // Again and again it runs for 10 ms of 900, each time before the answers reach it.
        for round in 0..10 {
            watch.starved(Duration::from_millis(890));
            let from = 1_900 + 900 * round + 890;
            assert_eq!(run(&mut watch, from, from + 10, |_, _| ()), None);
        }
        let dead = run(&mut watch, 10_900, 20_000, |_, _| ());
        assert!(dead.is_some());
    }

    #[test]
    fn sleep_of_the_coordinator_is_not_silence_of_the_server() {
        let mut watch = Liveness::new(Micros(0));
        assert_eq!(run(&mut watch, 0, 2_000, |_, _| ()), None, "suspected only");
        watch.hear(Micros(60_000_000));
        assert_eq!(watch.judge(Micros(60_000_000), SUSPECT, LEAST_GRACE), DetectorVerdict::Fine);
    }
}
