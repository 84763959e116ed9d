//! Finds the time that most machines show, and tells it to the others (rule `ignore-wrong-clock`).
//!
//! Answers arrive at different moments, so each reading is kept as its lead over the leader's monotonic
//! clock. Say that three wall clocks lead it by 500.0 s, 500.1 s and 7,700 s. Then the cluster's time
//! leads it by 500.1 s, and the third server is two hours ahead.
//!
//! # Without a majority
//! Without a majority of close clocks, the masters keep the time that they have. After a cold start
//! they have none, and a guess would expire objects early. So the servers stay on probation while
//! their clocks differ by 2 s or more, or while only one of three or more machines with data has
//! started (rule `never-guess-the-time`). `status` says which. Otherwise they take the earliest clock. Once all of
//! three or more machines have started, no majority is left to wait for, and they may differ by 30
//! s. One of two machines starts by its own clock, because the other may never return.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ramkeep_wire::checkup::{CLOCK_TOLERANCE, ClockReading};
use ramkeep_wire::{Micros, ServerId};

use crate::limits::{MAX_CLOCK_ROUND_TRIP, MAX_COLD_CLOCK_SPREAD, MAX_DRIFTED_CLOCK_SPREAD};
use crate::state::State;

const TOLERANCE_US: u64 = CLOCK_TOLERANCE.as_micros() as u64;
/// The votes of a machine, which its servers share. Any count up to 16 divides it.
const MACHINE_VOTES: u64 = 720_720;

/// By how many microseconds a server's clocks lead the leader's monotonic clock.
#[derive(Clone, Copy, Debug)]
struct ClockLeads {
    monotonic: i64,
    wall: i64,
    /// Its estimate of the cluster's time.
    estimate: i64,
}

/// Why the cluster has no time after a cold start (rule `never-guess-the-time`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::core) enum UnknownTime {
    #[error(
        "the clock of server {late} is {seconds} s ahead of that of server {early}, and no majority \
         says which is right: set the wrong one, or start a server on another machine"
    )]
    Disputed { early: ServerId, late: ServerId, seconds: u64 },
    #[error("no other machine has confirmed its clock: start a server on another machine")]
    Unconfirmed,
}

/// The clocks of the live servers.
#[derive(Debug, Default)]
pub(in crate::core) struct Clocks {
    leads: BTreeMap<ServerId, ClockLeads>,
    /// The lead of the cluster's time.
    agreed: Option<i64>,
    has_majority: bool,
    unknown: Option<UnknownTime>,
}

impl Clocks {
    pub(super) fn follow(&mut self, state: &State) {
        self.leads.retain(|server, _| state.live_server(*server).is_ok());
    }

    /// Takes a reading that was made between `sent` and `now`.
    pub(super) fn record(&mut self, server: ServerId, sent: Micros, now: Micros, of: ClockReading) {
        if now.since(sent) <= MAX_CLOCK_ROUND_TRIP {
            // The middle of the round trip is wrong by at most half of it.
            let lead = |reading: u64| reading.wrapping_sub(sent.0.midpoint(now.0)).cast_signed();
            let monotonic = lead(of.now.0);
            let estimate = monotonic.wrapping_add(of.origin_us);
            self.leads.insert(server, ClockLeads { monotonic, wall: lead(of.wall_us), estimate });
        }
    }

    /// Works out the cluster's time from the readings so far.
    pub(in crate::core) fn agree(&mut self, state: &State) {
        let (heard, expected) = self.count_machines(state);
        let is_outnumbered = heard == 1 && expected > 2 && state.replicas() > 0;
        let majority = self.majority(state).filter(|_| !is_outnumbered);
        self.has_majority = majority.is_some();
        self.unknown = None;
        let mut serving =
            state.servers().iter().filter(|(_, server)| server.is_ready_master()).peekable();
        if majority.is_some() || serving.peek().is_some() {
            // Two servers that disagree keep the time by which the masters have gone so far, also
            // under a new leader.
            let estimates = serving.filter_map(|(id, _)| Some(self.leads.get(&id)?.estimate));
            let before = std::mem::replace(&mut self.agreed, majority.or(estimates.min()));
            if let Some((before, agreed)) = before.zip(self.agreed) {
                log_step(agreed.saturating_sub(before) / 1_000_000);
            }
            return;
        }
        // After a cold start, any guess loses data. A clock that is ahead expires the stored objects.
        // One that is behind gives new objects deadlines that have passed when it is corrected.
        let have_drifted = heard > 2 && heard == expected;
        let limit = if have_drifted { MAX_DRIFTED_CLOCK_SPREAD } else { MAX_COLD_CLOCK_SPREAD };
        let doubt = self.dispute(limit).or(is_outnumbered.then_some(UnknownTime::Unconfirmed));
        planted::hook!(GUESS_THE_TIME => let doubt = None);
        self.unknown = doubt;
        let earliest = self.leads.values().map(|leads| leads.wall).min();
        self.agreed = earliest.filter(|_| self.unknown.is_none());
    }

