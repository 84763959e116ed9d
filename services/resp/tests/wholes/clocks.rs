//! Times to live, with fronts whose clocks are wrong and with masters whose clocks go back.

use std::rc::Rc;
use std::time::Duration;

use ramkeep_resp::core::{AtomicJob, FrontCore, FrontLimits, Step, User};
use ramkeep_resp::protocol::Reply;
use ramkeep_wire::Micros;

use super::host::{MapHost, run, run_beside};
use super::stage::Stage;

/// The cluster's time at the start of a test, in seconds since 1970.
const START: i64 = 1_700_000_000;
const TWO_MINUTES: i64 = 120_000_000;

/// A cluster with the hash `k`, whose fields are the numbers below `fields`.
fn stage(fields: usize) -> Stage {
    let stage = Stage::with("HSET % v", fields);
    stage.cluster.now.set(Micros(START as u64 * 1_000_000));
    stage
}

fn front(stage: &Stage, clock_error: i64) -> Rc<FrontCore<MapHost>> {
    let front = FrontCore::new(MapHost::new(&stage.cluster), FrontLimits::default());
    front.host.clock_error.set(clock_error);
    front
}

fn job(line: &str) -> AtomicJob {
    let request = line.split(' ').map(|word| word.to_owned().into());
    AtomicJob::of(0, Step::of(request.collect()).unwrap())
}

/// The number that a command answers, alone or as the first of an array.
fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Integer(number) => *number,
        Reply::Array(all) => number(&all[0]),
        other => panic!("{other:?} is no number"),
    }
}

fn ask_beside(front: &FrontCore<MapHost>, line: &str, beside: impl FnMut()) -> i64 {
    let done = run_beside(front.run(&User::Trusted, &[job(line)]), beside).remove(0);
    number(&done.unwrap().unwrap().0[0])
}

fn ask(front: &FrontCore<MapHost>, line: &str) -> i64 {
    ask_beside(front, line, || {})
}

fn fields(count: usize) -> String {
    format!("FIELDS {count}{}", String::from_iter((0..count).map(|at| format!(" {at}"))))
}

#[test]
pub(crate) fn a_front_with_a_wrong_clock_neither_ends_nor_prolongs_a_field() {
    for (count, error) in [(3, TWO_MINUTES), (1_000, TWO_MINUTES), (3, -TWO_MINUTES)] {
        let stage = stage(count);
        let right = front(&stage, 0);
        let wrong = front(&stage, error);
        ask(&right, &format!("HEXPIRE k 100 {}", fields(count)));
        assert_eq!(ask(&wrong, "HTTL k FIELDS 1 0"), 100);
        assert_eq!(ask(&wrong, "HSET k new v"), 1);
        assert_eq!(ask(&right, "HLEN k"), count as i64 + 1);

        assert_eq!(ask(&wrong, "HEXPIRE k 50 FIELDS 1 new"), 1);
        assert_eq!(ask(&wrong, &format!("HEXPIREAT k {} FIELDS 1 0", START + 70)), 1);
        assert_eq!(ask(&right, "HEXPIRETIME k FIELDS 1 new"), START + 50);
        assert_eq!(stage.root().unwrap().ttl, Some(Duration::from_secs(100)));
        stage.wait(Duration::from_secs(60));
        assert_eq!(ask(&wrong, "HLEN k"), count as i64);
    }
}

#[test]
fn the_times_of_keys_follow_the_masters_too() {
    for error in [TWO_MINUTES, -TWO_MINUTES] {
        let stage = stage(3);
        let wrong = front(&stage, error);
        assert_eq!(ask(&wrong, &format!("EXPIREAT k {}", START + 90)), 1);
        for _ in 0..2 {
            assert_eq!(stage.root().unwrap().ttl, Some(Duration::from_secs(90)));
            assert_eq!(ask(&wrong, "EXPIRETIME k"), START + 90);
            assert_eq!(ask(&front(&stage, 0), "TTL k"), 90);
            // From here on, the key's deadline is in the hash.
            ask(&wrong, &format!("HEXPIRE k 500 {}", fields(3)));
        }
        for (line, seconds) in [("SET k v EXAT", 30), ("GETEX k EXAT", 40)] {
            let job = job(&format!("{line} {}", START + seconds as i64));
            run(wrong.run(&User::Trusted, &[job])).remove(0).unwrap();
            assert_eq!(stage.root().unwrap().ttl, Some(Duration::from_secs(seconds)));
        }
    }
}

