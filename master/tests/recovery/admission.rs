//! A replay either gets all the memory that it needs or appends nothing (rule `check-room-before-replay`).

use ramkeep_wire::data::Status;
use ramkeep_wire::indexes::{BY_KEY, Indexes, SortedBy};
use ramkeep_wire::order::{Estimate, LastReport, Order, OrderCommand, OrderReply, RecoveryOrder};
use ramkeep_wire::placement::GrowthLimits;

use super::crash::{OBJECTS, OTHER, crashed, crashed_after, key};
use crate::rig::{Backup, Replica, Rig, TABLE, make_durable};

#[test]
pub(crate) fn what_does_not_fit_is_refused_before_anything_is_appended() {
    let (copies, mut order) = crashed();
    let mut rig = Rig::with_room(6, [(2, Backup::with(&copies))]);
    let began = rig.appended();
    let free = rig.store().stats().room;
    for attempt in 1..4 {
        order.attempt = attempt;
        let reply = rig.recover(&order);
        let OrderReply::NoRoom { needs, room } = reply else {
            panic!("{reply:?}");
        };
        assert!(needs > room && room <= free, "{reply:?}");
        rig.settle();
        assert_eq!(rig.appended(), began, "nothing is left behind");
    }
    // A part of it fits: it is cut by hashes.
    let mut part = order.clone();
    part.attempt += 1;
    part.tablets[0].range.last.0 /= 4;
    let reply = rig.recover(&part);
    assert!(matches!(reply, OrderReply::Recovered(_)), "{reply:?}");
    let found = rig.store().stats().objects;
    assert_eq!(rig.write_other(b"more", 100), Status::Ok, "of {found}");
}

#[test]
fn of_what_was_overwritten_only_what_wins_needs_memory() {
    let (copies, order) = crashed_after(8);
    let log: u64 = copies.iter().map(|copy| u64::from(copy.0.length)).sum();
    let mut rig = Rig::tight([(2, Backup::with(&copies))]);
    let stats = rig.store().stats();
    assert!(log > 2 * stats.room, "{log} {stats:?}");
    rig.succeed(&order);
    assert_eq!(rig.bad().len(), 0);
}

#[test]
fn with_an_estimate_a_log_that_is_larger_than_the_room_is_read_once() {
    let (copies, order) = crashed_after(8);
    let log: u64 = copies.iter().map(|copy| u64::from(copy.0.length)).sum();
    let read = |estimate| {
        let mut rig = Rig::tight([(2, Backup::with(&copies))]);
        rig.replays.estimate = estimate;
        rig.succeed(&order);
        rig.replays.fetched_bytes
    };
    let bytes = log / 7;
    let objects = OBJECTS;
    let once = read(Some(Estimate { bytes, objects }));
    assert!(read(None) > once * 3 / 2, "{once} bytes");
    // What does not fit by the estimate may still fit when it is measured.
    let bytes = u64::MAX;
    assert_eq!(read(Some(Estimate { bytes, objects })), read(None));
}

#[test]
fn a_try_whose_estimate_is_too_low_fails_and_gives_its_memory_back() {
    let (copies, order) = crashed();
    let mut rig = Rig::with_room(6, [(2, Backup::with(&copies))]);
    let before = rig.store().stats();
    rig.replays.estimate = Some(Estimate { bytes: 100, objects: u64::MAX });
    assert!(rig.fail(&order).contains("no memory left"));
    while rig.store().sweep(usize::MAX) {}
    make_durable(rig.store());
    let after = rig.store().stats();
    assert_eq!((after.objects, after.live), (before.objects, before.live));
    assert_eq!(rig.write_other(b"more", 100), Status::Ok);
}

/// No move begins while a table is recovered, so a replay that waited for one would wait for ever.
#[test]
fn a_replay_without_memory_fails_although_clients_would_wait_for_a_move() {
    let (copies, order) = crashed();
    let mut rig = Rig::with_room(6, [(2, Backup::with(&copies))]);
    let limits = GrowthLimits { log_room: 0, slows_inserts: false, may_spread: true };
    let command = OrderCommand::LimitGrowth(limits);
    rig.master.handle_order(Order { ballot: Default::default(), command });
    rig.replays.estimate = Some(Estimate { bytes: 100, objects: u64::MAX });
    let mut replies = (0..2_000).map(|_| {
        rig.settle_a_little();
        rig.order(&order)
    });
    let end = replies.find(|reply| !matches!(reply, OrderReply::Recovering { .. }));
    assert!(
        matches!(&end, Some(OrderReply::CannotRecover(why)) if why.contains("no memory left")),
        "{end:?}"
    );
}

planted::caught! {
    ramkeep_master::mutants::REPLAY_AWAITS_MOVES => a_replay_without_memory_fails_although_clients_would_wait_for_a_move,
}

