//! Seals a server's replicas at shutdown, and reports the outcome to the log and the operator.
//!
//! # Invariants
//! 1. The seal begins at once. It never waits for a coordinator.
//! 2. An operator is told that the server has stopped only after the seal.

use std::time::{Duration, Instant};

use ramkeep_backup::shell::BackupService;
use ramkeep_command_runtime::{Failure, StopSignal};
use ramkeep_coordinator_client::shell::CrashHold;
use ramkeep_rpc::{Address, Identity, StopRequests};
use ramkeep_wire::stop::{StopResponse, Storage};

use super::stopping::StopCause;

/// After SIGPWR, a server that has sealed keeps its port open until the leader has agreed to
/// declare no crash, but no longer than this after the signal. The coordinators may have stopped.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Sealer {
    pub(crate) backup: Option<BackupService>,
    pub(crate) storage: Storage,
    pub(crate) requests: StopRequests,
    pub(crate) coordinators: Vec<Address>,
    pub(crate) identity: Identity,
}

impl Sealer {
    /// Seals because the server stops, and answers the requests to stop.
    pub(crate) async fn stop(&self, cause: StopCause) -> Result<(), Failure> {
        let hold = (cause == StopCause::Signal(StopSignal::Power))
            .then(|| CrashHold::start(self.coordinators.clone(), self.identity.clone()));
        let held = async { Some(hold.as_ref()?.is_granted_within(HOLD_TIMEOUT).await) };
        // Both at once: the power is failing, so the seal must not wait for a coordinator.
        let (sealed, _) = tokio::join!(self.seal(), held);
        let outcome = match (&sealed, self.storage) {
            (Err(failure), _) => failure.to_string(),
            (Ok(took), Storage::Disk) => format!("sealed in {} ms", took.as_millis()),
            (Ok(_), Storage::Memory | Storage::Nothing) => "done".to_owned(),
        };
        let who = match cause {
            StopCause::Operator(who) => Some(who),
            StopCause::Signal(signal) => (self.storage == Storage::Disk).then(|| signal.name()),
        };
        if let Some(who) = who {
            tracing::info!(target: "audit", who, what = "stop", outcome);
        }
        self.requests.answer(match sealed {
            Ok(_) => super::data_watch::stopped(),
            Err(_) => StopResponse::Failed(outcome),
        });
        sealed.map(drop)
    }

    /// Seals, and returns how long that took. The server answers meanwhile.
    pub(crate) async fn seal(&self) -> Result<Duration, Failure> {
        let began = Instant::now();
        if let Some(backup) = self.backup.clone() {
            let sealed = tokio::task::spawn_blocking(move || backup.seal()).await?;
            sealed.map_err(|error| {
                Failure::new(format_args!(
                    "cannot seal the replicas in --data: {error}; after a reboot the cluster needs \
                     their other copies. Check that disk"
                ))
            })?;
        }
        Ok(began.elapsed())
    }
}
