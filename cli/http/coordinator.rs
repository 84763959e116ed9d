//! The pages of a coordinator.

use std::cell::Cell;
use std::rc::Rc;

use ramkeep_monitor::ClusterView;
use ramkeep_monitor::health::{Evidence, evaluate};
use ramkeep_monitor::prometheus::scrape;
use ramkeep_rpc::Identity;
use ramkeep_web::{Page, Site, dashboard_file};
use ramkeep_wire::PeerId;
use ramkeep_wire::limits::MAX_TABLES;
use ramkeep_wire::report::GroupReport;

use super::dashboard::{Dashboard, FIRST_TABLES};
use super::{Leader, metrics_page, own_process, own_readiness};

/// The HTTP handler of a coordinator.
pub(crate) struct CoordinatorSite<F> {
    id: PeerId,
    group: F,
    identity: Identity,
    leader: Leader,
    dashboard: Dashboard,
    /// Whether this process has caught up once.
    has_started: Cell<bool>,
}

impl<F> CoordinatorSite<F> {
    /// Creates the site of a coordinator that listens at `address` with `identity`. `group` reports
    /// its state in the group. Requests to other processes use `client_identity`.
    pub(crate) fn new(
        id: PeerId,
        address: String,
        group: F,
        identity: Identity,
        client_identity: Identity,
        has_fixed_port: bool,
    ) -> Self {
        // This coordinator redirects requests to the leader.
        let leader = Leader::new(&[address], client_identity.clone());
        let dashboard = Dashboard::new(id, client_identity, has_fixed_port);
        Self { id, group, identity, leader, dashboard, has_started: Cell::new(false) }
    }
}

impl<F: Fn() -> GroupReport> CoordinatorSite<F> {
    /// The leader's view, if this coordinator is a member that has caught up with it.
    async fn caught_up_view(&self) -> Result<Rc<ClusterView>, String> {
        let view = self.leader.view().await?;
        let mut members = view.status.coordinators.iter().filter(|report| report.member);
        if !members.any(|member| member.peer == self.id) {
            return Err("this coordinator has no vote until it replaces a member".to_owned());
        } else if (self.group)().applied < view.status.decided {
            return Err("this coordinator has not caught up".to_owned());
        }
        Ok(view)
    }
}

impl<F: Fn() -> GroupReport + 'static> Site for CoordinatorSite<F> {
    async fn readiness(&self) -> Result<(), String> {
        own_readiness()?;
        evaluate(&Evidence::of_view(&*self.caught_up_view().await?, &[])).readiness()
    }

    async fn self_readiness(&self) -> Result<(), String> {
        own_readiness()?;
        // Only the start needs a leader. Otherwise an election would fail every coordinator.
        if !self.has_started.get() {
            self.caught_up_view().await?;
            self.has_started.set(true);
        }
        if self.leader.prompt_view().await.is_some_and(|view| view.has_hung_journal(self.id)) {
            Err("the journal of this coordinator hangs".to_owned())
        } else {
            Ok(())
        }
    }

    async fn page(&self, path: &str) -> Option<Page> {
        match path {
            "/metrics" => {}
            "/cluster.json" => return Some(self.dashboard.page(&self.leader, FIRST_TABLES).await),
            "/all-tables.json" => return Some(self.dashboard.page(&self.leader, MAX_TABLES).await),
            _ => return dashboard_file(path),
        }
        let group = (self.group)();
        // Only the leader reports the cluster's metrics, so that a sum counts them once.
        let view = if group.leads { self.leader.view().await.ok() } else { None };
        // Another coordinator may have become the leader meanwhile.
        let view = view.as_deref().filter(|view| view.status.leader == self.id);
        let process = own_process("coordinator", self.id.0.into(), &self.identity);
        Some(metrics_page(scrape::coordinator(&process, &group, view)))
    }
}
