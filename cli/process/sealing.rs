//! Seals a server's replicas at shutdown, and reports the outcome to the log and the operator.
//!
//! # Invariants
//! 1. The seal never waits for a coordinator. After SIGPWR it begins at once.
//! 2. `ramkeep shutdown` learns that the server has stopped only after the seal.
//! 3. The replicas of other masters are sealed before the server saves its own log, which can take long.
//! 4. A stop succeeds only if the directory has all last copies (rule `keep-the-last-copy`).

use std::time::{Duration, Instant};

use ramkeep_backup::MappedStore;
use ramkeep_backup::shell::BackupService;
use ramkeep_command_runtime::{Failure, StopSignal};
use ramkeep_coordinator_client::shell::CrashHold;
use ramkeep_rpc::{Address, Identity, StopRequests, clock};
use ramkeep_server::core::LastHoldings;
use ramkeep_wire::plural;
use ramkeep_wire::stop::{StopResponse, Storage};

use super::data_watch::LOST_FILES;
use super::stopping::StopCause;
use super::systemd;

/// After SIGPWR, a server that has sealed keeps its port open until the leader has agreed to
/// declare no crash, but no longer than this after the signal. The coordinators may have stopped.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// The segments of a log that are saved between two syncs, so that each sync ends in time.
const SAVED_PER_SYNC: usize = 16;

type Holdings = LastHoldings<MappedStore>;

pub(crate) struct Sealer {
    pub(crate) backup: Option<BackupService>,
    pub(crate) storage: Storage,
    pub(crate) requests: StopRequests,
    pub(crate) coordinators: Vec<Address>,
    pub(crate) identity: Identity,
}

impl Sealer {
    /// Seals because the server stops, and answers the requests to stop. They also learn if it has
    /// `ended` with a failure before.
    pub(crate) async fn stop(
        &self,
        cause: StopCause,
        last: impl Future<Output = Option<Holdings>>,
        ended: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let hold = (cause == StopCause::Signal(StopSignal::Power))
            .then(|| CrashHold::start(self.coordinators.clone(), self.identity.clone()));
        let held = async { Some(hold.as_ref()?.is_granted_within(HOLD_TIMEOUT).await) };
        // Both at once: the power is failing, so the seal must not wait for a coordinator.
        let (sealed, _) = tokio::join!(self.seal(last), held);
        let sealed = ended.and(sealed);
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
        let is_in_place = self.backup.as_ref().is_none_or(BackupService::is_in_place);
        self.requests.answer(match sealed {
            Ok(_) if is_in_place => StopResponse::Stopped,
            Ok(_) => StopResponse::Failed(LOST_FILES.to_owned()),
            Err(_) => StopResponse::Failed(outcome),
        });
        sealed.map(drop)
    }

    /// Seals, saves the last copies, and returns how long that took. The server answers meanwhile.
    pub(crate) async fn seal(
        &self,
        last: impl Future<Output = Option<Holdings>>,
    ) -> Result<Duration, Failure> {
        let began = Instant::now();
        let backup = self.backup.clone();
        let replicas = tokio::task::spawn_blocking(move || sync(backup.as_ref()));
        let (replicas, last) = tokio::join!(replicas, last);
        let replicas = replicas?;
        let backup = self.backup.clone();
        let sealed = tokio::task::spawn_blocking(move || {
            match last.filter(|last| !last.copies.is_empty()) {
                Some(last) => keep_last_copies(&last, replicas, backup.as_ref()),
                None => replicas.map_err(|why| {
                    format!(
                        "cannot seal the replicas in --data: {why}; after a reboot the cluster needs \
                         their other copies. Check that disk"
                    )
                }),
            }
        });
        sealed.await?.map_err(Failure::new)?;
        Ok(began.elapsed())
    }
}

fn sync(backup: Option<&BackupService>) -> Result<(), String> {
    backup.map_or(Ok(()), BackupService::seal).map_err(|error| error.to_string())
}

/// Saves the log if the replicas are `sealed`. Fails unless the next process would find all last copies.
fn keep_last_copies(
    last: &Holdings,
    sealed: Result<(), String>,
    backup: Option<&BackupService>,
) -> Result<(), String> {
    sealed.and_then(|()| save_log(last, backup)).map_err(|why| loss(last, &why))?;
    if backup.is_none_or(BackupService::is_in_place) {
        return Ok(());
    }
    Err(format!(
        "{LOST_FILES}. They may be the last copy of {}. If it was moved, it has all data: move it \
         back. Otherwise that data is LOST, unless other backups return with their directories",
        last.copies
    ))
}

fn save_log(last: &Holdings, backup: Option<&BackupService>) -> Result<(), String> {
    if let Some(objects) = last.unsaved_objects() {
        tracing::warn!(
            objects,
            "no running backup has all of this server's data in a sound directory, so it saves its \
             log in --data. Do not kill it, and start it again with this directory"
        );
    }
    let step = || sync(backup).inspect(|()| systemd::extend_stop());
    last.save_log(clock::now, SAVED_PER_SYNC, step).map_err(|error| error.to_string())?;
    sync(backup)
}

/// Says what is lost because the last copies cannot be kept.
fn loss(last: &Holdings, why: &str) -> String {
    const RESCUE: &str =
        "before a reboot, copy the directory to a good disk, and start this server with the copy";
    let copies = &last.copies;
    let Some(objects) = last.unsaved_objects() else {
        return format!(
            "cannot seal the replicas in --data: {why}. They may be the last copy of {copies}: {RESCUE}"
        );
    };
    let mut text = format!(
        "cannot save the last copy of {copies}: {why}. Up to {} \
         LOST, unless its former backups return with their directories",
        plural::count_with(objects, "object of this server is", "objects of this server are")
    );
    if !copies.in_directories.is_empty() {
        text += &format!(". For the data of the other servers, {RESCUE}");
    }
    text
}
