//! Keyspace notifications for keys that are deleted, expire or are evicted.
//!
//! A front knows which keys its own commands delete. Only the masters know the *departures*, the keys that
//! have expired or were evicted, so the front polls them for those. Both kinds of event wait in one queue,
//! and a background task publishes them as ordinary messages.
//!
//! # Invariants
//! 1. An event is queued only after its removal is acknowledged, and is published at most once. So an event
//!    may be lost, but is never invented.
//! 2. The cluster stores the setting, so it holds for all fronts.
//! 3. Each master is polled by a task of its own. A master forgets its departures if nobody asks for them. So
//!    if one task polled the masters in turn, a master that is down would make all others lose their events.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select;
use ramkeep_client::internal::{EncodedOperation, UsageOfMasters};
use ramkeep_client::{Error, Reject};
use ramkeep_wire::ServerId;
use ramkeep_wire::access::Rights;
use ramkeep_wire::data::{Departure, DepartureCause, EvictionTask, HashRanges};

use super::{
    AtomicJob, CommandFault, Databases, FrontCore, FrontHost, HostTable, Step, TaskSignal, User,
};
use crate::data::{CHANNELS, KeyEvent, client_key};
use crate::limits::{DATABASES, MAX_GROUP, MAX_UNPUBLISHED_EVENTS};

/// The key of the setting in the table of the channels.
const SETTING: &[u8] = b"notify-keyspace-events";
/// How often a front reads the setting.
const SETTING_INTERVAL: Duration = Duration::from_secs(1);
/// How often a front asks the masters for expired and evicted keys.
const DEPARTURE_INTERVAL: Duration = Duration::from_millis(50);
/// A front that is shutting down drops its queued events if it could publish none for this long.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The letters of the setting that have an effect, in the order in which Redis prints them. The first three
/// choose events, and the last two their channels.
const LETTERS: &[u8] = b"gxeKE";
/// The bits of the letters that choose events. `A` stands for all of them.
const ALL_EVENTS: u8 = 0b111;
/// The letters of Redis for events that are never sent.
const UNSENT_LETTERS: &[u8] = b"$lshztdnm";

/// The value of `notify-keyspace-events`, without the letters that have no effect. It has one bit for each of
/// `LETTERS`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(u8);

impl EventClasses {
    /// Parses the letters of Redis, and drops those that send nothing.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Self> {
        let bits = text.iter().try_fold(0, |sum, letter| match letter {
            b'A' => Some(sum | ALL_EVENTS),
            _ if UNSENT_LETTERS.contains(letter) => Some(sum),
            _ => Some(sum | Self::bit_of(*letter)?),
        })?;
        let has_events_and_channels = bits & ALL_EVENTS != 0 && bits & !ALL_EVENTS != 0;
        Some(if has_events_and_channels { Self(bits) } else { Self::default() })
    }

    /// Whether any event is sent.
    #[must_use]
    pub fn is_on(self) -> bool {
        self.0 != 0
    }

    fn bit_of(letter: u8) -> Option<u8> {
        LETTERS.iter().position(|known| *known == letter).map(|at| 1 << at)
    }

    fn has(self, letter: u8) -> bool {
        Self::bit_of(letter).is_some_and(|bit| self.0 & bit != 0)
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        LETTERS
            .iter()
            .filter(|letter| self.has(**letter))
            .try_for_each(|letter| write!(formatter, "{}", char::from(*letter)))
    }
}

/// The setting, and the messages that wait to be published.
#[derive(Debug, Default)]
pub struct Notifications {
    classes: Cell<EventClasses>,
    queue: RefCell<VecDeque<Step>>,
    bytes: Cell<usize>,
    /// Whether an event was dropped since the queue was last empty.
    has_overflowed: Cell<bool>,
    queued: TaskSignal,
    enabled: TaskSignal,
    /// The sources that a task is polling right now.
    asked: RefCell<BTreeSet<DepartureSource>>,
    /// The error that was logged last for each source.
    last_errors: RefCell<BTreeMap<DepartureSource, Error>>,
    is_stopping: Cell<bool>,
}

/// A source of departures: one master's share of one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DepartureSource {
    db: u8,
    master: Option<ServerId>,
}

impl Notifications {
    /// Queues the event of a command, unless the queue is full.
    pub(super) fn record(&self, event: KeyEvent, db: u8, key: &Bytes) {
        if self.bytes.get() < MAX_UNPUBLISHED_EVENTS {
            self.enqueue(event, db, key);
        } else if !self.has_overflowed.replace(true) {
            tracing::warn!("keyspace notifications are lost: too many wait to be published");
        }
    }

