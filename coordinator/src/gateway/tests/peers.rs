//! Connections to other coordinators, driven by hand.

use std::time::Duration;

use paxos::{Body, Incarnation};
use ramkeep_rpc::outbound::{OutboundAction, OutboundEnd, OutboundId};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::{Micros, Party, PeerId, postcards};

use super::super::peers::{IDLE_TIMEOUT, MAX_WAITING, PeerConnections, RETRY_DELAY};
use super::lab::parsed;

const NOW: Micros = Micros(1_000_000);
const ME: Party = Party(0);

fn message(to: u32, mark: u16) -> paxos::Envelope {
    let mut asker = [2; 16];
    asker[..2].copy_from_slice(&mark.to_le_bytes());
    paxos::Envelope {
        group: None,
        from: paxos::PeerId(1),
        incarnation: Incarnation([1; 16]),
        to: paxos::PeerId(to),
        body: Body::Fresh { asker: Incarnation(asker) },
    }
}

fn at(address: &str) -> Vec<String> {
    vec![address.to_owned()]
}

/// The connections that are to be made now.
fn connects(peers: &mut PeerConnections) -> Vec<OutboundId> {
    let outputs = std::iter::from_fn(|| peers.poll_output());
    let connect = |output| match output {
        OutboundAction::Connect { connection, .. } => Some(connection),
        _ => None,
    };
    outputs.filter_map(connect).collect()
}

fn nobody(peers: &mut PeerConnections, now: Micros, connection: OutboundId) -> Option<PeerId> {
    peers.handle_down(now, connection, &OutboundEnd::Nobody)
}

#[test]
fn one_who_is_never_there_is_forgotten() {
    let mut peers = PeerConnections::new();
    for to in 7..40 {
        peers.send(NOW, at("nowhere"), &message(to, 0));
    }
    let mut all = connects(&mut peers);
    assert_eq!(all.len(), 33);
    let mut now = NOW;
    while now <= NOW + IDLE_TIMEOUT {
        assert_eq!(all.len(), 33, "each is tried until then");
        for connection in all {
            assert!(nobody(&mut peers, now, connection).is_some());
        }
        assert_eq!(peers.next_timeout(), Some(now + RETRY_DELAY));
        now = now + RETRY_DELAY;
        peers.handle_tick(now);
        all = connects(&mut peers);
    }
    for connection in all {
        nobody(&mut peers, now, connection);
    }
    assert_eq!(peers.next_timeout(), None);
    peers.handle_tick(now + IDLE_TIMEOUT);
    assert_eq!(connects(&mut peers), []);
}

#[test]
fn one_to_whom_something_is_said_is_not_forgotten() {
    let mut peers = PeerConnections::new();
    peers.send(NOW, at("nowhere"), &message(7, 0));
    let first = connects(&mut peers)[0];
    peers.send(NOW + IDLE_TIMEOUT, at("nowhere"), &message(7, 1));
    nobody(&mut peers, NOW + IDLE_TIMEOUT + RETRY_DELAY, first);
    assert_eq!(connects(&mut peers).len(), 1);
}

#[test]
fn what_waits_for_a_connection_is_bounded() {
    let mut peers = PeerConnections::new();
    for mark in 0..1_000 {
        peers.send(NOW, at("there"), &message(7, mark));
    }
    let connection = connects(&mut peers)[0];
    let peer = Party::coordinator(PeerId(7));
    assert!(peers.handle_up(connection, ME, peer));
    let sent: Vec<paxos::Envelope> = std::iter::from_fn(|| peers.poll_output())
        .map(|output| match output {
            OutboundAction::Send { connection: on, bytes } if on == connection => {
                let envelope = parsed(&bytes);
                let header = envelope.header;
                assert_eq!((header.kind, header.to), (Kind::Group, peer));
                postcards::decode(envelope.payload).unwrap()
            }
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(sent.len(), MAX_WAITING);
    assert_eq!(sent[0], message(7, 1_000 - 64), "in order");
    assert_eq!(sent[63], message(7, 999), "older ones went");
}

#[test]
fn a_connection_rests_between_two_attempts_but_one_that_had_lasted_is_made_at_once() {
    let mut peers = PeerConnections::new();
    peers.send(NOW, at("there"), &message(7, 0));
    let first = connects(&mut peers)[0];
    assert_eq!(nobody(&mut peers, NOW, first), Some(PeerId(7)));
    peers.send(NOW, at("there"), &message(7, 1));
    peers.handle_tick(NOW);
    assert_eq!(connects(&mut peers), []);

    let made = NOW + RETRY_DELAY;
    peers.handle_tick(made);
    let second = connects(&mut peers)[0];
    assert!(peers.handle_up(second, ME, Party::coordinator(PeerId(7))));
    let reset = OutboundEnd::Closed("reset".into());
    assert_eq!(peers.handle_down(made + RETRY_DELAY, second, &reset), None);
    let third = connects(&mut peers)[0];
    assert_ne!(second, third);

    // The new connection breaks immediately.
    assert!(peers.handle_up(third, ME, Party::coordinator(PeerId(7))));
    assert_eq!(peers.handle_down(made + RETRY_DELAY, third, &reset), None);
    assert_eq!(connects(&mut peers), []);
    assert_eq!(peers.next_timeout(), Some(made + RETRY_DELAY + RETRY_DELAY));
}

#[test]
fn only_who_is_at_none_of_its_addresses_is_gone() {
    let mut peers = PeerConnections::new();
    peers.send(NOW, at("there"), &message(7, 0));
    let connection = connects(&mut peers)[0];
    let unclear = OutboundEnd::Unclear("slow".into());
    assert_eq!(peers.handle_down(NOW, connection, &unclear), None);
    assert_eq!(nobody(&mut peers, NOW, connection), None, "of an older life");
}

#[test]
fn a_coordinator_at_another_address_gets_another_connection() {
    let mut peers = PeerConnections::new();
    let both = vec!["likely".to_owned(), "less so".to_owned()];
    peers.send(NOW, both.clone(), &message(7, 0));
    let connect = peers.poll_output();
    let Some(OutboundAction::Connect { connection, addresses, to }) = connect else {
        panic!("{connect:?}");
    };
    // A connection starts with the last address.
    assert_eq!(addresses, ["less so", "likely"]);
    assert_eq!(to, Party::coordinator(PeerId(7)));
    peers.send(NOW, both, &message(7, 1));
    assert_eq!(peers.poll_output(), None);

    peers.send(NOW + Duration::from_millis(1), at("moved"), &message(7, 2));
    assert_eq!(peers.poll_output(), Some(OutboundAction::Close { connection }));
    assert_eq!(connects(&mut peers).len(), 1);
    assert!(!peers.handle_up(connection, ME, to));

    peers.send(NOW, Vec::new(), &message(8, 0));
    assert_eq!(peers.poll_output(), None, "nobody knows where it is");
}
