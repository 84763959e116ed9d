//! A recovery master between the coordinator's order and backups of every kind.

mod admission;
mod attempts;
mod crash;
mod losses;
mod throttled;
mod too_new;

use ramkeep_wire::data::Status;
use ramkeep_wire::limits::MAX_CLIENTS_PER_PAGE;
use ramkeep_wire::order::{OrderReply, RecoveryOrder, TabletGrant};
use ramkeep_wire::{ClientId, EndedClients, KeyHash, Micros, SegmentId, ServerId};

use crate::rig::{Backup, Replica, Rig, SEGMENT, TABLE, make_durable, whole};
use crash::{OBJECTS, crashed, crashed_with, forged};

#[test]
fn segments_spread_over_backups_are_recovered_once_all_is_durable() {
    let (copies, order) = crashed();
    let (older, newer) = copies.split_at(copies.len() / 2);
    let mut rig = Rig::recovering([(2, Backup::with(older)), (3, Backup::with(newer))]);
    rig.replays.is_durable_late = true;
    assert_eq!(rig.order(&order), OrderReply::Recovering { segments: 0, of: 0, bytes: 0 });
    rig.settle();
    let all = copies.len() as u32;
    let reply = rig.order(&order);
    assert!(
        matches!(reply, OrderReply::Recovering { segments, of, bytes }
            if segments == all && of == all && bytes > 0),
        "{reply:?}"
    );
    assert!(rig.store().take_tablets(&[TabletGrant { last: KeyHash(9), ..whole(TABLE) }]).is_err());
    make_durable(rig.store());
    rig.succeed(&order);
    assert!(rig.bad().is_empty());
    let again = rig.order(&order);
    assert!(matches!(again, OrderReply::Recovered(_)), "a late repetition: {again:?}");
    assert_eq!(rig.store().stats().objects, OBJECTS);
}

#[test]
fn a_damaged_copy_is_set_aside_reported_and_replaced_by_another() {
    let (copies, order) = crashed();
    for at in [0, copies.len() / 2, copies.len() - 1] {
        let mut damaged = copies.clone();
        // In the part of it that counts.
        damaged[at].1[500] ^= 4;
        let segment = damaged[at].0.segment;
        let mut rig = Rig::recovering([
            (2, Backup::with(&damaged)),
            (3, Backup::with(&damaged)),
            (4, Backup::with(&copies)),
        ]);
        rig.succeed(&order);
        let bad = rig.bad();
        assert!(bad.iter().all(|(backup, id)| *id == segment && *backup != ServerId(4)), "{bad:?}");
        let mut only = Rig::recovering([(2, Backup::with(&damaged))]);
        let reason = only.fail(&order);
        assert!(reason.contains(&format!("segment {segment} ")), "{reason}");
        assert!(reason.contains("damaged on server 2"), "{reason}");
        assert_eq!(only.bad().into_iter().collect::<Vec<_>>(), [(ServerId(2), segment)]);
    }
}

#[test]
fn a_missing_segment_is_named_and_another_try_finds_it() {
    let (copies, mut order) = crashed();
    let mut rest = copies.clone();
    let missing = rest.remove(1);
    let mut rig = Rig::recovering([(2, Backup::with(&rest)), (3, Backup::with(&rest))]);
    let reason = rig.fail(&order);
    let named =
        format!("no backup has an intact copy of segment {} of server 1", missing.0.segment);
    assert!(reason.starts_with(&named), "{reason}");
    rig.settle();
    rig.sweep();
    assert_eq!(rig.store().stats().objects, 0, "what was replayed is swept");
    // Its holder comes back.
    rig.backups.insert(ServerId(9), Backup::with([&missing]));
    order.attempt += 1;
    rig.succeed(&order);
}

#[test]
#[ignore = "long"]
fn a_log_that_was_cleaned_is_recovered_at_any_moment() {
    let mut recovered = 0;
    for times in 10..40 {
        let Some((copies, order)) = crashed_with(60, SEGMENT, times) else {
            continue;
        };
        let has = copies.len() as u64;
        let written = u64::from(times) * OBJECTS;
        assert!(has < written / 15, "{written} objects in {has} segments");
        Rig::recovering([(2, Backup::with(&copies))]).succeed(&order);
        recovered += 1;
    }
    assert!(recovered > 10, "{recovered}");
}

