//! Compares every type with `redis-server`, with sizes around each threshold of the stored form, and with
//! rising, falling and random orders of insertion and removal. `REDIS_SEEDS=A..B` chooses the seeds.

use std::ops::Range;
use std::process::Stdio;

use fastrand::Rng;
use ramkeep_cluster::{Binary, Up};

use super::differential::{assert_balanced, replies, seeds};
use super::generator::{DrawnCommand, Generator};
use super::support::{cluster, connect, redis};
use crate::harness::{binary, release_binary};

/// A longer varint, a large key, the fractions of a node, and a short list's root.
const SMALL_THRESHOLDS: [usize; 12] =
    [20, 128, 230, 490, 660, 750, 800, 1_000, 1_100, 2_020, 8_170, 16_384];
/// The longest key in a node, a piece, the longest element in a leaf, and the longest object.
const LARGE_THRESHOLDS: [usize; 4] = [(64 << 10) + 56, 128 << 10, 900 << 10, 1 << 20];
/// A size differs from its threshold by up to this number of bytes.
const JITTER: usize = 24;
const MAX_ELEMENTS: usize = 300;
const MAX_BYTES: usize = 1 << 20;

/// The commands of a type, with `|` between choices. `#` is an element, `%` its number, `@` its place in
/// the order, and `^` counts the changes. With `~` first, the order of the reply is free.
struct TypeCommands {
    add: &'static str,
    remove: &'static str,
    read: &'static str,
    read_all: &'static str,
}

const TYPES: [TypeCommands; 8] = [
    TypeCommands {
        add: "zadd k % #",
        remove: "zrem k #|zpopmin k|zpopmax k 2|zremrangebyscore k % %|zremrangebyrank k @ %",
        read: "zrank k #|zscore k #|zcard k|zrange k @ @|zcount k @ %|zadd k xx @ #",
        read_all: "zrange k 0 -1 withscores",
    },
    TypeCommands {
        add: "zadd k 0 #",
        remove: "zrem k #|zremrangebylex k [# [#",
        read: "zlexcount k - (#|zrevrank k #|zrangebylex k (# + limit 0 2",
        read_all: "zrevrange k 0 -1",
    },
    TypeCommands {
        add: "sadd k #",
        remove: "srem k #|smove k other #",
        read: "sismember k #|scard k",
        read_all: "~smembers k",
    },
    TypeCommands {
        add: "hset k # %|hincrby k # %",
        remove: "hdel k #",
        read: "hget k #|hlen k",
        read_all: "~hgetall k",
    },
    TypeCommands {
        add: "hset k % #",
        remove: "hdel k %|hset k % short",
        read: "hget k @|hstrlen k %|hlen k",
        read_all: "~hgetall k",
    },
    TypeCommands {
        add: "rpush k #|lpush k #|linsert k before @ #; rpush k %",
        remove: "lpop k|rpop k 2|lrem k 1 #|lmove k other left right|ltrim k 1 -2",
        read: "lindex k %|llen k|lset k % #",
        read_all: "lrange k 0 -1",
    },
    TypeCommands {
        add: "xadd k ^ field #|xadd k ^ field #; xgroup create k g 0; xreadgroup group g c streams k >",
        remove: "xdel k %; xack k g %|xtrim k minid @|xtrim k maxlen %",
        read: "xrange k % + count 2|xlen k|xpending k g",
        read_all: "xrange k - +",
    },
    TypeCommands {
        add: "append k #|setrange k %000 #",
        remove: "set k #|setbit k %000 1",
        read: "strlen k|getrange k %000 %099",
        read_all: "get k",
    },
];

/// The life of one key: it grows, shrinks by half, grows again, and shrinks to the end.
struct KeyLife {
    random: Rng,
    commands: &'static TypeCommands,
    elements: Vec<String>,
    changes: usize,
}

impl KeyLife {
    fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let commands = &TYPES[seed as usize % TYPES.len()];
        let mut thresholds = [&SMALL_THRESHOLDS[..], &LARGE_THRESHOLDS].concat();
        random.shuffle(&mut thresholds);
        thresholds.truncate(random.choice([1, 1, 2, 3]).unwrap());
        let count = (MAX_BYTES / thresholds.iter().max().unwrap()).clamp(4, MAX_ELEMENTS);
        let elements = (0..count).map(|number| {
            let around = random.choice(&thresholds).unwrap() + random.usize(..=2 * JITTER);
            let size = around.saturating_sub(JITTER).max(4);
            format!("{}{number:04}", ".".repeat(size - 4))
        });
        Self { elements: elements.collect(), random, commands, changes: 0 }
    }

    /// A change and a read for `count` elements, and then a read of everything.
    fn phase(&mut self, changes: &str, count: usize) -> Vec<DrawnCommand> {
        let mut order = Vec::from_iter(0..self.elements.len());
        match self.random.u8(..3) {
            0 => order.reverse(),
            1 => self.random.shuffle(&mut order),
            _ => {}
        }
        let mut pick = |choices: &str| {
            self.random.choice(Vec::from_iter(choices.split('|'))).unwrap().to_owned()
        };
        let change = pick(changes);
        let mut lines = Vec::new();
        for (place, number) in (1..=count).zip(order) {
            self.changes += 1;
            let change = change.replace('^', &self.changes.to_string());
            let both = format!("{change}; {}", pick(self.commands.read));
            let both =
                both.replace('%', &(number + 1).to_string()).replace('@', &place.to_string());
            lines.extend(both.split("; ").map(|line| line.replace('#', &self.elements[number])));
        }
        lines.push(self.commands.read_all.to_owned());
        let parse = |line: &String| DrawnCommand {
            words: line.trim_start_matches('~').split(' ').map(str::to_owned).collect(),
            is_unordered: line.starts_with('~'),
        };
        lines.iter().map(parse).collect()
    }
}

