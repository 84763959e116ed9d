//! Ranges and index lookups see adopted objects before these are copied.

use std::time::Duration;

use ramkeep_master::mutants;
use ramkeep_master::store::{FollowedLog, Follower, StandbyStep, Store};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::{KeyHash, Micros, WallTime};

use super::{follow, master, place_of};
use crate::rig::{Connection, CrashedLog, absorb_all, ask, call, empty, listing, plain};
use crate::store::ranges::{build, definitions, index, page, request, value};

planted::caught! {
    mutants::RANGE_SKIPS_ADOPTED => a_range_shows_adopted_and_changed_objects_in_order,
    mutants::RANGE_OF_UNSORTED_ADOPTED => a_range_waits_for_the_copies_if_its_index_was_not_built,
}

/// A master whose keys a, b, c and d have the numbers 4, 3, 2 and 1.
fn filled() -> Store {
    let master = master();
    for (key, n) in [(b"a", 4), (b"b", 3), (b"c", 2), (b"d", 1)] {
        plain(&master, Op::Write, key, &value(n));
    }
    master
}

/// A standby, and its follower, which has just learned of the index.
fn told(master: &Store) -> (Store, Follower) {
    let standby = empty(45);
    index(&standby, true);
    let mut follower = follow(master, &standby);
    follower.follow(FollowedLog { indexes: definitions(true), ..listing(master, |_| true) });
    (standby, follower)
}

/// The standby that takes over with a built index, after the master has written a `tail`.
fn taken_over(master: &Store, tail: impl FnOnce()) -> Store {
    let (standby, mut follower) = told(master);
    while follower.work().unwrap() {}
    tail();
    CrashedLog::of_master(master).take_over(&standby, follower).unwrap().unwrap();
    standby
}

#[test]
fn a_range_shows_adopted_and_changed_objects_in_order() {
    let master = filled();
    let standby = taken_over(&master, || drop(plain(&master, Op::Write, b"d", &value(9))));
    let end = standby.writer().log().appended_position();
    assert_eq!(page(&standby), Ok(("cbad".into(), true)));
    assert_eq!(standby.writer().log().appended_position(), end);
    plain(&standby, Op::Remove, b"b", b"");
    plain(&standby, Op::Write, b"a", &value(0));
    assert_eq!(page(&standby), Ok(("acd".into(), true)));
    assert_eq!(standby.absorb(Micros(0)), StandbyStep::Absorbed { is_urgent: false });
    assert!(absorb_all(&standby));
    assert_eq!(page(&standby), Ok(("acd".into(), true)));
}

#[test]
fn a_range_waits_for_the_copies_if_its_index_was_not_built() {
    let master = filled();
    let (standby, follower) = told(&master);
    CrashedLog::of_master(&master).take_over(&standby, follower).unwrap().unwrap();
    build(&standby);
    assert_eq!(page(&standby), Err(Status::RetryLater));
    assert_eq!(standby.absorb(Micros(0)), StandbyStep::Absorbed { is_urgent: true });
    assert!(absorb_all(&standby));
    assert_eq!(page(&standby), Ok(("dcba".into(), true)));
}

#[test]
fn a_page_ends_before_a_damaged_adopted_object() {
    let master = filled();
    let (segment, offset) = place_of(&master, b"b");
    let standby = taken_over(&master, || ());
    assert!(standby.flip_adopted(segment, offset));
    assert_eq!(page(&standby), Ok(("dc".into(), false)));
    assert_eq!(standby.absorbing().unwrap().1.damaged, Some(segment));
}

#[test]
fn a_range_removes_an_adopted_object_that_is_overdue() {
    let master = filled();
    let mut client = Connection::default();
    client.gives.ttl = Some(Duration::from_micros(100));
    call(&master, &mut client, ask(Op::Write, b"e", &value(0)));
    let standby = taken_over(&master, || ());
    assert_eq!(page(&standby), Ok(("edcba".into(), true)));
    let mut late = Connection { wall: WallTime(100), ..Connection::default() };
    call(&standby, &mut late, ask(Op::Range, &[0; 8], &request(KeyHash(u64::MAX))));
    assert_eq!(page(&standby), Ok(("dcba".into(), true)));
}

#[test]
fn the_copying_gives_moves_time_to_make_room_for_the_sorted_indexes() {
    let master = filled();
    let (standby, mut follower) = told(&master);
    let mut log = FollowedLog { indexes: definitions(true), ..listing(&master, |_| true) };
    log.size.sorted = standby.stats().memory;
    follower.follow(log);
    while follower.work().unwrap() {}
    CrashedLog::of_master(&master).take_over(&standby, follower).unwrap().unwrap();
    assert!(!absorb_all(&standby));
    assert!(standby.absorbing().is_some_and(|(_, progress)| progress.excess > 0));
    assert_eq!(page(&standby), Ok(("dcba".into(), true)));
    standby.absorb(Micros(0) + Duration::from_secs(10));
    assert!(absorb_all(&standby));
}
