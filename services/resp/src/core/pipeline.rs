//! The commands on data that a connection has sent without waiting for their replies.
//!
//! # Invariants
//! 1. A command begins after the one before it has taken effect, or at the same instant. So no
//!    client sees the commands of a pipeline out of order, unless the front was told to batch them.

use std::collections::VecDeque;
use std::iter::once;
use std::rc::Rc;

use bytes::Bytes;

use super::blocking::BlockedClient;
use super::grouping::{
    BatchRule, CommandGroup, ShortPipeline, UniformGroup, mixed_group, next_group,
};
use super::host::wall_micros;
use super::native::NativeOperation;
use super::settled::ROUNDS;
use super::slicing::Slices;
use super::{AtomicJob, Caller, FrontCore, FrontHost, ParsedRequest, Step, User};
use crate::commands::{CommandName, KeyEffect};
use crate::data::{PartPlacement, ReadWindow, object_key};
use crate::limits::{MAX_BATCHED_READS, SMALL_CHARGE};
use crate::protocol::Reply;

/// A mix of `GET`s and `SET`s does without a keyspace if so many commands follow its first. A shorter one often
/// finds its keys in the cache, and so saves a round trip as a transaction.
const MIN_MIXED: usize = 5;

/// The connection state that data commands need.
pub struct Pipeline<'a, H: FrontHost, A> {
    pub front: &'a Rc<FrontCore<H>>,
    /// The user whose rights apply.
    pub user: &'a User,
    /// The state that the connection shares with its jobs.
    pub caller: &'a Rc<Caller>,
    /// The selected database.
    pub db: &'a mut u8,
    /// Whether commands on different strings may take effect in any order.
    pub is_unordered: bool,
    /// Called with the name and the reply of each command, in order.
    pub answer: A,
}

fn take_step(waiting: &mut VecDeque<ParsedRequest>) -> Step {
    waiting.pop_front().and_then(Result::ok).expect("a group has only valid requests")
}

/// Takes the steps of a group of `len` commands, which begins with `first`.
fn take_group(
    first: Step,
    waiting: &mut VecDeque<ParsedRequest>,
    len: usize,
) -> impl Iterator<Item = Step> {
    once(first).chain((1..len).map(|_| take_step(waiting)))
}

