//! Readers in other threads while one writes and the durable position moves on.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use ramkeep_master::store::Store;
use ramkeep_wire::SplitMix64;
use ramkeep_wire::data::Status;

use crate::rig::{TABLE, make_durable, mutate, owned, put, store};

const KEYS: u64 = 500;
const WRITES: u64 = 60_000;

/// A value that shows whose it is: the key's number and the version, over and over.
fn value(key: u64, version: u64, len: usize) -> Vec<u8> {
    [key.to_le_bytes(), version.to_le_bytes()].concat().repeat(len)
}

/// Reads all keys again and again; returns the reads whose answer could be shown.
fn read_until(store: &Store, done: &AtomicBool, durable: &[AtomicU64]) -> u64 {
    let mut visibility = 0;
    let mut newest = BTreeMap::<u64, u64>::new();
    while !done.load(Ordering::Acquire) {
        let guard = store.pin();
        let tablets = store.tablets();
        for number in 0..KEYS {
            let key = number.to_le_bytes();
            let before = durable[number as usize].load(Ordering::Acquire);
            let read = store.read(&guard, owned(&tablets, &key));
            if let Some(object) = read.object {
                let version = object.version.0;
                let expected = value(number, version, object.value.len() / 16);
                assert_eq!(object.value, expected, "bytes of another object or version");
                if read.visibility.is_now() {
                    assert!(version >= before, "older than what was durable before");
                    let newest = newest.entry(number).or_default();
                    assert!(version >= *newest, "a version went back");
                    *newest = version;
                    visibility += 1;
                }
            } else {
                assert_eq!(before, 0, "an object is lost");
            }
        }
    }
    visibility
}

#[test]
fn readers_see_whole_objects_whose_versions_never_go_back() {
    let store = store(true, 256 << 10, 200);
    let done = AtomicBool::new(false);
    let durable: Vec<AtomicU64> = (0..KEYS).map(|_| AtomicU64::new(0)).collect();
    let visibility = thread::scope(|scope| {
        let readers: Vec<_> =
            (0..2).map(|_| scope.spawn(|| read_until(&store, &done, &durable))).collect();
        let mut versions = BTreeMap::new();
        for n in 0..WRITES {
            let number = n * n % KEYS;
            let key = number.to_le_bytes();
            let version = versions.get(&number).map_or(1, |version| version + 1);
            let value = value(number, version, 1 + (n % 9) as usize);
            let answer = mutate(&store, TABLE, &key, Some(&value));
            if answer.status == Status::Ok {
                assert_eq!(answer.version.0, version);
                versions.insert(number, version);
            } else {
                assert_eq!(answer.status, Status::RetryLater);
            }
            if n % 64 == 63 || answer.status == Status::RetryLater {
                make_durable(&store);
                for (number, version) in &versions {
                    durable[*number as usize].store(*version, Ordering::Release);
                }
            }
        }
        done.store(true, Ordering::Release);
        readers.into_iter().map(|reader| reader.join().unwrap()).sum::<u64>()
    });
    assert!(visibility > 0, "nothing was ever shown");
}

#[test]
fn new_keys_are_found_while_the_index_grows_beside_readers() {
    let store = store(false, 1 << 20, 24);
    let published = AtomicU64::new(0);
    const OBJECTS: u64 = 60_000;
    thread::scope(|scope| {
        for reader in 0..2u64 {
            let store = &store;
            let published = &published;
            scope.spawn(move || {
                let mut random = SplitMix64(reader);
                loop {
                    let there = published.load(Ordering::Acquire);
                    let guard = store.pin();
                    let tablets = store.tablets();
                    for _ in 0..there.min(1000) {
                        let number = random.below(there);
                        let key = number.to_le_bytes();
                        let read = store.read(&guard, owned(&tablets, &key));
                        let object = read.object.expect("written before");
                        assert_eq!(object.value, value(number, 1, 1));
                    }
                    if there == OBJECTS {
                        return;
                    }
                }
            });
        }
        for number in 0..OBJECTS {
            assert_eq!(put(&store, TABLE, &number.to_le_bytes(), &value(number, 1, 1)), Status::Ok);
            published.store(number + 1, Ordering::Release);
        }
    });
}
