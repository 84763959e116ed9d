//! Replay of one store's log into others (SAFETY 20 and 21).

use std::collections::BTreeMap;

use ramkeep_master::store::{Finished, Replay, ReplayError, ReplayStep, Store, StoreConfig};
use ramkeep_wire::certificate::{Certifier, Claim};
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::entry::{Entry, NewEntry, Object, Tombstone};
use ramkeep_wire::order::{LostTablet, TabletGrant};
use ramkeep_wire::segment::ProvedSegment;
use ramkeep_wire::{LogPosition, ReplicationEpoch, Secrets, SegmentId, ServerId, Version};

use crate::durable::make_durable;
use crate::replay_model::key;
use crate::support::{
    CLUSTER, Connection, KEY, MASTER, Objects, SMALL_INDEX, TABLE, ask, each_entry, owned,
    segments, store, whole,
};

/// Small, but with room for a digest that names 60 segments.
pub(crate) const SEGMENT: u32 = 4_096;

const EPOCH: ReplicationEpoch = ReplicationEpoch(3);

/// A store without tablets.
pub(crate) fn empty(segments: u64) -> Store {
    Store::new(StoreConfig {
        cluster: CLUSTER,
        secrets: Secrets::default(),
        master: ServerId(8),
        key: Some(KEY),
        memory: SMALL_INDEX + (8 << 10) + segments * u64::from(SEGMENT),
        segment_size: SEGMENT,
        first_segment: SegmentId(1),
    })
    .unwrap()
}

pub(crate) fn lost(range: TabletGrant, takeover: LogPosition) -> LostTablet {
    LostTablet { range, takeover }
}

/// Every segment of a store as its backups would give it.
pub(crate) fn log_of(store: &Store, master: ServerId) -> Vec<ProvedSegment> {
    let ids = segments(store);
    let mut writer = store.writer();
    let log = writer.log_mut();
    let guard = store.pin();
    ids.into_iter()
        .map(|id| {
            let info = log.info(id).unwrap();
            let (claim, certificate) = match info.sealed {
                Some(sealed) => (
                    Claim::closed(CLUSTER, master, id, info.kind, info.length),
                    sealed,
                ),
                None => {
                    let open = Claim {
                        epoch: EPOCH,
                        closed: false,
                        ..Claim::closed(CLUSTER, master, id, info.kind, info.length)
                    };
                    (open, log.certify(id, EPOCH).1)
                }
            };
            let contents = log.bytes(&guard, id, 0..info.length).unwrap().to_vec();
            ProvedSegment::prove(claim, certificate, contents, &KEY).unwrap()
        })
        .collect()
}

pub(crate) fn begin(store: &Store, tablets: &[LostTablet]) -> Replay {
    let mut replay = store.begin_replay(tablets).unwrap();
    while replay.purge(store).unwrap() {}
    replay
}

/// Replays a segment; the log rolls over as it must.
pub(crate) fn replay_segment(
    replay: &mut Replay,
    store: &Store,
    segment: &ProvedSegment,
) -> Result<(), ReplayError> {
    let mut at = 0;
    loop {
        match replay.step(store, &segment.segment(), at)? {
            ReplayStep::At(next) => at = next,
            ReplayStep::Wait(again) => {
                make_durable(store);
                at = again;
            }
            ReplayStep::Done => return Ok(()),
        }
    }
}

pub(crate) fn finish(replay: &mut Replay, store: &Store) -> Finished {
    loop {
        if let Some(finished) = replay.finish(store).unwrap() {
            make_durable(store);
            assert!(store.durability().reached(finished.end).is_some());
            return finished;
        }
        make_durable(store);
    }
}

pub(crate) fn recover(store: &Store, tablets: &[LostTablet], log: &[ProvedSegment]) -> Finished {
    let mut replay = begin(store, tablets);
    for segment in log.iter().rev() {
        replay_segment(&mut replay, store, segment).unwrap();
    }
    finish(&mut replay, store)
}