#[test]
fn a_jump_of_the_fronts_clock_within_a_command_shortens_no_life() {
    let stage = stage(3);
    let front = front(&stage, 0);
    let jump = || front.host.clock_error.update(|error| error + TWO_MINUTES);
    for line in ["EXPIRE k 100", "PERSIST k", &format!("HEXPIRE k 100 {}", fields(3))] {
        assert_eq!(ask_beside(&front, line, jump), 1);
        let ttl = (line != "PERSIST k").then_some(Duration::from_secs(100));
        assert_eq!(stage.root().unwrap().ttl, ttl);
    }
}

#[test]
pub(crate) fn a_field_that_was_seen_gone_is_not_renewed_by_a_slow_transaction() {
    for count in [3, 1_000] {
        let mut outcomes = Vec::new();
        for slow_trip in 1..10 {
            let stage = stage(count);
            ask(&stage.front, "HEXPIRE k 1 FIELDS 1 0");
            let mut trips = 0;
            let mut was_seen = None;
            let renewed = ask_beside(&front(&stage, 0), "HEXPIRE k 100 FIELDS 1 0", || {
                trips += 1;
                if trips == slow_trip {
                    stage.wait(Duration::from_secs(2));
                    was_seen = Some(ask(&front(&stage, 0), "HEXISTS k 0"));
                }
            });
            let is_there = ask(&front(&stage, 0), "HEXISTS k 0");
            outcomes.push((was_seen, renewed, is_there));
        }
        assert_eq!(outcomes.first(), Some(&(Some(0), -2, 0)));
        assert_eq!(outcomes.last(), Some(&(None, 1, 1)));
        outcomes.dedup();
        assert_eq!(outcomes.len(), 2, "{outcomes:?}");
    }
}

#[test]
fn an_expiry_stays_when_the_masters_clock_goes_back() {
    for change in ["HLEN k", "HSET k 99 w", "RENAMENX k j", "COPY k j", "EXPIRE k 900"] {
        let stage = stage(100);
        let start = stage.cluster.now.get();
        ask(&stage.front, &format!("HEXPIRE k 10 {}", fields(90)));
        stage.wait(Duration::from_secs(20));
        let multi =
            AtomicJob { steps: [job("HLEN k").steps, job(change).steps].concat(), ..job(change) };
        run(stage.front.run(&User::Trusted, &[multi])).remove(0).unwrap();

        stage.cluster.now.set(start);
        run(stage.check(true)).unwrap();
        let key = if change.ends_with('j') { "j" } else { "k" };
        let later = front(&stage, 0);
        assert_eq!(ask(&later, &format!("HLEN {key}")), 10, "{change}");
        assert_eq!(ask(&later, &format!("HEXPIRE {key} 5 FIELDS 1 95")), 1);
        assert_eq!(ask(&later, &format!("HLEN {key}")), 10, "{change}");
    }
}

#[test]
fn a_lookup_of_lasting_fields_writes_nothing() {
    for count in [3, 1_000] {
        let stage = stage(count);
        ask(&stage.front, "HEXPIRE k 1 FIELDS 1 0");
        stage.wait(Duration::from_secs(2));
        let root = || stage.root().unwrap().value;
        let before = root();
        assert_eq!(ask(&front(&stage, 0), "HSTRLEN k 1"), 1);
        assert_eq!(root(), before);
        assert_eq!(ask(&front(&stage, 0), "HSTRLEN k 0"), 0);
        assert_ne!(root(), before);
    }
}

#[test]
fn the_ids_of_streams_follow_the_corrected_time() {
    for error in [TWO_MINUTES, -TWO_MINUTES] {
        let stage = stage(1);
        let wrong = front(&stage, error);
        wrong.begin_collecting();
        (0..20).for_each(|_| wrong.host.step_tasks());
        run(wrong.run(&User::Trusted, &[job("XADD s * a 1")])).remove(0).unwrap();
        let trim = |seconds: i64| ask(&wrong, &format!("XTRIM s MINID {}", seconds * 1_000));
        assert_eq!((trim(START - 1), trim(START + 1)), (0, 1));
    }
}
