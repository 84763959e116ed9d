//! Decides how the next commands of a pipeline run. [`plan`] is a pure function, and `pipeline.rs` executes
//! its result. The table `DECISIONS` in this file's tests has an example of each decision.
//!
//! - The *run* is the longest sequence of waiting commands that may share a transaction.
//! - The *group* is the commands that run next: the whole run, or its beginning.
//! - A *batch* is a group of native operations that are sent at once. Only `--unordered-pipelines` allows it.
//!
//! # Invariants
//! 1. A group is the first waiting command and some that follow it without a gap.
//! 2. No two operations of a batch have the same key, because they take effect in any order.

use std::cell::LazyCell;
use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::{HashSet, HashSetExt};
use ramkeep_wire::ServerId;
use ramkeep_wire::limits::MAX_TRANSACTION_KEYS;

use super::jobs::{ParsedRequest, Step};
use super::latencies::{DistantLatencies, LatencySample};
use super::native::NativeOperation;
use super::slicing::{gains_from_slices, is_get, must_split, slice_count, slice_len, writes};
use super::writing::GetOrSet;
use crate::commands::{Keys, NativeForm};
use crate::data::{StoredValue, object_key};
use crate::limits::{MAX_GROUP, MAX_GROUP_BYTES};

/// Minimum length of a mixed group, which has both `GET`s and `SET`s. A shorter group often finds its keys in
/// the key cache. A transaction then needs no reads, and is one round trip faster.
const MIN_MIXED: usize = 6;
/// A mixed group may have this many writes, or one write in [`COMMANDS_PER_WRITE`] commands if that is more.
const FEW_WRITES: usize = 3;
const COMMANDS_PER_WRITE: usize = 8;

/// What a plan depends on, beside the commands. The methods change nothing. They are called only when
/// needed, so that a single command pays for no lookup in the tablet map.
pub(super) trait PlanFacts {
    /// The wall clock, in milliseconds since 1970.
    fn now(&self) -> i64;

    /// The size above which a node is split. It decides which strings need pieces.
    fn node_bytes(&self) -> usize;

    /// The number of reads whose replies fit in a batch. `None` if the commands must keep their order.
    fn max_batched_reads(&self) -> Option<usize>;

    /// Whether one master has the whole database.
    fn is_on_one_master(&self) -> bool;

    /// The master of a client's key, if the front knows it.
    fn master_of(&self, key: &Bytes) -> Option<ServerId>;

    /// Whether a transaction of this front uses or waits for the object with this key.
    fn is_queued(&self, key: &Bytes) -> bool;

    /// Whether pipelines of the database have conflicted lately.
    fn has_conflicts(&self) -> bool;

    /// The measured latencies, if round trips are so slow that a two-phase commit may be faster than slices.
    fn distant_latencies(&self) -> Option<DistantLatencies>;
}

/// How the next group of commands runs.
#[derive(Debug)]
pub(super) struct GroupPlan {
    pub(super) way: GroupWay,
    /// Which latency estimate the duration of this group updates, if any.
    pub(super) sample: Option<LatencySample>,
    /// Whether the measured latencies decided between the whole run and its first slice.
    pub(super) follows_latencies: bool,
}

/// The ways to run a group. All but `Transaction` are fast paths: they bypass the transaction engine, and
/// fall back to it if needed.
#[derive(Debug)]
pub(super) enum GroupWay {
    /// One operation for each command. All are sent at once.
    Operations(Vec<NativeOperation>),
    /// The keys of several `GET`s.
    Reads(Vec<Bytes>),
    /// The keys of one `MGET`.
    ManyKeys(Vec<Bytes>),
    /// The keys and objects of several plain `SET`s.
    Writes(Vec<(Bytes, StoredValue)>),
    /// `GET`s with a few plain `SET`s.
    Mixed(Vec<GetOrSet>),
    /// The commands share a transaction.
    Transaction { len: usize },
}

