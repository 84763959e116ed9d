//! Shows the progress and the warnings of long commands, and passes signals to them.

use std::time::Duration;

use futures_util::stream;
use indicatif::{ProgressBar, ProgressStyle};
use ramkeep_command_runtime::{Failure, Printer, StopSignals};
use ramkeep_transfer::{Observer, StepProgress, StopRequests};

pub(crate) struct TerminalObserver(pub(crate) Printer);

impl Observer for TerminalObserver {
    fn warn(&self, kind: &str, message: &str) {
        self.0.warn(kind, message);
    }

    fn step(&self, what: &'static str) -> Box<dyn StepProgress> {
        Box::new(Activity::new(what))
    }

    fn counted_step(&self, what: &'static str) -> Box<dyn StepProgress> {
        Box::new(Activity::counting(what))
    }

    fn stop_requests(&self) -> Result<StopRequests, Failure> {
        Ok(Box::pin(stream::unfold(StopSignals::listen()?, |mut signals| async {
            signals.recv().await;
            Some(((), signals))
        })))
    }
}

/// A progress indicator on the terminal, which is cleared on drop.
pub(crate) struct Activity(pub(crate) ProgressBar);

impl Activity {
    pub(crate) fn new(what: &'static str) -> Self {
        let bar = ProgressBar::new_spinner().with_message(what);
        bar.enable_steady_tick(Duration::from_millis(200));
        Self(bar)
    }

    /// Creates a progress bar that counts bytes.
    pub(crate) fn counting(what: &'static str) -> Self {
        let style = ProgressStyle::with_template("{msg} {bar:40} {bytes}/{total_bytes} {eta}");
        let activity = Self::new(what);
        activity.0.set_style(style.expect("a constant template"));
        activity
    }
}

impl StepProgress for Activity {
    fn describe(&self, state: String) {
        self.0.set_message(state);
    }

    fn show(&self, done: u64, total: u64) {
        self.0.set_length(total);
        self.0.set_position(done);
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
