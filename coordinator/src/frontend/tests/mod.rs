//! The frontend, driven by hand: sessions by bytes, connections by their events.

mod lab;
mod moved;
mod peers;

use std::time::Duration;

use paxos::{Body, Incarnation};
use ramkeep_rpc::outbound::OutboundEnd;
use ramkeep_rpc::{Batch, Proved};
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

use super::{Frontend, FrontendEnd, FrontendOutput, MAX_UNANSWERED, ServerRequest, SessionId};
use crate::limits::MAX_ADDRESSES;
use lab::{Lab, certified, core_that, parsed, request};

const LEASE: Request = Request::OpenClientLease { nonce: [1; 16] };
const MAP: Request = Request::Map {
    known: MapVersion(0),
};

fn create() -> Request {
    Request::CreateTable {
        name: "t".into(),
        once: None,
    }
}

/// Gives a session all of `bytes`, as a connection does that sends its answers whenever no more is
/// taken; the most bytes of answers that there ever were, and how much was taken.
fn largest_out(lab: &mut Lab, session: SessionId, bytes: &[u8]) -> (usize, usize) {
    let (mut taken, mut largest, now) = (0, 0, lab.now);
    loop {
        let mut batch = Batch::new(&bytes[taken..]);
        let mut unsent = 0;
        while lab.leads().takes(session, unsent) {
            let Some(envelope) = batch.next() else { break };
            let frontend = lab.leads();
            frontend.handle_envelope(now, session, &envelope).unwrap();
            while let Some(output) = frontend.poll_output(|| now) {
                if let FrontendOutput::Reply { session: to, bytes } = output {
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
fn answers_of_one_connection_are_bounded_and_all_are_given() {
    let mut lab = Lab::new(1);
    let anyone = lab.session(Party::NONE);
    // A server list about as long as any.
    for nonce in 0..u8::MAX {
        let addresses = vec!["a".repeat(MAX_ADDRESS); MAX_ADDRESSES];
        lab.ask(anyone, &lab::enlist(nonce, addresses));
    }
    let session = lab.session(Party::NONE);
    let servers = Request::Servers {
        known: ListVersion(0),
    };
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
    let (full, other) = (lab.session(Party::NONE), lab.session(Party::NONE));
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
    let frontend = lab.leads();
    let bytes = request(7, Party::NONE, &LEASE);
    let token = frontend
        .callers
        .ask(session, &parsed(&bytes).header)
        .unwrap();
    let ballot = frontend.core().ballot();
    let answer = Answer::Refused(Refused::Invalid("x".repeat(MAX_PAYLOAD)));
    let payload = super::callers::encode(&Response::new(ballot, answer));
    let reply = frontend.callers.reply(token, &payload, None);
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
    let (one, other) = (lab.session(Party::NONE), lab.session(Party::NONE));
    [one, one, other].map(|session| {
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
    let frontend = lab.leads();
    let ours = frontend.core().state().constants().unwrap().cluster;
    // As it said before this coordinator had a cluster.
    frontend.open_session(
        session,
        Party::NONE,
        Proved::Trusted,
        ClusterId([9; 16]),
        ProtocolVersion::NEWEST,
    );
    let bytes = request(1, Party::NONE, &MAP);
    let heard = frontend.handle_envelope(now, session, &parsed(&bytes));
    assert_eq!(heard, Err(Refusal::Cluster(ours)));
}

/// The reason that a frontend gives for having no leader.
fn why(frontend: &mut Frontend) -> String {
    let session = SessionId(u64::MAX);
    frontend.open_session(
        session,
        Party::NONE,
        Proved::Trusted,
        ClusterId::default(),
        ProtocolVersion::NEWEST,
    );
    let now = Micros(2_000_000);
    let bytes = request(1, Party::NONE, &MAP);
    frontend
        .handle_envelope(now, session, &parsed(&bytes))
        .unwrap();
    while let Some(output) = frontend.poll_output(|| now) {
        let FrontendOutput::Reply { bytes, .. } = output else {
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
    let mut frontend = Frontend::new(core_that(2, 3, false));
    let said = why(&mut frontend);
    for part in [
        "its directory is empty",
        "coordinator-1, coordinator-3",
        "--new-cluster",
    ] {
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
    lab.until(|lab| !lab.frontends[leader].core().leads());
    lab.until(|lab| lab.frontends[leader].why_no_leader().is_some());
    let said = lab.frontends[leader].why_no_leader().unwrap();
    for part in [
        "2 of the 3",
        "does not answer",
        "ramkeep coordinator rescue",
    ] {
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
    // The process is put aside just after the core has made the answer.
    lab.late = Duration::from_secs(1);
    let asked = lab.ask(session, &MAP);
    let answer = lab.answer(asked);
    assert!(
        matches!(
            answer,
            Some((_, Answer::Refused(Refused::NotLeader { .. })))
        ),
        "{answer:?}"
    );
}

#[test]
fn an_answer_goes_to_the_session_that_asked_or_nowhere() {
    let mut lab = Lab::new(1);
    let (asks, leaves, comes) = (
        lab.session(Party::NONE),
        lab.session(Party::NONE),
        lab.session(Party::NONE),
    );
    lab.stuck = true;
    let (kept, lost) = (lab.ask(asks, &LEASE), lab.ask(leaves, &LEASE));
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
fn a_coordinator_speaks_for_itself_only() {
    let mut lab = Lab::new(3);
    let leader = u32::try_from(lab.leader()).unwrap() + 1;
    let others: Vec<u32> = (1..=3).filter(|id| *id != leader).collect();
    let message = |from: u32| paxos::Envelope {
        group: None,
        from: paxos::PeerId(from),
        incarnation: Incarnation([from.to_le_bytes()[0]; 16]),
        to: paxos::PeerId(leader),
        body: Body::Fresh {
            asker: Incarnation([2; 16]),
        },
    };
    let session = lab.session(Party::coordinator(PeerId(others[0])));
    assert_eq!(lab.say(session, &message(others[0])), Ok(()));
    let refused = lab.say(session, &message(others[1]));
    assert!(matches!(refused, Err(Refusal::Malformed(_))), "{refused:?}");
    for party in [Party::NONE, Party::server(ServerId(1))] {
        let session = lab.session(party);
        assert!(lab.say(session, &message(others[0])).is_err());
    }
}

#[test]
fn what_a_role_may_not_ask_is_refused() {
    let drop_table = Request::DropTable {
        name: "t".into(),
        once: None,
    };
    let replace = Request::ReplaceCoordinator {
        lost: PeerId(2),
        by: PeerId(4),
    };
    let enlist = lab::enlist(1, vec!["server-1".into()]);
    let report = Request::Heartbeat(Heartbeat::of(ServerId(1)));
    let mut lab = Lab::new(3);
    for (role, asked, may) in [
        (Role::Client, &drop_table, true),
        (Role::Client, &replace, false),
        (Role::Client, &enlist, false),
        (Role::Client, &report, false),
        (Role::Client, &MAP, true),
        (Role::Operator, &replace, true),
        (Role::Operator, &enlist, false),
        (Role::Operator, &report, false),
        (Role::Server, &drop_table, false),
        (Role::Server, &replace, false),
        (Role::Server, &enlist, true),
        (Role::Coordinator, &LEASE, false),
    ] {
        let answer = lab.answer_to(certified(role, "one"), asked);
        let refused = matches!(answer, Answer::Refused(Refused::Role(_)));
        assert_eq!(refused, !may, "{role:?} asks {asked:?}");
    }
}

#[test]
fn nobody_blocks_itself_so_that_an_operator_is_left() {
    let mut lab = Lab::new(3);
    let (one, two) = (Holder::User("one".into()), Holder::User("two".into()));
    for (role, who, blocked, may) in [
        (Role::Client, &two, true, false),
        (Role::Operator, &one, true, false),
        (Role::Operator, &one, false, true),
        (Role::Operator, &two, true, true),
        (Role::Operator, &Holder::Server("one".into()), true, true),
    ] {
        let who = who.clone();
        let answer = lab.answer_to(certified(role, "one"), &Request::Block { who, blocked });
        assert_eq!(answer == Answer::Noted, may, "{role:?}: {answer:?}");
    }
    assert_eq!(lab.leads().core().state().access().blocked().len(), 2);
}

#[test]
fn no_server_speaks_for_another() {
    let mut lab = Lab::new(3);
    let sessions =
        ["one", "two"].map(|name| lab.session_of(certified(Role::Server, name), Party::NONE));
    let mut enlist = |session, nonce, name: &str, replaces| {
        let Request::Enlist(mut enlist) = lab::enlist(nonce, vec![format!("at-{nonce}")]) else {
            unreachable!("it enlists")
        };
        (enlist.name, enlist.replaces) = (Some(name.to_owned()), replaces);
        let asked = lab.ask(sessions[session], &Request::Enlist(enlist));
        match lab.answer(asked) {
            Some((_, Answer::Enlisted { server, .. })) => Some(server),
            _ => None,
        }
    };
    let one = enlist(0, 1, "one", None).unwrap();
    let two = enlist(1, 2, "two", None).unwrap();
    let impostors = [(3, "one", None), (4, "two", Some(one))];
    assert_eq!(
        impostors.map(|(nonce, name, old)| enlist(1, nonce, name, old)),
        [None; 2]
    );
    for (server, is_heard) in [(two, true), (one, false)] {
        let asked = lab.ask(sessions[1], &Request::Heartbeat(Heartbeat::of(server)));
        let heard = matches!(lab.answer(asked), Some((_, Answer::Heard { .. })));
        assert_eq!(heard, is_heard, "{server}");
    }
}

#[test]
fn a_lease_is_good_for_the_name_alone_that_it_was_given_to() {
    let mut lab = Lab::new(3);
    let mut ask = |name: Option<&str>, request: &Request| {
        let proved = name.map(|name| certified(Role::Client, name));
        lab.answer_to(proved.unwrap_or(Proved::Trusted), request)
    };
    let Answer::ClientLease { lease, .. } = ask(Some("alice"), &LEASE) else {
        panic!("no lease")
    };
    let renew = Request::RenewClientLease { lease };
    for (name, may) in [(Some("alice"), true), (Some("bob"), false), (None, true)] {
        let refused = ask(name, &renew) == Answer::Refused(Refused::Unknown);
        assert_eq!(refused, !may, "{name:?}");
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

/// The order to take a table's tablets, once a server was sent one.
fn take_order(lab: &Lab, server: ServerId) -> Option<Vec<u8>> {
    let sent = lab.servers.get(&server)?.unanswered.iter();
    let takes = |bytes: &&Vec<u8>| {
        let envelope = parsed(bytes);
        envelope.header.kind == Kind::Order
            && matches!(
                postcards::decode::<Order>(envelope.payload)
                    .unwrap()
                    .command,
                OrderCommand::TakeTablets(_)
            )
    };
    sent.rev().find(takes).cloned()
}

#[test]
fn a_reply_on_a_connection_of_an_older_life_is_not_looked_at() {
    let mut lab = Lab::new(1);
    let server = lab.join(1);
    let session = lab.session(Party::NONE);
    let created = lab.ask(session, &create());
    lab.until(|lab| take_order(lab, server).is_some());
    let old = lab.servers[&server].connection.unwrap();
    let given = take_order(&lab, server).unwrap();
    lab.end_connection(server, &OutboundEnd::Closed("reset".into()));
    lab.until(|lab| take_order(lab, server).is_some());
    let new = lab.servers[&server].connection.unwrap();
    let again = take_order(&lab, server).unwrap();
    assert_ne!(old, new);

    lab.reply_to(old, &given);
    lab.reply_to(old, &again);
    lab.reply_to(new, &given);
    lab.settle();
    assert_eq!(lab.answer(created), None);
    lab.reply_to(new, &again);
    lab.settle();
    assert!(matches!(lab.answer(created), Some((_, Answer::Table(_)))));
}

#[test]
fn a_closed_connection_of_a_server_has_it_probed_from_whichever_side_it_was_opened() {
    let mut lab = Lab::new(1);
    let server = lab.join(1);
    lab.until(|lab| lab.servers.contains_key(&server));
    lab.obey(server);
    let probed = |lab: &Lab| lab.leads_ref().core().suspected(server).probes;
    assert_eq!(probed(&lab), 0);
    // The session on which it reported is the first one: `join` opened it.
    let now = lab.now;
    lab.leads().close_session(now, SessionId(1));
    lab.settle();
    assert_eq!(probed(&lab), 1);
    lab.obey(server);
    lab.end_connection(server, &OutboundEnd::Closed("reset".into()));
    assert_eq!(probed(&lab), 2);
    lab.obey(server);
    // It said hello as a server, and has not reported here.
    let session = lab.session(Party::server(server));
    lab.leads().close_session(now, session);
    lab.settle();
    assert_eq!(probed(&lab), 3);
}

/// Lets time pass with one server dead, until another is asked for what it holds of its log.
fn until_asked(lab: &mut Lab, dead: ServerId, asked: ServerId) {
    let question = |lab: &Lab| {
        let sent = lab.servers[&asked].unanswered.iter();
        sent.rev()
            .any(|bytes| parsed(bytes).header.kind == Kind::BackupRequest)
    };
    for _ in 0..1_000 {
        lab.step();
        lab.obey(asked);
        if question(lab) {
            return;
        }
        assert!(lab.servers[&dead].dead);
    }
    panic!("{asked:?} is not asked");
}

#[test]
fn a_question_that_is_lost_is_asked_again() {
    let mut lab = Lab::new(1);
    let dead = lab.join(1);
    let session = lab.session(Party::NONE);
    let created = lab.ask(session, &create());
    lab.until(|lab| take_order(lab, dead).is_some());
    lab.obey(dead);
    assert!(lab.answer(created).is_some());
    let backup = lab.join(2);
    lab.servers.get_mut(&dead).unwrap().dead = true;
    lab.until(|lab| lab.servers.contains_key(&backup));
    lab.end_connection(dead, &OutboundEnd::Closed("reset".into()));
    until_asked(&mut lab, dead, backup);
    let state = lab.leads_ref().core().state();
    assert!(state.living(dead).is_err());

    // Its connection breaks: the new one has no question yet.
    lab.end_connection(backup, &OutboundEnd::Closed("reset".into()));
    until_asked(&mut lab, dead, backup);
    // It does not answer in time.
    lab.servers.get_mut(&backup).unwrap().unanswered.clear();
    until_asked(&mut lab, dead, backup);
    // So much is on its way to it that there is no place for the question.
    lab.end_connection(backup, &OutboundEnd::Closed("reset".into()));
    crowd(&mut lab, backup);
    for _ in 0..40 {
        lab.step();
    }
    let sent = &lab.servers[&backup].unanswered;
    assert!(
        sent.iter()
            .all(|bytes| parsed(bytes).header.kind == Kind::Order)
    );
    until_asked(&mut lab, dead, backup);
}

/// Fills the queue of orders to a server.
fn crowd(lab: &mut Lab, server: ServerId) {
    let (now, frontend) = (lab.now, lab.leads());
    let addresses = frontend
        .core()
        .state()
        .living(server)
        .unwrap()
        .addresses
        .clone();
    let probe = Order {
        ballot: frontend.core().ballot(),
        command: OrderCommand::Probe,
    };
    for _ in 0..100 {
        let server_request = ServerRequest::Order(Box::new(probe.command.clone()));
        frontend.send(
            now,
            server,
            &addresses,
            &postcards::encode(&probe),
            server_request,
        );
    }
    lab.settle();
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
fn an_order_without_room_leaves_as_soon_as_there_is_room() {
    let mut lab = Lab::new(1);
    let server = lab.join(1);
    lab.until(|lab| lab.servers.contains_key(&server));
    lab.obey(server);
    crowd(&mut lab, server);
    let session = lab.session(Party::NONE);
    let created = lab.ask(session, &create());
    assert!(
        take_order(&lab, server).is_none(),
        "there is no room for it"
    );
    let now = lab.now;
    lab.leads().handle_tick(now);
    lab.settle();
    let due = lab.leads().next_timeout();
    assert!(
        due.is_none_or(|due| due > lab.now),
        "it waits without hurry"
    );
    // No time passes: only room comes.
    lab.obey(server);
    assert!(take_order(&lab, server).is_some());
    lab.obey(server);
    assert!(matches!(lab.answer(created), Some((_, Answer::Table(_)))));

    // Room comes, too, when what is on its way is late, or its connection ends.
    for late in [true, false] {
        crowd(&mut lab, server);
        let name = format!("late: {late}");
        lab.ask(session, &Request::CreateTable { name, once: None });
        assert!(take_order(&lab, server).is_none());
        if late {
            let connection = lab.servers[&server].connection;
            lab.until(|lab| take_order(lab, server).is_some());
            assert_eq!(lab.servers[&server].connection, connection);
        } else {
            lab.end_connection(server, &OutboundEnd::Closed("reset".into()));
            assert!(take_order(&lab, server).is_some());
        }
        lab.obey(server);
    }
}

#[test]
fn there_is_no_connection_to_a_server_that_is_declared_crashed() {
    let mut lab = Lab::new(1);
    let (dead, other) = (lab.join(1), lab.join(2));
    lab.until(|lab| lab.servers.len() == 2);
    let mut frontend_keys = lab
        .leads()
        .server_requests
        .outbound()
        .keys()
        .copied()
        .collect::<Vec<_>>();
    assert_eq!(frontend_keys, [dead, other]);
    lab.servers.get_mut(&dead).unwrap().dead = true;
    lab.end_connection(dead, &OutboundEnd::Closed("reset".into()));
    for _ in 0..100 {
        lab.step();
        lab.obey(other);
    }
    frontend_keys = lab
        .leads()
        .server_requests
        .outbound()
        .keys()
        .copied()
        .collect();
    assert_eq!(frontend_keys, [other]);
}

#[test]
fn a_group_goes_on_soon_when_nobody_is_where_its_leader_was() {
    let mut lab = Lab::new(3);
    let known = |output: &&FrontendOutput| matches!(output, FrontendOutput::KnowCluster(_));
    lab.until(|lab| lab.others.iter().filter(known).count() == 3);
    let old = lab.leader();
    lab.frontends[old].end();
    lab.away.insert(u32::try_from(old).unwrap() + 1);
    let others: Vec<usize> = (0..3).filter(|at| *at != old).collect();
    for other in &others {
        lab.part(old, *other);
    }
    let gone = lab.now;
    lab.until(|lab| others.iter().any(|at| lab.frontends[*at].core().leads()));
    // Its lease, and not the time to elect another.
    let took = lab.now.since(gone);
    assert!(took < Duration::from_millis(250), "{took:?}");
    assert_eq!(lab.frontends[old].next_timeout(), None);
    assert_eq!(lab.others.iter().filter(known).count(), 3, "said once");
}

#[test]
fn nothing_leaves_after_the_end() {
    let mut lab = Lab::new(3);
    let joins = lab.join_group();
    let leader = lab.leader();
    let lost = (0..3).find(|at| *at != leader).unwrap();
    let session = lab.session(Party::NONE);
    let replace = Request::ReplaceCoordinator {
        lost: PeerId(u32::try_from(lost).unwrap() + 1),
        by: joins,
    };
    lab.until(|lab| !lab.leads_ref().core().node().learners().is_empty());
    let replaced = lab.ask(session, &replace);
    lab.until(|lab| lab.answer(replaced).is_some());
    assert_eq!(lab.answer(replaced), Some((session, Answer::Noted)));
    let end = FrontendOutput::End(FrontendEnd::Removed);
    lab.until(|lab| lab.others.contains(&end));
    assert_eq!(lab.others.iter().filter(|one| **one == end).count(), 1);
    let now = lab.now + Duration::from_secs(1);
    let gone = &mut lab.frontends[lost];
    let session = SessionId(u64::MAX);
    gone.open_session(
        session,
        Party::NONE,
        Proved::Trusted,
        ClusterId::default(),
        ProtocolVersion::NEWEST,
    );
    let bytes = request(1, Party::NONE, &MAP);
    gone.handle_envelope(now, session, &parsed(&bytes)).unwrap();
    gone.handle_tick(now);
    assert_eq!(
        (gone.poll_output(|| now), gone.next_timeout()),
        (None, None)
    );
}

planted::caught! {
    crate::mutants::START_COPIES => moved::a_copy_beside_its_original_takes_part_in_nothing,
    crate::mutants::KEEP_OLD_SESSIONS => a_session_of_another_cluster_ends_once_the_own_is_known,
    crate::mutants::HIDE_THE_GROUP => each_connection_is_told_once_who_the_coordinators_are,
    crate::mutants::STALE_REPLY => an_answer_is_not_given_once_the_lease_it_counts_by_has_ended,
    crate::mutants::ANSWER_THE_NEWEST => an_answer_goes_to_the_session_that_asked_or_nowhere,
    crate::mutants::HEAR_ANY_PEER => a_coordinator_speaks_for_itself_only,
    crate::mutants::LOSE_QUESTIONS => a_question_that_is_lost_is_asked_again,
    crate::mutants::CROWDED_ORDERS_ARE_LOST => an_order_without_room_leaves_as_soon_as_there_is_room,
}