#[test]
#[ignore = "needs redis-server"]
fn one_seed_of_each_type_gets_the_replies_of_redis() {
    compare(&binary(), 0..TYPES.len() as u64);
}

#[test]
#[ignore = "needs redis-server and `cargo build --release -p ramkeep`"]
fn every_size_and_order_gets_the_replies_of_redis() {
    compare(&release_binary(), seeds());
}

/// Gives each member, field, group and consumer of a drawn command the same long beginning.
fn lengthened(command: DrawnCommand, beginning: &str) -> DrawnCommand {
    let lengthen = |word: String| {
        let (bound, name) = word.split_at(usize::from(word.starts_with(['[', '('])));
        let is_name = matches!(name.as_bytes(), [b'm' | b'g', b'0'..=b'9'] | b"ada" | b"bob");
        if is_name { [bound, beginning, name].concat() } else { word }
    };
    DrawnCommand { words: command.words.into_iter().map(lengthen).collect(), ..command }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_on_long_members_get_the_replies_of_redis() {
    let (cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    let mut both = [&ours, &theirs].map(|address| connect(address));
    // The generator draws only a few different members for these seeds.
    for seed in seeds().filter(|seed| seed % 12 == 0) {
        both.iter_mut().for_each(|server| drop(server.ask("FLUSHALL")));
        let mut generator = Generator::new(seed);
        let beginning = "m".repeat(generator.random.usize(66_000..140_000));
        for round in 0..1_000 {
            let command = [lengthened(generator.command(), &beginning)];
            let [ours, theirs] = both.each_mut().map(|server| {
                let mut reply = replies(server, &command, false).remove(0);
                // An error of the front quotes only the beginning of a long name.
                if reply.1.starts_with("NOGROUP") {
                    reply.1.truncate(100);
                }
                reply
            });
            let shown = |text: String| text.replace(&beginning, "...");
            assert!(
                ours == theirs,
                "seed {seed}, round {round}: {:.200}\n  ours  {:.300}\n  Redis {:.300}",
                shown(command[0].words.join(" ")),
                shown(ours.to_string()),
                shown(theirs.to_string())
            );
        }
        assert_balanced(&cluster.up, &format!("seed {seed}"));
    }
}

fn compare(binary: &Binary, seeds: Range<u64>) {
    let flags = [
        "--resp",
        "--coordinators",
        "1",
        "--servers",
        "3",
        "--memory",
        "256MiB",
        "--poll",
        "never",
    ];
    let up = Up::start_logging(binary, &flags, Stdio::piped()).unwrap();
    let ours =
        up.members.iter().find(|member| member.json()["role"] == "resp").unwrap().address.clone();
    let (_redis, theirs) = redis(&[]);
    let mut both = [&ours, &theirs].map(|address| connect(address));
    let mut compared = 0;
    for seed in seeds {
        both.iter_mut().for_each(|server| drop(server.ask("DEL k other")));
        let mut life = KeyLife::new(seed);
        let TypeCommands { add, remove, .. } = life.commands;
        let all = life.elements.len();
        for (changes, count) in [(add, all), (remove, all / 2), (add, all), (remove, all)] {
            let depth = life.random.choice([1, 7, 50, 50]).unwrap();
            for commands in life.phase(changes, count).chunks(depth) {
                let is_multi = life.random.u8(..4) == 0;
                let [ours, theirs] =
                    both.each_mut().map(|server| replies(server, commands, is_multi));
                assert_eq!(ours.len(), theirs.len(), "seed {seed}");
                for (command, (ours, theirs)) in commands.iter().zip(ours.iter().zip(&theirs)) {
                    assert!(
                        ours == theirs,
                        "seed {seed}: {:.100}\n  ours  {:.200}\n  Redis {:.200}",
                        command.words.join(" "),
                        ours.to_string(),
                        theirs.to_string()
                    );
                }
                compared += commands.len();
            }
            assert_balanced(&up, &format!("seed {seed}"));
        }
    }
    println!("{compared} commands were compared");
}
