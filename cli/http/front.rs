//! The pages of a front for Redis clients.

use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_monitor::FrontReport;
use ramkeep_monitor::prometheus::scrape;
use ramkeep_rpc::Identity;
use ramkeep_web::{Page, Site};

use super::{metrics_page, own_process};

/// A front, for its visitors.
#[derive(Clone)]
pub(crate) struct FrontSite {
    pub(crate) identity: Identity,
    pub(crate) report: Arc<Mutex<FrontReport>>,
    /// Why clients should not be sent here, if so.
    pub(crate) lack: Arc<Mutex<Option<String>>>,
}

impl Site for FrontSite {
    async fn readiness(&self) -> Result<(), String> {
        self.lack.lock().clone().map_or(Ok(()), Err)
    }

    async fn page(&self, path: &str) -> Option<Page> {
        let process = own_process("resp", 0, &self.identity);
        let report = self.report.lock().clone();
        (path == "/metrics").then(|| metrics_page(scrape::front(&process, &report)))
    }
}
