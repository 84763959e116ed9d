//! Recoveries that lack parts of a log, until a backup returns or an operator accepts the loss.

use ramkeep_wire::coordinator::{
    AcceptedLoss, Answer, Loss, LossKind, LossRecord, Refused, Request,
};
use ramkeep_wire::{LogPosition, SegmentId, ServerId, TableId};

use super::recovery::{cast, is_lost};
use super::world::*;

/// B alone has the closed segment, C the head; B dies, and M once that is recovered.
fn lose_with_b(world: &mut World, m: ServerId, b: ServerId, c: ServerId) {
    for (server, segment) in [(b, 5), (c, 6)] {
        let fake = world.server(server);
        fake.replicas.retain(|(info, _)| info.master != m || info.segment.0 == segment);
    }
    world.kill(b);
    world.until("B is recovered", |world| world.is_recovered(b));
    world.kill(m);
}

#[test]
fn a_missing_segment_keeps_tablets_down_until_its_backup_comes_back() {
    let (mut world, [m, b, c, ..], table) = cast();
    lose_with_b(&mut world, m, b, c);
    let mut stuck = None;
    for _ in 0..3_000 {
        world.run(1);
        stuck = world.reports().into_iter().find(|report| report.stuck);
        if stuck.is_some() {
            break;
        }
    }
    let stuck = stuck.expect("it says that it can't go on");
    assert!(stuck.phase.contains("segment 5") && stuck.phase.contains("server 2"), "{stuck:?}");
    world.run(2_000);
    assert!(is_lost(&world, table) && !world.ends.contains_key(&m));
    // B's frames are in memory still, and its process is started again.
    let kept = std::mem::take(&mut world.server(b).replicas);
    let again = world.serve(9, Some(b));
    let fake = world.server(again);
    fake.replicas = kept;
    fake.replicas.iter_mut().for_each(|(info, _)| info.inherited = true);
    world.until_served();
    assert!(world.ends.contains_key(&m));
}

pub(super) fn accept(world: &mut World, master: ServerId, loss: Loss) -> Answer {
    world.answer(Request::AcceptLoss(AcceptedLoss { master, loss }))
}

/// What `master` lacks, once that is known.
pub(super) fn missing(world: &mut World, master: ServerId) -> Loss {
    for _ in 0..3_000 {
        world.run(1);
        let reports = world.reports();
        let of_master = reports.into_iter().find(|report| report.master == master);
        if let Some(missing) = of_master.and_then(|report| report.missing) {
            return missing;
        }
    }
    panic!("nothing is known to be missing: {:?}", world.reports());
}

#[test]
fn an_operator_who_names_just_what_is_missing_brings_back_what_is_left() {
    let (mut world, [m, b, c, ..], table) = cast();
    lose_with_b(&mut world, m, b, c);
    let known = missing(&mut world, m);
    let right = Loss { dead: vec![b], segments: vec![SegmentId(5)], tail: None };
    assert_eq!(known, right);
    let wrong = [
        Loss::default(),
        Loss { dead: vec![], ..right.clone() },
        Loss { dead: vec![b, c], ..right.clone() },
        Loss { segments: vec![SegmentId(4), SegmentId(5)], ..right.clone() },
        Loss { tail: Some(LogPosition::ZERO), ..right.clone() },
    ];
    for wrong in wrong {
        let answer = accept(&mut world, m, wrong);
        assert!(
            matches!(&answer, Answer::Refused(Refused::Invalid(why)) if why.contains("segment 5")),
            "{answer:?}"
        );
    }
    let answer = accept(&mut world, c, right.clone());
    assert!(matches!(answer, Answer::Refused(_)), "C lives: {answer:?}");
    world.run(1_000);
    assert!(is_lost(&world, table) && world.status().losses.is_empty());

    assert_eq!(accept(&mut world, m, right.clone()), Answer::Noted);
    assert_eq!(accept(&mut world, m, right.clone()), Answer::Noted, "again");
    // A new leader continues, and reports the accepted loss.
    world.restart();
    world.until_served();
    let mut orders = world.servers.values().flat_map(|fake| &fake.recoveries);
    let of_m = orders.find(|order| order.master == m).unwrap();
    assert_eq!(of_m.given_up, Some(vec![SegmentId(5)]));
    let losses = world.status().losses;
    assert_eq!(losses.len(), 1);
    assert!(losses[0].master == m && losses[0].loss == right);
    let tables = vec!["t".into()];
    let record = LossRecord { master: m, kind: LossKind::Segments, tables, more_tables: 0 };
    assert_eq!(world.answer(Request::LossRecords), Answer::LossRecords(vec![record]));
}

/// M's log is planned, and being replayed without end.
fn being_replayed() -> (World, ServerId, TableId) {
    let (mut world, [m, ..], table) = cast();
    world.behave(&Behaviour::Goes);
    world.kill(m);
    world.until("replayed", |world| {
        let fakes = world.servers.values();
        fakes.map(|fake| fake.recoveries.len()).sum::<usize>() > 0
    });
    (world, m, table)
}

