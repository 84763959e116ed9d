//! Client workloads: a few contended keys, many private keys, and values that identify their write.

mod asked;
pub mod bank;
pub mod client;
mod convert;
mod expiring;
pub mod redis;
pub mod restores;
mod scan;
pub mod tables;
pub mod teller;
pub mod waits;

use std::time::Duration;

use ramkeep_wire::Version;
use ramkeep_wire::data::RejectRules;

use crate::history::{Invocation, TableKey};
use crate::rng::Rng;

/// The next thing a client does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientStep {
    /// An operation on one key.
    Key(Vec<u8>, Invocation),
    /// An operation on one key, whose version counts from the latest that a client was told.
    Following(Vec<u8>, Invocation),
    /// An operation on a key in a table that an admin may drop.
    Doomed(TableKey, Invocation),
    /// Look at every object.
    Scan,
    /// An operation on an object that expires.
    Expiring,
}

/// What a client does in one call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedCall {
    /// One scan, one operation on an object that expires, or one or more operations on keys.
    pub steps: Vec<ClientStep>,
    /// The client cancels the call after this time, unless it has finished.
    pub cancelled_after: Option<Duration>,
    /// The client leaves the results uncollected for this time.
    pub held_for: Duration,
    /// A script asked for the steps. They are sent in the form that every cluster takes.
    pub is_scripted: bool,
}

/// How a workload is mixed.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    pub steps: usize,
    /// Keys that all clients fight for.
    pub hot: u64,
    /// Counters that all clients increment.
    pub counters: u64,
    /// Longest value.
    pub longest: u64,
    /// Steps in a thousand that are scans.
    pub scans_per_mille: u64,
    /// Calls in a thousand with several operations, and how many at most.
    pub many_per_mille: (u64, u64),
    /// Calls in a thousand that are cancelled.
    pub cancels_per_mille: u64,
    /// Calls in a thousand whose results are collected late.
    pub held_per_mille: u64,
    /// Calls in a thousand on objects that expire. They do not count as steps.
    pub expiring_per_mille: u64,
    /// Whether the client also sends variants of the basic operations, such as a restore.
    pub has_variants: bool,
}

impl Mix {
    /// Nothing but what a script adds.
    pub const NOTHING: Self = Self {
        steps: 0,
        hot: 1,
        counters: 1,
        longest: 16,
        scans_per_mille: 0,
        many_per_mille: (0, 1),
        cancels_per_mille: 0,
        held_per_mille: 0,
        expiring_per_mille: 0,
        has_variants: false,
    };
}

/// Upper bounds for the time until a cancel, in microseconds. They hit a call that is unsent, in
/// flight, or presumed lost.
const CANCELLED_AFTER: [u64; 4] = [1, 300, 5_000, 600_000];
/// The longest delay before results are collected, in microseconds.
const HELD_FOR: u64 = 50_000;

/// Keys that all clients renew, update and restore, and that none removes.
const RENEWED: u64 = 3;

/// A client's workload.
#[derive(Debug)]
pub struct Workload {
    rng: Rng,
    /// A separate stream, so that workloads without expiry keep their draws.
    expiring: Rng,
    /// A separate stream for the variants of operations.
    newer: Rng,
    client: u32,
    mix: Mix,
    generated: usize,
    written: u64,
    own: u64,
    /// Steps given to it beside the mix.
    extra: Vec<ClientStep>,
}

impl Workload {
    #[must_use]
    pub fn new(rng: Rng, client: u32, mix: Mix) -> Self {
        Self {
            expiring: rng.fork(1),
            newer: rng.fork(2),
            rng,
            client,
            mix,
            generated: 0,
            written: 0,
            own: 0,
            extra: Vec::new(),
        }
    }

    /// Queues a step that runs before further random steps.
    pub fn add(&mut self, step: ClientStep) {
        self.extra.insert(0, step);
    }

    /// No more steps of the mix are made.
    pub fn stop(&mut self) {
        self.mix.steps = self.generated;
    }

    /// Adds this many steps of the mix.
    pub fn go_on(&mut self, steps: usize) {
        self.mix.steps = self.generated + steps;
    }

