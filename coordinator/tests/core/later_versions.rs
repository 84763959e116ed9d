//! What a newer build decided stops a coordinator, and is not called damage.

use paxos::{Entry, Record, Snapshot, Stored};
use ramkeep_coordinator::Coordinator;
use ramkeep_coordinator::command::Command;
use ramkeep_wire::{ListVersion, ProtocolVersion, postcards};

use super::world::*;

const LATER: ProtocolVersion = ProtocolVersion(ProtocolVersion::NEWEST.0 + 1);

fn is_too_new(world: &World, peer: u32, stored: Stored) {
    let error = Coordinator::new(world.now, world.config(peer), stored).unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with("a newer version of ramkeep"), "{text}");
    assert!(text.contains("Nothing is damaged"), "{text}");
}

#[test]
fn a_command_of_a_later_version_is_too_new() {
    let world = World::group();
    let peer = world.leader();
    let version = LATER;
    let list = ListVersion(1);
    let raise = postcards::encode(&Command::RaiseVersion { version, list });
    for command in [raise, vec![100, 1, 2, 3]] {
        let mut stored = world.machines[&peer].disk.clone();
        let node = world.core(peer).node();
        let slot = paxos::Slot(node.decided().0 + 1);
        let accepted = Record::Accepted {
            slot,
            ballot: node.leads().unwrap(),
            entry: Entry::Commands(vec![command.into()]),
        };
        stored.records.extend([accepted, Record::Decided(slot)]);
        is_too_new(&world, peer, stored);
    }
}

#[test]
fn a_snapshot_of_a_later_version_is_too_new_although_its_state_could_be_read() {
    let world = World::group();
    let peer = world.leader();
    let state = world.state();
    let node = world.core(peer).node();
    let snapshot = Snapshot {
        slot: node.decided(),
        group: node.group().unwrap().clone(),
        state: postcards::encode(&(LATER, state)).into(),
    };
    let snapshot = Some(snapshot);
    let records = Vec::new();
    is_too_new(&world, peer, Stored { snapshot, records });
}
