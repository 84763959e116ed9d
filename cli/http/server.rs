//! The pages of a server.

use std::cell::Cell;
use std::sync::Arc;

use ramkeep_monitor::health::{Evidence, Expectations, evaluate, has_started};
use ramkeep_monitor::prometheus::scrape;
use ramkeep_rpc::Identity;
use ramkeep_server::shell::ServerShell;
use ramkeep_web::{Page, Site};
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::ServerState;

use super::{Leader, metrics_page, own_process, own_readiness};

/// The HTTP handler of a server.
pub(crate) struct ServerSite {
    pub(crate) shell: Arc<ServerShell>,
    pub(crate) identity: Identity,
    pub(crate) leader: Leader,
    /// The id under which this server has completed its start.
    pub(crate) started_as: Cell<Option<ServerId>>,
}

impl Site for ServerSite {
    async fn readiness(&self) -> Result<(), String> {
        own_readiness()?;
        let own = self.shell.status().ok_or("this server has not joined its cluster")?;
        let view = self.leader.view().await?;
        let listed = view.status.servers.iter().find(|server| server.entry.server == own.server);
        if listed.is_none_or(|server| server.entry.state != ServerState::Up) {
            return Err("this server is not up".to_owned());
        }
        // After a restart, this server's list shows the crash of its previous process. A master
        // with an older list still counts the replicas that were there, so its report proves
        // nothing.
        let expected = Expectations { list: own.list, ..Expectations::default() };
        evaluate(&Evidence { expected, ..Evidence::of_view(&view, &[]) }).readiness()
    }

    async fn self_readiness(&self) -> Result<(), String> {
        own_readiness()?;
        let own = self.shell.status().ok_or("this server has not joined its cluster")?;
        // Checked only until it succeeds, so that a later fault elsewhere does not fail the probe.
        if self.started_as.get() != Some(own.server) {
            has_started(&*self.leader.view().await?, own.server, own.list)?;
            self.started_as.set(Some(own.server));
        }
        // A fault of this machine fails the probe, so that an orchestrator stops no second one.
        let Some(view) = self.leader.prompt_view().await else { return Ok(()) };
        let health = evaluate(&Evidence::of_view(&view, &[]));
        health.sickness_of(own.server).map_or(Ok(()), |finding| Err(finding.text.clone()))
    }

    async fn page(&self, path: &str) -> Option<Page> {
        if path != "/metrics" {
            return None;
        }
        let status = self.shell.status();
        let id = status.as_ref().map_or(0, |own| own.server.0);
        let process = own_process("server", id, &self.identity);
        let tables = process.traffic().into_iter().flat_map(|traffic| &traffic.tables);
        let names = self.leader.names(tables.map(|(table, _)| *table));
        let (names, view) = tokio::join!(names, self.leader.view());
        let workers = self.shell.worker_report();
        Some(metrics_page(scrape::server(
            &process,
            status.as_ref(),
            &workers,
            &names,
            view.ok().as_deref(),
        )))
    }
}
