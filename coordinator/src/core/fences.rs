//! Proposes `Fenced` for a crashed master once it can neither write nor read.
//!
//! A master that is declared crashed may still run. Its writes end when its backups refuse it, but
//! it answers reads until its last lease ends. With a lease of 200 ms:
//!
//! ```text
//! 0 ms               5 ms                           205 ms, and a margin for clock rates
//! crash is decided   all live backups know of it    `Fenced` is proposed
//!                    └──── the last lease runs ─────┘
//! ```
//!
//! A master without backups has its lease from the coordinator. Those grants stop when the crash is
//! decided, so one full lease is enough there too, even for a new leader.
//!
//! This assumes that at least one backup of the master's head is not a zombie. A recovery fences
//! the master while it asks the backups for their replicas, and does not need that assumption.
//!
//! # Limits
//! - If a master and all backups of its head still run after they were declared crashed, the master
//!   keeps its lease. This affects the drop of a table, but not recovery.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::{Micros, ServerId};

use super::view::LeaderView;

const CLOCK_RATE_PARTS: u32 = ramkeep_wire::limits::CLOCK_RATE_PARTS as u32;

/// When to propose that each crashed server is fenced; never while that proposal is undecided.
#[derive(Debug, Default)]
pub(super) struct Fences(BTreeMap<ServerId, Micros>);

impl Fences {
    /// Returns the servers whose fence must be proposed, each once.
    pub(super) fn take_due(&mut self, view: &LeaderView<'_>) -> Vec<ServerId> {
        let lease = view.state.master_lease();
        // The master's clock may run slower than this one, which lengthens its lease.
        let wait = lease + lease / CLOCK_RATE_PARTS + Duration::from_micros(1);
        let known = view.detector.known_to_backups(view.state);
        let servers = view.state.servers().iter();
        let mut fenceable: Vec<ServerId> = servers
            .filter(|(_, s)| s.is_crashed() && !s.fenced && s.crashed_in <= known)
            .map(|(id, _)| id)
            .collect();
        // A command that seemed lost may be decided after all. Stop waiting for fenced servers.
        self.0.retain(|server, at| *at == Micros::NEVER || fenceable.contains(server));
        fenceable.retain(|server| {
            let at = self.0.entry(*server).or_insert(view.now + wait);
            *at <= view.now && std::mem::replace(at, Micros::NEVER) != Micros::NEVER
        });
        fenceable
    }

    /// Forgets a proposal that was decided or lost. After a loss, the wait starts again.
    pub(super) fn forget(&mut self, server: ServerId) {
        self.0.remove(&server);
    }

    pub(super) fn due(&self) -> Option<Micros> {
        self.0.values().copied().min()
    }
}
