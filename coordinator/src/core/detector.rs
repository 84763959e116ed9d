//! Failure detection: suspects silent servers, probes them, and decides when they are dead.
//!
//! A false alarm costs a recovery, and a slow verdict lengthens an outage. A closed port is strong
//! evidence, so it is judged fast. Silence may only be a busy machine, so it gets a *grace*:
//!
//! ```text
//! healthy ──silent for 500 ms, a closed connection, or a report──> suspected: probed
//!    ^────────────────────── any sign of life ─────────────────────────┤
//! dead <── 3 probes refused and 150 ms, or 3 unanswered and the grace ─┘
//! ```
//!
//! By default a hung server is dead after 500 + 300 ms. If a live process has just stalled for 400 ms,
//! the grace is three times that, 1.2 s. It then shrinks by 1 s in 30 s.
//!
//! # Invariants
//! 1. A heartbeat, a report or any reply clears a suspicion, however late it is.
//! 2. A server is declared crashed only after it had time to answer several probes and did not.
//! 3. Silence counts only while this coordinator runs and leads. Timers restart after an election
//!    or a pause (rule `new-leader-restarts-timers`), and time without CPU is subtracted ([`Liveness::starved`]).
//! 4. Another server's report only starts a suspicion, at most once per [`MIN_REPORT_INTERVAL`]. The
//!    leader's own probes decide (rule `bound-suspicion`).
//! 5. Where live processes have stalled lately, a silent server gets more time ([`Grace`]).
//!
//! # Limits
//! - A new leader knows of no stalls, so it waits 300 ms longer before it declares a silent server
//!   crashed.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::coordinator::{CRASH_HOLD, Heartbeat, ServerState, SuspicionCounts};
use ramkeep_wire::memory::MemoryAccount;
use ramkeep_wire::{ListVersion, Micros, ProtocolVersion, ServerId};

use crate::limits::{
    CLOSED_PORT_TIMEOUT, CLOSED_PROBE_INTERVAL, GRACE_AFTER_ELECTION, GRACE_DECAY, GRACE_PER_STALL,
    MAX_GRACE, MIN_GRACE, MIN_PROBES, MIN_REPORT_INTERVAL, PAUSE_THRESHOLD, PROBE_INTERVAL,
    STARVATION_THRESHOLD,
};
use crate::state::State;

/// The leader's watch over all live servers, with their last reports.
#[derive(Debug, Default)]
pub(super) struct FailureDetector {
    watches: BTreeMap<ServerId, Liveness>,
    grace: Grace,
    /// No silent server is declared crashed until then, because the cluster is stopping.
    holds_crashes_until: Micros,
}

impl FailureDetector {
    /// Starts watching new servers, and stops watching crashed ones. Returns their last reports.
    pub(super) fn follow(&mut self, now: Micros, state: &State) -> Vec<Heartbeat> {
        planted::hook!(TIMERS_NOT_AFRESH if self.watches.is_empty() => self.watches.extend(state.servers().live().map(|(id, _)| (id, Liveness::long_silent()))));
        for (server, _) in state.servers().live() {
            self.watches.entry(server).or_insert_with(|| Liveness::new(now));
        }
        let crashed = self.watches.extract_if(.., |server, _| state.live_server(*server).is_err());
        crashed.filter_map(|(_, watch)| watch.heartbeat).collect()
    }

    /// The watch of a live server, for passing evidence to it.
    pub(super) fn watch(&mut self, server: ServerId) -> Option<&mut Liveness> {
        self.watches.get_mut(&server)
    }

    /// Discounts the time in which this process was paused or had no CPU. Its last input came at
    /// `last`, and its tick is `late`. Returns whether it was paused.
    pub(super) fn discount_stall(&mut self, now: Micros, last: Micros, late: Duration) -> bool {
        self.grace.stalled(now, late);
        // Heartbeats may wait unread in the sockets, so this silence says nothing about the servers.
        let was_paused = now.since(last) >= PAUSE_THRESHOLD;
        if was_paused {
            self.watches.values_mut().for_each(|watch| watch.mark_alive(now));
        } else if late >= STARVATION_THRESHOLD {
            self.watches.values_mut().for_each(|watch| watch.starved(late));
        }
        was_paused
    }

