//! Large values leave from segment memory, under the same rules as other answers.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use ramkeep_master::mutants;
use ramkeep_master::store::MasterLease::{self, Held, Lost};
use ramkeep_master::store::{DirectReplies, Store, WallClock};
use ramkeep_wire::data::Op;
use ramkeep_wire::limits::LARGE_VALUE;

use crate::rig::{Connection, ask, header, make_durable, store};

const KEYS: [&[u8]; 4] = [b"small", b"large", b"small", b"later"];

fn value(key: &[u8]) -> Vec<u8> {
    key.repeat(if key == b"small" { 1 } else { LARGE_VALUE })
}

/// The last object has a time to live.
fn filled(replicated: bool) -> Store {
    let store = store(replicated, 8 << 20, 2);
    let mut connection = Connection::default();
    for key in KEYS {
        connection.write(&store, key, &value(key));
    }
    connection.gives.ttl = Some(Duration::from_secs(60));
    connection.write(&store, b"later", &value(b"later"));
    store
}

/// Reads all keys under a lease that is held for `checks` checks. The socket takes `most` bytes of
/// each send. Returns the connection with all its output, and the number of direct sends.
fn read(store: &Store, checks: usize, most: usize) -> (Connection, usize) {
    let looked = Cell::new(0);
    let sent = RefCell::new(Vec::<Vec<u8>>::new());
    let lease =
        &|| -> MasterLease { if looked.replace(looked.get() + 1) < checks { Held } else { Lost } };
    let send = &|out: &mut Vec<u8>, value: &[u8]| {
        out.extend_from_slice(value);
        sent.borrow_mut().push(out.drain(..most.min(out.len())).collect());
    };
    let mut connection = Connection::default();
    let (payload, _) = connection.request(&KEYS.map(|key| ask(Op::Read, key, b"")));
    let Connection { session, out, .. } = &mut connection;
    let mut batch = session.begin(store, WallClock::STOPPED, out);
    batch.send_directly(DirectReplies { lease, send });
    batch.run_envelope(&header(), &payload).unwrap();
    batch.end(lease);
    out.splice(..0, sent.borrow().concat());
    (connection, sent.take().len())
}

fn values(connection: &mut Connection) -> Vec<Vec<u8>> {
    let replies = connection.replies().into_values();
    replies.map(|reply| reply.value).collect()
}

#[test]
fn what_was_looked_up_after_the_lease_ended_waits_wherever_the_socket_fills() {
    let store = filled(false);
    let all = KEYS.map(value);
    for most in [0, 7, 100, 1_000, usize::MAX] {
        for (checks, early) in [(0, 0), (1, 2), (2, 4), (3, 4)] {
            let (mut connection, sends) = read(&store, checks, most);
            assert_eq!(sends, early / 2);
            assert!(values(&mut connection) == all[..early], "{checks} {most}");
            connection.release(&store);
            assert!(values(&mut connection) == all[early..], "{checks} {most}");
        }
    }
}

planted::planting_test! {
    fn only_the_check_of_the_lease_holds_those_replies_back() {
        let store = filled(false);
        let (_, sends) = planted::with(mutants::SEND_WITHOUT_LEASE, || read(&store, 0, 0));
        assert_eq!(sends, 2);
    }
}

#[test]
fn a_large_value_waits_for_its_backups() {
    let store = filled(true);
    let (mut connection, sends) = read(&store, 9, usize::MAX);
    assert_eq!((sends, connection.out.len()), (0, 0));
    make_durable(&store);
    connection.release(&store);
    assert!(values(&mut connection) == KEYS.map(value));
}