impl<H: FrontHost, A: FnMut(CommandName, Reply)> Pipeline<'_, H, A> {
    /// Runs a data command, grouped with the following ones where that is faster.
    pub async fn run_group(&mut self, first: Step, waiting: &mut VecDeque<ParsedRequest>) {
        let front = self.front;
        if let Some(form) = first.command.blocks
            && let Some(plan) = form.plan(first.args())
        {
            let client =
                BlockedClient { front, user: self.user, caller: self.caller, db: *self.db };
            return match Box::pin(client.run(&first, form, &plan)).await {
                Some(reply) => (self.answer)(first.command.name, reply),
                None => self.caller.request_close(),
            };
        }
        let _running = front.latencies.run();
        match self.slices(&first, waiting) {
            Some(slices) => Box::pin(self.run_across_masters(first, waiting, slices)).await,
            None => self.run_first(first, waiting, false).await,
        }
    }

    /// The slices of a pipeline, if it has keys on several masters.
    fn slices(&self, first: &Step, waiting: &VecDeque<ParsedRequest>) -> Option<Slices> {
        let databases = &self.front.databases;
        // Operations that may take effect in any order are all sent at once.
        if waiting.is_empty()
            || (self.is_unordered && first.command.native.is_some())
            || databases.known(*self.db)?.is_on_one_master()
        {
            return None;
        }
        let master_of = |key: &Bytes| databases.master_of(*self.db, &object_key(key).ok()?);
        Slices::of(first, waiting, master_of)
    }

    /// Runs the first of these slices, or all of them as one transaction if that is faster.
    async fn run_across_masters(
        &mut self,
        first: Step,
        waiting: &mut VecDeque<ParsedRequest>,
        slices: Slices,
    ) {
        let FrontCore { host, latencies, .. } = &**self.front;
        let began = host.now();
        if !latencies.has_stalled(began) && latencies.choose_transaction(slices.count) {
            let _open = latencies.begin(began);
            self.run_first(first, waiting, false).await;
            return latencies.together.record(host.now().since(began));
        }
        // An operation is timed where it runs.
        let is_timed = first.command.native.is_none() && first.command.effect != KeyEffect::Reads;
        let timed = is_timed.then(|| latencies.begin_write(began));
        let mut slice = VecDeque::from_iter(waiting.drain(..slices.first - 1));
        self.run_first(first, &mut slice, true).await;
        if let Some(write) = timed {
            latencies.end_write(host.now(), write);
        }
        // The group may have ended early. The rest goes back in its order.
        slice.into_iter().rev().for_each(|request| waiting.push_front(request));
    }

    /// Runs a command that does not block, and those of `waiting` that join it. If they are a slice, their
    /// transaction takes no lock.
    async fn run_first(
        &mut self,
        first: Step,
        waiting: &mut VecDeque<ParsedRequest>,
        is_slice: bool,
    ) {
        let front = self.front;
        let window = self.reserve_reads(waiting.len());
        let rule = match &window {
            Some(window) => BatchRule::Unordered { max_reads: window.objects() },
            None => BatchRule::Ordered,
        };
        let now = || wall_micros(&*front.host) / 1_000;
        let node_bytes = front.host.node_bytes();
        if let Some(group) = UniformGroup::of(&first, waiting, rule, now, node_bytes, is_slice)
            && !front.queues.has(*self.db, group.first_key())
        {
            drop(window);
            waiting.push_front(Ok(first));
            return Box::pin(self.run_uniform(group, waiting)).await;
        }
        if window.is_none()
            && waiting.len() >= MIN_MIXED
            && !front.queues.overlaps.is_contended(front.host.now(), *self.db)
            && front.databases.known(*self.db).is_some_and(|table| table.is_on_one_master())
            && let Some(commands) = mixed_group(&first, waiting, now, node_bytes)
        {
            if let Some(replies) = Box::pin(front.run_mixed(self.user, *self.db, &commands)).await {
                let steps = take_group(first, waiting, replies.len());
                return steps
                    .zip(replies)
                    .for_each(|(step, reply)| (self.answer)(step.command.name, reply));
            }
            // The next pipelines would probably fail in the same way.
            front.queues.overlaps.mark_contended(front.host.now(), *self.db);
        }
        let is_contended = |key: &_| front.queues.has(*self.db, key);
        match next_group(&first, waiting, rule, now, node_bytes, is_contended) {
            CommandGroup::Operations(operations) => {
                let window = window.filter(|_| operations.iter().any(NativeOperation::is_read));
                let is_one_write = matches!(&operations[..], [only] if !only.is_read());
                if is_one_write && let Some(short) = self.faster_together(&first, waiting) {
                    return Box::pin(self.transact_short(first, waiting, short)).await;
                }
                let timed = is_one_write.then(|| front.latencies.begin_write(front.host.now()));
                let replies = front.run_natively(self.user, *self.db, &operations).await;
                if let Some(write) = timed {
                    front.latencies.end_write(front.host.now(), write);
                }
                drop(window);
                self.answer_operations(take_group(first, waiting, operations.len()), replies).await;
            }
            CommandGroup::Transaction { len } => {
                drop(window);
                Box::pin(self.transact(first, waiting, len)).await;
            }
        }
    }

    /// Passes the replies of native operations on. An operation without one runs as a transaction.
    async fn answer_operations(
        &mut self,
        steps: impl Iterator<Item = Step>,
        replies: Vec<Option<Reply>>,
    ) {
        // The connection charges the replies only when it has all of them.
        let mut held = self.front.memory.charge();
        held.force(replies.iter().flatten().map(Reply::size).sum());
        for (step, reply) in steps.zip(replies) {
            match reply {
                Some(reply) => (self.answer)(step.command.name, reply),
                None => {
                    let bytes = Box::pin(self.transact(step, &mut VecDeque::new(), 1)).await;
                    held.force(held.bytes() + bytes);
                }
            }
        }
    }

    /// Runs the uniform group at the front of `waiting`, and falls back to a transaction if needed.
    async fn run_uniform(&mut self, group: UniformGroup, waiting: &mut VecDeque<ParsedRequest>) {
        let (len, reply) = match &group {
            UniformGroup::Reads(keys) => (self.answer_reads(keys, waiting).await, None),
            UniformGroup::ManyKeys(keys) => {
                (1, self.front.read_atomically(self.user, *self.db, keys).await)
            }
            UniformGroup::Writes(all) => {
                (all.len(), self.front.write_atomically(self.user, *self.db, all, &[]).await)
            }
        };
        if let Some(reply) = reply {
            for reply in std::iter::repeat_n(reply, len) {
                (self.answer)(take_step(waiting).command.name, reply);
            }
        } else if len > 0 {
            Box::pin(self.transact(take_step(waiting), waiting, len)).await;
        }
    }

    /// Answers `GET`s of these keys. Returns how many need a transaction.
    async fn answer_reads(
        &mut self,
        mut keys: &[Bytes],
        waiting: &mut VecDeque<ParsedRequest>,
    ) -> usize {
        for _ in 0..ROUNDS {
            let reads = self.front.read_dated(self.user, *self.db, keys).await;
            keys = &keys[reads.results.len()..];
            let mut replied = 0;
            for result in reads.results {
                let reply =
                    result.map_or_else(Reply::from, |object| self.front.reply_to_get(object));
                replied += reply.size();
                (self.answer)(take_step(waiting).command.name, reply);
            }
            // The connection charges and sends large replies before the rest runs.
            if keys.is_empty() || replied > SMALL_CHARGE {
                return 0;
            } else if !reads.ends_unsettled {
                break;
            }
        }
        keys.len()
    }

    /// The short pipeline that begins with the write `first`, if it should run as one transaction.
    fn faster_together(
        &self,
        first: &Step,
        waiting: &VecDeque<ParsedRequest>,
    ) -> Option<ShortPipeline> {
        let mut short = ShortPipeline::of(first, waiting)?;
        short.is_free |=
            self.front.databases.known(*self.db).is_some_and(|table| table.is_on_one_master());
        let latencies = &self.front.latencies;
        let is_faster = short.is_free
            || (!latencies.has_stalled(self.front.host.now())
                && latencies.choose_transaction(short.len));
        is_faster.then_some(short)
    }

    /// Runs a short pipeline as one transaction. Records its latency if it may wait for disks.
    async fn transact_short(
        &mut self,
        first: Step,
        waiting: &mut VecDeque<ParsedRequest>,
        short: ShortPipeline,
    ) {
        let began = self.front.host.now();
        let _open = (!short.is_free).then(|| self.front.latencies.begin(began));
        self.transact(first, waiting, short.len).await;
        if !short.is_free {
            self.front.latencies.together.record(self.front.host.now().since(began));
        }
    }

    /// Reserves memory for the replies of a batch, if the commands that wait may join one.
    fn reserve_reads(&self, waiting: usize) -> Option<ReadWindow> {
        let is_unordered = self.is_unordered;
        planted::hook!(PIPELINES_UNORDERED => let is_unordered = true);
        if !is_unordered || waiting == 0 {
            return None;
        }
        Some(self.front.memory.window(MAX_BATCHED_READS.min(waiting + 1)))
    }

    /// Runs `len` commands as one transaction. If that ends early, the rest is requeued. Returns the
    /// bytes of the replies.
    async fn transact(
        &mut self,
        first: Step,
        waiting: &mut VecDeque<ParsedRequest>,
        len: usize,
    ) -> usize {
        let steps = take_group(first, waiting, len);
        let jobs = Vec::from_iter(steps.map(|step| AtomicJob::of(*self.db, step)));
        let names = Vec::from_iter(jobs.iter().map(|job| job.steps[0].command.name));
        let (results, rest) = self.front.submit(self.user, self.caller, jobs).await;
        for step in rest.into_iter().rev().flat_map(|job| job.steps) {
            waiting.push_front(Ok(step));
        }
        let mut bytes = 0;
        for (name, result) in names.into_iter().zip(results) {
            let reply: Reply = match result {
                Ok(Some((replies, db))) => {
                    *self.db = db;
                    replies.into_iter().next().into()
                }
                Ok(None) => Reply::Null,
                Err(fault) => fault.into(),
            };
            bytes += reply.size();
            (self.answer)(name, reply);
        }
        bytes
    }
}
