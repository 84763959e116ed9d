//! The cleaner frees the memory of dead entries. At any moment, however slow the backups are, a
//! recovery would find all durable data and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use ramkeep_master::store::{Cleaned, ReplayError, ReplayStep, Store};
use ramkeep_wire::data::{Op, RejectRules, Status};
use ramkeep_wire::entry::{self, Entry, NewEntry, Object};
use ramkeep_wire::{ClientId, LogPosition, RpcId, SegmentId, TableId, Version};

use crate::durable::{all_is_durable, make_durable};
use crate::replay::{begin, log_of, lost};
use crate::support::{Connection, MASTER, TABLE, ask, contents, each_entry, owned, store, whole};

const SEGMENT: u32 = 8 << 10;

/// splitmix64.
struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % n
    }
}

/// A key's state after a mutation, and the mutation's log position.
struct Change {
    end: LogPosition,
    key: Vec<u8>,
    value: Option<(Version, Vec<u8>)>,
}

/// A store whose backups answer when they like.
struct World {
    store: Store,
    random: Random,
    /// Closed segments that are on all backups.
    held: BTreeSet<SegmentId>,
    /// Survivors that are not yet.
    copied: Vec<SegmentId>,
    /// One turn of the backups in so many closes one of them.
    patience: u64,
    /// Since the table was taken.
    changes: Vec<Change>,
    used: BTreeSet<(Vec<u8>, Version)>,
    takeover: LogPosition,
    /// Segments that have left the log.
    left: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let store = store(true, SEGMENT, 6);
        let takeover = store.tablets().iter().next().unwrap().takeover;
        Self {
            store,
            random: Random(seed),
            held: BTreeSet::new(),
            copied: Vec::new(),
            patience: [2, 60][seed as usize % 2],
            changes: Vec::new(),
            used: BTreeSet::new(),
            takeover,
            left: 0,
        }
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..45 => self.change(),
            45..75 => {
                let free = self.random.below(8) as usize;
                let _ = self.store.clean(Some(free));
            }
            75..99 => self.backups_answer(),
            _ if self.random.below(3) == 0 => self.take_anew(),
            _ => self.check(),
        }
    }

    fn change(&mut self) {
        let key = vec![self.random.below(40) as u8; 1 + self.random.below(3) as usize];
        let value = vec![self.random.below(256) as u8; self.random.below(300) as usize];
        let (guard, tablets) = (self.store.pin(), self.store.tablets());
        let mut writer = self.store.writer();
        let (key_owned, rules) = (owned(&tablets, &key), RejectRules::default());
        let removes = self.random.below(3) == 0;
        let answer = match removes {
            true => writer.remove(&guard, key_owned, rules),
            false => writer.write(&guard, key_owned, &value, rules),
        };
        if !answer.appended {
            assert!(matches!(answer.status, Status::RetryLater | Status::Ok));
            return;
        }
        let end = writer.log().appended_position();
        self.used.insert((key.clone(), answer.version));
        let value = (!removes).then_some((answer.version, value));
        self.changes.push(Change { end, key, value });
    }

    /// Delivers some of the messages to backups.
    fn backups_answer(&mut self) {
        let mut writer = self.store.writer();
        let log = writer.log_mut();
        self.copied.extend(log.take_survivors());
        for gone in log.take_gone() {
            assert!(self.held.remove(&gone), "{gone:?} was no closed segment");
            self.left += 1;
        }
        if !self.copied.is_empty() && self.random.below(self.patience) == 0 {
            let at = self.random.below(self.copied.len() as u64) as usize;
            let survivor = self.copied.swap_remove(at);
            self.held.insert(survivor);
            let durable = log.durability().position();
            log.survivor_closed(survivor);
            assert_eq!(log.durability().position(), durable, "it says so of heads");
        } else if let Some(previous) = log.previous_head() {
            self.held.insert(previous);
            log.predecessor_closed(previous);
        } else {
            let head = log.head();
            let length = log.info(head).unwrap().length;
            log.set_durable(head, length);
        }
    }

    /// Drops the table and takes it again. No earlier object may reappear.
    fn take_anew(&mut self) {
        assert!(self.store.drop_table(TABLE));
        self.takeover = self.store.take_tablets(&[whole(TABLE)]).unwrap()[0];
        self.changes.clear();
        self.used.clear();
    }

    /// Recovers the log from every end that backups may show.
    fn check(&self) {
        let (durable, appended, previous) = {
            let writer = self.store.writer();
            let log = writer.log();
            (
                log.durability().position(),
                log.appended_position(),
                log.previous_head(),
            )
        };
        if durable.segment() == appended.segment() {
            self.recover(durable);
            self.recover(appended);
        } else if previous == Some(durable.segment()) {
            self.recover(durable);
        }
    }

    fn recover(&self, end: LogPosition) {
        if end < self.takeover {
            return;
        }
        let mut last = contents(&self.store, end.segment());
        last.truncate(end.offset() as usize);
        let mut digest = Vec::new();
        each(&last, |_, entry| {
            if let Entry::Digest(found) = entry {
                digest = found.iter().collect();
            }
        });
        let mut keys: BTreeMap<Vec<u8>, (Version, bool, Vec<u8>)> = BTreeMap::new();
        let mut replay = |id: SegmentId, bytes: &[u8]| {
            each(bytes, |at, entry| {
                let (key, found) = match entry {
                    Entry::Object(one) => (one.key, (one.version, false, one.value.to_vec())),
                    Entry::Tombstone(one) => (one.key, (one.version, true, Vec::new())),
                    _ => return,
                };
                if LogPosition::new(id, at as u32) < self.takeover {
                    return;
                }
                let name = (key.to_vec(), found.0);
                assert!(self.used.contains(&name), "{name:?} is of another stay");
                let known = keys.entry(name.0).or_insert_with(|| found.clone());
                if (found.0, found.1) > (known.0, known.1) {
                    *known = found;
                }
            });
        };
        for item in digest.iter().filter(|item| item.segment != end.segment()) {
            let id = item.segment;
            assert!(
                self.held.contains(&id),
                "{id:?} is named and not on backups"
            );
            let bytes = contents(&self.store, id);
            assert_eq!(bytes.len(), item.length as usize);
            replay(id, &bytes);
        }
        replay(end.segment(), &last);
        let mut expected = BTreeMap::new();
        for change in self.changes.iter().filter(|change| change.end <= end) {
            expected.insert(change.key.clone(), change.value.clone());
        }
        expected.retain(|_, value| value.is_some());
        let alive = |(key, (version, dead, value)): (_, (_, bool, _))| {
            (!dead).then_some((key, Some((version, value))))
        };
        let found: BTreeMap<_, _> = keys.into_iter().filter_map(alive).collect();
        assert_eq!(found, expected, "recovered up to {end:?}");
    }
}

