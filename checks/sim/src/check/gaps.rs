//! Prunes the search for counters: can the open operations explain the gap between two answers?
//!
//! An overwrite takes the next version. So two versions give the number of changes between them,
//! and two values give the sum of those changes. If no subset of the open increments has that size
//! and sum, no order of them needs to be tried.

use super::model::{Fingerprint, KeyModel, SearchOp};
use super::sums::Sums;
use super::zones::KeyState;
use crate::history::{Invocation, Observed};

/// A state that answers name.
#[derive(Debug)]
struct NamedState {
    state: KeyState,
    /// The key in that state, with its value if an answer has it.
    model: KeyModel,
    /// The version before the answered change that made this state. If an open operation made the
    /// state, its own version.
    version: u64,
    /// The counter value that open increments must reach, if known.
    number: Option<i128>,
    /// All answers agree on the value.
    agreed: bool,
    /// Operations invoked after this stamp come after this state.
    until: u64,
    /// An answer that names no state may depend on a value between the state before and this one.
    is_observed: bool,
    /// It follows from the state before without open operations.
    follows: bool,
}

#[derive(Debug)]
struct OpenOperation {
    index: usize,
    invoked: u64,
    /// The amount of an increment; `None` for a remove.
    by: Option<i64>,
}

/// The states of a key that answers name, and the open operations that lie between them.
#[derive(Debug)]
pub(super) struct Gaps {
    named: Vec<NamedState>,
    /// In order of invocation. Empty if sums cannot describe their effect.
    open: Vec<OpenOperation>,
    /// As [`NamedState::is_observed`], after the last state.
    is_last_observed: bool,
}

impl Gaps {
    /// `by_state` lists the operations that name a state, sorted by state.
    pub(super) fn new(operations: &[SearchOp<'_>], by_state: &[(KeyState, usize)]) -> Self {
        let mut gaps = Self {
            named: Vec::new(),
            open: open(operations).unwrap_or_default(),
            is_last_observed: false,
        };
        if !gaps.open.iter().any(|open| open.by.is_some()) {
            gaps.open.clear();
            return gaps;
        }
        let depends = |since: u64, until: u64| {
            let mut overflows = operations
                .iter()
                .map(|known| known.operation)
                .filter(|operation| operation.outcome == Observed::Overflow);
            overflows.any(|overflow| overflow.invoked <= until && overflow.returned >= since)
        };
        let mut model = KeyModel::default();
        let mut since = 0;
        let states = by_state.chunk_by(|(state, _), (other, _)| state == other);
        let mut at = 0;
        for of_state in states {
            let later = by_state[at..].iter().map(|(_, index)| &operations[*index]);
            let until = later.map(|known| known.operation.returned).min();
            let until = until.unwrap_or(u64::MAX);
            at += of_state.len();
            let those = of_state.iter().map(|(_, index)| &operations[*index]);
            let mut named = NamedState::new(of_state[0].0, those.clone(), until);
            named.is_observed = depends(since, until);
            named.follows =
                named.fewest(&model, &Sums::of_none(std::iter::empty()), false) == Some(0);
            since = those.map(|known| known.operation.invoked).fold(since, u64::max);
            model = named.model;
            gaps.named.push(named);
        }
        gaps.is_last_observed = depends(since, u64::MAX);
        gaps
    }

    /// Whether the remaining open operations can fill each gap ahead, and are enough for all gaps
    /// together. Orders that change an object and remove it within one gap are pruned: the change
    /// explains nothing.
    pub(super) fn can_be_filled(&self, model: &KeyModel, is_done: impl Fn(usize) -> bool) -> bool {
        if self.open.is_empty() {
            return true;
        }
        let is_known = model.object.is_none_or(|(version, _)| version.is_some());
        let state = model.state();
        let next = self
            .named
            .partition_point(|named| named.state < state || (is_known && named.state == state));
        let is_named = is_known && next > 0 && self.named[next - 1].state == state;
        let left = self.open.iter().filter(|open| !is_done(open.index));
        let mut sums = Sums::of_none(left.clone().filter_map(|open| open.by));
        let mut left = left.peekable();
        let mut removed = false;
        let mut taken = 0;
        let mut from = model;
        for (at, named) in self.named.iter().enumerate().skip(next) {
            if at == next || !named.follows {
                while let Some(open) = left.next_if(|open| open.invoked <= named.until) {
                    removed |= open.by.is_none();
                    open.by.into_iter().for_each(|by| sums.add(by));
                }
                let recreated = removed && (at > next || is_named || named.is_observed);
                let Some(fewest) = named.fewest(from, &sums, recreated) else {
                    return false;
                };
                taken += fewest;
                if taken > sums.len() {
                    return false;
                }
            }
            from = &named.model;
        }
        next < self.named.len() || model.object.is_none() || is_named || self.is_last_observed
    }
}

impl NamedState {
    fn new<'a>(
        state: KeyState,
        those: impl Iterator<Item = &'a SearchOp<'a>> + Clone,
        until: u64,
    ) -> Self {
        let version = state.0 / 2;
        let mut named = Self {
            state,
            model: KeyModel {
                low: version,
                object: state.version().map(|_| (Some(version), Fingerprint::Unseen)),
            },
            version,
            number: None,
            agreed: true,
            until,
            is_observed: false,
            follows: false,
        };
        if state.version().is_none() {
            return named;
        }
        let change = those.clone().find(|known| is_change(known));
        let written = change.and_then(|known| known.writes);
        let mut seen = those.filter_map(|known| known.found).chain(written);
        let held = seen.next();
        named.agreed = seen.all(|other| Some(other) == held);
        if let Some(held) = held {
            named.model.object = Some((Some(version), held));
        }
        let by = match change.map(|known| &known.operation.action) {
            None => Some(0),
            Some(Invocation::Increment { by }) => Some(i128::from(*by)),
            Some(_) => None,
        };
        named.version -= u64::from(change.is_some());
        if let (Some(Fingerprint::Counter(number)), Some(by)) = (held, by) {
            named.number = Some(i128::from(number) - by);
        }
        named
    }

