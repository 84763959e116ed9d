//! The commands on data that a connection has sent without waiting for their replies.
//!
//! # Invariants
//! 1. A command begins after the one before it has taken effect, or shares a transaction with it. So no
//!    client sees the commands of a pipeline out of order, unless the front was told to batch them.

use std::collections::VecDeque;
use std::rc::Rc;

use foldhash::{HashSet, HashSetExt};

use super::native::Native;
use super::{AtomicJob, Caller, FrontCore, FrontHost, Step, User};
use crate::commands::{self, Command, Keys, Runner};
use crate::data::{ReadWindow, WorkMemory};
use crate::limits::{MAX_BATCHED_READS, MAX_GROUP};
use crate::mutants;
use crate::protocol::{Reply, Request};

/// From so many commands on, a pipeline is faster as one transaction than one command after the other.
const LONG_PIPELINE: usize = 4;
/// A pipeline's transaction takes no further command once it has so many bytes.
const GROUP_BYTES: usize = 256 << 10;

/// A connection, as far as its commands on data need it.
pub struct Pipeline<'a, H: FrontHost, A> {
    /// Its front.
    pub front: &'a Rc<FrontCore<H>>,
    /// Whose rights it has.
    pub user: &'a User,
    /// See there.
    pub caller: &'a Rc<Caller>,
    /// The selected database.
    pub db: &'a mut u8,
    /// Whether commands on different strings may take effect in any order.
    pub is_unordered: bool,
    /// Takes the name and the reply of each command, in their order.
    pub answer: A,
}

/// Whether a command may share a transaction with its neighbours in a pipeline.
fn shares(step: &Step) -> bool {
    step.command.keys != Keys::None && !matches!(step.command.runner, Runner::Session)
}

/// Adds the operations of the next requests, as long as each has a key of its own and their replies are
/// sure to fit.
fn extend_batch(
    host: &impl FrontHost,
    memory: &WorkMemory,
    batch: &mut Vec<(&'static Command, Native)>,
    requests: &VecDeque<Request>,
) -> Option<ReadWindow> {
    let (_, first) = batch.first().filter(|_| !requests.is_empty())?;
    let window = memory.window(MAX_BATCHED_READS.min(requests.len() + 1));
    let mut reads = usize::from(first.is_read());
    let mut keys = HashSet::with_capacity(requests.len() + 1);
    keys.insert(first.key().clone());
    batch.extend(requests.iter().map_while(|request| {
        let command = commands::of(request).ok()?;
        let native = Native::of(host, command, request)?;
        reads += usize::from(native.is_read());
        (reads <= window.objects() && keys.insert(native.key().clone()))
            .then_some((command, native))
    }));
    (reads > 0).then_some(window)
}

impl<H: FrontHost, A: FnMut(&'static str, Reply)> Pipeline<'_, H, A> {
    /// Runs a command on data, with those behind it where that is faster.
    pub async fn run(&mut self, first: Step, requests: &mut VecDeque<Request>) {
        let host = &*self.front.host;
        let native = Native::of(host, first.command, &first.request);
        let native = native.filter(|one| !self.front.queues.has(*self.db, one.key()));
        let mut batch = Vec::from_iter(native.map(|one| (first.command, one)));
        let window = match self.is_unordered || mutants::PIPELINES_UNORDERED.is_planted() {
            true => extend_batch(host, &self.front.memory, &mut batch, requests),
            false => None,
        };
        if batch.is_empty() || (batch.len() == 1 && requests.len() + 1 >= LONG_PIPELINE) {
            drop(window);
            return Box::pin(self.run_together(first, requests)).await;
        }
        let (commands, batch): (Vec<&'static Command>, Vec<_>) = batch.into_iter().unzip();
        let replies = self.front.run_natively(self.user, *self.db, &batch).await;
        drop(window);
        let requests = [first.request].into_iter().chain(requests.drain(..batch.len() - 1));
        for ((command, request), reply) in commands.into_iter().zip(requests).zip(replies) {
            match reply {
                Some(reply) => (self.answer)(command.name, reply),
                None => {
                    Box::pin(self.run_together(Step { command, request }, &mut VecDeque::new()))
                        .await;
                }
            }
        }
    }

    /// Runs a command and those behind it as one transaction.
    async fn run_together(&mut self, first: Step, requests: &mut VecDeque<Request>) {
        let is_shared = shares(&first);
        let mut bytes = first.size();
        let mut jobs = vec![AtomicJob::of(*self.db, first)];
        while is_shared && bytes < GROUP_BYTES && jobs.len() < MAX_GROUP {
            let Some(next) = requests.pop_front() else {
                break;
            };
            match Step::of(next) {
                Ok(step) if shares(&step) => {
                    bytes += step.size();
                    jobs.push(AtomicJob::of(*self.db, step));
                }
                Ok(Step { request, .. }) | Err((_, request)) => {
                    requests.push_front(request);
                    break;
                }
            }
        }
        let names = Vec::from_iter(jobs.iter().map(|job| job.steps[0].command.name));
        let (results, rest) = self.front.submit(self.user, self.caller, jobs).await;
        for step in rest.into_iter().rev().flat_map(|job| job.steps) {
            requests.push_front(step.request);
        }
        for (name, result) in names.into_iter().zip(results) {
            let reply = result.map(|done| {
                let replies;
                (replies, *self.db) = done?;
                replies.into_iter().next()
            });
            (self.answer)(name, reply.map_or_else(Reply::from, Reply::from));
        }
    }
}
