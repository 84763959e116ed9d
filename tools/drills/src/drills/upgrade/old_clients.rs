//! The load from processes of the old binary: short commands, and one `load` that stays connected.
//!
//! # Invariants
//! 1. The tasks run on the drill's own runtime, so their processes are killed when the drill ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ramkeep_command_runtime::Failure;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use super::commands::OldCommands;
use super::loader::OldLoader;
use crate::harness::background::{Stop, until};
use crate::harness::binary::DrillBinary;
use crate::harness::counts::{Counts, Tally};
use crate::harness::workload::ClusterAccess;

/// Pause between two commands.
const COMMAND_INTERVAL: Duration = Duration::from_millis(30);
/// Pause between two batches of the load.
const LOAD_INTERVAL: Duration = Duration::from_millis(300);
/// Polling interval for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// This many commands count as progress.
const PROGRESS_STEP: u64 = 3;

/// The running old clients.
pub(super) struct OldClients {
    shared: Arc<OldClientState>,
    /// Held while a command runs.
    turn: Arc<Mutex<()>>,
    tasks: JoinSet<Result<(), Failure>>,
}

#[derive(Default)]
struct OldClientState {
    counts: Counts,
    commands: AtomicU64,
    batches: AtomicU64,
    stop: Stop,
}

impl OldClients {
    /// Makes their tables with the old binary, and starts them.
    pub(super) async fn start(old: &DrillBinary, access: &ClusterAccess) -> Result<Self, Failure> {
        let mut commands = OldCommands::begin(old, access).await?;
        let mut loader = OldLoader::begin(old, access).await?;
        let mut clients =
            Self { shared: Arc::default(), turn: Arc::default(), tasks: JoinSet::new() };
        let shared = clients.shared.clone();
        let turn = clients.turn.clone();
        clients.tasks.spawn(async move {
            while !shared.stop.is_set() {
                let turn = turn.lock().await;
                let ran = commands.next(&shared.counts).await;
                drop(turn);
                ran.inspect_err(|_| shared.stop.set())?;
                shared.commands.fetch_add(1, Relaxed);
                tokio::time::sleep(COMMAND_INTERVAL).await;
            }
            commands.end(&shared.counts).await
        });
        let shared = clients.shared.clone();
        clients.tasks.spawn(async move {
            while !shared.stop.is_set() && loader.next(&shared.counts).await {
                shared.batches.fetch_add(1, Relaxed);
                tokio::time::sleep(LOAD_INTERVAL).await;
            }
            // A load that has failed must not be waited for.
            shared.batches.store(u64::MAX, Relaxed);
            loader.end(&shared.counts).await
        });
        Ok(clients)
    }

    /// Waits until more commands have ended, and another batch is loaded.
    pub(super) async fn progress(&self) -> Result<(), Failure> {
        let shared = &self.shared;
        let commands = shared.commands.load(Relaxed) + PROGRESS_STEP;
        let batches = shared.batches.load(Relaxed).saturating_add(1);
        let is_done = || {
            let loads = shared.batches.load(Relaxed) >= batches;
            shared.stop.is_set() || loads && shared.commands.load(Relaxed) >= commands
        };
        until("progress of the old clients", POLL_INTERVAL, is_done).await
    }

    /// Starts no command until the guard is dropped. The load goes on.
    pub(super) async fn pause_commands(&self) -> OwnedMutexGuard<()> {
        self.turn.clone().lock_owned().await
    }

    /// Stops the clients, checks their tables once more, and returns what they found.
    pub(super) async fn finish(mut self) -> Result<Tally, Failure> {
        self.shared.stop.set();
        while let Some(ended) = self.tasks.join_next().await {
            ended??;
        }
        Ok(self.shared.counts.tally())
    }
}
