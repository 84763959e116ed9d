//! The gateway, driven by hand: sessions by bytes, connections by their events.

mod lab;
mod moved;
mod peers;
mod roles;
mod server_requests;

use std::time::Duration;

use paxos::{Body, Incarnation};
use ramkeep_rpc::outbound::OutboundEnd;
use ramkeep_rpc::{Batch, PeerPrincipal};
use ramkeep_wire::access::Holder;
use ramkeep_wire::coordinator::{Answer, Heartbeat, Refused, Request, Response};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::limits::{MAX_ADDRESS, MAX_PAYLOAD, MAX_UNSENT};
use ramkeep_wire::order::{Order, OrderCommand};
use ramkeep_wire::{
    ClusterId, ListVersion, MapVersion, Micros, Party, PeerId, ProtocolVersion, Role, ServerId,
    postcards,
};

use super::{Gateway, GatewayEnd, GatewayOutput, MAX_UNANSWERED, ServerRequest, SessionId};
use crate::limits::MAX_ADDRESSES;
use lab::{Lab, certified, core_that, parsed, request};

const LEASE: Request = Request::OpenClientLease { nonce: [1; 16] };
const MAP: Request = Request::Map { known: MapVersion(0) };

/// The order to take a table's tablets, once a server was sent one.
fn take_order(lab: &Lab, server: ServerId) -> Option<Vec<u8>> {
    let sent = lab.servers.get(&server)?.unanswered.iter();
    let takes = |bytes: &&Vec<u8>| {
        let envelope = parsed(bytes);
        envelope.header.kind == Kind::Order
            && matches!(
                postcards::decode::<Order>(envelope.payload).unwrap().command,
                OrderCommand::TakeTablets(_)
            )
    };
    sent.rev().find(takes).cloned()
}

fn create() -> Request {
    Request::CreateTable { name: "t".into(), once: None }
}

/// Feeds `bytes` to a session, and flushes its answers whenever the gateway accepts no more.
/// Returns the peak of unsent bytes, and the number of bytes consumed.
fn largest_out(lab: &mut Lab, session: SessionId, bytes: &[u8]) -> (usize, usize) {
    let mut taken = 0;
    let mut largest = 0;
    let now = lab.now;
    loop {
        let mut batch = Batch::new(&bytes[taken..]);
        let mut unsent = 0;
        while lab.leads().takes(session, unsent) {
            let Some(envelope) = batch.next() else { break };
            let gateway = lab.leads();
            gateway.handle_envelope(now, session, &envelope).unwrap();
            while let Some(output) = gateway.poll_output(|| now) {
                if let GatewayOutput::Reply { session: to, bytes } = output {
                    assert_eq!(to, session);
                    unsent += bytes.len();
                }
            }
        }
        taken += batch.taken();
        largest = largest.max(unsent);
        if batch.taken() == 0 || taken == bytes.len() {
            return (largest, taken);
        }
    }
}

#[test]
#[ignore = "long"]
fn answers_of_one_connection_are_bounded_and_all_are_given() {
    let mut lab = Lab::new(1);
    let anyone = lab.session(Party::NONE);
    // A server list about as long as any.
    for nonce in 0..u8::MAX {
        let addresses = vec!["a".repeat(MAX_ADDRESS); MAX_ADDRESSES];
        lab.ask(anyone, &lab::enlist(nonce, addresses));
    }
    let session = lab.session(Party::NONE);
    let servers = Request::Servers { known: ListVersion(0) };
    let bytes = request(1, Party::NONE, &servers).repeat(200);
    let (largest, taken) = largest_out(&mut lab, session, &bytes);
    assert!(largest > MAX_UNSENT, "more than one connection may have");
    assert!(largest <= MAX_UNSENT + MAX_PAYLOAD, "{largest}");
    assert_eq!(taken, bytes.len(), "the rest when the first are sent");

    // Nothing is persisted here, so nothing of these is answered.
    let bytes = request(1, Party::NONE, &LEASE).repeat(200);
    let (_, taken) = largest_out(&mut lab, session, &bytes);
    assert_eq!(taken, bytes.len() / 200 * MAX_UNANSWERED);
    assert_eq!(lab.leads().unanswered(session), MAX_UNANSWERED);
}

