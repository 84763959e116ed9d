//! The services on a server's port: data requests, and what the core answers. Each measures its turns,
//! and pauses its bulk work.

use std::sync::Arc;
use std::time::Duration;

use ramkeep_master::share::{Share, SlicePace, Stake};
use ramkeep_master::store::{TurnReport, WallClock};
use ramkeep_rpc::{Batch, Link, Peer, PrefetchStep, Router, Service, Session, Wake, clock};
use ramkeep_wire::Micros;
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::report::StallCause;

use super::server::ServerShell;
use crate::core::{CONTROL_KINDS, DATA_KINDS, DataConnection};

/// Bytes of a reply that cost a microsecond to send, which happens after the turn is measured.
const SENT_PER_MICRO: u64 = 1 << 10;

impl ServerShell {
    /// The services on the server's port. They refuse requests until the server is enlisted.
    #[must_use]
    pub fn router(self: &Arc<Self>) -> Router {
        let shell = self.clone();
        let data = move |peer: &Peer, wake: Wake| -> Box<dyn Session> {
            match shell.open_data(peer, wake.clone()) {
                Ok(connection) => Box::new(DataPort {
                    connection,
                    bulk: BulkTurns::new(&shell, wake),
                    work: 0,
                    resumes_at: None,
                }),
                Err(refusal) => Box::new(RefusingPort(refusal)),
            }
        };
        let shell = self.clone();
        let control = move |_: &Peer, wake: Wake| -> Box<dyn Session> {
            Box::new(ControlPort { bulk: BulkTurns::new(&shell, wake), is_waiting: false })
        };
        let router = Router::new()
            .reporting(&self.identity)
            .route(DATA_KINDS, Arc::new(data))
            .route(CONTROL_KINDS, Arc::new(control));
        let Some(backup) = self.backup.clone() else {
            return router;
        };
        let shell = self.clone();
        let replicas = move |peer: &Peer, wake: Wake| -> Box<dyn Session> {
            Box::new(BackupPort { session: backup.open(peer, wake), shell: shell.clone() })
        };
        router.route(ramkeep_backup::KINDS, Arc::new(replicas))
    }
}

/// The turns that one connection spends on bulk work.
struct BulkTurns {
    shell: Arc<ServerShell>,
    wake: Wake,
    pace: SlicePace,
}

impl BulkTurns {
    fn new(shell: &Arc<ServerShell>, wake: Wake) -> Self {
        Self { shell: shell.clone(), wake, pace: SlicePace::default() }
    }

    /// Records a turn that has produced `bytes`. If a pause begins, schedules the wake at its end.
    fn end_turn(&mut self, cause: StallCause, began: Micros, bytes: usize) {
        let now = clock::now();
        self.shell.stalls.record(cause, now.since(began));
        let share = self.shell.plane().map_or(Share::ALL, |plane| {
            let stake = match cause {
                StallCause::Scan => Stake::Deferrable,
                StallCause::Move => plane.master().stake_of_move(),
                _ if plane.master().store().are_writes_paused() => Stake::Blocking,
                _ => Stake::Planned,
            };
            plane.master().priority().share(now, stake)
        });
        let spent = now.since(began) + Duration::from_micros(bytes as u64 / SENT_PER_MICRO);
        if let Some(until) = self.pace.charge(now, spent, share) {
            self.shell.paused.add(until, &self.wake);
        }
    }
}

/// The shell of a client's connection: it reads the clocks, times each turn, and pauses the scans
/// when they have had their share. The other requests still run during a pause.
struct DataPort {
    connection: DataConnection<Link>,
    bulk: BulkTurns,
    /// The work that the event loop has not asked for yet.
    work: u64,
    /// Set while its requests wait, because they add data faster than a move takes it away, or
    /// than the cleaner frees segments.
    resumes_at: Option<Micros>,
}

