//! The task that follows the log of messages while a front has subscribers. It also writes the front's
//! subscriber counts into the directory.
//!
//! # Invariants
//! 1. Before a subscription changes, the task reads the log's end, and delivers all messages up to there.
//!    That read begins after the client's request. So the change takes effect at one position in the log,
//!    between the request and its confirmation (rule `every-message-or-disconnect`).

use std::mem::take;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, join_all, select};
use ramkeep_client::{Error, NewObject, NewValue, Object};
use ramkeep_wire::Version;
use ramkeep_wire::access::Rights;
use ramkeep_wire::data::KeyWait;

use super::SubscriptionChange;
use crate::core::waiting::wait_for_change;
use crate::core::{CommandFault, FrontCore, FrontHost, HostTable, HostTransaction, User};
use crate::data::{CHANNELS, DirectoryBucket, LOG_HEAD, LogEnd};
use crate::limits::{SUBSCRIPTION_LEASE, TIME_SLICE};

/// How often the leases in the directory are renewed.
const RENEW_INTERVAL: Duration = SUBSCRIPTION_LEASE.checked_div(3).expect("the divisor is not 0");
/// Timeout of a directory write, during which the delivery of messages waits.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(2);

struct LogFollower<'f, H: FrontHost> {
    front: &'f FrontCore<H>,
    /// Names this front in the directory.
    id: u64,
    /// How far messages were delivered. `None` until the log's end is known.
    delivered: Option<LogEnd>,
    /// The version of the log's head object from which `delivered` was read.
    seen: Version,
}

pub(super) async fn run<H: FrontHost>(front: Rc<FrontCore<H>>) {
    let FrontCore { host, channels, databases, .. } = &*front;
    let id = host.random().unwrap_or(host.wall().0);
    let mut follower = LogFollower { front: &front, id, delivered: None, seen: Version(0) };
    let head = (CHANNELS, Bytes::from(LOG_HEAD));
    let wait = |seen| {
        (seen, Box::pin(wait_for_change(databases, &head, KeyWait { seen, queued_since: None })))
    };
    let has_work =
        || !channels.changes.borrow().is_empty() || !channels.topics.borrow().dirty.is_empty();
    let mut waiting = None;
    let mut renews = host.now() + RENEW_INTERVAL;
    while has_work() || !channels.topics.borrow().is_empty() {
        if host.now() >= renews {
            renews = host.now() + RENEW_INTERVAL;
            channels.topics.borrow_mut().mark_all_dirty();
        }
        if has_work() {
            follower.apply(channels.changes.take()).await;
        }
        if channels.topics.borrow().is_empty() {
            continue;
        }
        // Keep the pending wait unless the head's version has changed. A dropped wait would occupy its slot
        // until the master answers it.
        waiting.take_if(|(seen, _)| *seen != follower.seen);
        let (_, answer) = waiting.get_or_insert_with(|| wait(follower.seen));
        let timer = pin!(host.sleep(renews.since(host.now())));
        if let Either::Left((answer, _)) =
            select(answer, select(channels.signal.until(has_work), timer)).await
        {
            waiting = None;
            // After a transient failure, the next wait returns the same messages.
            let _ = follower.take_head(answer).await;
        }
    }
    channels.is_followed.set(false);
}