fn each(bytes: &[u8], mut visit: impl FnMut(usize, Entry<'_>)) {
    let mut at = 0;
    while at < bytes.len() {
        let (entry, len) = entry::read(&bytes[at..]).expect("entries are whole");
        visit(at, entry);
        at += len;
    }
}

#[test]
fn whenever_a_master_dies_its_log_is_whole() {
    for seed in 0..12 {
        let mut world = World::new(seed);
        for _ in 0..6_000 {
            world.step();
        }
        world.check();
        assert!(world.left > 20, "only {} segments were cleaned", world.left);
    }
}

#[test]
fn a_small_set_of_keys_is_overwritten_for_ever() {
    for replicated in [false, true] {
        let store = store(replicated, 16 << 10, 4);
        let mut connection = Connection::default();
        for round in 0..20_000u32 {
            let (key, value) = ((round % 97).to_le_bytes(), [round as u8; 100]);
            connection.send(&store, &[ask(Op::Write, &key, &value)]);
            make_durable(&store);
            connection.release(&store);
            let reply = connection.replies().into_values().next().unwrap();
            assert_eq!(reply.status, Status::Ok, "in round {round}");
        }
        let stats = store.stats();
        assert!(
            stats.used <= stats.memory && stats.objects == 97,
            "{stats:?}"
        );
    }
}

#[test]
fn writers_that_help_the_cleaner_need_not_wait() {
    let store = store(true, SEGMENT, 60);
    let mut random = Random(1);
    let (mut waits, mut helped) = (0, 0);
    let keys = 2_000;
    for number in 0..20 * keys {
        let key = if number < keys {
            number
        } else {
            random.below(keys)
        };
        let (guard, tablets, key) = (store.pin(), store.tablets(), key.to_le_bytes());
        let owned = owned(&tablets, &key);
        let mut writer = store.writer();
        let answer = writer.write(&guard, owned, &[7; 100], RejectRules::default());
        let owes = writer.owes_help();
        drop((writer, guard));
        waits += u32::from(answer.status == Status::RetryLater);
        all_is_durable(&store);
        if owes > 0 {
            helped += 1;
            store.help(owes);
        }
        assert!(number > keys / 2 || helped == 0, "half of it is free");
    }
    assert!(helped > 0 && waits < 20, "{waits} waits, {helped} helped");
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
        assert!(store.drop_table(TABLE));
        store.take_tablets(&[whole(TABLE)]).unwrap();
    }
    assert!(fits[0] > 1_500, "{fits:?}");
    assert!(fits.iter().all(|count| *count == fits[0]), "{fits:?}");
}

