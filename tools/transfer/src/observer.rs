//! What a transfer tells its caller while it runs, and how the caller stops it.

use futures_util::StreamExt;
use futures_util::stream::LocalBoxStream;
use ramkeep_command_runtime::Failure;

/// Has an item each time that the user asks to stop.
pub type StopRequests = LocalBoxStream<'static, ()>;

/// Watches a transfer: a terminal, or a test.
pub trait Observer {
    /// `kind` names the warning in JSON, and scripts rely on it.
    fn warn(&self, kind: &str, message: &str);

    /// Begins a step of unknown length.
    fn step(&self, what: &'static str) -> Box<dyn StepProgress>;

    /// Begins a step that counts bytes.
    fn counted_step(&self, what: &'static str) -> Box<dyn StepProgress> {
        self.step(what)
    }

    /// From this call on, a request to stop must leave the transfer time to clean up.
    fn stop_requests(&self) -> Result<StopRequests, Failure>;
}

/// Shows a step, which ends when this is dropped.
pub trait StepProgress {
    fn show(&self, _done: u64, _total: u64) {}

    fn describe(&self, _state: String) {}
}

/// Cancels `work` at the next request to stop, so that the caller can clean up.
pub async fn unless_stopped<T>(
    stops: &mut StopRequests,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        done = work => done,
        Some(()) = stops.next() => Err(Failure::new("stopped by a signal")),
    }
}
