//! Compares what the keys hold after a fault with the changes that were acknowledged before it.
//!
//! A power cut may take the end of a log, but nothing from its middle. Say that the last second may
//! be lost, and one master has acknowledged these writes, one after another:
//!
//! ```text
//!  before the cut   1.5 s       0.8 s    0.5 s   0.2 s
//!  afterwards       lost        lost     found   lost
//!  verdict          too old,    a hole           allowed
//!                   and a hole
//! ```
//!
//! # Invariants
//! 1. The check is conservative, so it has no false positives. An absent key is attributed to its
//!    last removal, and a write counts as surviving only if its value is found.
//! 2. A change precedes another in a master's log if it was acknowledged before the other was sent.
//!    Keys with the same first owner stay in one log: a drill's data is recovered in one partition.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use ramkeep_client::Version;
use ramkeep_wire::ServerId;

use super::record::{ReadValue, TrackedObject};
use super::state::KeyGroup;
use crate::harness::counts::{Finding, ms};
use crate::harness::report::{Report, facts};

/// Which acknowledged changes may be lost.
#[derive(Clone, Debug)]
pub(crate) struct AllowedLoss {
    /// The beginning of the outage. Operations may fail from then on.
    pub(crate) began: SystemTime,
    /// The time of the power cut.
    pub(crate) cut: SystemTime,
    /// The window before the cut in which changes may be lost. `None` if nothing may be lost.
    pub(crate) window: Option<Duration>,
    /// The time up to which each master's log is intact, as the cluster reported it.
    pub(crate) kept_until: BTreeMap<ServerId, SystemTime>,
}

impl AllowedLoss {
    /// No change may be lost, and no operation may have failed.
    pub(crate) fn none() -> Self {
        let now = SystemTime::now();
        Self { began: now, cut: now, window: None, kept_until: BTreeMap::new() }
    }

    /// Whether a change may be lost that was acknowledged at this time.
    pub(crate) fn excuses(&self, acknowledged: SystemTime) -> bool {
        self.window.is_some_and(|window| acknowledged + window >= self.cut)
    }

    /// The time that the cluster names for a first owner. Its keys may have moved to any master.
    fn named(&self, master: ServerId) -> Option<&SystemTime> {
        let earliest = self.kept_until.values().min();
        self.kept_until.get(&master).or(earliest)
    }
}

/// What was found in keys that nobody writes. Lost writes and wrong values count in the keys' groups.
#[derive(Debug, Default)]
pub(crate) struct LossVerdict {
    /// The number of objects that were read back.
    pub(crate) objects: usize,
    /// For each master, when its lost changes were acknowledged.
    lost: BTreeMap<ServerId, Vec<SystemTime>>,
    /// For each master, when its last surviving write was sent.
    survived: BTreeMap<ServerId, SystemTime>,
    oldest_lost: Duration,
    excused: u64,
    before_named: u64,
    revived: u64,
    versions_back: u64,
}

impl LossVerdict {
    /// Checks that a key has its last acknowledged write, or a later attempted write.
    pub(super) fn add(
        &mut self,
        group: &KeyGroup,
        name: &str,
        record: &mut TrackedObject,
        found: ReadValue,
        may: &AllowedLoss,
    ) {
        let Some(kept) = record.identify(record.acknowledged, found) else {
            return group.counts.find(Finding::Wrong, format_args!("{name}: {found}"));
        };
        if let Some(write) = record.past(kept).filter(|_| found != ReadValue::Absent) {
            let last = self.survived.entry(group.owner).or_insert(write.sent);
            *last = write.sent.max(*last);
        }
        let mut is_revived = false;
        for lost in kept + 1..=record.acknowledged {
            // Without a history the age is unknown, and nothing is excused.
            let at = record.past(lost).and_then(|write| write.acknowledged);
            let age = at.map(|at| may.cut.duration_since(at).unwrap_or_default());
            let is_excused = at.is_some_and(|at| may.excuses(at));
            let is_before_named = may.named(group.owner) > at.as_ref();
            // Without a history, a key counts once.
            if !is_excused && (at.is_some() || lost == record.acknowledged) {
                group.counts.find(Finding::Lost, format_args!("{name}: {found}, not write {lost}"));
            }
            self.lost.entry(group.owner).or_default().extend(at);
            self.oldest_lost = self.oldest_lost.max(age.unwrap_or_default());
            self.excused += u64::from(is_excused);
            self.before_named += u64::from(is_before_named);
            is_revived |= record.removes(lost) && (!is_excused || is_before_named);
        }
        self.revived += u64::from(is_revived);
    }

