//! The health of this process, and its report. A server or a coordinator answers
//! `Kind::ReportRequest` also before it has a cluster or a leader.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use ramkeep_wire::disk::DiskReport;
use ramkeep_wire::envelope::{self, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::report::{MachineReport, ProcessLoad, ProcessReport, TrafficReport};
use ramkeep_wire::{Micros, postcards};

use crate::net::stop::StopSession;
use crate::protocol::identity::Identity;
use crate::protocol::receive::Batch;
use crate::protocol::service::{Peer, Router, Session};
use crate::protocol::wake::Wake;

static HEALTH: Mutex<ProcessHealth> =
    Mutex::new(ProcessHealth { dropped_lines: 0, dropped_audit_lines: 0, has_lost_files: false });

/// Describes the disk under this process's frames.
static DISK: OnceLock<Box<dyn Fn() -> DiskReport + Send + Sync>> = OnceLock::new();

/// Describes what this process's master has served.
static TRAFFIC: OnceLock<Box<dyn Fn() -> Option<TrafficReport> + Send + Sync>> = OnceLock::new();

/// Describes this process's machine.
static MACHINE: OnceLock<Box<dyn Fn() -> Option<MachineReport> + Send + Sync>> = OnceLock::new();

/// See [`ProcessLoad::busy_percent`].
static BUSY_PERCENT: AtomicU8 = AtomicU8::new(0);

/// The faults of a process that do not keep it from serving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessHealth {
    /// Lines that standard error and standard output did not take, since the start.
    pub dropped_lines: u64,
    /// The dropped lines that belong to the audit log.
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

    /// Adds the disk of this process's backup to its reports. Call it once. `describe` must not block.
    pub fn report_disk(describe: impl Fn() -> DiskReport + Send + Sync + 'static) {
        DISK.get_or_init(|| Box::new(describe));
    }

    /// Adds what this process's master has served to its reports. Call it once.
    pub fn report_traffic(describe: impl Fn() -> Option<TrafficReport> + Send + Sync + 'static) {
        TRAFFIC.get_or_init(|| Box::new(describe));
    }

    /// Adds this process's machine to the reports that ask for it. Call it once.
    pub fn report_machine(describe: impl Fn() -> Option<MachineReport> + Send + Sync + 'static) {
        MACHINE.get_or_init(|| Box::new(describe));
    }

    /// Sets the part of the last second that this server's busiest worker has spent on requests.
    pub fn report_busy_percent(percent: u8) {
        BUSY_PERCENT.store(percent, Ordering::Relaxed);
    }

    /// The report of this process, which has `identity`.
    #[must_use]
    pub fn report(identity: &Identity) -> ProcessReport {
        let health = Self::now();
        let certificates = identity.own_expiries().into_iter().map(|expiry| {
            let end = expiry.at.duration_since(UNIX_EPOCH).unwrap_or_default();
            (expiry.holder, end.as_secs())
        });
        ProcessReport {
            dropped_lines: health.dropped_lines,
            dropped_audit_lines: health.dropped_audit_lines,
            has_lost_files: health.has_lost_files,
            certificates: certificates.collect(),
            disk: DISK.get().map(|describe| describe()),
            traffic: TRAFFIC.get().and_then(|describe| describe()),
            machine: None,
            load: cpu_time().map(|time| ProcessLoad {
                cpu_us: time.as_micros() as u64,
                busy_percent: BUSY_PERCENT.load(Ordering::Relaxed),
            }),
        }
    }
}

/// The CPU time of this process. Only Linux runs the processes that report it.
fn cpu_time() -> Option<Duration> {
    cfg_select! {
        target_os = "linux" => {
            rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime).try_into().ok()
        }
        _ => None,
    }
}

impl Router {
    /// Adds the service for reports and stop requests of this process, which has `identity`.
    #[must_use]
    pub fn reporting(self, identity: &Identity) -> Self {
        let identity = identity.clone();
        let open = move |peer: &Peer, wake: Wake| -> Box<dyn Session> {
            Box::new(ProcessSession {
                identity: identity.clone(),
                stop: StopSession::new(peer.principal.clone(), wake),
            })
        };
        self.route(&[Kind::ReportRequest, Kind::StopRequest], Arc::new(open))
    }
}

struct ProcessSession {
    identity: Identity,
    stop: StopSession,
}

impl Session for ProcessSession {
    fn handle_batch(
        &mut self,
        _now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        while out.len() <= batch.max_output_bytes() {
            let Some(request) = batch.next() else { break };
            if request.header.kind == Kind::StopRequest {
                self.stop.handle(&request, out)?;
                continue;
            }
            let header = request.header.reply(Kind::ReportResponse);
            let mut report = ProcessHealth::report(&self.identity);
            if postcards::decode(request.payload).unwrap_or(false) {
                report.machine = MACHINE.get().and_then(|describe| describe());
            }
            envelope::append(out, header, &report.to_bytes());
        }
        Ok(())
    }

    fn poll(&mut self, _now: Micros, out: &mut Vec<u8>) -> bool {
        self.stop.poll(out)
    }

    fn holds(&self) -> bool {
        self.stop.holds()
    }
}
