//! `WAIT`, and what the front knows of the copies that writes have.
//!
//! # Invariants
//! 1. `WAIT` uses an answer of the leader only if that was requested at most [`REDUNDANCY_LEASE`] before
//!    the command. No earlier write has fewer copies then (rule `degrade-after-counts-expire`). While the
//!    leader does not answer, the cluster's minimum counts.
//! 2. After degraded writes, the count stays low until all data has its copies again.

use std::time::{Duration, Instant};

use ramkeep_wire::copies::{REDUNDANCY_LEASE, Redundancy};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::session::RespSession;
use crate::commands::Args;
use crate::data::CommandResult;

/// How often a `WAIT` that blocks checks whether its client has gone.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The backups that acknowledged writes have reached. The front's process keeps this up to date.
#[derive(Debug)]
pub struct WriteCopies {
    replicas: u8,
    known: watch::Sender<KnownCopies>,
    refresh: Notify,
}

#[derive(Clone, Copy, Debug)]
struct KnownCopies {
    backups: u8,
    /// What every acknowledged write has, whatever has happened since.
    minimum: u8,
    /// `None` if `backups` needs no refresh, because the cluster is strict.
    valid_until: Option<Instant>,
    /// Whether the last request to the leader has failed.
    is_unreachable: bool,
}

impl WriteCopies {
    pub(super) fn new(replicas: u8) -> Self {
        let known = KnownCopies {
            backups: replicas,
            minimum: replicas.min(1),
            valid_until: Some(Instant::now()),
            is_unreachable: false,
        };
        Self { replicas, known: watch::Sender::new(known), refresh: Notify::new() }
    }

    /// Records the leader's answer to a request that was sent at `asked`. `None`: there was none.
    pub fn record(&self, asked: Instant, answer: Option<Redundancy>) {
        self.known.send_modify(|known| {
            known.is_unreachable = answer.is_none();
            let Some(answer) = answer else { return };
            let earlier = if answer.is_healed { self.replicas } else { known.backups };
            known.backups = earlier.min(answer.of_recent_writes);
            known.minimum = answer.min_replicas.min(known.backups);
            known.valid_until =
                (answer.min_replicas < self.replicas).then_some(asked + REDUNDANCY_LEASE);
        });
    }

    /// Returns when a command needs a newer answer.
    pub async fn refresh_wanted(&self) {
        self.refresh.notified().await;
    }

    /// The backups of the writes before `began`. Waits up to `patience` for `wanted` of them.
    async fn wait(
        &self,
        began: Instant,
        wanted: i64,
        patience: Duration,
        has_closed: impl Fn() -> bool,
    ) -> u8 {
        let mut changes = self.known.subscribe();
        loop {
            let known = *changes.borrow_and_update();
            // The early request keeps a busy client from ever waiting for the leader.
            if known.valid_until.is_some_and(|until| until < began + REDUNDANCY_LEASE / 2) {
                self.refresh.notify_one();
            }
            let is_valid = known.valid_until.is_none_or(|until| began <= until);
            let backups = if is_valid { known.backups } else { known.minimum };
            let is_final = is_valid || known.is_unreachable;
            // Even a command that must not block waits briefly for the true number.
            let limit = if is_final { patience } else { patience.max(CLOSE_CHECK_INTERVAL) };
            let left = limit.saturating_sub(began.elapsed());
            let is_enough = backups >= self.replicas || i64::from(backups) >= wanted;
            if left.is_zero() || (is_final && (is_enough || has_closed())) {
                return backups;
            }
            let _ = timeout(left.min(CLOSE_CHECK_INTERVAL), changes.changed()).await;
        }
    }
}

impl RespSession<'_> {
    /// Runs `WAIT`. It blocks only while copies are missing, and never in a transaction.
    pub(super) async fn wait(&self, mut args: Args<'_>, may_block: bool) -> CommandResult {
        let wanted = args.integer()?;
        let patience =
            match args.integer().map_err(|_| "timeout is not an integer or out of range")? {
                ..0 => return Err("timeout is negative".into()),
                _ if !may_block => Duration::ZERO,
                0 => Duration::MAX,
                millis => Duration::from_millis(millis.unsigned_abs()),
            };
        let has_closed = || self.record.caller.has_closed() || self.front.is_stopping.get();
        Ok(i64::from(self.front.copies.wait(Instant::now(), wanted, patience, has_closed).await)
            .into())
    }
}
