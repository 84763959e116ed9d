//! Recoveries after an operator has given segments up.

use ramkeep_wire::order::{LogEnd, OrderReply, RecoveryOrder};

use super::crash::{OBJECTS, crashed};
use crate::rig::{Backup, Rig};

/// Recovers, and tells how many objects there are then.
fn objects_after(rig: &mut Rig, order: &RecoveryOrder) -> u64 {
    let reply = rig.recover(order);
    assert!(matches!(reply, OrderReply::Recovered(_)), "{reply:?}");
    let safe_version = |rig: &Rig| rig.store().writer().log().safe_version();
    let safe = safe_version(rig);
    assert!(safe.0 < 1 << 40, "{safe:?} is given out before the tablets");
    let ranges: Vec<_> = order.tablets.iter().map(|lost| lost.range).collect();
    rig.store().take_tablets(&ranges).unwrap();
    let safe = safe_version(rig);
    assert_eq!(safe.0 > 1 << 40, order.given_up.is_some(), "{safe:?}");
    rig.store().stats().objects
}

#[test]
fn a_segment_that_was_given_up_is_left_out_unless_it_is_there_after_all() {
    let (copies, mut order) = crashed();
    let mut rest = copies.clone();
    let missing = rest.remove(1);
    let mut rig = Rig::recovering([(2, Backup::with(&rest))]);
    order.given_up = Some(vec![missing.0.segment]);
    let left = objects_after(&mut rig, &order);
    assert!(0 < left && left < OBJECTS, "{left}");

    let mut rig = Rig::recovering([(2, Backup::with(&copies))]);
    assert_eq!(objects_after(&mut rig, &order), OBJECTS);

    // Another one is not left out for it.
    let mut rig = Rig::recovering([(2, Backup::with(&rest[1..]))]);
    let reason = rig.fail(&order);
    assert!(reason.contains(&format!("segment {} ", rest[0].0.segment)), "{reason}");
}

#[test]
fn a_closed_segment_is_the_end_once_what_came_after_it_was_given_up() {
    let (copies, mut order) = crashed();
    let (_, left) = copies.split_last().unwrap();
    let (last, _) = left.last().unwrap();
    assert!(last.closed);
    order.end = LogEnd {
        segment: last.segment,
        length: last.length,
        certificate: last.certificate,
        ..LogEnd::NOTHING
    };
    order.given_up = Some(vec![]);
    let mut rig = Rig::recovering([(2, Backup::with(left))]);
    let found = objects_after(&mut rig, &order);
    assert!(0 < found && found < OBJECTS, "{found}");

    let mut damaged = left.to_vec();
    damaged.last_mut().unwrap().1[500] ^= 4;
    let mut rig = Rig::recovering([(2, Backup::with(&damaged))]);
    assert!(rig.fail(&order).contains("damaged on server 2"));
}

#[test]
fn of_a_log_that_left_nothing_empty_tablets_come_back() {
    let (_, mut order) = crashed();
    order.end = LogEnd::NOTHING;
    order.given_up = Some(vec![]);
    let mut rig = Rig::recovering([(2, Backup::with([]))]);
    assert_eq!(objects_after(&mut rig, &order), 0);
}
