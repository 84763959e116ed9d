//! Changes of a head's backups whose records fail.

use ramkeep_wire::disk::DiskState;

use super::*;

const FIRST: SegmentId = SegmentId(1);

/// Advances the time, while the `stopped` backups do not answer. Each request to record an epoch fails for
/// the master. If `is_decided`, the coordinator has recorded the epoch, and only its answer is lost.
fn outage(world: &mut World, stopped: &[ServerId], is_decided: bool) {
    for _ in 0..300 {
        world.now = Micros(world.now.0 + 100);
        world.drive_replication();
        let all = Vec::from_iter(world.backups.keys().copied());
        for id in all.into_iter().filter(|id| !stopped.contains(id)) {
            world.exchange(id);
        }
        world.lose_record(is_decided);
        world.check(2);
        world.check_lease();
    }
}

/// A world whose head has replaced a stalled backup during a write, and that backup.
fn replacing(backups: u64, is_decided: bool) -> (World, ServerId) {
    let mut world = World::new(2, backups);
    world.settle();
    let stalled = world.replication.map.backups_of(FIRST)[0];
    world.log.head().0 += 100;
    outage(&mut world, &[stalled], is_decided);
    assert!(!world.replication.map.backups_of(FIRST).contains(&stalled));
    assert!(!serves(&mut world), "the stalled backup could supply the head");
    (world, stalled)
}

fn serves(world: &mut World) -> bool {
    let (length, .., durable) = *world.log.head();
    durable == length && world.replication.lease_until() > world.now
}

#[test]
fn a_stalled_backup_is_taken_back_until_the_head_closes() {
    for is_decided in [false, true] {
        let (mut world, stalled) = replacing(3, is_decided);
        outage(&mut world, &[], is_decided);
        assert!(serves(&mut world));
        assert_eq!(world.replication.map.backups_of(FIRST).len(), 3);
        assert!(world.replication.wants_new_head(FIRST));

        assert!(world.log.roll_over());
        outage(&mut world, &[], is_decided);
        assert!(serves(&mut world));
        assert!(!world.backups[&stalled].held.contains_key(&FIRST));
        assert_eq!(world.replication.under_replicated(), 0);
        assert_eq!(world.leaked(), []);
    }
}

#[test]
fn a_broken_connection_needs_no_record() {
    for backups in [2, 4] {
        let mut world = World::new(2, backups);
        world.settle();
        let cut = world.replication.map.backups_of(FIRST)[0];
        world.log.head().0 += 100;
        world.break_link(cut);
        outage(&mut world, &[], false);
        assert!(!serves(&mut world));
        world.replication.link_up(cut);
        outage(&mut world, &[], false);
        assert!(serves(&mut world));
    }
}

#[test]
fn a_restarted_backup_needs_a_record_because_it_has_the_old_replica() {
    let (mut world, stalled) = replacing(3, false);
    world.restart(stalled);
    outage(&mut world, &[], false);
    assert!(!serves(&mut world));
    world.settle();
    assert!(serves(&mut world));
}

#[test]
fn a_reinstated_backup_that_hangs_is_replaced_without_a_further_spare() {
    let (mut world, stalled) = replacing(3, false);
    outage(&mut world, &[], false);
    outage(&mut world, &[stalled], false);
    assert!(!world.replication.map.backups_of(FIRST).contains(&stalled));
}

#[test]
fn a_backup_that_fails_again_does_not_hold_up_the_next_record() {
    let (mut world, stalled) = replacing(3, false);
    world.break_link(stalled);
    world.replication.link_up(stalled);
    world.drive_replication();
    assert!(world.replication.map.backups_of(FIRST).contains(&stalled));
    world.break_link(stalled);
    world.replication.link_up(stalled);
    world.settle();
    assert!(serves(&mut world));
    assert!(!world.replication.map.backups_of(FIRST).contains(&stalled));
}

#[test]
fn a_backup_whose_file_system_is_full_still_has_its_replica() {
    let mut world = World::new(2, 3);
    world.settle();
    let full = world.replication.map.backups_of(FIRST)[0];
    world.set_full(full, true);
    world.log.head().0 += 100;
    outage(&mut world, &[], false);
    assert!(!serves(&mut world));
    world.free_space();
    outage(&mut world, &[], false);
    assert!(serves(&mut world));
}

planted::caught! {
    crate::mutants::FULL_BACKUP_HAS_NOTHING => a_backup_whose_file_system_is_full_still_has_its_replica,
}

#[test]
fn a_reinstated_backup_whose_disk_lags_or_fails_leaves_without_a_further_spare() {
    for state in [DiskState::AtBudget, DiskState::Failed] {
        let (mut world, sick) = replacing(3, false);
        outage(&mut world, &[], false);
        for _ in 0..1_000 {
            world.now = Micros(world.now.0 + 900);
            world.drive_replication();
            world.deliver(sick);
            for ack in world.acks.entry(sick).or_default() {
                ack.flags |= state.to_flags();
            }
            (1..=3).for_each(|id| world.exchange(ServerId(id)));
            world.record();
        }
        assert!(!world.replication.map.backups_of(FIRST).contains(&sick), "{state:?}");
        assert!(serves(&mut world));
    }
}

#[test]
fn a_short_head_always_needs_its_record() {
    let mut world = World::new(2, 2);
    world.settle();
    world.kill(ServerId(1));
    world.settle();
    let left = ServerId(2);
    world.break_link(left);
    world.replication.link_up(left);
    outage(&mut world, &[], false);
    assert!(world.replication.map.segments[&FIRST].change.is_some());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn a_master_whose_backups_all_return_serves_without_coordinators(
        events in prop::collection::vec(event(), 1..300),
        is_decided: bool,
    ) {
        let mut world = World::new(2, 5);
        for event in events {
            world.now = Micros(world.now.0 + 1);
            match event {
                Event::Kill(_) | Event::Restart(_) => {}
                Event::Record => world.lose_record(is_decided),
                event => happen(&mut world, event),
            }
            world.drive_replication();
            world.check(2);
            world.check_lease();
        }
        world.free_space();
        outage(&mut world, &[], is_decided);
        prop_assert!(serves(&mut world));
        prop_assert_eq!(world.replication.under_replicated(), 0);
        prop_assert_eq!(world.leaked(), []);
    }
}