#[test]
fn a_try_that_has_failed_stays_failed_and_appends_nothing_more() {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies[1..]))]);
    let reason = rig.fail(&order);
    rig.settle();
    let left = rig.appended();
    rig.backups.insert(ServerId(3), Backup::with(&copies));
    for _ in 0..3 {
        assert_eq!(rig.fail(&order), reason, "whatever has come since");
        rig.settle();
    }
    assert_eq!(rig.begun(), 1, "replays begun");
    assert_eq!(rig.appended(), left);
}

/// Copies in which one bit of each of these segments is flipped; and those.
fn damaged(copies: &[Replica], which: &[usize]) -> (Vec<Replica>, Vec<SegmentId>) {
    let mut damaged = copies.to_vec();
    for at in which {
        damaged[*at].1[500] ^= 4;
    }
    let segments = which.iter().map(|at| damaged[*at].0.segment);
    let segments = segments.collect();
    (damaged, segments)
}

/// Checks that a recovery names the segments without a good replica and leaves no live data.
/// Returns whether it appended anything.
fn names_all_that_is_damaged(rig: &mut Rig, order: &RecoveryOrder, named: &[SegmentId]) -> bool {
    let began = rig.appended();
    let reply = rig.recover(order);
    let OrderReply::CannotProve { segments, why } = reply else {
        panic!("{reply:?}");
    };
    assert_eq!(segments, named, "{why}");
    let more = format!("nor {} more", named.len() - 1);
    assert!(why.contains(&more), "{why}");
    rig.settle();
    rig.sweep();
    assert_eq!(rig.store().stats().objects, 0);
    let left = rig.appended();
    rig.fail(order);
    rig.settle();
    assert_eq!(rig.appended(), left, "it appends nothing more");
    left > began
}

#[test]
fn all_segments_that_no_copy_proves_are_named_at_once() {
    let (copies, order) = crashed();
    let (mut bad, mut named) = damaged(&copies, &[0, 2]);
    let backups = [(2, Backup::with(&bad)), (3, Backup::with(&bad))];
    let appends = names_all_that_is_damaged(&mut Rig::recovering(backups), &order, &named);
    assert!(appends, "there is room, and nobody knew before");
    // One that is nowhere is known before anything is replayed.
    named.insert(1, bad.remove(1).0.segment);
    let backups = [(2, Backup::with(&bad)), (3, Backup::with(&bad))];
    let appends = names_all_that_is_damaged(&mut Rig::recovering(backups), &order, &named);
    assert!(!appends);
}

#[test]
fn where_memory_is_short_nothing_is_appended_before_all_is_proved() {
    let (copies, order) = crashed();
    Rig::tight([(2, Backup::with(&copies))]).succeed(&order);
    for at in [0, copies.len() / 2, copies.len() - 2] {
        let (bad, named) = damaged(&copies, &[at]);
        let mut rig = Rig::tight([(2, Backup::with(&bad))]);
        let began = rig.appended();
        let mut next = order.clone();
        for attempt in 1..9 {
            next.attempt = attempt;
            let reply = rig.recover(&next);
            let named =
                matches!(&reply, OrderReply::CannotProve { segments, .. } if *segments == named);
            assert!(named, "{reply:?}");
            rig.settle();
            assert_eq!(rig.appended(), began, "nothing is left behind");
        }
        // A copy comes, and there is still room.
        rig.backups.insert(ServerId(3), Backup::with(&copies));
        next.attempt += 1;
        rig.succeed(&next);
    }
}

#[test]
fn what_clients_write_holds_up_no_replay() {
    let (copies, order) = crashed();
    let mut rig = Rig::roomy([(2, Backup::with(&copies))]);
    // A replay waits for its own bytes to become durable, but not for those of clients.
    assert_eq!(rig.write_other(b"large", 1_000_000), Status::Ok);
    assert_eq!(rig.write_other(b"large", 900_000), Status::Ok);
    rig.order(&order);
    rig.settle();
    assert_eq!(rig.replays.waited, 0);
    rig.succeed(&order);
}

