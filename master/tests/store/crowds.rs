//! Keys that a client with the hash secret has chosen, so that all have one hash.

use std::collections::BTreeMap;

use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, ServerId};

use crate::rig::{
    Connection, Reply, TABLE, ask, empty, log_of, lost, make_durable, recover, store, whole,
};

const PRIME: u128 = (1 << 61) - 1;
/// The point that the seed of zeros makes.
const POINT: u128 = 295_444_852_738_894_442;

fn power(base: u128, exponent: u128) -> u128 {
    let bits = (0..128).rev().map(|bit| exponent >> bit & 1 == 1);
    bits.fold(1, |power, bit| {
        let square = power * power % PRIME;
        if bit { square * base % PRIME } else { square }
    })
}

/// Keys of 21 bytes, all of one hash: the last 7 are solved for after the others.
fn keys_of_one_hash(count: usize) -> Vec<Vec<u8>> {
    let hasher = KeyHasher::default();
    let [k2, k3, k7] = [2, 3, 7].map(|exponent| power(POINT, exponent));
    let inverse = power(k3 + 21, PRIME - 2);
    let last = |first: u128| {
        let rest = (1 << 60) + PRIME * PRIME - (k2 + first) * k7;
        (rest % PRIME * inverse + PRIME - POINT) % PRIME
    };
    let keys = (0u64..).filter_map(|first| {
        let last = u64::try_from(last(first.into())).unwrap();
        let mut key = [0; 21];
        key[..7].copy_from_slice(&first.to_le_bytes()[..7]);
        key[14..].copy_from_slice(&last.to_le_bytes()[..7]);
        (last < 1 << 56).then(|| key.to_vec())
    });
    // Some sums that are the same modulo the prime are not reduced to the same number.
    let mut by_hash: BTreeMap<KeyHash, Vec<Vec<u8>>> = BTreeMap::new();
    for key in keys {
        let same = by_hash.entry(hasher.hash(TABLE, &key)).or_default();
        same.push(key);
        if same.len() == count {
            return std::mem::take(same);
        }
    }
    unreachable!("there are enough")
}

#[test]
#[ignore = "long"]
fn keys_of_one_hash_are_refused_and_nobody_else_is() {
    const CHOSEN: usize = 100_000;
    let store = store(false, 64 << 10, 40);
    let mut client = Connection::default();
    let keys = keys_of_one_hash(CHOSEN);
    let mut written = Vec::new();
    for key in &keys {
        match client.write(&store, key, b"chosen").unwrap().status {
            Status::Ok => written.push(key),
            status => assert_eq!(status, Status::Crowded),
        }
    }
    assert!((8..64).contains(&written.len()), "{}", written.len());
    let add = || ask(Op::Increment, &keys[CHOSEN - 1], &[1, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(client.call(&store, add()).status, Status::Crowded);
    for n in 0..10_000u32 {
        let reply = client.write(&store, &n.to_le_bytes(), b"honest");
        assert_eq!(reply, Some(Reply::new(Status::Ok, 1, b"")));
    }
    for key in &written {
        let overwritten = client.write(&store, key, b"again").unwrap();
        assert_eq!(overwritten, Reply::new(Status::Ok, 2, b""));
        let removed = client.remove(&store, key).unwrap();
        assert_eq!(removed, Reply::new(Status::Ok, 2, b""));
    }
    assert_eq!(client.call(&store, add()).status, Status::Ok);
}

/// Each was removed before the next came, so that there never were too many.
#[test]
#[ignore = "slow"]
fn a_log_full_of_removed_keys_of_one_hash_is_replayed() {
    const REMOVED: usize = 50_000;
    let dead = store(true, 64 << 10, 200);
    let mut client = Connection::default();
    let keys = keys_of_one_hash(REMOVED + 1);
    for key in &keys[..REMOVED] {
        client.send(&dead, &[ask(Op::Write, key, b"v"), ask(Op::Remove, key, b"")]);
        client.out.clear();
        make_durable(&dead);
        client.release(&dead);
        let replies = client.replies();
        assert!(replies.values().all(|reply| reply.status == Status::Ok));
    }
    client.send(&dead, &[ask(Op::Write, &keys[REMOVED], b"stays")]);
    make_durable(&dead);
    let log = log_of(&dead, ServerId(3));
    let recovery_master = empty(4_000);
    recover(&recovery_master, &[lost(whole(TABLE), LogPosition::ZERO)], &log);
    assert_eq!(recovery_master.stats().objects, 1);
}