#[test]
fn the_next_request_is_taken_when_one_is_answered() {
    let mut lab = Lab::new(1);
    let full = lab.session(Party::NONE);
    let other = lab.session(Party::NONE);
    lab.stuck = true;
    for _ in 0..MAX_UNANSWERED {
        assert!(lab.leads().takes(full, 0));
        lab.ask(full, &LEASE);
    }
    assert!(!lab.leads().takes(full, 0), "the 49th is left");
    assert!(lab.leads().takes(other, 0), "of this session only");
    assert!(!lab.leads().takes(other, MAX_UNSENT + 1));
    lab.stuck = false;
    let now = lab.now;
    lab.leads().handle_persisted(now, u64::MAX);
    lab.settle();
    assert!(lab.leads().takes(full, 0));
    assert_eq!(lab.leads().unanswered(full), 0);
}

#[test]
fn an_answer_that_fits_no_envelope_is_refused() {
    let mut lab = Lab::new(1);
    let session = lab.session(Party::NONE);
    let gateway = lab.leads();
    let bytes = request(7, Party::NONE, &LEASE);
    let token = gateway.callers.ask(session, &parsed(&bytes).header).unwrap();
    let ballot = gateway.core().ballot();
    let answer = Answer::Refused(Refused::Invalid("x".repeat(MAX_PAYLOAD)));
    let payload = super::callers::encode(&Response::new(ballot, answer));
    let reply = gateway.callers.reply(token, &payload, None);
    let (to, bytes) = reply.unwrap();
    assert_eq!(to, session);
    let envelope = parsed(&bytes);
    assert_eq!(envelope.header.kind, Kind::CoordinatorResponse);
    assert_eq!(envelope.header.correlation, 7);
    let response: Response = postcards::decode(envelope.payload).unwrap();
    let limit = Answer::Refused(Refused::Limit("an answer's size".into()));
    assert_eq!((response.ballot, response.answer), (ballot, limit));
    assert_eq!(lab.leads().unanswered(session), 0);
}

/// Whether each of two answers on one connection says who the coordinators are, and one on another.
fn told_of_the_group() -> [bool; 3] {
    let mut lab = Lab::new(3);
    let first = lab.session(Party::NONE);
    let other = lab.session(Party::NONE);
    [first, first, other].map(|session| {
        let asked = lab.ask(session, &MAP);
        let Some(facts) = lab.told(asked) else {
            return false;
        };
        assert_eq!(facts.coordinators.len(), 3);
        true
    })
}

#[test]
fn each_connection_is_told_once_who_the_coordinators_are() {
    assert_eq!(told_of_the_group(), [true, false, true]);
}

#[test]
fn a_session_of_another_cluster_ends_once_the_own_is_known() {
    let mut lab = Lab::new(1);
    let session = SessionId(u64::MAX);
    let now = lab.now;
    let gateway = lab.leads();
    let ours = gateway.core().state().constants().unwrap().cluster;
    // As it said before this coordinator had a cluster.
    gateway.open_session(
        session,
        Party::NONE,
        PeerPrincipal::Trusted,
        ClusterId([9; 16]),
        ProtocolVersion::NEWEST,
    );
    let bytes = request(1, Party::NONE, &MAP);
    let heard = gateway.handle_envelope(now, session, &parsed(&bytes));
    assert_eq!(heard, Err(Refusal::Cluster(ours)));
}

/// The reason that a gateway gives for having no leader.
fn why(gateway: &mut Gateway) -> String {
    let session = SessionId(u64::MAX);
    gateway.open_session(
        session,
        Party::NONE,
        PeerPrincipal::Trusted,
        ClusterId::default(),
        ProtocolVersion::NEWEST,
    );
    let now = Micros(2_000_000);
    let bytes = request(1, Party::NONE, &MAP);
    gateway.handle_envelope(now, session, &parsed(&bytes)).unwrap();
    while let Some(output) = gateway.poll_output(|| now) {
        let GatewayOutput::Reply { bytes, .. } = output else {
            continue;
        };
        let response: Response = postcards::decode(parsed(&bytes).payload).unwrap();
        let Answer::Refused(Refused::NotLeader { why, .. }) = response.answer else {
            panic!("{response:?}");
        };
        return why.expect("it says why");
    }
    panic!("no answer");
}

