//! The leader's side of recovery, in virtual time, with correct and faulty servers.

use ramkeep_wire::coordinator::{RecoveryReport, Request, TabletState};
use ramkeep_wire::order::{OrderCommand, OrderReply};
use ramkeep_wire::{LogPosition, ServerId, TableId};

use super::world::*;

/// M, whose log B and C hold, B, whose log C and D hold, C and D; a table on all of them.
pub(super) fn cast() -> (World, [ServerId; 4], TableId) {
    let mut world = World::with_servers();
    let [m, b, c, d] = [1, 2, 3, 4].map(|nonce| world.serve(nonce, None));
    world.run(200);
    let table = world.make_table("t");
    world.store_log(m, &[b, c]);
    world.store_log(b, &[c, d]);
    assert!(world.all_served());
    (world, [m, b, c, d], table)
}

pub(super) fn is_lost(world: &World, table: TableId) -> bool {
    let tablets = world.tablets(table);
    let lost = |state| matches!(state, TabletState::Down | TabletState::Recovering);
    tablets.iter().any(|tablet| lost(tablet.state))
}

#[test]
fn a_crashed_masters_tablets_are_replayed_and_served_by_others() {
    let (mut world, [m, b, c, ..], table) = cast();
    world.kill(m);
    world.until("declared crashed", |world| is_lost(world, table));
    assert_eq!(world.holds(b, m), 2, "kept until it is recovered");
    let reports = world.reports();
    assert_eq!(reports.len(), 1);
    assert!(reports[0].master == m && reports[0].tablets == 1 && !reports[0].stuck);
    world.until_served();
    let tablets = world.tablets(table);
    let replayed = tablets.iter().find(|t| t.takeover == LogPosition(1_000));
    assert!(replayed.is_some(), "where the replay began: {tablets:?}");
    assert_eq!(world.ends[&m].segment.0, 6);
    world.until("recovered", |world| world.is_recovered(m));
    world.until("freed", |world| world.holds(b, m) == 0 && world.holds(c, m) == 0);
    assert!(world.reports().is_empty());
    let recovered = world.status().recovered;
    assert!(recovered.len() == 1 && recovered[0].master == m);
    let moments = recovered[0].moments;
    let walked = [
        moments.fenced_us,
        moments.end_us,
        moments.planned_us,
        moments.replayed_us,
        moments.committed_us,
        Some(recovered[0].since_us),
    ];
    assert!(walked.is_sorted() && walked[0].is_some(), "{walked:?}");
}

#[test]
fn a_new_leader_continues_a_recovery_from_any_step() {
    for after in (0..900).step_by(20) {
        let (mut world, [m, ..], _) = cast();
        world.kill(m);
        world.run(after);
        world.restart();
        world.until_recovered(&[m]);
    }
}

#[test]
fn another_replays_when_a_recovery_master_crashes() {
    let (mut world, [m, ..], table) = cast();
    world.behave(&Behaviour::Goes);
    world.kill(m);
    let replaying = |world: &World| {
        let record = world.state().recoveries().by_master(m)?;
        let part = record.partitions.first()?;
        Some((part.by, part.attempt))
    };
    world.until("replayed", |world| replaying(world).is_some());
    world.run(200);
    let (first, attempt) = replaying(&world).unwrap();
    assert_eq!(attempt, 1);
    // Its own log: all others have it.
    let others: Vec<_> = world.servers.keys().copied().collect();
    let others: Vec<_> = others.into_iter().filter(|s| ![m, first].contains(s)).collect();
    world.servers.values_mut().for_each(|fake| {
        let own = fake.replicas.iter().any(|(info, _)| info.master == first);
        if own {
            fake.replicas.retain(|(info, _)| info.master != first);
        }
    });
    world.store_log(first, &others);
    world.kill(first);
    world.until("given to another", |world| {
        replaying(world).is_some_and(|(by, attempt)| by != first && attempt > 1)
    });
    world.behave(&Behaviour::Recovers);
    world.until("all served", World::all_served);
    world.until("recovered", |world| world.is_recovered(m) && world.is_recovered(first));
    let owners: Vec<_> = world.tablets(table).iter().map(|t| t.owner).collect();
    assert!(!owners.contains(&m) && !owners.contains(&first));
}

