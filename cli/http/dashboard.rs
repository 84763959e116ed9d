//! Gathers the dashboard's statistics from the leader and all servers, on demand.
//!
//! # Invariants
//! 1. However many pages are open, each server is queried at most once per [`SURVEY_TTL`].

use std::time::Duration;

use ramkeep_command_runtime::survey::survey_servers;
use ramkeep_monitor::dashboard;
use ramkeep_rpc::Identity;
use ramkeep_web::Page;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Leader;

/// Base time for which a survey is cached. Each server adds [`TTL_PER_SERVER`].
const SURVEY_TTL: Duration = Duration::from_millis(500);
const TTL_PER_SERVER: Duration = Duration::from_millis(10);

/// The result of the last survey.
struct CachedStats {
    at: Instant,
    ttl: Duration,
    json: Value,
}

pub(super) struct Dashboard {
    /// The identity for requests to the servers.
    client_identity: Identity,
    began: Instant,
    last: Mutex<Option<CachedStats>>,
}

impl Dashboard {
    pub(super) fn new(client_identity: Identity) -> Self {
        let began = Instant::now();
        let last = Mutex::default();
        Self { client_identity, began, last }
    }

    pub(super) async fn page(&self, leader: &Leader) -> Page {
        // The lock is held during a survey, so that concurrent requests share its result.
        let mut last = self.last.lock().await;
        let figures = match last.take().filter(|last| last.at.elapsed() < last.ttl) {
            Some(figures) => figures,
            None => match self.gather(leader).await {
                Ok(figures) => figures,
                Err(why) => return Page::unavailable(&why),
            },
        };
        let CachedStats { at, json, .. } = last.insert(figures);
        json["age_ms"] = millis(at.elapsed());
        Page::new("application/json", json.to_string())
    }

    async fn gather(&self, leader: &Leader) -> Result<CachedStats, String> {
        let view = leader.view().await?;
        let at = Instant::now();
        let processes = survey_servers(&view.status, &self.client_identity).await;
        let tables = dashboard::largest_tables(&processes).into_iter();
        let names = leader.names(tables.map(|(table, _)| table)).await;
        let mut json = dashboard::json(&view, &processes, &names);
        json["at_ms"] = millis(at - self.began);
        let ttl = SURVEY_TTL + TTL_PER_SERVER * processes.len() as u32;
        Ok(CachedStats { at, ttl, json })
    }
}

fn millis(time: Duration) -> Value {
    (time.as_secs_f64() * 1e3).into()
}