#[test]
fn however_often_it_fails_memory_is_left_for_what_is_served() {
    let (copies, mut order) = crashed();
    let bytes: u64 = copies.iter().map(|copy| u64::from(copy.0.length)).sum();
    let (bad, _) = damaged(&copies, &[0]);
    let mut rig = Rig::recovering([(2, Backup::with(&bad))]);
    for attempt in 1..20 {
        order.attempt = attempt;
        rig.fail(&order);
        rig.settle();
        rig.sweep();
    }
    let stats = rig.store().stats();
    let free = stats.memory - stats.used - stats.reserved;
    // In segments as small as these digests take as much as what is replayed.
    let least = stats.memory / 8 - bytes;
    assert!(free >= least, "{free} {least} {stats:?}");
}

#[test]
fn tablets_are_recovered_only_once_it_is_known_which_clients_have_ended() {
    let (copies, mut order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies))]);
    let next = ClientId(MAX_CLIENTS_PER_PAGE as u64 + 100);
    let page = |from: u64| {
        let living = (from.max(1)..next.0).map(ClientId);
        EndedClients::page(ClientId(from), living, next)
    };
    let first = page(0);
    let last = page(MAX_CLIENTS_PER_PAGE as u64 + 1);
    assert!(first.below < next && last.below == next);
    // The last one alone leaves a gap.
    for ended in [last.clone(), first] {
        order.ended = ended;
        for _ in 0..3 {
            let reply = rig.order(&order);
            assert!(matches!(reply, OrderReply::Recovering { .. }), "{reply:?}");
            rig.settle();
        }
    }
    order.ended = last;
    rig.succeed(&order);
    assert_eq!(rig.begun(), 1, "replays begun");
}

#[test]
fn an_open_replica_of_a_closed_segment_does_not_count() {
    let (copies, mut order) = crashed();
    let mut open = copies.clone();
    open[1].0.closed = false;
    open[1].0.length -= 100;
    let length = open[1].0.length as usize;
    open[1].1.truncate(length);
    let mut rig = Rig::recovering([(2, Backup::with(&open))]);
    let reason = rig.fail(&order);
    assert!(reason.contains("a different copy on server 2") && reason.contains("open"), "{reason}");
    assert!(rig.bad().is_empty(), "it is not damaged");
    rig.backups.insert(ServerId(3), Backup::with(&copies[1..2]));
    order.attempt += 1;
    rig.succeed(&order);
}

#[test]
fn the_end_is_taken_from_a_replica_that_is_long_enough() {
    let (copies, order) = crashed();
    let (head, closed) = copies.split_last().unwrap();
    let mut short = head.clone();
    short.0.length = order.end.length - 1;
    short.1.truncate(short.0.length as usize);
    let mut rig = Rig::recovering([(2, Backup::with(closed.iter().chain([&short])))]);
    let reason = rig.fail(&order);
    assert!(reason.contains(&format!("segment {}", head.0.segment)), "{reason}");
    // Just as long, or longer, or closed by now.
    let mut exact = head.clone();
    exact.0.length = order.end.length;
    exact.1.truncate(exact.0.length as usize);
    let mut closed_end = head.clone();
    closed_end.0.closed = true;
    for good in [&exact, head, &closed_end] {
        let backups = [(2, Backup::with(closed.iter().chain([&short]))), (3, Backup::with([good]))];
        Rig::recovering(backups).succeed(&order);
    }
}

#[test]
fn a_backup_that_lies_about_a_copy_is_found_out() {
    let (copies, order) = crashed();
    let honest = || (9, Backup::with(&copies));
    // Another segment's bytes, cut to the right length, under the right description.
    let mut other = copies.clone();
    let length = other[1].1.len();
    other[1].1 = copies[2].1.iter().copied().chain(std::iter::repeat(0)).take(length).collect();
    // A shorter copy under a certificate of the backup's own.
    let shorter = forged(&copies[1], copies[1].1[..length - 200].to_vec());
    let mut self_made = copies.clone();
    self_made[1] = shorter;
    for lies in [other, self_made] {
        let segment = copies[1].0.segment;
        let mut rig = Rig::recovering([(2, Backup::with(&lies)), honest()]);
        rig.succeed(&order);
        assert!(rig.bad().is_subset(&[(ServerId(2), segment)].into()), "{:?}", rig.bad());
        let mut alone = Rig::recovering([(2, Backup::with(&lies))]);
        assert!(alone.fail(&order).contains(&format!("segment {segment}")));
        assert_eq!(alone.bad(), [(ServerId(2), segment)].into());
    }
}

