//! Gathers the dashboard's figures from the leader and all servers, while somebody looks.
//!
//! # Invariants
//! 1. However many pages are open, each server is asked once in [`SURVEY_LASTS`] at most.

use std::time::Duration;

use ramkeep_monitor::dashboard;
use ramkeep_rpc::Identity;
use ramkeep_web::Page;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::Leader;
use crate::survey::survey_servers;

/// How long figures serve further visitors: this, and so much more for each server.
const SURVEY_LASTS: Duration = Duration::from_millis(500);
const LASTS_PER_SERVER: Duration = Duration::from_millis(10);

/// The last figures.
struct Figures {
    at: Instant,
    lasts: Duration,
    json: Value,
}

pub(super) struct Dashboard {
    /// With which the servers are asked.
    asker: Identity,
    began: Instant,
    last: Mutex<Option<Figures>>,
}

impl Dashboard {
    pub(super) fn new(asker: Identity) -> Self {
        let began = Instant::now();
        let last = Mutex::default();
        Self { asker, began, last }
    }

    pub(super) async fn page(&self, leader: &Leader) -> Page {
        let mut last = self.last.lock().await;
        let figures = match last.take().filter(|last| last.at.elapsed() < last.lasts) {
            Some(figures) => figures,
            None => match self.gather(leader).await {
                Ok(figures) => figures,
                Err(why) => return Page::unavailable(&why),
            },
        };
        let Figures { at, json, .. } = last.insert(figures);
        json["age_ms"] = millis(at.elapsed());
        Page::new("application/json", json.to_string())
    }

    async fn gather(&self, leader: &Leader) -> Result<Figures, String> {
        let view = leader.view().await?;
        let at = Instant::now();
        let processes = survey_servers(&view.status, &self.asker).await;
        let tables = dashboard::largest_tables(&processes).into_iter();
        let names = leader.names(tables.map(|(table, _)| table)).await;
        let mut json = dashboard::json(&view, &processes, &names);
        json["at_ms"] = millis(at - self.began);
        let lasts = SURVEY_LASTS + LASTS_PER_SERVER * processes.len() as u32;
        Ok(Figures { at, lasts, json })
    }
}

fn millis(time: Duration) -> Value {
    (time.as_secs_f64() * 1e3).into()
}
