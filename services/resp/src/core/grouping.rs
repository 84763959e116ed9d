//! Chooses which commands of a pipeline run together, and how.
//!
//! A pipeline of four or more commands is a transaction. So is one such as `INCR` and `EXPIRE` of
//! one key, which takes no lock. In a spread database it may run in slices instead (`slicing.rs`).
//! Consecutive `MULTI`s share a transaction, unless they watch
//! keys, run scripts or change the connection's state.
//!
//! # Invariants
//! 1. A group is the first command and some that follow it without a gap.
//! 2. No two operations of a group have the same key, because they take effect in any order.

use std::cell::LazyCell;
use std::collections::VecDeque;
use std::iter::once;

use bytes::Bytes;
use foldhash::{HashSet, HashSetExt};
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;

use super::jobs::{ParsedRequest, Step};
use super::native::NativeOperation;
use super::writing::GetOrSet;
use crate::commands::{KeyEffect, Keys, NativeForm, Runner};
use crate::data::{StoredValue, object_key};
use crate::limits::{MAX_GROUP, MAX_GROUP_BYTES};

/// Minimum length at which a pipeline is faster as one transaction than as single commands.
pub(super) const LONG_PIPELINE: usize = 4;
/// A pipeline *mostly reads* if at most one in this many commands is no `GET`, or only a few are.
const COMMANDS_PER_WRITE: usize = 8;

/// Whether several operations may be in flight at once.
#[derive(Clone, Copy, Debug)]
pub(super) enum BatchRule {
    Ordered,
    /// Operations are batched. There is memory for the replies of `max_reads` reads.
    Unordered {
        max_reads: usize,
    },
}

/// The commands that run next. There is at least one.
#[derive(Debug)]
pub(super) enum CommandGroup {
    /// Each command is one of these operations, and all are sent at once.
    Operations(Vec<NativeOperation>),
    /// The commands share a transaction.
    Transaction { len: usize },
}

/// A group of simple commands of one kind, which needs no keyspace.
#[derive(Debug)]
pub(super) enum UniformGroup {
    /// The keys of several `GET`s.
    Reads(Vec<Bytes>),
    /// The keys of one `MGET`.
    ManyKeys(Vec<Bytes>),
    /// The keys and objects of a long pipeline of plain `SET`s.
    Writes(Vec<(Bytes, StoredValue)>),
}

impl UniformGroup {
    /// The commands that would share a transaction with `first`, if they are alike.
    pub(super) fn of(
        first: &Step,
        waiting: &VecDeque<ParsedRequest>,
        rule: BatchRule,
        now: impl Fn() -> i64,
        node_bytes: usize,
        is_slice: bool,
    ) -> Option<Self> {
        let form = first.command.native?;
        let is_ordered = matches!(rule, BatchRule::Ordered);
        if form == NativeForm::ReadMany {
            let keys = first.args().rest;
            let is_alone = keys.len() <= MAX_TRANSACTION_KEYS
                && transaction_len(first, valid_steps(waiting)) == 1;
            let keys = keys.iter().map(|key| object_key(key).ok().filter(|_| is_alone));
            return keys.collect::<Option<_>>().map(Self::ManyKeys);
        } else if !is_ordered || waiting.is_empty() {
            return None;
        }
        let len = transaction_len(first, valid_steps(waiting));
        let now = LazyCell::new(now);
        let all = once(first)
            .chain(valid_steps(waiting))
            .take(len)
            .map(|step| NativeOperation::of(step, || *now, node_bytes));
        match (form, len) {
            (NativeForm::Read, 2..) => {
                gather(len, all.map(|operation| operation?.into_read())).map(Self::Reads)
            }
            (_, 2..) if len >= LONG_PIPELINE || is_slice => {
                gather(len, all.map(|operation| operation?.into_write())).map(Self::Writes)
            }
            _ => None,
        }
    }

    /// The key by which its commands would choose their queue.
    pub(super) fn first_key(&self) -> &Bytes {
        match self {
            Self::Reads(keys) | Self::ManyKeys(keys) => &keys[0],
            Self::Writes(writes) => &writes[0].0,
        }
    }
}

