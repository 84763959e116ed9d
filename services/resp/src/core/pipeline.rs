//! Runs a *pipeline*: the data commands that a client has sent without waiting for their replies. A single
//! command is a pipeline of length 1. `planning.rs` chooses the next group of commands, and this file runs
//! it.
//!
//! # Invariants
//! 1. A command takes effect after the command before it, or at the same instant. So no client sees the
//!    commands of a pipeline out of order. Only `--unordered-pipelines` relaxes this.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use ramkeep_wire::ServerId;

use super::blocking::BlockedClient;
use super::host::wall_micros;
use super::latencies::DistantLatencies;
use super::native::NativeOperation;
use super::planning::{GroupWay, PlanFacts, plan};
use super::settled::ROUNDS;
use super::writing::GetOrSet;
use super::{AtomicJob, Caller, FrontCore, FrontHost, ParsedRequest, Step, User};
use crate::commands::CommandName;
use crate::data::{PartPlacement, ReadWindow, object_key};
use crate::limits::{MAX_BATCHED_READS, SMALL_CHARGE};
use crate::protocol::Reply;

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

impl<H: FrontHost, A: FnMut(CommandName, Reply)> Pipeline<'_, H, A> {
    /// Runs `first`, together with the next commands of `waiting` where that is faster. Commands that have
    /// not run stay in `waiting`, and the caller calls again for them.
    pub async fn run_group(&mut self, first: Step, waiting: &mut VecDeque<ParsedRequest>) {
        let front = self.front;
        if let Some(form) = first.command.blocks
            && let Some(blocking) = form.plan(first.args())
        {
            let client =
                BlockedClient { front, user: self.user, caller: self.caller, db: *self.db };
            return match Box::pin(client.run(&first, form, &blocking)).await {
                Some(reply) => (self.answer)(first.command.name, reply),
                None => self.caller.request_close(),
            };
        }
        waiting.push_front(Ok(first));
        let FrontCore { host, latencies, .. } = &**front;
        let window = self.reserve_reads(waiting.len());
        let max_batched_reads = window.as_ref().map(ReadWindow::objects);
        let plan = plan(waiting, &DatabaseFacts { front, db: *self.db, max_batched_reads });
        let window = window.filter(|_| {
            matches!(&plan.way, GroupWay::Operations(all) if all.iter().any(NativeOperation::is_read))
        });
        if plan.follows_latencies {
            latencies.count_choice();
        }
        let _running = latencies.run();
        let timed = plan.sample.map(|sample| latencies.begin(host.now(), sample));
        // `left` counts the commands that no fast path has answered. They run as a transaction.
        let left = match plan.way {
            GroupWay::Operations(operations) => {
                let replies = front.run_natively(self.user, *self.db, &operations).await;
                drop(window);
                self.answer_operations(replies, waiting).await;
                0
            }
            GroupWay::Reads(keys) => Box::pin(self.answer_reads(&keys, waiting)).await,
            GroupWay::ManyKeys(keys) => {
                let reply = Box::pin(front.read_atomically(self.user, *self.db, &keys)).await;
                self.answer_alike(reply, 1, waiting)
            }
            GroupWay::Writes(all) => {
                let reply = Box::pin(front.write_atomically(self.user, *self.db, &all, &[])).await;
                self.answer_alike(reply, all.len(), waiting)
            }
            GroupWay::Mixed(commands) => Box::pin(self.answer_mixed(&commands, waiting)).await,
            GroupWay::Transaction { len } => len,
        };
        if left > 0 {
            Box::pin(self.transact(waiting, left)).await;
        }
        if let Some(timed) = timed {
            latencies.end(host.now(), &timed);
        }
    }

    /// Answers the first waiting command.
    fn answer_next(&mut self, reply: Reply, waiting: &mut VecDeque<ParsedRequest>) {
        (self.answer)(take_step(waiting).command.name, reply);
    }

    /// Answers the commands that ran as native operations. A command whose reply is `None` has changed
    /// nothing, and runs again as a transaction.
    async fn answer_operations(
        &mut self,
        replies: Vec<Option<Reply>>,
        waiting: &mut VecDeque<ParsedRequest>,
    ) {
        // The connection charges the replies only after the whole group, so charge them here until then.
        let mut held = self.front.memory.charge();
        held.force(replies.iter().flatten().map(Reply::size).sum());
        for reply in replies {
            match reply {
                Some(reply) => self.answer_next(reply, waiting),
                None => {
                    let mut alone = VecDeque::from([Ok(take_step(waiting))]);
                    let bytes = Box::pin(self.transact(&mut alone, 1)).await;
                    held.force(held.bytes() + bytes);
                }
            }
        }
    }

    /// Gives `len` commands the same reply, if there is one. Returns how many need a transaction.
    fn answer_alike(
        &mut self,
        reply: Option<Reply>,
        len: usize,
        waiting: &mut VecDeque<ParsedRequest>,
    ) -> usize {
        let Some(reply) = reply else {
            return len;
        };
        std::iter::repeat_n(reply, len).for_each(|reply| self.answer_next(reply, waiting));
        0
    }

    /// Answers `GET`s and `SET`s. Returns how many need a transaction.
    async fn answer_mixed(
        &mut self,
        commands: &[GetOrSet],
        waiting: &mut VecDeque<ParsedRequest>,
    ) -> usize {
        let front = self.front;
        let Some(replies) = front.run_mixed(self.user, *self.db, commands).await else {
            // The next pipelines would probably fail in the same way, so send them to the queues for a while.
            front.queues.overlaps.mark_contended(front.host.now(), *self.db);
            return commands.len();
        };
        replies.into_iter().for_each(|reply| self.answer_next(reply, waiting));
        0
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
                self.answer_next(reply, waiting);
            }
            // After large replies, the remaining `GET`s stay in `waiting`. The connection then charges and
            // sends these replies before it reads more values.
            if keys.is_empty() || replied > SMALL_CHARGE {
                return 0;
            } else if !reads.ends_unsettled {
                break;
            }
        }
        keys.len()
    }

    /// Reserves memory for the replies of an unordered batch. Returns `None` if no batch is possible, because
    /// the pipeline must keep its order or has only one command.
    fn reserve_reads(&self, waiting: usize) -> Option<ReadWindow> {
        let is_unordered = self.is_unordered;
        planted::hook!(PIPELINES_UNORDERED => let is_unordered = true);
        if !is_unordered || waiting == 1 {
            return None;
        }
        Some(self.front.memory.window(MAX_BATCHED_READS.min(waiting)))
    }

    /// Runs the next `len` commands as one transaction. If the transaction ends early, the commands that have
    /// not run go back to `waiting`. Returns the bytes of the replies.
    async fn transact(&mut self, waiting: &mut VecDeque<ParsedRequest>, len: usize) -> usize {
        let jobs = Vec::from_iter((0..len).map(|_| AtomicJob::of(*self.db, take_step(waiting))));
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

/// What a front knows about the database of a pipeline.
struct DatabaseFacts<'a, H: FrontHost> {
    front: &'a FrontCore<H>,
    db: u8,
    max_batched_reads: Option<usize>,
}

impl<H: FrontHost> PlanFacts for DatabaseFacts<'_, H> {
    fn now(&self) -> i64 {
        wall_micros(&*self.front.host) / 1_000
    }

    fn node_bytes(&self) -> usize {
        self.front.host.node_bytes()
    }

    fn max_batched_reads(&self) -> Option<usize> {
        self.max_batched_reads
    }

    fn is_on_one_master(&self) -> bool {
        self.front.databases.known(self.db).is_some_and(|table| table.is_on_one_master())
    }

    fn master_of(&self, key: &Bytes) -> Option<ServerId> {
        self.front.databases.master_of(self.db, &object_key(key).ok()?)
    }

    fn is_queued(&self, key: &Bytes) -> bool {
        self.front.queues.has(self.db, key)
    }

    fn has_conflicts(&self) -> bool {
        self.front.queues.overlaps.is_contended(self.front.host.now(), self.db)
    }

    fn distant_latencies(&self) -> Option<DistantLatencies> {
        self.front.latencies.distant(self.front.host.now())
    }
}
