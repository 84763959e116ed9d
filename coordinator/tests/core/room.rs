//! A partition that does not fit is cut again, or waits for room (rule `check-room-before-replay`).

use ramkeep_coordinator::limits::RESERVED_TABLETS;
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{Answer, Request, ShortageKind};
use ramkeep_wire::memory::MemoryAccount;

use super::recovery::{cast, die_too_large, is_lost};
use super::world::*;

/// Sets the true size of M's log. Its last report gave a smaller size, or none.
fn begin(
    takes: u64,
    reported: u64,
    free: [u64; 3],
) -> (World, [ServerId; 4], ramkeep_wire::TableId) {
    let (mut world, all, table) = cast();
    let [m, b, c, d] = all;
    world.behave(&Behaviour::Takes(takes));
    for (server, free) in [b, c, d].into_iter().zip(free) {
        world.server(server).free = free;
    }
    world.server(m).live = reported;
    world.run(300);
    world.kill(m);
    world.until("declared crashed", |world| is_lost(world, table));
    (world, all, table)
}

pub(super) fn attempts(world: &World) -> usize {
    let numbers = world.servers.values().flat_map(|fake| &fake.recoveries);
    let mut numbers: Vec<_> = numbers.map(|recovery| recovery.attempt).collect();
    numbers.sort_unstable();
    numbers.dedup();
    numbers.len()
}

#[test]
pub(crate) fn what_does_not_fit_is_cut_as_the_room_is() {
    let free = [100_000, 60_000, 55_000];
    let (mut world, ..) = begin(190_000, 70_000, free);
    world.until_served();
    assert_eq!(attempts(&world), 1 + 3, "one in vain, then one for each");
}

#[test]
fn only_the_first_try_goes_by_an_estimate() {
    for failure in [Behaviour::Takes(190_000), Behaviour::Cannot("full".into())] {
        let (mut world, ..) = begin(190_000, 64_000, [100_000, 90_000, 80_000]);
        world.behave(&failure);
        world.until("tried again", |world| attempts(world) > 2);
        let all = world.servers.values().flat_map(|fake| &fake.estimates);
        let all = Vec::from_iter(all.map(|(attempt, estimate)| (*attempt, estimate.bytes)));
        assert_eq!(all, [(1, 68_000)], "the report and a sixteenth");
    }
}

#[test]
fn what_fits_nowhere_waits_for_room_and_says_so() {
    let (mut world, [_, b, ..], table) = begin(600_000, 70_000, [100_000, 60_000, 55_000]);
    world.run(20_000);
    assert_eq!(attempts(&world), 1, "nobody tries in vain");
    let reports = world.reports();
    assert!(reports[0].stuck, "{reports:?}");
    for part in ["take 585 KiB", "3 masters have room for 209 KiB", "another server"] {
        assert!(reports[0].phase.contains(part), "{part}: {reports:?}");
    }
    world.server(b).free = 700_000;
    world.until_served();
    assert!(!is_lost(&world, table) && attempts(&world) == 2);
}

#[test]
pub(crate) fn a_recovery_master_that_lacks_frames_for_a_while_gives_its_part_to_another() {
    let (mut world, [m, b, c, d], _) = cast();
    world.behave(&Behaviour::Goes);
    world.run(300);
    world.kill(m);
    let planned = |world: &World| Some(world.state().recoveries().by_master(m)?.partitions[0].by);
    world.until("planned", |world| planned(world).is_some());
    let first = planned(&world).unwrap();
    let full = [b, c, d].into_iter().find(|server| *server != first).unwrap();
    world.server(full).frames = 0;
    world.run(1_500);
    assert_eq!(planned(&world), Some(first), "it may be for a moment");
    let report = world.reports().remove(0);
    let lacks =
        format!("server {first} needs free frames on 2 other servers, but finds them on only 1");
    assert!(report.stuck && report.phase.contains(&lacks), "{report:?}");
    let shortages = world.status().shortages;
    assert!(
        shortages.iter().any(|shortage| shortage.is_now && shortage.server == first),
        "{shortages:?}"
    );
    world.behave(&Behaviour::Recovers);
    // The full one finds frames for its copies on the others.
    world.server(first).behaviour = Behaviour::Goes;
    world.until_served();
    assert!(!world.server(full).recoveries.is_empty());
}

#[test]
fn frames_that_are_kept_for_recoveries_are_none_for_writing() {
    let (mut world, [m, b, c, d], _) = cast();
    world.run(300);
    let is_said = |world: &mut World| {
        let mut shortages = world.status().shortages.into_iter();
        shortages.any(|shortage| {
            shortage.is_now && shortage.server == m && shortage.kind == ShortageKind::Frames
        })
    };
    assert!(!is_said(&mut world));
    for server in [b, c, d] {
        world.server(server).kept = 1_000;
    }
    world.run(300);
    assert!(is_said(&mut world));
}