/// The commands that would share a transaction with `first`, if they are `GET`s with a few plain `SET`s.
pub(super) fn mixed_group(
    first: &Step,
    waiting: &VecDeque<ParsedRequest>,
    now: impl Fn() -> i64,
    node_bytes: usize,
) -> Option<Vec<GetOrSet>> {
    let len = transaction_len(first, valid_steps(waiting));
    if !mostly_reads(first, waiting, len) {
        return None;
    }
    let commands = once(first).chain(valid_steps(waiting)).take(len).map(|step| {
        let operation = NativeOperation::of(step, &now, node_bytes)?;
        match operation.is_read() {
            true => Some((operation.into_read()?, None)),
            false => operation.into_write().map(|(key, object)| (key, Some(object))),
        }
    });
    gather(len, commands)
}

/// The waiting commands up to the first invalid request, which ends any group.
pub(super) fn valid_steps(
    waiting: &VecDeque<ParsedRequest>,
) -> impl Iterator<Item = &Step> + Clone {
    waiting.iter().map_while(|parsed| parsed.as_ref().ok())
}

/// Collects `len` items. Returns `None` if any of them is `None`.
fn gather<T>(len: usize, items: impl Iterator<Item = Option<T>>) -> Option<Vec<T>> {
    let mut all = Vec::with_capacity(len);
    all.extend(items.map_while(|item| item));
    (all.len() == len).then_some(all)
}

/// A short pipeline that begins with a write, and could be one transaction instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ShortPipeline {
    pub(super) len: usize,
    /// Whether its transaction takes no lock: it has one key, which a transaction changes anyway, or one
    /// master has all keys.
    pub(super) is_free: bool,
}

impl ShortPipeline {
    /// The short pipeline that begins with the write `first`, or `None` if no command can join it.
    pub(super) fn of(first: &Step, waiting: &VecDeque<ParsedRequest>) -> Option<Self> {
        let len = transaction_len(first, valid_steps(waiting));
        let others = || valid_steps(waiting).take(len - 1);
        if len == 1 || removes_earlier_key(&once(first).chain(others())) {
            return None;
        }
        let has_same_key = |step: &Step| {
            matches!(step.command.runner, Runner::Data(_))
                && step.command.keys_of(&step.request).eq(first.command.keys_of(&first.request))
        };
        let commits =
            |step: &Step| step.command.native.is_none() && step.command.effect != KeyEffect::Reads;
        Some(Self { len, is_free: others().all(has_same_key) && others().any(commits) })
    }
}

/// Whether a command takes away from a key that an earlier one names. A `WATCH` does not see a key
/// that comes and goes within one transaction.
fn removes_earlier_key<'s>(steps: &(impl Iterator<Item = &'s Step> + Clone)) -> bool {
    let keys = |step: &'s Step| step.command.keys_of(&step.request);
    steps.clone().enumerate().any(|(at, step)| {
        // Each command counts with its first key, so that long lists of keys take linear time.
        let mut earlier = steps.clone().take(at).filter_map(|earlier| keys(earlier).next());
        step.command.effect == KeyEffect::Removes
            && earlier.any(|earlier| keys(step).any(|key| key == earlier))
    })
}

/// The group that begins with `first`. `now` gives the milliseconds since 1970, and `is_contended`
/// tells whether transactions of this front have a key.
pub(super) fn next_group(
    first: &Step,
    waiting: &VecDeque<ParsedRequest>,
    rule: BatchRule,
    now: impl Fn() -> i64,
    node_bytes: usize,
    is_contended: impl Fn(&Bytes) -> bool,
) -> CommandGroup {
    if let Some(operation) = NativeOperation::of(first, &now, node_bytes)
        && !is_contended(operation.key())
    {
        let operations = match rule {
            BatchRule::Ordered => vec![operation],
            BatchRule::Unordered { max_reads } => {
                let others = valid_steps(waiting)
                    .map_while(|step| NativeOperation::of(step, &now, node_bytes));
                batch(operation, others, max_reads)
            }
        };
        if operations.len() > 1 || waiting.len() + 1 < LONG_PIPELINE {
            return CommandGroup::Operations(operations);
        }
    }
    CommandGroup::Transaction { len: transaction_len(first, valid_steps(waiting)) }
}