    /// Whether there is nothing more to do.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.extra.is_empty() && self.generated >= self.mix.steps
    }

    /// Whether the next operation is sent as a variant, such as an increment with a time
    /// to live.
    fn draws_newer(&mut self) -> bool {
        self.mix.has_variants && self.newer.percent(30)
    }

    /// The next call. Scripted steps are never cancelled.
    pub fn next_call(&mut self) -> Option<PlannedCall> {
        if let Some(step) = self.extra.pop() {
            return Some(PlannedCall {
                steps: vec![step],
                cancelled_after: None,
                held_for: Duration::ZERO,
                is_scripted: true,
            });
        }
        let expires = !self.is_over() && self.expiring.per_mille(self.mix.expiring_per_mille);
        let mut steps = match expires {
            true => vec![ClientStep::Expiring],
            false => vec![self.next_step()?],
        };
        let (many, most) = self.mix.many_per_mille;
        if matches!(steps[0], ClientStep::Key(..)) && self.rng.per_mille(many) {
            let count = self.rng.below(1..most) as usize;
            let more = std::iter::from_fn(|| self.next_step()).take(count);
            steps.extend(more.filter(|step| *step != ClientStep::Scan));
        }
        let cancelled = self.rng.per_mille(self.mix.cancels_per_mille);
        let held = self.rng.per_mille(self.mix.held_per_mille);
        Some(PlannedCall {
            steps,
            is_scripted: false,
            cancelled_after: cancelled.then(|| {
                let most = *self.rng.choose(&CANCELLED_AFTER);
                self.rng.micros(0..most)
            }),
            held_for: match held {
                true => self.rng.micros(0..HELD_FOR),
                false => Duration::ZERO,
            },
        })
    }

    fn next_step(&mut self) -> Option<ClientStep> {
        if self.is_over() {
            return None;
        }
        self.generated += 1;
        if self.rng.per_mille(self.mix.scans_per_mille) {
            return Some(ClientStep::Scan);
        }
        if self.draws_newer() && self.newer.percent(50) {
            return Some(self.renewed_step());
        }
        Some(match self.rng.below(0..10) {
            0..=5 => self.hot_step(),
            6 => self.counter_step(),
            _ => self.own_step(),
        })
    }

    fn hot_step(&mut self) -> ClientStep {
        let key = format!("hot{}", self.rng.below(0..self.mix.hot)).into_bytes();
        let action = match self.rng.below(0..20) {
            0..=7 => Invocation::Read,
            8..=16 => Invocation::Write { value: self.value(), rules: self.rules() },
            _ => Invocation::Remove { rules: self.rules() },
        };
        ClientStep::Key(key, action)
    }

    /// A conditional write here is the swap of an update, and a conditional expire renews a lock.
    fn renewed_step(&mut self) -> ClientStep {
        let key = format!("renewed{}", self.newer.below(0..RENEWED)).into_bytes();
        let rules = RejectRules {
            unless_version: self.newer.percent(40).then_some(Version(0)),
            ..RejectRules::default()
        };
        let action = match self.newer.below(0..10) {
            0 => Invocation::Read,
            1..=3 => Invocation::Write { value: self.value(), rules },
            4..=8 => Invocation::Expire { rules },
            _ => Invocation::Restore {
                value: self.value(),
                version: Version(self.newer.below(0..5)),
            },
        };
        ClientStep::Following(key, action)
    }

    fn counter_step(&mut self) -> ClientStep {
        let key = format!("count{}", self.rng.below(0..self.mix.counters)).into_bytes();
        let action = match self.rng.below(0..8) {
            0 => Invocation::Read,
            1 => Invocation::remove(),
            2 if self.rng.percent(20) => {
                Invocation::Increment { by: *self.rng.choose(&[i64::MIN, i64::MAX, i64::MAX / 2]) }
            }
            _ => Invocation::Increment { by: self.rng.below(1..100) as i64 - 30 },
        };
        ClientStep::Key(key, action)
    }

    fn own_step(&mut self) -> ClientStep {
        let number = if self.own == 0 || self.rng.percent(50) {
            self.own += 1;
            self.own
        } else {
            self.rng.below(1..self.own + 1)
        };
        let key = format!("own{}-{number}", self.client).into_bytes();
        let action = match self.rng.below(0..10) {
            0..=5 => Invocation::write(self.value()),
            6..=7 => Invocation::Read,
            _ => Invocation::remove(),
        };
        ClientStep::Key(key, action)
    }

    /// A value that no other write has.
    fn value(&mut self) -> Vec<u8> {
        self.written += 1;
        let mut value = format!("client{}-{}-", self.client, self.written).into_bytes();
        let length = self.rng.below(0..self.mix.longest) as usize;
        value.resize(value.len() + length, b'.');
        value
    }

    fn rules(&mut self) -> RejectRules {
        let mut rules = RejectRules::default();
        match self.rng.below(0..10) {
            0 => rules.exists = true,
            1 => rules.absent = true,
            2 => rules.unless_version = Some(Version(self.rng.below(1..30))),
            _ => {}
        }
        rules
    }
}
