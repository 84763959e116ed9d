//! Stores of every shape, and changes of them without a connection.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use ramkeep_master::store::{MutationAnswer, Store, StoreConfig, Tablets};
use ramkeep_wire::access::Access;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::data::{RejectRules, Status};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{ClusterId, KeyHash, Secrets, SegmentId, ServerId, TableId};

pub(crate) const TABLE: TableId = TableId(1);
pub(crate) const KEY: CertificateKey = CertificateKey([5; 32]);
pub(crate) const CLUSTER: ClusterId = ClusterId([1; 16]);
pub(crate) const MASTER: ServerId = ServerId(3);
/// What an index takes that has not grown yet.
pub(crate) const SMALL_INDEX: u64 = 64 << 10;

/// Segments that a log needs beside those that objects fill.
pub(crate) const OVERHEAD_SEGMENTS: u64 = 6;

/// A store with the whole of [`TABLE`], and memory for `segments` segments of objects beside a
/// small index.
pub(crate) fn store(replicated: bool, segment_size: u32, segments: u64) -> Store {
    let memory = SMALL_INDEX + (8 << 10) + (segments + OVERHEAD_SEGMENTS) * u64::from(segment_size);
    let key = replicated.then_some(KEY);
    let store = Store::new(StoreConfig { key, ..config(MASTER, memory, segment_size) }).unwrap();
    store.take_tablets(&[whole(TABLE)]).unwrap();
    store
}

/// The configuration of a replicated store.
pub(crate) fn config(master: ServerId, memory: u64, segment_size: u32) -> StoreConfig {
    StoreConfig {
        cluster: CLUSTER,
        secrets: Secrets::default(),
        master,
        key: Some(KEY),
        memory,
        segment_size,
        first_segment: SegmentId(1),
    }
}

/// Writes an object, or removes it if there is no value.
pub(crate) fn mutate(
    store: &Store,
    table: TableId,
    key: &[u8],
    value: Option<&[u8]>,
) -> MutationAnswer {
    let guard = store.pin();
    let owned = store.tablets().owned(table, key).unwrap();
    match value {
        Some(value) => store.writer().write(&guard, owned, value, RejectRules::default()),
        None => store.writer().remove(&guard, owned, RejectRules::default()),
    }
}

pub(crate) fn put(store: &Store, table: TableId, key: &[u8], value: &[u8]) -> Status {
    mutate(store, table, key, Some(value)).status
}

/// The value of a key of [`TABLE`], durable or not.
pub(crate) fn value_of(store: &Store, key: &[u8]) -> Option<Vec<u8>> {
    let guard = store.pin();
    store.read(&guard, owned(&store.tablets(), key)).object.map(|object| object.value.to_vec())
}

pub(crate) fn whole(table: TableId) -> TabletGrant {
    TabletGrant { table, first: KeyHash(0), last: KeyHash(u64::MAX) }
}

pub(crate) fn owned<'k>(tablets: &Tablets, key: &'k [u8]) -> ramkeep_master::store::Owned<'k> {
    tablets.owned(TABLE, key).expect("the whole table is owned")
}

pub(crate) fn limit(store: &Store, bytes: u64) {
    let mut access = Access::default();
    access.set_quota(TABLE, Some(bytes)).unwrap();
    store.set_access(access);
}

/// Flips a bit of a segment's memory.
pub(crate) fn corrupt(store: &Store, segment: SegmentId, at: usize) {
    let slot = store.writer().log().info(segment).unwrap().slot;
    let (address, byte) = {
        let guard = store.pin();
        let bytes = store.memory().slice(&guard, slot, at..at + 1).unwrap();
        (bytes.as_ptr() as u64, bytes[0])
    };
    let memory = File::options().write(true).open("/proc/self/mem");
    memory.unwrap().write_all_at(&[byte ^ 1], address).unwrap();
}
