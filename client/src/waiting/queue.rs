//! The queue of a lock's waiters.
//!
//! ```text
//!  KEY 0 "tickets"       the tickets of the waiters
//!  KEY 0 "waiter" ticket shows that a waiter lives
//! ```
//!
//! # Invariants
//! 1. The queue only decides which waiter goes next. Mutual exclusion does not depend on it.
//! 2. A waiter watches only the nearest lower ticket. So a handover wakes one waiter, and no waiters wait
//!    for each other.
//! 3. Both kinds of keys expire unless a waiter renews them, so dead waiters leave nothing behind.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use ramkeep_wire::Micros;

use super::tickets::TicketSet;
use super::{KeyFollower, LockHost, RENEWALS_PER_TTL, read, run};
use crate::limits::backoff;
use crate::{Error, NewObject, NewValue, Operation, Reject};

/// Bounds on the time to live of a waiter's presence key, which is otherwise that of the lock. A
/// dead or stalled waiter blocks the others for this time.
const MIN_PRESENCE_TTL: Duration = Duration::from_secs(2);
const MAX_PRESENCE_TTL: Duration = Duration::from_secs(10);
/// Minimum time to live of a presence key per waiter ahead, so a long queue needs few renewals.
const PRESENCE_TTL_PER_WAITER: Duration = Duration::from_millis(20);
/// Timeout between drawing a ticket and writing the presence key.
const ARRIVAL_TIMEOUT: Duration = MIN_PRESENCE_TTL;
/// The time to live of the tickets. A waiter reads them at least once in [`MAX_PRESENCE_TTL`], and renews
/// them if they are older than [`QUEUE_RENEWAL_INTERVAL`].
const QUEUE_TTL: Duration = Duration::from_secs(20);
const QUEUE_RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum number of dead waiters that one change of the queue removes.
const MAX_REMOVALS: usize = 64;

const _: () =
    assert!(QUEUE_RENEWAL_INTERVAL.as_secs() + MAX_PRESENCE_TTL.as_secs() < QUEUE_TTL.as_secs());

/// One contender's part in the queue of a lock.
#[derive(Debug)]
pub struct LockQueue {
    lock: Bytes,
    lock_ttl: Duration,
    random: u64,
    /// The contender's ticket. `None` while it is not queued.
    ticket: Option<u64>,
    joined: Micros,
    /// The number of waiters ahead at the last check.
    ahead: u64,
    /// When the presence key must next be renewed.
    due: Micros,
}

/// The queue as a read has found it.
#[derive(Default)]
struct StoredQueue {
    tickets: TicketSet,
    /// The time since its last change or renewal.
    age: Duration,
}

impl LockQueue {
    /// The queue of the lock with this key, for a contender that has not joined it.
    #[must_use]
    pub fn new(lock: Bytes, lock_ttl: Duration, random: u64) -> Self {
        Self { lock, lock_ttl, random, ticket: None, joined: Micros(0), ahead: 0, due: Micros(0) }
    }

