//! Checks transactions: their dependency graph must have no cycle, with real time among its edges
//! (Adya 1999; Kingsbury and Alvaro, "Elle", VLDB 2020).
//!
//! # Invariants
//! 1. Each value names the attempt that wrote it, and each attempt reads a key before it writes it. So the
//!    reads alone give the order of a key's versions.
//! 2. An attempt whose outcome is unknown has committed if a committed one has read from it. Then all its
//!    changes count.

use std::collections::{BTreeMap, BTreeSet};

/// An attempt's index in the history. Index 0 is the empty initial state.
pub type AttemptNumber = usize;

/// Whether the attempt with this number uses a fast commit.
#[must_use]
pub fn is_fast(number: AttemptNumber) -> bool {
    number % 3 == 2
}

/// The outcome of an attempt, as reported to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordedOutcome {
    /// Nothing certain.
    Unknown,
    /// It has changed nothing, and its reads do not count.
    Aborted,
    /// It has committed, and returned at this stamp.
    Committed(u64),
}

/// One attempt of a transaction, or a read outside of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedAttempt {
    /// The stamp at which it began.
    pub invoked: u64,
    /// Its end.
    pub outcome: RecordedOutcome,
    /// The keys that it read, each with the attempt that had written it.
    pub reads: Vec<(u64, AttemptNumber)>,
    /// The keys that it wrote, with their values.
    pub writes: Vec<(u64, Vec<u8>)>,
}

/// Why one attempt comes before another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dependency {
    /// The other has read what it wrote to this key.
    WroteFor(u64),
    /// The other has overwritten what it read of this key.
    ReadBefore(u64),
    /// It had returned when the other began.
    RealTime,
}

/// The attempts of a run.
#[derive(Debug)]
pub struct AttemptHistory {
    /// By their numbers.
    pub all: Vec<RecordedAttempt>,
    /// What clients have found wrong by themselves.
    pub violations: Vec<String>,
    /// Whether the power of a machine with frames on a disk has failed so far.
    pub has_power_failed: bool,
}

impl Default for AttemptHistory {
    fn default() -> Self {
        let mut attempts =
            Self { all: Vec::new(), violations: Vec::new(), has_power_failed: false };
        attempts.record_reads(0, 0, Vec::new());
        attempts
    }
}

impl RecordedAttempt {
    /// The key and the writer that it read, if it changes that key and uses no other.
    fn only_key(&self) -> Option<(u64, AttemptNumber)> {
        match (&self.reads[..], &self.writes[..]) {
            ([read], [(written, _)]) if read.0 == *written => Some(*read),
            _ => None,
        }
    }
}

impl AttemptHistory {
    /// The attempts without the changes of a single key, which a power failure may take back. A read
    /// of such a change counts as a read of the value that it replaced.
    #[must_use]
    pub fn without_single_changes(&self) -> Self {
        let earlier = |mut read: (u64, AttemptNumber)| {
            while let Some(before) = self.all[read.1].only_key() {
                read = before;
            }
            read
        };
        let reduce = |attempt: &RecordedAttempt| RecordedAttempt {
            outcome: match attempt.only_key() {
                Some(_) => RecordedOutcome::Aborted,
                None => attempt.outcome,
            },
            reads: attempt.reads.iter().copied().map(earlier).collect(),
            ..attempt.clone()
        };
        Self {
            all: self.all.iter().map(reduce).collect(),
            violations: self.violations.clone(),
            ..*self
        }
    }

