//! Messages between peers. Any message may be lost, repeated, delayed or reordered.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::{Ballot, Entry, Group, GroupId, Incarnation, PeerId, Slot, Time};

/// A message with its sender and receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's group, if it has one.
    pub group: Option<GroupId>,
    /// The sender.
    pub from: PeerId,
    /// The incarnation of the sender's disk.
    pub incarnation: Incarnation,
    /// The receiver.
    pub to: PeerId,
    /// The message.
    pub body: Body,
}

/// An entry that an acceptor reports to a new leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reported {
    /// The entry's slot.
    pub slot: Slot,
    /// The ballot under which the entry was accepted.
    pub ballot: Ballot,
    pub entry: Entry,
}

impl Body {
    /// The round that the receiver's future ballots must exceed because of this message.
    pub(crate) fn implied_round(&self) -> Option<u64> {
        match self {
            Self::Grouped { group } => Some(group.first_round()),
            Self::Prepare { ballot, .. }
            | Self::Accept { ballot, .. }
            | Self::Heartbeat { ballot, .. }
            | Self::Nack { promised: ballot, .. } => Some(ballot.round),
            _ => None,
        }
    }
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// A peer asks for the receiver's group.
    Ask {
        /// The sender's address. The receiver may not know it yet.
        address: String,
    },
    /// Answers `Ask`: the sender has no group either.
    Fresh {
        /// The incarnation that asked. Answers to an earlier incarnation are ignored.
        asker: Incarnation,
    },
    /// The sender's group. It answers `Ask`, or updates a peer whose group is outdated.
    Grouped {
        /// The newest group that the sender knows.
        group: Group,
    },
    /// A learner asks to become a member.
    Join {
        /// The sender's address.
        address: String,
        /// Its last decided slot.
        decided: Slot,
    },
    /// Asks whether the receiver would promise this ballot. The answer is not binding.
    PreVote {
        /// The ballot that the sender would use.
        ballot: Ballot,
    },
    /// Answers `PreVote`.
    PreVoted {
        /// The ballot of the `PreVote`.
        ballot: Ballot,
        /// Whether the sender would promise the ballot.
        yes: bool,
        /// The sender's last decided slot.
        decided: Slot,
    },
    /// Phase 1a: asks the receiver to refuse lower ballots, and to report its accepted entries.
    Prepare {
        /// The sender's ballot.
        ballot: Ballot,
        /// Reports begin with this slot.
        from: Slot,
    },
    /// Phase 1b: answers `Prepare` with a promise and one page of the report.
    Promise {
        /// The ballot promised.
        ballot: Ballot,
        /// The slot at which this page begins.
        from: Slot,
        /// The accepted entries.
        accepted: Vec<Reported>,
        /// Where the next page begins; `None` when this is the last.
        next: Option<Slot>,
        /// Slots up to here can't be reported: only a snapshot has them.
        trimmed: Slot,
    },
    /// A ballot is refused.
    Nack {
        /// The refused ballot.
        ballot: Ballot,
        /// The ballot that the sender has promised.
        promised: Ballot,
    },
    /// Phase 2a: asks the receiver to accept these entries.
    Accept {
        /// The leader's ballot.
        ballot: Ballot,
        /// Slot of the first entry; the others follow.
        first: Slot,
        entries: Vec<Entry>,
        /// All slots up to here are decided.
        commit: Slot,
        /// When the leader sent it.
        stamp: Time,
    },
    /// Phase 2b: the entries are accepted and durable. Grants the leader its lease, as of `stamp`.
    Accepted {
        /// The leader's ballot.
        ballot: Ballot,
        first: Slot,
        last: Slot,
        /// The stamp of the `Accept`, echoed.
        stamp: Time,
        /// The sender's last decided slot.
        decided: Slot,
    },
    /// The leader is alive.
    Heartbeat {
        /// The leader's ballot.
        ballot: Ballot,
        /// All slots up to here are decided.
        commit: Slot,
        /// When the leader sent it.
        stamp: Time,
    },
    /// Answers `Heartbeat`. Grants the leader its lease, as of `stamp`.
    HeartbeatAck {
        /// The leader's ballot.
        ballot: Ballot,
        /// The stamp of the `Heartbeat`, echoed.
        stamp: Time,
        /// The sender's last decided slot.
        decided: Slot,
    },
    /// Asks for decided entries.
    Learn {
        /// The first requested slot.
        from: Slot,
        /// If a snapshot transfer has begun: its slot, and the bytes received so far.
        snapshot: Option<(Slot, u64)>,
    },
    /// Answers `Learn` with decided entries.
    Page {
        /// The slot of the first entry.
        first: Slot,
        /// The entries, each with the ballot under which the sender accepted it.
        entries: Vec<(Ballot, Entry)>,
        /// The sender's last decided slot.
        decided: Slot,
    },
    /// Answers `Learn` with a part of a snapshot, if the entries were trimmed.
    SnapshotPage {
        /// The last slot that the snapshot covers.
        slot: Slot,
        /// The group after that slot.
        group: Group,
        /// The size of the whole snapshot, in bytes.
        total: u64,
        /// The CRC-32C of the whole snapshot.
        crc: u32,
        /// Where this part begins.
        offset: u64,
        /// The part.
        bytes: Bytes,
        /// The sender's last decided slot.
        decided: Slot,
    },
    /// The sender's address differs from the one recorded in the group.
    Moved {
        /// The new address.
        address: String,
    },
    /// To the leader: the sender's configuration confirms the address of a member that `Moved`.
    Called {
        /// The member that moved.
        member: PeerId,
        /// The new address.
        address: String,
    },
}
