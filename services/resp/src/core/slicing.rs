//! Cuts a pipeline on a spread database into *slices*, which run one after the other without locks.
//!
//! One transaction across masters takes two phases and waits for disks. A pipeline needs only its order. So a
//! slice is a run of `GET`s, or of other commands whose keys share a master:
//!
//! ```text
//!  command   GET GET GET │ SET SET │ SET │ GET │ INCR
//!  master     A   C   B  │  A   A  │  B  │  A  │  C
//! ```

use std::collections::VecDeque;
use std::iter::once;

use bytes::Bytes;
use ramkeep_wire::ServerId;

use super::grouping::{LONG_PIPELINE, transaction_len, valid_steps};
use super::jobs::{ParsedRequest, Step};
use crate::commands::NativeForm;

/// The slices of a pipeline that would otherwise be one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Slices {
    /// The commands of the first.
    pub(super) first: usize,
    pub(super) count: usize,
}

impl Slices {
    /// `None` if the pipeline is short, needs no two phases, or has a command that may need them anyway.
    pub(super) fn of(
        first: &Step,
        waiting: &VecDeque<ParsedRequest>,
        master_of: impl Fn(&Bytes) -> Option<ServerId>,
    ) -> Option<Self> {
        let len = transaction_len(first, valid_steps(waiting));
        if len < LONG_PIPELINE {
            return None;
        }
        let mut commands = Vec::with_capacity(len);
        for step in once(first).chain(valid_steps(waiting)).take(len) {
            let is_get = step.command.native == Some(NativeForm::Read);
            commands.push((is_get, master_of(step.only_key()?)?));
        }
        if commands.iter().all(|(_, master)| *master == commands[0].1) {
            return None;
        }
        let mut slices = commands.chunk_by(|last, next| last == next || (last.0 && next.0));
        let first = slices.next()?.len();
        (first < len).then(|| Self { first, count: 1 + slices.count() })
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
    fn a_slice_is_a_run_of_gets_or_of_commands_on_one_master() {
        assert_eq!(
            slices("get a; get c; get b; set a1 1; set a2 1; set b 1; get a; incr c"),
            Some((3, 5))
        );
        assert_eq!(slices("hset a f 1; incr a2; get a; del b"), Some((2, 3)));
    }

    #[test]
    fn no_pipeline_is_sliced_in_vain() {
        for pipeline in [
            "set a 1; set b 1; set c 1",
            "get a; get b; get c; get d",
            "set a 1; get a; incr a2; get a3",
            "set a 1; set b 1; set c 1; mset a 1 b 1",
            "set a 1; set b 1; set c 1; eval script 1 a",
        ] {
            assert_eq!(slices(pipeline), None, "{pipeline}");
        }
    }
}
