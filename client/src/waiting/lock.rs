//! A lock with a fencing token, and a queue of those who wait for it.
//!
//! ```text
//!  KEY               the holder's value; it expires unless it is renewed
//!  KEY 0 "queue"     the ids of the waiters, the oldest first
//!  KEY 0 "waiter" id shows that a waiter lives; it expires too
//! ```
//!
//! # Invariants
//! 1. The holder is whoever has created the key, and that version is its token. It renews and removes
//!    only the version that it has made (SAFETY 107).
//! 2. A holder counts its time from before it sent its last renewal (SAFETY 107).
//! 3. The queue only decides who tries next. Exclusion does not depend on it.
//! 4. A waiter reads the queue again every few seconds. One that was taken for dead joins
//!    at the end, so waiters that went by their old places could wait for each other forever.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::{Micros, Version};

use super::watch::object_of;
use super::{KeyFollower, WaitingHost};
use crate::{AnyOperation, Error, NewObject, NewValue, Operation, Outcome, Reject, mutants};

/// A key is renewed so often in its time to live.
const RENEWALS: u32 = 3;
/// A holder gives up so small a part of its time early, in case its clock is slow.
const MARGIN_PART: u32 = 10;
/// A waiter that dies or stalls holds up the others for the lock's time to live, within these bounds.
const LEAST_PRESENCE: Duration = Duration::from_secs(2);
const MOST_PRESENCE: Duration = Duration::from_secs(10);
/// The pause before a renewal is repeated that the cluster has refused.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

type ContenderId = [u8; 8];

/// One who wants a lock.
#[derive(Debug)]
pub struct Contender {
    key: Bytes,
    value: Bytes,
    ttl: Duration,
    id: ContenderId,
    /// When it must next show that it lives. `None` while it is not queued.
    due: Option<Micros>,
}

/// The time for which a contender has a lock.
#[derive(Clone, Copy, Debug)]
pub struct Tenure {
    /// The fencing token.
    pub token: Version,
    /// Without a renewal, the holder must stop at this time.
    pub ends: Micros,
    version: Version,
    renews: Micros,
}

async fn run(host: &impl WaitingHost, operation: Operation<'_>) -> Result<Outcome, Error> {
    host.run(operation.into(), host.now() + host.patience()).await
}

