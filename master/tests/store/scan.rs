//! Scans: every object that stays exactly once, nothing that is not durable.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ramkeep_master::store::{MAX_SCANS, MAX_SMALL_TABLE, MasterLease, Store, WallClock};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{Op, ScanBounds, ScanCursor, ScanObject, Status};
use ramkeep_wire::limits::{MAX_SCAN_PAGE, MAX_VALUE};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{KeyHash, KeyHasher, Spot, TableId};

use crate::rig::{Connection, TABLE, ask, header, make_durable, put, store, whole};

pub(crate) const EVERYTHING: &RangeInclusive<u64> = &(0..=u64::MAX);

fn spot(key: &[u8]) -> Spot {
    KeyHasher::default().hash(TABLE, key).spot()
}

pub(crate) fn cursor(range: &RangeInclusive<u64>, at: Spot, after: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    ScanCursor { hashes: vec![KeyHash(*range.start())..=KeyHash(*range.end())], at, after }
        .write(&mut bytes);
    bytes
}

pub(crate) fn everything() -> Vec<u8> {
    cursor(EVERYTHING, Spot(0), b"")
}

pub(crate) struct Page {
    pub(crate) until: Spot,
    pub(crate) objects: Vec<(Vec<u8>, Vec<u8>)>,
    len: usize,
}

fn page(store: &Store, connection: &mut Connection, cursor: &[u8]) -> Page {
    let id = connection.send(store, &[ask(Op::Scan, b"", cursor)])[0];
    for _ in 0..100_000 {
        connection.release(store);
        if let Some(reply) = connection.replies().remove(&id) {
            assert_eq!(reply.status, Status::Ok);
            return read_page(&reply.value);
        }
    }
    panic!("the scan never ends");
}

pub(crate) fn read_page(bytes: &[u8]) -> Page {
    let mut reader = Reader(bytes);
    let until = Spot(reader.u64().unwrap());
    let mut objects = Vec::new();
    while let Some(object) = ScanObject::read(&mut reader).unwrap() {
        objects.push((object.key.to_vec(), object.value.to_vec()));
    }
    Page { until, objects, len: bytes.len() }
}

/// Scans a range to its end; between pages, `meanwhile` may change the store.
fn scan(
    store: &Store,
    range: &RangeInclusive<u64>,
    mut meanwhile: impl FnMut(&Store, usize),
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut connection = Connection::default();
    let mut all: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    let mut place = Some((Spot(0), Vec::new()));
    for pages in 0.. {
        let Some((at, after)) = place else { break };
        let page = page(store, &mut connection, &cursor(range, at, &after));
        assert!(page.len <= MAX_SCAN_PAGE || page.objects.len() == 1);
        let last = page.objects.last().map(|(key, _)| key.clone());
        place = match last.filter(|key| spot(key) == page.until) {
            Some(key) => Some((page.until, key)),
            None => page.until.next().map(|next| (next, Vec::new())),
        };
        all.extend(page.objects);
        meanwhile(store, pages);
    }
    let places: Vec<_> = all.iter().map(|(key, _)| (spot(key), key)).collect();
    assert!(places.is_sorted(), "in the order of spot and key");
    all
}

fn keys(objects: &[(Vec<u8>, Vec<u8>)]) -> BTreeSet<Vec<u8>> {
    let set: BTreeSet<_> = objects.iter().map(|(key, _)| key.clone()).collect();
    assert_eq!(set.len(), objects.len(), "an object is shown twice");
    set
}

fn write(store: &Store, table: TableId, n: u32, value: &[u8]) {
    assert_eq!(put(store, table, &n.to_le_bytes(), value), Status::Ok);
}

#[test]
fn a_scan_shows_each_object_once_with_its_value() {
    let store = store(false, 1 << 20, 6);
    for n in 0..9000u32 {
        write(&store, TABLE, n, &n.to_be_bytes().repeat(10));
    }
    let visibility: BTreeMap<_, _> = scan(&store, EVERYTHING, |_, _| ()).into_iter().collect();
    assert_eq!(visibility.len(), 9000);
    for n in 0..9000u32 {
        assert_eq!(visibility[&n.to_le_bytes()[..]], n.to_be_bytes().repeat(10));
    }
}

#[test]
fn objects_that_stay_are_shown_once_while_others_come_and_go_and_the_index_grows() {
    let store = store(false, 1 << 20, 40);
    let value = [5; 400];
    for n in 0..6000u32 {
        write(&store, TABLE, n, &value);
    }
    let mut next = 6000u32;
    let before = store.stats().index;
    let visibility = scan(&store, EVERYTHING, |store, pages| {
        let mut connection = Connection::default();
        for _ in 0..3000 {
            write(store, TABLE, next, &value[..10]);
            next += 1;
        }
        for n in (pages as u32 * 10..6000).step_by(7) {
            // Overwritten, which moves it in the log, or removed.
            if n % 2 == 0 {
                write(store, TABLE, n, &value);
            } else {
                connection.remove(store, &n.to_le_bytes()).unwrap();
            }
        }
    });
    assert!(store.stats().index > before, "the index has grown meanwhile");
    let visibility = keys(&visibility);
    let mut connection = Connection::default();
    for n in 0..6000u32 {
        let key = n.to_le_bytes();
        let stayed = connection.read(&store, &key).unwrap().status == Status::Ok;
        assert!(!stayed || visibility.contains(&key[..]), "{n} was missed");
    }
}

