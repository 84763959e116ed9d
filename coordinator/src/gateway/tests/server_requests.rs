//! Orders and queries to servers, over connections that break or are full.

use ramkeep_wire::order::{LogEnd, RecoveryOrder};
use ramkeep_wire::{ClientId, EndedClients};

use super::*;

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
        sent.rev().any(|bytes| parsed(bytes).header.kind == Kind::BackupRequest)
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
pub(super) fn a_question_that_is_lost_is_asked_again() {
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
    assert!(state.live_server(dead).is_err());

    // Its connection breaks: the new one has no query yet.
    lab.end_connection(backup, &OutboundEnd::Closed("reset".into()));
    until_asked(&mut lab, dead, backup);
    // The query times out.
    lab.servers.get_mut(&backup).unwrap().unanswered.clear();
    until_asked(&mut lab, dead, backup);
    // The queue to the backup is too full for the query.
    lab.end_connection(backup, &OutboundEnd::Closed("reset".into()));
    crowd(&mut lab, backup);
    for _ in 0..40 {
        lab.step();
    }
    let sent = &lab.servers[&backup].unanswered;
    assert!(sent.iter().all(|bytes| parsed(bytes).header.kind == Kind::Order));
    until_asked(&mut lab, dead, backup);
}

/// Fills the queue of orders to a server.
fn crowd(lab: &mut Lab, server: ServerId) {
    let now = lab.now;
    let gateway = lab.leads();
    let addresses = gateway.core().state().live_server(server).unwrap().addresses.clone();
    let probe = Order { ballot: gateway.core().ballot(), command: OrderCommand::Probe };
    for _ in 0..100 {
        let server_request = ServerRequest::Order(Box::new(probe.command.clone()));
        gateway.send(now, server, &addresses, &postcards::encode(&probe), server_request);
    }
    lab.settle();
}

#[test]
pub(super) fn an_order_without_room_leaves_as_soon_as_there_is_room() {
    let mut lab = Lab::new(1);
    let server = lab.join(1);
    lab.until(|lab| lab.servers.contains_key(&server));
    lab.obey(server);
    crowd(&mut lab, server);
    let session = lab.session(Party::NONE);
    let created = lab.ask(session, &create());
    assert!(take_order(&lab, server).is_none(), "there is no room for it");
    let now = lab.now;
    lab.leads().handle_tick(now);
    lab.settle();
    let due = lab.leads().next_timeout();
    assert!(due.is_none_or(|due| due > lab.now), "it waits without hurry");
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

/// Polls a replay three times. Returns how many of the orders have left.
fn poll_replay(lab: &mut Lab, server: ServerId, attempt: u32) -> usize {
    let command = OrderCommand::Recover(RecoveryOrder {
        master: ServerId(9),
        key: lab.leads_ref().core().state().live_server(server).unwrap().key,
        end: LogEnd::NOTHING,
        attempt,
        tablets: Vec::new(),
        given_up: None,
        ended: EndedClients::among(std::iter::empty(), ClientId(1)),
        last: None,
        unused: 0,
    });
    let now = lab.now;
    let gateway = lab.leads();
    let addresses = gateway.core().state().live_server(server).unwrap().addresses.clone();
    let payload =
        postcards::encode(&Order { ballot: gateway.core().ballot(), command: command.clone() });
    let left = |lab: &Lab| {
        let sent = lab.servers[&server].unanswered.iter();
        sent.filter(|bytes| parsed(bytes).payload == payload).count()
    };
    let before = left(lab);
    for _ in 0..3 {
        let server_request = ServerRequest::Order(Box::new(command.clone()));
        lab.leads().send(now, server, &addresses, &payload, server_request);
    }
    lab.settle();
    left(lab) - before
}

#[test]
fn one_order_of_a_replay_is_in_flight_however_the_last_one_has_ended() {
    let mut lab = Lab::new(1);
    let server = lab.join(1);
    lab.until(|lab| lab.servers.contains_key(&server));
    assert_eq!(poll_replay(&mut lab, server, 1), 1);
    assert_eq!(poll_replay(&mut lab, server, 1), 0);
    assert_eq!(poll_replay(&mut lab, server, 2), 1, "another attempt does not wait");

    lab.obey(server);
    assert_eq!(poll_replay(&mut lab, server, 1), 1, "after a reply");
    lab.end_connection(server, &OutboundEnd::Closed("reset".into()));
    assert_eq!(poll_replay(&mut lab, server, 1), 1, "after the end of the connection");
    let late = lab.now + Duration::from_secs(1);
    lab.leads().expire_server_requests(late);
    assert_eq!(poll_replay(&mut lab, server, 1), 1, "after a timeout");

    lab.obey(server);
    crowd(&mut lab, server);
    assert_eq!(poll_replay(&mut lab, server, 1), 0);
    lab.obey(server);
    assert_eq!(poll_replay(&mut lab, server, 1), 1, "after a full queue");
}

#[test]
fn there_is_no_connection_to_a_server_that_is_declared_crashed() {
    let mut lab = Lab::new(1);
    let dead = lab.join(1);
    let other = lab.join(2);
    lab.until(|lab| lab.servers.len() == 2);
    let mut gateway_keys =
        lab.leads().server_requests.outbound().keys().copied().collect::<Vec<_>>();
    assert_eq!(gateway_keys, [dead, other]);
    lab.servers.get_mut(&dead).unwrap().dead = true;
    lab.end_connection(dead, &OutboundEnd::Closed("reset".into()));
    for _ in 0..100 {
        lab.step();
        lab.obey(other);
    }
    gateway_keys = lab.leads().server_requests.outbound().keys().copied().collect();
    assert_eq!(gateway_keys, [other]);
}
