//! Each planted fault makes its check fail.

use ramkeep_master::mutants;
use ramkeep_master::store::{DataSession, MasterLease, Store, StoreConfig, WallClock};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{
    self, Attributes, Item, Op, RejectRules, ResponseItem, ScanCursor, Status,
};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{
    ClientLease, ClusterId, KeyHash, KeyHasher, Party, RpcId, Secrets, SegmentId, ServerId, Spot,
    TableId,
};

const TABLE: TableId = TableId(1);
const KEY: &[u8] = b"k";

fn store() -> Store {
    let store = Store::new(StoreConfig {
        cluster: ClusterId([1; 16]),
        secrets: Secrets::default(),
        master: ServerId(1),
        key: None,
        memory: 1 << 20,
        segment_size: 64 << 10,
        first_segment: SegmentId(1),
    })
    .unwrap();
    store
        .take_tablets(&[TabletGrant { table: TABLE, first: KeyHash(0), last: KeyHash(u64::MAX) }])
        .unwrap();
    store
}

/// The answer to one item, with `lease` as the lease check.
fn answer(store: &Store, op: Op, value: &[u8], lease: impl FnOnce() -> MasterLease) -> Status {
    let mut request = Vec::new();
    let start = data::begin_request(&mut request, ClientLease::NONE, RpcId(0));
    Item {
        op,
        id: 1,
        table: TABLE,
        rpc: RpcId(0),
        rules: RejectRules::default(),
        key: if op == Op::Scan { b"" } else { KEY },
        value,
        attributes: Attributes::NONE,
    }
    .write(&mut request);
    data::set_count(&mut request, start, 1);
    let header = Header::new(Kind::DataRequest, 1, Party::NONE, Party::NONE);
    let mut session = DataSession::new(None);
    let mut out = Vec::new();
    let mut batch = session.begin(store, WallClock::STOPPED, &mut out);
    batch.run_envelope(&header, &request).unwrap();
    batch.end(lease);
    let (reply, _) = envelope::parse(&out).unwrap().unwrap();
    let item = ResponseItem::read(&mut Reader(reply.payload));
    item.unwrap().unwrap().status
}

/// Whether a page shows what was there when it was looked up, although the right to show it ends
/// while the lease is judged.
fn judged_after_looking() -> bool {
    let store = store();
    let mut cursor = Vec::new();
    let hash = KeyHasher::default().hash(TABLE, KEY);
    ScanCursor { hashes: vec![hash..=hash], at: Spot(u64::MAX), after: b"" }.write(&mut cursor);
    let status = answer(&store, Op::Scan, &cursor, || {
        assert!(store.drop_tables(&[TABLE]));
        MasterLease::Held
    });
    status == Status::Ok
}

#[test]
fn a_lease_judged_before_looking_shows() {
    assert!(judged_after_looking());
    let with = planted::with(mutants::LEASE_BEFORE_LOOKING, judged_after_looking);
    assert!(!with, "what was looked up after the lease was judged went out");
}