#[test]
fn a_range_is_scanned_within_its_bounds() {
    let store = store(false, 1 << 20, 6);
    for n in 0..5000u32 {
        write(&store, TABLE, n, b"v");
    }
    let first = 1 << 62;
    let last = 3 << 62;
    let visibility = keys(&scan(&store, &(first..=last), |_, _| ()));
    for n in 0..5000u32 {
        let key = n.to_le_bytes();
        let inside = (first..=last).contains(&KeyHasher::default().hash(TABLE, &key).0);
        assert_eq!(visibility.contains(&key[..]), inside);
    }
}

#[test]
fn a_page_is_held_until_the_newest_object_and_removal_on_it_are_durable() {
    let store = store(true, 64 << 10, 4);
    write(&store, TABLE, 1, b"v");
    let mut connection = Connection::default();
    let all = everything();
    let scan = |connection: &mut Connection| {
        for _ in 0..100 {
            connection.release(&store);
        }
        connection.replies()
    };
    let id = connection.send(&store, &[ask(Op::Scan, b"", &all)])[0];
    assert!(scan(&mut connection).is_empty(), "the object is not durable");
    make_durable(&store);
    assert_eq!(read_page(&scan(&mut connection)[&id].value).objects.len(), 1);

    let removal = connection.send(&store, &[ask(Op::Remove, &1u32.to_le_bytes(), b"")])[0];
    let id = connection.send(&store, &[ask(Op::Scan, b"", &all)])[0];
    assert!(scan(&mut connection).is_empty(), "the removal is not durable");
    make_durable(&store);
    let replies = scan(&mut connection);
    assert_eq!(replies[&removal].status, Status::Ok);
    assert!(read_page(&replies[&id].value).objects.is_empty());
}

/// A store with one object of a table among the given number of objects of another.
fn with_one_among(others: u32) -> Store {
    let store = store(false, 1 << 20, 20);
    let dense = TableId(2);
    store.take_tablets(&[whole(dense)]).unwrap();
    for n in 0..others {
        write(&store, dense, n, b"v");
    }
    write(&store, TABLE, 5, b"five");
    store
}

/// Makes the table large and then small again, so that its scans walk the whole index.
fn outgrow(store: &Store) {
    let numbers = (1 << 30)..=(1 << 30) + MAX_SMALL_TABLE as u32;
    numbers.clone().for_each(|n| write(store, TABLE, n, b""));
    let mut connection = Connection::default();
    for n in numbers {
        let id = connection.send(store, &[ask(Op::Remove, &n.to_le_bytes(), b"")])[0];
        assert_eq!(connection.replies()[&id].status, Status::Ok);
    }
}

#[test]
fn a_small_table_is_scanned_in_one_step_however_large_the_others_are() {
    let store = with_one_among(30_000);
    let mut connection = Connection::default();
    let id = connection.send(&store, &[ask(Op::Scan, b"", &everything())])[0];
    let page = read_page(&connection.replies()[&id].value);
    assert_eq!((page.objects.len(), page.until), (1, Spot(u64::MAX)));
}

#[test]
fn a_paused_scan_lets_reads_pass_and_its_short_pages_leave_nothing_out() {
    let store = store(false, 1 << 20, 6);
    (0..2_000).for_each(|n| write(&store, TABLE, n, &[7; 100]));
    let mut connection = Connection::default();
    let mut objects = Vec::new();
    let mut next = Some(Spot(0));
    while let Some(at) = next {
        let id = connection.send(&store, &[ask(Op::Scan, b"", &cursor(EVERYTHING, at, b""))])[0];
        let page = loop {
            if let Some(reply) = connection.replies().remove(&id) {
                break read_page(&reply.value);
            }
            assert!(std::mem::take(&mut connection.session.turn).has_scanned);
            connection.session.pause_scans(true);
            let read = connection.send(&store, &[ask(Op::Read, b"absent", b"")]);
            assert_eq!(Vec::from_iter(connection.replies().into_keys()), read);
            assert!(!connection.session.turn.has_scanned && !connection.session.can_scan(0));
            connection.session.pause_scans(false);
            connection.release(&store);
        };
        assert!(page.len < MAX_SCAN_PAGE / 3, "{}", page.len);
        next = page.until.next();
        objects.extend(page.objects);
    }
    assert_eq!(keys(&objects).len(), 2_000);
}

