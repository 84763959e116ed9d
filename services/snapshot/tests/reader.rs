//! The reader finds the live objects of a cut, and refuses bytes that are not its segments.

use ramkeep_snapshot::mutants;
use ramkeep_snapshot::take::{
    Cut, LiveObjects, LogId, MasterCut, ReadError, SegmentName, Survey, check_segment,
};
use ramkeep_wire::access::Access;
use ramkeep_wire::coordinator::{MappedTable, Tablet, TabletState};
use ramkeep_wire::entry::{NewEntry, Object, SegmentHeader, Tombstone};
use ramkeep_wire::{
    ClusterId, HashSeed, KeyHash, KeyHasher, LogPosition, SegmentId, SegmentKind, ServerId,
    TableId, Version, WallTime,
};

const MASTER: ServerId = ServerId(3);
const TABLE: TableId = TableId(1);
const SEED: HashSeed = HashSeed([7; 16]);

type Segment = (SegmentName, Vec<u8>);

fn object(key: &str, version: u64) -> Object<'_> {
    Object {
        table: TABLE,
        version: Version(version),
        expiry: None,
        counter: false,
        replaces: None,
        key: key.as_bytes(),
        value: b"12345678",
    }
}

fn written(key: &str, version: u64) -> NewEntry<'_> {
    NewEntry::Object(object(key, version))
}

fn removed(key: &str, version: u64) -> NewEntry<'_> {
    NewEntry::Tombstone(Tombstone {
        table: TABLE,
        version: Version(version),
        segment: SegmentId(1),
        key: key.as_bytes(),
    })
}

fn segment(id: u64, entries: &[NewEntry<'_>]) -> Segment {
    let header = NewEntry::SegmentHeader(SegmentHeader {
        kind: SegmentKind::Head,
        cluster: ClusterId([1; 16]),
        master: MASTER,
        segment: SegmentId(id),
        size: 1 << 20,
    });
    let mut bytes = Vec::new();
    for entry in [header].iter().chain(entries) {
        let start = bytes.len();
        bytes.resize(start + entry.encoded_len(), 0);
        entry.write(&mut bytes[start..]);
    }
    let name =
        SegmentName { log: LogId([2; 16]), segment: SegmentId(id), length: bytes.len() as u32 };
    (name, bytes)
}

fn whole_table() -> Tablet {
    Tablet {
        table: TABLE,
        first: KeyHash(0),
        last: KeyHash(u64::MAX),
        owner: MASTER,
        takeover: LogPosition::ZERO,
        state: TabletState::Normal,
    }
}

fn survey(tablets: &[Tablet], segments: &[Segment], wanted: TableId) -> Survey {
    let master =
        MasterCut { master: MASTER, segments: segments.iter().map(|(name, _)| *name).collect() };
    let cut = Cut {
        cluster: ClusterId([1; 16]),
        hash_seed: SEED,
        tables: vec![MappedTable { table: TABLE, name: "table".into(), tablets: tablets.to_vec() }],
        access: Access::default(),
        indexes: Default::default(),
        together: Default::default(),
        spread: Default::default(),
        masters: vec![master.clone()],
    };
    Survey::new(&cut, &master, |table| table == wanted)
}

fn read<'a>(tablets: &[Tablet], segments: &'a [Segment]) -> (LiveObjects, Vec<Object<'a>>) {
    let mut survey = survey(tablets, segments, TABLE);
    for (name, bytes) in segments {
        survey.read(name, bytes).unwrap();
    }
    let live = survey.finish().unwrap();
    let each = segments.iter().map(|(name, bytes)| live.read(name, bytes));
    let mut objects: Vec<_> = each.flat_map(Result::unwrap).collect();
    objects.sort_by_key(|object| object.key);
    (live, objects)
}

#[test]
fn the_highest_version_wins_once_and_a_tombstone_wins_a_tie_in_any_order() {
    let timed = Object {
        expiry: Some(WallTime(5)),
        counter: true,
        replaces: Some(SegmentId(1)),
        ..object("overwritten", 2)
    };
    let mut segments = [
        segment(1, &[written("overwritten", 1), written("gone", 9), written("moved", 1)]),
        segment(2, &[written("moved", 1), written("gone", 9), written("back", 3)]),
        segment(3, &[NewEntry::Object(timed), removed("gone", 9), removed("back", 2)]),
    ];
    for order in 0..6 {
        segments.swap(order % 2, order % 2 + 1);
        let (live, objects) = read(&[whole_table()], &segments);
        assert_eq!(objects, [object("back", 3), object("moved", 1), timed]);
        assert_eq!((live.count(), live.safe_version()), (3, Version(10)));
        assert_eq!((live.bytes(), live.log_bytes()), (44, 44 + 3 * 24 + 8));
    }
}

#[test]
fn entries_from_before_the_takeover_do_not_count() {
    let before = segment(5, &[written("left", 7), removed("again", 8)]);
    let takeover = LogPosition::new(SegmentId(5), before.0.length);
    let all = [written("left", 7), removed("again", 8), written("again", 2)];
    let segments = [segment(4, &[written("older", 1)]), segment(5, &all)];
    let tablet = Tablet { takeover, ..whole_table() };
    assert_eq!(read(&[tablet], &segments).1, [object("again", 2)]);
}

#[test]
fn only_the_masters_own_tablets_of_wanted_tables_count() {
    let hash = |key: &str| KeyHasher::new(SEED).hash(TABLE, key.as_bytes());
    let mut keys = ["one", "two"];
    keys.sort_by_key(|key| hash(key));
    let own = Tablet { last: hash(keys[0]), ..whole_table() };
    let other = Tablet { first: KeyHash(own.last.0 + 1), owner: ServerId(4), ..whole_table() };
    let dropped = NewEntry::Object(Object { table: TableId(2), ..object("dropped", 1) });
    let safe = NewEntry::SafeVersion(Version(40));
    let segments = [segment(1, &[written("one", 1), written("two", 1), dropped, safe])];
    let (live, objects) = read(&[own, other], &segments);
    assert_eq!(objects, [object(keys[0], 1)]);
    assert_eq!(live.safe_version(), Version(40));
    assert!(!survey(&[own, other], &segments, TableId(2)).has_tablets());
}

#[test]
fn every_flipped_bit_and_every_missing_byte_is_found() {
    let (name, bytes) = segment(1, &[written("key", 1), removed("key", 1)]);
    assert_eq!(check_segment(MASTER, &name, &bytes), Ok(()));
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(check_segment(MASTER, &name, &flipped).is_err(), "{bit}");
        assert!(check_segment(MASTER, &name, &bytes[..bit / 8]).is_err());
    }
    assert!(check_segment(ServerId(4), &name, &bytes).is_err());
    let segment = SegmentId(2);
    assert!(check_segment(MASTER, &SegmentName { segment, ..name }, &bytes).is_err());
}

#[test]
fn each_segment_is_read_exactly_once() {
    let segments = [segment(1, &[written("key", 1)]), segment(2, &[])];
    let mut survey = survey(&[whole_table()], &segments, TABLE);
    let (name, bytes) = &segments[0];
    survey.read(name, bytes).unwrap();
    assert_eq!(survey.read(name, bytes), Err(ReadError::Unexpected(SegmentId(1))));
    assert_eq!(survey.finish().unwrap_err(), ReadError::Missing(SegmentId(2)));
}

planted::caught! {
    mutants::READER_IGNORES_TAKEOVER => entries_from_before_the_takeover_do_not_count,
    mutants::READER_IGNORES_TOMBSTONES =>
        the_highest_version_wins_once_and_a_tombstone_wins_a_tie_in_any_order,
}
