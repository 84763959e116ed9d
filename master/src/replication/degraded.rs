//! Decides how many backups a segment needs while servers are missing (`docs/design/machines.md`).
//!
//! With three servers and k = 2, one crash leaves each master a single backup. If the cluster's
//! minimum is 1, writes continue on that one:
//!
//! ```text
//!  event                                 live   target   recorded   a write needs
//!  a backup is declared crashed          1      2        2          2, and waits
//!  the delay has passed                  1      1        2          2, and waits
//!  the coordinators record one backup    1      1        1          1
//!  a server joins                        2      2        1          2
//! ```
//!
//! # Invariants
//! 1. Only the server list lowers the number, and never below the cluster's minimum. Writes wait for a
//!    full or unreachable backup until the leader has taken it out (rule `degrade-only-after-crash`).
//! 2. Nothing counts as durable, closed or synced on fewer than k backups until the coordinators have
//!    recorded a head with so few (rule `record-degraded-head`).
//!
//! # Timing
//! A master degrades 50 ms after it learns of a crash. So a front may use the leader's count of
//! copies for 45 ms, and a busy client's `WAIT` needs no round trip.
//!
//! A short head can keep a power loss from being accepted, so the master closes it as soon as it
//! has k backups again.

use std::time::Duration;

use ramkeep_wire::coordinator::{ServerList, ServerState};
use ramkeep_wire::copies::{COLD_START_WAIT, DEGRADE_DELAY};
use ramkeep_wire::{Micros, SegmentId, ServerId};

/// The number of backups that a log needs.
#[derive(Debug)]
pub(crate) struct BackupTarget {
    replicas: usize,
    minimum: usize,
    /// The other backups that are neither declared crashed nor on probation.
    live: usize,
    /// The wait before the target falls. `None` in a cluster that may never have had enough servers.
    delay: Option<Duration>,
    /// Since when the target is to fall.
    short_since: Option<Micros>,
    target: usize,
    /// The size of the last recorded set of a head's backups.
    recorded: usize,
    /// The newest head that may have taken writes with fewer than k backups.
    short_head: Option<SegmentId>,
}

impl BackupTarget {
    pub(super) fn new(replicas: usize) -> Self {
        Self {
            replicas,
            minimum: replicas,
            live: 0,
            delay: None,
            short_since: None,
            target: replicas,
            recorded: replicas,
            short_head: None,
        }
    }

    /// The size that a head's set of backups may be recorded with, for writes.
    #[inline]
    pub(super) fn of_heads(&self) -> usize {
        self.target
    }

    /// The backups that must have a segment before anything depends on it.
    #[inline]
    pub(super) fn required(&self) -> usize {
        planted::hook!(SHORT_HEAD_UNRECORDED => return self.target);
        // A higher target applies at once, and a lower one only after its record (invariant 2).
        self.target.max(self.recorded)
    }

    /// The fewest backups with which this master acknowledges a write, as far as it knows.
    pub(crate) fn minimum(&self) -> usize {
        self.minimum
    }

    /// Whether the number would fall if the leader took out one more backup.
    pub(super) fn can_fall(&self) -> bool {
        self.minimum < self.target && self.live <= self.replicas
    }

    pub(crate) fn set_minimum(&mut self, minimum: usize) {
        self.minimum = minimum.max(1).min(self.replicas);
    }

    pub(super) fn set_recorded(&mut self, head: SegmentId, backups: usize) {
        self.recorded = backups;
        if (self.minimum..self.replicas).contains(&backups) {
            self.short_head = self.short_head.max(Some(head));
        }
    }

    /// Whether a head was short, and has k backups again.
    pub(super) fn has_regained_backups(&self, head: SegmentId) -> bool {
        self.short_head == Some(head) && self.recorded >= self.replicas
    }

    pub(super) fn take_list(&mut self, me: ServerId, list: &ServerList) {
        let live = list.servers.iter().filter(|entry| list.takes_replicas(entry));
        let live = live.filter(|entry| entry.server != me).count();
        // Servers are still coming or going, so the delay starts again.
        if std::mem::replace(&mut self.live, live) != live {
            self.short_since = None;
        }
        let masters = || list.servers.iter().filter(|entry| entry.roles.master);
        self.delay = if masters().any(|entry| entry.state == ServerState::Up) {
            Some(DEGRADE_DELAY)
        } else {
            let has_data =
                masters().any(|entry| entry.state == ServerState::Crashed && !entry.recovered);
            has_data.then_some(COLD_START_WAIT)
        };
    }

    /// Raises the target at once, or lowers it after the delay. Returns whether it has risen.
    #[inline]
    pub(super) fn update(&mut self, now: Micros) -> bool {
        let mut wanted = self.live.clamp(self.minimum, self.replicas);
        planted::hook!(DEGRADE_WITHOUT_CRASH => wanted = self.minimum);
        let Some(delay) = self.delay.filter(|_| wanted < self.target) else {
            self.short_since = None;
            let has_risen = wanted > self.target;
            self.target = self.target.max(wanted);
            return has_risen;
        };
        let has_waited = now >= *self.short_since.get_or_insert(now) + delay;
        planted::hook!(DEGRADE_AT_ONCE => let has_waited = true);
        if has_waited {
            tracing::warn!(backups = wanted, "servers are missing: writes get fewer copies");
            debug_assert!(wanted >= self.minimum, "no write gets fewer copies than the minimum");
            self.target = wanted;
        }
        false
    }
}
