//! The pages of a front for Redis clients.

use std::sync::Arc;

use parking_lot::Mutex;
use ramkeep_monitor::FrontReport;
use ramkeep_monitor::prometheus::scrape;
use ramkeep_rpc::Identity;
use ramkeep_web::{Page, Site};

use super::{metrics_page, own_process};

/// The HTTP handler of a front.
#[derive(Clone)]
pub(crate) struct FrontSite {
    pub(crate) identity: Identity,
    pub(crate) report: Arc<Mutex<FrontReport>>,
    /// The reason why the front is not ready. `None` if it is ready.
    pub(crate) unready_reason: Arc<Mutex<Option<String>>>,
}

impl Site for FrontSite {
    async fn readiness(&self) -> Result<(), String> {
        self.unready_reason.lock().clone().map_or(Ok(()), Err)
    }

    async fn page(&self, path: &str) -> Option<Page> {
        let process = own_process("resp", 0, &self.identity);
        let report = self.report.lock().clone();
        let is_ready = self.unready_reason.lock().is_none();
        (path == "/metrics").then(|| metrics_page(scrape::front(&process, &report, is_ready)))
    }
}
