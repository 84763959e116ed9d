//! `--stay-stopped`: keeps `ramkeep shutdown` in force under a supervisor that restarts every process that
//! exits, as a `StatefulSet` of Kubernetes does.
//!
//! The stopped process calls `exec` to become a process that only waits for a signal. This frees its memory,
//! ports and directory. It also closes its connections, so `ramkeep shutdown` sees the process as exited.

use clap::Args;
use ramkeep_command_runtime::{CredentialArgs, Failure, StopSignals};
use ramkeep_web::{Page, Site};

use super::systemd;
use crate::http::HttpArgs;

const STOPPED: &str =
    "`ramkeep shutdown` has stopped this process; it serves again after a restart";

/// What a server or a coordinator does after `ramkeep shutdown`.
#[derive(Clone, Debug, Args)]
pub(crate) struct StayStoppedArgs {
    /// After `ramkeep shutdown`, wait for a signal instead of exiting. For a supervisor that restarts every
    /// process that exits, such as Kubernetes
    #[arg(long)]
    stay_stopped: bool,
    /// Be the process that waits
    #[arg(long, hide = true)]
    pub(crate) is_stopped: bool,
}

impl StayStoppedArgs {
    /// Ends a process that `ramkeep shutdown` has stopped. Returns `outcome`, unless the process must wait.
    pub(crate) async fn after_shutdown(
        &self,
        outcome: Result<(), Failure>,
        signals: &mut StopSignals,
    ) -> Result<(), Failure> {
        if self.stay_stopped {
            if let Err(failure) = &outcome {
                tracing::error!("{failure}");
            }
            super::reexec(signals, STOPPED, &["--is-stopped"]).await?;
        }
        outcome
    }
}

/// Waits for a signal. `/healthz` keeps answering, or a liveness probe would restart the process.
pub(crate) async fn wait(
    http: &HttpArgs,
    credentials: &CredentialArgs,
    signals: &mut StopSignals,
) -> Result<(), Failure> {
    if let Some(port) = http.bind(&credentials.watched_identity()?)? {
        port.serve(|| StoppedSite)?;
    }
    systemd::status("stopped by `ramkeep shutdown`");
    signals.recv().await;
    Ok(())
}

struct StoppedSite;

impl Site for StoppedSite {
    async fn readiness(&self) -> Result<(), String> {
        Err(STOPPED.to_owned())
    }

    async fn page(&self, _path: &str) -> Option<Page> {
        Some(Page::unavailable(STOPPED))
    }
}
