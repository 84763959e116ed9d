//! `status --server`: asks one server for its state. Works when no coordinator answers.

use ramkeep_command_runtime::Size;
use ramkeep_wire::order::ServerStatus;

use super::text::overhead;

pub(super) fn text(status: &ServerStatus) -> String {
    let mut text = format!("server {}, {} tablets", status.server, status.tablets);
    if let Some(stats) = &status.master {
        text += &format!(
            "; master: {} objects, {} live of {} used of {}, {} segments, {} lack a copy",
            stats.objects,
            Size(stats.live),
            Size(stats.used),
            Size(stats.memory),
            stats.segments,
            stats.under_replicated
        );
        text += &format!(", {}", overhead(stats));
    }
    if let Some(stats) = &status.backup {
        text += &format!("; backup: {} of {} frames in use", stats.used, stats.frames);
    }
    text
}
