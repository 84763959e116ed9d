//! The pace of healing.

use std::collections::VecDeque;
use std::time::Duration;

use super::*;
use crate::share::Share;

/// Healing messages that wait at backups. Messages that ask for a lease belong to heads.
fn waiting(world: &World) -> Vec<ServerId> {
    let sent = world.sent.iter();
    let sent = sent.flat_map(|(to, queue)| queue.iter().map(move |queued| (*to, queued)));
    let copies = sent.filter(|(_, queued)| match queued {
        Sent::Replicate(message) => !message.has(flags::LEASE),
        Sent::Free(_) | Sent::Keep(_) => false,
    });
    copies.map(|(to, _)| to).collect()
}

/// The backups of heads.
fn heads_on(world: &World) -> BTreeSet<ServerId> {
    let heads = world.replication.map.heads();
    heads.flat_map(|(_, head)| head.backups()).collect()
}

/// Kills a backup that no head is on.
fn kill_one_without_heads(world: &mut World) {
    let heads = heads_on(world);
    let other = (1..=4).map(ServerId).find(|id| !heads.contains(id));
    world.kill(other.expect("heads are on fewer than all backups"));
    world.drive_replication();
}

fn later(world: &mut World, us: u64) {
    world.now = Micros(world.now.0 + us);
    world.drive_replication();
}

#[test]
fn copies_go_one_by_one_and_each_answer_sends_the_next() {
    assert_copies_in_flight(0, 1);
}

/// Each segment of this test is one piece.
#[test]
fn copies_keep_a_longer_link_busy() {
    assert_copies_in_flight(250, MAX_PACED);
}

fn assert_copies_in_flight(round_trip_us: u64, expected: usize) {
    let mut world = World::new(2, 4);
    fill(&mut world, 3 * MAX_COPIES);
    for backup in (1..=4).map(ServerId) {
        world.replication.map.paths.assume_round_trip(backup, Duration::from_micros(round_trip_us));
    }
    kill_one_without_heads(&mut world);
    assert!(world.replication.map.is_healing());
    let first = waiting(&world);
    assert_eq!(first.len(), expected, "the others wait for an answer");
    world.now = Micros(world.now.0 + round_trip_us);
    world.deliver(first[0]);
    world.acknowledge(first[0]);
    // The first replication pass retires the copy, and the second begins another in its place.
    world.drive_replication();
    world.drive_replication();
    assert_eq!(waiting(&world).len(), expected);
    world.settle();
    assert!(!world.replication.map.is_healing());
    assert_eq!(world.replication.under_replicated(), 0);
    world.check(2);
}

#[test]
fn a_paced_survivor_goes_in_slices_until_the_cleaner_is_urgent() {
    let mut world = World::new(2, 2);
    fill(&mut world, 2);
    world.settle();
    let survivor = SegmentId(0);
    world.log.segments.insert(survivor, (1 << 20, world.log.segments[&SegmentId(1)].1, None, 0));
    world.log.survivors.push(survivor);
    let exchange = |world: &mut World| {
        for backup in [1, 2].map(ServerId).repeat(100) {
            world.deliver(backup);
            world.acknowledge(backup);
            world.drive_replication();
        }
    };
    world.replication.pace.survivors = Share::SIXTH;
    exchange(&mut world);
    for slices in 1..4 {
        let replicas = &world.replication.map.segments[&survivor].replicas;
        let sent = Vec::from_iter(replicas.iter().map(|replica| replica.sent.length));
        assert_eq!(sent, [slices * crate::replication::healing::COPY_SLICE; 2]);
        assert!(world.replication.map.is_healing(), "no timer would send the next slice");
        later(&mut world, 1_000);
        exchange(&mut world);
    }
    world.replication.pace.survivors = Share::ALL;
    exchange(&mut world);
    assert_eq!(world.log.safe, [survivor]);
}

