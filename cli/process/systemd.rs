//! Reports the state of a `Type=notify` unit to systemd. Does nothing without systemd.

use sd_notify::NotifyState;

/// The time that a stop gets for its next step. The units allow as much for a whole seal.
const STOP_EXTENSION_US: u32 = 150_000_000;

/// Reports that the process listens. This does not wait for the cluster, whose other machines may
/// boot much later.
pub(crate) fn ready(status: &str) {
    notify(&[NotifyState::Ready, NotifyState::Status(status)]);
}

/// Sets the line that `systemctl status` shows.
pub(crate) fn status(status: &str) {
    notify(&[NotifyState::Status(status)]);
}

/// Asks systemd not to kill this process soon, because its stop makes progress.
pub(crate) fn extend_stop() {
    notify(&[NotifyState::ExtendTimeoutUsec(STOP_EXTENSION_US)]);
}

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "cannot reach systemd at NOTIFY_SOCKET");
    }
}