    /// Queues the messages for an event of the object with this key, if the setting asks for them.
    fn enqueue(&self, event: KeyEvent, db: u8, key: &Bytes) {
        let (class, name) = match event {
            KeyEvent::Del | KeyEvent::Departed(DepartureCause::FieldsExpired) => (b'g', "del"),
            KeyEvent::Departed(DepartureCause::Expired) => (b'x', "expired"),
            KeyEvent::Departed(DepartureCause::Evicted) => (b'e', "evicted"),
        };
        let classes = self.classes.get();
        if db < DATABASES
            && classes.has(class)
            && let Some(key) = client_key(key)
        {
            if classes.has(b'K') {
                self.push(
                    [format!("__keyspace@{db}__:").as_bytes(), &key].concat().into(),
                    name.into(),
                );
            }
            if classes.has(b'E') {
                self.push(format!("__keyevent@{db}__:{name}").into(), Bytes::copy_from_slice(&key));
            }
        }
    }

    /// Takes the expired and evicted keys from the masters that own these ranges of key hashes, and queues
    /// their events. Returns the number of keys.
    async fn collect<H: FrontHost>(
        &self,
        db: u8,
        table: &HostTable<H>,
        hashes: HashRanges,
    ) -> Result<usize, Error> {
        let run =
            async |operation: &EncodedOperation| table.run_all(1, |_| operation).await.remove(0);
        let mut usage = UsageOfMasters::default();
        // Return an error only after the keys are queued. If one master is down, the others have still handed
        // over their keys.
        let asked =
            usage.gather(table.id, hashes, |_| Some(EvictionTask::TakeDepartures), run).await;
        let count = usage.departures.len();
        // Queue these even if the queue is full, because the masters have forgotten them. So each source can
        // exceed the queue's limit by one answer.
        for Departure { cause, key } in usage.departures {
            self.enqueue(KeyEvent::Departed(cause), db, &key.into());
        }
        asked.map(|()| count)
    }

    /// Polls a new database once before its first write. Masters record departures only after the first poll,
    /// and the first key may expire before the next regular poll. An error is ignored here, because the
    /// regular poll reports it.
    pub(super) async fn follow_new_table<H: FrontHost>(&self, db: u8, table: &HostTable<H>) {
        if db < DATABASES && self.classes.get().is_on() {
            let _ = self.collect(db, table, vec![UsageOfMasters::ALL_HASHES]).await;
        }
    }

    /// Whether to take more keys from the masters. Half of the queue is kept for the events of commands.
    fn takes_departures(&self) -> bool {
        !self.is_stopping.get()
            && self.classes.get().is_on()
            && self.bytes.get() < MAX_UNPUBLISHED_EVENTS / 2
    }

    fn push(&self, channel: Bytes, message: Bytes) {
        let step = Step::of(vec!["publish".into(), channel, message])
            .expect("it has the arguments of its command");
        self.bytes.update(|bytes| bytes + step.size());
        self.queue.borrow_mut().push_back(step);
        self.queued.raise();
    }

    fn set_classes(&self, classes: EventClasses) {
        self.classes.set(classes);
        self.enabled.raise();
    }

    /// Starts the background tasks of the keyspace notifications.
    pub fn start<H: FrontHost>(front: &Rc<FrontCore<H>>) {
        front.host.spawn(follow_setting(front.clone()));
        front.host.spawn(publish(front.clone()));
        front.host.spawn(follow_departures(front.clone()));
    }

    /// Begins the shutdown: stops polling the masters, so that other fronts get the further departures.
    pub fn begin_stop(&self) {
        self.is_stopping.set(true);
    }

    /// After [`Self::begin_stop`], waits until all events are published, or publishing stalls.
    pub async fn flush(&self, host: &impl FrontHost) {
        let mut progressed = host.now();
        while self.bytes.get() > 0 || !self.asked.borrow().is_empty() {
            let bytes = self.bytes.get();
            host.sleep(DEPARTURE_INTERVAL).await;
            if self.bytes.get() != bytes {
                progressed = host.now();
            } else if host.now().since(progressed) >= FLUSH_TIMEOUT {
                tracing::warn!(
                    bytes,
                    "a master does not answer; keyspace notifications may be lost"
                );
                return;
            }
        }
    }

    /// Reads the setting from the cluster. If no answer comes within a second, returns the cached
    /// setting.
    pub async fn read_setting<H: FrontHost>(&self, databases: &Databases<H>) -> EventClasses {
        let known = self.classes.get();
        let read = async || {
            let stored = match databases.existing(CHANNELS).await? {
                Some(table) => table.read(SETTING).await?,
                None => None,
            };
            // A `CONFIG SET` may have changed the setting during the read. Do not overwrite that newer value.
            if self.classes.get() == known {
                let classes = stored.and_then(|object| EventClasses::parse(&object.value));
                self.set_classes(classes.unwrap_or_default());
            }
            Ok(())
        };
        select(
            pin!(databases.with_fresh_tables(read)),
            pin!(databases.host.sleep(SETTING_INTERVAL)),
        )
        .await;
        self.classes.get()
    }