#[test]
fn what_would_be_lacking_should_the_fullest_die_is_said_before() {
    let (mut world, [m, b, c, d], _) = cast();
    world.run(300);
    assert_eq!(world.status().shortages, []);
    world.server(m).live = 300 << 20;
    for recovery_master in [b, c, d] {
        world.server(recovery_master).free = 90 << 20;
    }
    world.run(300);
    let shortages = world.status().shortages;
    assert!(
        shortages.len() == 1 && shortages[0].server == m && !shortages[0].is_now,
        "{shortages:?}"
    );
    assert!(shortages[0].text.contains("room for 270 MiB"), "{shortages:?}");
    world.kill(d);
    world.run(1_000);
    let kinds: Vec<_> = world.status().shortages.iter().map(|shortage| shortage.kind).collect();
    assert_eq!(kinds, [ShortageKind::Memory, ShortageKind::Backups]);
}

#[test]
fn a_master_that_still_joins_is_no_room_for_a_recovery() {
    let (mut world, [m, b, c, d], _) = cast();
    world.server(m).live = 300 << 20;
    for recovery_master in [b, c, d] {
        world.server(recovery_master).free = 90 << 20;
    }
    let new = world.serve_joining(5);
    world.server(new).free = 1 << 30;
    world.run(300);
    let shortages = world.status().shortages;
    assert!(shortages[0].text.contains("room for 270 MiB"), "{shortages:?}");
    world.server(new).joins = false;
    world.run(300);
    assert_eq!(world.status().shortages, []);
}

#[test]
fn frames_of_its_own_backup_are_none_for_the_only_master_with_memory() {
    let (mut world, [m, b, c, d], _) = cast();
    world.server(m).live = 100 << 20;
    world.server(b).free = 1 << 30;
    world.server(c).free = 0;
    world.server(d).free = 0;
    world.server(d).frames = 8;
    world.run(300);
    let shortages = world.status().shortages;
    let mut of_m = shortages.iter().filter(|shortage| shortage.server == m && !shortage.is_now);
    assert!(
        of_m.any(|shortage| shortage.text.contains("too few on their backups")),
        "{shortages:?}"
    );
}

#[test]
fn what_a_drop_leaves_is_tried_whatever_its_master_had() {
    let (mut world, [m, ..], table) = cast();
    let kept = world.make_table("kept");
    world.behave(&Behaviour::Fills([(table, 310 << 20), (kept, 290 << 20)].into()));
    die_too_large(&mut world, m);
    assert!(world.reports()[0].stuck && is_lost(&world, kept));
    world.ask(Request::ForceDrop(table));
    world.until_recovered(&[m]);
    assert!(!is_lost(&world, kept));
}

#[test]
#[ignore = "slow"]
fn recoveries_leave_the_kept_tablets_to_those_that_must_cut() {
    let (mut world, [m, ..], _) = cast();
    let room = |world: &World| world.state().tables().spare_tablets();
    // Each table takes three spare tablets.
    let mut names = (0..RESERVED_TABLETS / 3).map(|number| number.to_string());
    while names.len() > 0 {
        for name in names.by_ref().take(16) {
            world.ask(create(&name, None));
        }
        world.run(4);
    }
    assert_eq!(room(&world), RESERVED_TABLETS);
    let before = room(&world);
    world.run(300);
    world.kill(m);
    world.until_recovered(&[m]);
    assert_eq!(room(&world), before, "no tablet was cut");
}

planted::caught! {
    ramkeep_coordinator::mutants::ESTIMATE_AGAIN => only_the_first_try_goes_by_an_estimate,
}

#[test]
fn the_forecast_and_the_headroom_end_where_a_log_outgrows_its_plan() {
    const PLANNED_LOG: u64 = 4 << 20;
    let (mut world, all, _) = cast();
    world.run(300);
    let mut with_data = |bytes| {
        for server in all {
            world.server(server).free = 1 << 30;
            world.server(server).live = bytes;
            let report = world.report(server);
            let account = MemoryAccount::from_stats(&report.master.unwrap());
            world.answer(Request::HeartbeatWithPlan(report, Box::new(account), PLANNED_LOG));
        }
        let Answer::Headroom(Some(headroom)) = world.answer(Request::Headroom) else { panic!() };
        let shortages = world.status().shortages.into_iter();
        let of_memory = shortages.filter(|shortage| shortage.kind == ShortageKind::Memory);
        (headroom.memory >> 20, of_memory.map(|shortage| shortage.text).collect::<String>())
    };
    assert_eq!(with_data(2 << 20), (3, String::new()), "nearly 1 MiB more on each of four");
    let (headroom, warning) = with_data(4 << 20);
    assert_eq!(headroom, 0);
    assert!(
        warning.contains("takeover may be slow") && warning.contains("3 MiB more --ram"),
        "{warning}"
    );
}
