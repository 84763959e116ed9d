//! The types at a peer's boundary: its configuration, actions, errors and status.

use std::time::Duration;

use crate::limits::Timing;
use crate::message::Envelope;
use crate::record::{Record, Snapshot};
use crate::types::{Ballot, Entry, Incarnation, Member, PeerId, Slot};

/// The caller's id for a proposal.
pub type Token = u64;

/// A peer's identity and configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Setup {
    pub me: PeerId,
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
    /// The address at which other peers reach this one.
    pub address: String,
    /// The founding peers, including this one. For a peer that joins: members of the existing
    /// group.
    pub peers: Vec<(PeerId, String)>,
    /// The group's timeouts and intervals.
    pub timing: Timing,
    /// Whether this peer founds a group if its disk is empty and so are those of all others. Else
    /// it waits until one of them has a group, and joins that.
    pub founds: bool,
    /// Random bytes. They become the id of a new group, and seed the election timeouts.
    pub seed: [u8; 16],
}

/// An effect that the caller must perform. Actions are performed in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Send a message; it may be lost.
    Send(Envelope),
    /// Write records and sync, then call
    /// [`Node::handle_persisted`](crate::Node::handle_persisted).
    /// In order with `SaveSnapshot`.
    Persist {
        /// The write's sequence number, for `handle_persisted`.
        seq: u64,
        /// The records to write.
        records: Vec<Record>,
    },
    /// Save a snapshot, then begin a new journal with `records`, then call
    /// [`Node::handle_persisted`](crate::Node::handle_persisted).
    /// If it ends half-way, the old snapshot and journal still count.
    SaveSnapshot {
        /// The write's sequence number, for `handle_persisted`.
        seq: u64,
        /// Replaces the previous snapshot.
        snapshot: Snapshot,
        /// The records of the old journal that are still needed.
        records: Vec<Record>,
    },
    /// Set the state machine to a snapshot.
    Restore(Snapshot),
    /// Apply a decided entry to the state machine.
    Apply {
        /// The slot after the last one applied or restored.
        slot: Slot,
        /// The decided entry.
        entry: Entry,
        /// The tokens of the commands, in order. Empty unless this peer proposed them.
        tokens: Vec<Token>,
    },
    /// This peer leads: it may propose, and read while
    /// [`Node::lease_until`](crate::Node::lease_until) lasts.
    Leads(Ballot),
    /// This peer no longer leads.
    Deposed,
    /// A proposal is abandoned. No further action will name its token.
    Lost {
        /// The proposal's token.
        token: Token,
        /// Whether the proposal may still be decided. If false, it never will be.
        maybe_decided: bool,
    },
    /// This peer was replaced, and is no longer a member.
    Removed,
}

/// Why a command is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum ProposeError {
    /// This peer does not lead. Holds the leader, if known.
    #[error("this peer does not lead")]
    NotLeader(Option<PeerId>),
    /// The queue of commands is full.
    #[error("too many commands wait to be decided")]
    Full,
    #[error("a command has at most {} bytes", crate::limits::MAX_COMMAND)]
    TooLong,
}

/// Counters since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stats {
    /// Slots proposed as leader.
    pub slots_proposed: u64,
    /// Commands that this peer proposed and that were decided.
    pub commands_decided: u64,
    /// Accept messages sent for the first time.
    pub accepts_sent: u64,
    /// Accept messages sent again.
    pub accepts_resent: u64,
    /// Accept messages answered.
    pub accepts_answered: u64,
    /// Writes to the journal, each with one sync.
    pub persists: u64,
    /// Heartbeats sent.
    pub heartbeats: u64,
    /// Elections started.
    pub elections: u64,
}

/// A member, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's identity and address.
    pub member: Member,
    /// The member's last decided slot, once it has reported one.
    pub decided: Option<Slot>,
    /// The slot up to which its votes show this leader that its disk has every entry.
    pub stored: Slot,
    /// The time since its last answer; `None` if it never answered.
    pub silent: Option<Duration>,
}

/// A learner, as the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LearnerStatus {
    pub id: PeerId,
    pub address: String,
    /// Its last decided slot.
    pub decided: Slot,
    /// The time since its last message.
    pub silent: Duration,
}

/// Why a member is not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplaceError {
    /// This peer does not lead. Holds the leader, if known.
    #[error("this peer does not lead")]
    NotLeader(Option<PeerId>),
    /// No such member.
    #[error("there is no member {0}")]
    NoMember(PeerId),
    /// The leader can't replace itself.
    #[error("member {0} leads; stop it first")]
    Leads(PeerId),
    /// The replacement has not asked to join.
    #[error("peer {0} has not asked to join")]
    NoLearner(PeerId),
    /// The replacement has not caught up yet.
    #[error("peer {0} is still {1} slots behind")]
    Behind(PeerId, u64),
    /// Another membership change is in progress.
    #[error("another member is being replaced")]
    Busy,
}

/// Why a peer cannot start from its disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("the journal says that slot {decided} is decided, but slot {missing} is not in it")]
    Hole {
        /// The first missing slot.
        missing: Slot,
        /// The last decided slot.
        decided: Slot,
    },
    #[error("the journal has entries but no group")]
    NoGroup,
}
