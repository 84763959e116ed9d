//! Sorted indexes on one master, and the pages of their ranges.

use std::ops::Bound::Unbounded;

use ramkeep_master::store::Store;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Op, RangeHeader, RangeRequest, SortedObject, Status};
use ramkeep_wire::indexes::{Indexes, SortedBy};
use ramkeep_wire::transaction::{Change, Decision};
use ramkeep_wire::{KeyHash, KeyHasher, Version, postcards};

use super::transactions::{decide, locks};
use crate::rig::{Connection, Reply, TABLE, ask, call, make_durable, plain, store};

pub(crate) fn index(store: &Store, exists: bool) {
    store.set_indexes(&definitions(exists));
}

pub(crate) fn definitions(exists: bool) -> Indexes {
    let mut all = Indexes::default();
    let name = "n".to_owned();
    let is_numeric = false;
    if exists {
        all.add(TABLE, "by n", SortedBy::Field { name, is_numeric }).unwrap();
    }
    all
}

pub(crate) fn build(store: &Store) {
    for _ in 0..20 {
        make_durable(store);
        while store.review_indexes() && store.build_indexes() {}
    }
}

pub(crate) fn value(n: u32) -> Vec<u8> {
    format!(r#"{{"n":{n}}}"#).into_bytes()
}

/// A store whose keys a, b and c have the numbers 3, 2 and 1.
fn filled() -> Store {
    let store = store(true, 4_096, 8);
    for (key, n) in [(b"a", 3), (b"b", 2), (b"c", 1)] {
        plain(&store, Op::Write, key, &value(n));
    }
    store
}

pub(crate) fn indexed() -> Store {
    let store = filled();
    index(&store, true);
    build(&store);
    store
}

pub(crate) fn request(last: KeyHash) -> Vec<u8> {
    postcards::encode(&RangeRequest {
        index: "by n".to_owned(),
        lower: Unbounded,
        upper: Unbounded,
        is_reversed: false,
        after: None,
        limit: 100,
        hashes: vec![(KeyHash(0), last)],
    })
}

/// The keys of the first page of the hashes up to `last`, and whether it is the only page.
fn page_of(store: &Store, last: KeyHash) -> Result<(String, bool), Status> {
    keys_of(&plain(store, Op::Range, &[0; 8], &request(last)))
}

pub(crate) fn keys_of(reply: &Reply) -> Result<(String, bool), Status> {
    (reply.status == Status::Ok).ok_or(reply.status)?;
    let (RangeHeader { until, .. }, objects) = postcards::decode_front(&reply.value).unwrap();
    let mut reader = Reader(objects);
    let mut keys = String::new();
    while let Some(sorted) = SortedObject::read(&mut reader).unwrap() {
        keys += &String::from_utf8_lossy(sorted.object.key);
    }
    Ok((keys, until.is_none()))
}

pub(crate) fn page(store: &Store) -> Result<(String, bool), Status> {
    page_of(store, KeyHash(u64::MAX))
}

#[test]
fn an_index_answers_when_it_is_built_and_follows_every_change() {
    let store = filled();
    assert_eq!(page(&store), Err(Status::NoIndex));
    let unindexed = store.stats().index;
    index(&store, true);
    plain(&store, Op::Write, b"d", &value(4));
    assert_eq!(page(&store), Err(Status::RetryLater));
    build(&store);
    assert_eq!(page(&store), Ok(("cbad".into(), true)));
    assert!(store.stats().index > unindexed);
    plain(&store, Op::Write, b"c", &value(10));
    plain(&store, Op::Write, b"d", b"no JSON");
    plain(&store, Op::Remove, b"b", b"");
    assert_eq!(page(&store), Ok(("ac".into(), true)));
    index(&store, false);
    build(&store);
    assert_eq!((page(&store), store.stats().index), (Err(Status::NoIndex), unindexed));
}

#[test]
fn a_page_ends_before_what_a_lock_is_about_to_add_change_or_remove() {
    let store = indexed();
    for (client, (key, change, new, before, after)) in (1..).zip([
        (b"bb", Change::Write, value(2), "cb", "cbbba"),
        (b"bb", Change::Write, value(9), "cb", "cbabb"),
        (b"bb", Change::Remove, Vec::new(), "cba", "cba"),
    ]) {
        assert!(locks(&store, client, key, change, &new));
        assert_eq!(page(&store), Ok((before.into(), false)));
        decide(&store, client, key, Decision::Commit);
        assert_eq!(page(&store), Ok((after.into(), true)));
    }
}

#[test]
fn a_page_has_only_the_hashes_that_it_covers() {
    let hash = |key: &&str| KeyHasher::default().hash(TABLE, key.as_bytes());
    let lowest = ["a", "b", "c"].into_iter().min_by_key(hash).unwrap();
    assert_eq!(page_of(&indexed(), hash(&lowest)), Ok((lowest.into(), true)));
}

#[test]
fn a_page_waits_for_the_change_that_took_an_object_out_of_it() {
    let store = indexed();
    let mut reader = Connection::default();
    assert_eq!(Connection::default().write(&store, b"a", b"no JSON"), None);
    let request = request(KeyHash(u64::MAX));
    assert_eq!(reader.try_call(&store, ask(Op::Range, &[0; 8], &request)), None);
    make_durable(&store);
    reader.release(&store);
    assert_eq!(reader.replies()[&0].status, Status::Ok);
}

#[test]
fn an_index_that_does_not_fit_leaves_nothing_behind_and_is_built_when_there_is_room() {
    let store = store(true, 16 << 10, 16);
    let settled = |op, key| settle(&store, op, key);
    let full = (0..).find(|key| settled(Op::Write, *key) != Status::Ok).unwrap();
    (0..full / 10).for_each(|key| assert_eq!(settled(Op::Remove, key), Status::Ok));
    let unindexed = store.stats().index;
    index(&store, true);
    build(&store);
    assert_eq!((page(&store), store.stats().index), (Err(Status::NoRoomForIndex), unindexed));
    (full / 10..full - 10).for_each(|key| assert_eq!(settled(Op::Remove, key), Status::Ok));
    build(&store);
    assert_eq!(page(&store).unwrap().0.len(), 10 * 100);
    let fits = (0..).find(|key| settled(Op::Write, *key) != Status::Ok).unwrap();
    assert!(fits < full * 2 / 3, "{fits} of {full}");
}

/// A store whose objects and their sort keys fill it. Also returns how many objects it has.
fn full_with_index() -> (Store, u32) {
    let store = store(true, 16 << 10, 16);
    index(&store, true);
    let full = (0..).find(|key| settle(&store, Op::Write, *key) != Status::Ok);
    (store, full.unwrap())
}

/// Runs an operation on a long key until the answer is final.
fn settle(store: &Store, op: Op, key: u32) -> Status {
    let name = format!("{key:0100}");
    let value = value(key);
    loop {
        let mut ask = ask(op, name.as_bytes(), &value);
        ask.rules.unless_version = (op == Op::Restore).then_some(Version(1 << 30));
        match call(store, &mut Connection::default(), ask).status {
            Status::RetryLater => build(store),
            status => return status,
        }
    }
}

#[test]
fn an_index_gives_way_to_a_restore_and_not_to_a_write() {
    let (store, full) = full_with_index();
    assert!(page(&store).is_ok() && store.index_report().waiting.is_empty());
    assert!(store.stats().room > store.room_for_writes() + store.index_report().bytes / 2);
    for key in full..full * 3 / 2 {
        assert_eq!(settle(&store, Op::Restore, key), Status::Ok);
    }
    build(&store);
    assert_eq!(page(&store), Err(Status::NoRoomForIndex));
    let report = store.index_report();
    assert_eq!((report.bytes, report.waiting), (0, vec![(TABLE, "by n".to_owned())]));
    assert!(!store.review_indexes(), "it is tried again and again");
    for key in 10..full * 3 / 2 {
        assert_eq!(settle(&store, Op::Remove, key), Status::Ok);
    }
    build(&store);
    assert_eq!(page(&store).unwrap().0.len(), 10 * 100);
    assert_eq!(store.index_report().waiting, []);
}

#[test]
fn a_dropped_index_gives_its_room_back_at_once() {
    let (store, full) = full_with_index();
    index(&store, false);
    let never_indexed = self::store(true, 16 << 10, 16);
    for key in 0..full {
        assert_eq!(settle(&never_indexed, Op::Write, key), Status::Ok);
    }
    assert_eq!(store.room_for_writes(), never_indexed.room_for_writes());
    assert_eq!(settle(&store, Op::Write, full + 1), Status::Ok);
}

planted::caught! {
    ramkeep_master::mutants::INDEXES_BEFORE_DATA => an_index_gives_way_to_a_restore_and_not_to_a_write,
    ramkeep_master::mutants::INDEX_KEEPS_OLD_VALUE => an_index_answers_when_it_is_built_and_follows_every_change,
    ramkeep_master::mutants::RANGE_OF_UNBUILT => an_index_answers_when_it_is_built_and_follows_every_change,
    ramkeep_master::mutants::SCAN_IGNORES_LOCKS => a_page_ends_before_what_a_lock_is_about_to_add_change_or_remove,
    ramkeep_master::mutants::RANGE_SHOWS_UNOWNED => a_page_has_only_the_hashes_that_it_covers,
    ramkeep_master::mutants::RANGE_BEFORE_DURABLE => a_page_waits_for_the_change_that_took_an_object_out_of_it,
}
