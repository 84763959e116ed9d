//! `status --server`: asks one server for its state. Works when no coordinator answers.

use ramkeep_command_runtime::Size;
use ramkeep_wire::order::ServerStatus;
use ramkeep_wire::plural;

use super::text::overhead;

pub(super) fn text(status: &ServerStatus) -> String {
    let mut text = format!("server {}, {}", status.server, plural::count(status.tablets, "tablet"));
    if let Some(stats) = &status.master {
        text += &format!(
            "; master: {}, {} live of {} used of {}, {}, {} a copy",
            plural::count(stats.objects, "object"),
            Size(stats.live),
            Size(stats.used),
            Size(stats.memory),
            plural::count(stats.segments, "segment"),
            plural::count_with(stats.under_replicated, "lacks", "lack")
        );
        text += &format!(", {}", overhead(stats));
    }
    if let Some(stats) = &status.backup {
        text += &format!("; backup: {} of {} frames in use", stats.used, stats.frames);
    }
    text
}