/// Writes like a client, with a limited number of retries.
fn write_patiently(store: &Store, connection: &mut Connection, key: u32, value: &[u8]) -> Status {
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
fn what_fits_can_be_overwritten_whatever_stands_beside_it() {
    let mut random = Random(1);
    for few in [0, 1, 3] {
        for (large, usual) in [
            (40_000, 1_200),
            (40_000, 5_000),
            (60_000, 400),
            (30_000, 20_000),
        ] {
            let store = store(true, 64 << 10, 40);
            let mut connection = Connection::default();
            let mut write = |key: u32, len| {
                write_patiently(&store, &mut connection, key, &vec![key as u8; len])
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
                assert_eq!(
                    status,
                    Status::Ok,
                    "{usual} beside {few} of {large}: {found:?}"
                );
            }
        }
    }
}

#[test]
fn tombstones_alone_never_fill_a_log() {
    // A dead object without a value takes no more than the tombstone that it is as well.
    let sizes = [1_000, 2_000, 3_000, 4_000];
    for (keys, rots) in sizes
        .into_iter()
        .flat_map(|keys| [(keys, false), (keys, true)])
    {
        let store = store(true, SEGMENT, 24);
        let mut connection = Connection::default();
        let mut write = |number: u32, value: &[u8]| {
            let status = write_patiently(&store, &mut connection, number, value);
            assert_eq!(status, Status::Ok, "{keys} keys: {:?}", store.stats());
        };
        write(keys, &[7; 1_000]);
        (0..keys).for_each(|number| write(number, b""));
        if rots {
            // Nobody has a copy to mend it with.
            let oldest = store.writer().log().segments().min();
            store.set_rotten(oldest.unwrap());
        }
        for step in [11, 3, 2] {
            for _ in 0..step * 2 {
                (0..keys)
                    .step_by(step)
                    .for_each(|number| write(number, b""));
            }
        }
    }
}

#[test]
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
            store.drop_table(SMALL);
        }
        let mut connection = Connection::default();
        let mut write = |key| write_patiently(&store, &mut connection, key, &[7; 100]);
        // One part in six of the memory is not used.
        let keys = segments as u32 * SEGMENT / 200;
        (0..keys).for_each(|key| assert_eq!(write(key), Status::Ok));
        let mut replay = begin(&store, &[lost(whole(OTHER), LogPosition::ZERO)]);
        // Until there is no memory for what it remembers.
        let (mut newest, mut at, mut steps) = (log.iter().rev(), 0, 0);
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
const SMALL: TableId = TableId(78);

/// A table whose objects stay, so that what stands beside them stays in the log, too.
const OTHER: TableId = TableId(77);

fn store_of_two_tables() -> Store {
    let store = store(true, SEGMENT, 20);
    store.take_tablets(&[whole(OTHER)]).unwrap();
    store
}

/// Writes, or removes if there is no value.
fn change(store: &Store, table: TableId, key: u32, value: Option<&[u8]>) {
    make_durable(store);
    let (guard, tablets, key) = (store.pin(), store.tablets(), key.to_le_bytes());
    let (owned, rules) = (tablets.owned(table, &key).unwrap(), RejectRules::default());
    let mut writer = store.writer();
    let answer = match value {
        Some(value) => writer.write(&guard, owned, value, rules),
        None => writer.remove(&guard, owned, rules),
    };
    assert_eq!(answer.status, Status::Ok);
}

/// Overwrites one object until so many more segments were emptied.
fn clean(store: &Store, segments: u64) {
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
            Entry::Object(one) if one.table == TABLE => (one.key, (one.version, false)),
            Entry::Tombstone(one) if one.table == TABLE => (one.key, (one.version, true)),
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
    assert!(store.drop_table(TABLE));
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
    assert!(store.drop_table(TABLE));
    let takeover = store.take_tablets(&[whole(TABLE)]).unwrap()[0];
    // Almost alone in its segment.
    (0..60).for_each(|_| overwrite(600));
    change(&store, TABLE, 0, Some(b"new"));
    (0..60).for_each(|_| overwrite(600));
    while store.clean(Some(1_000)) != Cleaned::Rests {
        all_is_durable(&store);
        each_entry(&store, LogPosition(u64::MAX), |end, entry| {
            let is_new = matches!(entry, Entry::Object(object) if object.table == TABLE);
            assert!(!is_new || end > takeover, "a recovery would leave it out");
        });
    }
}

