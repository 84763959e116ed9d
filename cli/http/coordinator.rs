//! The pages of a coordinator.

use ramkeep_monitor::health::{Evidence, judge};
use ramkeep_monitor::prometheus::scrape;
use ramkeep_rpc::Identity;
use ramkeep_web::{Page, Site, dashboard_file};
use ramkeep_wire::PeerId;
use ramkeep_wire::report::GroupReport;

use super::dashboard::Dashboard;
use super::{Leader, metrics_page, own_process, own_readiness};

/// A coordinator, for its visitors.
pub(crate) struct CoordinatorSite<F> {
    id: PeerId,
    group: F,
    identity: Identity,
    leader: Leader,
    dashboard: Dashboard,
}

impl<F> CoordinatorSite<F> {
    /// The coordinator listens at `address` with `identity`, and `group` tells its part in the group.
    /// Others are asked as `asker`.
    pub(crate) fn new(
        id: PeerId,
        address: String,
        group: F,
        identity: Identity,
        asker: Identity,
    ) -> Self {
        // This coordinator names the leader.
        let leader = Leader::new(&[address], asker.clone());
        let dashboard = Dashboard::new(asker);
        Self { id, group, identity, leader, dashboard }
    }
}

impl<F: Fn() -> GroupReport + 'static> Site for CoordinatorSite<F> {
    async fn readiness(&self) -> Result<(), String> {
        own_readiness()?;
        let view = self.leader.view().await?;
        let mut members = view.status.coordinators.iter().filter(|one| one.member);
        if !members.any(|one| one.peer == self.id) {
            return Err("this coordinator is no member of its group".to_owned());
        } else if (self.group)().applied < view.status.decided {
            return Err("this coordinator has not caught up".to_owned());
        }
        judge(&Evidence::of_view(&view, &[])).readiness()
    }

    async fn page(&self, path: &str) -> Option<Page> {
        match path {
            "/metrics" => {}
            "/cluster.json" => return Some(self.dashboard.page(&self.leader).await),
            _ => return dashboard_file(path),
        }
        let group = (self.group)();
        let view = match group.leads {
            true => self.leader.view().await.ok(),
            false => None,
        };
        let view = view.as_deref().filter(|view| view.status.leader == self.id);
        let process = own_process("coordinator", self.id.0.into(), &self.identity);
        Some(metrics_page(scrape::coordinator(&process, &group, view)))
    }
}
