//! Every hold of the writer's lock has a budget of work (rule `budget-all-work`). The tests count work, not time.

use std::time::Duration;

use ramkeep_master::store::{Cleaned, MasterLease, NotTaken, ReplayStep, Store, WallClock};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::indexes::{Indexes, SortedBy};
use ramkeep_wire::limits::{MAX_INDEXES_PER_TABLE, MAX_WORK};
use ramkeep_wire::transaction::{Change, Decision};
use ramkeep_wire::{KeyHash, KeyHasher, LogPosition, WallTime};

use super::ranges::{page, request};
use super::transactions::{locks, participant};
use crate::rig::{
    Ask, Connection, MASTER, TABLE, all_is_durable, ask, begin, call, finish, header, log_of, lost,
    make_durable, store, whole,
};

const DOCUMENT: usize = 128 << 10;
const DOCUMENTS: usize = 24;
const ALL_BYTES: u64 = (DOCUMENTS * DOCUMENT) as u64;
/// The budget, and one document that is summed, copied and parsed, with the one that it replaces.
const MAX_HOLD_WORK: u64 = MAX_WORK + 5 * DOCUMENT as u64;
const LATER: WallTime = WallTime(2_000_000);

/// Keys that share a bucket of the hash index, so that a step must stop within a bucket.
fn keys() -> Vec<Vec<u8>> {
    let all = (0..).map(|number: u32| number.to_string().into_bytes());
    let is_first = |key: &Vec<u8>| KeyHasher::default().hash(TABLE, key).spot().0 >> 52 == 0;
    all.filter(is_first).take(DOCUMENTS).collect()
}