    /// Stores the setting. Notifications name the keys of all databases, so the user must be able to read all.
    pub async fn store_setting<H: FrontHost>(
        &self,
        databases: &Databases<H>,
        user: &User,
        classes: EventClasses,
    ) -> Result<(), CommandFault> {
        if databases.check(user, 0, None, Rights::READ).is_err() {
            let why =
                "NOPERM only a user who may read all tables may change notify-keyspace-events";
            return Err(CommandFault::Refused(why.to_owned()));
        }
        let table = databases.open(user, CHANNELS, Rights::WRITE).await?;
        table.write(SETTING, classes.to_string().as_bytes(), Reject::never()).await?;
        tracing::info!(%classes, "keyspace notifications are set; only del, expired and evicted are sent");
        self.set_classes(classes);
        Ok(())
    }
}

async fn follow_setting<H: FrontHost>(front: Rc<FrontCore<H>>) {
    loop {
        if front.notifications.read_setting(&front.databases).await.is_on() {
            // Open the databases that only other fronts have used, so that this front polls them too. After
            // an error, the next round retries.
            for db in 0..DATABASES {
                let _ = front.databases.existing(db).await;
            }
        }
        front.host.sleep(SETTING_INTERVAL).await;
    }
}

async fn publish<H: FrontHost>(front: Rc<FrontCore<H>>) {
    let Notifications { queue, bytes, queued, has_overflowed, .. } = &*front.notifications;
    let caller = Rc::default();
    let mut has_failed = false;
    let is_outage = |fault: &CommandFault| fault.is_transient() && !fault.is_full();
    loop {
        queued.until(|| !queue.borrow().is_empty()).await;
        let count = queue.borrow().len().min(MAX_GROUP);
        let mut jobs =
            Vec::from_iter(queue.borrow_mut().drain(..count).map(|step| AtomicJob::of(0, step)));
        let size: usize = jobs.iter().map(|job| job.steps[0].size()).sum();
        while !jobs.is_empty() {
            let (results, _) = front.submit(&User::Trusted, &caller, jobs.clone()).await;
            // During an outage nothing was published, so keep the events and retry.
            if results.iter().all(|result| result.as_ref().is_err_and(is_outage)) {
                front.host.sleep(DEPARTURE_INTERVAL).await;
                continue;
            }
            jobs.drain(..results.len());
            let fault = results.into_iter().find_map(Result::err);
            if !std::mem::replace(&mut has_failed, fault.is_some())
                && let Some(fault) = fault
            {
                tracing::warn!(why = fault.text(), "keyspace notifications are lost");
            }
        }
        bytes.update(|bytes| bytes - size);
        if bytes.get() == 0 {
            has_overflowed.set(false);
        }
    }
}

async fn follow_departures<H: FrontHost>(front: Rc<FrontCore<H>>) {
    let notifications = &front.notifications;
    loop {
        notifications.enabled.until(|| notifications.classes.get().is_on()).await;
        for db in 0..DATABASES {
            let Some(table) = front.databases.known(db) else { continue };
            for (master, hashes) in table.hashes_by_master() {
                let source = DepartureSource { db, master };
                if notifications.takes_departures()
                    && notifications.asked.borrow_mut().insert(source)
                {
                    front.host.spawn(take_departures(front.clone(), source, table.clone(), hashes));
                }
            }
        }
        front.host.sleep(DEPARTURE_INTERVAL).await;
    }
}

/// Polls one source repeatedly, until an answer has fewer than [`MAX_GROUP`] keys.
async fn take_departures<H: FrontHost>(
    front: Rc<FrontCore<H>>,
    source: DepartureSource,
    table: Rc<HostTable<H>>,
    hashes: HashRanges,
) {
    let notifications = &front.notifications;
    let db = source.db;
    while notifications.takes_departures() {
        match notifications.collect(db, &table, hashes.clone()).await {
            Ok(count) if count >= MAX_GROUP => continue,
            Ok(_) => {}
            Err(Error::TableNotFound) => front.databases.invalidate(),
            Err(error) => {
                let last = notifications.last_errors.borrow_mut().insert(source, error.clone());
                if last.as_ref() != Some(&error) {
                    tracing::warn!(db, %error, "cannot learn of expired and evicted keys");
                }
            }
        }
        break;
    }
    notifications.asked.borrow_mut().remove(&source);
}
