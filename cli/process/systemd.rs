//! Reports the state of a `Type=notify` unit to systemd. Does nothing without systemd.
//!
//! A child of `--instances` reports to its parent instead, through the socket that is its standard input.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use sd_notify::NotifyState;
use serde::{Deserialize, Serialize};

static IS_INSTANCE: AtomicBool = AtomicBool::new(false);

/// What an instance tells its parent, as a line of JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ChildNews {
    /// It has listened, or is stopping.
    Status(String),
    /// It has joined its cluster, so its settings are right.
    Joined,
    /// It is about to fail because of its own directory, and not because of a setting.
    UnusableDirectory,
    ExtendStop,
    /// `ramkeep shutdown` has stopped it.
    Shutdown,
}

/// Sends all further reports to the parent.
pub(crate) fn report_to_parent() {
    IS_INSTANCE.store(true, Relaxed);
}

/// Returns whether this process has a parent to tell.
pub(crate) fn tell_parent(news: &ChildNews) -> bool {
    let is_instance = IS_INSTANCE.load(Relaxed);
    if is_instance && let Ok(line) = serde_json::to_string(news) {
        // A parent that is gone has taken this process with it.
        let _ = rustix::io::write(std::io::stdin(), format!("{line}\n").as_bytes());
    }
    is_instance
}

/// The time that a stop gets for its next step. The units allow as much for a whole seal.
const STOP_EXTENSION_US: u32 = 150_000_000;

/// Reports that the process listens. This does not wait for the cluster, whose other machines may
/// boot much later.
pub(crate) fn ready(status: &str) {
    notify(
        &ChildNews::Status(status.to_owned()),
        &[NotifyState::Ready, NotifyState::Status(status)],
    );
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn status(status: &str) {
    notify(&ChildNews::Status(status.to_owned()), &[NotifyState::Status(status)]);
}

/// Asks systemd not to kill this process soon, because its stop makes progress.
pub(crate) fn extend_stop() {
    notify(&ChildNews::ExtendStop, &[NotifyState::ExtendTimeoutUsec(STOP_EXTENSION_US)]);
}

fn notify(news: &ChildNews, states: &[NotifyState<'_>]) {
    if !tell_parent(news)
        && let Err(error) = sd_notify::notify(states)
    {
        tracing::warn!(%error, "cannot reach systemd at NOTIFY_SOCKET");
    }
}
