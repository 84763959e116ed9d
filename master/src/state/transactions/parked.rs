//! Parks the reads of transactions that are far back in a key's queue. Their refusals are delayed,
//! so that their clients do not poll.
//!
//! # Invariants
//! 1. Each parked read is answered once, when it is dropped. The answer only tells its client to retry.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ramkeep_wire::envelope::Header;
use ramkeep_wire::{KeyHash, Micros, TableId};

use super::KeyLocation;
use crate::state::waits::{EndedWait, WaitInbox};

/// Interval at which each parked read is answered. The reply and the retry show both sides that the
/// other is alive.
pub(super) const PARKED_HEARTBEAT: Duration = Duration::from_millis(350);
/// Number of phases of the interval, over which tickets are spread. So the retries of a long queue
/// do not come at once and delay other keys. With more phases, fewer would share a message.
const PHASES: u64 = 13;

/// A read whose refusal is held back.
#[derive(Debug)]
pub(crate) struct ParkedRead {
    reply: Header,
    id: u32,
    inbox: Weak<WaitInbox>,
}

impl ParkedRead {
    /// Returns `None` if the connection has too many parked reads.
    pub(crate) fn new(reply: &Header, id: u32, inbox: &Arc<WaitInbox>) -> Option<Self> {
        inbox.admit_read().then(|| Self { reply: *reply, id, inbox: Arc::downgrade(inbox) })
    }

    fn is_connected(&self) -> bool {
        self.inbox.strong_count() > 0
    }
}

impl Drop for ParkedRead {
    fn drop(&mut self) {
        if let Some(inbox) = self.inbox.upgrade() {
            inbox.push(EndedWait::Read { reply: self.reply, id: self.id });
        }
    }
}

/// The parked reads of a master. Removing one wakes it.
#[derive(Debug, Default)]
pub(super) struct ParkedReads {
    /// The reads, by phase, key and ticket.
    all: BTreeMap<(u64, KeyLocation, u64), ParkedRead>,
    /// The number of phases from the start of the clock to the last tick.
    elapsed_phases: u64,
}

impl ParkedReads {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether an open connection has this read parked.
    pub(crate) fn contains(&self, location: KeyLocation, ticket: u64) -> bool {
        self.all.get(&(ticket % PHASES, location, ticket)).is_some_and(ParkedRead::is_connected)
    }

    pub(super) fn insert(&mut self, location: KeyLocation, ticket: u64, read: ParkedRead) {
        self.all.insert((ticket % PHASES, location, ticket), read);
    }

    pub(super) fn remove(&mut self, location: KeyLocation, ticket: u64) {
        self.all.remove(&(ticket % PHASES, location, ticket));
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
    }

    /// Wakes the reads whose phase has passed since the last call.
    pub(super) fn wake_due(&mut self, now: Micros) {
        let elapsed = now.0 / (PARKED_HEARTBEAT.as_micros() as u64).div_ceil(PHASES);
        let passed = std::mem::replace(&mut self.elapsed_phases, elapsed)..elapsed;
        let start_of = |phase| (phase, (TableId(0), KeyHash(0)), 0);
        for phase in passed.take(PHASES as usize).map(|count| count % PHASES) {
            self.all.extract_if(start_of(phase)..start_of(phase + 1), |_, _| true).for_each(drop);
        }
    }

    /// The key and the ticket of each read.
    pub(super) fn tickets(&self) -> impl Iterator<Item = (KeyLocation, u64)> {
        self.all.keys().map(|&(_, location, ticket)| (location, ticket))
    }
}