    /// The attempts without the promises that a power failure may break. A fast commit counts only if a lasting
    /// attempt has read from it. A commit in one phase is visible before it is synced, so a read-only attempt counts
    /// only if the synced commits that it saw were acknowledged by then, or if it began at `calm_from` or later.
    #[must_use]
    pub fn without_unsynced(mut self, calm_from: u64) -> Self {
        for (number, attempt) in self.all.iter_mut().enumerate() {
            if is_fast(number)
                && !attempt.writes.is_empty()
                && attempt.outcome != RecordedOutcome::Aborted
            {
                attempt.outcome = RecordedOutcome::Unknown;
            }
        }
        for number in 1..self.all.len() {
            let RecordedAttempt {
                invoked,
                outcome: RecordedOutcome::Committed(returned),
                reads,
                writes,
            } = &self.all[number]
            else {
                continue;
            };
            let was_synced = |(_, writer): &(u64, AttemptNumber)| {
                let outcome = self.all[*writer].outcome;
                matches!(outcome, RecordedOutcome::Committed(at) if at <= *returned)
            };
            if writes.is_empty() && *invoked < calm_from && !reads.iter().all(was_synced) {
                self.all[number].outcome = RecordedOutcome::Aborted;
            }
        }
        self
    }

    /// Adds an attempt that has begun.
    pub fn begin(&mut self, invoked: u64) -> AttemptNumber {
        self.all.push(RecordedAttempt {
            invoked,
            outcome: RecordedOutcome::Unknown,
            reads: Vec::new(),
            writes: Vec::new(),
        });
        self.all.len() - 1
    }

    /// Adds reads that took place at one instant between two stamps.
    pub fn record_reads(&mut self, invoked: u64, returned: u64, reads: Vec<(u64, AttemptNumber)>) {
        let number = self.begin(invoked);
        self.all[number].outcome = RecordedOutcome::Committed(returned);
        self.all[number].reads = reads;
    }

    /// The attempts that are known to have committed.
    fn committed(&self) -> Result<BTreeSet<AttemptNumber>, String> {
        let is_acknowledged = |number: &AttemptNumber| {
            matches!(self.all[*number].outcome, RecordedOutcome::Committed(_))
        };
        let mut next = Vec::from_iter((0..self.all.len()).filter(is_acknowledged));
        let mut committed = BTreeSet::from_iter(next.iter().copied());
        while let Some(reader) = next.pop() {
            for &(key, writer) in &self.all[reader].reads {
                if self.all[writer].outcome == RecordedOutcome::Aborted {
                    return Err(format!(
                        "try {reader} read key {key} from try {writer}, which was aborted"
                    ));
                }
                next.extend(committed.insert(writer).then_some(writer));
            }
        }
        Ok(committed)
    }

    /// For each node, those that come before it. The nodes above the attempts stand for moments.
    fn graph(&self) -> Result<Vec<Vec<(usize, Dependency)>>, String> {
        let committed = self.committed()?;
        let mut successors = BTreeMap::new();
        for &number in &committed {
            let RecordedAttempt { reads, writes, .. } = &self.all[number];
            for read in reads.iter().filter(|read| writes.iter().any(|write| write.0 == read.0)) {
                if let Some(other) = successors.insert(*read, number) {
                    return Err(format!(
                        "tries {other} and {number} both overwrote key and try {read:?}"
                    ));
                }
            }
        }
        let returned = |number: &AttemptNumber| match self.all[*number].outcome {
            RecordedOutcome::Committed(stamp) => Some((stamp, *number)),
            RecordedOutcome::Unknown | RecordedOutcome::Aborted => None,
        };
        let mut returns = Vec::from_iter(committed.iter().filter_map(returned));
        returns.sort_unstable();
        let mut before = vec![Vec::new(); self.all.len() + returns.len()];
        for (at, (_, number)) in returns.iter().enumerate() {
            let moment = self.all.len() + at;
            before[moment].push((*number, Dependency::RealTime));
            before[moment].extend((at > 0).then(|| (moment - 1, Dependency::RealTime)));
        }
        for &number in &committed {
            let ended = returns.partition_point(|(stamp, _)| *stamp < self.all[number].invoked);
            before[number]
                .extend((ended > 0).then(|| (self.all.len() + ended - 1, Dependency::RealTime)));
            for read @ &(key, writer) in &self.all[number].reads {
                before[number].push((writer, Dependency::WroteFor(key)));
                if let Some(&next) = successors.get(read).filter(|next| **next != number) {
                    before[next].push((number, Dependency::ReadBefore(key)));
                }
            }
        }
        Ok(before)
    }