#[test]
fn a_backup_that_postpones_fetches_holds_up_no_segment_that_another_has() {
    let (copies, order) = crashed();
    for liar in [2, 3] {
        let backup = |id| Backup { stalls: id == liar, ..Backup::with(&copies) };
        let mut rig = Rig::recovering([2, 3].map(|id| (id, backup(id))));
        rig.succeed(&order);
        assert!(rig.now < Micros(2_000_000), "{:?}", rig.now);
    }
}

#[test]
fn leases_are_waited_out_and_silent_backups_given_up() {
    let (copies, order) = crashed();
    let waiting = Backup { not_before: Micros(1_300_000), ..Backup::with(&copies) };
    let mut rig = Rig::recovering([(2, waiting)]);
    rig.succeed(&order);
    assert!(rig.now >= Micros(1_300_000));
    let silent = Backup { is_silent: true, ..Backup::with(&copies) };
    let mut rig = Rig::recovering([(2, silent.clone()), (3, Backup::with(&copies))]);
    rig.succeed(&order);
    assert!(rig.now < Micros(2_000_000), "nobody waits for it");
    let mut rig = Rig::recovering([(2, silent)]);
    let began = rig.now;
    let reason = rig.fail(&order);
    assert!(reason.contains("no backup has"), "{reason}");
    assert!(rig.now >= Micros(began.0 + 3_000_000));
}

#[test]
fn backups_that_come_and_show_nothing_do_not_keep_it_from_saying_what_is_missing() {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies[1..]))]);
    let began = rig.now;
    for number in 10..20 {
        // Each is gone before it can be told from one that is slow.
        let silent = Backup { is_silent: true, ..Backup::default() };
        rig.backups.remove(&ServerId(number - 1));
        rig.backups.insert(ServerId(number), silent);
        let list = rig.list();
        rig.master.recoveries().take_list(rig.store(), &list);
        for _ in 0..100 {
            if let OrderReply::CannotProve { segments, .. } = rig.order(&order) {
                assert_eq!(segments, [copies[0].0.segment]);
                assert!(rig.now >= Micros(began.0 + 3_000_000));
                return;
            }
            rig.settle();
            rig.now = Micros(rig.now.0 + 10_000);
        }
    }
    panic!("it waits for ever");
}

#[test]
fn a_backup_that_crashes_between_is_replaced_by_another_holder() {
    let (copies, order) = crashed();
    let mut rig = Rig::recovering([(2, Backup::with(&copies)), (3, Backup::with(&copies))]);
    rig.order(&order);
    for _ in 0..6 {
        let asked = rig.master.recoveries().poll_backup_request(rig.now);
        drop(asked);
    }
    rig.backups.remove(&ServerId(2));
    let list = rig.list();
    rig.master.recoveries().take_list(rig.store(), &list);
    // What was asked of the live one is not answered either.
    rig.now = Micros(rig.now.0 + 1);
    rig.backups.insert(ServerId(4), Backup::with(&copies));
    let list = rig.list();
    rig.master.recoveries().take_list(rig.store(), &list);
    rig.succeed(&order);
}

planted::caught! {
    ramkeep_master::mutants::FIRST_DIGEST_COUNTS => a_log_that_was_cleaned_is_recovered_at_any_moment,
    ramkeep_master::mutants::ADMIT_UNMEASURED => admission::what_does_not_fit_is_refused_before_anything_is_appended,
    ramkeep_master::mutants::NO_RESTART_RESERVE => admission::a_master_that_clients_have_filled_still_takes_a_small_partition,
    ramkeep_master::mutants::PROMISE_NOTHING => admission::what_is_promised_to_a_replay_no_client_takes,
    ramkeep_master::mutants::REPLAY_BEFORE_PROOF => where_memory_is_short_nothing_is_appended_before_all_is_proved,
    ramkeep_master::mutants::FIRST_DAMAGE_ONLY => all_segments_that_no_copy_proves_are_named_at_once,
    ramkeep_master::mutants::RECOVERED_BEFORE_TOLD => tablets_are_recovered_only_once_it_is_known_which_clients_have_ended,
    ramkeep_master::mutants::RECOVERED_BEFORE_DURABLE => segments_spread_over_backups_are_recovered_once_all_is_durable,
    ramkeep_master::mutants::FAILED_TRY_BEGINS_ANEW => a_try_that_has_failed_stays_failed_and_appends_nothing_more,
}
