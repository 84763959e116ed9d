//! The queries to backups and the proposals that one round over all recoveries produces.
//!
//! # Invariants
//! 1. A process never reuses a token, so a late answer can't match another query.
//! 2. The number of queries in flight is bounded.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::backup::BackupRequest;

use super::budget::Budget;
use super::view::RecoveryView;
use crate::command::Command;
use crate::core::effects::{LeaderEffect, Origin};
use crate::limits::MAX_QUERIES;

/// The queries in flight.
#[derive(Debug, Default)]
pub(super) struct Queries {
    /// By token: the crashed master and the asked backup.
    asked: BTreeMap<u64, (ServerId, ServerId)>,
    /// The last token. It keeps growing across changes of leadership.
    tokens: u64,
}

/// A round over all recoveries.
pub(super) struct RecoveryRound<'a> {
    pub(super) view: &'a RecoveryView<'a>,
    pub(super) queries: &'a mut Queries,
    /// The number of searches that may still start.
    pub(super) searches_left: usize,
    pub(super) budget: Budget,
    pub(super) effects: Vec<LeaderEffect>,
}

impl RecoveryRound<'_> {
    /// Asks `server` about the log of `master`. Returns the query's token, or `None` if too many
    /// queries are unanswered.
    pub(super) fn ask(
        &mut self,
        master: ServerId,
        server: ServerId,
        request: BackupRequest,
    ) -> Option<u64> {
        if self.queries.asked.len() >= MAX_QUERIES {
            return None;
        }
        self.queries.tokens += 1;
        let token = self.queries.tokens;
        let earlier = self.queries.asked.insert(token, (master, server));
        debug_assert!(earlier.is_none(), "no two queries share a token");
        self.effects.push(LeaderEffect::Ask { server, token, request });
        Some(token)
    }

    pub(super) fn propose(&mut self, master: ServerId, command: Command) {
        self.effects.push(LeaderEffect::Propose(command, Origin::Recovery(master)));
    }
}

impl Queries {
    /// An empty set that continues the sequence of tokens.
    pub(super) fn cleared(&self) -> Self {
        Self { tokens: self.tokens, ..Self::default() }
    }

    /// Removes an answered query. Returns the crashed master that it was about.
    pub(super) fn answered(&mut self, token: u64) -> Option<ServerId> {
        self.asked.remove(&token).map(|(master, _)| master)
    }

    /// Removes the queries to crashed backups.
    pub(super) fn remove_crashed(&mut self, view: &RecoveryView<'_>) {
        self.asked.retain(|_, (_, server)| view.backups.contains_key(server));
    }
}
