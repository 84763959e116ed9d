//! What a master tells the watchers of a prefix, and when.

use ramkeep_master::store::Store;
use ramkeep_wire::data::{
    ChangesRequest, FeedChange, FeedCursor, FollowAnswer, FollowRequest, Op, Status,
};
use ramkeep_wire::limits::{MAX_KEY, MAX_WAIT_TIME};
use ramkeep_wire::transaction::{Change, Decision};
use ramkeep_wire::{KeyHash, Micros, postcards};

use super::transactions::{decide, locks};
use super::waits::answers;
use crate::rig::{Connection, TABLE, ask, make_durable, plain, store};

const PREFIX: &[u8] = b"a/";
const FIRST_HASH: [u8; 8] = [0; 8];

/// Opens a feed. `None` if the master has no memory for it.
fn follow(store: &Store, connection: &mut Connection, prefix: &[u8]) -> Option<FeedCursor> {
    let hashes = vec![(KeyHash(0), KeyHash(u64::MAX))];
    let follow = postcards::encode(&FollowRequest { prefix: prefix.to_vec(), hashes });
    let opened = connection.call(store, ask(Op::Follow, &FIRST_HASH, &follow));
    (opened.status != Status::OutOfMemory).then(|| {
        let FollowAnswer { cursor, others } = postcards::decode(&opened.value).unwrap();
        assert_eq!(others, []);
        cursor
    })
}

fn release(store: &Store, connection: &mut Connection) {
    let release = postcards::encode(&FollowRequest { prefix: PREFIX.to_vec(), hashes: Vec::new() });
    assert_eq!(connection.call(store, ask(Op::Follow, &FIRST_HASH, &release)).status, Status::Ok);
}

fn wait(store: &Store, connection: &mut Connection, cursor: FeedCursor) {
    let wait = postcards::encode(&ChangesRequest { prefix: PREFIX.to_vec(), cursor });
    connection.send(store, &[ask(Op::Changes, &FIRST_HASH, &wait)]);
}

/// A connection that waits for the next changes of the prefix.
fn watching(store: &Store) -> Connection {
    let mut connection = Connection::default();
    let cursor = follow(store, &mut connection, PREFIX).unwrap();
    wait(store, &mut connection, cursor);
    connection
}

fn statuses(store: &Store, connection: &mut Connection) -> Vec<Status> {
    answers(store, connection).iter().map(|reply| reply.status).collect()
}

/// Opens feeds of long prefixes until the master refuses one. Returns their number.
fn follow_all(store: &Store, connection: &mut Connection, first_byte: u8) -> usize {
    let prefixes = (first_byte..).map(|byte| vec![byte; MAX_KEY]);
    prefixes.map_while(|prefix| follow(store, connection, &prefix)).count()
}

#[test]
fn a_feed_shows_the_changes_of_its_prefix_once_the_backups_have_them() {
    let store = store(true, 4_096, 8);
    let mut watcher = watching(&store);
    plain(&store, Op::Write, b"b/1", b"");
    assert_eq!(answers(&store, &mut watcher), []);
    Connection::default().write(&store, b"a/1", b"");
    Connection::default().remove(&store, b"a/1");
    assert_eq!(answers(&store, &mut watcher), []);
    make_durable(&store);
    let page = answers(&store, &mut watcher).remove(0).value;
    let expected = [false, true].map(|is_removed| FeedChange { key: b"a/1", is_removed });
    assert_eq!(Vec::from_iter(FeedChange::all(&page)), expected);
}

#[test]
fn a_feed_shows_a_transaction_only_if_it_commits() {
    let store = store(true, 4_096, 8);
    let mut watcher = watching(&store);
    assert!(
        locks(&store, 1, b"a/1", Change::Write, b"")
            && locks(&store, 2, b"a/2", Change::Write, b"")
    );
    decide(&store, 1, b"a/1", Decision::Abort);
    assert_eq!(answers(&store, &mut watcher), []);
    decide(&store, 2, b"a/2", Decision::Commit);
    make_durable(&store);
    let page = answers(&store, &mut watcher).remove(0).value;
    assert_eq!(
        Vec::from_iter(FeedChange::all(&page)),
        [FeedChange { key: b"a/2", is_removed: false }]
    );
}

#[test]
fn a_feed_ends_when_its_master_loses_a_tablet() {
    let store = store(false, 4_096, 8);
    let mut watcher = watching(&store);
    store.drop_tables(&[TABLE]);
    assert_eq!(statuses(&store, &mut watcher), [Status::Absent]);
}

#[test]
fn a_release_ends_the_waits_of_its_connection_and_the_last_one_ends_the_feed() {
    let store = store(false, 4_096, 8);
    let [mut first, mut last] = [watching(&store), watching(&store)];
    release(&store, &mut Connection::default());
    release(&store, &mut first);
    release(&store, &mut first);
    assert_eq!(statuses(&store, &mut first), [Status::Ok]);
    assert_eq!(statuses(&store, &mut last), []);
    release(&store, &mut last);
    assert_eq!(statuses(&store, &mut last), [Status::Absent]);
}

#[test]
fn a_feed_outlasts_a_short_break_of_its_connection_but_no_long_one() {
    let store = store(false, 4_096, 8);
    let cursor = follow(&store, &mut Connection::default(), PREFIX).unwrap();
    let pass = |periods: std::ops::Range<u32>| {
        periods.for_each(|period| store.tick_waits(Micros(0) + period * MAX_WAIT_TIME));
    };
    let resume = || {
        let mut connection = Connection::default();
        wait(&store, &mut connection, cursor);
        (statuses(&store, &mut connection), connection)
    };
    Connection::default().write(&store, b"a/1", b"");
    pass(1..3);
    let (answered, connection) = resume();
    assert_eq!(answered, [Status::Ok]);
    pass(3..10);
    assert_eq!(resume().0, [Status::Ok], "the new connection holds the feed");
    drop(connection);
    pass(10..13);
    assert_eq!(resume().0, [Status::Absent]);
}

#[test]
fn a_connection_leaves_memory_for_the_feeds_of_others_and_frees_its_own_when_it_ends() {
    let store = store(false, 4_096, 8);
    let [mut greedy, mut other] = [Connection::default(), Connection::default()];
    let share = follow_all(&store, &mut greedy, 0);
    assert!(follow(&store, &mut other, &[100; MAX_KEY]).is_some());
    drop([greedy, other]);
    store.tick_waits(Micros(0) + MAX_WAIT_TIME);
    assert_eq!(follow_all(&store, &mut Connection::default(), 101), share);
}

planted::caught! {
    ramkeep_master::mutants::FEED_BEFORE_DURABLE => a_feed_shows_the_changes_of_its_prefix_once_the_backups_have_them,
    ramkeep_master::mutants::FEED_SURVIVES_MOVE => a_feed_ends_when_its_master_loses_a_tablet,
}
