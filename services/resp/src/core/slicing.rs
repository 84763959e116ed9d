//! Cuts a pipeline on a spread database into *slices*, which run one after the other without locks.
//!
//! One transaction across masters takes two phases and waits for disks. A pipeline needs only its order. So a
//! slice is a run of `GET`s, of plain `SET`s on one master, or of commands on one key:
//!
//! ```text
//!  command   GET GET GET │ SET SET │ SET │ INCR │ INCR EXPIRE
//!  key        a   c   b  │  a   d  │  b  │  d   │  a     a
//!  master     A   C   B  │  A   A  │  B  │  A   │  A     A
//! ```
//!
//! Commands that read and change several keys share no slice. On hot keys, their commits would conflict with the
//! single operations of other pipelines.

use std::collections::VecDeque;
use std::iter::once;

use bytes::Bytes;
use ramkeep_wire::ServerId;

use super::grouping::{LONG_PIPELINE, transaction_len, valid_steps};
use super::jobs::{ParsedRequest, Step};
use crate::commands::{KeyEffect, NativeForm};

/// So many commands hardly have the same master by chance, as the rest of a sliced pipeline may.
const MIN_ON_ONE_MASTER: usize = 8;

/// What decides the neighbours with which a command shares a slice.
#[derive(Clone, Copy, Debug)]
struct SlicedCommand<'a> {
    key: Option<&'a Bytes>,
    master: Option<ServerId>,
    is_get: bool,
    is_plain_set: bool,
}

/// The longest slice with which `commands` can begin.
fn slice_len(commands: &[SlicedCommand<'_>]) -> usize {
    let run = |joins: &dyn Fn(&SlicedCommand<'_>) -> bool| {
        commands.iter().take_while(|it| joins(it)).count()
    };
    let gets = run(&|it| it.is_get);
    let sets = run(&|it| it.is_plain_set && it.master == commands[0].master);
    let on_key = run(&|it| it.key.is_some() && it.key == commands[0].key);
    on_key.max(gets).max(sets).max(1)
}

fn writes(step: &Step) -> bool {
    step.command.effect != KeyEffect::Reads
}

/// The key of a command that names exactly one.
fn only_key(step: &Step) -> Option<&Bytes> {
    let mut keys = step.command.keys_of(&step.request);
    keys.next().filter(|_| keys.next().is_none())
}

/// Whether a command writes a string, whatever its key has.
fn is_plain_set(step: &Step) -> bool {
    let is_expiry = |name: &Bytes| [b"EX", b"PX"].iter().any(|it| name.eq_ignore_ascii_case(*it));
    match (step.command.native, &step.request[1..]) {
        (Some(NativeForm::WriteExpiring(_)), _) | (Some(NativeForm::Write), [_, _]) => true,
        (Some(NativeForm::Write), [_, _, option, _]) => is_expiry(option),
        _ => false,
    }
}

/// The slices of a pipeline that would otherwise be one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slices {
    /// The commands of the first.
    pub(super) first: usize,
    pub(super) count: usize,
}

impl Slices {
    /// `None` if one transaction needs no two phases, or saves some.
    pub(super) fn of(
        first: &Step,
        waiting: &VecDeque<ParsedRequest>,
        master_of: impl Fn(&Bytes) -> Option<ServerId>,
    ) -> Option<Self> {
        let len = transaction_len(first, valid_steps(waiting));
        let steps = || once(first).chain(valid_steps(waiting)).take(len);
        // A short pipeline that begins with an operation runs one by one anyway.
        let is_short = len < LONG_PIPELINE && first.command.native.is_some();
        if is_short || !steps().any(writes) {
            return None;
        }
        let sliced = |step| {
            let key = only_key(step);
            SlicedCommand {
                key,
                master: key.and_then(&master_of),
                is_get: step.command.native == Some(NativeForm::Read),
                is_plain_set: is_plain_set(step),
            }
        };
        let commands = Vec::from_iter(steps().map(sliced));
        let has_one_master = commands.iter().all(|it| it.master == commands[0].master);
        let commits = steps().filter(|step| writes(step) && only_key(step).is_none()).count();
        if (len >= MIN_ON_ONE_MASTER && has_one_master) || commits > 1 {
            return None;
        }
        let mut lengths = Vec::new();
        let mut rest = &commands[..];
        while !rest.is_empty() {
            rest = &rest[*lengths.push_mut(slice_len(rest))..];
        }
        (lengths.len() > 1).then(|| Self { first: lengths[0], count: lengths.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first letter of a key names its master.
    fn slices(pipeline: &str) -> Option<(usize, usize)> {
        let parse =
            |request: &str| Step::of(request.split(' ').map(|it| it.to_owned().into()).collect());
        let mut waiting = VecDeque::from_iter(pipeline.split("; ").map(parse));
        let first = waiting.pop_front().unwrap().unwrap();
        let slices = Slices::of(&first, &waiting, |key| Some(ServerId(key[0].into())))?;
        Some((slices.first, slices.count))
    }

    #[test]
    fn a_slice_is_a_run_of_gets_of_sets_on_one_master_or_of_commands_on_one_key() {
        assert_eq!(
            slices("get a; get c; get b; set a1 1; set a2 1; set b 1; get a; incr c"),
            Some((3, 5))
        );
        assert_eq!(slices("set a1 1 ex 9; setex a2 9 1; set a3 1 nx; del b"), Some((2, 3)));
        assert_eq!(slices("incr a; expire a 9; incr a2; incr a3"), Some((2, 3)));
        assert_eq!(slices("hset a f 1; hset b f 1"), Some((1, 2)));
        assert_eq!(slices("mset a 1 b 1; eval script 1 a; eval script 1 b"), Some((1, 3)));
        assert_eq!(slices("get b; get a; set a 1; set a2 1"), Some((2, 2)));
    }

    #[test]
    fn no_pipeline_is_sliced_in_vain() {
        for pipeline in [
            "set a 1; set b 1; set c 1",
            "get a; get b; get c; get d",
            "set a 1; get a; incr a; get a",
            "set a 1; get a; incr a2; get a3; incr a4; incr a5; incr a6; incr a7",
            "hget a f; hget b f; get c; mget a b",
            "set a 1; set b 1; mset a 1 c 1; eval script 2 a b",
        ] {
            assert_eq!(slices(pipeline), None, "{pipeline}");
        }
    }
}
