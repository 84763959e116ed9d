//! The cleaner frees the memory of dead entries, and keeps what a recovery needs.

use std::collections::BTreeMap;

use ramkeep_master::store::{Cleaned, ReplayStep, Store};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::entry::Entry;
use ramkeep_wire::{ClientId, LogPosition, RpcId, SplitMix64, TableId, Version};

use crate::rig::{
    Connection, MASTER, TABLE, all_is_durable, ask, begin, each_entry, log_of, lost, make_durable,
    mutate, put, store, whole,
};

pub(crate) const SEGMENT: u32 = 8 << 10;

#[test]
#[ignore = "long"]
fn a_small_set_of_keys_is_overwritten_for_ever() {
    for replicated in [false, true] {
        let store = store(replicated, 16 << 10, 4);
        let mut connection = Connection::default();
        for round in 0..20_000u32 {
            let key = (round % 97).to_le_bytes();
            let value = [round as u8; 100];
            let reply = connection.call_durably(&store, ask(Op::Write, &key, &value));
            assert_eq!(reply.status, Status::Ok, "in round {round}");
        }
        let stats = store.stats();
        assert!(stats.used <= stats.memory && stats.objects == 97, "{stats:?}");
    }
}

#[test]
#[ignore = "long"]
fn a_head_closes_for_a_drain_while_a_survivor_is_open() {
    let store = store(true, SEGMENT, 60);
    let mut random = SplitMix64(1);
    let mut connection = Connection::default();
    let mut closed = 0;
    for round in 0..20_000 {
        let key = random.below(1_300).to_le_bytes();
        connection.send(&store, &[ask(Op::Write, &key, &[0; 200])]);
        all_is_durable(&store);
        while store.clean(Some(1)) != Cleaned::Idle {
            all_is_durable(&store);
        }
        connection.release(&store);
        connection.replies();
        let mut writer = store.writer();
        let is_filling = writer.log().segment_count() > writer.log().segments().count();
        if is_filling && round % 50 == 0 {
            let head = writer.log().head();
            writer.close_head();
            assert_ne!(writer.log().head(), head, "in round {round}");
            closed += 1;
        }
    }
    assert!(closed > 0, "the cleaner never rested with an open survivor");
}

#[test]
fn what_was_removed_or_dropped_makes_room_for_as_much() {
    let store = store(true, 16 << 10, 20);
    let mut connection = Connection::default();
    let mut fits = Vec::new();
    for round in 0..6 {
        let mut written = 0u32;
        loop {
            let reply = connection.write(&store, &written.to_le_bytes(), &[round; 100]);
            make_durable(&store);
            connection.release(&store);
            let reply = reply.or_else(|| connection.replies().into_values().next());
            match reply.unwrap().status {
                Status::Ok => written += 1,
                Status::RetryLater => {}
                Status::OutOfMemory => break,
                other => panic!("{other:?}"),
            }
        }
        fits.push(written);
        assert!(store.drop_tables(&[TABLE]));
        store.take_tablets(&[whole(TABLE)]).unwrap();
    }
    assert!(fits[0] > 1_500, "{fits:?}");
    assert!(fits.iter().all(|count| *count == fits[0]), "{fits:?}");
}

/// Writes like a client, with a limited number of retries.
fn write_with_retries(
    store: &Store,
    connection: &mut Connection,
    key: u32,
    value: &[u8],
) -> Status {
    let mut answers = (0..1_000).map(|_| {
        make_durable(store);
        let reply = connection.write(store, &key.to_le_bytes(), value);
        connection.release(store);
        let reply = reply.or_else(|| connection.replies().into_values().next());
        reply.map_or(Status::RetryLater, |reply| reply.status)
    });
    let last = answers.find(|status| *status != Status::RetryLater);
    last.unwrap_or(Status::RetryLater)
}

