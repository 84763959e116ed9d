//! A standby serves adopted segments as if their objects were in its log ("Standbys" in `docs/safety.md`).

mod late;
mod mapped;
mod model;
mod pages;
mod sorted;

use std::collections::HashMap;
use std::time::Duration;

use ramkeep_master::mutants;
use ramkeep_master::store::{DamagedLoan, Follower, ReplayError, Store};
use ramkeep_wire::data::{Op, Status, TableUsage, UsageRequest};
use ramkeep_wire::entry::Entry;
use ramkeep_wire::transaction::{Change, Decision};
use ramkeep_wire::{
    ClientId, KeyHash, LogPosition, Micros, SegmentId, SegmentKind, Spot, WallTime, postcards,
};

use super::calls::ONE;
use super::scan::{EVERYTHING, cursor, read_page};
use super::transactions::{decide, locks};
use crate::rig::{
    Connection, CrashedLog, MASTER, Reply, SEGMENT, STANDBY, TABLE, absorb_all, ask, call, call_of,
    each_entry, empty, limit, listing, make_durable, plain, store,
};

planted::caught! {
    mutants::ADOPT_FORGETS_CALLS => a_call_whose_result_is_adopted_does_not_run_again,
    mutants::ADOPT_FORGETS_RECORDS => an_adopted_lock_holds_its_key_until_the_decision,
    mutants::ADOPT_FORGETS_QUOTA => a_quota_counts_adopted_objects_once,
    mutants::SCAN_SKIPS_ADOPTED => a_scan_shows_each_adopted_object_once,
    mutants::FOLLOW_FIRST_CANDIDATE => an_overwrite_replaces_no_other_key_with_the_same_tag,
    mutants::ADOPTED_UNVERIFIED => a_damaged_object_waits_for_a_replica_that_is_proved,
}

fn master() -> Store {
    store(true, SEGMENT, 20)
}

/// Closes the master's head, and has a follower index the whole log.
fn follow(master: &Store, standby: &Store) -> Follower {
    master.writer().close_head();
    make_durable(master);
    let mut follower = Follower::new(standby, MASTER).unwrap();
    follower.follow(listing(master, |_| true));
    while follower.step().unwrap() {}
    follower
}

/// A standby whose adopted segments have all the master's objects.
struct TakenOver {
    standby: Store,
    crashed: CrashedLog,
    takeover: LogPosition,
}

fn take_over(master: &Store, standby: Store) -> TakenOver {
    let follower = follow(master, &standby);
    let crashed = CrashedLog::of_master(master);
    let takeover = crashed.take_over(&standby, follower).unwrap().unwrap();
    TakenOver { standby, crashed, takeover }
}

/// The segment of a key's last object, and the offset of that object's last byte.
fn place_of(master: &Store, key: &[u8]) -> (SegmentId, usize) {
    let mut place = None;
    each_entry(master, LogPosition(u64::MAX), |end, entry| {
        if matches!(entry, Entry::Object(object) if object.key == key) {
            place = Some((end.segment(), end.offset() as usize - 1));
        }
    });
    place.unwrap()
}

#[test]
fn a_read_of_an_adopted_object_appends_nothing() {
    let master = master();
    let written = plain(&master, Op::Write, b"k", b"v");
    let standby = take_over(&master, empty(45)).standby;
    let end = standby.writer().log().appended_position();
    let read = Connection::default().read(&standby, b"k");
    assert_eq!(read, Some(Reply::new(Status::Ok, written.version.0, b"v")));
    assert_eq!(standby.writer().log().appended_position(), end);
}

/// Two keys that share their bucket and their tag in any small index.
fn twins(store: &Store) -> [[u8; 4]; 2] {
    let mut seen = HashMap::new();
    let mut keys = (0u32..).map(u32::to_le_bytes);
    let twin = |key: [u8; 4]| {
        let spot = store.tablets().owned(TABLE, &key).unwrap().hash().spot();
        Some([seen.insert(spot.0 >> 34, key)?, key])
    };
    keys.find_map(twin).unwrap()
}

#[test]
fn an_overwrite_replaces_no_other_key_with_the_same_tag() {
    let twins = twins(&master());
    for [kept, changed] in [twins, [twins[1], twins[0]]] {
        let master = master();
        twins.iter().for_each(|key| _ = plain(&master, Op::Write, key, b"old"));
        plain(&master, Op::Write, &changed, b"new");
        let standby = take_over(&master, empty(45)).standby;
        let read = |key: [u8; 4]| Connection::default().read(&standby, &key).unwrap().value;
        assert_eq!([read(kept), read(changed)], [b"old", b"new"]);
    }
}

