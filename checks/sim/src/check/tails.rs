//! Checks a history from which power failures may have cut the tails of logs (rules `power-loses-only-tail`
//! and `reuse-no-lost-version`).
//!
//! # Invariants
//! 1. A recovery replays exactly what the crashed master's log had before its end, and a move what
//!    its source's log had at the commit. A standby may copy an object later, but only that one.
//! 2. A durable change lies behind that end only if the loss of a tail was accepted.
//! 3. A new version is above all that were ever durable, also the lost ones.
//! 4. Without the operations that saw a lost change, each key is linearizable. For that check the
//!    remaining versions are renumbered, because versions jump after a loss.

use std::collections::{BTreeMap, BTreeSet};

use ramkeep_wire::{LogPosition, Micros, ServerId, Version};

use super::durable::named_state;
use super::instant::OPERATOR;
use super::ledger::{Handover, Ledger, LoggedChange};
use super::linear::check_key;
use super::zones::KeyState;
use crate::history::{History, Invocation, Observed, RecordedOp};
use crate::inspect;

/// Versions from here on come only after a loss.
const JUMPED: Version = Version(1 << 40);

/// The acknowledged changes that one log has lost.
#[derive(Clone, Copy, Debug)]
pub struct LostTail {
    /// When the first of them became durable.
    pub first_durable: Micros,
    /// When the last of them reached a backup.
    pub last_arrived: Micros,
    /// Whether the loss was accepted while a backup was away, which may have had more.
    pub lacked_backups: bool,
}

/// The verdict on a history.
#[derive(Debug, Default)]
pub struct TailVerdict {
    /// The violations.
    pub findings: Vec<String>,
    /// What each master's log has lost.
    pub tails: BTreeMap<ServerId, LostTail>,
}

/// Follows each key through the logs of its owners, and checks what clients were told of it.
#[must_use]
pub fn check_tails(ledger: &Ledger, history: &History) -> TailVerdict {
    let changes = ledger.changes();
    let mut verdict = TailVerdict::default();
    for (place, operations) in history.keys() {
        let moves = |handover: &&Handover| {
            inspect::tablet_of(&ledger.hasher, std::slice::from_ref(&handover.tablet), place)
                .is_some()
        };
        let handovers: Vec<&Handover> = ledger.handovers.iter().filter(moves).collect();
        let changes = changes.get(place).map_or(&[][..], Vec::as_slice);
        let mut key = KeyPath::default();
        let followed = key.follow(ledger, changes, &handovers, &mut verdict.tails);
        key.widen_doubts(operations);
        if let Err(why) = followed.and_then(|()| key.check(operations)) {
            let key = String::from_utf8_lossy(&place.1);
            verdict.findings.push(format!("{key}: {why}"));
        }
    }
    verdict
}

/// The way of one key through the logs.
#[derive(Debug, Default)]
struct KeyPath<'a> {
    /// The states that were not lost, with their values.
    kept: BTreeMap<KeyState, &'a [u8]>,
    lost: BTreeSet<KeyState>,
    /// Between such two states, the source of a move may have had others that reached no backup. The target
    /// gets only the last one, but it has the results of all.
    gaps: Vec<(Option<KeyState>, KeyState)>,
    /// The stamps between which clients may have seen a lost state.
    doubtful: Vec<(u64, u64)>,
    /// The same for snapshots, which may see a change before any client can.
    doubtful_for_snapshots: Vec<(u64, u64)>,
    /// Whether the present owner has adopted the key.
    is_adopted: bool,
}

