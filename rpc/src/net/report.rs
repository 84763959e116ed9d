//! The health of this process, and its report. A server or a coordinator answers
//! `Kind::ReportRequest` also before it has a cluster or a leader.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::report::ProcessReport;
use ramkeep_wire::{Micros, postcards};

use crate::protocol::identity::Identity;
use crate::protocol::receive::Batch;
use crate::protocol::service::{Peer, Router, Session};
use crate::protocol::wake::Wake;

static HEALTH: Mutex<ProcessHealth> = Mutex::new(ProcessHealth {
    dropped_lines: 0,
    dropped_audit_lines: 0,
    has_lost_files: false,
});

/// The faults of a process that do not keep it from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessHealth {
    /// Lines that standard error and standard output did not take, since the start.
    pub dropped_lines: u64,
    /// Those of them that belong to the audit.
    pub dropped_audit_lines: u64,
    /// The data directory no longer holds the files that the process uses.
    pub has_lost_files: bool,
}

impl ProcessHealth {
    /// The health of this process.
    #[must_use]
    pub fn now() -> Self {
        *HEALTH.lock()
    }

    /// Changes the health of this process. `change` must not log.
    pub fn update(change: impl FnOnce(&mut Self)) {
        change(&mut HEALTH.lock());
    }
}

impl Router {
    /// Also reports on this process, which has `identity`.
    #[must_use]
    pub fn reporting(self, identity: &Identity) -> Self {
        let identity = identity.clone();
        let open = move |_: &Peer, _: Wake| -> Box<dyn Session> {
            Box::new(ReportSession(identity.clone()))
        };
        self.route(&[Kind::ReportRequest], Arc::new(open))
    }
}

struct ReportSession(Identity);

impl ReportSession {
    fn report(&self) -> ProcessReport {
        let health = ProcessHealth::now();
        let certificates = self.0.own_expiries().into_iter().map(|expiry| {
            let end = expiry.at.duration_since(UNIX_EPOCH).unwrap_or_default();
            (expiry.holder, end.as_secs())
        });
        ProcessReport {
            dropped_lines: health.dropped_lines,
            dropped_audit_lines: health.dropped_audit_lines,
            has_lost_files: health.has_lost_files,
            certificates: certificates.collect(),
            disk: None,
        }
    }
}

impl Session for ReportSession {
    fn handle_batch(
        &mut self,
        _now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        while out.len() <= batch.room() {
            let Some(request) = batch.next() else { break };
            let header = request.header.reply(Kind::ReportResponse);
            envelope::append(out, header, &postcards::encode(&self.report()));
        }
        Ok(())
    }
}