#[test]
#[ignore = "slow"]
fn what_fits_can_be_overwritten_whatever_stands_beside_it() {
    let mut random = SplitMix64(1);
    for few in [0, 1, 3] {
        for (large, usual) in [(40_000, 1_200), (40_000, 5_000), (60_000, 400), (30_000, 20_000)] {
            let store = store(true, 64 << 10, 40);
            let mut connection = Connection::default();
            let mut write = |key: u32, len| {
                write_with_retries(&store, &mut connection, key, &vec![key as u8; len])
            };
            for key in 0..few {
                assert_eq!(write(u32::MAX - key, large), Status::Ok);
            }
            let fits = (0..).take_while(|key| write(*key, usual) == Status::Ok);
            let fits = fits.count() as u64;
            assert!(fits > 20, "{fits} of {usual} bytes beside {few} of {large}");
            for _ in 0..3 * fits {
                let status = write(random.below(fits) as u32, usual);
                let found = store.stats();
                assert_eq!(status, Status::Ok, "{usual} beside {few} of {large}: {found:?}");
            }
        }
    }
}

#[test]
fn writers_that_outrun_the_cleaner_leave_it_room_to_work() {
    let store = store(true, SEGMENT, 20);
    let mut connection = Connection::default();
    // Every segment keeps some of these objects, so none can leave without a survivor.
    let is_refused = (0..10_000_u32).any(|number| {
        all_is_durable(&store);
        let key = (number * u32::from(number % 10 == 0)).to_le_bytes();
        put(&store, TABLE, &key, &[7; 100]) == Status::RetryLater
    });
    assert!(is_refused);
    let status = write_with_retries(&store, &mut connection, 0, &[7; 100]);
    assert_eq!(status, Status::Ok);
}

#[test]
#[ignore = "long"]
fn tombstones_alone_never_fill_a_log() {
    // A dead object without a value takes no more than the tombstone that it is as well.
    // The last size fills 99 % of the room that clients have.
    let sizes = [1_000, 2_000, 3_000, 3_950];
    for (keys, rots) in sizes.into_iter().flat_map(|keys| [(keys, false), (keys, true)]) {
        let store = store(true, SEGMENT, 24);
        let mut connection = Connection::default();
        let mut write = |number: u32, value: &[u8]| {
            let status = write_with_retries(&store, &mut connection, number, value);
            assert_eq!(status, Status::Ok, "{keys} keys: {:?}", store.stats());
        };
        write(keys, &[7; 1_000]);
        (0..keys).for_each(|number| write(number, b""));
        if rots {
            // Nobody has a copy to repair it with.
            let oldest = store.writer().log().segments().min();
            store.mark_corrupt(oldest.unwrap());
        }
        for step in [11, 3, 2] {
            for _ in 0..step * 2 {
                (0..keys).step_by(step).for_each(|number| write(number, b""));
            }
        }
    }
}

#[test]
#[ignore = "long"]
fn what_a_replay_remembers_stops_no_writer() {
    // Removals of objects that stand in older segments, which are replayed last.
    let source = store(true, SEGMENT, 100);
    source.take_tablets(&[whole(OTHER)]).unwrap();
    (0..1_000).for_each(|key| change(&source, OTHER, key, Some(b"")));
    (0..1_000).for_each(|key| change(&source, OTHER, key, None));
    let log = log_of(&source, MASTER);
    let cases = (8..30).flat_map(|segments| [(segments, 1, false), (segments, 5, false)]);
    for (segments, burst, drops) in cases.chain([(8, 5, true), (13, 5, true), (20, 1, true)]) {
        let store = store(true, SEGMENT, segments);
        if drops {
            // What it gives back is little, and is waited for.
            store.take_tablets(&[whole(SMALL)]).unwrap();
            change(&store, SMALL, 1, Some(b""));
            store.drop_tables(&[SMALL]);
        }
        let mut connection = Connection::default();
        let mut write = |key| write_with_retries(&store, &mut connection, key, &[7; 100]);
        // One part in six of the memory is not used.
        let keys = segments as u32 * SEGMENT / 200;
        (0..keys).for_each(|key| assert_eq!(write(key), Status::Ok));
        let mut replay = begin(&store, &[lost(whole(OTHER), LogPosition::ZERO)]);
        // Until there is no memory for what it remembers.
        let mut newest = log.iter().rev();
        let mut at = 0;
        let mut steps = 0;
        let mut segment = newest.next().unwrap();
        while let Ok(step) = replay.step(&store, &segment.segment(), at) {
            (at, steps) = match step {
                ReplayStep::At(next) => (next, steps + 1),
                ReplayStep::Wait(again) => {
                    while store.sweep(64) {}
                    (again, steps + 1)
                }
                ReplayStep::Done => {
                    segment = newest.next().unwrap();
                    (0, steps + 1)
                }
            };
            assert!(steps < 10_000, "{segments} segments: it waits for ever");
            for key in (0..keys).filter(|_| steps % burst == 0) {
                let status = write(key);
                if drops && status == Status::RetryLater {
                    break; // until the replay goes on, or ends
                }
                assert_eq!(status, Status::Ok, "{segments} segments, step {steps}");
            }
        }
        assert!(steps > 0);
        store.end_replay(replay.id());
        assert_eq!(write(0), Status::Ok);
    }
}