#[test]
fn the_index_grows_before_the_first_entry_and_shrinks_if_the_entries_do_not_come() {
    let (copies, order) = crashed();
    let mut rig = Rig::roomy([(2, Backup::with(&copies))]);
    let before = rig.store().stats();
    let bytes = 2 << 20;
    let objects = 100_000;
    let last = order.last.map(|last| LastReport { objects, ..last });
    let order = RecoveryOrder { last, ..order };
    rig.replays.estimate = Some(Estimate { bytes, objects });
    rig.succeed(&order);
    assert!(rig.store().stats().index > before.index, "{before:?}");
    while rig.store().sweep(usize::MAX) {}
    assert_eq!(rig.store().stats().index, before.index);
}

#[test]
pub(crate) fn what_is_promised_to_a_replay_no_client_takes() {
    let (copies, order) = crashed();
    let mut rig = Rig::tight([(2, Backup::with(&copies))]);
    let began = rig.appended();
    let mut number = 1_000;
    let mut reply = rig.order(&order);
    let mut refused = 0;
    while matches!(reply, OrderReply::Recovering { .. }) {
        rig.settle_a_little();
        let replays = rig.appended() != began;
        while replays && refused == 0 {
            make_durable(rig.store());
            number += 1;
            refused += usize::from(rig.write_other(&key(number), 100) == Status::OutOfMemory);
        }
        reply = rig.order(&order);
    }
    assert!(refused > 0, "clients took all that was left");
    assert!(matches!(reply, OrderReply::Recovered(_)), "{reply:?}");
    rig.succeed(&order);
    // What all of it needs is kept: everything can be removed.
    assert!(rig.store().stats().objects > OBJECTS);
}

#[test]
fn however_short_memory_is_it_is_refused_whole_or_replayed_whole() {
    let (copies, order) = crashed_after(3);
    let mut done = [0, 0];
    for segments in 2..30 {
        let mut rig = Rig::with_room(segments, [(2, Backup::with(&copies))]);
        let began = rig.appended();
        match rig.recover(&order) {
            OrderReply::NoRoom { .. } => {
                done[0] += 1;
                assert_eq!(rig.appended(), began, "{segments}");
            }
            OrderReply::Recovered(_) => {
                done[1] += 1;
                rig.succeed(&order);
            }
            reply => panic!("{segments}: {reply:?}"),
        }
    }
    assert!(done[0] > 3 && done[1] > 3, "{done:?}");
}

/// A rig with `segments` segments of memory, and optionally sorted indexes on both tables. Writes
/// `keys` long keys, or as many as fit.
fn with_long_keys(copies: &[Replica], segments: u64, is_ordered: bool, keys: u64) -> (Rig, u64) {
    let rig = Rig::of_size(segments, 16 << 10, [(2, Backup::with(copies))]);
    let mut indexes = Indexes::default();
    for table in [TABLE, OTHER].into_iter().filter(|_| is_ordered) {
        indexes.add(table, BY_KEY, SortedBy::Key).unwrap();
    }
    rig.store().set_indexes(&indexes);
    let fits = |number: &u64| loop {
        make_durable(rig.store());
        match rig.write_other(format!("{number:0300}").as_bytes(), 0) {
            Status::RetryLater => {}
            status => return status == Status::Ok,
        }
    };
    let written = (0..keys).take_while(fits).count() as u64;
    (rig, written)
}

#[test]
pub(crate) fn a_master_that_clients_have_filled_still_takes_a_small_partition() {
    let (copies, mut order) = crashed();
    let (mut rig, keys) = with_long_keys(&copies, 64, false, u64::MAX);
    order.tablets[0].range.last.0 /= 4;
    let reply = rig.recover(&order);
    assert!(matches!(reply, OrderReply::Recovered(_)), "{reply:?}");
    assert!(rig.store().stats().objects > keys);
}

#[test]
fn what_is_recovered_without_sorted_indexes_is_recovered_with_them() {
    let (copies, order) = crashed();
    let estimate = Estimate { bytes: 28_000, objects: OBJECTS };
    let mut gave_way = 0;
    for segments in (12..22).step_by(2) {
        for estimate in [None, Some(estimate)] {
            let (mut ordered, keys) = with_long_keys(&copies, segments, true, u64::MAX);
            let (mut plain, _) = with_long_keys(&copies, segments, false, keys);
            assert_eq!(ordered.store().stats().room, plain.store().stats().room);
            ordered.replays.estimate = estimate;
            plain.replays.estimate = estimate;
            if matches!(plain.recover(&order), OrderReply::Recovered(_)) {
                ordered.succeed(&order);
                gave_way += ordered.store().index_report().waiting.len().min(1);
            } else {
                assert!(matches!(ordered.recover(&order), OrderReply::NoRoom { .. }));
                assert_eq!(ordered.store().index_report().waiting, [], "it gave way in vain");
            }
        }
    }
    assert!((4..10).contains(&gave_way), "{gave_way}");
}
