//! Gathers the dashboard's statistics from the leader and all servers, on demand.
//!
//! # Invariants
//! 1. However many pages are open, each server is queried at most once per [`SURVEY_TTL`].

use std::time::Duration;

use ramkeep_command_runtime::survey::survey_servers;
use ramkeep_monitor::dashboard;
use ramkeep_monitor::table_sizes::TableSizes;
use ramkeep_rpc::Identity;
use ramkeep_web::Page;
use ramkeep_wire::coordinator::MappedTable;
use ramkeep_wire::{MapVersion, PeerId};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Leader;

/// The number of tables that a page gets each second, unless its user asks for all.
pub(super) const FIRST_TABLES: usize = 10;
/// Base time for which a survey is cached. Each server adds [`TTL_PER_SERVER`].
const SURVEY_TTL: Duration = Duration::from_millis(500);
const TTL_PER_SERVER: Duration = Duration::from_millis(10);
/// After this time without a survey, the sizes of tables are too old to be shown in an outage.
const SIZES_TTL: Duration = Duration::from_secs(300);

/// The result of the last survey.
struct CachedStats {
    at: Instant,
    ttl: Duration,
    json: Value,
}

/// What one survey leaves for the next.
#[derive(Default)]
struct SurveyState {
    last: Option<CachedStats>,
    /// The version of the tablet map that `tables` is a copy of.
    map_version: MapVersion,
    tables: Vec<MappedTable>,
    sizes: TableSizes,
}

pub(super) struct Dashboard {
    /// The identity for requests to the servers.
    client_identity: Identity,
    id: PeerId,
    /// Whether `--http` has named the port. Only then can the page derive the other coordinators' ports.
    has_fixed_port: bool,
    began: Instant,
    state: Mutex<SurveyState>,
}

impl Dashboard {
    pub(super) fn new(id: PeerId, client_identity: Identity, has_fixed_port: bool) -> Self {
        Self { client_identity, id, has_fixed_port, began: Instant::now(), state: Mutex::default() }
    }

    /// The figures, with a list of at most `max_tables` tables.
    pub(super) async fn page(&self, leader: &Leader, max_tables: usize) -> Page {
        match self.json(leader, max_tables).await {
            Ok(json) => Page::new("application/json", json),
            Err(why) => Page::unavailable(&leader.diagnose().await.unwrap_or(why)),
        }
    }

    async fn json(&self, leader: &Leader, max_tables: usize) -> Result<String, String> {
        // The lock is held during a survey, so that concurrent requests share its result.
        let state = &mut *self.state.lock().await;
        if state.last.as_ref().is_some_and(|last| last.at.elapsed() > SIZES_TTL) {
            state.sizes = TableSizes::default();
        }
        let figures = match state.last.take_if(|last| last.at.elapsed() < last.ttl) {
            Some(figures) => figures,
            None => self.gather(leader, state).await?,
        };
        let CachedStats { at, json, .. } = state.last.insert(figures);
        json["age_ms"] = millis(at.elapsed());
        json["tables"] = state.sizes.json(max_tables);
        Ok(json.to_string())
    }

    async fn gather(
        &self,
        leader: &Leader,
        state: &mut SurveyState,
    ) -> Result<CachedStats, String> {
        let SurveyState { map_version, tables, sizes, .. } = state;
        let view = leader.view().await?;
        // After a failure, the page lists the tables of the older copy.
        let _ = leader.ask(async |group| group.update_tables(map_version, tables).await).await;
        let at = Instant::now();
        let processes = survey_servers(&view.status, &self.client_identity).await;
        sizes.update(&view, &processes, tables);
        let mut json = dashboard::json(&view, &processes, tables);
        json["served_by"] = self.id.0.into();
        json["has_fixed_port"] = self.has_fixed_port.into();
        json["at_ms"] = millis(at - self.began);
        let ttl = SURVEY_TTL + TTL_PER_SERVER * processes.len() as u32;
        Ok(CachedStats { at, ttl, json })
    }
}

fn millis(time: Duration) -> Value {
    (time.as_secs_f64() * 1e3).into()
}