/// The takeover logs the tombstone of the last version first. The tombstone of an earlier one must not replace it in the
/// index of the next standby, which asserts that.
#[test]
fn a_standby_follows_the_tombstones_of_a_takeover_in_any_order() {
    let master = master();
    let standby = empty(45);
    plain(&master, Op::Write, b"other", b"v");
    let follower = follow(&master, &standby);
    for op in [Op::Write, Op::Remove, Op::Write, Op::Remove] {
        plain(&master, op, b"k", b"");
    }
    CrashedLog::of_master(&master).take_over(&standby, follower).unwrap().unwrap();
    standby.writer().close_head();
    make_durable(&standby);
    let mut next = Follower::new(&empty(45), STANDBY).unwrap();
    next.follow(listing(&standby, |_| true));
    while next.step().unwrap() {}
    assert!(matches!(next.progress(), (1.., 0)) && !next.is_invalidated());
}

/// A replay that waits for the cleaner calls `finish` repeatedly.
#[test]
fn a_takeover_appends_its_digest_once() {
    let master = master();
    let standby = empty(45);
    let follower = follow(&master, &standby);
    let replay = CrashedLog::of_master(&master).replay_tail(&standby, follower);
    let mut replay = replay.unwrap().unwrap();
    (0..3).for_each(|_| assert!(replay.finish(&standby).unwrap().is_some()));
    let mut naming = 0;
    each_entry(&standby, LogPosition(u64::MAX), |_, entry| {
        if let Entry::Digest(digest) = entry {
            naming += usize::from(digest.iter().any(|item| item.segment.is_adopted()));
        }
    });
    assert_eq!(naming, 1);
}

#[test]
fn a_call_whose_result_is_adopted_does_not_run_again() {
    let master = master();
    let increment = |store| call_of(ClientId(4), store, 0, 1, ask(Op::Increment, b"n", ONE));
    let first = increment(&master);
    let TakenOver { standby, crashed, takeover } = take_over(&master, empty(45));
    let next = crashed.recover_both(&standby, takeover);
    for store in [&standby, &next] {
        assert_eq!(increment(store), first);
        assert_eq!(plain(store, Op::Read, b"n", b"").value, ONE);
    }
}

#[test]
fn an_adopted_lock_holds_its_key_until_the_decision() {
    let master = master();
    plain(&master, Op::Write, b"k", b"old");
    assert!(locks(&master, 1, b"k", Change::Write, b"new"));
    let TakenOver { standby, crashed, takeover } = take_over(&master, empty(45));
    assert_eq!(plain(&standby, Op::Read, b"k", b"").status, Status::RetryLater);
    decide(&standby, 1, b"k", Decision::Commit);
    for store in [&standby, &crashed.recover_both(&standby, takeover)] {
        assert_eq!(plain(store, Op::Read, b"k", b""), Reply::new(Status::Ok, 2, b"new"));
    }
}

#[test]
fn a_quota_counts_adopted_objects_once() {
    let master = master();
    plain(&master, Op::Write, b"k", &[0; 599]);
    let standby = empty(45);
    limit(&standby, 1_000);
    let standby = take_over(&master, standby).standby;
    assert_eq!(plain(&standby, Op::Write, b"l", &[0; 400]).status, Status::QuotaExceeded);
    assert_eq!(plain(&standby, Op::Write, b"l", &[0; 399]).status, Status::Ok);
    assert!(absorb_all(&standby));
    assert_eq!(standby.table_bytes(TABLE), 1_000);
}

#[test]
fn the_usage_of_a_table_counts_adopted_keys_once() {
    let keys = |store: &Store| {
        let request = UsageRequest { hashes: vec![(KeyHash(0), KeyHash(u64::MAX))], errand: None };
        let answer = plain(store, Op::Usage, &[0; 8], &postcards::encode(&request));
        let usage: TableUsage = postcards::decode(&answer.value).unwrap();
        (usage.counts.keys, usage.is_exact)
    };
    let master = master();
    (0..20).for_each(|key| drop(plain(&master, Op::Write, &[key], b"old")));
    let standby = take_over(&master, empty(45)).standby;
    assert_eq!(keys(&standby), (20, false));
    (15..25).for_each(|key| drop(plain(&standby, Op::Write, &[key], b"newer")));
    assert_eq!(keys(&standby), (25, false));
    assert!(absorb_all(&standby));
    assert_eq!(keys(&standby), (25, true));
}