#[test]
fn a_rotten_segment_is_emptied_from_its_copy() {
    let store = store_of_two_tables();
    change(&store, TABLE, 1, Some(b"rotten"));
    (0..100).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    let first = store.writer().log().segments().min().unwrap();
    let mut copy = contents(&store, first);
    let (mut place, mut right) = (0, Vec::new());
    each(&copy, |at, entry| {
        if let Entry::Object(object) = entry
            && object.table == TABLE
        {
            let entry = NewEntry::Object(Object {
                value: b"honest",
                ..object
            });
            (place, right) = (at, vec![0; entry.encoded_len()]);
            entry.write(&mut right);
        }
    });
    copy[place..place + right.len()].copy_from_slice(&right);
    // Once, however often it is found.
    for _ in 0..2 {
        store.set_rotten(first);
        store.mend(first, copy.clone());
        while store.clean(Some(0)) != Cleaned::Rests {}
    }
    while store.writer().log().info(first).is_some() {
        let _ = store.clean(Some(1_000));
        make_durable(&store);
    }
    let (guard, tablets) = (store.pin(), store.tablets());
    let key = 1u32.to_le_bytes();
    let read = store.read(&guard, tablets.owned(TABLE, &key).unwrap());
    assert_eq!(read.object.unwrap().value, b"honest");
}

/// Flips a bit of a segment's memory.
fn rot(store: &Store, segment: SegmentId, at: usize) {
    let slot = store.writer().log().info(segment).unwrap().slot;
    let (address, byte) = {
        let guard = store.pin();
        let bytes = store.memory().slice(&guard, slot, at..at + 1).unwrap();
        (bytes.as_ptr() as u64, bytes[0])
    };
    let memory = File::options().write(true).open("/proc/self/mem");
    memory.unwrap().write_all_at(&[byte ^ 1], address).unwrap();
}

#[test]
fn memory_that_rots_is_not_relocated() {
    let store = store_of_two_tables();
    change(&store, TABLE, 1, Some(b"honest"));
    let first = store.writer().log().segments().min().unwrap();
    let place = contents(&store, first)
        .windows(6)
        .position(|bytes| bytes == b"honest");
    rot(&store, first, place.unwrap());
    let overwritten = (0..100).chain((0..50).step_by(2));
    overwritten.for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    clean(&store, 60);
    let is_there = store.writer().log().info(first).is_some();
    assert!(is_there, "nobody else knows what stood there");
}

#[test]
fn nothing_moves_out_of_a_segment_in_which_rot_is_found_after_a_step_of_verifying() {
    for is_reported in [false, true] {
        let store = store(false, 256 << 10, 8);
        let keys = (0..1_000).chain(0..220).chain(300..450).chain(550..700);
        keys.for_each(|key| change(&store, TABLE, key, Some(&[7; 1_000])));
        let first = store.writer().log().segments().min().unwrap();
        assert_eq!(store.clean(Some(1_000)), Cleaned::Worked);
        match is_reported {
            true => store.set_rotten(first),
            false => rot(&store, first, contents(&store, first).len() - 1),
        }
        for _ in 0..999 {
            store.clean(Some(1_000));
            make_durable(&store);
        }
        assert_eq!(store.stats().rotten, 1);
        assert!(store.writer().log().info(first).is_some());
    }
}

#[test]
fn a_key_that_rots_ends_nothing_when_its_table_is_dropped() {
    let store = store_of_two_tables();
    (0..100).for_each(|key| change(&store, TABLE, key, Some(&[7; 100])));
    let first = store.writer().log().segments().min().unwrap();
    let written = contents(&store, first);
    let mut place = None;
    each(&written, |at, entry| {
        if matches!(entry, Entry::Object(_)) {
            place.get_or_insert(at);
        }
    });
    // Its key stands before its value.
    let value = written[place.unwrap()..]
        .windows(100)
        .position(|bytes| bytes == [7; 100]);
    rot(&store, first, place.unwrap() + value.unwrap() - 1);
    (0..100).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    for table in [TABLE, OTHER] {
        store.drop_table(table);
        assert!((0..1_000).all(|_| store.sweep(64)), "it waits to be mended");
    }
    assert_eq!(store.stats().objects, 1, "only that");
    // Buckets are split, so that another waits now.
    store.take_tablets(&[whole(SMALL)]).unwrap();
    (0..600).for_each(|key| change(&store, SMALL, key, Some(b"")));
    let lost = [lost(whole(TABLE), LogPosition::ZERO)];
    let mut replay = store.begin_replay(&lost).unwrap();
    let purged = (0..1_000).find_map(|_| replay.purge(&store).err());
    assert_eq!(purged, Some(ReplayError::Rotten), "another master can");
    store.end_replay(replay.id());
    store.mend(first, written);
    while store.clean(Some(0)) != Cleaned::Rests {}
    while store.sweep(64) {}
    assert_eq!(store.stats().objects, 600);
}

