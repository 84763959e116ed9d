//! How much more the cluster takes: data, and requests.

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ASSUMED_PAYLOAD, Headroom, HeadroomLimit, ShortageKind};
use serde_json::{Value, json};

use crate::figures::size_text;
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

/// The headroom in words, if the leader knows it.
pub fn text(view: &ClusterView) -> Option<String> {
    let Headroom { bytes, objects, memory, limit, .. } = view.headroom?;
    let size = size_text(bytes);
    let amount = match objects {
        _ if bytes == 0 => "none".to_owned(),
        Some(objects) => format!("{size} of keys and values, or {objects} objects like today's"),
        None => format!(
            "{} of memory, which holds {size} of keys and values in objects of {ASSUMED_PAYLOAD} bytes",
            size_text(memory)
        ),
    };
    let lacks = match limit {
        HeadroomLimit::Memory => "memory",
        HeadroomLimit::Frames => "frames",
        HeadroomLimit::Disk => "disk space",
    };
    let lacks_servers = view.status.shortages.iter().any(|it| it.kind == ShortageKind::Backups);
    Some(match view.status.settings.replicas {
        _ if lacks_servers => format!(
            "{amount}, as far as {lacks} goes; to ride out a loss, the cluster needs more servers"
        ),
        0 => format!("{amount}; beyond that, writes would lack {lacks}"),
        _ => format!("{amount}; beyond that, the cluster would lack {lacks} to ride out a loss"),
    })
}

/// The [busy share](Process::busy_percent) of a server among `processes`.
pub fn busy_percent(processes: &[Process], server: ServerId) -> Option<u8> {
    processes.iter().filter(|process| process.id == server.0).find_map(Process::busy_percent)
}

/// A percentage as a number from 0 to 1.
pub fn ratio(percent: u8) -> f64 {
    f64::from(percent) / 100.0
}