/// No backup has this segment of M any more, or has any.
fn lose(world: &mut World, m: ServerId, segment: Option<u64>) {
    for fake in world.servers.values_mut() {
        fake.replicas.retain(|(info, _)| {
            info.master != m || segment.is_some_and(|lost| info.segment.0 != lost)
        });
        fake.behaviour = Behaviour::Cannot("no backup has it".into());
    }
}

#[test]
fn a_segment_that_is_lost_while_it_is_replayed_can_be_given_up() {
    let (mut world, m, table) = being_replayed();
    lose(&mut world, m, Some(5));
    let right = Loss { segments: vec![SegmentId(5)], ..Loss::default() };
    assert_eq!(missing(&mut world, m), right);
    let tried = world.state().recoveries().by_master(m).unwrap().attempts;
    assert_eq!(accept(&mut world, m, right), Answer::Noted);
    world.behave(&Behaviour::Recovers);
    world.until_served();
    let mut orders = world.servers.values().flat_map(|fake| &fake.recoveries);
    let last = orders.find(|order| order.given_up.is_some()).unwrap();
    assert!(last.attempt > tried, "no try has the number of an earlier one");
    assert_eq!(last.given_up, Some(vec![SegmentId(5)]));
    assert!(!is_lost(&world, table));
}

#[test]
fn an_end_that_is_lost_after_it_was_decided_can_be_given_up_with_the_rest() {
    let (mut world, m, _) = being_replayed();
    lose(&mut world, m, None);
    let right = Loss { tail: Some(LogPosition::ZERO), ..Loss::default() };
    assert_eq!(missing(&mut world, m), right);
    world.restart();
    assert_eq!(missing(&mut world, m), right, "whoever leads");
    assert_eq!(accept(&mut world, m, right), Answer::Noted);
    world.ends.remove(&m);
    world.behave(&Behaviour::Recovers);
    world.until_served();
    world.until("recovered", |world| world.is_recovered(m));
}

#[test]
fn when_all_backups_lose_the_decided_end_an_operator_accepts_the_next_longest_replica() {
    for new_leader in [false, true] {
        let (mut world, [m, _, c, ..], _) = cast();
        world.store_more(m, c);
        world.behave(&Behaviour::Goes);
        world.kill(m);
        let ordered = |world: &World| -> Vec<(u32, u32)> {
            let orders = world.servers.values().flat_map(|fake| &fake.recoveries);
            let own = orders.filter(|order| order.master == m);
            own.map(|order| (order.end.length, order.attempt)).collect()
        };
        world.until("replayed", |world| !ordered(world).is_empty());
        let before = ordered(&world);
        for fake in world.servers.values_mut() {
            fake.replicas.retain(|(info, _)| info.master != m || info.length != before[0].0);
            fake.behaviour = Behaviour::Cannot("no backup has the end".into());
        }
        if new_leader {
            world.restart();
        }
        let loss = missing(&mut world, m);
        assert!(loss.tail.is_some_and(|tail| tail.offset() < before[0].0), "{loss:?}");
        assert!(ordered(&world).iter().all(|order| order.0 == before[0].0));
        world.loses_ends = true;
        assert_eq!(accept(&mut world, m, loss), Answer::Noted);
        world.until("planned again", |world| {
            ordered(world).iter().any(|order| order.0 < before[0].0)
        });
        world.behave(&Behaviour::Recovers);
        world.until_recovered(&[m]);
        let tried = before.iter().map(|order| order.1).max();
        let shorter = ordered(&world);
        let mut shorter = shorter.iter().filter(|order| order.0 < before[0].0);
        assert!(shorter.all(|order| Some(order.1) > tried), "tries of the old plan are over");
    }
}

#[test]
fn a_replay_that_fails_for_another_reason_offers_no_loss() {
    let (mut world, m, _) = being_replayed();
    world.behave(&Behaviour::Cannot("no memory".into()));
    world.run(3_000);
    let report = world.reports().remove(0);
    assert!(report.stuck && report.missing.is_none(), "{report:?}");
    let answer = accept(&mut world, m, Loss { tail: Some(LogPosition::ZERO), ..Loss::default() });
    assert!(matches!(answer, Answer::Refused(_)), "{answer:?}");
}

#[test]
fn a_log_whose_backups_are_all_lost_comes_back_empty_once_they_are_asserted_dead() {
    let (mut world, [m, b, c, d], table) = cast();
    world.store_log(c, &[d]);
    for dead in [m, b, c] {
        world.kill(dead);
    }
    // B's log is with D; M's is nowhere.
    let known = missing(&mut world, m);
    let all = Loss { dead: vec![b, c], segments: vec![], tail: Some(LogPosition::ZERO) };
    assert_eq!(known, all);
    let only_one = Loss { dead: vec![b], ..all.clone() };
    let answer = accept(&mut world, m, only_one);
    assert!(matches!(answer, Answer::Refused(_)), "{answer:?}");
    assert_eq!(accept(&mut world, m, all), Answer::Noted);
    world.until("M is given up", |world| world.is_recovered(m));
    assert!(world.tablets(table).iter().all(|tablet| tablet.owner != m));
}
