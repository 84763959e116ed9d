//! The questions to backups and the proposals that one round over all recoveries produces.
//!
//! # Invariants
//! 1. A process never reuses a token, so a late answer can't match another question.
//! 2. Questions under way are bounded.

use std::collections::BTreeMap;

use ramkeep_wire::ServerId;
use ramkeep_wire::backup::BackupRequest;

use super::budget::Budget;
use super::view::RecoveryView;
use crate::command::Command;
use crate::limits::MAX_ASKED;

/// An action that a recovery needs from the coordinator.
pub(super) enum RecoveryEffect {
    Ask {
        server: ServerId,
        token: u64,
        request: BackupRequest,
    },
    /// Propose a command for the recovery of this master.
    Propose(ServerId, Command),
}

/// Questions under way.
#[derive(Debug, Default)]
pub(super) struct Questions {
    /// By token: the crashed master and the asked backup.
    asked: BTreeMap<u64, (ServerId, ServerId)>,
    /// The last token. It keeps growing across changes of leadership.
    tokens: u64,
}

/// A round over all recoveries.
pub(super) struct RecoveryRound<'a> {
    pub(super) view: &'a RecoveryView<'a>,
    pub(super) questions: &'a mut Questions,
    /// Searches that may be begun.
    pub(super) room: usize,
    pub(super) budget: Budget,
    pub(super) acts: Vec<RecoveryEffect>,
}

impl RecoveryRound<'_> {
    /// Asks `server` about the log of `master`. Returns the question's token, or `None` if too many
    /// questions are unanswered.
    pub(super) fn ask(
        &mut self,
        master: ServerId,
        server: ServerId,
        request: BackupRequest,
    ) -> Option<u64> {
        if self.questions.asked.len() >= MAX_ASKED {
            return None;
        }
        self.questions.tokens += 1;
        let token = self.questions.tokens;
        self.questions.asked.insert(token, (master, server));
        self.acts.push(RecoveryEffect::Ask { server, token, request });
        Some(token)
    }

    pub(super) fn propose(&mut self, master: ServerId, command: Command) {
        self.acts.push(RecoveryEffect::Propose(master, command));
    }
}

impl Questions {
    /// An empty set that continues the sequence of tokens.
    pub(super) fn anew(&self) -> Self {
        Self { tokens: self.tokens, ..Self::default() }
    }

    /// Removes an answered question. Returns the crashed master that it was about.
    pub(super) fn answered(&mut self, token: u64) -> Option<ServerId> {
        self.asked.remove(&token).map(|(master, _)| master)
    }

    /// Removes the questions to crashed backups.
    pub(super) fn forget_the_dead(&mut self, view: &RecoveryView<'_>) {
        self.asked.retain(|_, (_, server)| view.backups.contains_key(server));
    }
}
