//! A master's log as it wrote it, and replicas of it as backups hold them. The tests of
//! `src/core/recovery/end` have this file, too.

use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::certificate::{Certificate, Certifier, Claim, SegmentKind};
use ramkeep_wire::entry::{DigestItem, NewEntry, SegmentHeader};
use ramkeep_wire::{
    BootId, CertificateKey, ClusterId, ReplicationEpoch, SegmentId, ServerId, Version,
};

/// The identity of a log.
#[derive(Clone, Copy)]
pub struct Log {
    pub cluster: ClusterId,
    pub master: ServerId,
    pub key: CertificateKey,
    /// The boot id of the machines that hold its replicas.
    pub boot: BootId,
}

/// A replica with its bytes.
pub type Replica = (ReplicaInfo, Vec<u8>);

/// A segment as its master wrote it.
#[derive(Clone)]
pub struct Segment {
    log: Log,
    id: SegmentId,
    pub bytes: Vec<u8>,
    /// Where each entry ends.
    ends: Vec<usize>,
}

impl Log {
    /// A segment that begins as a head does, after those that it names.
    pub fn segment(self, id: u64, named: &[&Segment]) -> Segment {
        let id = SegmentId(id);
        let mut items: Vec<_> = named.iter().map(|old| old.item()).collect();
        items.push(DigestItem { segment: id, length: 0, certificate: Certificate::NONE });
        let header = SegmentHeader {
            kind: SegmentKind::Head,
            cluster: self.cluster,
            master: self.master,
            segment: id,
            size: 1 << 16,
        };
        let empty = Segment { log: self, id, bytes: Vec::new(), ends: Vec::new() };
        let begun = empty.and(&NewEntry::SegmentHeader(header));
        begun.and(&NewEntry::Digest(&items))
    }
}

impl Segment {
    /// Appends this entry.
    pub fn and(mut self, entry: &NewEntry<'_>) -> Self {
        let start = self.bytes.len();
        self.bytes.resize(start + entry.encoded_len(), 0);
        entry.write(&mut self.bytes[start..]);
        self.ends.push(self.bytes.len());
        self
    }

    /// Appends the given number of entries.
    pub fn with(self, more: u64) -> Self {
        let entries = (1..=more).map(|version| NewEntry::SafeVersion(Version(version)));
        entries.fold(self, |segment, entry| segment.and(&entry))
    }

    pub fn closed(&self) -> Replica {
        self.replica(self.bytes.len(), 1, true)
    }

    /// An open replica that lacks the last entries.
    pub fn open(&self, epoch: u32, lacks: usize) -> Replica {
        self.replica(self.ends[self.ends.len() - 1 - lacks], epoch, false)
    }

    fn item(&self) -> DigestItem {
        let (info, _) = self.closed();
        DigestItem { segment: self.id, length: info.length, certificate: info.certificate }
    }

    fn replica(&self, length: usize, epoch: u32, closed: bool) -> Replica {
        let Log { cluster, master, key, boot } = self.log;
        let segment = self.id;
        let kind = SegmentKind::Head;
        let bytes = &self.bytes[..length];
        let length = length as u32;
        let epoch = ReplicationEpoch(epoch);
        let claim = match closed {
            true => Claim::closed(cluster, master, segment, kind, length),
            false => Claim { cluster, master, segment, kind, epoch, length, closed },
        };
        let mut certifier = Certifier::new(&key);
        certifier.update(bytes);
        let info = ReplicaInfo {
            master,
            segment,
            kind,
            epoch,
            length,
            closed,
            certificate: certifier.certify(&claim),
            boot,
            inherited: false,
        };
        (info, bytes.to_vec())
    }
}
