//! The watch of a group, as a stream.

use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::{BoxStream, Stream, StreamExt, unfold};
use ramkeep_rpc::clock;
use ramkeep_wire::Micros;

use super::{Group, KeyWatch, Table};
use crate::error::is_last_item;
use crate::runtime::call::sleep;
use crate::waiting::MemberView;
use crate::{Error, Member, Object};

/// The longest timer, which an empty group has.
const MAX_SLEEP: Duration = Duration::from_hours(1);

type MemberList = Result<Vec<Member>, Error>;

/// The members of a [`Group`]: a [`Stream`] of `Result<Vec<Member>, Error>`. The first item is the current
/// list. Each further item is the whole list after a change. Changes in quick succession may appear as one
/// item.
///
/// It reports outages, and their end, as a [`KeyWatch`] does.
#[must_use = "streams do nothing unless polled"]
pub struct GroupWatch {
    table: Table,
    lists: BoxStream<'static, MemberList>,
}

/// The watch of a roster, and its state until that is used.
struct RosterWatch {
    watch: KeyWatch,
    /// False at first, and during an outage.
    is_in_touch: bool,
    news: Option<Option<Object>>,
}

impl RosterWatch {
    async fn receive(&mut self) -> Result<(), Error> {
        // A key's watch ends only after an error, which has ended this one too, unless it lacked a thread.
        let no_thread = || Err(Error::Config("the watch could not start".to_owned()));
        let state = self.watch.next().await.unwrap_or_else(no_thread);
        self.is_in_touch = state.is_ok();
        self.news = Some(state?);
        Ok(())
    }

    async fn receive_until_error(&mut self) -> Result<(), Error> {
        loop {
            self.receive().await?;
        }
    }
}

struct GroupFollower {
    group: Group,
    roster: RosterWatch,
    /// Whether the last item was a list. If not, the next list is news even without a change.
    has_reported: bool,
    view: MemberView,
}

impl GroupFollower {
    async fn next(&mut self) -> MemberList {
        let has_reported = std::mem::take(&mut self.has_reported);
        loop {
            self.wait_for_news().await?;
            let news = self.roster.news.take();
            // The watch can lag behind a read, but the roster can also be removed or restored.
            let is_unclear = self.view.has_lost_member()
                || news.as_ref().is_some_and(|roster| self.view.is_ahead_of(roster.as_ref()));
            if let Some(roster) = news.filter(|_| !is_unclear) {
                self.view.handle_roster(roster.as_ref());
            }
            // An outage may have begun long before these reads, and only the roster's watch knows when.
            let reads = self.group.update(&mut self.view, is_unclear, Micros::NEVER);
            select(pin!(reads), pin!(self.roster.receive_until_error())).await.factor_first().0?;
            if self.view.take_has_changed() || !has_reported {
                self.has_reported = true;
                return Ok(self.view.members());
            }
        }
    }

    /// Waits until the roster changes, or a member's key would expire.
    async fn wait_for_news(&mut self) -> Result<(), Error> {
        if !self.roster.is_in_touch {
            return self.roster.receive().await;
        } else if self.roster.news.is_some() || self.view.has_lost_member() {
            return Ok(());
        }
        // On the client's own shard, a pending timer would keep lone calls from polling.
        let waits = self.group.table.shards.for_waits()?;
        let time = self.view.next_read().since(clock::now()).min(MAX_SLEEP);
        match select(pin!(self.roster.receive()), pin!(sleep(&waits.all[0], time))).await {
            Either::Left((received, _)) => received,
            Either::Right(_) => Ok(()),
        }
    }
}

impl GroupWatch {
    pub(super) fn new(group: &Group) -> Self {
        let follower = GroupFollower {
            group: group.clone(),
            roster: RosterWatch {
                watch: group.table.watch(group.keys.roster()),
                is_in_touch: false,
                news: None,
            },
            has_reported: false,
            view: MemberView::default(),
        };
        let lists = unfold(Some(follower), async |follower| {
            let mut follower = follower?;
            let list = follower.next().await;
            let goes_on = !is_last_item(&list);
            Some((list, goes_on.then_some(follower)))
        });
        Self { table: group.table.clone(), lists: lists.fuse().boxed() }
    }

    /// The next list. Same as `StreamExt::next`, but needs no import.
    ///
    /// # Cancel safety
    /// Cancel safe: the watch keeps its pending requests, so no change is lost.
    pub async fn next(&mut self) -> Option<Result<Vec<Member>, Error>> {
        self.lists.next().await
    }
}

impl Stream for GroupWatch {
    type Item = Result<Vec<Member>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.lists.poll_next_unpin(cx)
    }
}

impl std::fmt::Debug for GroupWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupWatch").field("table", &self.table.id()).finish_non_exhaustive()
    }
}
