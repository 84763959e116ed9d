//! What a master tells the watchers of a prefix, and when.

use ramkeep_master::store::Store;
use ramkeep_wire::data::{ChangesRequest, FeedChange, FollowAnswer, FollowRequest, Op, Status};
use ramkeep_wire::transaction::{Change, Decision};
use ramkeep_wire::{KeyHash, postcards};

use super::transactions::{decide, locks};
use super::waits::answers;
use crate::rig::{Connection, TABLE, ask, make_durable, plain, store};

const PREFIX: &[u8] = b"a/";
const FIRST_HASH: [u8; 8] = [0; 8];

/// A connection that waits for the next changes of the prefix.
fn watching(store: &Store) -> Connection {
    let hashes = vec![(KeyHash(0), KeyHash(u64::MAX))];
    let follow = postcards::encode(&FollowRequest { prefix: PREFIX.to_vec(), hashes });
    let opened = plain(store, Op::Follow, &FIRST_HASH, &follow);
    let FollowAnswer { cursor, others } = postcards::decode(&opened.value).unwrap();
    assert_eq!(others, []);
    let wait = postcards::encode(&ChangesRequest { prefix: PREFIX.to_vec(), cursor });
    let mut connection = Connection::default();
    connection.send(store, &[ask(Op::Changes, &FIRST_HASH, &wait)]);
    connection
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
    let statuses = Vec::from_iter(answers(&store, &mut watcher).iter().map(|reply| reply.status));
    assert_eq!(statuses, [Status::Absent]);
}

planted::caught! {
    ramkeep_master::mutants::FEED_BEFORE_DURABLE => a_feed_shows_the_changes_of_its_prefix_once_the_backups_have_them,
    ramkeep_master::mutants::FEED_SURVIVES_MOVE => a_feed_ends_when_its_master_loses_a_tablet,
}
