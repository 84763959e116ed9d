//! The wait lists of the clients that are blocked on a key. For each list, the front sends one *wait* to the
//! key's master: a read that the master answers when the key changes (`docs/design/waiting.md`).
//!
//! Waking all clients for one element would cost a transaction's work for each client. So a change wakes only
//! the first client, and a woken client that leaves wakes the next two. Say that five clients block on a
//! list, and one element is pushed:
//!
//! ```text
//!  the key changes -> 1 pops, and leaves -> 2 and 3 find nothing, and park -> 4 and 5 never wake
//! ```
//!
//! # Invariants
//! 1. A client joins its lists before its first attempt. After each change of the key, the first waiter is
//!    woken to retry (rule `finish-every-pop`).
//! 2. A woken waiter either finds nothing, or wakes the next waiters when it leaves. So no element stays in a
//!    list while clients sleep (rule `finish-every-pop`).
//!
//! # The order among fronts
//! The client that has waited longest should get the element, whichever front it uses. So each wait carries
//! the time at which the list's first client blocked, and the master's answer has the times of the other
//! fronts. A front pauses for 2 ms for each other front that has an older client. This affects only fairness.
//!
//! # Limits
//! - The order among fronts is fair only if their clocks agree, and their latencies to the servers differ by
//!   less than the pause.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ramkeep_wire::data::KeyWait;
use ramkeep_wire::{Version, WallTime};

use super::waiting::wait_for_change;
use super::{BlockingStage, Caller, FrontCore, FrontHost, TaskSignal};
use crate::commands::BlockedFor;
use crate::data::DbKey;
use crate::limits::MAX_BLOCKED_KEYS;

/// Fairness delay. A front waits this long for each other front whose first waiter is older. A new
/// client waits this long for the clients that are already blocked.
pub(super) const HEAD_START: Duration = Duration::from_millis(2);
/// Number of waiters that a woken client wakes when it leaves. The woken clients can share a transaction, and
/// their number doubles each time. So a push of many elements needs few transactions.
const WAKE_FANOUT: usize = 2;
/// No key has this version, so a wait with it is answered at once.
const UNUSED_VERSION: Version = Version(u64::MAX);

type WaitListKey = (DbKey, BlockedFor);
/// Waiting clients by ticket number, each with its arrival time.
type Waiters = RefCell<BTreeMap<u64, (Rc<Caller>, WallTime)>>;

#[derive(Debug)]
struct WaitList {
    name: WaitListKey,
    parked: Waiters,
    woken: Waiters,
    /// Whether a task waits for changes of the key.
    is_watched: Cell<bool>,
    /// Wakes that task.
    signal: TaskSignal,
}

#[derive(Debug, Default)]
pub(super) struct WaitLists {
    all: RefCell<BTreeMap<WaitListKey, Rc<WaitList>>>,
    numbers: Cell<u64>,
    watched: Cell<usize>,
}

/// One client's membership in its wait lists. Dropping the ticket leaves them.
pub(super) struct WaitTicket<'f, H: FrontHost> {
    front: &'f Rc<FrontCore<H>>,
    number: u64,
    /// Each of the client's lists, and whether that list had woken the client before the current attempt
    /// began.
    wait_lists: Vec<(Rc<WaitList>, bool)>,
}

impl WaitList {
    fn wake(&self, count: usize) {
        let mut parked = self.parked.borrow_mut();
        for (number, client) in std::iter::from_fn(|| parked.pop_first()).take(count) {
            client.0.signal.raise();
            self.woken.borrow_mut().insert(number, client);
        }
    }

    fn oldest(&self) -> Option<WallTime> {
        self.parked.borrow().first_key_value().map(|(_, (_, since))| *since)
    }

    /// Whether only one waiter can get each new element. That is false for `XREAD`, where all waiters get it.
    fn is_exclusive(&self) -> bool {
        self.name.1 != BlockedFor::LaterEntries
    }
}

impl<'f, H: FrontHost> WaitTicket<'f, H> {
    pub(super) fn join(
        front: &'f Rc<FrontCore<H>>,
        caller: &Rc<Caller>,
        names: impl Iterator<Item = WaitListKey>,
    ) -> Self {
        front.wait_lists.numbers.update(|number| number + 1);
        let number = front.wait_lists.numbers.get();
        let since = front.host.wall();
        let join = |name: WaitListKey| {
            let new = |name: &WaitListKey| {
                Rc::new(WaitList {
                    name: name.clone(),
                    parked: RefCell::default(),
                    woken: RefCell::default(),
                    is_watched: Cell::new(false),
                    signal: TaskSignal::default(),
                })
            };
            let list =
                front.wait_lists.all.borrow_mut().entry(name).or_insert_with_key(new).clone();
            list.parked.borrow_mut().insert(number, (caller.clone(), since));
            (list, false)
        };
        Self { front, number, wait_lists: names.map(join).collect() }
    }