    /// Checks that the attempts are strictly serializable.
    ///
    /// # Errors
    /// What is wrong, with a cycle if there is one.
    pub fn check(&self) -> Result<(), String> {
        self.violations.first().cloned().map_or(Ok(()), Err)?;
        let before = self.graph()?;
        let mut followers = vec![0_usize; before.len()];
        before.iter().flatten().for_each(|(node, _)| followers[*node] += 1);
        let mut last = Vec::from_iter((0..before.len()).filter(|node| followers[*node] == 0));
        while let Some(node) = last.pop() {
            for (earlier, _) in &before[node] {
                followers[*earlier] -= 1;
                last.extend((followers[*earlier] == 0).then_some(*earlier));
            }
        }
        // Each node that is left comes before another that is left.
        let left = (0..before.len()).filter(|node| followers[*node] > 0);
        let edges =
            left.flat_map(|node| before[node].iter().map(move |(from, why)| (*from, (node, *why))));
        let after = BTreeMap::from_iter(edges);
        let (Some(mut node), mut path) = (after.keys().next().copied(), Vec::new()) else {
            return Ok(());
        };
        while !path.contains(&node) {
            path.push(node);
            node = after[&node].0;
        }
        let cycle = path
            .iter()
            .skip_while(|visited| **visited != node)
            .filter(|visited| **visited < self.all.len());
        let steps =
            Vec::from_iter(cycle.map(|attempt| format!("try {attempt} ({:?})", after[attempt].1)));
        Err(format!("these tries each come before the next: {}", steps.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Script<'a> = (u64, RecordedOutcome, &'a [(u64, AttemptNumber)], &'a [u64]);

    fn check_script(script: &[Script<'_>]) -> Result<(), String> {
        played(script).check()
    }

    fn played(script: &[Script<'_>]) -> AttemptHistory {
        let mut attempts = AttemptHistory::default();
        for &(invoked, outcome, reads, writes) in script {
            attempts.all.push(RecordedAttempt {
                invoked,
                outcome,
                reads: reads.to_vec(),
                writes: writes.iter().map(|key| (*key, Vec::new())).collect(),
            });
        }
        attempts
    }

    #[test]
    fn a_power_failure_may_take_back_the_change_of_one_key_and_no_other() {
        use RecordedOutcome::Committed;
        let both: &[_] = &[(0, 0), (1, 0)];
        let stale_read = (4, Committed(5), both, &[][..]);
        let single = played(&[(1, Committed(3), &both[..1], &[0]), stale_read]);
        assert!(single.check().is_err());
        assert_eq!(single.without_single_changes().check(), Ok(()));
        let transfer = played(&[(1, Committed(3), both, &[0, 1]), stale_read]);
        assert!(transfer.without_single_changes().check().is_err());
    }

    #[test]
    fn each_anomaly_is_found_and_its_harmless_twin_is_not() {
        use RecordedOutcome::{Aborted, Committed, Unknown};
        let both: &[_] = &[(0, 0), (1, 0)];
        let write = |outcome| (1, outcome, both, &[0, 1][..]);
        let read = |invoked, reads| (invoked, Committed(9), reads, &[][..]);
        let skew = [(1, Committed(3), both, &[0][..]), (2, Committed(4), both, &[1])];
        assert!(check_script(&skew).unwrap_err().contains("ReadBefore"));
        assert!(check_script(&[write(Committed(3)), write(Committed(4))]).is_err());
        assert_eq!(check_script(&[write(Committed(3)), write(Unknown)]), Ok(()));
        let stale = check_script(&[write(Committed(3)), read(4, &both[..1])]);
        assert!(stale.unwrap_err().contains("RealTime"));
        assert_eq!(check_script(&[write(Committed(3)), read(2, &both[..1])]), Ok(()));
        assert!(check_script(&[write(Unknown), read(2, &[(0, 1), (1, 0)])]).is_err());
        assert_eq!(check_script(&[write(Unknown), read(2, &[(0, 1), (1, 1)])]), Ok(()));
        assert!(check_script(&[write(Aborted), read(2, &[(0, 1)])]).is_err());
    }
}
