//! The subscribers of a front (`docs/design/waiting.md`).
//!
//! `PUBLISH` appends its message to a log in the table `resp-channels`. While a front has subscribers, its
//! task in `delivery.rs` follows that log. `topics.rs` finds the subscribers of each message, and `unread.rs`
//! queues the message until the connection sends it.
//!
//! A *topic* is a channel, a pattern or a sharded channel. A *push* is a message, or the confirmation of a
//! change of subscriptions. The *directory* in the same table has each front's number of subscribers for each
//! topic, from which `PUBLISH` and `PUBSUB` compute their counts.
//!
//! # Invariants
//! 1. From the confirmation of its subscription on, a subscriber gets the messages in the order of the log.
//!    If it would miss a message, its connection is closed instead (rule `every-message-or-disconnect`).

mod delivery;
mod topics;
mod unread;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use futures_channel::oneshot;
use ramkeep_wire::access::Rights;

use self::topics::SubscribedTopics;
use self::unread::{SharedPush, UnreadPushes};
use super::{Caller, CommandFault, FrontCore, FrontHost, TaskSignal, User};
use crate::data::{CHANNELS, Charge, TopicKind, WorkMemory};
use crate::limits::{MAX_CHANNEL, MAX_SUBSCRIPTIONS};
use crate::protocol::{Protocol, Reply};

/// The memory of a subscription, beside its name.
const SUBSCRIPTION_BYTES: usize = 512;

/// The subscribers of a front, and their pending requests to the task that follows the log.
#[derive(Debug, Default)]
pub(super) struct FrontChannels {
    topics: RefCell<SubscribedTopics>,
    changes: RefCell<Vec<SubscriptionChange>>,
    numbers: Cell<u64>,
    pub(super) is_followed: Cell<bool>,
    signal: TaskSignal,
}

#[derive(Debug)]
struct SubscriptionChange {
    subscriber: Rc<Subscriber>,
    adds: bool,
    kind: TopicKind,
    names: Vec<Bytes>,
    done: oneshot::Sender<Result<(), CommandFault>>,
}

#[derive(Debug)]
struct Subscriber {
    number: u64,
    user: User,
    caller: Rc<Caller>,
    /// The subscribed names, indexed by topic kind.
    names: RefCell<[BTreeSet<Bytes>; 3]>,
    of_names: RefCell<Charge>,
    unread: RefCell<UnreadPushes>,
    memory: WorkMemory,
    is_closed: Cell<bool>,
}

/// The subscriptions of one connection. They end when this is dropped.
#[derive(Debug)]
pub struct Subscriptions<H: FrontHost> {
    front: Rc<FrontCore<H>>,
    subscriber: Rc<Subscriber>,
}

fn memory_of(name: &Bytes) -> usize {
    name.len() + SUBSCRIPTION_BYTES
}

impl Subscriber {
    /// Queues a push, or closes the subscriber if the push does not fit. `None` stands for a push for which
    /// the front had no memory.
    fn push(&self, push: Option<&Rc<SharedPush>>) {
        if !self.is_closed.get() {
            match self.unread.borrow_mut().add(&self.memory, push) {
                Ok(()) => self.caller.signal.raise(),
                Err(why) => self.close(why),
            }
        }
    }

    fn close(&self, why: &str) {
        if !self.is_closed.replace(true) {
            tracing::warn!(why, "a subscriber's connection is closed");
            self.caller.request_close();
        }
    }
}

impl<H: FrontHost> Subscriptions<H> {
    /// Creates an empty set of subscriptions. The caller's signal is raised for each message.
    #[must_use]
    pub fn new(front: &Rc<FrontCore<H>>, user: &User, caller: &Rc<Caller>) -> Self {
        front.channels.numbers.update(|number| number + 1);
        let subscriber = Rc::new(Subscriber {
            number: front.channels.numbers.get(),
            user: user.clone(),
            caller: caller.clone(),
            names: RefCell::default(),
            of_names: front.memory.charge().into(),
            unread: UnreadPushes::new(&front.memory).into(),
            memory: front.memory.clone(),
            is_closed: Cell::new(false),
        });
        Self { front: front.clone(), subscriber }
    }

    /// The numbers of its channels, patterns and sharded channels.
    #[must_use]
    pub fn counts(&self) -> [usize; 3] {
        self.subscriber.names.borrow().each_ref().map(BTreeSet::len)
    }

    /// The next message or confirmation.
    #[must_use]
    pub fn next_unread(&self) -> Option<Reply> {
        self.subscriber.unread.borrow_mut().pop().map(|push| push.reply.clone())
    }

    /// Appends unread pushes until `out` has about `max_bytes`. Returns whether there were any. It
    /// can stop within a message, so call [`Subscriptions::finish_message`] before any reply.
    pub fn write_unread(&self, protocol: Protocol, out: &mut Vec<u8>, max_bytes: usize) -> bool {
        self.subscriber.unread.borrow_mut().write(protocol, out, max_bytes)
    }

    /// Appends the rest of a message that was written in part.
    pub fn finish_message(&self, out: &mut Vec<u8>) {
        self.subscriber.unread.borrow_mut().write_rest(out, usize::MAX);
    }

    /// Subscribes to these topics. The confirmations are queued in order with the messages.
    ///
    /// # Errors
    /// If a right is missing, a limit is exceeded, or the log cannot be read. Nothing has changed then.
    pub async fn add(&self, kind: TopicKind, names: &[Bytes]) -> Result<(), CommandFault> {
        let count = self.counts().iter().sum::<usize>() + names.len();
        if count > MAX_SUBSCRIPTIONS || names.iter().any(|name| name.len() > MAX_CHANNEL) {
            return Err(CommandFault::Refused(format!(
                "ERR a connection has at most {MAX_SUBSCRIPTIONS} subscriptions, of {MAX_CHANNEL} bytes each"
            )));
        }
        let held = self.subscriber.of_names.borrow().bytes();
        self.front.memory.charge().resize(held + names.iter().map(memory_of).sum::<usize>())?;
        self.front.databases.open(&self.subscriber.user, CHANNELS, Rights::READ).await?;
        self.change(true, kind, names).await
    }

    /// Unsubscribes from these names, or from all of this kind if none is given.
    pub async fn remove(&self, kind: TopicKind, names: &[Bytes]) {
        match self.counts()[kind as usize] {
            0 => self.front.channels.topics.borrow_mut().unsubscribe(&self.subscriber, kind, names),
            _ => drop(self.change(false, kind, names).await),
        }
    }

    async fn change(
        &self,
        adds: bool,
        kind: TopicKind,
        names: &[Bytes],
    ) -> Result<(), CommandFault> {
        let channels = &self.front.channels;
        let (done, result) = oneshot::channel();
        let subscriber = self.subscriber.clone();
        channels.changes.borrow_mut().push(SubscriptionChange {
            subscriber,
            adds,
            kind,
            names: names.to_vec(),
            done,
        });
        channels.signal.raise();
        if !channels.is_followed.replace(true) {
            self.front.host.spawn(delivery::run(self.front.clone()));
        }
        result.await.expect("the follower answers every change")
    }
}

impl<H: FrontHost> Drop for Subscriptions<H> {
    fn drop(&mut self) {
        self.subscriber.is_closed.set(true);
        let mut topics = self.front.channels.topics.borrow_mut();
        for kind in [TopicKind::Channel, TopicKind::Glob, TopicKind::Shard] {
            topics.unsubscribe(&self.subscriber, kind, &[]);
        }
        self.front.channels.signal.raise();
    }
}
