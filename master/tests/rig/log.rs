//! A log read back from its bytes, and segments that tests write themselves.

use std::collections::BTreeMap;

use ramkeep_master::store::Store;
use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::certificate::{CertificateKey, Certifier, Claim};
use ramkeep_wire::entry::{self, Entry, NewEntry};
use ramkeep_wire::segment::{OwnedSegment, entries};
use ramkeep_wire::{
    BootId, Certificate, LogPosition, ReplicationEpoch, SegmentId, ServerId, Version,
};

use super::{CLUSTER, KEY, Replica};

pub(crate) const EPOCH: ReplicationEpoch = ReplicationEpoch(3);

/// The bytes of a segment.
pub(crate) fn contents(store: &Store, id: SegmentId) -> Vec<u8> {
    let writer = store.writer();
    let length = writer.log().info(id).unwrap().length;
    let guard = store.pin();
    writer.log().bytes(&guard, id, 0..length).unwrap().to_vec()
}

pub(crate) fn segments(store: &Store) -> Vec<SegmentId> {
    store.writer().log().segments().collect()
}

/// Calls `visit` with every entry that ends at or before `until`, and where it ends.
pub(crate) fn each_entry(
    store: &Store,
    until: LogPosition,
    mut visit: impl FnMut(LogPosition, Entry<'_>),
) {
    for id in segments(store) {
        let bytes = contents(store, id);
        let mut at = 0;
        while at < bytes.len() {
            let (entry, len) = entry::read(&bytes[at..]).expect("the log's entries are whole");
            at += len;
            let end = LogPosition::new(id, at as u32);
            if end <= until {
                visit(end, entry);
            }
        }
    }
}

/// Objects by key: version and value.
pub(crate) type Objects = BTreeMap<Vec<u8>, (Version, Vec<u8>)>;

/// The objects that a replay of the log up to `until` gives: the highest version of a key counts,
/// and a tombstone kills up to its own.
pub(crate) fn replay(store: &Store, until: LogPosition) -> Objects {
    let mut newest: BTreeMap<Vec<u8>, (Version, Option<Vec<u8>>)> = BTreeMap::new();
    each_entry(store, until, |_, entry| match entry {
        Entry::Object(object) => {
            let known = newest.get(object.key).map_or(Version(0), |(version, _)| *version);
            assert_ne!(known, object.version, "a version of a key was used twice");
            if object.version > known {
                let value = Some(object.value.to_vec());
                newest.insert(object.key.to_vec(), (object.version, value));
            }
        }
        Entry::Tombstone(dead) => {
            let known = newest.get(dead.key).map_or(Version(0), |(version, _)| *version);
            if dead.version >= known {
                newest.insert(dead.key.to_vec(), (dead.version, None));
            }
        }
        _ => {}
    });
    let alive = |(key, (version, value)): (_, (_, Option<_>))| Some((key, (version, value?)));
    newest.into_iter().filter_map(alive).collect()
}

/// Calls `visit` with every entry of a segment, and where it begins.
pub(crate) fn each(bytes: &[u8], mut visit: impl FnMut(usize, Entry<'_>)) {
    entries(bytes).map(Result::unwrap).for_each(|(at, entry)| visit(at, entry));
}

pub(crate) fn append_entry(bytes: &mut Vec<u8>, entry: &NewEntry<'_>) {
    let start = bytes.len();
    bytes.resize(start + entry.encoded_len(), 0);
    entry.write(&mut bytes[start..]);
}

pub(crate) fn certify(key: &CertificateKey, claim: &Claim, bytes: &[u8]) -> Certificate {
    let mut certifier = Certifier::new(key);
    certifier.update(bytes);
    certifier.certify(claim)
}

pub(crate) fn claim_of(replica: &ReplicaInfo) -> Claim {
    let ReplicaInfo { master, segment, kind, length, epoch, closed, .. } = *replica;
    let claim = Claim::closed(CLUSTER, master, segment, kind, length);
    if closed { claim } else { Claim { epoch, closed, ..claim } }
}

/// A replica of each segment of a store, oldest first.
pub(crate) fn replicas_of(source: &Store, master: ServerId) -> Vec<Replica> {
    let mut writer = source.writer();
    let log = writer.log_mut();
    let ids: Vec<_> = log.segments().collect();
    let copies = ids.into_iter().map(|id| {
        let info = log.info(id).unwrap();
        let certificate = info.sealed.unwrap_or_else(|| log.certify(id, EPOCH).1);
        let replica = ReplicaInfo {
            master,
            segment: id,
            kind: info.kind,
            epoch: EPOCH,
            length: info.length,
            closed: info.sealed.is_some(),
            certificate,
            boot: BootId([1; 16]),
            inherited: false,
        };
        (replica, log.bytes(&source.pin(), id, 0..info.length).unwrap().to_vec())
    });
    copies.collect()
}

/// The same replicas, verified.
pub(crate) fn log_of(store: &Store, master: ServerId) -> Vec<OwnedSegment> {
    let verify = |(replica, bytes): Replica| {
        OwnedSegment::verify(claim_of(&replica), replica.certificate, bytes, &KEY.into()).unwrap()
    };
    replicas_of(store, master).into_iter().map(verify).collect()
}
