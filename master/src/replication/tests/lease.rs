//! The master lease: when it starts, which backups must grant it, and how it is renewed.

use super::world::LEASE;
use super::*;

const FIRST: SegmentId = SegmentId(1);

fn pass(world: &mut World, us: u64) {
    world.now = Micros(world.now.0 + us);
}

fn exchange(world: &mut World, with: &[ServerId]) {
    for id in with {
        world.exchange(*id);
    }
}

/// Advances the time in small steps, in which the `stopped` backups do not answer. The coordinator records
/// changes of backups if `recorded` is set.
fn run(world: &mut World, us: u64, stopped: &[ServerId], recorded: bool) {
    for _ in 0..us / 100 {
        pass(world, 100);
        world.drive_replication();
        let ids: Vec<ServerId> = world.backups.keys().copied().collect();
        let awake: Vec<ServerId> = ids.into_iter().filter(|id| !stopped.contains(id)).collect();
        exchange(world, &awake);
        if recorded {
            world.record();
        }
        world.check_lease();
    }
}

fn lease_left(world: &World) -> u64 {
    let until = world.replication.lease_until();
    until.0.saturating_sub(world.now.0)
}

#[test]
fn a_grant_counts_from_when_its_request_was_sent() {
    let mut world = World::new(2, 2);
    world.drive_replication();
    let sent = world.now;
    assert_eq!(world.replication.lease_until(), Micros(0), "none is granted");
    pass(&mut world, 700);
    exchange(&mut world, &[ServerId(1)]);
    assert_eq!(world.replication.lease_until(), Micros(0), "one is missing");
    pass(&mut world, 300);
    exchange(&mut world, &[ServerId(2)]);
    let until = Micros(sent.0 + u64::from(LEASE));
    assert_eq!(world.replication.lease_until(), until);
}

#[test]
fn a_master_that_writes_nothing_renews_its_lease() {
    let mut world = World::new(2, 2);
    run(&mut world, 1_000, &[], false);
    for _ in 0..50 {
        run(&mut world, 1_000, &[], false);
        assert!(lease_left(&world) >= u64::from(LEASE) / 2);
    }
}

#[test]
fn while_the_log_rolls_over_the_backups_of_both_heads_are_needed() {
    let mut world = World::new(2, 4);
    run(&mut world, 1_000, &[], false);
    let old = world.replication.map.backups_of(FIRST);
    assert!(world.log.roll_over());
    world.drive_replication();
    let new = world.replication.map.backups_of(SegmentId(2));
    let fresh: Vec<ServerId> = new.iter().copied().filter(|id| !old.contains(id)).collect();
    assert_eq!(lease_left(&world) == 0, !fresh.is_empty());
    exchange(&mut world, &new);
    assert!(lease_left(&world) > 0, "the new ones have granted");
    // Only the old head's backups fall silent, so the old head does not close.
    let old_only: Vec<ServerId> = old.iter().copied().filter(|id| !new.contains(id)).collect();
    let until = world.replication.lease_until();
    pass(&mut world, 400);
    world.drive_replication();
    exchange(&mut world, &new);
    if !old_only.is_empty() {
        assert_eq!(world.replication.lease_until(), until);
    }
}

#[test]
fn a_stopped_backup_is_replaced_before_the_lease_runs_out() {
    let mut world = World::new(2, 4);
    run(&mut world, 2_000, &[], true);
    let stopped = [world.replication.map.backups_of(FIRST)[0]];
    for _ in 0..100 {
        run(&mut world, 100, &stopped, true);
        assert!(lease_left(&world) > 0, "a read would have waited");
    }
    assert!(!world.replication.map.backups_of(FIRST).contains(&stopped[0]));
}

#[test]
fn until_a_change_is_recorded_the_old_set_is_needed_as_well() {
    let mut world = World::new(2, 3);
    run(&mut world, 2_000, &[], true);
    let until = world.replication.lease_until();
    let dead = world.replication.map.backups_of(FIRST)[0];
    world.kill(dead);
    run(&mut world, 1_000, &[], false);
    assert!(world.replication.lease_until() <= until, "nobody renews it");
    run(&mut world, u64::from(LEASE), &[], false);
    assert_eq!(lease_left(&world), 0);
    run(&mut world, 100, &[], true);
    assert!(lease_left(&world) > 0, "the new set alone is enough now");
}

#[test]
fn with_nobody_to_replace_it_the_set_shrinks_and_grows_again_later() {
    let mut world = World::new(2, 2);
    run(&mut world, 2_000, &[], true);
    world.kill(ServerId(1));
    for _ in 0..100 {
        world.log.head().0 += 1;
        run(&mut world, 100, &[], true);
        assert!(lease_left(&world) > 0, "reads go on");
    }
    assert_eq!(world.replication.map.backups_of(FIRST), [ServerId(2)]);
    let head = *world.log.head();
    assert!(head.3 < head.0, "writes don't");
    assert!(world.replication.shortage.too_few_backups(world.now, &world.replication.map));
    let shrunk = world.recorded[&FIRST];
    assert!(shrunk > ReplicationEpoch(1));
    world.backups.insert(ServerId(3), FakeBackup::default());
    world.replication.link_up(ServerId(3));
    run(&mut world, 2_000, &[], true);
    assert!(world.recorded[&FIRST] > shrunk, "a fresh epoch");
    let head = *world.log.head();
    assert_eq!(head.3, head.0, "writes go on");
}

