//! The named checks, and the history that they need.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use paxos::{Ballot, Group, Incarnation, PeerId, Slot};

/// A property that every run must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Deserialize)]
pub enum Check {
    /// Every peer applies the same entry in a slot, also after restarts.
    Agreement,
    /// Slots are applied in order, without gaps, once in a life.
    Order,
    /// An acknowledged command is never lost.
    Durability,
    /// A command takes effect once.
    ExactlyOnce,
    /// No two peers hold a lease at the same instant.
    LeaseExclusive,
    /// A local read sees every command that was acknowledged before the read began.
    StaleRead,
    /// A ballot is used by one peer only, and never again after a restart.
    BallotUnique,
    /// Under a ballot a slot is proposed with one entry.
    OneValue,
    /// A promise or vote is on the sender's disk before it is sent.
    PersistFirst,
    /// An entry is on a quorum of disks before it is applied.
    QuorumOnDisk,
    /// No peer accepts a ballot below the one that it promised.
    PromiseKept,
    /// A change of the group is made for the group before it, and changes one member.
    OneChange,
    /// A snapshot and its retained records lose nothing of the journal.
    TrimSafe,
    /// A peer can always restart from its disk.
    Restorable,
    /// A proposal that was reported as definitely lost is never decided.
    LostIsLost,
    /// Once faults have stopped a leader is there, commands are decided and all members agree.
    Progress,
    /// The code panicked.
    Panic,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedCheck {
    pub check: Check,
    /// What was seen.
    pub detail: String,
    /// When, microseconds.
    pub at: u64,
}

impl fmt::Display for FailedCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { check, detail, at } = self;
        write!(f, "{check} at {}.{:06}: {detail}", at / 1_000_000, at % 1_000_000)
    }
}

/// The history of the whole group, as observed so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Truth {
    /// Digest of the entry, and of the history up to it, by slot.
    pub(crate) decided: BTreeMap<Slot, (u64, u64)>,
    /// The group after each slot that changed it.
    pub(crate) groups: BTreeMap<Slot, Group>,
    ballots: BTreeMap<Ballot, (PeerId, u32)>,
    proposed: BTreeMap<(Ballot, Slot), u64>,
    /// For undecided slots: the disks that accepted each (slot, ballot, digest).
    votes: BTreeMap<(Slot, Ballot, u64), BTreeSet<Incarnation>>,
}

impl Truth {
    pub(crate) fn decide(&mut self, slot: Slot, entry: u64, history: u64) -> bool {
        let known = *self.decided.entry(slot).or_insert((entry, history));
        known == (entry, history)
    }

    pub(crate) fn use_ballot(&mut self, ballot: Ballot, peer: PeerId, life: u32) -> bool {
        *self.ballots.entry(ballot).or_insert((peer, life)) == (peer, life)
    }

    pub(crate) fn propose(&mut self, ballot: Ballot, slot: Slot, entry: u64) -> bool {
        *self.proposed.entry((ballot, slot)).or_insert(entry) == entry
    }

    pub(crate) fn vote(&mut self, of: Incarnation, votes: &[(Slot, Ballot, u64)]) {
        for vote in votes.iter().filter(|(slot, ..)| !self.decided.contains_key(slot)) {
            self.votes.entry(*vote).or_default().insert(of);
        }
    }

    /// The largest number of members whose disks accepted this entry in this slot under one ballot.
    pub(crate) fn votes_for(&mut self, slot: Slot, entry: u64, group: &Group) -> usize {
        let rest = self.votes.split_off(&(slot, Ballot::default(), 0));
        let of_slot = rest.iter().take_while(|((at, ..), _)| *at == slot);
        let of_entry = of_slot.filter(|((_, _, what), _)| *what == entry);
        let count = |disks: &BTreeSet<Incarnation>| {
            let members = group.members.iter();
            members.filter(|member| disks.contains(&member.incarnation)).count()
        };
        let most = of_entry.map(|(_, disks)| count(disks)).max().unwrap_or(0);
        // Votes for lower slots are not needed again.
        self.votes = rest;
        most
    }

    /// Records a decided change. Returns whether it replaces exactly one member of the previous
    /// group.
    pub(crate) fn regroup(&mut self, slot: Slot, group: &Group) -> bool {
        let Some(before) = self.group_of(slot) else {
            return false;
        };
        let stay = group.members.iter().filter(|m| before.members.contains(m));
        let same_size = group.members.len() == before.members.len();
        let fits = group.generation == before.generation + 1
            && same_size
            && stay.count() + 1 == group.members.len();
        self.groups.insert(slot, group.clone());
        fits
    }

    /// The group that decides a slot.
    pub(crate) fn group_of(&self, slot: Slot) -> Option<&Group> {
        let before = self.groups.range(..slot).next_back();
        before.map(|(_, group)| group)
    }

    pub(crate) fn last_group(&self) -> Option<&Group> {
        self.groups.last_key_value().map(|(_, group)| group)
    }
}

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// What happened in one run, or in many.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counts {
            /// Adds those of another run.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }

            /// With their names.
            #[must_use]
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),*]
            }
        }
    };
}

counts! {
    /// Messages handed to the network.
    messages,
    /// Lost, or cut.
    lost,
    /// Delivered twice.
    doubled,
    /// Delivered late.
    slow,
    /// Elections started.
    elections,
    /// Elections won.
    leaders,
    /// Crashes.
    crashes,
    /// Writes that a crash lost or cut short.
    torn,
    /// Disks wiped.
    wipes,
    /// Members replaced by another peer or by another disk.
    replacements,
    /// Times that the operator waited for a majority to know a decided replacement.
    unsettled,
    /// Replaced peers that ran until a majority knew the new group, and were stopped then.
    retirements,
    /// Processes paused.
    pauses,
    /// Cuts of the network.
    cuts,
    /// Disks or networks slow for a while.
    slowdowns,
    /// Snapshots saved.
    snapshots,
    /// Snapshots taken from another peer.
    installs,
    /// Parts of snapshots sent.
    snapshot_pages,
    /// Pages of entries sent.
    pages,
    /// Promises with more than one page.
    promise_pages,
    /// Slots decided.
    slots,
    /// Commands that clients were told are done.
    commands,
    /// Commands sent again.
    retries,
    /// Local reads served.
    reads,
    /// Local reads refused because the lease had expired.
    reads_refused,
}
