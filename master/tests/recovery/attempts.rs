//! How an attempt goes on, is replaced and ends.

use ramkeep_master::recovery::{MAX_RECOVERIES, gather};
use ramkeep_wire::order::{OrderReply, RecoveredTablet, RecoveryOrder};
use ramkeep_wire::{ClientId, EndedClients, HeldAttempt, ServerId};

use super::crash::{OBJECTS, crashed};
use crate::rig::{Backup, Rig, TABLE, make_durable, whole};

/// The order for the same attempt, with more ended client leases.
fn knowing_more(order: &RecoveryOrder) -> RecoveryOrder {
    let next = ClientId(order.ended.below.0 + 1);
    let ended = EndedClients::among(std::iter::empty(), next);
    RecoveryOrder { ended, ..order.clone() }
}

#[test]
fn a_try_goes_on_whatever_is_learned_meanwhile() {
    let (copies, mut order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies)), (3, Backup::with(&copies))]);
    rig.replays.is_durable_late = true;
    let mut replayed = 0;
    for _ in 0..copies.len() {
        order = knowing_more(&order);
        let reply = rig.order(&order);
        let OrderReply::Recovering { segments, .. } = reply else {
            panic!("{reply:?}");
        };
        assert!(segments >= replayed, "{segments} after {replayed}");
        replayed = segments;
        rig.settle_a_little();
    }
    rig.settle();
    make_durable(rig.store());
    assert_eq!(rig.begun(), 1, "replays begun");
    // Nor is what is finished taken away before it is taken over.
    let reply = rig.order(&order);
    let OrderReply::Recovered(positions) = &reply else {
        panic!("{reply:?}");
    };
    order = knowing_more(&order);
    assert_eq!(rig.order(&order), reply);
    rig.settle();
    let recovered = RecoveredTablet { range: whole(TABLE), takeover: positions[0] };
    let taken = rig.store().take_recovered(&[recovered]);
    assert_eq!(taken.as_ref(), Ok(positions));
    order = knowing_more(&order);
    assert_eq!(rig.order(&order), reply, "a late repetition");
    assert_eq!(rig.begun(), 1, "replays begun");
    assert_eq!(rig.store().stats().objects, OBJECTS);
}

#[test]
fn a_higher_attempt_ends_a_lower_one_and_a_lower_one_is_refused() {
    let (copies, mut order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies[1..]))]);
    rig.order(&order);
    let lower = order.clone();
    order.attempt = 2;
    assert!(matches!(rig.order(&order), OrderReply::Recovering { .. }));
    let refused = rig.order(&lower);
    assert!(matches!(refused, OrderReply::CannotRecover(_)), "{refused:?}");
    rig.backups.insert(ServerId(3), Backup::with(&copies));
    order.attempt = 3;
    rig.succeed(&order);
    assert!(
        rig.master.recoveries().is_idle() || matches!(rig.order(&order), OrderReply::Recovered(_))
    );
}

/// A rig in which all is replayed and durable, and nothing is taken; and the attempt.
fn replayed() -> (Rig, RecoveryOrder, HeldAttempt) {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies))]);
    let reply = rig.recover(&order);
    assert!(matches!(reply, OrderReply::Recovered(_)), "{reply:?}");
    let held = rig.master.recoveries().held();
    assert_eq!(held.len(), 1);
    (rig, order, held[0])
}

#[test]
fn what_was_replayed_and_is_wanted_by_nobody_is_swept_once_that_is_known() {
    let (rig, order, held) = replayed();
    assert!(held.takeover.is_some() && held.id == order.id());
    // That its log is recovered does not say that its tablets were taken here.
    let mut list = rig.list();
    list.version.0 += 1;
    list.servers[0].recovered = true;
    rig.master.recoveries().take_list(rig.store(), &list);
    assert_eq!(rig.master.recoveries().held(), [held]);
    rig.master.recoveries().end_obsolete(rig.store(), &[held]);
    assert_eq!(rig.master.recoveries().held(), []);
    rig.sweep();
    let stats = rig.store().stats();
    assert_eq!((stats.objects, stats.live), (0, 0));
    let recovered = RecoveredTablet { range: whole(TABLE), takeover: held.takeover.unwrap() };
    let taken = rig.store().take_recovered(&[recovered]);
    taken.expect_err("it is not here any more");
}

