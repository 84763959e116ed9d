//! The basic types: peers, ballots, slots, entries and groups.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::{GROUP_SIZES, MAX_ADDRESS};

/// A peer's number in its group. Never 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct PeerId(pub u32);

/// A disk's identity: random, chosen at first use. A wiped disk gets a new one.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation(pub [u8; 16]);

/// A group's identity: random, chosen by its founder.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct GroupId(pub [u8; 16]);

/// An ordered proposal number. Only one run of one peer's process uses it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Ballot {
    /// The round, which exceeds every round seen. Its upper half is the group's generation.
    pub round: u64,
    /// The peer that owns the ballot.
    pub peer: PeerId,
}

/// A position in the sequence of entries. The first is 1; 0 is before all.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Slot(pub u64);

impl Slot {
    /// The next slot. Saturates, because a message may name the highest slot.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

/// A reading of this peer's own clock, microseconds. Never compared with another peer's, but
/// echoed by it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time(pub u64);

impl Time {
    /// The time since `earlier`; zero if `earlier` is later.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl std::ops::Add<Duration> for Time {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(micros))
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.peer)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The value of one slot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Entry {
    /// No effect. A new leader uses it to fill gaps and as its first entry.
    Noop,
    /// Commands, applied in this order; opaque to Paxos.
    Commands(Vec<Bytes>),
    /// The group from the next slot on.
    Reconfigure(Group),
}

impl Entry {
    /// The approximate size in a message, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        const OVERHEAD: usize = 32;
        OVERHEAD
            + match self {
                Self::Noop => 0,
                Self::Commands(commands) => commands.iter().map(|c| c.len() + 4).sum(),
                Self::Reconfigure(group) => {
                    group.members.iter().map(|m| m.address.len() + 32).sum()
                }
            }
    }
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    pub id: PeerId,
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
    /// Its address; opaque to Paxos.
    pub address: String,
}

/// The peers that decide together.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Group {
    pub id: GroupId,
    /// How often its members changed since it was founded.
    pub generation: u32,
    /// The members, sorted by id.
    pub members: Vec<Member>,
}

impl Group {
    /// The size of a quorum: more than half of the members.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }

    /// The lower bound for the rounds of this group's leaders.
    pub(crate) fn first_round(&self) -> u64 {
        u64::from(self.generation) << 32
    }

    #[must_use]
    pub fn member(&self, id: PeerId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Whether this incarnation of the peer is a member.
    #[must_use]
    pub fn contains(&self, id: PeerId, incarnation: Incarnation) -> bool {
        self.member(id).is_some_and(|member| member.incarnation == incarnation)
    }

    /// The next group, in which `by` replaces `out`.
    pub(crate) fn replace(&self, out: PeerId, by: Member) -> Self {
        let stay = self.members.iter().filter(|member| member.id != out);
        let mut members: Vec<Member> = stay.cloned().collect();
        members.push(by);
        members.sort_by_key(|member| member.id);
        Self { id: self.id, generation: self.generation + 1, members }
    }

    /// Whether the size is allowed, the ids are sorted and not 0, and no address is too long.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        GROUP_SIZES.contains(&self.members.len())
            && self.members.windows(2).all(|pair| pair[0].id < pair[1].id)
            && self
                .members
                .iter()
                .all(|member| member.id != PeerId(0) && member.address.len() <= MAX_ADDRESS)
    }
}