#[test]
fn segments_without_any_copy_left_do_not_wait() {
    let mut world = World::new(1, 4);
    fill(&mut world, 3 * MAX_COPIES);
    kill_one_without_heads(&mut world);
    assert!(waiting(&world).len() > 1);
    world.settle();
    assert_eq!(world.replication.under_replicated(), 0);
}

fn is_urgent(world: &World, id: SegmentId) -> bool {
    let segment = world.replication.map.segments.get(&id);
    segment.is_some_and(|segment| segment.closed_everywhere && segment.is_urgent())
}

#[test]
fn segments_without_any_copy_left_come_first_even_while_a_master_is_recovered() {
    let mut world = World::new(2, 8);
    fill(&mut world, 40);
    let heads = heads_on(&world);
    let segments = world.replication.map.segments.values();
    let both = segments.map(ReplicatedSegment::backups);
    let both = both.into_iter().find(|both| heads.is_disjoint(&both.iter().copied().collect()));
    for backup in both.expect("some segment is where no head is") {
        world.kill(backup);
    }
    world.replication.map.set_recovering(true);
    world.drive_replication();
    let all = world.replication.map.segments.keys().copied();
    let urgent: Vec<SegmentId> = all.filter(|id| is_urgent(&world, *id)).collect();
    assert!(!urgent.is_empty());
    for id in urgent.iter().take(MAX_COPIES) {
        assert!(world.replication.map.active.contains(id), "{id:?} waits");
    }
    world.settle();
    assert!(urgent.iter().all(|id| !is_urgent(&world, *id)));
}

#[test]
fn healing_waits_for_all_servers_of_a_machine_that_returns() {
    let mut world = World::new(2, 8);
    fill(&mut world, 40);
    let list = |world: &mut World, backups: u64, newest: u64| {
        let ids = Vec::from_iter((newest + 1 - backups..=newest).map(ServerId));
        world.replication.map.set_listed_backups(&ids);
        world.drive_replication();
        world.replication.map.copies().any(ReplicatedSegment::is_paced)
    };
    assert!(!list(&mut world, 8, 8));
    world.replication.map.set_recovering(true);
    kill_one_without_heads(&mut world);
    assert!(!list(&mut world, 6, 8), "two have crashed");
    assert!(!list(&mut world, 7, 9), "one has returned");
    assert!(list(&mut world, 8, 10), "both have returned");
}

#[test]
fn a_backup_that_answers_no_copy_holds_up_copies_to_it_only() {
    let mut world = World::new(2, 5);
    fill(&mut world, 3 * MAX_COPIES);
    // The master replaces no slow backup, because no coordinator answers.
    world.replication.slow.coordinator_answered(None);
    kill_one_without_heads(&mut world);
    let mute = waiting(&world)[0];
    let before = world.replication.under_replicated();
    for _ in 0..400 {
        later(&mut world, 10_000);
        for id in (1..=5).map(ServerId).filter(|id| *id != mute) {
            while !world.sent.get(&id).is_none_or(VecDeque::is_empty) {
                world.deliver(id);
            }
            while !world.acks.get(&id).is_none_or(VecDeque::is_empty) {
                world.acknowledge(id);
            }
        }
    }
    let after = world.replication.under_replicated();
    assert!(after < before, "{before} lacked a copy, {after} do");
}

#[test]
fn copies_that_heal_take_none_of_the_frames_kept_for_the_cleaner() {
    let mut world = World::new(2, 4);
    fill(&mut world, MAX_COPIES);
    world.log.cleans = true;
    kill_one_without_heads(&mut world);
    assert!(!waiting(&world).is_empty());
    let sent = world.sent.values().flatten();
    let cleaning = sent.filter(|queued| match queued {
        Sent::Replicate(message) => message.has(flags::CLEANS) && !message.has(flags::LEASE),
        Sent::Free(_) | Sent::Keep(_) => false,
    });
    assert_eq!(cleaning.count(), 0);
}
