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

use crate::harness::counts::ms;
use crate::harness::report::{Report, facts};

/// A write or a removal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyChange {
    pub(crate) is_removal: bool,
    pub(crate) sent: SystemTime,
    pub(crate) acknowledged: Option<SystemTime>,
    /// The version that was written or removed.
    pub(crate) version: Option<Version>,
}

/// All changes of a key. A value holds the index of its change.
#[derive(Clone, Debug)]
pub(crate) struct KeyHistory {
    pub(crate) number: u64,
    /// The key's first owner.
    pub(crate) master: ServerId,
    pub(crate) changes: Vec<KeyChange>,
}

/// The result of reading a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ObservedValue {
    Nothing,
    /// The value of the change with this index.
    Write(usize, Version),
    Damaged,
}

impl KeyHistory {
    /// The changes after the observed one. `None` if the observed value was never written.
    pub(crate) fn lost(&self, found: ObservedValue) -> Option<&[KeyChange]> {
        let kept = match found {
            ObservedValue::Nothing => self.changes.iter().rposition(|change| change.is_removal),
            ObservedValue::Write(at, version) => {
                let change = self.changes.get(at).filter(|change| !change.is_removal)?;
                if change.version.is_some_and(|reported| reported != version) {
                    return None;
                }
                Some(at)
            }
            ObservedValue::Damaged => return None,
        };
        Some(&self.changes[kept.map_or(0, |at| at + 1)..])
    }
}

/// Which acknowledged changes may be lost.
#[derive(Clone, Debug)]
pub(crate) struct AllowedLoss {
    /// The time of the power cut.
    pub(crate) cut: SystemTime,
    /// The window before the cut in which changes may be lost. `None` if nothing may be lost.
    pub(crate) window: Option<Duration>,
    /// The time up to which each master's log is intact, as the cluster reported it.
    pub(crate) kept_until: BTreeMap<ServerId, SystemTime>,
}

impl AllowedLoss {
    /// No change may be lost.
    pub(crate) fn none() -> Self {
        Self { cut: SystemTime::now(), window: None, kept_until: BTreeMap::new() }
    }

    /// The time that the cluster names for a first owner. Its keys may have moved to any master.
    fn named(&self, master: ServerId) -> Option<&SystemTime> {
        let earliest = self.kept_until.values().min();
        self.kept_until.get(&master).or(earliest)
    }
}

/// The findings about all keys.
#[derive(Debug, Default)]
pub(crate) struct PowerVerdict {
    acknowledged: u64,
    /// For each master, when its lost changes were acknowledged.
    lost: BTreeMap<ServerId, Vec<SystemTime>>,
    /// For each master, when its last surviving write was sent.
    survived: BTreeMap<ServerId, SystemTime>,
    oldest_lost: Duration,
    unexcused: u64,
    before_named: u64,
    revived: u64,
    wrong_values: u64,
    versions_back: u64,
}

impl PowerVerdict {
    /// Verifies one key. `next` is the version of a write that followed the read.
    pub(crate) fn add(
        &mut self,
        key: &KeyHistory,
        found: ObservedValue,
        next: Version,
        may: &AllowedLoss,
    ) {
        let changes = key.changes.iter();
        self.acknowledged +=
            changes.clone().filter_map(|change| change.acknowledged).count() as u64;
        self.versions_back +=
            u64::from(changes.filter_map(|change| change.version).max() >= Some(next));
        let Some(lost) = key.lost(found) else {
            self.wrong_values += 1;
            return;
        };
        if let ObservedValue::Write(at, _) = found {
            let sent = key.changes[at].sent;
            let last = self.survived.entry(key.master).or_insert(sent);
            *last = sent.max(*last);
        }
        let mut is_revived = false;
        for change in lost {
            // Nothing was promised for a change without an answer.
            let Some(acknowledged) = change.acknowledged else {
                continue;
            };
            let age = may.cut.duration_since(acknowledged).unwrap_or_default();
            let is_unexcused = may.window.is_none_or(|window| age > window);
            let is_before_named = may.named(key.master) > Some(&acknowledged);
            self.lost.entry(key.master).or_default().push(acknowledged);
            self.oldest_lost = self.oldest_lost.max(age);
            self.unexcused += u64::from(is_unexcused);
            self.before_named += u64::from(is_before_named);
            is_revived |= change.is_removal && (is_unexcused || is_before_named);
        }
        self.revived += u64::from(is_revived);
    }

