//! The headroom: how much more data the cluster can take, and how busy its servers are.

use ramkeep_wire::coordinator::{ASSUMED_PAYLOAD, Headroom, HeadroomLimit, ShortageKind};
use ramkeep_wire::{ServerId, plural};
use serde_json::{Value, json};

use crate::figures::size_text;
use crate::ways_out::waits_for_memory;
use crate::{ClusterView, Process};

/// The headroom as JSON. Each field is null while the leader does not know it.
pub fn json(headroom: Option<Headroom>) -> Value {
    json!({
        "bytes": headroom.map(|it| it.bytes),
        "objects": headroom.and_then(|it| it.objects),
        "memory": headroom.map(|it| it.memory),
        "limit": headroom.map(|it| limit_name(it.limit)),
    })
}

pub fn limit_name(limit: HeadroomLimit) -> &'static str {
    match limit {
        HeadroomLimit::Memory => "memory",
        HeadroomLimit::Frames => "frames",
        HeadroomLimit::Disk => "disk",
    }
}

/// The headroom in words, or the reason why the leader does not know it.
pub fn text(view: &ClusterView) -> String {
    let Some(Headroom { bytes, objects, memory, limit, .. }) = view.headroom else {
        return format!("unknown {}", why_unknown(view));
    };
    let size = size_text(bytes);
    let amount = match objects {
        Some(objects) => {
            format!(
                "{size} of keys and values, or {} like today's",
                plural::count(objects, "object")
            )
        }
        None => format!(
            "{} of memory, which holds {size} of keys and values in objects of {ASSUMED_PAYLOAD} bytes",
            size_text(memory)
        ),
    };
    let lacks = resource(limit);
    let has_copies = view.status.settings.replicas > 0;
    match bytes {
        // The figure still leaves room for a crashed master's data, so writes go on beyond it.
        _ if lacks_servers(view) => format!(
            "{}, if the cluster keeps {lacks} free for a recovery; writes go on until it is full; to \
             ride out a loss, it needs more servers",
            if bytes == 0 { "none" } else { &amount }
        ),
        0 if has_copies => format!(
            "none, because the cluster has no spare {lacks} to ride out a loss; writes go on until \
             it is full"
        ),
        0 => format!("none, because the cluster has no spare {lacks}"),
        _ if has_copies => {
            format!("{amount}; beyond that, the cluster would lack {lacks} to ride out a loss")
        }
        _ => format!("{amount}; beyond that, writes would lack {lacks}"),
    }
}

/// What the dashboard shows of the headroom: [`json`], and a note on what the figures mean.
pub(crate) fn dashboard_json(view: &ClusterView) -> Value {
    let obstacle = why_no_crash_is_ridden_out(view);
    let mut json = json(view.headroom);
    json["is_at_risk"] = obstacle.is_some().into();
    json["note"] = Value::from(match (obstacle, view.headroom) {
        (Some(why), Some(_)) => {
            format!("No crash can be ridden out, because {why}. Writes go on until it is full.")
        }
        (Some(why), None) => format!("No crash can be ridden out, because {why}."),
        (None, Some(_)) => "Beyond that, the cluster would not ride out a crash.".to_owned(),
        (None, None) => format!("This is unknown {}.", why_unknown(view)),
    });
    json
}

fn why_no_crash_is_ridden_out(view: &ClusterView) -> Option<String> {
    if view.status.settings.replicas == 0 {
        return Some("the cluster has `--replicas 0`".to_owned());
    } else if lacks_servers(view) {
        return Some("the cluster has too few servers".to_owned());
    } else if waits_for_memory(&view.status) {
        return Some("the cluster lacks memory for the last crash".to_owned());
    }
    let exhausted = view.headroom.filter(|headroom| headroom.bytes == 0)?;
    Some(format!("the cluster has no spare {}", resource(exhausted.limit)))
}

fn lacks_servers(view: &ClusterView) -> bool {
    view.status.shortages.iter().any(|it| it.kind == ShortageKind::Backups)
}

fn resource(limit: HeadroomLimit) -> &'static str {
    match limit {
        HeadroomLimit::Disk => "disk space",
        other => limit_name(other),
    }
}

/// The leader sends no reason, so this derives one from the rest of its report.
fn why_unknown(view: &ClusterView) -> &'static str {
    let mut shortages = view.status.shortages.iter();
    if !view.status.recoveries.is_empty() {
        "during a recovery"
    } else if shortages.any(|it| it.is_now && it.kind == ShortageKind::Backups) {
        "while writes wait for backups"
    } else {
        "until the masters are in service, and have reported their memory"
    }
}

/// The [busy share](Process::busy_percent) of a server among `processes`.
pub fn busy_percent(processes: &[Process], server: ServerId) -> Option<u8> {
    processes.iter().filter(|process| process.id == server.0).find_map(Process::busy_percent)
}

/// A percentage as a number from 0 to 1.
pub fn ratio(percent: u8) -> f64 {
    f64::from(percent) / 100.0
}
