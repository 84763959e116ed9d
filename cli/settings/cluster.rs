//! The settings that a cluster gets when it is made, and keeps for life.

use std::time::Duration;

use ramkeep_command_runtime::Size;
use ramkeep_time_text::format_duration;
use ramkeep_wire::coordinator::Settings;

/// Each setting's flag, and its value as the flag takes it.
pub(crate) fn flags(settings: &Settings) -> [(&'static str, String); 6] {
    let time = |us: u32| format_duration(Duration::from_micros(us.into()));
    [
        ("replicas", settings.replicas.to_string()),
        ("segment-size", Size(settings.segment_size.into()).to_string()),
        ("lease", time(settings.lease_us)),
        ("backup-wait", time(settings.backup_wait_us)),
        ("heartbeat", time(settings.heartbeat_us)),
        ("suspect-after", time(settings.suspect_us)),
    ]
    .map(|(flag, value)| (flag, value.replace(' ', "")))
}

/// The line of `status`.
pub(crate) fn text(settings: &Settings) -> String {
    let flags = flags(settings).map(|(flag, value)| format!("--{flag} {value}"));
    format!("made with {}", flags.join(" "))
}

/// Warns of each setting that differs from the one that the cluster keeps.
pub(crate) fn warn_of_ignored(requested: &Settings, stored: &Settings) {
    for ((flag, requested), (_, stored)) in flags(requested).into_iter().zip(flags(stored)) {
        if requested != stored {
            tracing::warn!(
                "--{flag} stays {stored}, not {requested}: a cluster keeps the value that it was made \
                 with. Pass --{flag} {stored}, or make a new cluster and load the data into it"
            );
        }
    }
}