/// Whether the first `len` commands are a long pipeline of single operations that mostly reads.
fn mostly_reads(first: &Step, waiting: &VecDeque<ParsedRequest>, len: usize) -> bool {
    let forms =
        || once(first).chain(valid_steps(waiting)).take(len).map(|step| step.command.native);
    let writes = forms().filter(|form| *form != Some(NativeForm::Read)).count();
    let max_writes = (len / COMMANDS_PER_WRITE).max(LONG_PIPELINE - 1);
    len >= LONG_PIPELINE && (1..=max_writes).contains(&writes) && forms().all(|form| form.is_some())
}

/// Batches operations while their keys are distinct and their replies are sure to fit.
fn batch(
    first: NativeOperation,
    others: impl Iterator<Item = NativeOperation>,
    max_reads: usize,
) -> Vec<NativeOperation> {
    let (_, max_others) = others.size_hint();
    let mut keys = HashSet::with_capacity(max_others.unwrap_or(0) + 1);
    keys.insert(first.key().clone());
    let mut reads = usize::from(first.is_read());
    let mut batch = vec![first];
    for operation in others {
        reads += usize::from(operation.is_read());
        if reads > max_reads || !keys.insert(operation.key().clone()) {
            break;
        }
        batch.push(operation);
    }
    batch
}

/// The number of commands in the transaction that begins with `first`.
pub(super) fn transaction_len<'s>(
    first: &Step,
    followers: impl Iterator<Item = &'s Step>,
) -> usize {
    if !may_share(first) {
        return 1;
    }
    let mut len = 1;
    let mut bytes = first.size();
    for step in followers {
        // A large command may need the memory that the commands before it free with their commit.
        let size = step.size();
        if len >= MAX_GROUP || bytes.max(size) >= MAX_GROUP_BYTES || !may_share(step) {
            break;
        }
        len += 1;
        bytes += size;
    }
    len
}

/// Whether a command may share a transaction with its neighbours.
fn may_share(step: &Step) -> bool {
    (step.command.keys != Keys::None || step.publishes())
        && step.command.blocks.is_none()
        && step.command.in_session().is_none()
}

#[cfg(test)]
mod tests {
    use self::Chosen::{Operations, Transaction};
    use super::BatchRule::Ordered;
    use super::*;
    use crate::data::NODE_BYTES;

    const NOW: i64 = 5_000;
    const UNORDERED: BatchRule = BatchRule::Unordered { max_reads: 2 };

    /// The kind of a group, and the number of its commands.
    #[derive(Debug, PartialEq)]
    enum Chosen {
        Operations(usize),
        Transaction(usize),
    }

    fn parse(request: &str) -> ParsedRequest {
        Step::of(request.split(' ').map(|word| word.to_owned().into()).collect())
    }

    /// The first group of a pipeline, while transactions have the key `hot`.
    fn choose(rule: BatchRule, pipeline: &str) -> Chosen {
        let mut waiting = VecDeque::from_iter(pipeline.split_terminator("; ").map(parse));
        let first = waiting.pop_front().unwrap().unwrap();
        match next_group(&first, &waiting, rule, || NOW, NODE_BYTES, |key| key == "hot") {
            CommandGroup::Operations(operations) => Operations(operations.len()),
            CommandGroup::Transaction { len } => Transaction(len),
        }
    }

    #[test]
    fn a_string_that_needs_pieces_on_its_host_is_no_operation() {
        let set = parse(&format!("SET key {}", "v".repeat(7_000))).unwrap();
        assert!(NativeOperation::of(&set, || NOW, NODE_BYTES).is_some());
        assert!(NativeOperation::of(&set, || NOW, 160).is_none());
    }

    #[test]
    fn a_plain_command_on_one_string_is_an_operation() {
        for request in ["GET a", "set a 1 nx px 5001", "psetex a 1 v", "decrby a 2", "unlink a"] {
            assert_eq!(choose(Ordered, request), Operations(1), "{request}");
        }
    }

