//! Collections on a map of objects: their bytes, their cost, and their parts against a model.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proptest::prelude::*;
use ramkeep_resp::commands;
use ramkeep_resp::data::{DbKey, Keyspace, ObjectChange, Stop, StoredValue};
use ramkeep_resp::protocol::Reply;

#[derive(Default)]
pub(crate) struct Objects {
    pub(crate) all: BTreeMap<DbKey, StoredValue>,
    commands: u64,
    pub(crate) node_bytes: Option<usize>,
    /// The round trips and the changed bytes of the last command.
    pub(crate) cost: (usize, usize),
}

impl Objects {
    pub(crate) fn with_node_bytes(node_bytes: usize) -> Self {
        Self { node_bytes: Some(node_bytes), ..Self::default() }
    }

    pub(crate) fn run(&mut self, command: &str) -> Reply {
        self.try_run(command).unwrap()
    }

    pub(crate) fn try_run(&mut self, command: &str) -> Result<Reply, Stop> {
        let request = Vec::from_iter(command.split(' ').map(|word| Bytes::from(word.to_owned())));
        self.commands += 1;
        self.cost = (0, 0);
        let mut keyspace = Keyspace::new(0, 0, self.commands);
        keyspace.node_bytes = self.node_bytes.unwrap_or(keyspace.node_bytes);
        let reply = loop {
            match commands::of(&request).unwrap().run(&mut keyspace, &request) {
                Err(Stop::Missing) => self.cost.0 += 1,
                ran => break ran?,
            }
            let needs = std::mem::take(&mut keyspace.needs);
            for db_key in needs.keys.into_iter().chain(needs.parts.into_keys()) {
                keyspace.supply(db_key.clone(), self.all.get(&db_key).cloned());
            }
        };
        for (db_key, change) in keyspace.changes() {
            match change {
                ObjectChange::Remove => drop(self.all.remove(db_key)),
                ObjectChange::Put(object) | ObjectChange::PutKeepingTtl(object) => {
                    self.cost.1 += object.value.len();
                    self.all.insert(db_key.clone(), object.clone());
                }
            }
        }
        Ok(reply)
    }
}

#[test]
fn a_hash_whose_fields_expire_has_the_bytes_of_the_format() {
    let mut objects = Objects::default();
    objects.run("HSETEX h PXAT 512 FIELDS 1 f v");
    objects.run("PEXPIREAT h 256");
    let object = &objects.all[&(0, "h".into())];
    let spot = ramkeep_wire::checksum::crc32c(b"f") >> 1;
    let parts: [&[u8]; 9] = [
        b"\xffRKRESP1\x07",
        &[0x80; 10],
        b"\x01\0\0\x05",
        &spot.to_be_bytes(),
        b"f\x02\x01v",
        b"\x02\xfef\x08\0\0\0\0\0\0\x02\0",
        b"\x0a\xff\0\0\0\0\0\0\x02\0f\0",
        &[1_i64, 512].map(i64::to_be_bytes).concat(),
        &[256_i64, 512].map(i64::to_be_bytes).concat(),
    ];
    assert_eq!((&object.value[..], object.expires), (&parts.concat()[..], Some(256)));
}

/// Objects of a release must be read by every later one, so these bytes never change.
#[test]
fn objects_have_the_bytes_of_the_format() {
    let mut objects = Objects::with_node_bytes(512);
    let long = "x".repeat(1_500);
    for command in [
        "HSET h f v",
        "RPUSH l a b",
        "SADD s m",
        "ZADD z 1.5 m",
        &format!("RPUSH large {long} {long}"),
    ] {
        objects.run(command);
    }
    let line = |((db, key), object): (&DbKey, &StoredValue)| {
        format!("{db} {} {}\n", key.escape_ascii(), object.value.escape_ascii())
    };
    let text = String::from_iter(objects.all.iter().map(line)).replace(&long, "...");
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/objects.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    assert_eq!(text, std::fs::read_to_string(path).unwrap());
}

#[test]
#[ignore = "slow"]
fn a_change_among_many_elements_reads_and_writes_a_few_nodes() {
    let mut objects = Objects::default();
    for [add, remove] in [
        ["HSET h # v", "HDEL h #"],
        ["RPUSH l #", "LPOP l"],
        ["SADD s #", "SREM s #"],
        ["ZADD z # #", "ZREM z #"],
    ] {
        let (command, element) = add.split_at(add.find(" #").unwrap());
        for first in (0..20_000).step_by(1_000) {
            let elements = (first..first + 1_000).map(|at| element.replace('#', &at.to_string()));
            objects.run(&format!("{command}{}", String::from_iter(elements)));
        }
        assert!(objects.cost.0 <= 8, "a thousand at once: {:?}", objects.cost);
        for command in [add.replace('#', "77777"), remove.replace('#', "4321")] {
            objects.run(&command);
            let (trips, bytes) = objects.cost;
            assert!((2..=8).contains(&trips) && bytes < 10 << 10, "{command}: {:?}", objects.cost);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_long_string_holds_what_a_vector_holds(
        steps in prop::collection::vec((0..3_u8, 0..9_000_usize, 1..6_000_usize), 1..30),
    ) {
        let mut objects = Objects::with_node_bytes(128);
        let mut model = Vec::new();
        for (letter, (kind, offset, len)) in ('A'..).zip(steps) {
            let text = letter.to_string().repeat(len);
            let (command, at) = match kind {
                0 => ("SET s".to_owned(), 0),
                1 => ("APPEND s".to_owned(), model.len()),
                _ => (format!("SETRANGE s {offset}"), offset),
            };
            objects.run(&format!("{command} {text}"));
            model.resize(if kind == 0 { len } else { model.len().max(at + len) }, 0);
            model[at..at + len].copy_from_slice(text.as_bytes());
            let whole = Bytes::from(model.clone());
            let first = offset % whole.len();
            prop_assert_eq!(objects.run(&format!("GETRANGE s {first} -1")), whole.slice(first..).into());
            prop_assert_eq!(objects.run("GET s"), whole.into());
        }
    }

    #[test]
    #[ignore = "long"]
    fn a_list_holds_what_a_queue_holds(
        steps in prop::collection::vec((0..6_u8, 1..150_usize, 0..1_000_usize), 1..50),
        // With these nodes, the longer elements have pieces.
        node_bytes in prop::option::weighted(0.3, Just(60)),
    ) {
        let mut objects = Objects { node_bytes, ..Objects::default() };
        let mut model = VecDeque::<String>::new();
        let mut made = 0;
        for (kind, count, size) in steps {
            let new = Vec::from_iter((made..made + count).map(|at| format!("{at:0size$}")));
            let len = model.len();
            let at = size % model.len().max(1);
            made += count;
            objects.run(&match kind {
                0 | 1 => format!("RPUSH l {}", new.join(" ")),
                2 => format!("LPOP l {count}"),
                3 => format!("LTRIM l 0 {at}"),
                4 if len > 0 => format!("LINSERT l BEFORE {} {}", model[at], new[0]),
                _ => format!("LREM l 1 {}", model.get(at).map_or("", String::as_str)),
            });
            match kind {
                0 | 1 => model.extend(new),
                2 => drop(model.drain(..count.min(len))),
                3 => model.truncate(at + 1),
                4 if len > 0 => model.insert(at, new[0].clone()),
                _ => drop(model.remove(at)),
            }
            prop_assert_eq!(objects.run("LRANGE l 0 -1"), Reply::list(model.iter().cloned()));
            prop_assert_eq!(crate::trees::check(&objects, "l"), Ok(()));
        }
    }
}
