//! The blocking forms of groups and elections.

use std::time::Duration;

use super::{BlockingLockGuard, BlockingTable, block_on, block_within};
use crate::{Election, Error, Group, GroupWatch, Leader, LeaderWatch, Member, Membership};

impl BlockingTable {
    /// As [`Table::group`](crate::Table::group).
    #[must_use]
    pub fn group(&self, name: impl AsRef<[u8]>) -> BlockingGroup {
        BlockingGroup(self.0.group(name))
    }

    /// As [`Table::election`](crate::Table::election).
    #[must_use]
    pub fn election(&self, key: impl AsRef<[u8]>) -> BlockingElection {
        BlockingElection(self.0.election(key))
    }
}

/// A [`Group`] whose calls block.
#[derive(Clone, Debug)]
pub struct BlockingGroup(Group);

impl BlockingGroup {
    /// Waits for [`Group::join`].
    pub fn join(
        &self,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<BlockingMembership, Error> {
        block_on(self.0.join(value, ttl)).map(BlockingMembership)
    }

    blocking! { Group:
        fn members() -> Result<Vec<Member>, Error>;
    }

    /// [`Group::watch`] as an iterator.
    pub fn watch(&self) -> BlockingGroupWatch {
        BlockingGroupWatch(self.0.watch())
    }
}

/// A [`Membership`] whose calls block.
#[derive(Debug)]
#[must_use = "dropping the membership leaves the group"]
pub struct BlockingMembership(Membership);

impl BlockingMembership {
    /// As [`Membership::id`].
    #[must_use]
    pub fn id(&self) -> u64 {
        self.0.id()
    }

    /// As [`Membership::is_held`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.is_held()
    }

    blocking! { Membership:
        fn set_value(value: impl AsRef<[u8]>) -> Result<(), Error>;
        fn lost() -> ();
    }

    /// Waits for [`Membership::leave`].
    pub fn leave(self) -> Result<bool, Error> {
        block_on(self.0.leave())
    }
}

/// A [`GroupWatch`] as an iterator.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingGroupWatch(GroupWatch);

impl BlockingGroupWatch {
    /// Like `next`, but also returns `None` if no item arrives within `time`. A timeout loses no item.
    pub fn next_within(&mut self, time: Duration) -> Option<Result<Vec<Member>, Error>> {
        block_within(time, self.0.next())
    }
}

iterator!(BlockingGroupWatch, Result<Vec<Member>, Error>);

/// An [`Election`] whose calls block.
#[derive(Clone, Debug)]
pub struct BlockingElection(Election);

impl BlockingElection {
    /// Waits for [`Election::campaign`].
    pub fn campaign(
        &self,
        value: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<BlockingLockGuard, Error> {
        block_on(self.0.campaign(value, ttl)).map(BlockingLockGuard)
    }

    /// [`Election::watch_leader`] as an iterator.
    pub fn watch_leader(&self) -> BlockingLeaderWatch {
        BlockingLeaderWatch(self.0.watch_leader())
    }
}

/// A [`LeaderWatch`] as an iterator.
#[derive(Debug)]
#[must_use = "iterators do nothing unless consumed"]
pub struct BlockingLeaderWatch(LeaderWatch);

impl BlockingLeaderWatch {
    /// Like `next`, but also returns `None` if no item arrives within `time`. A timeout loses no item.
    pub fn next_within(&mut self, time: Duration) -> Option<Result<Option<Leader>, Error>> {
        block_within(time, self.0.next())
    }
}

iterator!(BlockingLeaderWatch, Result<Option<Leader>, Error>);