    #[test]
    fn what_one_operation_cannot_answer_is_a_transaction() {
        for request in [
            "llen a",
            "del a b",
            "set a 1 get",
            "set a 1 pxat 5000",
            "set a 1 nx pxat 5001",
            "incrby a x",
        ] {
            assert_eq!(choose(Ordered, request), Transaction(1), "{request}");
        }
    }

    #[test]
    fn a_command_on_a_contended_key_joins_the_transactions() {
        assert_eq!(choose(Ordered, "get hot"), Transaction(1));
        assert_eq!(choose(UNORDERED, "get hot; get a"), Transaction(2));
    }

    #[test]
    fn an_ordered_pipeline_runs_one_by_one_unless_it_is_long() {
        assert_eq!(choose(Ordered, "get a; get b; get c"), Operations(1));
        assert_eq!(choose(Ordered, "get a; get b; get c; get d"), Transaction(4));
    }

    #[test]
    fn only_a_pipeline_that_mostly_reads_is_a_mixed_group() {
        let is_mixed = |rest: &str| {
            let waiting = VecDeque::from_iter(rest.split_terminator("; ").map(parse));
            mixed_group(&parse("get a").unwrap(), &waiting, || NOW, NODE_BYTES).is_some()
        };
        assert!(is_mixed("get b; set c 1; get d"));
        for rest in ["get b; ".repeat(9), "set b 1; get c; ".repeat(9), "llen b; ".repeat(3)] {
            assert!(!is_mixed(&rest), "{rest}");
        }
    }

    #[test]
    fn a_write_joins_for_free_only_a_change_of_its_own_key() {
        let after_incr = |rest: &str| {
            let waiting = VecDeque::from_iter(rest.split_terminator("; ").map(parse));
            ShortPipeline::of(&parse("incr a").unwrap(), &waiting)
        };
        assert_eq!(after_incr("expire a 9; ttl a"), Some(ShortPipeline { len: 3, is_free: true }));
        for rest in ["expire b 9", "ttl a", "incr a", "del b", "copy a b", "eval script 1 a"] {
            assert_eq!(after_incr(rest), Some(ShortPipeline { len: 2, is_free: false }), "{rest}");
        }
        for rest in ["", "multi; expire a 9", "nonsense", "del a", "set b 1; del c b"] {
            assert_eq!(after_incr(rest), None, "{rest}");
        }
    }

    #[test]
    fn a_transaction_ends_before_a_request_that_cannot_share_it() {
        for request in ["select 1", "watch a", "multi", "nonsense", "get"] {
            let pipeline = format!("llen a; eval script 0; {request}; get a");
            assert_eq!(choose(Ordered, &pipeline), Transaction(2), "{request}");
        }
        assert_eq!(choose(Ordered, "select 1; get a"), Transaction(1));
    }

    #[test]
    fn a_transaction_is_bounded_in_commands_and_in_bytes() {
        assert_eq!(choose(Ordered, &"get a; ".repeat(MAX_GROUP + 1)), Transaction(MAX_GROUP));
        let half = format!("rpush a {}; ", "v".repeat(MAX_GROUP_BYTES / 2));
        assert_eq!(choose(Ordered, &half.repeat(3)), Transaction(2));
        let large = format!("del a b; rpush a {}", "v".repeat(MAX_GROUP_BYTES));
        assert_eq!(choose(Ordered, &large), Transaction(1));
    }

    #[test]
    fn a_batch_ends_before_a_repeated_key_or_a_request_that_is_no_operation() {
        for request in ["get a", "del b", "llen c", "nonsense"] {
            let pipeline = format!("set a 1; incr b; {request}; get d");
            assert_eq!(choose(UNORDERED, &pipeline), Operations(2), "{request}");
        }
        assert_eq!(choose(UNORDERED, &"incr a; ".repeat(4)), Transaction(4));
    }

    #[test]
    fn a_batch_has_only_as_many_reads_as_there_is_memory_for() {
        assert_eq!(choose(UNORDERED, "get a; get b; set c 1; get d; set e 1"), Operations(3));
    }
}