impl<H: FrontHost> LogFollower<'_, H> {
    async fn table(&self) -> Result<Rc<HostTable<H>>, CommandFault> {
        self.front.databases.open(&User::Trusted, CHANNELS, Rights::READ).await
    }

    /// Applies changes of subscriptions. The directory is written before the clients are answered, so a later
    /// `PUBLISH` counts the new subscribers.
    async fn apply(&mut self, changes: Vec<SubscriptionChange>) {
        let mut read = Ok(());
        let must_catch_up = !changes.is_empty();
        planted::hook!(SUBSCRIBE_WITHOUT_READ => let must_catch_up = false);
        if must_catch_up {
            read = self.catch_up().await;
        }
        // The failure has cleared the cached table, so the second try opens or creates the new one.
        if read == Err(Error::TableNotFound.into()) {
            read = self.catch_up().await;
        }
        let topics = &self.front.channels.topics;
        for SubscriptionChange { subscriber, adds, kind, names, .. } in &changes {
            match adds {
                true if read.is_err() => {}
                true => topics.borrow_mut().subscribe(subscriber, *kind, names),
                false => topics.borrow_mut().unsubscribe(subscriber, *kind, names),
            }
        }
        let dirty = take(&mut topics.borrow_mut().dirty);
        let written = join_all(dirty.into_iter().map(|bucket| self.list(bucket))).await;
        if let Some(fault) = written.into_iter().find_map(Result::err) {
            tracing::warn!(
                why = fault.text(),
                "PUBLISH and PUBSUB may miscount this front's subscribers"
            );
        }
        changes.into_iter().for_each(|change| drop(change.done.send(read.clone())));
    }

    async fn catch_up(&mut self) -> Result<(), CommandFault> {
        let table = self.table().await?;
        let head = self.front.host.transaction().read(&table.handle, LOG_HEAD).await;
        self.take_head(head.map_err(Into::into)).await
    }

    /// Delivers the messages up to this head. A permanent failure closes all subscribers.
    async fn take_head(
        &mut self,
        head: Result<Option<Object>, CommandFault>,
    ) -> Result<(), CommandFault> {
        let taken = async { self.advance(head?).await }.await;
        if let Some(fault) = taken.as_ref().err().filter(|fault| !fault.is_transient()) {
            self.front.channels.topics.borrow().close_all(&fault.text());
            self.front.databases.invalidate();
            self.delivered = None;
            self.seen = Version(0);
        }
        taken
    }

    async fn advance(&mut self, head: Option<Object>) -> Result<(), CommandFault> {
        let (version, head) = head.map(|object| (object.version, object.value)).unwrap_or_default();
        let (end, tail) = LogEnd::of_head(head, self.front.host.node_bytes());
        match self.delivered {
            Some(_) if version == self.seen => return Ok(()),
            Some(start) if !self.deliver(start, end, &tail).await? => {
                let topics = self.front.channels.topics.borrow();
                topics.close_all("the cluster no longer has all its messages");
            }
            _ => {}
        }
        self.delivered = Some(end);
        self.seen = version;
        Ok(())
    }

    /// Delivers the messages between two log positions. Returns false if some are lost.
    async fn deliver(&self, start: LogEnd, end: LogEnd, tail: &[u8]) -> Result<bool, CommandFault> {
        let FrontCore { host, channels, databases, memory, .. } = self.front;
        let table = self.table().await?;
        let Some(keys) = start.pages_until(end, host.node_bytes()) else {
            return Ok(false);
        };
        let pages = table.multi_read(&keys).await?;
        let bytes = Bytes::from(
            Vec::from_iter(pages.iter().flatten().map(|page| &page.value[..]).chain([tail]))
                .concat(),
        );
        let mut charge = memory.charge();
        charge.force(2 * bytes.len());
        let Some(messages) = start.messages_until(end, &bytes, host.node_bytes()) else {
            return Ok(false);
        };
        let may_read =
            |user: &User| databases.check(user, CHANNELS, Some(table.id), Rights::READ).is_ok();
        let mut began = host.now();
        for message in messages {
            channels.topics.borrow().deliver(&message, memory, may_read);
            if host.now().since(began) > TIME_SLICE {
                host.pause().await;
                began = host.now();
            }
        }
        Ok(true)
    }

    /// Writes this front's counts into a bucket of the directory.
    async fn list(&self, bucket: DirectoryBucket) -> Result<(), CommandFault> {
        let host = &*self.front.host;
        let table = self.table().await?;
        let (_, key) = bucket.db_key();
        let counts = self.front.channels.topics.borrow().counts(bucket);
        let write = async |transaction: &mut H::Transaction| {
            let old = transaction.read(&table.handle, &key).await?.map(|old| old.value);
            let new = DirectoryBucket::with_counts(
                old.unwrap_or_default(),
                self.id,
                self.front.master_clocks.cluster_time(host) / 1_000,
                &counts,
            );
            let object = NewObject { value: NewValue::Bytes(&new), ttl: Some(SUBSCRIPTION_LEASE) };
            transaction.put(&table.handle, &key, (!new.is_empty()).then_some(object));
            Ok(())
        };
        host.transact(Some(DIRECTORY_TIMEOUT), write).await
    }
}
