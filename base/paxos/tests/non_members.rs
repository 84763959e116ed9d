//! Non-members that send the messages of members.

use bytes::Bytes;
use paxos::limits::MAX_JUMP;
use paxos::{Ballot, Body, Entry, Envelope, Group, Incarnation, PeerId, ReplaceError, Slot, Time};

use crate::lab::{self, Lab};

/// Three members that have decided "secret", and a non-member with this id and disk.
struct NonMember {
    lab: Lab,
    me: u32,
    disk: u8,
}

impl NonMember {
    fn new(me: u32, disk: u8) -> Self {
        let mut lab = Lab::led_by_1(3);
        lab.propose(1, "secret", 1);
        lab.pass(300, &[1, 2, 3], |_| true);
        if me > 3 {
            // Add the peer, so that answers can reach it.
            lab.add(me, vec![1, 2, 3]);
        }
        Self { lab, me, disk }
    }

    /// Sends a message to a peer, and returns its answers.
    fn send(&mut self, to: u32, body: Body) -> Vec<Body> {
        let envelope = Envelope {
            group: self.lab.node(1).group().map(|group| group.id),
            from: PeerId(self.me),
            incarnation: Incarnation([self.disk; 16]),
            to: PeerId(to),
            body,
        };
        self.lab.deliver(envelope);
        let me = PeerId(self.me);
        let answers = self.lab.take(|envelope| envelope.to == me);
        answers.into_iter().map(|envelope| envelope.body).collect()
    }

    fn asks_to_join(&mut self, to: u32) -> Vec<Body> {
        let address = lab::address(self.me);
        let decided = Slot(0);
        self.send(to, Body::Join { address, decided })
    }

    /// Whether a peer reveals decided entries to the non-member.
    fn learns(&mut self, from: u32) -> bool {
        let begin = Body::Learn { from: Slot(1), snapshot: None };
        let answers = self.send(from, begin);
        let tells = |body: &Body| matches!(body, Body::Page { .. } | Body::SnapshotPage { .. });
        answers.iter().any(tells)
    }
}

#[test]
fn a_joining_peer_learns_nothing_before_an_operator_wants_it() {
    let mut outsider = NonMember::new(77, 9);
    for peer in 1..=3 {
        assert!(!outsider.asks_to_join(peer).is_empty());
        assert!(!outsider.learns(peer), "from {peer}");
    }
    outsider.lab.sizes.caught_up = 0;
    outsider.lab.restart(1);
    outsider.lab.elect(1);
    let wanted = |lab: &mut Lab| lab.input(1, |node, now| node.replace(now, PeerId(3), PeerId(77)));
    assert_eq!(wanted(&mut outsider.lab), Err(ReplaceError::NoLearner(PeerId(77))));
    outsider.asks_to_join(1);
    assert!(!outsider.learns(1));
    assert!(matches!(wanted(&mut outsider.lab), Err(ReplaceError::Behind(..))));
    assert!(outsider.learns(1) && !outsider.learns(2));
    outsider.disk += 1;
    assert!(!outsider.learns(1), "another took its number");
}

#[test]
fn nobody_learns_in_the_place_of_a_member_that_is_there() {
    let mut outsider = NonMember::new(3, 9);
    outsider.asks_to_join(1);
    assert!(!outsider.learns(1) && !outsider.learns(2));
    outsider.lab.kill(3);
    outsider.lab.pass(400, &[1, 2], |_| true);
    outsider.asks_to_join(1);
    assert!(outsider.learns(1), "its disk is lost, as far as anybody knows");
}

#[test]
fn a_peer_outside_the_group_neither_leads_nor_decides() {
    let mut outsider = NonMember::new(77, 9);
    let promised = [1, 2, 3].map(|id| outsider.lab.node(id).promised());
    let decided = outsider.lab.node(2).decided();
    let ballot = Ballot { round: promised[0].round + 1, peer: PeerId(77) };
    let commit = decided.next();
    let stamp = Time(1);
    let entries = vec![Entry::Noop];
    let orders = [
        Body::Prepare { ballot, from: Slot(1) },
        Body::Heartbeat { ballot, commit, stamp },
        Body::Accept { ballot, first: commit, entries: entries.clone(), commit, stamp },
        Body::Page { first: commit, entries: vec![(ballot, Entry::Noop)], decided: commit },
        Body::Join { address: lab::address(77), decided: Slot(u64::MAX) },
    ];
    for order in orders {
        for to in 1..=3 {
            outsider.send(to, order.clone());
        }
    }
    let lab = &outsider.lab;
    assert_eq!([1, 2, 3].map(|id| lab.node(id).promised()), promised);
    assert_eq!(lab.node(2).decided(), decided);
    assert_eq!(lab.node(2).leader(), Some(PeerId(1)));
}

#[test]
fn a_round_that_nobody_can_have_reached_is_not_promised() {
    let mut member = NonMember::new(3, 1);
    let promised = member.lab.node(2).promised();
    let ballot = |round| Ballot { round, peer: PeerId(3) };
    let beat = |round| Body::Heartbeat { ballot: ballot(round), commit: Slot(0), stamp: Time(1) };
    let nack = Body::Nack { ballot: promised, promised: ballot(u64::MAX) };
    member.send(1, nack);
    for round in [u64::MAX, promised.round + MAX_JUMP + 1] {
        member.send(2, beat(round));
        assert_eq!(member.lab.node(2).promised(), promised);
    }
    // A jump that a peer could see after missing many replacements.
    let far = promised.round + MAX_JUMP;
    member.send(2, beat(far));
    assert_eq!(member.lab.node(2).promised(), ballot(far));
    member.lab.pass(3_000, &[1, 2, 3], |_| true);
    let leader = [1, 2, 3].into_iter().find_map(|id| member.lab.node(id).leads());
    assert!(leader.is_some_and(|ballot| ballot.round > far));
}

#[test]
fn many_jumps_do_not_add_up_to_a_round_without_a_successor() {
    let mut member = NonMember::new(3, 1);
    let leading = member.lab.node(1).promised();
    let ballot = |round| Ballot { round, peer: PeerId(3) };
    for jumps in 1..=u64::MAX / MAX_JUMP {
        member.send(1, Body::Nack { ballot: ballot(0), promised: ballot(jumps * MAX_JUMP) });
    }
    member.send(1, Body::Nack { ballot: leading, promised: ballot(u64::MAX) });
    assert_eq!(member.lab.node(1).leads(), Some(leading));
}

#[test]
fn a_snapshot_with_an_impossible_slot_or_group_is_not_installed() {
    let mut member = NonMember::new(3, 1);
    let group = member.lab.node(2).group().unwrap().clone();
    let empty = Group { members: Vec::new(), ..group.clone() };
    let before = member.lab.node(2).decided();
    let mut decided_after = |slot, group| {
        // An empty state has the checksum 0.
        let bytes = Bytes::new();
        let page =
            Body::SnapshotPage { slot, group, total: 0, crc: 0, offset: 0, bytes, decided: slot };
        member.send(2, page);
        member.lab.sync(2);
        member.lab.node(2).decided()
    };
    assert_eq!(decided_after(Slot(u64::MAX), group.clone()), before);
    assert_eq!(decided_after(Slot(1_000), empty), before);
    assert_eq!(decided_after(Slot(1_000), group), Slot(1_000));
}
