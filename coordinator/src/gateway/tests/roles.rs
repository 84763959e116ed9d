//! What a peer may ask for, by its role and its name.

use super::*;

#[test]
pub(super) fn a_coordinator_speaks_for_itself_only() {
    let mut lab = Lab::new(3);
    let leader = u32::try_from(lab.leader()).unwrap() + 1;
    let others: Vec<u32> = (1..=3).filter(|id| *id != leader).collect();
    let message = |from: u32| paxos::Envelope {
        group: None,
        from: paxos::PeerId(from),
        incarnation: Incarnation([from.to_le_bytes()[0]; 16]),
        to: paxos::PeerId(leader),
        body: Body::Fresh { asker: Incarnation([2; 16]) },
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
    let drop_table = Request::DropTable { name: "t".into(), once: None };
    let replace = Request::ReplaceCoordinator { lost: PeerId(2), by: PeerId(4) };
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
    let itself = Holder::User("one".into());
    let other = Holder::User("two".into());
    for (role, who, blocked, may) in [
        (Role::Client, &other, true, false),
        (Role::Operator, &itself, true, false),
        (Role::Operator, &itself, false, true),
        (Role::Operator, &other, true, true),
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
        enlist.name = Some(name.to_owned());
        enlist.replaces = replaces;
        let asked = lab.ask(sessions[session], &Request::Enlist(enlist));
        match lab.answer(asked) {
            Some((_, Answer::EnlistedWithDomains { server, .. })) => Some(server),
            _ => None,
        }
    };
    let first = enlist(0, 1, "one", None).unwrap();
    let second = enlist(1, 2, "two", None).unwrap();
    let impostors = [(3, "one", None), (4, "two", Some(first))];
    assert_eq!(impostors.map(|(nonce, name, old)| enlist(1, nonce, name, old)), [None; 2]);
    for (server, is_heard) in [(second, true), (first, false)] {
        let asked = lab.ask(sessions[1], &Request::Heartbeat(Heartbeat::of(server)));
        let heard = matches!(lab.answer(asked), Some((_, Answer::HeardWithChanges { .. })));
        assert_eq!(heard, is_heard, "{server}");
    }
}

#[test]
fn a_lease_is_good_for_the_name_alone_that_it_was_given_to() {
    let mut lab = Lab::new(3);
    let mut ask = |name: Option<&str>, request: &Request| {
        let proved = name.map(|name| certified(Role::Client, name));
        lab.answer_to(proved.unwrap_or(PeerPrincipal::Trusted), request)
    };
    let Answer::ClientLease { lease, .. } = ask(Some("alice"), &LEASE) else { panic!("no lease") };
    let renew = Request::RenewClientLease { lease };
    for (name, may) in [(Some("alice"), true), (Some("bob"), false), (None, true)] {
        let refused = ask(name, &renew) == Answer::Refused(Refused::Unknown);
        assert_eq!(refused, !may, "{name:?}");
    }
}