#[test]
fn one_who_was_given_up_is_not_listened_to() {
    let (mut world, [m, ..], table) = cast();
    world.behave(&Behaviour::Cannot("no memory".into()));
    world.kill(m);
    world.until("given to a second", |world| {
        let record = world.state().recoveries().by_master(m);
        record.is_some_and(|record| record.attempts > 1)
    });
    let reports = world.reports();
    assert_eq!(reports.len(), 1, "{reports:?}");
    let (first, order) = world
        .servers
        .iter()
        .find_map(|(id, fake)| {
            let order = fake.recoveries.first()?;
            (order.attempt == 1).then(|| (*id, order.clone()))
        })
        .unwrap();
    let positions = order.tablets.iter().map(|_| LogPosition(77)).collect();
    let late = OrderReply::Recovered(positions);
    let order = OrderCommand::Recover(order);
    world.reply(ALONE, first, &order, late);
    assert!(is_lost(&world, table));
    // All had their turn, and say why they can't.
    world.run(100);
    let reports = world.reports();
    assert!(reports[0].stuck && reports[0].phase.contains("no memory"), "{reports:?}");
    let attempts = |world: &World| {
        let record = world.state().recoveries().by_master(m);
        record.map(|record| record.attempts)
    };
    let before = attempts(&world).unwrap();
    world.run(5_000);
    let after = attempts(&world).unwrap();
    assert!(after > before, "each is tried again");
    assert!(after - before <= 20, "at its own pace: {before} to {after}");
    world.behave(&Behaviour::Recovers);
    world.until_served();
    let tablets = world.tablets(table);
    assert!(tablets.iter().all(|t| t.takeover != LogPosition(77)));
}

#[test]
fn two_masters_that_crash_are_both_recovered() {
    let (mut world, [m, b, ..], _) = cast();
    world.kill(m);
    world.kill(b);
    world.until_recovered(&[m, b]);
    assert_eq!(world.ends.len(), 2);
}

/// M and B crash together. The most recoveries that were planned at a time until both are done.
fn planned_together(frames: u32) -> usize {
    let (mut world, [m, b, ..], _) = cast();
    world.servers.values_mut().for_each(|fake| fake.frames = frames);
    world.run(200);
    world.kill(m);
    world.kill(b);
    let mut most = 0;
    world.until("recovered", |world| {
        most = most.max(world.state().recoveries().iter().count());
        world.all_served() && world.is_recovered(m) && world.is_recovered(b)
    });
    most
}

#[test]
fn logs_are_replayed_one_after_the_other_when_frames_are_short() {
    assert_eq!(planned_together(1_000), 2);
    assert_eq!(planned_together(4), 1);
}

#[test]
fn a_recovery_that_waits_for_frames_says_for_whom() {
    let (mut world, [m, b, ..], _) = cast();
    for fake in world.servers.values_mut() {
        fake.frames = 0;
        fake.behaviour = Behaviour::Goes;
    }
    world.run(200);
    world.kill(m);
    world.kill(b);
    world.run(2_000);
    let reports = world.reports();
    let waits = reports.iter().filter(|r| r.phase.contains("waiting for the recovery"));
    let waits: Vec<_> = waits.collect();
    assert!(waits.len() == 1 && !waits[0].stuck, "{reports:?}");
    let lacks = |r: &&RecoveryReport| r.stuck && r.phase.contains("has only 1: start 1 more");
    assert_eq!(reports.iter().filter(lacks).count(), 1, "{reports:?}");
}

/// M dies, and had more than all others have room for.
pub(super) fn die_too_large(world: &mut World, m: ServerId) {
    for fake in world.servers.values_mut() {
        fake.free = 100 << 20;
    }
    world.server(m).live = 600 << 20;
    world.run(200);
    world.kill(m);
    world.run(2_000);
}