#[test]
fn a_try_ends_by_nothing_that_was_said_before_it_was_finished() {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies))]);
    rig.order(&order);
    let before = rig.master.recoveries().held();
    assert_eq!(before.len(), 1);
    let OrderReply::Recovered(positions) = rig.recover(&order) else {
        panic!("it was not recovered");
    };
    // The report was sent before; it was given out meanwhile.
    rig.master.recoveries().end_obsolete(rig.store(), &before);
    assert_eq!(rig.store().take_tablets(&[whole(TABLE)]), Ok(positions));
    assert_eq!(rig.store().stats().objects, OBJECTS);
    // No verdict removes tablets that were taken.
    let after = rig.master.recoveries().held();
    rig.master.recoveries().end_obsolete(rig.store(), &after);
    rig.sweep();
    assert_eq!(rig.store().stats().objects, OBJECTS);
}

#[test]
fn an_order_waits_for_the_replay_of_another_log_until_the_coordinators_end_that() {
    let (mut rig, order, held) = replayed();
    let other = RecoveryOrder { master: ServerId(77), ..order.clone() };
    assert_eq!(rig.order(&other), OrderReply::NotReady);
    rig.settle();
    rig.sweep();
    assert_eq!(rig.store().stats().objects, OBJECTS);
    rig.master.recoveries().end_obsolete(rig.store(), &[held]);
    assert!(matches!(rig.order(&other), OrderReply::Recovering { .. }));
    // An attempt that is in progress is as safe as a finished one.
    assert_eq!(rig.order(&order), OrderReply::NotReady);
}

#[test]
fn a_try_under_way_that_is_over_appends_nothing_more() {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies))]);
    rig.order(&order);
    rig.settle_a_little();
    let held = rig.master.recoveries().held();
    rig.master.recoveries().end_obsolete(rig.store(), &held);
    assert!(rig.master.recoveries().is_idle());
    let left = rig.appended();
    rig.settle();
    rig.sweep();
    assert_eq!(rig.appended(), left);
    assert_eq!(rig.store().stats().objects, 0);
}

#[test]
fn what_is_under_way_is_bounded() {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering((2..12).map(|id| (id, Backup::with(&copies))));
    for number in 0..=MAX_RECOVERIES as u64 {
        let mut other = order.clone();
        other.master = ServerId(100 + number);
        other.tablets[0].range.table.0 += number as u32;
        let taken = matches!(rig.order(&other), OrderReply::Recovering { .. });
        assert_eq!(taken, number < MAX_RECOVERIES as u64, "recovery {number}");
    }
    let mut rig = Rig::recovering((2..30).map(|id| (id, Backup::with(&copies))));
    rig.succeed(&order);
    assert!(rig.replays.max_in_flight <= gather::MAX_BACKUP_REQUESTS);
    assert!(rig.replays.max_in_flight > 1, "backups are asked at the same time");
}

#[test]
fn recoveries_that_were_given_up_make_room() {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies[1..]))]);
    assert!(matches!(rig.order(&order), OrderReply::Recovering { .. }));
    rig.settle();
    let mut list = rig.list();
    list.version.0 += 1;
    list.servers[0].recovered = true;
    rig.master.recoveries().take_list(rig.store(), &list);
    rig.settle();
    assert!(rig.master.recoveries().is_idle(), "nothing is left to recover");
}

planted::caught! {
    ramkeep_master::mutants::OLD_VERDICTS_END_TRIES => a_try_ends_by_nothing_that_was_said_before_it_was_finished,
    ramkeep_master::mutants::LATE_ORDER_ENDS_REPLAY => an_order_waits_for_the_replay_of_another_log_until_the_coordinators_end_that,
    ramkeep_master::mutants::RESTART_ON_NEWS => a_try_goes_on_whatever_is_learned_meanwhile,
}