/// Plans the group that begins with the first of `waiting`, which must be a valid request.
///
/// The *run* is the longest sequence of commands that may share a transaction. The first row that fits
/// gives the group:
///
/// | the waiting commands | the group |
/// |---|---|
/// | several operations, with `--unordered-pipelines` | a batch of them |
/// | a short run that [must be split](must_split) | its leading `GET`s, or else one command |
/// | a run in a database on one master | the run, because its commit has one phase |
/// | a run that [gains nothing from slices](gains_from_slices) | the run |
/// | a run that is faster than its slices, by the measured latencies | the run |
/// | any other run | its first [slice](super::slicing) |
///
/// A batch runs as operations. For any other group, the first row that fits gives the way:
///
/// | the group | the way |
/// |---|---|
/// | transactions wait for its first key | a transaction, which shares their commit |
/// | one `GET`, `SET`, `INCR` or `DEL` | an operation |
/// | one `MGET`, or several `GET`s | dated reads (`settled.rs`) |
/// | several plain `SET`s | one commit (`writing.rs`) |
/// | many `GET`s with a few plain `SET`s, on one master, without conflicts | reads and one commit |
/// | any other | a transaction |
pub(super) fn plan(waiting: &VecDeque<ParsedRequest>, facts: &impl PlanFacts) -> GroupPlan {
    if let Some(batch) = batch(waiting, facts) {
        let way = GroupWay::Operations(batch);
        return GroupPlan { way, sample: None, follows_latencies: false };
    }
    let run = run_of(waiting);
    if must_split(&run) {
        let gets = run.iter().take_while(|step| is_get(step)).count();
        return plan_group(&run[..gets.max(1)], facts);
    } else if run.len() == 1 || facts.is_on_one_master() {
        return plan_group(&run, facts);
    }
    plan_across_masters(&run, facts)
}

/// Chooses between the first slice of a run and the whole run.
fn plan_across_masters(run: &[&Step], facts: &impl PlanFacts) -> GroupPlan {
    let master_of = |key: &Bytes| facts.master_of(key);
    let slice = &run[..slice_len(run, master_of)];
    if slice.len() == run.len() || !gains_from_slices(run, master_of) {
        return plan_group(run, facts);
    }
    let distant = facts.distant_latencies();
    let is_whole = distant.is_some_and(|it| it.prefers_transaction(slice_count(run, master_of)));
    let mut plan = plan_group(if is_whole { run } else { slice }, facts);
    plan.follows_latencies = distant.is_some();
    if is_whole {
        plan.sample = Some(LatencySample::AcrossMasters);
    } else if slice[0].command.native.is_none() && writes(slice[0]) {
        // Time this write too, although it is no native operation. Otherwise a front whose clients send only
        // commands such as `HSET` would never learn that its round trips are slow.
        plan.sample = Some(LatencySample::OneWrite);
    }
    plan
}

fn plan_group(group: &[&Step], facts: &impl PlanFacts) -> GroupPlan {
    let way = direct_way(group, facts).unwrap_or(GroupWay::Transaction { len: group.len() });
    let is_one_write = matches!(&way, GroupWay::Operations(all) if !all[0].is_read());
    let sample = is_one_write.then_some(LatencySample::OneWrite);
    GroupPlan { way, sample, follows_latencies: false }
}

/// The way that runs a group without the transaction engine, if there is one.
fn direct_way(group: &[&Step], facts: &impl PlanFacts) -> Option<GroupWay> {
    let first = group[0];
    let form = first.command.native?;
    if facts.is_queued(&object_key(&first.request[1]).ok()?) {
        return None;
    }
    let len = group.len();
    let gets = group.iter().filter(|step| is_get(step)).count();
    let now = LazyCell::new(|| facts.now());
    let operations =
        group.iter().map(|step| NativeOperation::of(step, || *now, facts.node_bytes()));
    if len == 1 && form == NativeForm::ReadMany {
        let keys = Some(first.args().rest).filter(|keys| keys.len() <= MAX_TRANSACTION_KEYS)?;
        gather(keys.iter().map(|key| object_key(key).ok())).map(GroupWay::ManyKeys)
    } else if len == 1 {
        gather(operations).map(GroupWay::Operations)
    } else if gets == len {
        gather(operations.map(|operation| operation?.into_read())).map(GroupWay::Reads)
    } else if gets == 0 {
        gather(operations.map(|operation| operation?.into_write())).map(GroupWay::Writes)
    } else if len >= MIN_MIXED
        && len - gets <= FEW_WRITES.max(len / COMMANDS_PER_WRITE)
        && !facts.has_conflicts()
        && facts.is_on_one_master()
    {
        gather(operations.map(|operation| get_or_set(operation?))).map(GroupWay::Mixed)
    } else {
        None
    }
}

fn get_or_set(operation: NativeOperation) -> Option<GetOrSet> {
    match operation.is_read() {
        true => Some((operation.into_read()?, None)),
        false => operation.into_write().map(|(key, object)| (key, Some(object))),
    }
}