fn document(n: usize) -> Vec<u8> {
    format!(r#"{{"n":{n},"text":"{}"}}"#, "x".repeat(DOCUMENT)).into_bytes()
}

fn add_indexes(store: &Store) {
    let mut all = Indexes::default();
    for at in 0..MAX_INDEXES_PER_TABLE {
        let name = if at == 0 { "n".into() } else { format!("f{at}") };
        let index = format!("by {name}");
        let is_numeric = false;
        all.add(TABLE, &index, SortedBy::Field { name, is_numeric }).unwrap();
    }
    store.set_indexes(&all);
}

/// Writes the documents. They are overdue at [`LATER`].
fn fill(store: &Store) {
    let mut client = Connection::default();
    for (n, key) in keys().iter().enumerate() {
        client.gives.ttl = Some(Duration::from_secs(1));
        let reply = call(store, &mut client, ask(Op::Write, key, &document(n)));
        assert_eq!(reply.status, Status::Ok);
    }
}

fn empty(is_replicated: bool) -> Store {
    store(is_replicated, 4 << 20, 8)
}

fn indexed(is_replicated: bool) -> Store {
    let store = empty(is_replicated);
    add_indexes(&store);
    fill(&store);
    store
}

/// Takes steps while they return true. None may do too much. Returns the work of all.
fn in_steps(store: &Store, mut step: impl FnMut() -> bool) -> u64 {
    let first = store.work();
    loop {
        let before = store.work();
        let goes_on = step();
        let work = store.work() - before;
        assert!(work <= MAX_HOLD_WORK, "a step did {work}");
        if !goes_on {
            return store.work() - first;
        }
    }
}

fn assert_parsed_once(work: u64) {
    assert!((ALL_BYTES..ALL_BYTES * 9 / 8).contains(&work), "{work}");
}

/// Runs an envelope in turns, as a server does. Every item must succeed once. Returns the work.
fn in_turns(store: &Store, client: &mut Connection, asks: &[Ask<'_>]) -> u64 {
    let (payload, _) = client.request(asks);
    let mut done = Some(0);
    let mut answered = Vec::new();
    let work = in_steps(store, || {
        let wall = WallClock(&|| client.wall);
        let mut batch = client.session.begin(store, wall, &mut client.out);
        done = batch.run_items(&header(), &payload, done.unwrap()).unwrap();
        assert!(batch.is_spent() || done.is_none());
        batch.end(|| MasterLease::Held);
        assert!(client.out.len() as u64 <= MAX_HOLD_WORK);
        answered.extend(client.replies().into_iter().map(|(id, reply)| (id, reply.status)));
        done.is_some()
    });
    assert_eq!(answered.len(), asks.len());
    assert!(answered.is_sorted_by(|reply, next| reply.0 < next.0));
    let has_run = |(_, status): &(u32, Status)| matches!(status, Status::Ok | Status::Absent);
    assert!(answered.iter().all(has_run), "{answered:?}");
    work
}

fn for_each_key(store: &Store, op: Op, wall: WallTime) -> u64 {
    let keys = keys();
    let mut client = Connection { wall, ..Connection::default() };
    let asks = Vec::from_iter(keys.iter().map(|key| ask(op, key, b"")));
    in_turns(store, &mut client, &asks)
}

#[test]
fn a_batch_of_removals_takes_turns_and_parses_each_document_once() {
    let store = indexed(false);
    assert_parsed_once(for_each_key(&store, Op::Remove, WallTime(0)));
    assert_eq!((store.stats().objects, store.index_report().bytes), (0, 0));
}

#[test]
fn batches_that_copy_documents_or_meet_overdue_ones_take_turns() {
    let store = indexed(false);
    assert!(for_each_key(&store, Op::Expire, WallTime(0)) >= 2 * ALL_BYTES);
    fill(&store);
    assert!(for_each_key(&store, Op::Read, LATER) >= 2 * ALL_BYTES);
    assert_eq!(store.stats().objects, 0);
}

#[test]
fn reads_between_mutations_count_what_they_copy() {
    let store = indexed(false);
    let keys = keys();
    let mut asks = vec![ask(Op::Write, b"first", b"")];
    asks.extend(keys.iter().map(|key| ask(Op::Read, key, b"")));
    asks.push(ask(Op::Write, b"last", b""));
    let mut client = Connection::default();
    let (payload, _) = client.request(&asks);
    let mut batch = client.session.begin(&store, WallClock::STOPPED, &mut client.out);
    let done = batch.run_items(&header(), &payload, 0).unwrap();
    assert_eq!(done, Some(1 + MAX_WORK as usize / DOCUMENT));
}

#[test]
fn decisions_spend_the_budget() {
    let store = indexed(true);
    let keys = keys();
    for (client, key) in (1..).zip(&keys) {
        assert!(locks(&store, client, key, Change::Remove, b""));
    }
    let budget = store.writer().budget();
    let mut decided = 0;
    for (client, key) in (1..).zip(&keys) {
        if !store.writer().has_spent(budget) {
            assert!(store.decide(&participant(client, key), Decision::Commit));
            decided += 1;
        }
    }
    assert_eq!(decided, MAX_WORK as usize / DOCUMENT);
}

#[test]
fn expiry_stops_within_a_bucket_and_hurries_on() {
    let store = indexed(false);
    in_steps(&store, || store.remove_overdue(LATER).is_urgent);
    assert_eq!((store.stats().objects, store.index_report().bytes), (0, 0));
}

#[test]
fn a_range_that_meets_overdue_documents_ends_its_page() {
    let store = indexed(false);
    let mut client = Connection { wall: LATER, ..Connection::default() };
    let request = request(KeyHash(u64::MAX));
    in_steps(&store, || {
        let reply = client.call(&store, ask(Op::Range, &[0; 8], &request));
        assert_eq!(reply.status, Status::Ok);
        store.stats().objects > 0
    });
}

#[test]
fn a_sweep_stops_within_a_bucket_and_a_take_does_not_finish_it() {
    let store = indexed(false);
    store.drop_tables(&[TABLE]);
    let before = store.work();
    let refused = store.take_tablets(&[whole(TABLE)]);
    assert_eq!(refused, Err(NotTaken::Sweeping(whole(TABLE))));
    in_steps(&store, || store.sweep(usize::MAX));
    assert_parsed_once(store.work() - before);
    assert_eq!((store.stats().objects, store.index_report().bytes), (0, 0));
    store.take_tablets(&[whole(TABLE)]).unwrap();
}

#[test]
fn one_walk_builds_all_indexes_and_stops_within_a_bucket() {
    let store = empty(false);
    fill(&store);
    add_indexes(&store);
    // Each document is also verified.
    assert_parsed_once(in_steps(&store, || store.build_indexes()) - ALL_BYTES);
    let other = indexed(false);
    assert_eq!(store.index_report(), other.index_report());
    assert_eq!(page(&store), page(&other));
}

#[test]
fn a_replay_of_small_tombstones_for_large_documents_goes_in_steps() {
    let dead = indexed(true);
    for key in keys() {
        call(&dead, &mut Connection::default(), ask(Op::Remove, &key, b""));
    }
    let store = empty(true);
    store.drop_tables(&[TABLE]);
    add_indexes(&store);
    let mut replay = begin(&store, &[lost(whole(TABLE), LogPosition::ZERO)]);
    let mut work = 0;
    for segment in log_of(&dead, MASTER) {
        let mut at = 0;
        work += in_steps(&store, || {
            all_is_durable(&store);
            match replay.step(&store, &segment.segment(), at).unwrap() {
                ReplayStep::At(next) | ReplayStep::Wait(next) => at = next,
                ReplayStep::Done => return false,
            }
            true
        });
    }
    finish(&mut replay, &store);
    assert!(work >= 3 * ALL_BYTES, "{work}");
    assert_eq!((store.stats().objects, store.index_report().bytes), (0, 0));
}

#[test]
fn the_cleaner_moves_documents_in_steps_and_parses_none() {
    let store = indexed(true);
    let dead = vec![0; DOCUMENT];
    for _ in 0..2 * DOCUMENTS {
        call(&store, &mut Connection::default(), ask(Op::Write, b"dead", &dead));
    }
    make_durable(&store);
    let before = store.stats().cleaning.relocated;
    let work = in_steps(&store, || {
        all_is_durable(&store);
        store.clean(Some(64)) != Cleaned::Idle
    });
    let relocated = store.stats().cleaning.relocated - before;
    assert!(relocated >= ALL_BYTES, "{relocated}");
    assert!(work < relocated + DOCUMENT as u64, "{work}");
}

planted::caught! {
    ramkeep_master::mutants::WORK_WITHOUT_BUDGET => a_batch_of_removals_takes_turns_and_parses_each_document_once,
}
