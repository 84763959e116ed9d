//! What a quota refuses, and what it never refuses.

use ramkeep_master::store::Store;
use ramkeep_wire::data::Status;

use crate::rig::{Connection, TABLE, limit, put, store};

/// Writes an object of `bytes` bytes, its key included.
fn write(store: &Store, key: u8, bytes: usize) -> Status {
    put(store, TABLE, &[key], &vec![0; bytes - 1])
}

#[test]
fn a_quota_refuses_only_growth() {
    let store = store(false, 64 << 10, 4);
    assert_eq!(write(&store, 1, 60), Status::Ok);
    limit(&store, 100);
    assert_eq!(write(&store, 2, 41), Status::QuotaExceeded);
    assert_eq!(write(&store, 2, 40), Status::Ok);
    assert_eq!(write(&store, 1, 61), Status::QuotaExceeded);
    limit(&store, 30);
    assert_eq!(write(&store, 1, 60), Status::Ok);
    assert_eq!(write(&store, 1, 10), Status::Ok);
    let removed = Connection::default().remove(&store, &[2]);
    assert_eq!(removed.unwrap().status, Status::Ok);
    assert_eq!(write(&store, 3, 21), Status::QuotaExceeded);
    assert_eq!(write(&store, 3, 20), Status::Ok);
}