pub(crate) fn objects_of(store: &Store, keys: &[Vec<u8>]) -> Objects {
    let (guard, tablets) = (store.pin(), store.tablets());
    let mut found = Objects::new();
    for key in keys {
        if let Some(owned) = tablets.owned(TABLE, key)
            && let Some(object) = store.read(&guard, owned).object
        {
            found.insert(key.clone(), (object.version, object.value.to_vec()));
        }
    }
    found
}

/// Every tombstone of a log names the segment of that log in which its object stands.
pub(crate) fn assert_tombstones_name_their_segments(store: &Store) {
    let mut stands: BTreeMap<(Vec<u8>, Version), Vec<SegmentId>> = BTreeMap::new();
    let mut dead = Vec::new();
    let everything = LogPosition(u64::MAX);
    each_entry(store, everything, |end, entry| match entry {
        Entry::Object(object) => stands
            .entry((object.key.to_vec(), object.version))
            .or_default()
            .push(end.segment()),
        Entry::Tombstone(one) => dead.push((one.key.to_vec(), one.version, one.segment)),
        _ => {}
    });
    for (key, version, segment) in dead {
        let at = stands.get(&(key.clone(), version));
        assert!(
            at.is_some_and(|at| at.contains(&segment)),
            "a tombstone of {key:?} {version:?} names {segment:?}, but it stood in {at:?}"
        );
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Write(u8, Vec<u8>),
    Remove(u8),
}

/// The first segment of a log, with these entries at its end.
fn with_entries(log: &ProvedSegment, entries: &[NewEntry<'_>]) -> ProvedSegment {
    let mut contents = log.segment().contents().to_vec();
    for entry in entries {
        let at = contents.len();
        contents.resize(at + entry.encoded_len(), 0);
        entry.write(&mut contents[at..]);
    }
    let Claim { segment, kind, .. } = *log.segment().claim();
    let claim = Claim::closed(CLUSTER, MASTER, segment, kind, contents.len() as u32);
    let mut certifier = Certifier::new(&KEY);
    certifier.update(&contents);
    ProvedSegment::prove(claim, certifier.certify(&claim), contents, &KEY).unwrap()
}

#[test]
fn a_log_that_names_the_last_version_takes_none_from_others() {
    let last = Version(u64::MAX);
    let object = Object {
        table: TABLE,
        version: last,
        expiry: None,
        counter: false,
        replaces: None,
        key: b"last",
        value: b"v",
    };
    let removed = Tombstone {
        table: TABLE,
        version: last,
        segment: SegmentId(1),
        key: b"removed",
    };
    let entries = [
        NewEntry::Object(object),
        NewEntry::Tombstone(removed),
        NewEntry::SafeVersion(last),
    ];
    let log = log_of(&store(true, SEGMENT, 4), MASTER);
    let recovery_master = empty(20);
    let tablets = [lost(whole(TABLE), LogPosition::ZERO)];
    recover(
        &recovery_master,
        &tablets,
        &[with_entries(&log[0], &entries)],
    );
    recovery_master.take_tablets(&[whole(TABLE)]).unwrap();
    let mut connection = Connection::default();
    let mut call = |op, key: &[u8]| {
        connection.send(&recovery_master, &[ask(op, key, b"w")]);
        make_durable(&recovery_master);
        connection.release(&recovery_master);
        let reply = connection.replies().into_values().next().unwrap();
        (reply.status, reply.version)
    };
    assert_eq!(call(Op::Write, b"last"), (Status::Overflow, Version(0)));
    assert_eq!(call(Op::Remove, b"last"), (Status::Ok, last));
    for key in [&b"last"[..], b"removed", b"new"] {
        let (status, first) = call(Op::Write, key);
        assert_eq!((status, first), (Status::Ok, Version(1 << 63)));
        assert_eq!(call(Op::Write, key), (Status::Ok, first.next()));
    }
}