#[test]
fn an_adopted_object_expires_for_good() {
    let master = master();
    let mut client = Connection::default();
    for key in [b"read", b"left"] {
        client.gives.ttl = Some(Duration::from_micros(100));
        call(&master, &mut client, ask(Op::Write, key, b"v"));
    }
    let TakenOver { standby, crashed, takeover } = take_over(&master, empty(45));
    client.wall = WallTime(40);
    call(&standby, &mut client, ask(Op::Read, b"read", b""));
    assert_eq!(client.told.ttl, Some(Duration::from_micros(60)));
    client.wall = WallTime(100);
    assert_eq!(call(&standby, &mut client, ask(Op::Read, b"read", b"")).status, Status::Absent);
    // The next master's clock is behind.
    let next = crashed.recover_both(&standby, takeover);
    assert_eq!(plain(&next, Op::Read, b"read", b"").status, Status::Absent);
    assert!(absorb_all(&standby));
    assert_eq!((0..100).map(|_| standby.remove_overdue(client.wall).removed).sum::<u64>(), 1);
}

#[test]
fn a_new_version_is_above_an_adopted_tombstone() {
    let master = master();
    (0..9).for_each(|_| drop(plain(&master, Op::Write, b"k", b"")));
    let removed = plain(&master, Op::Remove, b"k", b"").version;
    let standby = take_over(&master, empty(45)).standby;
    assert!(plain(&standby, Op::Write, b"k", b"").version > removed);
}

#[test]
fn a_scan_shows_each_adopted_object_once() {
    let master = master();
    (0..100).for_each(|key| drop(plain(&master, Op::Write, &[key], &[key; 100])));
    let standby = take_over(&master, empty(45)).standby;
    plain(&standby, Op::Remove, &[0], b"");
    plain(&standby, Op::Write, &[1], &[1; 100]);
    let mut visibility = Vec::new();
    let mut next = Some(Spot(0));
    while let Some(at) = next {
        make_durable(&standby);
        let reply = plain(&standby, Op::Scan, b"", &cursor(EVERYTHING, at, b""));
        if reply.status != Status::RetryLater {
            let page = read_page(&reply.value);
            visibility.extend(page.objects);
            next = page.until.next();
        }
    }
    visibility.sort();
    assert_eq!(visibility, Vec::from_iter((1..100).map(|key| (vec![key], vec![key; 100]))));
}

#[test]
fn a_dropped_table_ends_its_adoption_and_does_not_come_back() {
    let master = master();
    plain(&master, Op::Write, b"k", b"v");
    let standby = take_over(&master, empty(45)).standby;
    assert!(standby.drop_tables(&[TABLE]));
    assert!(absorb_all(&standby));
    assert_eq!((standby.stats().objects, standby.table_bytes(TABLE)), (0, 0));
}

#[test]
fn a_standby_whose_ram_is_full_of_adopted_segments_waits_for_moves_but_not_for_ever() {
    let master = master();
    (0..150).for_each(|key| drop(plain(&master, Op::Write, &[key], &[key; 200])));
    let [roomy, tight] = [40, 8].map(|segments| {
        let standby = take_over(&master, empty(45)).standby;
        standby.plan_log(Some(segments * u64::from(SEGMENT)));
        standby
    });
    assert!(absorb_all(&roomy));
    assert!(!absorb_all(&tight));
    assert!(tight.absorbing().is_some_and(|(_, progress)| progress.excess > 0));

    tight.absorb(Micros(0) + Duration::from_secs(5));
    assert!(absorb_all(&tight));
    assert!((0..150).all(|key| plain(&tight, Op::Read, &[key], b"").value == [key; 200]));
}

#[test]
fn a_full_standby_reads_adopted_objects_and_changes_them_once_it_has_room() {
    let master = master();
    (0..150).for_each(|key| drop(plain(&master, Op::Write, &[key], &[key; 200])));
    let standby = take_over(&master, empty(12)).standby;
    assert!(!absorb_all(&standby));
    assert!(standby.absorbing().is_some_and(|(_, progress)| progress.excess > 0));
    let succeeds = |op, key: u8, value: &[u8]| {
        (0..5).any(|_| {
            make_durable(&standby);
            plain(&standby, op, &[key], value).status == Status::Ok
        })
    };
    let copied = (0..150).take_while(|key| succeeds(Op::Touch, *key, b"")).count() as u8;
    assert!(copied < 150, "the memory is full");
    assert_eq!(plain(&standby, Op::Read, &[149], b"").value, [149; 200]);
    assert_eq!(plain(&standby, Op::Remove, &[149], b"").status, Status::RetryLater);
    assert!((0..150).all(|key| succeeds(Op::Remove, key, b"")));
    assert!(absorb_all(&standby));
}

