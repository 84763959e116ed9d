//! A group of three keeps working when any one coordinator fails.

use ramkeep_coordinator::GatewayEnd;
use ramkeep_coordinator::shell::ShellError;
use ramkeep_wire::PeerId;
use ramkeep_wire::coordinator::{Answer, GroupCounters, Refused, Request};

use super::machines::{Group, POLL_INTERVAL, runtime};

#[test]
fn a_group_goes_on_without_its_leader_which_catches_up_later() {
    let mut group = Group::started();
    runtime().block_on(async {
        let client = group.lease(1).await;
        let before = group.status().await;
        let leader = before.leader.0;
        assert_eq!(before.coordinators.len(), 3);
        for other in (1..=3).filter(|peer| *peer != leader) {
            let redirect = group.try_ask(other, &Request::Status).await.unwrap();
            let Answer::Refused(Refused::NotLeader { coordinators, .. }) = redirect.answer else {
                panic!("{redirect:?}");
            };
            let all: Vec<_> = group.peers.iter().map(|(_, at)| at.to_string()).collect();
            assert_eq!(coordinators, all);
        }
        group.stop(leader);
        assert_eq!(group.lease(1).await, client, "its nonce is known");
        let later = group.lease(2).await;
        let status = group.status().await;
        assert_ne!(status.leader.0, leader);
        assert_eq!(status.cluster, before.cluster);
        group.start(leader).unwrap();
        group.caught_up(leader).await;
        // It counts again: without another one the group goes on.
        group.stop(status.leader.0);
        assert_eq!(group.lease(2).await, later);
    });
}

#[test]
fn a_group_whose_processes_all_stopped_goes_on() {
    let mut group = Group::started();
    runtime().block_on(async {
        let client = group.lease(1).await;
        for peer in 1..=3 {
            group.stop(peer);
        }
        for peer in 1..=3 {
            group.start(peer).unwrap();
        }
        assert_eq!(group.lease(1).await, client);
    });
}

/// Commands one at a time, each a batch: what each member counted before and after.
async fn batches(group: &Group, first: u64, commands: u64) -> Vec<(GroupCounters, GroupCounters)> {
    let mut before = Vec::new();
    for peer in 1..=3 {
        group.caught_up(peer).await;
        before.push(group.counters(peer).await);
    }
    for nonce in first..first + commands {
        group.lease(nonce).await;
    }
    let mut counted = Vec::new();
    for (peer, before) in (1..).zip(before) {
        group.caught_up(peer).await;
        counted.push((before, group.counters(peer).await));
    }
    counted
}

#[test]
fn a_batch_takes_one_round_trip_and_at_most_one_sync_at_each_member() {
    const COMMANDS: u64 = 20;
    let group = Group::started();
    runtime().block_on(async {
        group.lease(0).await;
        let mut first = 1;
        let counted = loop {
            let counted = batches(&group, first, COMMANDS).await;
            first += COMMANDS;
            // A machine that was busy elsewhere is not the steady state. Neither is a member that lags at
            // a checkup, because the leader then proposes a command of its own.
            let calm = |(before, after): &(GroupCounters, GroupCounters)| {
                (before.accepts_resent, before.elections) == (after.accepts_resent, after.elections)
                    && after.commands - before.commands <= COMMANDS
            };
            if counted.iter().all(calm) {
                break counted;
            }
        };
        let mut leaders = 0;
        for (before, after) in counted {
            let syncs = after.syncs - before.syncs;
            // One may have been under way when it was counted first.
            assert!(syncs > 0 && syncs <= COMMANDS + 1, "{syncs} syncs");
            if after.slots == before.slots {
                assert_eq!(after.accepts_taken - before.accepts_taken, COMMANDS);
                continue;
            }
            leaders += 1;
            assert_eq!(after.commands - before.commands, COMMANDS);
            assert_eq!(after.slots - before.slots, COMMANDS);
            assert_eq!(after.accepts_sent - before.accepts_sent, 2 * COMMANDS);
        }
        assert_eq!(leaders, 1);
    });
}

#[test]
fn one_whose_directory_was_wiped_is_taken_in_again() {
    let mut group = Group::started();
    runtime().block_on(async {
        let client = group.lease(1).await;
        let leader = group.status().await.leader.0;
        let wiped = leader % 3 + 1;
        group.stop(wiped);
        std::fs::remove_dir_all(group.directory(wiped)).unwrap();
        group.start(wiped).unwrap();
        // What its former life had is less than there is from here on.
        group.lease(2).await;
        group.caught_up(wiped).await;
        group.stop(leader);
        assert_eq!(group.lease(1).await, client);
    });
}

#[test]
fn one_that_joins_takes_the_place_of_one_that_is_lost_which_ends() {
    let mut group = Group::new(4);
    let all = std::mem::take(&mut group.peers);
    group.peers = all[..3].to_vec();
    runtime().block_on(async {
        for peer in 1..=3 {
            group.start(peer).unwrap();
        }
        let client = group.lease(1).await;
        let leader = group.status().await.leader.0;
        let lost = leader % 3 + 1;
        group.stop(lost);
        group.peers = all;
        group.start(4).unwrap();
        let replace = Request::ReplaceCoordinator { lost: PeerId(lost), by: PeerId(4) };
        loop {
            match group.ask(&replace).await.1 {
                Answer::Noted => break,
                // It has not asked to join, or not learned enough.
                Answer::Refused(Refused::Limit(_)) => tokio::time::sleep(POLL_INTERVAL).await,
                other => panic!("{other:?}"),
            }
        }
        group.stop(leader);
        assert_eq!(group.lease(1).await, client);
        group.start(lost).unwrap();
        assert!(matches!(group.ended(lost), ShellError::End(GatewayEnd::Removed)));
    });
}

#[test]
fn a_damaged_journal_is_refused_with_a_word_and_left_as_it_is() {
    let mut group = Group::started();
    runtime().block_on(async {
        for nonce in 0..20 {
            group.lease(nonce).await;
        }
        let leader = group.status().await.leader.0;
        let damaged = leader % 3 + 1;
        group.caught_up(damaged).await;
        group.stop(damaged);
        let path = group.directory(damaged).join("journal");
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[100] ^= 0x10;
        std::fs::write(&path, &bytes).unwrap();
        let refused = group.start(damaged).unwrap_err().to_string();
        for word in ["journal", "damaged", "move the directory aside"] {
            assert!(refused.contains(word), "{refused}");
        }
        assert_eq!(std::fs::read(&path).unwrap(), bytes);
        group.lease(21).await;
        // The others have all its data, so it rejoins after a fresh start.
        std::fs::remove_dir_all(group.directory(damaged)).unwrap();
        group.start(damaged).unwrap();
        group.caught_up(damaged).await;
    });
}
