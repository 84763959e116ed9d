//! Holds back the effects of a decision until a rescue would find it (rule `store-decision-before-telling`).
//!
//! Two of three coordinators suffice to decide, and both may then be lost. Say that they give the
//! tablets of a crashed master to its standby while the third is away. If the standby served at once,
//! a rescue from the third would recover those tablets from the old log, with old values. So servers
//! hear of a decision only when it is *published*: it is on the disk of every coordinator, or of every
//! server that keeps a mirror of the journal.
//!
//! ```text
//!  decided ──┬── all coordinators have it ──┬──> published: orders, lists and answers leave
//!            └── all mirrors have it ───────┘
//! ```
//!
//! # Invariants
//! 1. Slots are published in order, and held orders leave in the order in which they were made.
//! 2. Nothing that the failure detector needs is held, because a dead server's mirror is awaited until
//!    that server is declared crashed.
//! 3. Nothing is held for longer than [`MIRROR_TIMEOUT`].
//!
//! # What is held
//! The leader holds server lists, orders that give, take or move tablets, and the answers to an
//! enlistment and to a change of a head's backups. The last waits only for the mirrors among the
//! new backups, because the old one may hang. A client hears that a table is made or dropped only
//! after that is published, even if the table's masters are down.
//!
//! While all coordinators follow, nothing waits for a server's disk. Without one of them, each step
//! of a recovery or a move takes one more sync. A mirror that takes 3 s is not awaited for the next
//! 30 s.

mod mirrors;

use std::collections::VecDeque;

use paxos::{Entry, Slot};
use ramkeep_wire::coordinator::Answer;
use ramkeep_wire::mirror::{MirrorPart, MirrorProgress};
use ramkeep_wire::order::OrderCommand;
use ramkeep_wire::{Ballot, Micros, ServerId};

use self::mirrors::Mirrors;
use super::view::LeaderView;
use crate::limits::MIRROR_TIMEOUT;

/// A message that tells a server or a client of a decision.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most are orders, and few are held")]
pub(super) enum Publication {
    Order(ServerId, OrderCommand),
    /// The answer to an enlistment, which has the server list.
    Enlisted {
        token: u64,
        server: ServerId,
        answer: Box<Answer>,
    },
    /// The answer that lets a master write to these backups.
    EpochRecorded {
        token: u64,
        backups: Vec<ServerId>,
    },
    /// The answer that a table is made or dropped. If its masters are down, no order has waited.
    TableChanged {
        token: u64,
        answer: Box<Answer>,
    },
}

/// Whether a server that gets this order would contradict a rescue that lacks the decisions so far.
/// Other orders only read, or begin a replay, whose attempt a rescue supersedes.
fn reveals_decisions(command: &OrderCommand) -> bool {
    matches!(
        command,
        OrderCommand::UpdateServers(_)
            | OrderCommand::ChangeServers(_)
            | OrderCommand::TakeTablets(_)
            | OrderCommand::TakeRecovered(_)
            | OrderCommand::CloseTablets { .. }
            | OrderCommand::DropTables(_)
            | OrderCommand::DiscardTables(_)
            | OrderCommand::ReserveVersions { .. }
            | OrderCommand::Move(_)
    )
}

/// The leader's unpublished decisions, and the messages that wait for them.
#[derive(Debug, Default)]
pub(super) struct Publisher {
    mirrors: Mirrors,
    /// The unpublished slots with a binding command, each with the time of its decision.
    unpublished: VecDeque<(Slot, Micros)>,
    /// The last such slot that is published. `None` until this leader has published one.
    published: Option<Slot>,
    /// Each message with the slot that it waits for.
    held: VecDeque<(Slot, Publication)>,
}

impl Publisher {
    /// Adds a decided slot to the mirrors.
    pub(super) fn append(&mut self, slot: Slot, entry: &Entry) {
        self.mirrors.append(slot, entry);
    }

    /// Notes that later messages must wait for `slot`, which has a binding command.
    pub(super) fn bind(&mut self, now: Micros, slot: Slot) {
        let is_new = self.unpublished.back().is_none_or(|(last, _)| *last < slot);
        if is_new {
            self.unpublished.push_back((slot, now));
        }
    }