    /// Records a server's sign of life, and how late it came. Returns whether it is watched.
    pub(super) fn heard(&mut self, now: Micros, state: &State, server: ServerId) -> bool {
        let Some(watch) = self.watches.get_mut(&server) else { return false };
        self.grace.stalled(now, watch.silence(now).saturating_sub(state.heartbeat_interval()));
        watch.mark_alive(now);
        true
    }

    pub(super) fn record_heartbeat(
        &mut self,
        report: Heartbeat,
        account: Option<MemoryAccount>,
        version: ProtocolVersion,
    ) {
        if let Some(watch) = self.watch(report.server) {
            watch.account = report
                .master
                .map(|stats| account.unwrap_or_else(|| MemoryAccount::from_stats(&stats)));
            watch.heartbeat = Some(report);
            watch.version = Some(version);
        }
    }

    pub(super) fn record_plan(&mut self, server: ServerId, planned_log: u64) {
        if let Some(watch) = self.watch(server) {
            watch.planned_log = Some(planned_log);
        }
    }

    /// Records that a server has this version of the server list. Returns whether that is news.
    pub(super) fn confirm_list(&mut self, server: ServerId, version: ListVersion) -> bool {
        let behind = self.watch(server).filter(|watch| watch.confirmed < version);
        behind.map(|watch| watch.confirmed = version).is_some()
    }

    /// Records whether a server's crash is proposed. Returns whether that changed.
    pub(super) fn set_declaring(&mut self, server: ServerId, declaring: bool) -> bool {
        let changed = self.watch(server).filter(|watch| watch.declaring != declaring);
        changed.map(|watch| watch.declaring = declaring).is_some()
    }

    /// Suspends declarations of crashes for [`CRASH_HOLD`], because the cluster is stopping.
    pub(super) fn hold_crashes(&mut self, now: Micros) {
        planted::hook!(IGNORE_CRASH_HOLD => return);
        self.holds_crashes_until = now + CRASH_HOLD;
    }

    pub(super) fn holds_crashes(&self, now: Micros) -> bool {
        now < self.holds_crashes_until
    }

    /// Those of these servers whose crash is not being declared.
    pub(super) fn staying_among(&self, servers: &[ServerId]) -> Vec<ServerId> {
        servers.iter().copied().filter(|server| !self.is_declaring(*server)).collect()
    }

    /// Checks all servers. Returns those to probe, and those to declare crashed. The last of the `scarce`
    /// servers is only probed.
    pub(super) fn check(
        &mut self,
        now: Micros,
        state: &State,
        lacks_coordinator: bool,
        scarce: &[ServerId],
    ) -> (Vec<ServerId>, Vec<ServerId>) {
        let suspected = self.watches.values().filter(|watch| watch.is_suspected()).count();
        let grace = self.grace.at(now, suspected, self.watches.len());
        let reported = self.watches.values().filter(|watch| watch.heartbeat.is_some()).count();
        let have_most_reported = 2 * reported > self.watches.len();
        // Its memory may have a last copy, and no other server could take over (rule `keep-the-last-copy`).
        let spares_last = state.replicas() > 0
            && self.watches.len() == 1
            && !self.watches.keys().any(|server| self.has_ended(*server));
        let mut staying = self.staying_among(scarce);
        let mut probed = Vec::new();
        let mut dead = Vec::new();
        for (server, watch) in self.watches.iter_mut().filter(|(_, watch)| !watch.declaring) {
            let is_up =
                || state.live_server(*server).is_ok_and(|found| found.state == ServerState::Up);
            let first_grace = match lacks_coordinator && have_most_reported && is_up() {
                // It may have failed with the last leader's machine.
                true => grace.max(GRACE_AFTER_ELECTION),
                // It may still be starting, or looking for this leader.
                false => MAX_GRACE,
            };
            let is_held = now < self.holds_crashes_until || spares_last || staying == [*server];
            match watch.check_liveness(now, state.suspect_after(), grace, first_grace) {
                DetectorVerdict::Healthy | DetectorVerdict::Wait => {}
                DetectorVerdict::Dead if !is_held => {
                    watch.declaring = true;
                    staying.retain(|other| other != server);
                    dead.push(*server);
                }
                DetectorVerdict::Probe | DetectorVerdict::Dead => {
                    watch.probed(now);
                    probed.push(*server);
                }
            }
        }
        (probed, dead)
    }

