//! The times and durations of the steps of a recovery.
//!
//! # Invariants
//! 1. The parts of an outage add up to it: no step counts as earlier than the one before, and none
//!    as later than the end.

use std::time::{Duration, Instant};

use ramkeep_wire::coordinator::RecoveryReport;

use super::picture::{Part, REPAIR};

/// The number of steps that the coordinator reports.
const STEPS: usize = 6;
/// The names of the intervals before each step, and before the end.
const PARTS: [&str; STEPS + 1] =
    ["detect", "fence", "end", "plan", "replay", "commit", "first_read"];
/// The timeline's text for each step.
const TEXTS: [&str; STEPS] = [
    "detected: declared crashed",
    "fenced: every backup refuses its writes and lists its replicas",
    "digest: the end of its log is found, nothing is missing",
    "planned: partitions are decided",
    "replayed: the recovered data is durable",
    "committed: new owners are decided",
];

/// When each step of one recovery came.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecoverySteps([Option<Instant>; STEPS]);

impl RecoverySteps {
    /// Records a report that arrived at `at`. Returns the new steps with their times.
    pub(crate) fn record(
        &mut self,
        at: Instant,
        report: &RecoveryReport,
    ) -> Vec<(Instant, &'static str)> {
        let back = Duration::from_micros(report.since_us);
        let began = at.checked_sub(back).unwrap_or(at);
        let moments = &report.moments;
        let mut events: Vec<_> = self.detect(began).into_iter().collect();
        let reported = [
            moments.fenced_us,
            moments.end_us,
            moments.planned_us,
            moments.replayed_us,
            moments.committed_us,
        ];
        for (step, after) in (1..).zip(reported) {
            let Some(after) = after else { continue };
            let moment = began + Duration::from_micros(after);
            if self.0[step].replace(moment).is_none() {
                events.push((moment, TEXTS[step]));
            }
        }
        events
    }

    /// Records when the crash was declared. Keeps the first time, as a new leader reports a later
    /// one.
    pub(crate) fn detect(&mut self, at: Instant) -> Option<(Instant, &'static str)> {
        let is_new = self.0[0].is_none();
        self.0[0].get_or_insert(at);
        is_new.then_some((at, TEXTS[0]))
    }

    /// Records `at` as the time of the commit, unless that time is known.
    pub(crate) fn close(&mut self, at: Instant) {
        self.0[STEPS - 1].get_or_insert(at);
    }

    /// When the crash was declared.
    pub(crate) fn detected(&self) -> Option<Instant> {
        self.0[0]
    }

    /// When the last new owner was decided.
    pub(crate) fn committed(&self) -> Option<Instant> {
        self.0[STEPS - 1]
    }

    /// Splits the time from the kill until the last `read` into one part per step.
    pub(crate) fn parts(&self, killed: Instant, read: Instant) -> Vec<Part> {
        let mut from = killed;
        let ends = self.0.iter().copied().chain([Some(read)]);
        let parts = PARTS.into_iter().zip(ends).map(|(name, to)| {
            let to = to.unwrap_or(from).clamp(from, read.max(from));

            let part = Part { name, from, to };
            from = to;
            part
        });
        parts.collect()
    }
}

/// Joins the parts of an outage into the few phases that take time, under names for the picture.
pub(crate) fn phases(parts: &[Part]) -> Vec<Part> {
    let name_of = |part: &Part| match part.name {
        "detect" => "noticing the crash",
        "fence" => "waiting for its lease to end",
        "copy" => REPAIR,
        _ => "taking over its keys",
    };
    let runs = parts
        .chunk_by(|part, next| name_of(part) == name_of(next))
        .filter(|run| run.iter().any(|part| part.from < part.to));
    runs.map(|run| Part { name: name_of(&run[0]), from: run[0].from, to: run[run.len() - 1].to })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ramkeep_wire::ServerId;
    use ramkeep_wire::coordinator::RecoveryMoments;

    fn report(since_us: u64, moments: RecoveryMoments) -> RecoveryReport {
        RecoveryReport {
            master: ServerId(1),
            phase: String::new(),
            stuck: false,
            tablets: 1,
            since_us,
            moments,
            missing: None,
        }
    }

    #[test]
    fn parts_add_up_to_the_outage_whatever_was_told() {
        let killed = Instant::now();
        let after = |ms: u64| killed + Duration::from_millis(ms);
        let mut steps = RecoverySteps::default();
        let moments = RecoveryMoments { fenced_us: Some(5_000), ..<_>::default() };
        let events = steps.record(after(110), &report(10_000, moments));
        assert_eq!(events.len(), 2, "{events:?}");
        let moments = RecoveryMoments {
            fenced_us: Some(5_000),
            planned_us: Some(9_000),
            replayed_us: Some(80_000),
            committed_us: Some(200_000),
            ..<_>::default()
        };
        let events = steps.record(after(300), &report(200_000, moments));
        assert_eq!(events.len(), 3, "{events:?}");
        let parts = steps.parts(killed, after(250));
        let took: Vec<_> = parts.iter().map(|part| (part.to - part.from).as_millis()).collect();
        assert_eq!(took, [100, 5, 0, 4, 71, 70, 0]);
        let nothing = RecoverySteps::default().parts(killed, after(70));
        let sum: Duration = nothing.iter().map(|part| part.to - part.from).sum();
        assert_eq!(sum, Duration::from_millis(70));
    }

    #[test]
    fn a_new_leader_does_not_make_the_crash_younger() {
        let at = Instant::now() + Duration::from_secs(9);
        let mut steps = RecoverySteps::default();
        steps.record(at, &report(1_000_000, RecoveryMoments::default()));
        let detected = steps.detected();
        steps.record(at + Duration::from_secs(1), &report(7_000, RecoveryMoments::default()));
        assert_eq!(steps.detected(), detected);
    }
}
