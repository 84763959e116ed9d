//! Groups, which tell who is alive.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_rpc::clock;
use ramkeep_wire::Micros;
use tokio::sync::{mpsc, oneshot};

use super::lock::random_number;
use super::{GroupWatch, LockGuard, Table};
use crate::limits::{MAX_GROUP_MEMBERS, MAX_GROUP_NAME};
use crate::runtime::keeper::{KeeperReply, KeptListing};
use crate::waiting::{GroupKeys, Listing, MemberView};
use crate::{Error, Member};

/// A named set of programs that are alive, each with a value such as its address. Cheap to clone.
///
/// The group is stored in its table, under keys that begin with its name and a zero byte. Members need the
/// rights to read and to write, and watchers need the right to read.
///
/// A table with an eviction policy can evict a member, which is then [lost](Membership::lost). After a power failure,
/// a member that had just joined can be missing from the list for its time to live, and at most a minute.
#[derive(Clone, Debug)]
pub struct Group {
    pub(super) table: Table,
    pub(super) keys: GroupKeys,
}

/// A program's membership in a [`Group`]. A thread of the client renews it.
///
/// Dropping it leaves the group in the background. If the program ends first, the member stays for its time to
/// live, so prefer [`Membership::leave`].
#[derive(Debug)]
#[must_use = "dropping the membership leaves the group"]
pub struct Membership {
    id: u64,
    guard: LockGuard,
    announcements: mpsc::UnboundedSender<KeeperReply>,
}

impl Table {
    /// The group of this name. This sends nothing.
    #[must_use]
    pub fn group(&self, name: impl AsRef<[u8]>) -> Group {
        Group { table: self.clone(), keys: GroupKeys(Bytes::copy_from_slice(name.as_ref())) }
    }
}

impl Group {
    /// Joins the group. If the program dies, its membership ends after `ttl`. A membership survives an outage
    /// of the cluster that lasts up to half of `ttl`.
    ///
    /// # Errors
    /// As [`Table::lock`], because a membership counts as a lock. [`Error::LimitReached`] if the group
    /// already has [`MAX_GROUP_MEMBERS`] members. After any error, the caller either has not joined, or
    /// leaves again in the background.
    ///
    /// # Cancel safety
    /// Cancel safe: a member that has just joined leaves again.
    pub async fn join(&self, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Membership, Error> {
        if self.keys.0.len() > MAX_GROUP_NAME {
            return Err(Error::Config(format!(
                "a group's name has at most {MAX_GROUP_NAME} bytes"
            )));
        }
        let id = random_number()?;
        let mut announcements = None;
        let listing = || {
            let (sender, requests) = mpsc::unbounded_channel();
            announcements = Some(sender);
            Some(KeptListing { listing: Listing { keys: self.keys.clone(), id }, requests, ttl })
        };
        let key = self.keys.member(id);
        let guard = self.table.contend(&key, value.as_ref(), ttl, false, listing).await?;
        let announcements = announcements.expect("the try that has ended had a listing");
        // Nobody else knows the key, so only an answer that came after its expiry gives no guard.
        let guard = guard.ok_or(Error::Timeout { maybe_applied: false })?;
        let membership = Membership { id, guard, announcements };
        match membership.announce().await {
            Ok(()) => Ok(membership),
            Err(Error::TooLarge) => {
                Err(Error::LimitReached(format!("a group has at most {MAX_GROUP_MEMBERS} members")))
            }
            Err(error) => Err(error),
        }
    }

    /// The members, in the order in which they joined. The list includes every program that is a member
    /// during the whole call. It is empty only if the group was empty at some moment of the call.
    ///
    /// # Errors
    /// As [`Table::read`].
    ///
    /// # Cancel safety
    /// Cancel safe: the call changes nothing.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let mut view = MemberView::default();
        self.update(&mut view, true, clock::now() + self.table.deadline).await?;
        Ok(view.members())
    }

    /// Follows the list of members.
    pub fn watch(&self) -> GroupWatch {
        GroupWatch::new(self)
    }

    /// Reads the keys of the members that are new, changed or about to expire. If `needs_roster`, first reads
    /// the *roster*, the key that lists the members.
    ///
    /// Say that the roster lists A. Then B joins, A leaves, and the read of A's key finds nothing. Only a
    /// later roster shows B. So the roster is read again after a member has gone, and for as long as no
    /// member is left. After a restore all is read again, so that the list comes from one table.
    pub(super) async fn update(
        &self,
        view: &mut MemberView,
        mut needs_roster: bool,
        deadline: Micros,
    ) -> Result<(), Error> {
        let table =
            || self.table.with_deadline(deadline.since(clock::now()).min(self.table.deadline));
        let mut is_repeated = false;
        needs_roster |= view.switch_to(self.table.id());
        loop {
            if needs_roster || is_repeated {
                view.handle_roster(table().read(self.keys.roster()).await?.as_ref());
            }
            let asked = clock::now();
            let keys = Vec::from_iter(view.due(asked).map(|id| self.keys.member(id)));
            view.handle_reads(asked, table().multi_read(&keys).await?);
            if view.switch_to(self.table.id()) {
                needs_roster = true;
                continue;
            }
            if !view.has_lost_member() || (is_repeated && !view.is_empty()) {
                return Ok(());
            }
            is_repeated = true;
        }
    }
}

impl Membership {
    /// The [`Member::id`] that others see.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Changes the member's value.
    ///
    /// # Errors
    /// As [`LockGuard::set_value`]. After `Timeout { maybe_applied: true }`, the value may be stored without
    /// the watchers being notified. They can then take up to the time to live to see it.
    ///
    /// # Cancel safety
    /// Not cancel safe: dropping the future is like such a timeout.
    pub async fn set_value(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.guard.set_value(value).await?;
        // The value is stored, so no error may say that nothing was changed.
        self.announce().await.map_err(|_| Error::Timeout { maybe_applied: true })
    }

    /// Whether this program is still a member, as far as it knows. Once false, it stays false.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.guard.is_held()
    }

    /// Waits until the membership is lost, as [`LockGuard::lost`] does. The program may then join again.
    pub async fn lost(&self) {
        self.guard.lost().await;
    }

    /// Leaves the group at once. Returns false if the membership was already lost.
    ///
    /// # Errors
    /// As [`LockGuard::release`].
    ///
    /// # Cancel safety
    /// Cancel safe: leaving goes on in the background.
    pub async fn leave(self) -> Result<bool, Error> {
        self.guard.release().await
    }

    async fn announce(&self) -> Result<(), Error> {
        let (reply, replied) = oneshot::channel();
        drop(self.announcements.send(reply));
        self.guard.await_keeper(replied).await
    }
}