/// A world without a spare, in which a write meets a full file system. The head has `length` bytes.
fn with_full_file_system(length: u32) -> World {
    let mut world = World::new(2, 2);
    world.replication.map.config.retry_us = LEASE.into();
    world.log.head().0 += length;
    run(&mut world, 2_000, &[], true);
    world.set_full(ServerId(1), true);
    world.log.head().0 += 100;
    world
}

#[test]
fn reads_go_on_without_a_full_backup_that_grants_nothing_once_a_slow_record_has_ended() {
    let mut world = with_full_file_system(100);
    run(&mut world, 5 * u64::from(LEASE), &[], false);
    assert_eq!(lease_left(&world), 0, "its replica still counts");
    assert_eq!(world.records.len(), 1, "no new attempt voids the record");
    world.record();
    for _ in 0..100 {
        run(&mut world, 100, &[], true);
        assert!(lease_left(&world) > 0, "a read would have waited");
    }
}

#[test]
fn a_full_backup_that_still_grants_leases_keeps_its_replica_valid() {
    // The full backup acknowledges the pieces that it has already.
    let mut world = with_full_file_system(4 << 20);
    run(&mut world, 5 * u64::from(LEASE) + 1_000, &[], true);
    assert!(!world.recorded.contains_key(&FIRST));
    assert!(lease_left(&world) > 0);
}

#[test]
fn one_that_may_live_is_not_left_out_for_want_of_another() {
    let mut world = World::new(2, 2);
    run(&mut world, 2_000, &[], true);
    world.break_link(ServerId(1));
    run(&mut world, 2 * u64::from(LEASE), &[], true);
    assert!(!world.recorded.contains_key(&FIRST), "its copy still counts");
    assert_eq!(lease_left(&world), 0, "and so does its grant");
    world.replication.link_up(ServerId(1));
    run(&mut world, 1_000, &[], true);
    assert!(lease_left(&world) > 0);
}

#[test]
fn a_master_that_slept_does_not_blame_its_backups() {
    let mut world = World::new(2, 4);
    run(&mut world, 2_000, &[], true);
    let on = world.replication.map.backups_of(FIRST);
    world.log.head().0 += 10;
    world.drive_replication();
    pass(&mut world, 60_000);
    world.drive_replication();
    assert_eq!(world.replication.map.backups_of(FIRST), on);
}

#[test]
fn a_slow_backup_is_kept_while_no_coordinator_answers() {
    let mut world = World::new(2, 4);
    run(&mut world, 2_000, &[], true);
    let on = world.replication.map.backups_of(FIRST);
    world.replication.slow.coordinator_answered(None);
    run(&mut world, 20_000, &on[..1], false);
    assert_eq!(world.replication.map.backups_of(FIRST), on);
    run(&mut world, 1_000, &[], false);
    assert!(lease_left(&world) > 0, "it is back, and so is the lease");
    let now = world.now;
    world.replication.slow.coordinator_answered(Some(now));
    run(&mut world, 2_000, &on[..1], true);
    assert!(!world.replication.map.backups_of(FIRST).contains(&on[0]));
}

#[test]
fn a_slow_backup_is_kept_when_the_coordinator_was_heard_of_too_long_ago() {
    let mut world = World::new(2, 4);
    world.replication.map.config.coordinator_fresh_us = 500;
    run(&mut world, 2_000, &[], true);
    let on = world.replication.map.backups_of(FIRST);
    let now = world.now;
    world.replication.slow.coordinator_answered(Some(now));
    // It is slow only after longer than that.
    run(&mut world, 20_000, &on[..1], false);
    assert_eq!(world.replication.map.backups_of(FIRST), on);
    let now = world.now;
    world.replication.slow.coordinator_answered(Some(now));
    run(&mut world, 500, &on[..1], true);
    assert!(!world.replication.map.backups_of(FIRST).contains(&on[0]));
}

#[test]
fn a_backup_without_a_frame_is_no_reason_to_stop_reading() {
    let mut world = World::new(2, 3);
    for id in 100..100 + FRAMES as u64 {
        let full = world.backups.get_mut(&ServerId(3)).expect("of three");
        full.inherited.insert(SegmentId(id));
    }
    run(&mut world, 2_000, &[], true);
    for _ in 0..4 {
        world.log.head().0 += 100;
        world.log.roll_over();
        for _ in 0..20 {
            world.drive_replication();
            exchange(&mut world, &[ServerId(1), ServerId(2), ServerId(3)]);
        }
        assert!(lease_left(&world) > 0, "although no change is recorded");
        run(&mut world, 2_000, &[], true);
    }
}
