//! The pump's fast path, for the steady state: one head on k backups, nothing to repair or free.
//!
//! # Invariants
//! 1. The fast path runs only where the full pump would do the same. A new task in
//!    [`Replication::pump`] needs a condition here.

use ramkeep_wire::Micros;

use super::replica::Replica;
use super::steps::StepRules;
use super::{LOCAL_PAUSE_THRESHOLD, ReplicatedLog, Replication, ReplicationOutput};

impl Replication {
    /// Sends the head's new bytes, and returns whether the durable position has advanced. Outside
    /// the steady state it does nothing and returns `None`.
    pub(super) fn pump_steady(
        &mut self,
        now: Micros,
        log: &mut impl ReplicatedLog,
        send: &mut impl FnMut(ReplicationOutput),
    ) -> Option<bool> {
        let [None, Some(id)] = log.open_heads() else {
            return None;
        };
        if self.has_background_tasks(now) || self.active.len() > 1 {
            return None;
        }
        let renew_us = self.renew_us();
        let newest = self.segments.last_entry();
        let head = newest.filter(|newest| *newest.key() == id)?.into_mut();
        let config = &self.config;
        let required = self.target.required();
        let is_slow = |replica: &Replica| replica.has_waited(now, config.slow_backup_us);
        if head.change.is_some() || head.is_short(required) || head.replicas.iter().any(is_slow) {
            return None;
        }
        let rules = StepRules {
            id,
            info: log.segment(id)?,
            may_close: false,
            may_copy: false,
            is_slice_due: None,
            renew_us,
            backups: &self.backups,
            paths: &self.paths,
            other_copies: &[],
            is_late: false,
        };
        self.pumped = now;
        head.send_steps(now, &rules, &mut self.leases, log, send);
        Some(head.advance(required, log.active_end(id), |length| {
            log.set_durable(id, length);
        }))
    }

    #[inline]
    fn has_background_tasks(&self, now: Micros) -> bool {
        !self.needs_segment_list.is_empty()
            || !self.lacking.is_idle()
            || self.damaged.is_due()
            || self.left.is_offering()
            || self.orphans.is_due(now)
            || self.syncing.is_due(now)
            || self.syncing.is_late
            || self.spreading.is_due(now)
            || self.newcomers.is_due(now)
            || self.is_standby_due(now)
            || self.short_since.is_some()
            || !self.change_backoff.is_zero()
            || now >= self.pumped + LOCAL_PAUSE_THRESHOLD
    }
}
