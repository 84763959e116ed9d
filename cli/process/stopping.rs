//! The causes that stop a server or a coordinator: a signal, or `ramkeep shutdown`.

use std::path::Path;

use ramkeep_command_runtime::{StopSignal, StopSignals, machine};
use ramkeep_rpc::StopRequests;
use ramkeep_wire::stop::Storage;

/// Why this process stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopCause {
    Signal(StopSignal),
    /// A stop request, with the operator's name.
    Operator(&'static str),
}

impl StopCause {
    /// Waits for a cause. Cancel safe.
    pub(crate) async fn next(signals: &mut StopSignals, requests: StopRequests) -> Self {
        tokio::select! {
            signal = signals.next() => Self::Signal(signal),
            who = requests.requested() => Self::Operator(who),
        }
    }

    /// Returns a cause that is already pending, without waiting.
    pub(crate) async fn pending(signals: &mut StopSignals) -> Option<Self> {
        match StopRequests::requester() {
            Some(who) => Some(Self::Operator(who)),
            None => signals.pending().await.map(Self::Signal),
        }
    }
}

/// Whether `ramkeep shutdown` has asked this process to stop, even if a signal came first.
pub(crate) fn is_requested() -> bool {
    StopRequests::requester().is_some()
}

/// Leaves workers and their connections to the exit of the process. `ramkeep shutdown` takes the end of
/// its connection for that exit, and freeing a large log takes a while.
pub(crate) fn leave_to_exit<T>(workers: T) {
    std::mem::forget(workers);
}

/// The kind of storage that holds `directory`.
pub(crate) fn storage(directory: &Path) -> Storage {
    if machine::is_in_memory(directory) { Storage::Memory } else { Storage::Disk }
}
