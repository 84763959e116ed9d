//! `status --server`: asks one server for its state. Works when no coordinator answers.

use ramkeep_wire::order::ServerStatus;
use serde_json::{Value, json};

use super::figures::overhead;
use super::json::cleaning;
use crate::units::Size;

/// For people.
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

/// For programs.
pub(super) fn json(status: &ServerStatus) -> Value {
    let master = status.master.map(|stats| {
        json!({
            "memory": stats.memory,
            "used": stats.used,
            "live": stats.live,
            "reserved": stats.reserved,
            "index": stats.index,
            "objects": stats.objects,
            "segments": stats.segments,
            "under_replicated": stats.under_replicated,
            "cleaning": cleaning(&stats.cleaning),
        })
    });
    let backup = status
        .backup
        .map(|stats| json!({ "frames": stats.frames, "used": stats.used }));
    json!({
        "server": status.server.0,
        "tablets": status.tablets,
        "master": master,
        "backup": backup,
    })
}