    /// Whether no live waiter is queued.
    pub async fn is_vacant(&self, host: &impl LockHost) -> Result<bool, Error> {
        let StoredQueue { mut tickets, age } = self.read(host).await?;
        while !tickets.is_empty() {
            // A waiter that has just drawn its ticket has no presence key yet, and would look dead.
            if age < ARRIVAL_TIMEOUT || !self.remove_dead(host, &mut tickets, u64::MAX).await? {
                planted::hook!(LOCK_SKIPS_QUEUE => return Ok(true));
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Draws a ticket, unless it has one. The caller must [leave](Self::leave) in any case.
    ///
    /// # Errors
    /// Those of a transaction. The next waiter removes a ticket that an error leaves behind.
    pub async fn join(&mut self, host: &impl LockHost) -> Result<(), Error> {
        if self.ticket.is_some() {
            return Ok(());
        }
        let drawn = Cell::new(0);
        let ahead = Cell::new(0);
        let random = self.random ^ host.now().0;
        let draw = |tickets: &mut TicketSet| {
            drawn.set(tickets.draw(random));
            ahead.set(tickets.count_ahead(drawn.get()));
        };
        self.edit(host, draw).await?;
        self.ticket = Some(drawn.get());
        self.ahead = ahead.get();
        self.joined = host.now();
        self.due = self.joined;
        Ok(())
    }

    /// Waits until all earlier waiters have left and the lock is free. Returns false if this waiter
    /// was presumed dead, and must [join](Self::join) again.
    pub async fn wait_for_turn(&mut self, host: &impl LockHost) -> Result<bool, Error> {
        let mut absent = None;
        let mut retries = 0;
        while let Some(ticket) = self.ticket {
            self.renew_presence(host, ticket).await?;
            let mut tickets = self.read_and_renew(host).await?;
            self.ahead = tickets.count_ahead(ticket);
            let nearest = tickets.ahead_of(ticket).next();
            match nearest {
                _ if !tickets.contains(ticket) => {
                    self.remove_presence(host, ticket).await;
                    self.ticket = None;
                }
                None => {
                    if self.wait_until_absent(host, ticket, self.lock.clone()).await? {
                        return Ok(true);
                    }
                }
                Some(other) if absent.take() != Some(other) => {
                    absent = self
                        .wait_until_absent(host, ticket, self.presence_key(other))
                        .await?
                        .then_some(other);
                }
                // The waiter ahead has a ticket but no presence key. It may be about to write that
                // key.
                Some(_) if host.now() < self.joined + ARRIVAL_TIMEOUT => {
                    retries += 1;
                    host.sleep_until(host.now() + backoff(retries)).await;
                }
                Some(_) => _ = self.remove_dead(host, &mut tickets, ticket).await?,
            }
        }
        Ok(false)
    }

    /// Leaves the queue, if it has joined. What a failure leaves behind expires, or the next waiter removes it.
    pub async fn leave(&self, host: &impl LockHost) {
        if let Some(ticket) = self.ticket {
            // The ticket goes first, so that the next waiter finds it gone when the presence key
            // wakes it.
            let _ = self.edit(host, |tickets| tickets.remove(ticket)).await;
            self.remove_presence(host, ticket).await;
        }
    }

    fn tickets_key(&self) -> Vec<u8> {
        [&self.lock[..], b"\0tickets"].concat()
    }

    fn presence_key(&self, ticket: u64) -> Bytes {
        [&self.lock[..], b"\0waiter", &ticket.to_be_bytes()].concat().into()
    }

    async fn read(&self, host: &impl LockHost) -> Result<StoredQueue, Error> {
        let found = read(host, &self.tickets_key()).await?;
        Ok(found.map_or_else(StoredQueue::default, |object| StoredQueue {
            tickets: TicketSet::decode(&object.value),
            age: QUEUE_TTL.saturating_sub(object.ttl.unwrap_or_default()),
        }))
    }

    async fn read_and_renew(&self, host: &impl LockHost) -> Result<TicketSet, Error> {
        let stored = self.read(host).await?;
        if stored.age >= QUEUE_RENEWAL_INTERVAL {
            let key = &self.tickets_key();
            run(host, Operation::Expire { table: host.table(), key, ttl: Some(QUEUE_TTL) }).await?;
        }
        Ok(stored.tickets)
    }

    async fn edit(
        &self,
        host: &impl LockHost,
        change: impl Fn(&mut TicketSet),
    ) -> Result<(), Error> {
        let change_bytes = |bytes: &[u8]| {
            let mut tickets = TicketSet::decode(bytes);
            change(&mut tickets);
            tickets.encode()
        };
        host.edit(&self.tickets_key(), QUEUE_TTL, change_bytes).await
    }

    /// Removes dead waiters right before `ticket`, also from `known`. Returns whether there were any.
    async fn remove_dead(
        &self,
        host: &impl LockHost,
        known: &mut TicketSet,
        ticket: u64,
    ) -> Result<bool, Error> {
        let mut dead = Vec::new();
        for other in known.ahead_of(ticket).take(MAX_REMOVALS) {
            if read(host, &self.presence_key(other)).await?.is_some() {
                break;
            }
            dead.push(other);
        }
        if dead.is_empty() {
            return Ok(false);
        }
        let remove = |tickets: &mut TicketSet| dead.iter().for_each(|other| tickets.remove(*other));
        remove(known);
        self.edit(host, remove).await.map(|()| true)
    }

    /// Writes the waiter's presence key, if that is due.
    async fn renew_presence(&mut self, host: &impl LockHost, ticket: u64) -> Result<(), Error> {
        if host.now() < self.due {
            return Ok(());
        }
        let by_position = PRESENCE_TTL_PER_WAITER * u32::try_from(self.ahead).unwrap_or(u32::MAX);
        let ttl = self.lock_ttl.max(by_position).clamp(MIN_PRESENCE_TTL, MAX_PRESENCE_TTL);
        let object = NewObject { value: NewValue::Bytes(&[]), ttl: Some(ttl) };
        let key = &self.presence_key(ticket);
        run(host, Operation::Put { table: host.table(), key, object, reject: Reject::never() })
            .await?;
        self.due = host.now() + ttl / RENEWALS_PER_TTL;
        Ok(())
    }

    async fn remove_presence(&self, host: &impl LockHost, ticket: u64) {
        let key = &self.presence_key(ticket);
        let _ = run(host, Operation::Remove { table: host.table(), key, reject: Reject::never() })
            .await;
    }

    /// Waits until a key is absent. Returns false if it is time to read the queue again.
    async fn wait_until_absent(
        &mut self,
        host: &impl LockHost,
        ticket: u64,
        key: Bytes,
    ) -> Result<bool, Error> {
        let mut follower = KeyFollower::new(key);
        for _ in 0..RENEWALS_PER_TTL {
            self.renew_presence(host, ticket).await?;
            while let Some(state) = follower.next(host, self.due).await? {
                if state.is_none() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
