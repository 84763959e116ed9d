//! The first start on the directories of a cluster whose version this build cannot run.

use paxos::{Record, Snapshot, Stored};
use ramkeep_coordinator::core::default_settings;
use ramkeep_coordinator::core::opening::Unopenable;
use ramkeep_coordinator::{Command, State};
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::{ClusterId, PeerId, ProtocolVersion, Secrets, ServerId};

use super::world::*;

const STORED: ProtocolVersion = ProtocolVersion(13);
const SERVER: ServerId = ServerId(1);
/// More than an election and the wait for a silent server take.
const OPENED_WITHIN_MS: u64 = 6_000;

/// Three stopped coordinators, whose cluster has one server.
fn stopped_cluster() -> World {
    let mut world = World::group();
    let node = world.core(world.leader()).node();
    let slot = node.decided();
    let group = node.group().unwrap().clone();
    let promised = Record::Promised(node.leads().unwrap());
    let mut state = State::default();
    let version = STORED;
    let secrets = Secrets::default();
    let settings = default_settings();
    for command in [
        Command::BootstrapAt { version, cluster: ClusterId([1; 16]), secrets, settings },
        Command::EnlistAt { version, request: enlistment(1), key: CertificateKey([2; 32]) },
        Command::ServerReady { server: SERVER },
    ] {
        state.apply(&command).unwrap();
    }
    let snapshot = Snapshot { slot, group, state: state.to_bytes().into() };
    for peer in 1..=3 {
        world.stop(peer);
        let records = vec![promised.clone(), Record::Decided(slot)];
        world.machine(peer).disk = Stored { snapshot: Some(snapshot.clone()), records };
    }
    world
}

/// Starts two of the three, and runs until one of them has probed the server. Returns that one.
fn start_majority(world: &mut World) -> u32 {
    world.start(1);
    world.start(2);
    for _ in 0..OPENED_WITHIN_MS {
        world.run(1);
        if let Some(peer) = [1, 2].into_iter().find(|peer| !world.machines[peer].probed.is_empty())
        {
            return peer;
        }
    }
    panic!("no coordinator probes the server");
}

fn assert_refused(world: &mut World, peer: u32, why: Unopenable) {
    assert!(why.to_string().contains("stop all its processes"), "{why}");
    assert_eq!(world.machines[&peer].unopenable, Some(why));
    world.start(peer);
    for peer in [1, 2] {
        assert_eq!(world.core(peer).state().cluster_version(), STORED);
    }
}

#[test]
fn a_majority_raises_the_version_no_further_than_needed_and_answers_nothing_before() {
    let mut world = stopped_cluster();
    let elected = start_majority(&mut world);
    let token = world.ask_of(elected, Request::Status);
    assert!(is_not_leader(world.given_by(elected, token).as_ref()));
    world.input(elected, |core, _| core.handle_server_probed(SERVER, false));
    world.run(20);
    assert_eq!(world.state().cluster_version(), ProtocolVersion::OLDEST);
    world.start(3);
    world.run(SETTLED);
    assert_eq!(world.core(3).state().cluster_version(), ProtocolVersion::OLDEST);
}

#[test]
fn a_crash_at_any_moment_of_the_raise_leaves_it_to_the_next_leader() {
    for millis in 0..8 {
        let mut world = stopped_cluster();
        let elected = start_majority(&mut world);
        world.input(elected, |core, _| core.handle_server_probed(SERVER, false));
        world.run(millis);
        world.stop(elected);
        world.start(3);
        world.run(OPENED_WITHIN_MS);
        assert_eq!(world.state().cluster_version(), ProtocolVersion::OLDEST, "after {millis} ms");
    }
}

#[test]
fn a_cluster_whose_server_still_runs_is_not_opened() {
    let mut world = stopped_cluster();
    let elected = start_majority(&mut world);
    world.run(100);
    world.input(elected, |core, _| core.handle_server_probed(SERVER, true));
    let address = enlistment(1).addresses.join(",");
    assert_refused(&mut world, elected, Unopenable::ServerRuns(address));
}

#[test]
fn a_cluster_whose_coordinator_still_runs_the_latest_release_is_not_opened() {
    let mut world = stopped_cluster();
    let elected = start_majority(&mut world);
    let old = PeerId(3);
    for _ in 0..OPENED_WITHIN_MS / 100 {
        if world.machines[&elected].core.is_some() {
            world.input(elected, |core, now| {
                core.handle_peer_version(now, old, ProtocolVersion::OLDEST);
                core.handle_server_probed(SERVER, false);
            });
        }
        if world.machines[&elected].core.is_some() {
            world.run(100);
        }
    }
    assert_refused(&mut world, elected, Unopenable::CoordinatorRuns(old));
}

planted::caught! {
    ramkeep_coordinator::mutants::OPEN_BESIDE_SERVERS => a_cluster_whose_server_still_runs_is_not_opened,
    ramkeep_coordinator::mutants::OPEN_BESIDE_COORDINATORS => a_cluster_whose_coordinator_still_runs_the_latest_release_is_not_opened,
}
