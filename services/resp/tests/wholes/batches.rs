//! Commands that add to one collection, and share a transaction.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use ramkeep_resp::core::{AtomicJob, FrontCore, FrontLimits, Step, User};
use ramkeep_resp::protocol::Reply;

use super::host::{MapHost, run_beside};
use super::stage::{Stage, member};

/// For each type, the command that reads it whole, the one that fills it, and others. `#` is a member and
/// `%` a number.
const TYPES: [&[&str]; 5] = [
    &["HGETALL k", "HSET k # %", "HSETNX k # 1", "HMSET k # 1 % 2", "HINCRBY k # 3"],
    &["LRANGE k 0 -1", "RPUSH k #", "LPUSH k % #", "RPUSHX k #", "LPUSHX k %"],
    &["SMEMBERS k", "SADD k #", "SADD k % #"],
    &["ZRANGE k 0 -1 WITHSCORES", "ZADD k % #", "ZADD k GT CH % #", "ZINCRBY k % #"],
    &["XRANGE k - +", "XADD k 1-* f #", "XADD k NOMKSTREAM MAXLEN % 1-* f #"],
];
/// Commands that fail within a batch, or end it.
const DISTURBANCES: [&str; 9] = [
    "HINCRBY k # 9223372036854775807",
    "HSET k # 1 odd",
    "ZADD k nan #",
    "XADD k 0-1 f v",
    "HPEXPIRE k 1 FIELDS 1 #",
    "SADD other #",
    "LPOP k 3",
    "ZPOPMIN k 3",
    "TTL k",
];

fn drawn(pattern: &str, random: &mut Rng) -> String {
    let line = pattern.replace('#', &member(random.usize(..400)));
    line.replace('%', &random.usize(..400).to_string())
}

fn new_front(stage: &Stage) -> Rc<FrontCore<MapHost>> {
    FrontCore::new(MapHost::new(&stage.cluster), FrontLimits::default())
}

/// Runs commands in one transaction, and calls `beside` in each round trip.
fn run_together(front: &FrontCore<MapHost>, lines: &[String], beside: impl FnMut()) -> Vec<Reply> {
    let jobs = Vec::from_iter(lines.iter().map(|line| {
        let request = line.split(' ').map(|word| word.to_owned().into());
        AtomicJob::of(0, Step::of(request.collect()).unwrap())
    }));
    let results = run_beside(front.run(&User::Trusted, &jobs), beside);
    results.into_iter().map(|result| result.unwrap().unwrap().0.remove(0)).collect()
}

#[test]
#[ignore = "long"]
fn batched_commands_do_what_single_ones_do() {
    let mut random = Rng::with_seed(1);
    for patterns in TYPES {
        let [batched, single] = [(); 2].map(|()| Stage::with("DEL #", 1));
        for round in 0..16 {
            let lines = Vec::from_iter((0..50).map(|at| {
                let choices = match (round, at % 17) {
                    (0, _) => &patterns[1..2],
                    (_, 16) => &DISTURBANCES[..],
                    _ => &patterns[1..],
                };
                drawn(random.choice(choices).unwrap(), &mut random)
            }));
            let front = if round % 2 == 0 { new_front(&batched) } else { batched.front.clone() };
            let expected = Vec::from_iter(lines.iter().map(|line| single.ask(line)));
            assert!(expected.iter().filter(|reply| matches!(reply, Reply::Error(_))).count() < 5);
            assert_eq!(run_together(&front, &lines, || {}), expected);
            batched.wait(Duration::from_millis(2));
            single.wait(Duration::from_millis(2));
        }
        assert!(batched.ask_uncached(patterns[0]) == single.ask(patterns[0]), "{}", patterns[0]);
        batched.assert_sound();
    }
}

#[test]
fn a_batch_fetches_each_level_of_its_tree_once() {
    let round_trips = |commands: usize| {
        let stage = Stage::with("HSET # 1", 500);
        let lines = Vec::from_iter((0..commands).map(|at| format!("HSET k {} 2", member(at))));
        let mut count = 0;
        run_together(&new_front(&stage), &lines, || count += 1);
        count
    };
    assert_eq!(round_trips(40), round_trips(1));
}

#[test]
fn a_batch_keeps_what_another_front_writes_between_its_fetches() {
    for moment in 1..5 {
        let stage = Stage::with("HSET # 0", 200);
        let lines = Vec::from_iter((0..30).map(|at| format!("HINCRBY k {} 1", member(at))));
        let mut trips = 0;
        run_together(&new_front(&stage), &lines, || {
            trips += 1;
            if trips == moment {
                run_together(&stage.front, &lines, || {});
            }
        });
        assert_eq!(stage.texts("HVALS k"), [vec!["2"; 30], vec!["0"; 170]].concat());
        stage.assert_sound();
    }
}

#[test]
fn each_write_of_a_pipeline_frees_overdue_fields() {
    let stage = Stage::with("HSET # 1", 301);
    let fields = Vec::from_iter((1..=300).map(member)).join(" ");
    stage.ask(&format!("HPEXPIRE k 1 FIELDS 300 {fields}"));
    stage.wait(Duration::from_millis(2));
    run_together(&stage.front, &vec![format!("HSET k {} 2", member(0)); 10], || {});
    stage.assert_sound();
    assert_eq!(stage.objects().len(), 1);
}
