//! Queues the jobs of a front by their first key. The jobs in a queue share a transaction, so the clients of
//! one front do not conflict with each other on a hot key.
//!
//! Say that 50 clients push to one list. With a transaction each, 49 of them would conflict and retry after
//! the first commit. With a queue, two commits are enough:
//!
//! ```text
//!  commit 1:  [client 1]              2 to 50 arrive, and wait
//!  commit 2:  [clients 2 to 50]       one read and one write of the root
//! ```
//!
//! If a shared transaction is refused, `transaction.rs` bisects it, so only the job at fault gets the error.
//! Pipelines of `GET`s and `SET`s have many keys, and `overlaps.rs` chooses their queue.
//!
//! # Invariants
//! 1. Only users who may write a database wait in its queues. So a user without that right cannot hold up a
//!    key.
//! 2. A queue is ordered by deadline, and each job ends by its own deadline. So no job waits beyond its
//!    deadline. The exception is a blocking command, which awaits a commit that may have popped its element.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use ramkeep_client::Error;
use ramkeep_wire::Micros;
use ramkeep_wire::limits::MAX_KEY;

use super::jobs::SubmittedJob;
use super::overlaps::Overlaps;
use super::{AtomicJob, Caller, CommandFault, FrontCore, FrontHost, JobOutcome, Step, User};
use crate::data::{CHANNELS, DbKey, LOG_HEAD};
use crate::limits::MAX_GROUP;

/// A command with up to this many keys joins an existing queue of any of them, and not only of its first key.
/// Workers of job queues shuffle the keys of their `BRPOP`, and should still meet in one queue.
const MAX_CANDIDATE_KEYS: usize = 16;
/// The front times out a running job only after a grace period, which is the deadline divided by this. An
/// ordinary commit has ended by then, and gives a more exact error.
const GRACE_DIVISOR: u32 = 8;

/// The results of the jobs that have run, and the remaining jobs, which the caller may submit again. At least
/// the first job has a result.
pub type SubmitResults = (Vec<Result<JobOutcome, CommandFault>>, Vec<AtomicJob>);

/// The jobs of one connection.
#[derive(Debug)]
struct WaitingJobs {
    user: User,
    jobs: Vec<SubmittedJob>,
    /// The channel for the results, or `None` once they are sent.
    results: Option<oneshot::Sender<SubmitResults>>,
}