/// Collects the items with one allocation. Returns `None` if any of them is `None`.
fn gather<T>(items: impl ExactSizeIterator<Item = Option<T>>) -> Option<Vec<T>> {
    let mut all = Vec::with_capacity(items.len());
    for item in items {
        all.push(item?);
    }
    Some(all)
}

/// Takes native operations from the start of `waiting`, until a key repeats or the replies might not fit in
/// memory. Returns `None` if that gives fewer than two operations.
fn batch(
    waiting: &VecDeque<ParsedRequest>,
    facts: &impl PlanFacts,
) -> Option<Vec<NativeOperation>> {
    let max_reads = facts.max_batched_reads()?;
    let operation = |step| NativeOperation::of(step, || facts.now(), facts.node_bytes());
    let mut operations = valid_steps(waiting).map_while(operation);
    let first = operations.next().filter(|first| !facts.is_queued(first.key()))?;
    let mut keys = HashSet::with_capacity(waiting.len());
    keys.insert(first.key().clone());
    let mut reads = usize::from(first.is_read());
    let mut batch = vec![first];
    for operation in operations {
        reads += usize::from(operation.is_read());
        if reads > max_reads || !keys.insert(operation.key().clone()) {
            break;
        }
        batch.push(operation);
    }
    (batch.len() > 1).then_some(batch)
}

/// The waiting commands up to the first invalid request, which ends any group.
fn valid_steps(waiting: &VecDeque<ParsedRequest>) -> impl Iterator<Item = &Step> {
    waiting.iter().map_while(|parsed| parsed.as_ref().ok())
}

/// The first waiting command, and those that may share its transaction.
fn run_of(waiting: &VecDeque<ParsedRequest>) -> Vec<&Step> {
    let mut steps = valid_steps(waiting).take(MAX_GROUP);
    let first = steps.next().expect("a group begins with a valid request");
    let mut run = Vec::with_capacity(waiting.len().min(MAX_GROUP));
    run.push(first);
    if !may_share(first) {
        return run;
    }
    let mut bytes = first.size();
    for step in steps {
        // A large command starts a new run. It may need memory that the earlier commands free only when they
        // commit.
        let size = step.size();
        if bytes.max(size) >= MAX_GROUP_BYTES || !may_share(step) {
            break;
        }
        run.push(step);
        bytes += size;
    }
    run
}