#[test]
fn a_scan_leaves_room_for_writes_while_the_adopted_data_does_not_fit() {
    let master = master();
    (0..150).for_each(|key| drop(plain(&master, Op::Write, &[key], &[key; 200])));
    let standby = take_over(&master, empty(12)).standby;
    assert!(!absorb_all(&standby));
    let mut at = Spot(0);
    for _ in 0..300 {
        make_durable(&standby);
        let reply = plain(&standby, Op::Scan, b"", &cursor(EVERYTHING, at, b""));
        if reply.status != Status::RetryLater {
            at = read_page(&reply.value).until.next().expect("not all objects fit");
        }
    }
    make_durable(&standby);
    assert_eq!(plain(&standby, Op::Write, b"new", &[0; 200]).status, Status::Ok);
}

#[test]
fn a_damaged_object_waits_for_a_replica_that_is_proved() {
    let master = master();
    plain(&master, Op::Write, b"k", b"value");
    let (segment, offset) = place_of(&master, b"k");
    let TakenOver { standby, crashed, .. } = take_over(&master, empty(45));
    assert!(standby.flip_adopted(segment, offset));
    for op in [Op::Read, Op::Write, Op::Remove] {
        assert_eq!(plain(&standby, op, b"k", b"").status, Status::RetryLater);
    }
    assert!(!absorb_all(&standby));
    assert_eq!(standby.absorbing().unwrap().1.damaged, Some(segment));
    let intact = crashed.segment(segment).segment().contents().to_vec();
    let mut forged = intact.clone();
    forged[offset] ^= 2;
    assert!(!standby.repair_adopted(segment, SegmentKind::Head, forged));
    assert!(standby.repair_adopted(segment, SegmentKind::Head, intact));
    assert!(absorb_all(&standby));
    assert_eq!(plain(&standby, Op::Read, b"k", b"").value, b"value");
}

#[test]
fn a_follower_names_a_damaged_replica_and_adopts_nothing() {
    let master = master();
    // Without a twin, the follower would never read the old version again.
    let [twin, key] = twins(&master);
    plain(&master, Op::Write, &twin, b"old");
    plain(&master, Op::Write, &key, b"old");
    let (segment, offset) = place_of(&master, &key);
    let standby = empty(45);
    let mut follower = follow(&master, &standby);
    assert!(follower.flip(segment, offset));
    plain(&master, Op::Write, &key, b"new");
    follow(&master, &standby);
    follower.follow(listing(&master, |id| id != segment));
    let stepped = (0..100).map(|_| follower.step()).find(|stepped| *stepped != Ok(true));
    assert_eq!(stepped, Some(Err(DamagedLoan(segment))));
    assert_eq!(CrashedLog::of_master(&master).take_over(&standby, follower), Ok(None));
}

#[test]
fn a_new_loan_replaces_a_damaged_one() {
    let master = master();
    plain(&master, Op::Write, b"k", b"value");
    let (segment, offset) = place_of(&master, b"k");
    let standby = empty(45);
    let mut follower = follow(&master, &standby);
    assert!(follower.flip(segment, offset));
    follower.follow(listing(&master, |_| true));
    assert!(CrashedLog::of_master(&master).take_over(&standby, follower).unwrap().is_some());
    assert_eq!(plain(&standby, Op::Read, b"k", b"").value, b"value");
}

#[test]
fn a_takeover_that_meets_damage_fails() {
    let master = master();
    plain(&master, Op::Write, b"k", b"old");
    let (segment, offset) = place_of(&master, b"k");
    let standby = empty(45);
    let mut follower = follow(&master, &standby);
    assert!(follower.flip(segment, offset));
    plain(&master, Op::Remove, b"k", b"");
    let taken = CrashedLog::of_master(&master).take_over(&standby, follower);
    assert_eq!(taken, Err(ReplayError::Damaged));
}

#[test]
fn a_replica_that_differs_from_the_digest_is_not_adopted() {
    let changes: [fn(&mut CrashedLog); 2] =
        [|log| log.digest[0].length += 1, |log| log.digest[0].certificate.hash[0] ^= 1];
    for change in changes {
        let master = master();
        let standby = empty(45);
        let follower = follow(&master, &standby);
        let mut crashed = CrashedLog::of_master(&master);
        change(&mut crashed);
        assert_eq!(crashed.take_over(&standby, follower), Ok(None));
    }
}
