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
    pub(crate) async fn pending(signals: &mut StopSignals, requests: StopRequests) -> Option<Self> {
        match requests.requester() {
            Some(who) => Some(Self::Operator(who)),
            None => signals.pending().await.map(Self::Signal),
        }
    }
}

/// The kind of storage that holds `directory`.
pub(crate) fn storage(directory: &Path) -> Storage {
    if machine::is_in_memory(directory) { Storage::Memory } else { Storage::Disk }
}