impl WaitingJobs {
    fn answer(&mut self, results: SubmitResults) {
        if let Some(sender) = self.results.take() {
            drop(sender.send(results));
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum QueueName {
    Key(DbKey),
    /// A queue of pipelines that have keys in common. [`Overlaps`] assigns its number.
    Pipelines(u64),
}

/// The queue of waiting jobs for each key that a running transaction holds.
#[derive(Debug, Default)]
pub(super) struct Queues {
    by_key: RefCell<HashMap<QueueName, VecDeque<WaitingJobs>>>,
    pub(super) overlaps: Overlaps,
}

fn unsubmitted(jobs: Vec<SubmittedJob>) -> Vec<AtomicJob> {
    jobs.into_iter().map(|submitted| submitted.job).collect()
}

impl Queues {
    /// Chooses the key in whose queue these jobs wait: a key of their first command that has keys. Jobs that
    /// publish wait for the head of the message log instead, because every publisher changes that object.
    fn choose(&self, jobs: &[AtomicJob]) -> Option<DbKey> {
        if jobs.iter().any(|job| job.steps.iter().any(Step::publishes)) {
            return Some((CHANNELS, LOG_HEAD.into()));
        }
        let mut steps = jobs.iter().flat_map(|job| job.steps_in_db().map(|step| (job.db, step)));
        steps.find_map(|(db, step)| {
            let keys = || step.command.keys_of(&step.request).filter(|key| key.len() <= MAX_KEY);
            let has_choice =
                (2..=MAX_CANDIDATE_KEYS).contains(&keys().take(MAX_CANDIDATE_KEYS + 1).count());
            let taken = has_choice.then(|| keys().find(|key| self.has(db, key))).flatten();
            Some((db, Bytes::copy_from_slice(taken.or_else(|| keys().next())?)))
        })
    }

    /// Whether a transaction of this front uses or waits for a key. A command on that key should join the
    /// queue, because a native operation would seldom find the key unlocked.
    pub(super) fn has(&self, db: u8, key: &Bytes) -> bool {
        let all = self.by_key.borrow();
        !all.is_empty() && all.contains_key(&QueueName::Key((db, key.clone())))
    }

    /// Fails the queued jobs whose deadlines have passed. Returns the next deadline in the queue.
    fn time_out(&self, name: &QueueName, now: Micros, limit: Duration) -> Option<Micros> {
        let mut queues = self.by_key.borrow_mut();
        let queue = queues.get_mut(name)?;
        while queue.front()?.jobs[0].deadline? <= now {
            let mut late = queue.pop_front()?;
            late.answer((vec![Err(CommandFault::Late(limit)); late.jobs.len()], Vec::new()));
        }
        queue.front()?.jobs[0].deadline
    }

    /// Dequeues the waiters for the next transaction, which must all have the same user. Removes the queue if
    /// it was empty.
    fn next_group(&self, name: &QueueName) -> Vec<WaitingJobs> {
        let mut all = self.by_key.borrow_mut();
        let mut group = Vec::<WaitingJobs>::new();
        let mut count = 0;
        while let Some(next) = all.get_mut(name).and_then(|queue| {
            queue.pop_front_if(|next| {
                group.first().is_none_or(|first| {
                    first.user == next.user && count + next.jobs.len() <= MAX_GROUP
                })
            })
        }) {
            count += next.jobs.len();
            group.push(next);
        }
        // An empty queue stays while its last group runs, because it marks the key as taken.
        if group.is_empty() {
            all.remove(name);
        }
        group
    }
}

impl<H: FrontHost> FrontCore<H> {
    /// Runs jobs in their order, after they have waited in the queue of their key.
    pub async fn submit(
        self: &Rc<Self>,
        user: &User,
        caller: &Rc<Caller>,
        jobs: Vec<AtomicJob>,
    ) -> SubmitResults {
        let began = self.host.now();
        let key = self.queues.choose(&jobs).filter(|(db, _)| self.databases.may_write(user, *db));
        let registration = key.as_ref().and_then(|_| self.queues.overlaps.register(began, &jobs));
        let name = match &registration {
            Some(registration) => Some(QueueName::Pipelines(registration.queue)),
            None => key.map(QueueName::Key),
        };
        let mut jobs = Vec::from_iter(jobs.into_iter().map(|job| SubmittedJob {
            caller: caller.clone(),
            began,
            deadline: (!job.only_walks()).then(|| began + self.deadline),
            job,
        }));
        caller.is_waiting.set(true);
        let results = match name {
            Some(name) => self.enqueue(name, user, jobs).await,
            None => {
                // This future is large. Without the box, it would also enlarge the future of every queued
                // job.
                let results = Box::pin(self.run_first(user, &jobs)).await;
                let rest = jobs.split_off(results.len());
                (results, unsubmitted(rest))
            }
        };
        caller.is_waiting.set(false);
        results
    }

    async fn enqueue(
        self: &Rc<Self>,
        name: QueueName,
        user: &User,
        jobs: Vec<SubmittedJob>,
    ) -> SubmitResults {
        let (results, ended) = oneshot::channel();
        let waiting = WaitingJobs { user: user.clone(), jobs, results: Some(results) };
        match self.queues.by_key.borrow_mut().entry(name) {
            Entry::Occupied(mut queue) => queue.get_mut().push_back(waiting),
            Entry::Vacant(free) => {
                // The queue has a task of its own, so it goes on if this connection is killed.
                self.host.spawn(self.clone().drain_queue(free.key().clone()));
                free.insert([waiting].into());
            }
        }
        ended.await.expect("a queue answers all who wait in it")
    }

    /// Times out the jobs that share the transaction of a blocking command, or are queued behind it. The
    /// commit of a pop may run far beyond the deadline, and the other jobs must not wait that long.
    /// `counts[i]` is the number of `jobs` that belong to `group[i]`.
    async fn enforce_deadlines(
        &self,
        name: &QueueName,
        group: &mut [WaitingJobs],
        counts: &[usize],
        jobs: &[SubmittedJob],
    ) -> ! {
        loop {
            let now = self.host.now();
            // A job that arrives during the sleep has a deadline after `next`, so it is not missed.
            let mut next =
                self.queues.time_out(name, now, self.deadline).unwrap_or(now + self.deadline);
            let mut first = 0;
            for (member, count) in group.iter_mut().zip(counts) {
                let job = &jobs[first];
                first += count;
                let deadline = job.deadline.filter(|_| !job.caller.is_blocking());
                match deadline.map(|deadline| deadline + self.deadline / GRACE_DIVISOR) {
                    Some(timeout) if timeout <= now => {
                        let fault = Error::Timeout { maybe_applied: true }.into();
                        member.answer((vec![Err(fault); *count], Vec::new()));
                    }
                    Some(timeout) => next = next.min(timeout),
                    None => {}
                }
            }
            self.host.sleep(next.since(now)).await;
        }
    }

    async fn drain_queue(self: Rc<Self>, name: QueueName) {
        loop {
            let mut group = self.queues.next_group(&name);
            let Some(user) = group.first().map(|first| first.user.clone()) else {
                return;
            };
            let counts = Vec::from_iter(group.iter().map(|waiter| waiter.jobs.len()));
            let mut jobs =
                Vec::from_iter(group.iter_mut().flat_map(|waiter| waiter.jobs.drain(..)));
            let mut results = {
                let running = Box::pin(self.run_first(&user, &jobs));
                if jobs.iter().any(|job| job.caller.is_blocking()) {
                    let timeouts = pin!(self.enforce_deadlines(&name, &mut group, &counts, &jobs));
                    let Either::Left((results, _)) = select(running, timeouts).await;
                    results
                } else {
                    running.await
                }
            };
            // Iterate in reverse, so that requeued waiters keep their order.
            for (mut waiter, count) in group.into_iter().zip(counts).rev() {
                let first = jobs.len() - count;
                waiter.jobs = jobs.split_off(first);
                if results.len() <= first {
                    // A waiter that was told of a timeout must not run later.
                    if waiter.results.is_some() {
                        let mut queues = self.queues.by_key.borrow_mut();
                        queues.entry(name.clone()).or_default().push_front(waiter);
                    }
                    continue;
                }
                let own = results.split_off(first);
                let rest = waiter.jobs.split_off(own.len());
                waiter.answer((own, unsubmitted(rest)));
            }
        }
    }
}