/// A table that is dropped at once.
pub(crate) const SMALL: TableId = TableId(78);

/// A table whose objects stay, so that what stands beside them stays in the log, too.
pub(crate) const OTHER: TableId = TableId(77);

pub(crate) fn store_of_two_tables() -> Store {
    let store = store(true, SEGMENT, 20);
    store.take_tablets(&[whole(OTHER)]).unwrap();
    store
}

/// Writes, or removes if there is no value.
pub(crate) fn change(store: &Store, table: TableId, key: u32, value: Option<&[u8]>) {
    make_durable(store);
    assert_eq!(mutate(store, table, &key.to_le_bytes(), value).status, Status::Ok);
}

/// Overwrites one object until the cleaner has emptied the given number of further segments.
pub(crate) fn clean(store: &Store, segments: u64) {
    let emptied = || store.stats().cleaning.emptied;
    let until = emptied() + segments * u64::from(SEGMENT);
    while emptied() < until {
        change(store, OTHER, 1_000, Some(&[7; 100]));
    }
}

#[test]
fn what_is_dead_stays_dead_beside_objects_that_stay() {
    let store = store_of_two_tables();
    change(&store, TABLE, 1, Some(b"removed"));
    change(&store, TABLE, 2, Some(b"overwritten"));
    (0..100).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    change(&store, TABLE, 1, None);
    change(&store, TABLE, 2, Some(b"removed later"));
    clean(&store, 1);
    change(&store, TABLE, 2, None);
    clean(&store, 60);
    let mut last: BTreeMap<Vec<u8>, (Version, bool)> = BTreeMap::new();
    each_entry(&store, LogPosition(u64::MAX), |_, entry| {
        let (key, found) = match entry {
            Entry::Object(object) if object.table == TABLE => (object.key, (object.version, false)),
            Entry::Tombstone(dead) if dead.table == TABLE => (dead.key, (dead.version, true)),
            _ => return,
        };
        let known = last.entry(key.to_vec()).or_insert(found);
        *known = found.max(*known);
    });
    assert_eq!(last.len(), 2, "both stand beside what stays");
    assert!(last.values().all(|(_, is_dead)| *is_dead), "{last:?}");
}

#[test]
fn a_tombstone_of_an_earlier_stay_is_left_behind() {
    let store = store_of_two_tables();
    change(&store, TABLE, 0, Some(b"killed"));
    (0..100).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    change(&store, TABLE, 0, None);
    assert!(store.drop_tables(&[TABLE]));
    let takeover = store.take_tablets(&[whole(TABLE)]).unwrap()[0];
    clean(&store, 60);
    each_entry(&store, LogPosition(u64::MAX), |end, entry| {
        let is_old = matches!(entry, Entry::Tombstone(dead) if dead.table == TABLE);
        assert!(!is_old || end < takeover, "it counts in this stay");
    });
}