impl<'a> KeyPath<'a> {
    fn follow(
        &mut self,
        ledger: &Ledger,
        changes: &[LoggedChange<'a>],
        handovers: &[&Handover],
        tails: &mut BTreeMap<ServerId, LostTail>,
    ) -> Result<(), String> {
        let of = |master, from: LogPosition| {
            changes.iter().filter(move |change| change.master == master && change.at >= from)
        };
        let mut from = LogPosition::ZERO;
        for handover in handovers {
            for change in of(handover.from, from) {
                match change.at < handover.end {
                    true => self.keep(change)?,
                    // It belongs to a later stay, or to a move that was aborted.
                    false if handover.is_move => {}
                    false => self.lose(change, handover, tails)?,
                }
            }
            let owner = handover.tablet.owner;
            let takeover = handover.tablet.takeover;
            let replay = of(owner, takeover).filter(|change| change.at < handover.replayed);
            let replayed = replay.max_by_key(|change| change.state);
            // A source also sends changes that never reach its backups.
            let has_all = !handover.is_move || ledger.has_all(handover.from, handover.end);
            if let Some(newer) = replayed.filter(|_| !has_all) {
                self.gaps.push((self.kept.keys().next_back().copied(), newer.state));
                self.keep(newer)?;
            }
            let replayed = replayed.map(|change| (change.state, change.value));
            let last = self.kept.last_key_value().map(|(state, value)| (*state, *value));
            let exists = |(state, _): &(KeyState, _)| state.version().is_some();
            // The tail of an adopted log may have nothing of the key, or only an old tombstone.
            self.is_adopted = handover.is_adoption;
            let is_left = self.is_adopted
                && replayed.is_none_or(|entry| !exists(&entry) && Some(entry) < last);
            let differs = replayed.filter(exists) != last.filter(exists) && !is_left;
            if differs && (has_all || replayed.is_some()) {
                let [replayed, last] = [replayed, last].map(|entry| entry.map(|(state, _)| state));
                return Err(format!(
                    "the log of {:?} has {last:?} before {:?}, but {owner:?} replayed {replayed:?}",
                    handover.from, handover.end
                ));
            }
            // Such a change may be a removal, of which the target gets nothing. Invariant 4 then needs
            // a client that has asked for it.
            if differs && let Some(version) = last.and_then(|(state, _)| state.version()) {
                self.kept.insert(KeyState::removed(version), &[]);
            }
            from = handover.replayed;
        }
        let owner = handovers.last().map(|last| last.tablet.owner);
        let owner =
            owner.or(changes.iter().min_by_key(|change| change.arrived).map(|first| first.master));
        of(owner.unwrap_or_default(), from).try_for_each(|change| self.keep(change))
    }

    fn is_copy(&self, change: &LoggedChange<'_>) -> bool {
        let is_last = || self.kept.keys().next_back() == Some(&change.state);
        self.kept.get(&change.state) == Some(&change.value) && (!self.is_adopted || is_last())
    }

    /// Invariant 3.
    fn check_version(&self, change: &LoggedChange<'_>) -> Result<(), String> {
        let highest = self.kept.keys().next_back().max(self.lost.last());
        match (change.state.version(), highest) {
            (Some(version), Some(highest)) if change.state <= *highest => {
                Err(format!("{:?} gave out version {version} after {highest:?}", change.master))
            }
            _ => Ok(()),
        }
    }

    fn keep(&mut self, change: &LoggedChange<'a>) -> Result<(), String> {
        if !self.is_copy(change) {
            self.check_version(change)?;
            self.kept.insert(change.state, change.value);
        }
        Ok(())
    }

    fn lose(
        &mut self,
        change: &LoggedChange<'a>,
        handover: &Handover,
        tails: &mut BTreeMap<ServerId, LostTail>,
    ) -> Result<(), String> {
        let Some(durable) = change.durable.filter(|_| !self.is_copy(change)) else {
            return Ok(());
        };
        let Some(loss) = &handover.loss else {
            return Err(format!(
                "{:?} was durable at {:?} in the log of {:?}, which ends at {:?} without a loss",
                change.state, change.at, change.master, handover.end
            ));
        };
        self.check_version(change)?;
        self.lost.insert(change.state);
        self.doubtful.push((durable.stamp, handover.stamp));
        let tail = tails.entry(change.master).or_insert(LostTail {
            first_durable: durable.time,
            last_arrived: change.arrived,
            lacked_backups: false,
        });
        tail.first_durable = tail.first_durable.min(durable.time);
        tail.last_arrived = tail.last_arrived.max(change.arrived);
        tail.lacked_backups |= !loss.dead.is_empty();
        Ok(())
    }

    /// A snapshot counts as a read at its cut, which has changes that become durable only afterwards. So it
    /// may have seen a lost removal from the moment at which that was asked for.
    fn widen_doubts(&mut self, operations: &[RecordedOp]) {
        self.doubtful_for_snapshots.clone_from(&self.doubtful);
        let is_lost = |state: KeyState| state.version().is_none() && self.lost.contains(&state);
        for removal in
            operations.iter().filter(|operation| named_state(operation).is_some_and(is_lost))
        {
            for (from, _) in &mut self.doubtful_for_snapshots {
                if (removal.invoked..removal.returned).contains(from) {
                    *from = removal.invoked;
                }
            }
        }
    }

    /// Invariant 4.
    fn check(&self, operations: &[RecordedOp]) -> Result<(), String> {
        let mut versions: BTreeSet<Version> =
            self.kept.keys().filter_map(|state| state.version()).collect();
        if self.lost.is_empty() && versions.last().is_none_or(|last| *last < JUMPED) {
            return check_key(operations).map_err(|why| why.to_string());
        }
        let mut left =
            Vec::from_iter(operations.iter().filter_map(|operation| self.without_loss(operation)));
        let is_in_gap = |state: &KeyState| {
            self.gaps.iter().any(|(last, next)| *last < Some(*state) && state < next)
        };
        let unlogged = left.iter().filter_map(named_state).filter(is_in_gap);
        versions.extend(unlogged.filter_map(KeyState::version));
        let versions = Vec::from_iter(versions);
        for operation in &mut left {
            renumber(operation, &versions)?;
        }
        check_key(&left).map_err(|why| format!("without its lost changes, {why}"))
    }

    /// What remains of an operation if the lost changes never happened.
    fn without_loss(&self, operation: &RecordedOp) -> Option<RecordedOp> {
        let overlaps =
            |(from, to): &(u64, u64)| operation.returned > *from && operation.invoked < *to;
        let doubtful = match operation.client {
            OPERATOR => &self.doubtful_for_snapshots,
            _ => &self.doubtful,
        };
        let is_doubtful = doubtful.iter().any(overlaps);
        let is_lost = |version| self.lost.contains(&KeyState::present(version));
        match named_state(operation) {
            None if is_doubtful && !operation.is_open() => None,
            Some(state) if state.version().or(state.removal_of()).is_some_and(is_lost) => None,
            // The object came back, so this may also be its second removal.
            Some(state) if is_doubtful && self.lost.contains(&state) => Some(RecordedOp {
                returned: u64::MAX,
                outcome: Observed::Unknown,
                ..operation.clone()
            }),
            _ => Some(operation.clone()),
        }
    }
}

/// Replaces each version by its rank among `versions`.
fn renumber(operation: &mut RecordedOp, versions: &[Version]) -> Result<(), String> {
    let rank = |version: &Version| Some(Version(versions.binary_search(version).ok()? as u64 + 1));
    if let Invocation::Write { rules, .. } | Invocation::Remove { rules } = &mut operation.action {
        rules.unless_version = rules.unless_version.map(|version| rank(&version).unwrap_or(JUMPED));
    }
    if let Observed::Found { version, .. }
    | Observed::Written { version }
    | Observed::Removed { version: Some(version) }
    | Observed::Rejected { version: Some(version) } = &mut operation.outcome
    {
        *version = rank(version).ok_or_else(|| format!("no log has version {version}"))?;
    }
    Ok(())
}
