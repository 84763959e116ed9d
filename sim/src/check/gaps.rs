//! What open operations must have done to a counter between two states that answers name.
//!
//! An overwrite takes the next version. So two versions say how many changes lie between them, and two values
//! what those come to. Where no choice of the open increments comes to that, no order of them does.

use super::sums::Sums;
use super::wgl::{Fingerprint, KeyModel, SearchOp};
use super::zones::KeyState;
use crate::history::{Invocation, Observed};

/// A state that answers name.
#[derive(Debug)]
struct NamedState {
    state: KeyState,
    /// The key in that state, with its value if an answer has it.
    model: KeyModel,
    /// The version before the answered change that made it; its own if an open one did.
    version: u64,
    /// The number that is left to open increments, if it is known.
    number: Option<i128>,
    /// Answers have one value for it.
    agreed: bool,
    /// What was asked for later comes after it.
    until: u64,
    /// An answer that names no state may depend on a value between the state before and this one.
    told: bool,
    /// It follows from the state before without open operations.
    follows: bool,
}

/// An open operation.
#[derive(Debug)]
struct Open {
    index: usize,
    invoked: u64,
    /// An increment's; a removal has none.
    by: Option<i64>,
}

/// The states of a key that answers name, and the open operations that lie between them.
#[derive(Debug)]
pub(super) struct Gaps {
    named: Vec<NamedState>,
    /// In the order in which they were asked for. None: what they do is not told by sums.
    open: Vec<Open>,
    /// As [`NamedState::told`], after the last state.
    told_last: bool,
}

impl Gaps {
    /// `by_state`: the operations that name a state, by that.
    pub(super) fn new(operations: &[SearchOp<'_>], by_state: &[(KeyState, usize)]) -> Self {
        let mut gaps = Self {
            named: Vec::new(),
            open: open(operations).unwrap_or_default(),
            told_last: false,
        };
        if !gaps.open.iter().any(|open| open.by.is_some()) {
            gaps.open.clear();
            return gaps;
        }
        let depends = |since: u64, until: u64| {
            let mut overflows = (operations.iter().map(|known| known.operation))
                .filter(|operation| operation.outcome == Observed::Overflow);
            overflows.any(|one| one.invoked <= until && one.returned >= since)
        };
        let (mut model, mut since) = (KeyModel::default(), 0);
        let states = by_state.chunk_by(|(one, _), (other, _)| one == other);
        let mut at = 0;
        for of_state in states {
            let later = by_state[at..].iter().map(|(_, index)| &operations[*index]);
            let until = later.map(|known| known.operation.returned).min();
            let until = until.unwrap_or(u64::MAX);
            at += of_state.len();
            let those = of_state.iter().map(|(_, index)| &operations[*index]);
            let mut named = NamedState::new(of_state[0].0, those.clone(), until);
            named.told = depends(since, until);
            named.follows =
                named.fewest(&model, &Sums::of_none(std::iter::empty()), false) == Some(0);
            since = those
                .map(|known| known.operation.invoked)
                .fold(since, u64::max);
            model = named.model;
            gaps.named.push(named);
        }
        gaps.told_last = depends(since, u64::MAX);
        gaps
    }

    /// Whether the open operations that are left can fill what lies ahead, each gap by itself and all of them
    /// by their number. An object that was changed since the last named state, and is removed before the
    /// next, need not have been changed: that is no order to look for.
    pub(super) fn can_be_filled(&self, model: &KeyModel, is_done: impl Fn(usize) -> bool) -> bool {
        if self.open.is_empty() {
            return true;
        }
        let is_known = model.object.is_none_or(|(version, _)| version.is_some());
        let state = model.state();
        let next = (self.named)
            .partition_point(|named| named.state < state || (is_known && named.state == state));
        let is_named = is_known && next > 0 && self.named[next - 1].state == state;
        let left = self.open.iter().filter(|open| !is_done(open.index));
        let mut sums = Sums::of_none(left.clone().filter_map(|open| open.by));
        let mut left = left.peekable();
        let (mut removed, mut taken, mut from) = (false, 0, model);
        for (at, named) in self.named.iter().enumerate().skip(next) {
            if at == next || !named.follows {
                while let Some(open) = left.next_if(|open| open.invoked <= named.until) {
                    removed |= open.by.is_none();
                    open.by.into_iter().for_each(|by| sums.add(by));
                }
                let anew = removed && (at > next || is_named || named.told);
                let Some(fewest) = named.fewest(from, &sums, anew) else {
                    return false;
                };
                taken += fewest;
                if taken > sums.len() {
                    return false;
                }
            }
            from = &named.model;
        }
        next < self.named.len() || model.object.is_none() || is_named || self.told_last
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
                object: state
                    .version()
                    .map(|_| (Some(version), Fingerprint::Unseen)),
            },
            version,
            number: None,
            agreed: true,
            until,
            told: false,
            follows: false,
        };
        if state.version().is_none() {
            return named;
        }
        let made = those.clone().find(|known| is_change(known));
        let written = made.and_then(|known| known.writes);
        let mut seen = those.filter_map(|known| known.found).chain(written);
        let held = seen.next();
        named.agreed = seen.all(|other| Some(other) == held);
        if let Some(held) = held {
            named.model.object = Some((Some(version), held));
        }
        let by = match made.map(|known| &known.operation.action) {
            None => Some(0),
            Some(Invocation::Increment { by }) => Some(i128::from(*by)),
            Some(_) => None,
        };
        named.version -= u64::from(made.is_some());
        if let (Some(Fingerprint::Counter(number)), Some(by)) = (held, by) {
            named.number = Some(i128::from(number) - by);
        }
        named
    }

    /// The fewest open increments that lead here, if any do. `anew`: an open operation may remove the object.
    fn fewest(&self, from: &KeyModel, sums: &Sums, anew: bool) -> Option<usize> {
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
        let anew = anew.then(from_nothing).flatten();
        on.into_iter().chain(anew).min()
    }
}

/// Whether it made the version that its answer names.
fn is_change(known: &SearchOp<'_>) -> bool {
    match known.operation.outcome {
        Observed::Written { .. } => true,
        Observed::Found { .. } => known.operation.action.mutates(),
        _ => false,
    }
}

/// The open operations, if all of them add or remove whatever is there.
fn open(operations: &[SearchOp<'_>]) -> Option<Vec<Open>> {
    let open = operations.iter().enumerate();
    let open = open.filter(|(_, known)| known.operation.is_open());
    let told = open.map(|(index, known)| {
        let by = match &known.operation.action {
            Invocation::Increment { by } => Some(*by),
            Invocation::Remove { rules } if rules.unless_version.is_none() => None,
            _ => return None,
        };
        let invoked = known.operation.invoked;
        Some(Open { index, invoked, by })
    });
    told.collect()
}
