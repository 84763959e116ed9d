//! The shape of the trees, for every size of element and every order of insertion and removal.

use bytes::Bytes;
use ramkeep_resp::data::{
    CollectionRoot, GatheredParts, NODE_BYTES, Stop, StoredValue, TreeFault, check_invariants,
    part_key, salvage,
};
use ramkeep_resp::mutants;
use ramkeep_resp::protocol::Reply;
use ramkeep_wire::limits::MAX_VALUE;
use ramkeep_wire::redis_keys::MARK;

use crate::collections::Objects;

planted::caught! {
    mutants::UNEVEN_SPLIT => a_sorted_set_of_long_members_stays_whole_and_small_in_every_order,
}

pub(crate) fn gather(
    objects: &Objects,
    key: &'static str,
) -> Option<(CollectionRoot, GatheredParts)> {
    let root = CollectionRoot::read(&objects.all.get(&(0, key.into()))?.value).unwrap();
    let mut parts = GatheredParts::default();
    for number in 1..=root.highest_part() {
        let part = objects.all.get(&(0, part_key(root.id(), number)));
        parts.add(number, part.map(|part| (part.value.clone(), 0)));
    }
    Some((root, parts))
}

pub(crate) fn check(objects: &Objects, key: &'static str) -> Result<(), TreeFault> {
    let node_bytes = objects.node_bytes.unwrap_or(NODE_BYTES);
    gather(objects, key).map_or(Ok(()), |(root, parts)| check_invariants(&root, &parts, node_bytes))
}

pub(crate) fn put(objects: &mut Objects, key: impl Into<Bytes>, value: Vec<u8>) {
    objects
        .all
        .insert((0, key.into()), StoredValue { value: value.into(), ..StoredValue::default() });
}

/// The numbers below `count`: rising, falling and shuffled.
fn orders(count: usize) -> [Vec<usize>; 3] {
    let mut shuffled = Vec::from_iter(0..count);
    fastrand::Rng::with_seed(7).shuffle(&mut shuffled);
    [(0..count).collect(), (0..count).rev().collect(), shuffled]
}

/// Members differ only at their ends.
fn member(number: usize, bytes: usize) -> String {
    format!("{}{number:05}", "m".repeat(bytes - 5))
}

#[test]
#[ignore = "long"]
fn a_sorted_set_of_long_members_stays_whole_and_small_in_every_order() {
    for (bytes, count) in [(800, 100), (1_100, 400), (64 << 10, 60)] {
        let assert_small = |objects: &Objects, members: usize| {
            assert_eq!(check(objects, "z"), Ok(()));
            let sizes = objects.all.iter().map(|((_, key), object)| key.len() + object.value.len());
            assert!(sizes.clone().all(|size| size <= MAX_VALUE));
            let per_member = sizes.sum::<usize>() / members;
            assert!(per_member <= 3 * bytes, "a member of {bytes} bytes takes {per_member}");
        };
        for order in orders(count) {
            let mut objects = Objects::default();
            for &score in &order {
                objects.run(&format!("ZADD z {score} {}", member(score, bytes)));
            }
            let members = Reply::list((0..count).map(|score| member(score, bytes)));
            assert!(objects.run("ZRANGE z 0 -1") == members);
            assert_small(&objects, count);
            for &score in order.iter().filter(|score| **score % 4 != 0) {
                objects.run(&format!("ZREM z {}", member(score, bytes)));
            }
            assert_small(&objects, count / 4);
        }
    }
}

