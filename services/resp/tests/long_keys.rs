//! Members and names that are too long for a node.

use bytes::Bytes;
use proptest::prelude::*;
use ramkeep_resp::data::{NODE_BYTES, Stop, TreeFault, part_key, salvage, write_number};
use ramkeep_resp::protocol::Reply;
use ramkeep_wire::limits::MAX_VALUE;
use ramkeep_wire::redis_keys::id_of_parts;

use crate::collections::Objects;
use crate::trees::{check, gather, put};

/// With such nodes, keys of over 320 bytes are long. Their heads have 64 bytes, and their pieces 512.
const SMALL_NODE: usize = 128;

/// `#` is a member or a name, `%` a small number, and `^` counts the commands.
const COMMANDS: [&str; 30] = [
    "ZADD z 0 # 0 # 0 # 0 #",
    "ZADD z 0 # 0 #",
    "ZREM z # #",
    "ZRANK z #",
    "ZRANGEBYLEX z (# [#",
    "ZLEXCOUNT z [# +",
    "ZREMRANGEBYLEX z [# (#",
    "ZPOPMAX z %",
    "ZADD scored % # % # % #",
    "ZINCRBY scored % #",
    "ZUNIONSTORE scored 2 scored s AGGREGATE MAX",
    "ZREMRANGEBYRANK scored % %",
    "SADD s # # # #",
    "SREM s # #",
    "SMISMEMBER s # #",
    "SSCAN s 0 COUNT 999 MATCH #*",
    "COPY s copy REPLACE",
    "SDIFF s copy",
    "HSET h # % # #",
    "HSET h # ###########",
    "HINCRBY h # %",
    "HDEL h # #",
    "HPEXPIREAT h 9% FIELDS 2 # #",
    "HPERSIST h FIELDS 1 #",
    "HPEXPIRETIME h FIELDS 2 # #",
    "XADD x ^ # #",
    "XGROUP CREATE x # 0 MKSTREAM",
    "XREADGROUP GROUP @ # COUNT 2 STREAMS x >",
    "XPENDING x @ - + 99",
    "XGROUP DELCONSUMER x @ #",
];
const READ_ALL: [&str; 6] = [
    "ZRANGE z 0 -1",
    "ZRANGE scored 0 -1 WITHSCORES",
    "SMEMBERS s",
    "HGETALL h",
    "XINFO GROUPS x",
    "XPENDING x @",
];

/// Members that differ within the head, at the end of a piece, at their ends, or only in their lengths.
fn member(random: &mut fastrand::Rng) -> String {
    let shared = random.choice([3, 60, 400, 502, 503, 508, 1_100]).unwrap();
    let rest = random.choice([0, 0, 1, 600]).unwrap();
    format!("{}{}{}", "m".repeat(shared), random.char('k'..='o'), "m".repeat(rest))
}

/// The parts that the root does not reach, other than part 0 and the free lists, which are short.
fn leaked_parts(objects: &Objects, key: &'static str) -> usize {
    let Some((root, mut parts)) = gather(objects, key) else { return 0 };
    let used = Vec::from_iter(parts.whole(&root).unwrap().into_iter().map(|(number, ..)| number));
    let unused = (1..=root.highest_part()).filter(|number| !used.contains(number));
    let stored = unused.filter_map(|number| objects.all.get(&(0, part_key(root.id(), number))));
    stored.filter(|part| part.value.len() > 200).count()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3))]

    #[test]
    fn long_keys_give_the_replies_of_keys_in_nodes(seed: u64) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut in_pieces = Objects::with_node_bytes(SMALL_NODE);
        let mut in_nodes = Objects::default();
        let drawn = Vec::from_iter((0..250).map(|_| random.choice(COMMANDS).unwrap()));
        let all = ["XGROUP CREATE x @ 0 MKSTREAM"].into_iter().chain(drawn).chain(READ_ALL);
        for (count, pattern) in (1..).zip(all) {
            let command = String::from_iter(pattern.chars().map(|letter| match letter {
                '#' => member(&mut random),
                '%' => random.u8(1..4).to_string(),
                '^' => count.to_string(),
                '@' => "g".repeat(700),
                other => other.to_string(),
            }));
            prop_assert!(in_pieces.try_run(&command) == in_nodes.try_run(&command), "{pattern}");
        }
        for key in ["z", "scored", "s", "h", "x"] {
            prop_assert_eq!(check(&in_pieces, key), Ok(()));
            prop_assert_eq!(leaked_parts(&in_pieces, key), 0);
        }
    }
}