    /// Checks the version of a further write: the cluster must not issue a lost version again.
    pub(super) fn add_rewrite(&mut self, record: &TrackedObject, next: Version) {
        self.versions_back += u64::from(next <= record.version);
    }

    /// The lost changes that precede a surviving write in their master's log.
    fn holes(&self) -> usize {
        let of_master = self.lost.iter().map(|(master, lost)| {
            let last = self.survived.get(master);
            lost.iter().filter(|lost| last > Some(lost)).count()
        });
        of_master.sum()
    }

    /// Adds the findings that need the keys' histories to a report.
    pub(super) fn report(&self, report: &mut Report) {
        report.add(facts! { lost_in_window: self.excused, oldest_lost_ms: ms(self.oldest_lost) });
        report.check(facts! {
            lost_before_named_time: self.before_named,
            holes: self.holes(),
            revived_objects: self.revived,
            versions_back: self.versions_back,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::tests::{write, written};
    use super::*;
    use ReadValue::{Absent, Foreign, Written};

    fn at(ms: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
    }

    /// Changes that are sent at these times and take a millisecond. The third is a removal.
    fn key(times: &[u64]) -> TrackedObject {
        let mut record = TrackedObject::with_history(5);
        for sent in times {
            let sequence = record.begin(at(*sent));
            record.acknowledge(Some(Version(sequence)), at(sent + 1));
        }
        record
    }

    /// The power goes at 2,000, a second may be lost, and master 1 is said to be whole until 1,200.
    fn evaluate(keys: Vec<(u64, TrackedObject, ReadValue)>, next: u64) -> Vec<&'static str> {
        let excuse = AllowedLoss {
            began: at(2_000),
            cut: at(2_000),
            window: Some(Duration::from_secs(1)),
            kept_until: [(ServerId(1), at(1_200)), (ServerId(2), at(0))].into(),
        };
        let mut verdict = LossVerdict::default();
        let mut group = KeyGroup::default();
        for (master, mut record, found) in keys {
            group.owner = ServerId(master);
            verdict.add(&group, "key", &mut record, found, &excuse);
            verdict.add_rewrite(&record, Version(next));
        }
        let mut report = Report::new("power");
        group.counts.tally().report(&mut report);
        verdict.report(&mut report);
        let found = report.counts().filter(|(_, count)| *count > 0);
        found.map(|(name, _)| name).collect()
    }

    #[test]
    fn a_lost_tail_within_the_window_is_no_finding() {
        let mut unanswered = key(&[10]);
        unanswered.begin(at(20));
        let keys = vec![
            (1, key(&[10, 1_300, 1_500, 1_600]), write(2)),
            (1, key(&[10, 20, 30, 1_400]), Absent),
            (1, unanswered, write(1)),
            (2, key(&[10, 1_900]), write(2)),
        ];
        assert_eq!(evaluate(keys, 9), [""; 0]);
    }

    #[test]
    fn each_broken_promise_is_found() {
        let check = |master, key, found| evaluate(vec![(master, key, found)], 9);
        assert_eq!(check(2, key(&[10, 900]), write(1)), ["lost_writes"]);
        assert_eq!(check(2, key(&[10]), Absent), ["lost_writes"]);
        assert!(check(2, written(2), write(1)).contains(&"lost_writes"));
        assert_eq!(check(2, key(&[10, 20, 900]), write(2)), ["lost_writes", "revived_objects"]);
        assert_eq!(check(1, key(&[10, 1_100]), write(1)), ["lost_before_named_time"]);
        for wrong in [write(4), Written(1, Version(5)), Foreign] {
            assert_eq!(check(1, key(&[10, 1_500]), wrong), ["wrong_values"]);
        }
        let tail = || (1, key(&[10, 1_500]), write(1));
        assert_eq!(evaluate(vec![tail(), (1, key(&[1_600]), write(1))], 9), ["holes"]);
        assert_eq!(evaluate(vec![tail()], 2), ["versions_back"]);
    }
}