#[test]
fn what_is_written_in_a_stay_is_relocated_behind_its_takeover() {
    let store = store_of_two_tables();
    let overwrite = |key| change(&store, OTHER, key, Some(&[7; 100]));
    // All of the first segment, and most of the next.
    let most = (0..110).filter(|key| *key < 64 || key % 5 > 0);
    (0..600).chain(most).for_each(overwrite);
    // A survivor is begun, and not full.
    while store.stats().cleaning.emptied <= u64::from(SEGMENT) {
        assert_eq!(store.clean(Some(1_000)), Cleaned::Worked);
    }
    assert!(store.drop_tables(&[TABLE]));
    let takeover = store.take_tablets(&[whole(TABLE)]).unwrap()[0];
    // Almost alone in its segment.
    (0..60).for_each(|_| overwrite(600));
    change(&store, TABLE, 0, Some(b"new"));
    (0..60).for_each(|_| overwrite(600));
    while store.clean(Some(1_000)) != Cleaned::Idle {
        all_is_durable(&store);
        each_entry(&store, LogPosition(u64::MAX), |end, entry| {
            let is_new = matches!(entry, Entry::Object(object) if object.table == TABLE);
            assert!(!is_new || end > takeover, "a recovery would leave it out");
        });
    }
}

#[test]
fn a_log_does_not_grow_while_frames_are_short_and_something_is_dead() {
    let store = store_of_two_tables();
    let segments = || store.writer().log().segment_count();
    (0..200).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    let clean = || {
        while store.clean(None) != Cleaned::Idle {
            make_durable(&store);
        }
    };
    let write_uncleaned = |key: u32| {
        all_is_durable(&store);
        put(&store, OTHER, &key.to_le_bytes(), &[8; 100])
    };
    let write = |key: u32| {
        make_durable(&store);
        write_uncleaned(key)
    };
    let overwrite = |times: u32| {
        for number in 0..times {
            store.writer().update_frame_budget(true, false);
            let status = write(number % 50);
            assert!(matches!(status, Status::Ok | Status::RetryLater));
            clean();
        }
    };
    overwrite(500);
    let held = segments();
    overwrite(2_000);
    assert!(segments() <= held + 2, "{held} segments, then {}", segments());
    // With nothing to clean only what takes more is refused, or waits for a recovery.
    clean();
    store.writer().update_frame_budget(true, false);
    assert_eq!(write(1_000), Status::OutOfMemory);
    assert_eq!(write(3), Status::Ok);
    store.writer().update_frame_budget(true, true);
    assert_eq!(write(1_000), Status::RetryLater);
    // Overwrites do not run away from a cleaner that is late.
    store.writer().update_frame_budget(true, false);
    let held = segments();
    assert!((0..2_000).any(|_| write_uncleaned(3) == Status::RetryLater));
    assert_eq!(segments(), held + 1);
    clean();
    assert_eq!(write(3), Status::Ok);
    store.writer().update_frame_budget(false, false);
    assert_eq!(write(1_000), Status::Ok);
}

#[test]
fn nothing_is_cleaned_while_enough_is_free() {
    let store = store(true, SEGMENT, 20);
    assert_eq!(store.clean(None), Cleaned::Idle);
}

#[test]
fn a_cleaner_that_is_to_free_all_it_can_comes_to_rest() {
    let store = store_of_two_tables();
    // This client may still ask for all its results.
    let mut connection = Connection { client: ClientId(1), rpc: RpcId(1), ..Connection::default() };
    for key in 0..300u32 {
        change(&store, OTHER, key, Some(&[7; 100]));
        connection.send(&store, &[ask(Op::Write, b"again", &[7; 100])]);
        let is_idle = (0..1_000).any(|_| {
            make_durable(&store);
            store.clean(Some(1_000)) == Cleaned::Idle
        });
        assert!(is_idle, "beside {key} objects: {:?}", store.stats());
    }
}

planted::caught! {
    ramkeep_master::mutants::HEAD_WAITS_FOR_SURVIVOR => a_head_closes_for_a_drain_while_a_survivor_is_open,
    ramkeep_master::mutants::SURVIVOR_BELOW_SOURCE => what_is_written_in_a_stay_is_relocated_behind_its_takeover,
    ramkeep_master::mutants::FILL_THE_RESERVE => writers_that_outrun_the_cleaner_leave_it_room_to_work,
    ramkeep_master::mutants::DROP_LIVE_TOMBSTONES => what_is_dead_stays_dead_beside_objects_that_stay,
    ramkeep_master::mutants::RELOCATE_OVER_TAKEOVER => a_tombstone_of_an_earlier_stay_is_left_behind,
    ramkeep_master::mutants::GROW_WITHOUT_FRAMES => a_log_does_not_grow_while_frames_are_short_and_something_is_dead,
}