    /// Whether each of its lists has a blocked client that should get the next element first.
    pub(super) fn is_behind_others(&self) -> bool {
        let has_blocked = |clients: &Waiters| {
            clients
                .borrow()
                .values()
                .next()
                .is_some_and(|(caller, _)| caller.blocking.get() == BlockingStage::Blocked)
        };
        self.wait_lists.iter().all(|(list, _)| {
            list.is_exclusive() && (has_blocked(&list.parked) || has_blocked(&list.woken))
        })
    }

    pub(super) fn is_woken(&self) -> bool {
        self.wait_lists.iter().any(|(list, _)| list.woken.borrow().contains_key(&self.number))
    }

    pub(super) fn begin_attempt(&mut self) {
        for (list, was_woken) in &mut self.wait_lists {
            *was_woken = list.woken.borrow().contains_key(&self.number);
        }
    }

    /// Parks the client after an empty attempt. Returns false if the front can watch no more keys.
    pub(super) fn park(&self) -> bool {
        let watched = &self.front.wait_lists.watched;
        let new = self.wait_lists.iter().filter(|(list, _)| !list.is_watched.get()).count();
        if watched.get() + new > MAX_BLOCKED_KEYS {
            return false;
        }
        for (list, was_woken) in &self.wait_lists {
            // A client that was woken during its attempt stays woken, because the attempt may have
            // read the key before that change.
            if *was_woken {
                list.parked.borrow_mut().extend(list.woken.borrow_mut().remove_entry(&self.number));
                list.signal.raise();
            }
            if !list.is_watched.replace(true) {
                watched.update(|count| count + 1);
                self.front.host.spawn(watch_key(self.front.clone(), list.clone()));
            }
        }
        true
    }
}

impl<H: FrontHost> Drop for WaitTicket<'_, H> {
    fn drop(&mut self) {
        for (list, _) in &self.wait_lists {
            list.parked.borrow_mut().remove(&self.number);
            let was_woken = list.woken.borrow_mut().remove(&self.number).is_some();
            // Wake the next waiters, because elements may be left: one change can push several, and this
            // client may leave without popping any.
            let passes_turn = was_woken && list.is_exclusive();
            planted::hook!(TURN_NOT_PASSED => let passes_turn = false);
            if passes_turn {
                list.wake(WAKE_FANOUT);
            }
            list.signal.raise();
            if !list.is_watched.get() && list.oldest().is_none() {
                self.front.wait_lists.all.borrow_mut().remove(&list.name);
            }
        }
    }
}

/// Wakes a list's waiters after each change of its key, until the list is empty.
async fn watch_key<H: FrontHost>(front: Rc<FrontCore<H>>, list: Rc<WaitList>) {
    let (db_key, wants) = &list.name;
    // A blocked `XREADGROUP` must get an error if its stream is deleted, even before the first wait is sent.
    // A wait with version 0 would sleep on an absent key, so these lists start with a version that no key
    // has.
    let needs_key = matches!(wants, BlockedFor::GroupEntries(_));
    let unseen = if needs_key { UNUSED_VERSION } else { Version(0) };
    let mut seen = unseen;
    while let Some(since) = list.oldest() {
        let wait = KeyWait { seen, queued_since: Some(since) };
        match wait_for_change(&front.databases, db_key, wait).await {
            Ok(Some(object)) if object.version == seen => continue,
            Ok(Some(object)) => {
                seen = object.version;
                let ahead = KeyWait::rivals(&object.value)
                    .filter(|rival| Some(*rival) < list.oldest())
                    .count();
                if ahead > 0 && list.is_exclusive() {
                    front.host.sleep(HEAD_START * ahead as u32).await;
                }
            }
            Ok(None) if !needs_key => {
                seen = unseen;
                continue;
            }
            // The next attempt reports a persistent failure to its client.
            Ok(None) | Err(_) => seen = unseen,
        }
        list.wake(if list.is_exclusive() { 1 } else { usize::MAX });
        list.signal.until(|| list.woken.borrow().is_empty()).await;
    }
    front.wait_lists.all.borrow_mut().remove(&list.name);
    front.wait_lists.watched.update(|count| count - 1);
}