#[test]
fn a_long_key_has_the_bytes_of_the_format() {
    let mut objects = Objects::default();
    let member = "m".repeat(140_000);
    objects.run(&format!("SADD s {member}"));
    let spot = ramkeep_wire::checksum::crc32c(member.as_bytes()) >> 1;
    let key = [&spot.to_be_bytes()[..], member.as_bytes()].concat();
    let root = &objects.all[&(0, "s".into())].value;
    // Masters read the id, to report the parts of a removed key.
    let id = id_of_parts(root).unwrap();

    let mut expected = b"\xffRKRESP1\x03\0".to_vec();
    for number in [id, (1 << 32) + 2, 0, 0, 0, (1 << 32) + 1_024] {
        write_number(&mut expected, number);
    }
    expected.extend(&key[..1_024]);
    expected.push(40);
    for (number, bytes) in (1_u32..).zip(key.chunks(128 << 10)) {
        let (stamp, piece) = objects.all[&(0, part_key(id, number))].value.split_at(8);
        assert!(piece == [&[64], bytes].concat());
        expected.extend(
            [&number.to_be_bytes()[..], &(bytes.len() as u64).to_be_bytes(), stamp].concat(),
        );
    }
    expected.push(0);
    assert_eq!(root[..], expected);
}

#[test]
fn names_of_up_to_64_kib_need_no_long_keys() {
    let mut objects = Objects::default();
    let name = "n".repeat(64 << 10);
    for command in [
        "ZADD z 1 #",
        "HSETEX h PXAT 9 FIELDS 1 # v",
        "XADD x 1 f v",
        "XGROUP CREATE x # 0",
        "XREADGROUP GROUP # # STREAMS x >",
    ] {
        objects.run(&command.replace('#', &name));
    }
    for key in ["z", "h", "x"] {
        let (root, mut parts) = gather(&objects, key).unwrap();
        let rebuilt = parts.contents(&root).unwrap().build(NODE_BYTES, 1).root;
        assert!(!root.has_long_keys() && !rebuilt.has_long_keys(), "{key}");
    }
}

#[test]
fn a_long_consumer_of_a_long_group_fits_its_nodes() {
    let mut objects = Objects::default();
    let group = "g".repeat(131_000);
    objects.run(&format!("XGROUP CREATE x {group} 0 MKSTREAM"));
    objects.run("XADD x 1 f v");
    objects.run(&format!("XREADGROUP GROUP {group} {} STREAMS x >", "c".repeat(921_000)));
    assert!(objects.all.values().all(|object| object.value.len() <= MAX_VALUE));
    assert_eq!(objects.run(&format!("XACK x {group} 1")), Reply::Integer(1));
}

#[test]
fn a_new_job_writes_only_itself_and_a_few_nodes() {
    let mut objects = Objects::default();
    let job = |number: usize| format!("{}{:03}", "j".repeat(70_000), number * 37 % 200);
    for number in 0..200 {
        objects.run(&format!("ZADD z 1 {}", job(number)));
        let (trips, bytes) = objects.cost;
        assert!(trips <= 20 && bytes < 3 * 70_000 + 20_000, "{:?}", objects.cost);
    }
}

#[test]
fn a_member_that_lacks_a_piece_is_an_error_until_a_repair() {
    let member = |number: usize| format!("{}{number:02}", "m".repeat(400));
    let all = Reply::list((0..30).map(member));
    let filled = || {
        let mut objects = Objects::with_node_bytes(SMALL_NODE);
        objects.run(&format!(
            "ZADD z{}",
            String::from_iter((0..30).map(|at| format!(" 0 {}", member(at))))
        ));
        objects
    };
    let is_piece = |value: &Bytes| value.get(8) == Some(&64) && value.len() > 400;
    let pieces = filled().all.into_iter().filter(|(_, part)| is_piece(&part.value));
    let pieces = Vec::from_iter(pieces.map(|(db_key, _)| db_key));
    assert_eq!(pieces.len(), 60);
    for lost in pieces {
        let mut objects = filled();
        objects.all.remove(&lost).unwrap();
        assert_eq!(check(&objects, "z"), Err(TreeFault::Counts));
        let reads = ["ZRANGE z 0 -1", "ZSCAN z 0 COUNT 99"].map(|read| objects.try_run(read));
        assert!(
            reads
                .iter()
                .any(|read| matches!(read, Err(Stop::Error(text)) if text.contains("damaged")))
        );

        // The member's other entry has a copy of it.
        let (root, parts) = gather(&objects, "z").unwrap();
        let built = salvage(&root, &parts).0.build(SMALL_NODE, 1_000);
        put(&mut objects, "z", built.root.value().to_vec());
        built.parts.into_iter().for_each(|(key, part)| put(&mut objects, key, part.to_vec()));
        assert!(objects.run("ZRANGE z 0 -1") == all);
    }
}
