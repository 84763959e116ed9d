//! Copies of a coordinator's directory, and directories that were moved.

use paxos::{Body, Incarnation, Stored};
use ramkeep_rpc::outbound::{OutboundAction, OutboundEnd, OutboundId};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party, PeerId};

use super::super::{Gateway, GatewayEnd, GatewayOutput};
use super::lab::{Lab, core, core_from};
use crate::core::{CoreOutput, DiskJob};

const NOW: Micros = Micros(2_000_000);

/// The stored state of a single coordinator at `coordinator-1`.
fn stored() -> Stored {
    let mut stored = Stored::default();
    let mut was = core(1, 1);
    while !was.leads() {
        match was.poll_output() {
            Some(CoreOutput::Persist(DiskJob { seq, snapshot: None, records })) => {
                stored.records.extend(records);
                was.handle_persisted(NOW, seq);
            }
            Some(_) => {}
            None => was.handle_tick(NOW),
        }
    }
    stored
}

fn me() -> Party {
    Party::coordinator(PeerId(1))
}

fn outputs(gateway: &mut Gateway, now: Micros) -> Vec<GatewayOutput> {
    std::iter::from_fn(|| gateway.poll_output(|| now)).collect()
}

/// Starts that directory at another address. Also returns the connection to the old address.
fn elsewhere() -> (Gateway, OutboundId) {
    let mut gateway = Gateway::new(core_from(1, 1, false, "elsewhere", stored()));
    let mut asks = outputs(&mut gateway, NOW);
    asks.retain(|output| !matches!(output, GatewayOutput::SetCluster(_)));
    let [GatewayOutput::Outbound(OutboundAction::Connect { connection, addresses, to })] =
        &asks[..]
    else {
        panic!("{asks:?}");
    };
    assert_eq!((&addresses[..], *to), (&["coordinator-1".to_owned()][..], me()));
    (gateway, *connection)
}

fn takes_part(gateway: &mut Gateway, now: Micros) -> bool {
    gateway.handle_tick(now);
    let outputs = outputs(gateway, now);
    assert!(!outputs.iter().any(|output| matches!(output, GatewayOutput::End(_))));
    outputs.iter().any(|output| matches!(output, GatewayOutput::Persist(_)))
}

#[test]
pub(super) fn a_copy_beside_its_original_takes_part_in_nothing() {
    let (mut gateway, connection) = elsewhere();
    gateway.handle_outbound_up(connection, me(), me());
    let end = GatewayOutput::End(GatewayEnd::Copy("coordinator-1".to_owned()));
    assert_eq!(outputs(&mut gateway, NOW), [end]);
    assert_eq!(gateway.next_timeout(), None);
}

#[test]
fn a_copy_of_a_coordinators_directory_ends_while_its_original_answers() {
    let (mut gateway, connection) = elsewhere();
    gateway.handle_outbound_down(NOW, connection, &OutboundEnd::Refused(Refusal::Busy));
    let ends = outputs(&mut gateway, NOW);
    assert!(matches!(ends[..], [GatewayOutput::End(GatewayEnd::Copy(_))]));
}

#[test]
fn a_coordinator_whose_directory_was_moved_goes_on() {
    let other = Party::coordinator(PeerId(2));
    for end in [
        OutboundEnd::Nobody,
        OutboundEnd::Unclear("no route".to_owned()),
        OutboundEnd::Refused(Refusal::Party(other)),
    ] {
        let (mut gateway, connection) = elsewhere();
        gateway.handle_outbound_down(NOW, connection, &end);
        assert!(takes_part(&mut gateway, NOW), "{end:?}");
    }
    let (mut gateway, _) = elsewhere();
    let until = gateway.next_timeout().unwrap();
    assert!(takes_part(&mut gateway, until), "silence");
}

#[test]
fn one_that_is_where_it_was_asks_nobody() {
    let mut gateway = Gateway::new(core_from(1, 1, false, "coordinator-1", stored()));
    assert!(takes_part(&mut gateway, NOW));
}

#[test]
fn a_gateway_that_lacks_a_moved_coordinator_names_its_new_address_and_the_remedy() {
    let mut lab = Lab::new(3);
    let leader = lab.leader();
    let others: Vec<u32> = (1..=3).filter(|id| *id != leader as u32 + 1).collect();
    let moved = others[0];
    for other in &others {
        lab.away.insert(*other);
        lab.part(leader, *other as usize - 1);
    }
    let session = lab.session(Party::coordinator(PeerId(moved)));
    let message = paxos::Envelope {
        group: lab.gateways[leader].core().node().group().map(|group| group.id),
        from: paxos::PeerId(moved),
        incarnation: Incarnation([moved as u8; 16]),
        to: paxos::PeerId(leader as u32 + 1),
        body: Body::Moved { address: "elsewhere".to_owned() },
    };
    lab.say(session, &message).unwrap();
    lab.until(|lab| !lab.gateways[leader].core().leads());
    lab.until(|lab| lab.gateways[leader].why_no_leader().is_some());
    let said = lab.gateways[leader].why_no_leader().unwrap();
    let from = format!(
        "coordinator {moved} connects from elsewhere, but does not answer at coordinator-{moved}"
    );
    let flag = format!("restart coordinator {} with {moved}=elsewhere", leader + 1);
    for part in ["2 of the 3", &from, &flag] {
        assert!(said.contains(part), "{said}");
    }
}