    /// The slot that a message would have to wait for.
    fn awaited(&self) -> Option<Slot> {
        planted::hook!(PUBLISH_UNMIRRORED => return None);
        self.unpublished.back().map(|(slot, _)| *slot)
    }

    /// The last published slot with a binding command.
    pub(super) fn published(&self) -> Option<Slot> {
        self.published
    }

    /// Whether servers may hear of the whole state.
    pub(super) fn is_current(&self) -> bool {
        self.awaited().is_none()
    }

    /// Returns a message that may leave at once. Otherwise [`Self::release`] returns it later.
    pub(super) fn pass(&mut self, message: Publication) -> Option<Publication> {
        match (&message, self.awaited()) {
            (Publication::Order(_, command), _) if !reveals_decisions(command) => Some(message),
            (_, None) => Some(message),
            (_, Some(slot)) => {
                self.held.push_back((slot, message));
                None
            }
        }
    }

    /// Publishes what it can, and returns the messages that waited for that.
    pub(super) fn release(&mut self, view: &LeaderView<'_>) -> Vec<Publication> {
        if self.unpublished.is_empty() {
            return Vec::new();
        }
        self.mirrors.follow(view);
        // A server that a rescue could not ask may have diverged. Its mirror must tell it so before it
        // gets a server list, by which it would free the replicas of the masters that were lost. So the
        // coordinators alone do not publish the slot with which an era begins.
        let rescued_at = view.state.lineage().ended.last().map(|last| Slot(last.slot));
        let stored = view.node.stored_by_all();
        while let Some(&(slot, since)) = self.unpublished.front() {
            if stored < Some(slot) || rescued_at == Some(slot) {
                if since + MIRROR_TIMEOUT <= view.now {
                    self.mirrors.excuse_those_without(view.now, slot);
                }
                if !self.mirrors.all_have(slot) {
                    break;
                }
            }
            self.published = Some(slot);
            self.unpublished.pop_front();
        }
        let mut released = Vec::new();
        for (slot, message) in std::mem::take(&mut self.held) {
            // A master replaces a backup because it hangs, so that backup's mirror must not be awaited.
            let is_safe = matches!(&message, Publication::EpochRecorded { backups, .. }
                if self.mirrors.these_have(backups, slot));
            if is_safe || Some(slot) <= self.published {
                released.push(message);
            } else {
                self.held.push_back((slot, message));
            }
        }
        released
    }

    /// The parts of mirrors that are due, for the leader of `ballot` that has applied `applied`.
    pub(super) fn poll_parts(
        &mut self,
        view: &LeaderView<'_>,
        ballot: Ballot,
        applied: Slot,
    ) -> Vec<(ServerId, MirrorPart)> {
        self.mirrors.follow(view);
        self.mirrors.renew(view, ballot, applied);
        self.mirrors.poll(view, self.wanted())
    }

    fn wanted(&self) -> mirrors::Wanted {
        mirrors::Wanted {
            saved: self.unpublished.back().map(|(slot, _)| *slot),
            published: self.published.unwrap_or_default(),
        }
    }

    /// Records a server's answer to a part.
    pub(super) fn answered(
        &mut self,
        now: Micros,
        server: ServerId,
        part: &MirrorPart,
        progress: MirrorProgress,
    ) {
        self.mirrors.answered(now, server, part, progress);
    }

    /// The servers that are enlisted, and wait to be told so.
    pub(super) fn enlisting(&self) -> impl Iterator<Item = ServerId> {
        self.held.iter().filter_map(|(_, message)| match message {
            Publication::Enlisted { server, .. } => Some(*server),
            _ => None,
        })
    }

    /// Drops all held messages. Returns the requests that still need an answer.
    pub(super) fn give_up(&mut self) -> Vec<u64> {
        let tokens = self.held.drain(..).filter_map(|(_, message)| match message {
            Publication::Enlisted { token, .. }
            | Publication::EpochRecorded { token, .. }
            | Publication::TableChanged { token, .. } => Some(token),
            Publication::Order(..) => None,
        });
        tokens.collect()
    }

    /// When the next timed work is due.
    pub(super) fn due(&self) -> Option<Micros> {
        let timeout = self.unpublished.front().map(|(_, since)| *since + MIRROR_TIMEOUT);
        timeout.into_iter().chain(self.mirrors.due(self.wanted())).min()
    }
}
