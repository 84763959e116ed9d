//! What holders of locks, blocked clients and subscribers have seen, and the checks of it.
//!
//! Times are stamps of the order in which things happen. A job and a message are named by the stamp at which
//! they were sent. A power failure may take back a single write, so after one only the tokens are checked.

use std::collections::{BTreeMap, BTreeSet};

use super::stock::StockLedger;

/// What became of a job, a message or an add that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendingFate {
    /// It may arrive at any time.
    Open,
    /// It must never arrive.
    Refused,
    /// It was acknowledged at this time.
    Done(u64),
}

/// An operation on the lock that has succeeded.
#[derive(Clone, Copy, Debug)]
pub struct LockStep {
    /// The holder's token.
    pub token: u64,
    /// Whether it has taken the lock. Otherwise it has renewed or released it.
    pub takes: bool,
    /// When it was sent.
    pub began: u64,
    /// When it was answered.
    pub ended: u64,
}

/// The jobs of one queue.
#[derive(Debug, Default)]
pub struct JobLedger {
    /// All that were sent.
    pub sent: BTreeMap<u64, SendingFate>,
    /// Those that a client has got.
    pub taken: Vec<u64>,
    /// Pops that were under way when their front died. Each may have lost one.
    pub open_pops: usize,
    /// What the queue has at the end, if that could be read.
    pub left: Option<Vec<u64>>,
}

/// One subscription, from its request to its end.
#[derive(Debug)]
pub struct SubscriberRecord {
    /// When it was asked for.
    pub began: u64,
    /// When it was confirmed.
    pub confirmed: u64,
    /// It must have all messages that were acknowledged before this time.
    pub complete_until: u64,
    /// What it has got.
    pub messages: Vec<u64>,
}

/// What the clients that wait have seen.
#[derive(Debug, Default)]
pub struct WaitHistory {
    /// Of the one lock.
    pub lock: Vec<LockStep>,
    /// By their keys.
    pub queues: BTreeMap<&'static str, JobLedger>,
    /// Of the one channel.
    pub published: BTreeMap<u64, SendingFate>,
    /// Those that have ended.
    pub subscribers: Vec<SubscriberRecord>,
    /// By their phases.
    pub stocks: BTreeMap<u64, StockLedger>,
    /// The keys of watched prefixes that have no time to live, and whose removal has not begun.
    pub lasting_keys: BTreeSet<Vec<u8>>,
    /// What is wrong unless a power failure has taken writes back.
    pub stale: Vec<String>,
}

/// How much the clients that wait have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitCounts {
    /// Changes that a watch has shown.
    pub changes: u64,
    /// Times that the lock was taken.
    pub tenures: u64,
    /// Jobs that blocking commands have got.
    pub jobs: u64,
    /// Messages that subscribers have got.
    pub messages: u64,
    /// Changes that watches of prefixes have shown.
    pub items: u64,
    /// Their resets, without each one's first.
    pub resets: u64,
    /// Adds to a stock that were applied.
    pub adds: u64,
    /// Those that would have left its bounds.
    pub sold_out: u64,
}

impl WaitCounts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: Self) {
        self.changes += other.changes;
        self.tenures += other.tenures;
        self.jobs += other.jobs;
        self.messages += other.messages;
        self.items += other.items;
        self.resets += other.resets;
        self.adds += other.adds;
        self.sold_out += other.sold_out;
    }
}

impl std::fmt::Display for WaitCounts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { changes, tenures, jobs, messages, items, resets, adds, sold_out } = self;
        write!(
            f,
            "{changes} changes watched, {tenures} locks and {jobs} jobs taken, {messages} messages received, \
             {items} items of prefixes with {resets} resets, {adds} adds and {sold_out} out of bounds"
        )
    }
}

/// The jobs or messages that have arrived. Each was sent, and has arrived once.
fn once_each(sent: &BTreeMap<u64, SendingFate>, arrived: &[u64]) -> Result<BTreeSet<u64>, String> {
    let mut seen = BTreeSet::new();
    for id in arrived {
        if sent.get(id).is_none_or(|fate| *fate == SendingFate::Refused) {
            return Err(format!("{id} has arrived, and was never committed"));
        } else if !seen.insert(*id) {
            return Err(format!("{id} has arrived twice"));
        }
    }
    Ok(seen)
}

impl JobLedger {
    fn check(&self) -> Result<(), String> {
        let known = once_each(
            &self.sent,
            &[&self.taken, self.left.as_deref().unwrap_or_default()].concat(),
        )?;
        let done = self.sent.iter().filter(|(_, fate)| matches!(fate, SendingFate::Done(_)));
        let lost = Vec::from_iter(done.map(|(id, _)| id).filter(|id| !known.contains(id)));
        match self.left.is_some() && lost.len() > self.open_pops {
            true => Err(format!(
                "the jobs {lost:?} are lost, and dead fronts explain {}",
                self.open_pops
            )),
            false => Ok(()),
        }
    }
}

impl WaitHistory {
    /// Checks everything. With `has_lost`, a power failure has cut logs short.
    ///
    /// # Errors
    /// The first thing that cannot be right.
    pub fn check(&self, has_lost: bool) -> Result<(), String> {
        for step in self.lock.iter().filter(|step| step.takes || !has_lost) {
            let mut earlier = self.lock.iter().filter(|other| other.ended < step.began);
            if let Some(other) =
                earlier.find(|other| other.token + u64::from(step.takes) > step.token)
            {
                return Err(format!(
                    "the lock has two holders: {step:?} has succeeded after {other:?}"
                ));
            }
        }
        if has_lost {
            return Ok(());
        } else if let Some(stale) = self.stale.first() {
            return Err(stale.clone());
        }
        for (key, ledger) in &self.queues {
            ledger.check().map_err(|why| format!("{key}: {why}"))?;
        }
        for (phase, ledger) in &self.stocks {
            ledger.check().map_err(|why| format!("the stock of phase {phase}: {why}"))?;
        }
        let mut successors = BTreeMap::new();
        self.subscribers.iter().try_for_each(|subscriber| {
            self.check_messages(subscriber, &mut successors)
                .map_err(|why| format!("{subscriber:?}: message {why}"))
        })
    }

    fn check_messages(
        &self,
        subscriber: &SubscriberRecord,
        successors: &mut BTreeMap<u64, u64>,
    ) -> Result<(), String> {
        let got = once_each(&self.published, &subscriber.messages)?;
        let is_before =
            |id: &u64, time: u64| matches!(self.published[id], SendingFate::Done(at) if at < time);
        for pair in subscriber.messages.windows(2) {
            if *successors.entry(pair[0]).or_insert(pair[1]) != pair[1]
                || is_before(&pair[1], pair[0])
            {
                return Err(format!("{} is out of order", pair[1]));
            }
        }
        let until = subscriber.complete_until.max(got.last().copied().unwrap_or(0));
        let mut later = self.published.range(subscriber.confirmed..).map(|(id, _)| id);
        if let Some(id) = later.find(|id| is_before(id, until) && !got.contains(id)) {
            return Err(format!("{id} is missing"));
        }
        let old = got.iter().find(|id| is_before(id, subscriber.began));
        old.map_or(Ok(()), |id| Err(format!("{id} is older than the subscription")))
    }
}
