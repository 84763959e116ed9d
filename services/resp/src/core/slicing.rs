//! Cuts a run of commands on a database with several masters into *slices*. The slices run one after the
//! other, and take no locks across masters.
//!
//! One transaction across masters takes two phases and waits for disks. A pipeline does not need that,
//! because it must only keep its order. A slice is a sequence of `GET`s, of plain `SET`s on one master, or of
//! commands on one key:
//!
//! ```text
//!  command   GET GET GET │ SET SET │ SET │ INCR │ INCR EXPIRE
//!  key        a   c   b  │  a   d  │  b  │  d   │  a     a
//!  master     A   C   B  │  A   A  │  B  │  A   │  A     A
//! ```
//!
//! Commands that read and change different keys never share a slice, even on one master. Their commit would
//! have to verify all those keys, and on hot keys it would conflict with the single operations of other
//! pipelines.

use bytes::Bytes;
use ramkeep_wire::ServerId;

use super::jobs::Step;
use crate::commands::{KeyEffect, NativeForm, Runner};

/// Minimum length at which a run is faster as one transaction than as single operations.
const LONG_RUN: usize = 4;
/// If this many commands of a run all have the same master, that is unlikely to be chance. So the run stays
/// one transaction, which commits in one phase.
const MIN_ON_ONE_MASTER: usize = 8;

/// Whether a short run that begins with a native operation must be split, even on one master. There are two
/// cases:
/// - The run begins with `GET`s. They cost less outside a transaction, and take no more round trips there.
/// - The run removes a key that an earlier command names, as in `INCR a; DEL a`. If one transaction creates
///   and removes a key, a client that watches the key notices no change.
pub(super) fn must_split(run: &[&Step]) -> bool {
    is_short_after_operation(run) && (is_get(run[0]) || removes_earlier_key(run))
}

/// Whether slices can be faster than one transaction. They cannot if the run only reads, if it has one
/// master, or if several of its commands would each need two phases.
pub(super) fn gains_from_slices(
    run: &[&Step],
    master_of: impl Fn(&Bytes) -> Option<ServerId>,
) -> bool {
    let has_one_master = || {
        let mut masters = run.iter().map(|step| only_key(step).and_then(&master_of));
        let first = masters.next();
        masters.all(|master| Some(master) == first)
    };
    let wide_writes = run.iter().filter(|step| writes(step) && only_key(step).is_none()).count();
    run.iter().any(|step| writes(step))
        && wide_writes <= 1
        && !(run.len() >= MIN_ON_ONE_MASTER && has_one_master())
}

/// The length of the longest slice at the start of a run. This is called once for each slice, so it looks up
/// masters only as far as the first command that does not join the slice.
pub(super) fn slice_len(run: &[&Step], master_of: impl Fn(&Bytes) -> Option<ServerId>) -> usize {
    let gets = run.iter().take_while(|step| is_get(step)).count();
    let plain_sets = run.iter().take_while(|step| is_plain_set(step));
    let mut masters = plain_sets.map_while(|set| master_of(only_key(set)?));
    let sets = masters.next().map_or(0, |first| 1 + masters.take_while(|it| *it == first).count());
    len_on_one_key(run).max(gets).max(sets)
}

/// The number of slices in a run.
pub(super) fn slice_count(
    mut run: &[&Step],
    master_of: impl Fn(&Bytes) -> Option<ServerId>,
) -> usize {
    let mut count = 0;
    while !run.is_empty() {
        run = &run[slice_len(run, &master_of)..];
        count += 1;
    }
    count
}

/// The length of the first slice if that takes only commands on the first command's key. It is at least 1.
fn len_on_one_key(run: &[&Step]) -> usize {
    let Some(key) = only_key(run[0]) else {
        return 1;
    };
    let slice = &run[..run.iter().take_while(|step| only_key(step) == Some(key)).count()];
    // A native operation never conflicts, but a transaction can. So a short slice becomes a transaction only
    // if one of its commands needs a commit anyway, as `EXPIRE` does.
    let commits = |step: &&Step| {
        matches!(step.command.runner, Runner::Data(_))
            && step.command.native.is_none()
            && writes(step)
    };
    let runs_singly = is_short_after_operation(slice) && !slice.iter().any(commits);
    if runs_singly || must_split(slice) { 1 } else { slice.len() }
}

fn is_short_after_operation(run: &[&Step]) -> bool {
    run.len() < LONG_RUN && run[0].command.native.is_some()
}

/// Whether a command removes a key, or elements of a key, that an earlier command of the run names.
fn removes_earlier_key(run: &[&Step]) -> bool {
    run.iter().enumerate().any(|(at, step)| {
        // Compare only the first key of each earlier command, so that long lists of keys take linear time.
        let mut earlier = run[..at].iter().filter_map(|it| it.command.keys_of(&it.request).next());
        step.command.effect == KeyEffect::Removes
            && earlier.any(|earlier| step.command.keys_of(&step.request).any(|key| key == earlier))
    })
}

pub(super) fn is_get(step: &Step) -> bool {
    step.command.native == Some(NativeForm::Read)
}

pub(super) fn writes(step: &Step) -> bool {
    step.command.effect != KeyEffect::Reads
}

/// The key of a command that names exactly one.
fn only_key(step: &Step) -> Option<&Bytes> {
    let mut keys = step.command.keys_of(&step.request);
    keys.next().filter(|_| keys.next().is_none())
}

/// Whether a command writes a string without a condition, so that it need not read the old value.
fn is_plain_set(step: &Step) -> bool {
    let is_expiry = |name: &Bytes| [b"EX", b"PX"].iter().any(|it| name.eq_ignore_ascii_case(*it));
    match (step.command.native, &step.request[1..]) {
        (Some(NativeForm::WriteExpiring(_)), _) | (Some(NativeForm::Write), [_, _]) => true,
        (Some(NativeForm::Write), [_, _, option, _]) => is_expiry(option),
        _ => false,
    }
}