#[test]
fn without_memory_for_it_a_log_is_not_given_out_until_somebody_has_some() {
    let (mut world, [m, ..], table) = cast();
    die_too_large(&mut world, m);
    let report = world.reports().remove(0);
    assert!(report.stuck && report.phase.contains("of memory"), "{report:?}");
    assert!(is_lost(&world, table) && !world.ends.contains_key(&m));
    world.serve(9, None);
    world.until_served();
}

#[test]
fn masters_that_are_about_to_join_get_their_share() {
    let (mut world, [m, b, ..], _) = cast();
    // Two more, one of them ready a while later.
    let joining = world.serve_joining(9);
    world.run(1);
    world.kill(m);
    world.kill(b);
    world.until("declared crashed", |world| world.state().tables().lost().count() > 1);
    world.run(300);
    assert!(world.ends.is_empty(), "they wait for one that joins");
    world.run(2_000);
    assert!(!world.ends.is_empty(), "but not for ever");
    world.server(joining).joins = false;
    world.until_served();
}

#[test]
fn a_damaged_head_is_set_aside_and_shown_and_the_next_copy_is_read() {
    let (mut world, [m, b, c, ..], _) = cast();
    for (at, server) in [b, c].into_iter().enumerate() {
        let fake = world.server(server);
        let heads = fake.replicas.iter_mut();
        let mut heads = heads.filter(|(info, _)| info.master == m && !info.closed);
        let (info, bytes) = heads.next().unwrap();
        bytes[60] ^= 1;
        if at == 1 {
            // One that is shorter by its certificate's word alone is not believed either.
            info.length -= 1;
            bytes.pop();
        }
    }
    world.kill(m);
    world.run(1_500);
    let report = world.reports().remove(0);
    assert!(report.stuck, "{report:?}");
    assert!(report.phase.contains("damaged replicas: segment 6"), "{report:?}");
    let damaged = world.status().damaged;
    let liars: Vec<_> = damaged.iter().map(|found| found.backup).collect();
    assert_eq!(liars.len(), 2, "{damaged:?}");
    assert!(liars.contains(&b) && liars.contains(&c), "{damaged:?}");
    let fake = world.server(b);
    let mut heads = fake.replicas.iter_mut();
    let (info, bytes) = heads.find(|(i, _)| i.master == m && !i.closed).unwrap();
    bytes[60] ^= 1;
    // The same replica is not read twice; a whole one at another backup is.
    let moved = (*info, bytes.clone());
    let other = world.serve(8, None);
    world.server(other).replicas.push(moved);
    world.until_served();
}

#[test]
fn a_backup_that_dies_while_it_is_asked_is_left_out() {
    let (mut world, [m, b, _, d], _) = cast();
    world.kill(m);
    world.kill(d);
    world.store_log(d, &[b]);
    world.until_recovered(&[m, d]);
}

#[test]
fn a_backup_that_joins_during_a_search_is_asked_once_it_refuses_the_master() {
    let (mut world, [m, ..], table) = cast();
    world.kill(m);
    world.until("declared crashed", |world| is_lost(world, table));
    world.run(20);
    // The test world rejects any earlier query.
    world.serve_unaware(9);
    world.until_served();
}

#[test]
fn a_table_in_recovery_can_be_dropped() {
    let (mut world, [m, ..], table) = cast();
    let kept = world.make_table("kept");
    world.behave(&Behaviour::Goes);
    world.kill(m);
    world.until("replayed", |world| world.state().recoveries().by_master(m).is_some());
    world.ask(Request::ForceDrop(table));
    world.until("gone", |world| world.state().table(table).is_none());
    world.behave(&Behaviour::Recovers);
    world.until_recovered(&[m]);
    assert!(!is_lost(&world, kept));
}

#[test]
fn nobody_to_replay_is_said_so() {
    let mut world = World::with_servers();
    let m = world.serve(1, None);
    world.run(200);
    let table = world.make_table("t");
    world.kill(m);
    world.run(1_500);
    assert!(is_lost(&world, table));
    let report = world.reports().remove(0);
    assert!(report.stuck && report.phase.contains("no backup"), "{report:?}");
    let b = world.serve(2, None);
    world.store_log(m, &[b]);
    world.until_served();
}