/// Whether a command may share a transaction with its neighbours.
fn may_share(step: &Step) -> bool {
    (step.command.keys != Keys::None || step.publishes())
        && step.command.blocks.is_none()
        && step.command.in_session().is_none()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;
    use crate::data::NODE_BYTES;

    const NOW: i64 = 5_000;

    /// The situation of the front in a test. The first letter of a key names its master. The key `hot` always
    /// has a queue of transactions.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Setting {
        Together,
        Conflicting,
        Spread,
        /// Spread, and a transaction takes as long as one and a half writes.
        Far,
        /// Spread, and a transaction takes as long as three and a half writes.
        FarWithSlowDisks,
        /// Spread, with memory for two reads in a batch.
        Unordered,
    }
    use Setting::*;

    struct TestFacts {
        setting: Setting,
        hashed_keys: Cell<usize>,
    }

    impl PlanFacts for TestFacts {
        fn now(&self) -> i64 {
            NOW
        }

        fn node_bytes(&self) -> usize {
            NODE_BYTES
        }

        fn max_batched_reads(&self) -> Option<usize> {
            (self.setting == Unordered).then_some(2)
        }

        fn is_on_one_master(&self) -> bool {
            matches!(self.setting, Together | Conflicting)
        }

        fn master_of(&self, key: &Bytes) -> Option<ServerId> {
            self.hashed_keys.update(|count| count + 1);
            Some(ServerId(key[0].into()))
        }

        fn is_queued(&self, key: &Bytes) -> bool {
            key == "hot"
        }

        fn has_conflicts(&self) -> bool {
            self.setting == Conflicting
        }

        fn distant_latencies(&self) -> Option<DistantLatencies> {
            let across_masters = match self.setting {
                Far => Duration::from_millis(3),
                FarWithSlowDisks => Duration::from_millis(7),
                _ => return None,
            };
            let one_write = Duration::from_millis(2);
            Some(DistantLatencies { one_write, across_masters, is_probe: false })
        }
    }

    fn facts(setting: Setting) -> TestFacts {
        TestFacts { setting, hashed_keys: Cell::new(0) }
    }

    fn parse(pipeline: &str) -> VecDeque<ParsedRequest> {
        let words = |request: &str| request.split(' ').map(|it| it.to_owned().into()).collect();
        pipeline.split_terminator("; ").map(|request| Step::of(words(request))).collect()
    }

    /// The way and the length of each group, up to the first invalid request.
    fn groups(facts: &TestFacts, pipeline: &str) -> String {
        let mut waiting = parse(pipeline);
        let mut groups = Vec::new();
        while let Some(Ok(_)) = waiting.front() {
            let (name, len) = match plan(&waiting, facts).way {
                GroupWay::Operations(all) => ("ops", all.len()),
                GroupWay::Reads(all) => ("reads", all.len()),
                GroupWay::ManyKeys(_) => ("mget", 1),
                GroupWay::Writes(all) => ("writes", all.len()),
                GroupWay::Mixed(all) => ("mixed", all.len()),
                GroupWay::Transaction { len } => ("tx", len),
            };
            waiting.drain(..len);
            groups.push(format!("{name} {len}"));
        }
        groups.join(", ")
    }

    /// Each row has a setting, a pipeline and its groups.
    const DECISIONS: &[(Setting, &str, &str)] = &[
        // A plain command on one string is an operation.
        (Spread, "GET a", "ops 1"),
        (Spread, "set a 1 nx px 5001", "ops 1"),
        (Spread, "psetex a 1 v", "ops 1"),
        (Spread, "decrby a 2", "ops 1"),
        (Spread, "unlink a", "ops 1"),
        (Spread, "mget a b", "mget 1"),
        // A command that one operation cannot answer is a transaction.
        (Spread, "llen a", "tx 1"),
        (Spread, "del a b", "tx 1"),
        (Spread, "set a 1 get", "tx 1"),
        (Spread, "set a 1 pxat 5000", "tx 1"),
        (Spread, "set a 1 nx pxat 5001", "tx 1"),
        (Spread, "incrby a x", "tx 1"),
        // A command on a queued key joins the transactions.
        (Spread, "get hot", "tx 1"),
        (Spread, "mget hot a", "tx 1"),
        (Together, "set hot 1; set a 1", "tx 2"),
        (Unordered, "get hot; get a", "tx 2"),
        // A batch ends before a repeated key, a command that is no operation, or a read without memory.
        (Unordered, "set a 1; incr b; get a; get d", "ops 2, ops 2"),
        (Unordered, "set a 1; incr b; llen c", "ops 2, tx 1"),
        (Unordered, "set a 1; incr b; nonsense; get d", "ops 2"),
        (Unordered, "get a; get b; set c 1; get d; set e 1", "ops 3, ops 2"),
        (Unordered, "incr a; incr a; incr a; incr a", "tx 4"),
        // A short run is split after its leading reads, or if it removes a key that an earlier command names.
        (Together, "get a; set b 1", "ops 1, ops 1"),
        (Together, "get a; get b; incr c", "reads 2, ops 1"),
        (Together, "incr a; del a", "ops 1, ops 1"),
        (Far, "incr a; set b 1; del c b", "ops 1, ops 1, tx 1"),
        // On one master, any other run stays whole.
        (Together, "incr a; incr b", "tx 2"),
        (Together, "set a 1; set b 1", "writes 2"),
        (Together, "get a; get b; get c; get d", "reads 4"),
        (Together, "get a; get b; set c 1; get d", "tx 4"),
        (Together, "get a; get b; set c 1; get d; get e; get f", "mixed 6"),
        (Conflicting, "get a; get b; set c 1; get d; get e; get f", "tx 6"),
        (Together, "get a; get b; incr c; get d; get e; get f", "tx 6"),
        (Together, "get a; set b 1; set c 1; set d 1; set e 1; get f", "tx 6"),
        // Some runs gain nothing from slices.
        (Spread, "hget a f; hget b f; get c; mget a b", "tx 4"),
        (Spread, "set a 1; set b 1; mset a 1 c 1; eval script 2 a b", "tx 4"),
        (Spread, "set a 1; get a; incr a2; get a3; incr a4; incr a5; incr a6; incr a7", "tx 8"),
        // A slice has `GET`s, plain `SET`s on one master, or commands on one key.
        (Spread, "get a; get c; get b; set a1 1; set a2 1; set b 1", "reads 3, writes 2, ops 1"),
        (Spread, "set a1 1 ex 9; setex a2 9 1; set a3 1 nx; del b", "writes 2, ops 1, ops 1"),
        (Spread, "incr a; expire a 9; ttl a; incr a2; incr a3", "tx 3, ops 1, ops 1"),
        (Spread, "set a 1; get a; incr a; get a", "tx 4"),
        (Spread, "hset a f 1; hset b f 1", "tx 1, tx 1"),
        (Spread, "mset a 1 b 1; eval script 1 a; eval script 1 b", "tx 1, tx 1, tx 1"),
        // In a short slice, an operation joins the transaction only if another command needs a commit anyway.
        (Spread, "incr a; expire a 9", "tx 2"),
        (Spread, "incr a; ttl a", "ops 1, tx 1"),
        (Spread, "incr a; incr a", "ops 1, ops 1"),
        (Spread, "incr a; expire b 9", "ops 1, tx 1"),
        (Spread, "incr a; copy a b", "ops 1, tx 1"),
        (Spread, "incr a; eval script 1 a", "ops 1, tx 1"),
        // On a long link, the measured latencies decide.
        (Spread, "set a 1; set b 1; set c 1", "ops 1, ops 1, ops 1"),
        (Far, "set a 1; set b 1; set c 1", "writes 3"),
        (Far, "incr a; hset b f 1", "tx 2"),
        (FarWithSlowDisks, "set a 1; set b 1; set c 1", "ops 1, ops 1, ops 1"),
        (FarWithSlowDisks, "set a 1; set b 1; set c 1; set d 1", "writes 4"),
        // A run ends before a request that cannot share its transaction.
        (Together, "llen a; eval script 0; select 1; get a", "tx 2, tx 1, ops 1"),
        (Together, "llen a; eval script 0; watch a; get a", "tx 2, tx 1, ops 1"),
        (Together, "llen a; eval script 0; multi; get a", "tx 2, tx 1, ops 1"),
        (Together, "llen a; eval script 0; nonsense; get a", "tx 2"),
        (Together, "llen a; eval script 0; get; get a", "tx 2"),
    ];

    #[test]
    fn each_pipeline_runs_as_the_table_says() {
        for (setting, pipeline, expected) in DECISIONS {
            assert_eq!(groups(&facts(*setting), pipeline), *expected, "{setting:?}: {pipeline}");
        }
    }

    #[test]
    fn single_writes_and_chosen_transactions_are_timed() {
        use LatencySample::{AcrossMasters, OneWrite};
        for (setting, pipeline, sample, follows_latencies) in [
            (Spread, "get a", None, false),
            (Spread, "incr a", Some(OneWrite), false),
            (Spread, "hset a f 1; hset b f 1", Some(OneWrite), false),
            (Far, "incr a; expire a 9", None, false),
            (Far, "incr a; incr b", Some(AcrossMasters), true),
            (FarWithSlowDisks, "incr a; incr b", Some(OneWrite), true),
        ] {
            let plan = plan(&parse(pipeline), &facts(setting));
            assert_eq!(plan.sample, sample, "{setting:?}: {pipeline}");
            assert_eq!(plan.follows_latencies, follows_latencies, "{setting:?}: {pipeline}");
        }
    }

    #[test]
    fn slicing_hashes_only_a_few_keys_for_each_command() {
        let facts = facts(Spread);
        groups(&facts, &"set a 1; set b 1; ".repeat(MAX_GROUP / 2));
        assert!(facts.hashed_keys.get() <= 4 * MAX_GROUP, "{:?}", facts.hashed_keys);
    }

    #[test]
    fn a_run_is_bounded_in_commands_and_in_bytes() {
        let groups = |pipeline: &str| groups(&facts(Together), pipeline);
        assert_eq!(groups(&"llen a; ".repeat(MAX_GROUP + 1)), format!("tx {MAX_GROUP}, tx 1"));
        let half = format!("rpush a {}; ", "v".repeat(MAX_GROUP_BYTES / 2));
        assert_eq!(groups(&half.repeat(3)), "tx 2, tx 1");
        let large = format!("del a b; rpush a {}", "v".repeat(MAX_GROUP_BYTES));
        assert_eq!(groups(&large), "tx 1, tx 1");
    }

    #[test]
    fn a_string_that_needs_pieces_on_its_host_is_no_operation() {
        let set = parse(&format!("SET key {}", "v".repeat(7_000))).remove(0).unwrap().unwrap();
        assert!(NativeOperation::of(&set, || NOW, NODE_BYTES).is_some());
        assert!(NativeOperation::of(&set, || NOW, 160).is_none());
    }
}
