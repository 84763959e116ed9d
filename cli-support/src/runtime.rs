//! The tokio runtime on which commands run.

use crate::failure::Failure;

/// A runtime on the calling thread, with sockets and timers.
pub fn current_thread() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(format_args!("cannot start: {error}")))
}

/// Runs a command to its end on the calling thread.
pub fn block_on(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    current_thread()?.block_on(command)
}