/// The version that a conditional change has made or removed. `None` if it was rejected.
fn version_of(result: Result<Outcome, Error>) -> Result<Option<Version>, Error> {
    match result {
        Ok(Outcome::Written(version)) => Ok(Some(version)),
        Ok(Outcome::TtlSet(version) | Outcome::Removed(version)) => Ok(version),
        Ok(other) => Err(Error::Protocol(format!("a change got {other:?}"))),
        Err(Error::Rejected { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

fn without(queue: &[u8], id: ContenderId) -> Vec<u8> {
    queue.as_chunks().0.iter().filter(|other| **other != id).flatten().copied().collect()
}

impl Contender {
    /// One that will give the key this value. No other contender may have the same `id`.
    #[must_use]
    pub fn new(key: Bytes, value: Bytes, ttl: Duration, id: u64) -> Self {
        Self { key, value, ttl, id: id.to_be_bytes(), due: None }
    }

    fn queue_key(&self) -> Vec<u8> {
        [&self.key[..], b"\0queue"].concat()
    }

    fn presence_key(&self, id: ContenderId) -> Bytes {
        [&self.key[..], b"\0waiter", &id].concat().into()
    }

    fn tenure(&self, token: Version, version: Version, sent: Micros) -> Tenure {
        let ends = sent + (self.ttl - self.ttl / MARGIN_PART);
        Tenure { token, ends, version, renews: sent + self.ttl / RENEWALS }
    }

    async fn queue(&self, host: &impl WaitingHost) -> Result<Vec<ContenderId>, Error> {
        let read = run(host, Operation::Read { table: host.table(), key: &self.queue_key() }).await;
        Ok(object_of(read?)?.map_or_else(Vec::new, |queue| queue.value.as_chunks().0.to_vec()))
    }

    /// Whether no living waiter is queued.
    ///
    /// # Errors
    /// Those of operations.
    pub async fn is_first(&self, host: &impl WaitingHost) -> Result<bool, Error> {
        for id in self.queue(host).await? {
            let read =
                run(host, Operation::Read { table: host.table(), key: &self.presence_key(id) })
                    .await;
            if object_of(read?)?.is_some() {
                return Ok(mutants::LOCK_SKIPS_QUEUE.is_planted());
            }
            host.edit(&self.queue_key(), |queue| without(queue, id)).await?;
        }
        Ok(true)
    }

    /// Takes the lock if it is free.
    ///
    /// # Errors
    /// Those of a write. The lock may then be taken without a holder, until it expires.
    pub async fn take(&self, host: &impl WaitingHost) -> Result<Option<Tenure>, Error> {
        let sent = host.now();
        let object = NewObject { value: NewValue::Bytes(&self.value), ttl: Some(self.ttl) };
        let put = Operation::Put {
            table: host.table(),
            key: &self.key,
            object,
            reject: Reject::exists(),
        };
        let Some(token) = version_of(run(host, put).await)? else {
            return Ok(None);
        };
        let tenure = self.tenure(token, token, sent);
        if host.now() < tenure.renews {
            return Ok(Some(tenure));
        }
        // The answer has waited for a recovery, so little or nothing may be left of the time.
        Ok(self.renew(host, self.tenure(token, token, host.now())).await)
    }

    /// Joins the queue, and waits until all before it have left and the lock is free. The caller must
    /// [leave](Self::leave) in any case.
    ///
    /// # Errors
    /// Those of operations.
    pub async fn wait_for_turn(&mut self, host: &impl WaitingHost) -> Result<(), Error> {
        loop {
            self.stay_present(host).await?;
            let queue = self.queue(host).await?;
            match queue.iter().position(|id| *id == self.id) {
                None => {
                    let join = |queue: &[u8]| [&without(queue, self.id)[..], &self.id].concat();
                    host.edit(&self.queue_key(), join).await?;
                }
                Some(0) => {
                    if self.vanishes(host, self.key.clone()).await? {
                        return Ok(());
                    }
                }
                Some(place) => {
                    let ahead = queue[place - 1];
                    if self.vanishes(host, self.presence_key(ahead)).await? {
                        host.edit(&self.queue_key(), |queue| without(queue, ahead)).await?;
                    }
                }
            }
        }
    }

    /// Shows that it lives, if that is due. Returns when it is due next.
    async fn stay_present(&mut self, host: &impl WaitingHost) -> Result<Micros, Error> {
        if let Some(due) = self.due.filter(|due| host.now() < *due) {
            return Ok(due);
        }
        let ttl = self.ttl.clamp(LEAST_PRESENCE, MOST_PRESENCE);
        self.due = Some(host.now());
        let object = NewObject { value: NewValue::Bytes(&[]), ttl: Some(ttl) };
        let key = &self.presence_key(self.id);
        run(host, Operation::Put { table: host.table(), key, object, reject: Reject::never() })
            .await?;
        Ok(*self.due.insert(host.now() + ttl / RENEWALS))
    }

    /// Waits until a key is absent. Returns false if it is time to read the queue again (invariant 4).
    async fn vanishes(&mut self, host: &impl WaitingHost, key: Bytes) -> Result<bool, Error> {
        let mut follower = KeyFollower::new(key);
        for _ in 0..RENEWALS {
            let due = self.stay_present(host).await?;
            while let Some(state) = follower.next(host, due).await? {
                if state.is_none() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Leaves the queue, if it has joined. What a failure leaves behind expires, or the next waiter removes it.
    pub async fn leave(&self, host: &impl WaitingHost) {
        if self.due.is_some() {
            let key = &self.presence_key(self.id);
            let _ = host.edit(&self.queue_key(), |queue| without(queue, self.id)).await;
            let _ =
                run(host, Operation::Remove { table: host.table(), key, reject: Reject::never() })
                    .await;
        }
    }

    /// Waits until a renewal is due, or somebody else has changed the key.
    pub async fn rest(&self, host: &impl WaitingHost, tenure: Tenure) {
        let mut follower = KeyFollower::at(self.key.clone(), tenure.version);
        if follower.next(host, tenure.renews).await.is_err() {
            self.pause(host, tenure.renews).await;
        }
    }

    /// Waits until this time, by a read that is never sent.
    async fn pause(&self, host: &impl WaitingHost, until: Micros) {
        let read = AnyOperation::ReadLater { table: host.table(), key: &self.key, pause: self.ttl };
        let _ = host.run(read, until).await;
    }

    /// Prolongs a tenure before it ends. `None` if the lock is lost.
    pub async fn renew(&self, host: &impl WaitingHost, tenure: Tenure) -> Option<Tenure> {
        let reject = match mutants::RENEW_ANY_VERSION.is_planted() {
            true => Reject::never(),
            false => Reject::unless_version(tenure.version),
        };
        let renewal = AnyOperation::ExpireWith {
            table: host.table(),
            key: &self.key,
            ttl: Some(self.ttl),
            reject,
        };
        while host.now() < tenure.ends {
            let sent = host.now();
            match version_of(host.run(renewal, tenure.ends).await) {
                Ok(version) => return Some(self.tenure(tenure.token, version?, sent)),
                Err(error) if error.is_safe_to_repeat() => {
                    self.pause(host, tenure.ends.min(host.now() + RETRY_PAUSE)).await;
                }
                Err(_) => break,
            }
        }
        None
    }

    /// Frees the lock. Returns false if it was lost, and then leaves the next holder alone.
    ///
    /// # Errors
    /// Those of a removal. The lock then expires.
    pub async fn release(&self, host: &impl WaitingHost, tenure: Tenure) -> Result<bool, Error> {
        let reject = Reject::unless_version(tenure.version);
        let removal = Operation::Remove { table: host.table(), key: &self.key, reject };
        Ok(version_of(run(host, removal).await)?.is_some())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use ramkeep_wire::TableId;

    use super::*;
    use crate::Object;

    fn object(value: Vec<u8>) -> Object {
        Object { value: value.into(), version: Version(1), is_counter: false, ttl: None }
    }

    /// A queue in which only the waiter with the id 2 lives.
    struct QueuedWaiters(RefCell<Vec<u8>>);

    impl WaitingHost for QueuedWaiters {
        fn table(&self) -> TableId {
            TableId(1)
        }

        fn now(&self) -> Micros {
            Micros(0)
        }

        fn patience(&self) -> Duration {
            Duration::ZERO
        }

        async fn run(&self, operation: AnyOperation<'_>, _: Micros) -> Result<Outcome, Error> {
            let AnyOperation::Basic(Operation::Read { key, .. }) = operation else {
                unreachable!()
            };
            let object = object(self.0.borrow().clone());
            Ok(Outcome::Read((key.ends_with(b"queue") || key.ends_with(&[2])).then_some(object)))
        }

        async fn edit(&self, _: &[u8], change: impl Fn(&[u8]) -> Vec<u8>) -> Result<(), Error> {
            self.0.replace_with(|old| change(old));
            Ok(())
        }
    }

    #[test]
    fn a_newcomer_passes_dead_waiters_and_no_living_one() {
        for (queued, is_first, left) in [([1, 3], true, 0), ([1, 2], false, 8)] {
            let host = QueuedWaiters(queued.map(u64::to_be_bytes).concat().into());
            let newcomer = Contender::new("lock".into(), Bytes::new(), LEAST_PRESENCE, 9);
            let answer =
                pin!(newcomer.is_first(&host)).poll(&mut Context::from_waker(Waker::noop()));
            assert_eq!((answer, host.0.borrow().len()), (Poll::Ready(Ok(is_first)), left));
        }
    }

    /// Waiter 2 lives and is ahead of waiter 9, until it joins again at the end. The lock is free.
    struct Rejoining(Cell<Micros>);

    impl WaitingHost for Rejoining {
        fn table(&self) -> TableId {
            TableId(1)
        }

        fn now(&self) -> Micros {
            self.0.get()
        }

        fn patience(&self) -> Duration {
            MOST_PRESENCE
        }

        async fn run(&self, operation: AnyOperation<'_>, until: Micros) -> Result<Outcome, Error> {
            assert!(self.now() <= Micros(0) + LEAST_PRESENCE, "it waits for one behind it");
            let queue: [u64; 2] = if self.now() == Micros(0) { [2, 9] } else { [9, 2] };
            match operation {
                AnyOperation::Basic(Operation::Read { key, .. }) => {
                    let object = object(queue.map(u64::to_be_bytes).concat());
                    Ok(Outcome::Read((key != b"lock").then_some(object)))
                }
                AnyOperation::Basic(_) => Ok(Outcome::Written(Version(1))),
                _ => {
                    self.0.set(until);
                    Err(Error::Timeout { maybe_applied: false })
                }
            }
        }

        async fn edit(&self, _: &[u8], _: impl Fn(&[u8]) -> Vec<u8>) -> Result<(), Error> {
            unreachable!("both waiters live")
        }
    }

    #[test]
    fn a_waiter_notices_that_the_one_ahead_has_joined_again_behind_it() {
        let host = Rejoining(Micros(0).into());
        let mut waiter = Contender::new("lock".into(), Bytes::new(), LEAST_PRESENCE, 9);
        let turn = pin!(waiter.wait_for_turn(&host)).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(turn, Poll::Ready(Ok(())));
        assert!(host.now() > Micros(0));
    }

    planted::caught! {
        mutants::LOCK_SKIPS_QUEUE => a_newcomer_passes_dead_waiters_and_no_living_one,
    }
}