    /// The lost changes that precede a surviving write in their master's log.
    fn holes(&self) -> usize {
        let of_master = self.lost.iter().map(|(master, lost)| {
            let last = self.survived.get(master);
            lost.iter().filter(|lost| last > Some(lost)).count()
        });
        of_master.sum()
    }

    /// Adds the findings to a report.
    pub(crate) fn report(&self, report: &mut Report) {
        let lost = self.lost.values().map(Vec::len).sum::<usize>() as u64;
        report.add(facts! {
            acknowledged_writes: self.acknowledged,
            lost_in_window: lost - self.unexcused,
            oldest_lost_ms: ms(self.oldest_lost),
        });
        report.check(facts! {
            lost_writes: self.unexcused,
            lost_before_named_time: self.before_named,
            holes: self.holes(),
            revived_objects: self.revived,
            versions_back: self.versions_back,
            wrong_values: self.wrong_values,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
    }

    /// Changes that are sent at these times and take a millisecond. An odd time is a removal's.
    fn key(master: u64, times: &[u64]) -> KeyHistory {
        let change = |(version, sent): (u64, &u64)| KeyChange {
            is_removal: sent % 2 == 1,
            sent: at(*sent),
            acknowledged: Some(at(sent + 1)),
            version: Some(Version(version)),
        };
        KeyHistory {
            number: 0,
            master: ServerId(master),
            changes: (0..).zip(times).map(change).collect(),
        }
    }

    fn write(index: usize) -> ObservedValue {
        ObservedValue::Write(index, Version(index as u64))
    }

    /// The power goes at 2,000, a second may be lost, and master 1 is said to be whole until 1,200.
    fn evaluate(keys: &[(KeyHistory, ObservedValue)], next: u64) -> Vec<&'static str> {
        let excuse = AllowedLoss {
            cut: at(2_000),
            window: Some(Duration::from_secs(1)),
            kept_until: [(ServerId(1), at(1_200)), (ServerId(2), at(0))].into(),
        };
        let mut verdict = PowerVerdict::default();
        for (key, found) in keys {
            verdict.add(key, *found, Version(next), &excuse);
        }
        let mut report = Report::new("power");
        verdict.report(&mut report);
        let found = report.counts().filter(|(_, count)| *count > 0);
        found.map(|(name, _)| name).collect()
    }

    #[test]
    fn a_lost_tail_within_the_window_is_no_finding() {
        let keys = [
            (key(1, &[10, 1_300, 1_501, 1_600]), write(1)),
            (key(1, &[20, 31, 1_400]), ObservedValue::Nothing),
            (key(2, &[10, 1_900]), write(1)),
        ];
        assert_eq!(evaluate(&keys, 9), [""; 0]);
    }

    #[test]
    fn each_broken_promise_is_found() {
        let check_key = |key, found| evaluate(&[(key, found)], 9);
        assert_eq!(check_key(key(2, &[10, 900]), write(0)), ["lost_writes"]);
        assert_eq!(check_key(key(2, &[10]), ObservedValue::Nothing), ["lost_writes"]);
        let revived = check_key(key(2, &[10, 901]), write(0));
        assert_eq!(revived, ["lost_writes", "revived_objects"]);
        let early = check_key(key(1, &[10, 1_100]), write(0));
        assert_eq!(early, ["lost_before_named_time"]);
        for wrong in [write(1), ObservedValue::Write(0, Version(5)), ObservedValue::Damaged] {
            assert_eq!(check_key(key(1, &[10]), wrong), ["wrong_values"]);
        }
        let tail = (key(1, &[10, 1_500]), write(0));
        let later = (key(1, &[1_600]), write(0));
        assert_eq!(evaluate(&[tail.clone(), later], 9), ["holes"]);
        assert_eq!(evaluate(&[tail], 1), ["versions_back"]);
    }
}
