//! Judges transactions: their dependency graph must have no cycle, with real time among its edges
//! (Adya 1999; Kingsbury and Alvaro, "Elle", VLDB 2020).
//!
//! # Invariants
//! 1. Each value names the try that wrote it, and each try reads a key before it writes it. So the
//!    reads alone give the order of a key's versions.
//! 2. A try whose outcome is unknown has committed if a committed one has read from it. Then all its
//!    changes count.

use std::collections::{BTreeMap, BTreeSet};

/// A try, by its place in the history. The first is the empty beginning.
pub type TryNumber = usize;

/// What a client was told of a try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TryOutcome {
    /// Nothing certain.
    Unknown,
    /// It has changed nothing, and its reads do not count.
    Aborted,
    /// It has committed, and returned at this stamp.
    Committed(u64),
}

/// One try of a transaction, or a read outside of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedTry {
    /// The stamp at which it began.
    pub invoked: u64,
    /// Its end.
    pub outcome: TryOutcome,
    /// The keys that it read, each with the try that had written it.
    pub reads: Vec<(u64, TryNumber)>,
    /// The keys that it wrote, with their values.
    pub writes: Vec<(u64, Vec<u8>)>,
}

/// Why one try comes before another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dependency {
    /// The other has read what it wrote to this key.
    WroteFor(u64),
    /// The other has overwritten what it read of this key.
    ReadBefore(u64),
    /// It had returned when the other began.
    RealTime,
}

/// The tries of a run.
#[derive(Debug)]
pub struct Tries {
    /// By their numbers.
    pub all: Vec<RecordedTry>,
    /// What clients have found wrong by themselves.
    pub wrongs: Vec<String>,
}

impl Default for Tries {
    fn default() -> Self {
        let mut tries = Self { all: Vec::new(), wrongs: Vec::new() };
        tries.record_reads(0, 0, Vec::new());
        tries
    }
}

impl RecordedTry {
    /// The key and the writer that it read, if it changes that key and uses no other.
    fn only_key(&self) -> Option<(u64, TryNumber)> {
        match (&self.reads[..], &self.writes[..]) {
            ([read], [(written, _)]) if read.0 == *written => Some(*read),
            _ => None,
        }
    }
}

impl Tries {
    /// The tries without the changes of a single key, which a power failure may take back. A read
    /// of such a change counts as a read of the value that it replaced.
    #[must_use]
    pub fn without_single_changes(&self) -> Self {
        let earlier = |mut read: (u64, TryNumber)| {
            while let Some(before) = self.all[read.1].only_key() {
                read = before;
            }
            read
        };
        let reduce = |one: &RecordedTry| RecordedTry {
            outcome: match one.only_key() {
                Some(_) => TryOutcome::Aborted,
                None => one.outcome,
            },
            reads: one.reads.iter().copied().map(earlier).collect(),
            ..one.clone()
        };
        Self { all: self.all.iter().map(reduce).collect(), wrongs: self.wrongs.clone() }
    }

    /// Adds a try that has begun.
    pub fn begin(&mut self, invoked: u64) -> TryNumber {
        self.all.push(RecordedTry {
            invoked,
            outcome: TryOutcome::Unknown,
            reads: Vec::new(),
            writes: Vec::new(),
        });
        self.all.len() - 1
    }

    /// Adds reads that took place at one instant between two stamps.
    pub fn record_reads(&mut self, invoked: u64, returned: u64, reads: Vec<(u64, TryNumber)>) {
        let number = self.begin(invoked);
        self.all[number].outcome = TryOutcome::Committed(returned);
        self.all[number].reads = reads;
    }

    /// The tries that are known to have committed.
    fn committed(&self) -> Result<BTreeSet<TryNumber>, String> {
        let is_told =
            |number: &TryNumber| matches!(self.all[*number].outcome, TryOutcome::Committed(_));
        let mut next = Vec::from_iter((0..self.all.len()).filter(is_told));
        let mut committed = BTreeSet::from_iter(next.iter().copied());
        while let Some(reader) = next.pop() {
            for &(key, writer) in &self.all[reader].reads {
                if self.all[writer].outcome == TryOutcome::Aborted {
                    return Err(format!(
                        "try {reader} read key {key} from try {writer}, which was aborted"
                    ));
                }
                next.extend(committed.insert(writer).then_some(writer));
            }
        }
        Ok(committed)
    }

    /// For each node, those that come before it. The nodes above the tries stand for moments.
    fn graph(&self) -> Result<Vec<Vec<(usize, Dependency)>>, String> {
        let committed = self.committed()?;
        let mut successors = BTreeMap::new();
        for &number in &committed {
            let RecordedTry { reads, writes, .. } = &self.all[number];
            for read in reads.iter().filter(|read| writes.iter().any(|one| one.0 == read.0)) {
                if let Some(other) = successors.insert(*read, number) {
                    return Err(format!(
                        "tries {other} and {number} both overwrote key and try {read:?}"
                    ));
                }
            }
        }
        let returned = |number: &TryNumber| match self.all[*number].outcome {
            TryOutcome::Committed(stamp) => Some((stamp, *number)),
            TryOutcome::Unknown | TryOutcome::Aborted => None,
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

    /// Checks that the tries are strictly serializable.
    ///
    /// # Errors
    /// What is wrong, with a cycle if there is one.
    pub fn check(&self) -> Result<(), String> {
        self.wrongs.first().cloned().map_or(Ok(()), Err)?;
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
        let cycle =
            path.iter().skip_while(|one| **one != node).filter(|one| **one < self.all.len());
        let steps = Vec::from_iter(cycle.map(|one| format!("try {one} ({:?})", after[one].1)));
        Err(format!("these tries each come before the next: {}", steps.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Script<'a> = (u64, TryOutcome, &'a [(u64, TryNumber)], &'a [u64]);

    fn judge(script: &[Script<'_>]) -> Result<(), String> {
        played(script).check()
    }

    fn played(script: &[Script<'_>]) -> Tries {
        let mut tries = Tries::default();
        for &(invoked, outcome, reads, writes) in script {
            tries.all.push(RecordedTry {
                invoked,
                outcome,
                reads: reads.to_vec(),
                writes: writes.iter().map(|key| (*key, Vec::new())).collect(),
            });
        }
        tries
    }

    #[test]
    fn a_power_failure_may_take_back_the_change_of_one_key_and_no_other() {
        use TryOutcome::Committed;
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
        use TryOutcome::{Aborted, Committed, Unknown};
        let both: &[_] = &[(0, 0), (1, 0)];
        let write = |outcome| (1, outcome, both, &[0, 1][..]);
        let read = |invoked, reads| (invoked, Committed(9), reads, &[][..]);
        let skew = [(1, Committed(3), both, &[0][..]), (2, Committed(4), both, &[1])];
        assert!(judge(&skew).unwrap_err().contains("ReadBefore"));
        assert!(judge(&[write(Committed(3)), write(Committed(4))]).is_err());
        assert_eq!(judge(&[write(Committed(3)), write(Unknown)]), Ok(()));
        let stale = judge(&[write(Committed(3)), read(4, &both[..1])]);
        assert!(stale.unwrap_err().contains("RealTime"));
        assert_eq!(judge(&[write(Committed(3)), read(2, &both[..1])]), Ok(()));
        assert!(judge(&[write(Unknown), read(2, &[(0, 1), (1, 0)])]).is_err());
        assert_eq!(judge(&[write(Unknown), read(2, &[(0, 1), (1, 1)])]), Ok(()));
        assert!(judge(&[write(Aborted), read(2, &[(0, 1)])]).is_err());
    }
}