    /// Why no server can be told the time.
    pub(in crate::core) fn unknown(&self) -> Option<UnknownTime> {
        self.unknown
    }

    fn dispute(&self, limit: Duration) -> Option<UnknownTime> {
        let walls = || self.leads.iter().map(|(server, leads)| (leads.wall, *server));
        let (earliest, early) = walls().min()?;
        let (latest, late) = walls().max()?;
        let seconds = latest.abs_diff(earliest) / 1_000_000;
        (seconds >= limit.as_secs()).then_some(UnknownTime::Disputed { early, late, seconds })
    }

    /// Counts the machines with a reading, and all that could vote: they run, or their data waits for
    /// its recovery.
    fn count_machines(&self, state: &State) -> (usize, usize) {
        let machine_of = |id: &ServerId| Some(state.servers().by_id(*id)?.boot.0);
        let mut machines = BTreeSet::from_iter(self.leads.keys().filter_map(machine_of));
        let heard = machines.len();
        let away = state.servers().away();
        let servers = state.servers().iter();
        let expected =
            servers.filter(|(id, it)| !it.is_crashed() || (!it.recovered && away.contains(id)));
        machines.extend(expected.map(|(_, server)| server.boot.0));
        (heard, machines.len())
    }

    /// The median wall clock, if most machines are close to it.
    fn majority(&self, state: &State) -> Option<i64> {
        // Servers on one machine read one clock, so they share one vote.
        let mut machines = BTreeMap::<_, u64>::new();
        for (_, server) in state.servers().live() {
            *machines.entry(server.boot.0).or_default() += 1;
        }
        let half = MACHINE_VOTES * machines.len() as u64 / 2;
        let mut votes = Vec::from_iter(state.servers().live().filter_map(|(id, server)| {
            Some((self.leads.get(&id)?.wall, MACHINE_VOTES / machines[&server.boot.0]))
        }));
        votes.sort_unstable();
        let mut counted = 0;
        let &(median, _) = votes.iter().find(|(_, share)| {
            counted += share;
            counted > half
        })?;
        votes.retain(|(wall, _)| wall.abs_diff(median) <= TOLERANCE_US);
        // A server that is alone while the others restart must not confirm its own clock.
        let is_confirmed = votes.len() > 1 || state.replicas() == 0;
        (is_confirmed && votes.iter().map(|(_, share)| share).sum::<u64>() > half).then_some(median)
    }

    /// What a server should add to its monotonic clock. `None` leaves that as it is.
    pub(super) fn origin(&self, server: ServerId) -> Option<i64> {
        let leads = self.leads.get(&server)?;
        let agreed = self.agreed?;
        let wanted = if leads.wall.abs_diff(agreed) <= TOLERANCE_US {
            leads.wall
        } else if self.has_majority || !self.is_set(server) {
            agreed
        } else {
            // Estimates that were set by each other would add up the errors of all round trips.
            return None;
        };
        Some(wanted.wrapping_sub(leads.monotonic))
    }

    /// Whether a server is known to go by the cluster's time.
    pub(in crate::core) fn is_set(&self, server: ServerId) -> bool {
        let known = self.leads.get(&server).zip(self.agreed);
        known.is_some_and(|(leads, agreed)| leads.estimate.abs_diff(agreed) <= TOLERANCE_US)
    }

    /// The servers whose wall clocks are wrong, and by how many microseconds each is ahead.
    pub(super) fn wrong(&self) -> impl Iterator<Item = (ServerId, i64)> {
        self.leads.iter().filter_map(|(server, leads)| {
            let ahead = leads.wall.saturating_sub(self.agreed?);
            (ahead.unsigned_abs() > TOLERANCE_US).then_some((*server, ahead))
        })
    }
}

/// Logs a step of the cluster's time. No clock is wrong afterwards, so `status` has nothing to show.
fn log_step(seconds: i64) {
    if seconds.unsigned_abs() > CLOCK_TOLERANCE.as_secs() {
        let effect = if seconds > 0 { "earlier" } else { "later" };
        tracing::warn!(
            "most clocks have jumped by {seconds} s, and the cluster's time with them: stored objects \
             expire that much {effect}"
        );
    }
}
