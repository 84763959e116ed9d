//! Describes a rescue and its losses.

use ramkeep_command_runtime::output::escaped;
use ramkeep_coordinator::rescue::{DiscardedEra, Rescue, lost};
use ramkeep_coordinator::shell::rescue::Prepared;
use ramkeep_wire::ServerId;
use ramkeep_wire::plural;
use serde_json::json;

pub(super) fn text(prepared: &Prepared, done: bool) -> String {
    let rescue = &prepared.rescue;
    let members = rescue.snapshot.group.members.iter();
    let members: Vec<_> = members.map(|m| format!("{} at {}", m.id, m.address)).collect();
    let others = lost(&rescue.was, prepared.survivor);
    let others: Vec<_> = others.iter().map(|(id, at)| format!("{} at {at}", id.0)).collect();
    let mut lines = vec![format!(
        "cluster {}: coordinator {} knows slot {}",
        rescue.cluster, prepared.survivor.0, rescue.survivor_slot
    )];
    if let Some(source) = &rescue.source {
        lines.push(format!("taken from the server at {source}: the decisions that it has kept"));
    }
    lines.push(format!(
        "the new group begins at slot {}, with {} and {}",
        rescue.slot,
        plural::count(rescue.servers, "server"),
        plural::count(rescue.tables.len(), "table")
    ));
    lines.push(format!("given up for good: coordinators {}", others.join(", ")));
    if rescue.taken > 0 {
        lines.push(format!(
            "treated as decided: the last {}, which this coordinator had accepted",
            plural::count(rescue.taken, "slot")
        ));
    }
    if !rescue.holes.is_empty() {
        let holes: Vec<_> = rescue.holes.iter().map(u64::to_string).collect();
        lines.push(format!("left out: the commands in slots {}", holes.join(", ")));
    }
    if !rescue.silent.is_empty() {
        lines.push(format!(
            "no answer from {}. Start what you can before the rescue: a server answers without \
             coordinators, and --ask names new addresses",
            servers_text(&rescue.silent)
        ));
    }
    lines.extend(losses(rescue));
    lines.push(format!("the group from now on: {}", members.join(", ")));
    if members.len() < rescue.was.members.len() {
        lines.push(format!(
            "the group had {} members, and only a rescue can add any: --with ID=ADDRESS=DIR,... \
             names further ones",
            rescue.was.members.len()
        ));
    }
    if done {
        lines.push(
            "done: start these coordinators with their directories; those of the others can no longer be \
             used. Leave the servers running: one may have the only copy of its data in its memory, and \
             they learn the new addresses from this coordinator. Replace the lost servers, and give the \
             others the new addresses only after `ramkeep status --wait-whole`"
                .to_owned(),
        );
    }
    lines.join("\n")
}

fn servers_text(servers: &[(ServerId, String)]) -> String {
    Vec::from_iter(servers.iter().map(|(server, at)| format!("server {server} at {at}"))).join(", ")
}

fn servers_json(servers: &[(ServerId, String)]) -> serde_json::Value {
    servers.iter().map(|(id, address)| json!({ "id": id.0, "address": address })).collect()
}

fn losses(rescue: &Rescue) -> Vec<String> {
    let mut lines = Vec::from_iter(rescue.discarded.iter().map(loss_of_era));
    // Only a server that has not answered can know of a later decision.
    if !rescue.silent.is_empty() {
        lines.push(format!(
            "lost: all that only the silent servers know of the decisions after slot {}. If they have \
             written on without the others, objects will have old values. One whose mirror has such \
             decisions will refuse to join, and keep its directory for another rescue",
            rescue.slot
        ));
    }
    if lines.is_empty() {
        lines.push(
            "lost: nothing that the servers have acted on, because all known servers have answered"
                .to_owned(),
        );
    }
    lines
}

fn loss_of_era(era: &DiscardedEra) -> String {
    let mut text =
        "lost: EVERY WRITE SINCE THE EARLIER RESCUE, whose group is discarded".to_owned();
    if !era.tables.is_empty() {
        let names = Vec::from_iter(era.tables.iter().map(|name| escaped(name.as_bytes())));
        text += &format!(", and the tables {}", names.join(", "));
    }
    if !era.servers.is_empty() {
        text += &format!(
            ". To save that first, start its coordinators and {}, and run `ramkeep export`. After this \
             rescue, those servers need empty directories",
            servers_text(&era.servers)
        );
    }
    text
}

pub(super) fn json(prepared: &Prepared, done: bool) -> serde_json::Value {
    let rescue = &prepared.rescue;
    let lost = lost(&rescue.was, prepared.survivor);
    json!({
        "cluster": rescue.cluster.to_string(),
        "coordinator": prepared.survivor.0,
        "slot": rescue.slot,
        "coordinator_slot": rescue.survivor_slot,
        "taken_from": rescue.source,
        "silent_servers": servers_json(&rescue.silent),
        "discarded": rescue.discarded.as_ref()
            .map(|era| json!({ "servers": servers_json(&era.servers), "tables": era.tables })),
        "taken_for_decided": rescue.taken,
        "lost_slots": rescue.holes,
        "servers": rescue.servers,
        "tables": rescue.tables,
        "lost_coordinators": lost.iter().map(|(id, address)| json!({ "id": id.0, "address": address }))
            .collect::<Vec<_>>(),
        "group": rescue.snapshot.group.members.iter()
            .map(|member| json!({ "id": member.id.0, "address": member.address }))
            .collect::<Vec<_>>(),
        "done": done,
    })
}
