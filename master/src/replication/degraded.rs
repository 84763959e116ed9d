//! Decides how many backups a segment needs while servers are missing (`docs/design/machines.md`).
//!
//! With three servers and k = 2, one crash leaves each master a single backup. If `--min-replicas` is 1,
//! writes continue with that backup. Below, *live* counts the other servers, *target* is the number of
//! backups that the master aims at, and *recorded* is the size of the last set that the coordinators have
//! recorded:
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
//! 1. Only the coordinators' server list lowers the target, and never below `--min-replicas`. Writes wait for
//!    a full or unreachable backup until the leader has taken it out (rule `degrade-only-after-crash`).
//! 2. Nothing counts as durable, closed or synced on fewer than k backups until the coordinators have
//!    recorded a head with that few backups (rule `record-degraded-head`).
//!
//! # Timing
//! A master lowers its target only 50 ms after it learns of a crash. So the leader's count of copies stays
//! true for a while, and a front may cache it for 45 ms. The `WAIT` commands of a busy Redis client then need
//! no round trip to the leader.
//!
//! A head with fewer than k backups is *short*. If its few backups are absent after a power failure, the loss
//! cannot be bounded, and the leader refuses to accept it. So the master closes a short head as soon as the
//! head has k backups again.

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
    /// The wait before the target falls. It is `None` in a new cluster, whose target does not fall, because
    /// the missing servers may not have started yet.
    delay: Option<Duration>,
    /// Since when fewer backups are live than the target.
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

    /// The target: a head's new set must have so many backups before it is recorded for writes.
    #[inline]
    pub(super) fn of_heads(&self) -> usize {
        self.target
    }

    /// How many backups must have a segment before it counts as durable, closed or synced.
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

    /// Whether the target would fall if the leader took out one more backup.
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