#[test]
#[ignore = "long"]
fn a_scan_of_a_sparse_table_gives_way_to_others() {
    let store = with_one_among(30_000);
    outgrow(&store);
    let mut connection = Connection::default();
    let all = everything();
    let ids = connection.send(&store, &[ask(Op::Scan, b"", &all), ask(Op::Read, b"absent", b"")]);
    let replies = connection.replies();
    assert_eq!(replies.keys().copied().collect::<Vec<_>>(), [ids[1]], "the read went first");
    assert!(connection.session.has_pending_replies());
    let visibility = scan(&store, EVERYTHING, |_, _| ());
    assert_eq!(visibility, [(5u32.to_le_bytes().to_vec(), b"five".to_vec())]);
}

#[test]
#[ignore = "long"]
fn a_page_ends_before_a_long_way_without_objects_does() {
    let store = with_one_among(60_000);
    outgrow(&store);
    let mut pages = 0;
    let visibility = scan(&store, EVERYTHING, |_, page| pages = page);
    assert_eq!(visibility.len(), 1);
    assert!(pages > 0, "all in one page");
}

#[test]
fn a_first_object_over_the_page_has_a_page_of_its_own() {
    let store = store(false, 8 << 20, 3);
    let value = vec![1; MAX_VALUE];
    for n in 0..3 {
        write(&store, TABLE, n, &value);
    }
    assert_eq!(keys(&scan(&store, EVERYTHING, |_, _| ())).len(), 3);
}

#[test]
fn scans_that_cannot_be_are_refused() {
    let store = store(false, 64 << 10, 4);
    let tablet =
        |first, last| TabletGrant { table: TableId(9), first: KeyHash(first), last: KeyHash(last) };
    store.take_tablets(&[tablet(0, 99)]).unwrap();
    let mut connection = Connection::default();
    let status = |connection: &mut Connection, cursor: &[u8]| {
        connection.call(&store, ask(Op::Scan, b"", cursor)).status
    };
    assert_eq!(status(&mut connection, b"short"), Status::Invalid);
    assert_eq!(
        status(&mut connection, &cursor(&RangeInclusive::new(5, 4), Spot(0), b"")),
        Status::Invalid
    );
    store.drop_tables(&[TABLE]);
    assert_eq!(status(&mut connection, &everything()), Status::WrongServer);
    let all = everything();
    let asks: Vec<_> = (0..MAX_SCANS + 3).map(|_| ask(Op::Scan, b"", &all)).collect();
    connection.send(&store, &asks);
    let put_off = |status: &Status| *status == Status::RetryLater;
    let statuses: Vec<_> = connection.replies().into_values().map(|reply| reply.status).collect();
    assert_eq!(statuses.iter().filter(|status| put_off(status)).count(), 3);
}

#[test]
fn a_page_stays_within_its_bounds() {
    let store = store(false, 1 << 20, 6);
    for n in 0..1_000 {
        write(&store, TABLE, n, &[0; 400]);
    }
    let all = scan(&store, EVERYTHING, |_, _| {});
    let bounded = |first: usize, last: usize, bytes: u32| {
        let mut value = Vec::new();
        ScanBounds { end: spot(&all[last].0), bytes, keys: 0 }.write(&mut value);
        value.extend(cursor(EVERYTHING, spot(&all[first].0), b""));
        value
    };
    let connection = &mut Connection::default();
    let middle = page(&store, connection, &bounded(100, 200, u32::MAX));
    assert_eq!(middle.objects, all[100..=200]);
    assert_eq!(middle.until, spot(&all[200].0));
    assert_eq!(page(&store, connection, &bounded(100, 200, 0)).objects, all[100..=100]);
    assert!((3_000..=4_000).contains(&page(&store, connection, &bounded(0, 999, 4_000)).len));
    assert!(page(&store, connection, &bounded(0, 999, u32::MAX)).len <= MAX_SCAN_PAGE);
    let backwards = bounded(200, 100, 4_000);
    assert_eq!(connection.call(&store, ask(Op::Scan, b"", &backwards)).status, Status::Invalid);
}

#[test]
fn the_lease_is_checked_after_the_lookup() {
    let store = store(false, 64 << 10, 4);
    let mut connection = Connection::default();
    let hash = KeyHasher::default().hash(TABLE, b"k").0;
    let last_page = cursor(&(hash..=hash), Spot(u64::MAX), b"");
    let (payload, ids) = connection.request(&[ask(Op::Scan, b"", &last_page)]);
    let mut batch = connection.session.begin(&store, WallClock::STOPPED, &mut connection.out);
    batch.run_envelope(&header(), &payload).unwrap();
    // A lookup after this check would not find the table.
    batch.end(|| {
        assert!(store.drop_tables(&[TABLE]));
        MasterLease::Held
    });
    assert_eq!(connection.replies()[&ids[0]].status, Status::Ok);
}

planted::caught! {
    ramkeep_master::mutants::LEASE_BEFORE_LOOKING => the_lease_is_checked_after_the_lookup,
}
