//! A peer that claims to be a coordinator, and sends Paxos messages that no honest member would.

use std::path::Path;

use paxos::{Ballot, Body, Entry, Group, GroupId, Incarnation, Record, Reported, Slot, Time};

use super::*;
use crate::support::value_of;

/// The group of a coordinator, as it stands in its journal.
fn group_of(member: &Member) -> GroupId {
    let data = value_of(&crate::harness::arguments_of(member.pid), "--data");
    let journal = std::fs::read(Path::new(&data).join("journal")).unwrap();
    let journal = ramkeep_coordinator::journal::read(&journal).unwrap();
    let records = journal.records.iter();
    let records = records.flat_map(|(_, bytes)| postcards::decode::<Vec<Record>>(bytes).unwrap());
    let groups = records.filter_map(|record| match record {
        Record::Group(group) => Some(group.id),
        _ => None,
    });
    groups.last().unwrap()
}

/// A message from a false coordinator, or from another group.
fn lie(from: u32, to: u32, group: Option<GroupId>, body: Body) -> paxos::Envelope {
    paxos::Envelope {
        group,
        from: paxos::PeerId(from),
        incarnation: Incarnation([0xbb; 16]),
        to: paxos::PeerId(to),
        body,
    }
}

/// Every Paxos message, with extreme values.
fn lies(from: u32) -> Vec<Body> {
    let ballot = Ballot { round: u64::MAX, peer: paxos::PeerId(from) };
    let slot = Slot(u64::MAX);
    let member = |id| paxos::Member {
        id: paxos::PeerId(id),
        incarnation: Incarnation([0xbb; 16]),
        address: "127.0.0.1:1".into(),
    };
    let group = Group {
        id: GroupId([0xcc; 16]),
        generation: u32::MAX,
        members: (from..from + 3).map(member).collect(),
    };
    let entries = vec![
        Entry::Commands(vec![vec![0xff; 1 << 18].into()]),
        Entry::Reconfigure(group.clone()),
        Entry::Noop,
    ];
    let reported = |entry: &Entry| Reported { slot, ballot, entry: entry.clone() };
    let yes = true;
    let elections = vec![
        Body::Ask { address: "127.0.0.1:1".into() },
        Body::Ask { address: "a".repeat(1 << 20) },
        Body::Fresh { asker: Incarnation([0; 16]) },
        Body::Grouped { group: group.clone() },
        Body::Join { address: "nowhere at all".into(), decided: slot },
        Body::PreVote { ballot },
        Body::PreVoted { ballot, yes, decided: slot },
        Body::Prepare { ballot, from: slot },
        Body::Promise {
            ballot,
            from: Slot(0),
            accepted: entries.iter().map(reported).collect(),
            next: Some(slot),
            trimmed: slot,
        },
        Body::Nack { ballot, promised: ballot },
    ];
    [elections, lies_about_entries(ballot, group, &entries)].concat()
}

/// The messages that accept, confirm and transfer entries, with extreme values.
fn lies_about_entries(ballot: Ballot, group: Group, entries: &[Entry]) -> Vec<Body> {
    let slot = Slot(u64::MAX);
    let stamp = Time(u64::MAX);
    let last = Slot(u64::MAX);
    let with_ballot = |entry: &Entry| (ballot, entry.clone());
    vec![
        Body::Accept { ballot, first: slot, entries: entries.to_vec(), commit: slot, stamp },
        Body::Accepted { ballot, first: Slot(0), last, stamp, decided: slot },
        Body::Heartbeat { ballot, commit: slot, stamp },
        Body::HeartbeatAck { ballot, stamp, decided: slot },
        Body::Learn { from: Slot(0), snapshot: Some((slot, u64::MAX)) },
        Body::Page {
            first: slot,
            entries: entries.iter().map(with_ballot).collect(),
            decided: slot,
        },
        Body::SnapshotPage {
            slot,
            group,
            total: u64::MAX,
            crc: 0,
            offset: u64::MAX,
            bytes: vec![0xee; 1 << 19].into(),
            decided: slot,
        },
    ]
}

#[test]
#[ignore = "long"]
fn a_lying_coordinator_is_refused_or_not_heard() {
    let target = Target::start();
    for member in target.cluster.of_role("coordinator") {
        let me = u32::try_from(member.id).unwrap();
        let to = member.party();
        let said = |from: u32, message: &paxos::Envelope| {
            let from = Party::coordinator(PeerId(from));
            let message = enveloped(Kind::Group, to, from, &postcards::encode(message));
            send(greeted(member, from), &message)
        };
        let ours = group_of(member);
        // The sender claims to be a stranger, another member, or the receiver itself.
        for from in [900, me % 3 + 1, me] {
            for body in lies(from) {
                for group in [None, Some(GroupId([0xcc; 16])), Some(ours)] {
                    let message = lie(from, me, group, body.clone());
                    assert_eq!(said(from, &message), None, "{message:?}");
                    let astray = lie(from, u32::MAX, group, body.clone());
                    assert_eq!(said(from, &astray), None, "{astray:?}");
                    let forged = lie(from + 1, me, group, body.clone());
                    assert_malformed(&said(from, &forged), "of another coordinator");
                }
            }
        }
        let ballot = Ballot::default();
        let whole = postcards::encode(&lie(900, me, None, Body::PreVote { ballot }));
        let from = Party::coordinator(PeerId(900));
        for cut in 0..whole.len() {
            let message = enveloped(Kind::Group, to, from, &whole[..cut]);
            assert_malformed(&send(greeted(member, from), &message), "cut short");
        }
        let long = enveloped(Kind::Group, to, from, &[whole.as_slice(), &[0]].concat());
        assert_malformed(&send(greeted(member, from), &long), "too long");
        for from in [Party::NONE, Party::server(ServerId(1))] {
            let message = enveloped(Kind::Group, to, from, &whole);
            let refused = send(greeted(member, from), &message);
            assert!(matches!(refused, Some(Refusal::Role(_))), "{refused:?}");
        }
    }
    target.assert_unharmed("liars");
}
