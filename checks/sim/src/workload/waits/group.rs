//! The members of a group.

use std::time::Duration;

use bytes::Bytes;
use ramkeep_client::internal::{Contender, GroupKeys, Listing, MemberView, WaitingHost};

use super::WaitingClient;
use super::keys::SimWaitingTable;

const MEMBER_TTL: Duration = Duration::from_millis(400);

async fn is_listed(table: &SimWaitingTable<'_>, listing: &Listing) -> Option<bool> {
    let mut view = MemberView::default();
    view.handle_roster(table.read(&listing.keys.roster()).await?.as_ref());
    let asked = table.now();
    let mut objects = Vec::new();
    for id in view.due(asked) {
        objects.push(table.read(&listing.keys.member(id)).await?);
    }
    view.handle_reads(asked, objects);
    Some(view.members().iter().any(|member| member.id == listing.id))
}

impl WaitingClient {
    /// Joins, tidies the roster, and looks for itself. Some members die instead of leaving.
    pub(super) async fn use_group(&self) -> Option<()> {
        let table = self.table().await?;
        let listing = Listing { keys: GroupKeys("group".into()), id: self.tick() };
        let contender = Contender::new(listing.keys.member(listing.id), Bytes::new(), MEMBER_TTL);
        let tenure = contender.take(&table).await.ok()??;
        listing.announcement().apply(&table, &listing.keys).await.ok()?;
        listing.check(&table).await.ok()?.apply(&table, &listing.keys).await.ok()?;
        self.sleep_up_to(100_000).await;
        let was_listed = is_listed(&table, &listing).await?;
        // The renewal proves that the member has lived all along.
        let tenure = contender.renew(&table, tenure).await?;
        if !was_listed {
            self.history().waits.stale.push(format!("the group lacks its member {}", listing.id));
        }
        if self.below(3) > 0 {
            contender.release(&table, tenure).await.ok()?;
            listing.withdrawal().apply(&table, &listing.keys).await.ok()?;
        }
        Some(())
    }
}
