//! Answers `Kind::ReportRequest` for a server or a coordinator, also before it has a cluster or a
//! leader.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::report::ProcessReport;
use ramkeep_wire::{Micros, postcards};

use crate::health::ProcessHealth;
use crate::identity::Identity;
use crate::receive::Batch;
use crate::service::{Peer, Router, Session};
use crate::wake::Wake;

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

    fn poll(&mut self, _now: Micros, _out: &mut Vec<u8>) -> bool {
        false
    }

    fn holds(&self) -> bool {
        false
    }
}