#[test]
fn a_log_does_not_grow_while_frames_are_short_and_something_is_dead() {
    let store = store_of_two_tables();
    let segments = || store.writer().log().segment_count();
    (0..200).for_each(|key| change(&store, OTHER, key, Some(&[7; 100])));
    let clean = || {
        while store.clean(None) != Cleaned::Rests {
            make_durable(&store);
        }
    };
    let write_uncleaned = |key: u32| {
        all_is_durable(&store);
        let (guard, tablets, key) = (store.pin(), store.tablets(), key.to_le_bytes());
        let (owned, rules) = (tablets.owned(OTHER, &key).unwrap(), RejectRules::default());
        store.writer().write(&guard, owned, &[8; 100], rules).status
    };
    let write = |key: u32| {
        make_durable(&store);
        write_uncleaned(key)
    };
    let overwrite = |times: u32| {
        for number in 0..times {
            store.writer().follow_frames(true, false);
            let status = write(number % 50);
            assert!(matches!(status, Status::Ok | Status::RetryLater));
            clean();
        }
    };
    overwrite(500);
    let held = segments();
    overwrite(2_000);
    assert!(
        segments() <= held + 2,
        "{held} segments, then {}",
        segments()
    );
    // With nothing to clean only what takes more is refused, or waits for a recovery.
    clean();
    store.writer().follow_frames(true, false);
    assert_eq!(write(1_000), Status::OutOfMemory);
    assert_eq!(write(3), Status::Ok);
    store.writer().follow_frames(true, true);
    assert_eq!(write(1_000), Status::RetryLater);
    // Overwrites do not run away from a cleaner that is late.
    store.writer().follow_frames(true, false);
    let held = segments();
    assert!((0..2_000).any(|_| write_uncleaned(3) == Status::RetryLater));
    assert_eq!(segments(), held + 1);
    clean();
    assert_eq!(write(3), Status::Ok);
    store.writer().follow_frames(false, false);
    assert_eq!(write(1_000), Status::Ok);
}

#[test]
fn nothing_is_cleaned_while_enough_is_free() {
    let store = store(true, SEGMENT, 20);
    assert_eq!(store.clean(None), Cleaned::Rests);
}

#[test]
fn a_cleaner_that_is_to_free_all_it_can_comes_to_rest() {
    let store = store_of_two_tables();
    // This client may still ask for all its results.
    let mut connection = Connection {
        client: ClientId(1),
        rpc: RpcId(1),
        ..Connection::default()
    };
    for key in 0..300u32 {
        change(&store, OTHER, key, Some(&[7; 100]));
        connection.send(&store, &[ask(Op::Write, b"again", &[7; 100])]);
        let rests = (0..1_000).any(|_| {
            make_durable(&store);
            store.clean(Some(1_000)) == Cleaned::Rests
        });
        assert!(rests, "beside {key} objects: {:?}", store.stats());
    }
}

planted::caught! {
    ramkeep_master::mutants::LEAVE_BEFORE_SURVIVORS => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::FREE_BEFORE_DURABLE => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::RELOCATE_THE_DEAD => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::SHOW_COPIES_UNASKED => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::FORGET_NEW_SURVIVORS => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::DIGEST_FORGETS_SURVIVOR => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::SURVIVOR_BELOW_SOURCE => what_is_written_in_a_stay_is_relocated_behind_its_takeover,
    ramkeep_master::mutants::SURVIVOR_ABOVE_HEAD => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::SURVIVOR_MOVES_DURABLE => whenever_a_master_dies_its_log_is_whole,
    ramkeep_master::mutants::RELOCATE_UNVERIFIED => memory_that_rots_is_not_relocated,
    ramkeep_master::mutants::FILL_THE_RESERVE => what_fits_can_be_overwritten_whatever_stands_beside_it,
    ramkeep_master::mutants::DROP_LIVE_TOMBSTONES => what_is_dead_stays_dead_beside_objects_that_stay,
    ramkeep_master::mutants::RELOCATE_OVER_TAKEOVER => a_tombstone_of_an_earlier_stay_is_left_behind,
    ramkeep_master::mutants::RELOCATE_ROT => a_rotten_segment_is_emptied_from_its_copy,
    ramkeep_master::mutants::GROW_WITHOUT_FRAMES => a_log_does_not_grow_while_frames_are_short_and_something_is_dead,
}