    /// When the next check is due. That is soon enough for idle time not to look like a pause.
    pub(super) fn due(&self, now: Micros, state: &State) -> Option<Micros> {
        let awake = (!self.watches.is_empty()).then(|| now + PAUSE_THRESHOLD / 2);
        let watches = self.watches.values().filter(|watch| !watch.declaring);
        watches.map(|watch| watch.due(state.suspect_after())).chain(awake).min()
    }

    pub(super) fn is_watched(&self, server: ServerId) -> bool {
        self.watches.contains_key(&server)
    }

    pub(super) fn is_suspected(&self, server: ServerId) -> bool {
        self.watches.get(&server).is_some_and(Liveness::is_suspected)
    }

    pub(super) fn is_declaring(&self, server: ServerId) -> bool {
        self.watches.get(&server).is_some_and(|watch| watch.declaring)
    }

    /// Whether a server's port has refused a connection during its suspicion.
    pub(super) fn has_ended(&self, server: ServerId) -> bool {
        let suspicion = self.watches.get(&server).and_then(|watch| watch.suspicion.as_ref());
        suspicion.is_some_and(|suspicion| suspicion.refused > 0)
    }

    pub(super) fn counts(&self, server: ServerId) -> SuspicionCounts {
        self.watches.get(&server).map(|watch| watch.counts).unwrap_or_default()
    }

    pub(super) fn heartbeat(&self, server: ServerId) -> Option<&Heartbeat> {
        self.watches.get(&server)?.heartbeat.as_ref()
    }

    /// The account of a master's memory, from its last heartbeat.
    pub(super) fn account(&self, server: ServerId) -> Option<&MemoryAccount> {
        self.watches.get(&server)?.account.as_ref()
    }

    pub(super) fn planned_log(&self, server: ServerId) -> Option<u64> {
        self.watches.get(&server)?.planned_log
    }

    pub(super) fn version(&self, server: ServerId) -> Option<ProtocolVersion> {
        self.watches.get(&server)?.version
    }

    /// The newest server list that a watched server is known to have.
    pub(super) fn known_to(&self, server: ServerId) -> Option<ListVersion> {
        Some(self.watches.get(&server)?.confirmed)
    }

    /// The newest list that every server uses. A server that was declared crashed may use an older
    /// list until it is fenced.
    pub(super) fn known_to_all(&self, state: &State) -> ListVersion {
        let mut servers = state.servers().iter();
        if servers.any(|(_, server)| server.is_crashed() && !server.fenced) {
            return ListVersion(0);
        }
        let heard = self.watches.values().map(|watch| watch.confirmed);
        heard.min().unwrap_or(state.list_version())
    }

    /// The newest list whose crashed masters get nothing more from any live backup. A backup need
    /// not confirm crashes from before it enlisted: a dead master can learn of that backup only
    /// from a list that also reports its own crash, and then it stops. Leases granted by an earlier
    /// process with the same directory end within one lease from now. So a backup that enlists and
    /// then stays silent does not delay fencing.
    pub(super) fn known_to_backups(&self, state: &State) -> Option<ListVersion> {
        let heard = self.watches.iter().filter_map(|(server, watch)| {
            let found = state.servers().by_id(*server)?;
            let mut since = found.enlisted_in;
            planted::hook!(NEWCOMERS_HAVE_HEARD_NOTHING => since = ListVersion(0));
            found.roles.backup.then_some(watch.confirmed.max(since))
        });
        Some(heard.min().unwrap_or(state.list_version()))
    }
}

/// How long a server may stay silent after its heartbeats are overdue.
#[derive(Debug, Default)]
struct Grace {
    /// When the effect of all past stalls has decayed to zero.
    decayed_at: Micros,
}