#[test]
fn one_with_an_empty_directory_says_what_it_waits_for_and_what_leads_out() {
    let mut gateway = Gateway::new(core_that(2, 3, false));
    let said = why(&mut gateway);
    for part in ["its directory is empty", "coordinator-1, coordinator-3", "--new-cluster"] {
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn the_last_of_a_group_says_who_is_missing_and_what_leads_out() {
    let mut lab = Lab::new(3);
    let leader = lab.leader();
    for other in (0..3).filter(|other| *other != leader) {
        lab.away.insert(u32::try_from(other).unwrap() + 1);
        lab.part(leader, other);
    }
    lab.until(|lab| !lab.gateways[leader].core().leads());
    lab.until(|lab| lab.gateways[leader].why_no_leader().is_some());
    let said = lab.gateways[leader].why_no_leader().unwrap();
    for part in ["2 of the 3", "does not answer", "ramkeep coordinator rescue"] {
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn an_answer_is_not_given_once_the_lease_it_counts_by_has_ended() {
    let mut lab = Lab::new(3);
    let session = lab.session(Party::NONE);
    let asked = lab.ask(session, &MAP);
    assert!(matches!(
        lab.answer(asked),
        Some((to, Answer::Map(Some(_)))) if to == session
    ));
    // The process is paused just after the core has made the answer.
    lab.late = Duration::from_secs(1);
    let asked = lab.ask(session, &MAP);
    let answer = lab.answer(asked);
    assert!(matches!(answer, Some((_, Answer::Refused(Refused::NotLeader { .. })))), "{answer:?}");
}

#[test]
fn an_answer_goes_to_the_session_that_asked_or_nowhere() {
    let mut lab = Lab::new(1);
    let asks = lab.session(Party::NONE);
    let leaves = lab.session(Party::NONE);
    let comes = lab.session(Party::NONE);
    lab.stuck = true;
    let kept = lab.ask(asks, &LEASE);
    let lost = lab.ask(leaves, &LEASE);
    let now = lab.now;
    lab.leads().close_session(now, leaves);
    let late = lab.session(Party::NONE);
    lab.stuck = false;
    lab.leads().handle_persisted(now, u64::MAX);
    lab.settle();
    let (to, answer) = lab.answer(kept).unwrap();
    assert_eq!(to, asks);
    assert!(matches!(answer, Answer::ClientLease { .. }));
    assert_eq!(lab.answer(lost), None, "nobody is there any more");
    for session in [asks, leaves, comes, late] {
        assert_eq!(lab.leads().unanswered(session), 0);
    }
}

#[test]
fn what_is_not_served_or_makes_no_sense_is_refused() {
    use ramkeep_wire::envelope::{self, Header};
    let mut lab = Lab::new(1);
    let session = lab.session(Party::NONE);
    for kind in [Kind::CoordinatorRequest, Kind::Group, Kind::Order] {
        let mut bytes = Vec::new();
        let header = Header::new(kind, 1, Party::NONE, Party::NONE);
        envelope::append(&mut bytes, header, &[0xff; 3]);
        let now = lab.now;
        let refused = lab.leads().handle_envelope(now, session, &parsed(&bytes));
        assert!(matches!(refused, Err(Refusal::Malformed(_))), "{kind:?}");
    }
    assert_eq!(lab.leads().unanswered(session), 0);
}

#[test]
fn a_map_is_made_once_for_all_who_ask() {
    let mut lab = Lab::new(1);
    let server = lab.join(1);
    let session = lab.session(Party::NONE);
    let map = |lab: &mut Lab| {
        let asked = lab.ask(session, &MAP);
        match lab.answer(asked) {
            Some((_, Answer::Map(Some(map)))) => map,
            other => panic!("{other:?}"),
        }
    };
    let first = map(&mut lab);
    for _ in 0..100 {
        assert_eq!(map(&mut lab), first);
    }
    assert_eq!(lab.leads().maps.made, 1);
    lab.ask(session, &create());
    lab.until(|lab| take_order(lab, server).is_some());
    lab.obey(server);
    let second = map(&mut lab);
    assert!(second.version > first.version && second.tables.len() == 1);
    assert_eq!(second, lab.leads().core().state().tablet_map(MapVersion(0)));
    assert_eq!(lab.leads().maps.made, 2);
}

#[test]
fn a_group_goes_on_soon_when_nobody_is_where_its_leader_was() {
    let mut lab = Lab::new(3);
    let known = |output: &&GatewayOutput| matches!(output, GatewayOutput::SetCluster(_));
    lab.until(|lab| lab.others.iter().filter(known).count() == 3);
    let old = lab.leader();
    lab.gateways[old].end();
    lab.away.insert(u32::try_from(old).unwrap() + 1);
    let others: Vec<usize> = (0..3).filter(|at| *at != old).collect();
    for other in &others {
        lab.part(old, *other);
    }
    let gone = lab.now;
    lab.until(|lab| others.iter().any(|at| lab.gateways[*at].core().leads()));
    // The wait is the leader's lease, not an election timeout.
    let took = lab.now.since(gone);
    assert!(took < Duration::from_millis(250), "{took:?}");
    assert_eq!(lab.gateways[old].next_timeout(), None);
    assert_eq!(lab.others.iter().filter(known).count(), 3, "said once");
}

#[test]
fn nothing_leaves_after_the_end() {
    let mut lab = Lab::new(3);
    let joins = lab.join_group();
    let leader = lab.leader();
    let lost = (0..3).find(|at| *at != leader).unwrap();
    let session = lab.session(Party::NONE);
    let replace =
        Request::ReplaceCoordinator { lost: PeerId(u32::try_from(lost).unwrap() + 1), by: joins };
    lab.until(|lab| !lab.leads_ref().core().node().learners().is_empty());
    let replaced = lab.ask(session, &replace);
    lab.until(|lab| lab.answer(replaced).is_some());
    assert_eq!(lab.answer(replaced), Some((session, Answer::Noted)));
    let end = GatewayOutput::End(GatewayEnd::Removed);
    lab.until(|lab| lab.others.contains(&end));
    assert_eq!(lab.others.iter().filter(|output| **output == end).count(), 1);
    let now = lab.now + Duration::from_secs(1);
    let gone = &mut lab.gateways[lost];
    let session = SessionId(u64::MAX);
    gone.open_session(
        session,
        Party::NONE,
        PeerPrincipal::Trusted,
        ClusterId::default(),
        ProtocolVersion::NEWEST,
    );
    let bytes = request(1, Party::NONE, &MAP);
    gone.handle_envelope(now, session, &parsed(&bytes)).unwrap();
    gone.handle_tick(now);
    assert_eq!((gone.poll_output(|| now), gone.next_timeout()), (None, None));
}

planted::caught! {
    crate::mutants::START_COPIES => moved::a_copy_beside_its_original_takes_part_in_nothing,
    crate::mutants::KEEP_OLD_SESSIONS => a_session_of_another_cluster_ends_once_the_own_is_known,
    crate::mutants::HIDE_THE_GROUP => each_connection_is_told_once_who_the_coordinators_are,
    crate::mutants::STALE_REPLY => an_answer_is_not_given_once_the_lease_it_counts_by_has_ended,
    crate::mutants::ANSWER_THE_NEWEST => an_answer_goes_to_the_session_that_asked_or_nowhere,
    crate::mutants::HEAR_ANY_PEER => roles::a_coordinator_speaks_for_itself_only,
    crate::mutants::LOSE_QUESTIONS => server_requests::a_question_that_is_lost_is_asked_again,
    crate::mutants::CROWDED_ORDERS_ARE_LOST => server_requests::an_order_without_room_leaves_as_soon_as_there_is_room,
}