    /// The fewest open increments that lead here, if any do. `recreated`: an open operation may remove
    /// the object.
    fn fewest(&self, from: &KeyModel, sums: &Sums, recreated: bool) -> Option<usize> {
        if !self.agreed {
            return None;
        }
        let most = usize::try_from(self.version.checked_sub(from.low)?).ok()?;
        let from_nothing = || {
            let is_open = self.version == self.state.0 / 2;
            sums.fewest(usize::from(is_open)..=most, self.number)
        };
        let on = match from.object {
            None => return from_nothing(),
            Some((version, Fingerprint::Counter(old))) => {
                let least = version.map_or(0, |_| most);
                let number = self.number.map(|number| number - i128::from(old));
                sums.fewest(least..=most, number)
            }
            Some((_, Fingerprint::Bytes(_) | Fingerprint::Unseen)) => return Some(0),
        };
        let recreated = recreated.then(from_nothing).flatten();
        on.into_iter().chain(recreated).min()
    }
}

/// Whether the operation created the version that its answer names.
fn is_change(known: &SearchOp<'_>) -> bool {
    match known.operation.outcome {
        Observed::Written { .. } => true,
        Observed::Found { .. } => known.operation.action.mutates(),
        _ => false,
    }
}

/// The open operations, if each is an increment or a remove without a version condition.
fn open(operations: &[SearchOp<'_>]) -> Option<Vec<OpenOperation>> {
    let open = operations.iter().enumerate();
    let open = open.filter(|(_, known)| known.operation.is_open());
    let described = open.map(|(index, known)| {
        let by = match &known.operation.action {
            Invocation::Increment { by } => Some(*by),
            Invocation::Remove { rules } if rules.unless_version.is_none() => None,
            _ => return None,
        };
        let invoked = known.operation.invoked;
        Some(OpenOperation { index, invoked, by })
    });
    described.collect()
}