impl Grace {
    /// Records that a live process, this one or a server, was late by `stall`.
    fn stalled(&mut self, now: Micros, stall: Duration) {
        let grace = (stall * GRACE_PER_STALL).min(MAX_GRACE);
        self.decayed_at = self.decayed_at.max(now + grace * GRACE_DECAY);
    }

    /// The grace while `suspected` of `all` servers are suspected. If most are, the likely cause is
    /// the leader's own network.
    fn at(&self, now: Micros, suspected: usize, all: usize) -> Duration {
        if 2 * suspected > all {
            MAX_GRACE
        } else {
            (self.decayed_at.since(now) / GRACE_DECAY).max(MIN_GRACE)
        }
    }
}

/// The leader's unreplicated knowledge of a live server.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    last_seen: Micros,
    suspicion: Option<Suspicion>,
    /// When another server's report last started a suspicion.
    reported: Option<Micros>,
    counts: SuspicionCounts,
    /// The last report.
    heartbeat: Option<Heartbeat>,
    /// The memory of its master in that report.
    account: Option<MemoryAccount>,
    /// Its [planned log](ramkeep_wire::ram::planned_data), if it has one.
    planned_log: Option<u64>,
    /// The newest version that it speaks, once it has reported.
    version: Option<ProtocolVersion>,
    /// The newest server list that it is known to have.
    confirmed: ListVersion,
    /// Its crash has been proposed.
    declaring: bool,
}

#[derive(Debug, Default)]
struct Suspicion {
    since: Micros,
    probes: u32,
    last_probe: Option<Micros>,
    closed_since: Option<Micros>,
    refused: u32,
}

/// The detector's verdict on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DetectorVerdict {
    /// The server is not suspected.
    Healthy,
    /// Probe the server now.
    Probe,
    /// Wait for the answer to the last probe.
    Wait,
    /// The server is dead.
    Dead,
}

impl Liveness {
    fn new(now: Micros) -> Self {
        Self { last_seen: now, ..Self::default() }
    }

    /// A server that has always been silent, for a planted fault.
    fn long_silent() -> Self {
        let mut watch = Self::new(Micros(0));
        watch.suspect(Micros(0));
        (0..MIN_PROBES).for_each(|_| watch.probed(Micros(0)));
        watch
    }

    /// Restarts the silence timer and clears any suspicion.
    pub(super) fn mark_alive(&mut self, now: Micros) {
        self.last_seen = now;
        self.suspicion = None;
    }

    /// The length of the server's silence; zero before its first report.
    fn silence(&self, now: Micros) -> Duration {
        match self.heartbeat {
            Some(_) => now.since(self.last_seen),
            None => Duration::ZERO,
        }
    }

    fn is_suspected(&self) -> bool {
        self.suspicion.is_some()
    }

    /// Subtracts `late` from the silence, because this coordinator did not run for that long.
    /// Refused connections still count.
    fn starved(&mut self, late: Duration) {
        self.last_seen = self.last_seen + late;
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
        let is_recent = |at: Micros| now < at + MIN_REPORT_INTERVAL;
        if self.suspicion.is_some() || self.reported.is_some_and(is_recent) {
            return false;
        }
        self.reported = Some(now);
        self.suspect(now);
        true
    }

    /// Records that a connection to the server closed.
    pub(super) fn closed(&mut self, now: Micros) {
        self.suspect(now);
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.closed_since.get_or_insert(now);
        }
    }

    /// Records that no process listens at the server's address.
    pub(super) fn refused(&mut self, now: Micros) {
        self.closed(now);
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.refused += 1;
        }
    }

    /// Records that a probe was sent.
    fn probed(&mut self, now: Micros) {
        self.counts.probes += 1;
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.probes += 1;
            suspicion.last_probe = Some(now);
        }
    }

    /// Checks the server. Silence makes it suspected after `suspect_after`, and dead `grace` later.
    /// Until its first report, `first_grace` applies instead.
    fn check_liveness(
        &mut self,
        now: Micros,
        suspect_after: Duration,
        grace: Duration,
        first_grace: Duration,
    ) -> DetectorVerdict {
        if self.suspicion.is_none() && now.since(self.last_seen) >= suspect_after {
            self.suspect(now);
        }
        let Some(suspicion) = &self.suspicion else {
            return DetectorVerdict::Healthy;
        };
        let spacing = suspicion.spacing();
        if suspicion.last_probe.is_none_or(|at| now >= at + spacing) {
            // The last probe had its time to be answered.
            let grace = if self.heartbeat.is_some() { grace } else { first_grace };
            let is_silent = now.since(self.last_seen) >= suspect_after + grace;
            return if suspicion.probes >= MIN_PROBES && (is_silent || suspicion.is_refused(now)) {
                DetectorVerdict::Dead
            } else {
                DetectorVerdict::Probe
            };
        }
        DetectorVerdict::Wait
    }

    /// When the next check is due.
    fn due(&self, suspect_after: Duration) -> Micros {
        match &self.suspicion {
            None => self.last_seen + suspect_after,
            Some(suspicion) => {
                suspicion.last_probe.map_or(suspicion.since, |at| at + suspicion.spacing())
            }
        }
    }
}