impl DataPort {
    #[inline]
    fn measure<R>(
        &mut self,
        out: &mut Vec<u8>,
        act: impl FnOnce(&mut DataConnection<Link>, &mut Vec<u8>) -> R,
    ) -> R {
        let began = clock::now();
        let before = out.len();
        self.connection.pause_scans(self.bulk.pace.is_paused(began));
        let (result, turn) = self.connection.turn(|connection| act(connection, out));
        self.work += turn.work;
        if turn.inflow != 0
            && let Some(plane) = self.bulk.shell.plane()
        {
            self.resumes_at =
                self.resumes_at.max(plane.master().store().charge_inflow(began, turn.inflow));
        }
        if turn.has_scanned {
            self.bulk.end_turn(StallCause::Scan, began, out.len().saturating_sub(before));
        } else {
            let cause = match turn {
                TurnReport { has_parked: true, .. } => StallCause::Lock,
                TurnReport { has_evicted: true, .. } => StallCause::Cleaning,
                _ => StallCause::Requests,
            };
            self.bulk.shell.stalls.record(cause, clock::now().since(began));
        }
        result
    }
}

impl Session for DataPort {
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        self.resumes_at = self.resumes_at.or_else(|| self.connection.awaits_cleaner(now));
        if self.resumes_at.is_some() {
            return Ok(());
        }
        self.measure(out, |data, out| {
            data.handle(now, batch, out, &clock::now, WallClock(&clock::wall))
        })
    }

    fn prefetch(&mut self, step: PrefetchStep, received: &[u8]) {
        self.connection.prefetch_key(step, received);
    }

    fn poll(&mut self, now: Micros, out: &mut Vec<u8>) -> bool {
        self.resumes_at.take_if(|at| *at <= now);
        self.measure(out, |data, out| data.release(out, &clock::now, WallClock(&clock::wall)))
    }

    fn holds(&self) -> bool {
        self.connection.session().has_pending_replies() || self.resumes_at.is_some()
    }

    fn deadline(&self) -> Option<Micros> {
        self.connection.session().deferred_until().into_iter().chain(self.resumes_at).min()
    }

    fn held(&self) -> usize {
        self.connection.session().pending_bytes()
    }

    fn take_work(&mut self) -> u64 {
        std::mem::take(&mut self.work)
    }
}

/// The requests that the core answers. Those of moves and snapshots wait while they are paused.
struct ControlPort {
    bulk: BulkTurns,
    is_waiting: bool,
}

impl Session for ControlPort {
    fn handle_batch(
        &mut self,
        _: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        while out.len() <= batch.max_output_bytes() {
            let began = clock::now();
            let bulk = match batch.peek() {
                Some(Kind::Pull) => Some(StallCause::Move),
                Some(Kind::SnapshotRequest) => Some(StallCause::Snapshot),
                _ => None,
            };
            self.is_waiting = bulk.is_some() && self.bulk.pace.is_paused(began);
            if self.is_waiting {
                break;
            }
            let Some(request) = batch.next() else { break };
            let before = out.len();
            self.bulk
                .shell
                .with_core(|core, now| core.handle_request(now, clock::wall(), &request, out))?;
            match bulk {
                Some(cause) => self.bulk.end_turn(cause, began, out.len() - before),
                None => {
                    self.bulk.shell.stalls.record(StallCause::Control, clock::now().since(began));
                }
            }
        }
        Ok(())
    }

    fn poll(&mut self, _: Micros, _: &mut Vec<u8>) -> bool {
        // The waiting request is offered again, unless the connection is closing.
        self.is_waiting = false;
        false
    }

    fn holds(&self) -> bool {
        self.is_waiting
    }
}

/// Measures the turns of the backup.
struct BackupPort {
    session: Box<dyn Session>,
    shell: Arc<ServerShell>,
}

impl Session for BackupPort {
    fn handle_batch(
        &mut self,
        now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        self.shell.measure(StallCause::Backup, |_| self.session.handle_batch(now, batch, out))
    }

    fn poll(&mut self, now: Micros, out: &mut Vec<u8>) -> bool {
        self.session.poll(now, out)
    }

    fn holds(&self) -> bool {
        self.session.holds()
    }
}

/// Refuses the first request, which closes the connection.
struct RefusingPort(Refusal);

impl Session for RefusingPort {
    fn handle_batch(
        &mut self,
        _: Micros,
        _: &mut Batch<'_>,
        _: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        Err(self.0.clone())
    }
}