#[test]
#[ignore = "long"]
fn every_type_keeps_its_invariants_while_it_grows_and_shrinks() {
    let types = [
        ["ZADD k % #", "ZREM k #"],
        ["SADD k #", "SREM k #"],
        ["HSET k # v", "HDEL k #"],
        ["HSET k % #", "HDEL k %"],
        ["LPUSH k #", "LREM k 1 #"],
    ];
    let sizes: [fn(usize) -> usize; 3] = [|_| 30, |_| 700, |number| 5 << (number % 10)];
    for (commands, size) in types.iter().flat_map(|commands| sizes.map(|size| (commands, size))) {
        for order in orders(150) {
            let mut objects = Objects::default();
            for command in commands {
                for &number in &order {
                    let line = command.replace('%', &number.to_string());
                    assert_ne!(
                        objects.run(&line.replace('#', &member(number, size(number)))),
                        Reply::Integer(0)
                    );
                    if number % 4 == 0 {
                        assert_eq!(check(&objects, "k"), Ok(()), "{line}");
                    }
                }
            }
            assert_eq!(objects.run("EXISTS k"), Reply::Integer(0));
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_large_removal_merges_its_nodes_in_a_few_round_trips() {
    let patterns: [fn(&usize) -> bool; 3] =
        [|at| at % 5 == 0, |at| at % 300 != 0, |at| (1..2_999).contains(at)];
    for is_removed in patterns {
        let mut objects = Objects::default();
        let added = (0..3_000).map(|at| format!(" {at} {}", member(at, 250)));
        objects.run(&format!("ZADD z{}", String::from_iter(added)));
        let removed = (0..3_000).filter(is_removed).map(|at| format!(" {}", member(at, 250)));
        objects.run(&format!("ZREM z{}", String::from_iter(removed)));
        assert!(objects.cost.0 <= 20, "{:?}", objects.cost);
        assert_eq!(check(&objects, "z"), Ok(()));
    }
}

#[test]
fn the_longest_keys_of_a_stream_fit_their_nodes() {
    let mut objects = Objects::default();
    let name = member(0, 64 << 10);
    objects.run(&format!("XGROUP CREATE s {name} 0 MKSTREAM"));
    for id in 1..40 {
        objects.run(&format!("XADD s {id} field value"));
        objects.run(&format!("XREADGROUP GROUP {name} {name} STREAMS s >"));
        assert!(objects.all.values().all(|object| object.value.len() <= MAX_VALUE));
    }
    assert_eq!(check(&objects, "s"), Ok(()));
}

#[test]
fn a_stored_tree_of_the_greatest_height_opens_and_grows() {
    let mut objects = Objects::default();
    let mut node = vec![0, 0, 1, b'a'];
    for level in 1..64_u8 {
        put(&mut objects, part_key(1, level.into()), [&[0; 8], &node[..]].concat());
        node = [&[level, 0, 20, 0, 0, 0, level][..], &1_u64.to_be_bytes(), &[0; 8]].concat();
    }
    put(&mut objects, "l", [MARK, &[2, 0, 1, 63, 0, 0], &node].concat());
    assert_eq!(check(&objects, "l"), Err(TreeFault::Height));
    objects.run(&format!("RPUSH l{}", format!(" {}", member(0, 1_500)).repeat(500)));
    assert_eq!(objects.run("LLEN l"), Reply::Integer(501));
    assert_eq!(objects.run("LINDEX l 0"), Bytes::from("a").into());
    assert_eq!(check(&objects, "l"), Ok(()));
}

#[test]
fn a_root_that_cannot_be_decoded_is_an_error_and_never_an_absent_key() {
    let roots: [&[u8]; 5] =
        [&[], &[0, 0, 0], &[0, 0, 64, 1], &[0, 0, 0, 9], &[0, 0, 0, 1, b'm', 0]];
    for root in roots {
        let mut objects = Objects::default();
        put(&mut objects, "z", [MARK, &[4], root].concat());
        for command in ["ZCARD z", "ZRANGE z 0 -1", "ZADD z 1 m", "ZPOPMIN z"] {
            let result = objects.try_run(command);
            assert!(
                matches!(&result, Err(Stop::Error(text)) if text.contains("damaged")),
                "{command}: {result:?}"
            );
        }
        assert_eq!(objects.run("DEL z"), Reply::Integer(1));
    }
}

#[test]
fn the_check_finds_a_wrong_order_a_lone_entry_and_a_lost_part() {
    let mut objects = Objects::default();
    put(&mut objects, "s", [MARK, &[3, 0, 0, 0], b"\x05spotb\0\x05spota\0"].concat());
    assert_eq!(check(&objects, "s"), Err(TreeFault::Order));

    objects.run("ZADD z 1 a 2 b");
    let whole = objects.all[&(0, "z".into())].value.clone();
    put(&mut objects, "z", whole[..whole.len() - 12].to_vec());
    assert_eq!(check(&objects, "z"), Err(TreeFault::Unpaired));
    let (root, parts) = gather(&objects, "z").unwrap();
    assert_eq!(salvage(&root, &parts).0.build(NODE_BYTES, 0).root.value(), whole);

    objects.run(&format!("RPUSH l {0} {0}", member(0, 9_000)));
    let (root, _) = gather(&objects, "l").unwrap();
    objects.all.remove(&(0, part_key(root.id(), 1)));
    assert_eq!(check(&objects, "l"), Err(TreeFault::Counts));
}

#[test]
fn a_repair_takes_no_deadline_from_a_stale_leaf_against_an_intact_one() {
    const DEADLINE: i64 = 4_000_000_000_000;
    let mut objects = Objects::default();
    for field in 0..500 {
        objects.run(&format!("HSETEX h PXAT {DEADLINE} FIELDS 1 f{field:03} v"));
    }
    objects.run("HSET h lasting v");
    let by_time = [&[0xff][..], &DEADLINE.to_be_bytes(), b"f250"].concat();
    let is_its_leaf = |value: &[u8]| {
        value.windows(by_time.len() + 1).any(|bytes| bytes == [&by_time[..], &[0]].concat())
    };
    let stale = objects.all.iter().find(|(_, part)| is_its_leaf(&part.value)).unwrap();
    let stale = (stale.0.clone(), stale.1.clone());
    objects.run("HPERSIST h FIELDS 1 f250");
    objects.all.extend([stale]);

    let (root, parts) = gather(&objects, "h").unwrap();
    assert!(check(&objects, "h").is_err());
    let built = salvage(&root, &parts).0.build(NODE_BYTES, 7);
    put(&mut objects, "h", built.root.value().to_vec());
    built.parts.into_iter().for_each(|(key, part)| put(&mut objects, key, part.to_vec()));
    let times = objects.run("HPEXPIRETIME h FIELDS 3 f249 f250 f251");
    assert_eq!(times, Reply::list([DEADLINE, -1, DEADLINE]));
}