impl Suspicion {
    /// The interval between probes. It is shorter once a connection has closed.
    fn spacing(&self) -> Duration {
        if self.closed_since.is_some() { CLOSED_PROBE_INTERVAL } else { PROBE_INTERVAL }
    }

    fn is_refused(&self, now: Micros) -> bool {
        let closed = |since: Micros| now.since(since) >= CLOSED_PORT_TIMEOUT;
        self.refused >= MIN_PROBES && self.closed_since.is_some_and(closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUSPECT: Duration = Duration::from_millis(500);

    /// Checks every 10 ms until the server is dead or `until`. Calls `probe` for each probe.
    fn run(
        watch: &mut Liveness,
        from: u64,
        until: u64,
        mut probe: impl FnMut(&mut Liveness, Micros),
    ) -> Option<u64> {
        for ms in (from..until).step_by(10) {
            let now = Micros(ms * 1_000);
            match watch.check_liveness(now, SUSPECT, MIN_GRACE, MAX_GRACE) {
                DetectorVerdict::Dead => return Some(ms),
                DetectorVerdict::Probe => {
                    watch.probed(now);
                    probe(watch, now);
                }
                DetectorVerdict::Healthy | DetectorVerdict::Wait => {}
            }
        }
        None
    }

    #[test]
    fn a_silent_server_is_probed_and_then_dead() {
        let mut watch = Liveness::new(Micros(0));
        watch.heartbeat = Some(Heartbeat::of(ServerId(1)));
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
        assert_eq!(grace.at(Micros(0), 2, 4), MIN_GRACE);
        assert_eq!(grace.at(Micros(0), 3, 4), MAX_GRACE);
        grace.stalled(Micros(0), ms(12_000));
        grace.stalled(Micros(0), ms(1));
        let after = [0, 30, 60].map(|seconds| grace.at(Micros(seconds * 1_000_000), 1, 4));
        assert_eq!(after, [MAX_GRACE, ms(1_000), MIN_GRACE]);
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
        assert_eq!(run(&mut watch, 0, 10_000, Liveness::mark_alive), None);
    }

    #[test]
    fn what_others_say_is_verified_at_a_bounded_pace() {
        let mut watch = Liveness::new(Micros(0));
        let mut verified = 0;
        for ms in 0..1_000 {
            let now = Micros(ms * 1_000);
            verified += u32::from(watch.report(now));
            // The server answers immediately.
            watch.mark_alive(now);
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
            run(&mut watch, from, from + 1_000, Liveness::mark_alive)
        };
        assert!((0..100).all(|second| reporting(second * 1_000).is_none()));
    }

    #[test]
    fn time_in_which_the_coordinator_did_not_run_is_nobodys_silence() {
        let mut watch = Liveness::new(Micros(0));
        watch.report(Micros(0));
        assert_eq!(run(&mut watch, 0, 1_900, |_, _| ()), None);
        // The coordinator runs for 10 ms in every 900, each time before the answers reach it.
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
        watch.mark_alive(Micros(60_000_000));
        assert_eq!(
            watch.check_liveness(Micros(60_000_000), SUSPECT, MIN_GRACE, MAX_GRACE),
            DetectorVerdict::Healthy
        );
    }
}
