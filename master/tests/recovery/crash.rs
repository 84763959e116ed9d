//! A crashed master's log, and rigs with more or less memory that recover it.

use std::collections::BTreeSet;

use ramkeep_master::store::Store;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::data::Status;
use ramkeep_wire::order::{LastReport, LogEnd, LostTablet, OrderReply, RecoveryOrder};
use ramkeep_wire::{LogPosition, Micros, SegmentId, ServerId, TableId};

use crate::rig::{
    Backup, EPOCH, KEY, OWNER, Replica, Rig, SEGMENT, TABLE, certify, claim_of, config,
    make_durable, master_config, put, replicas_of, value_of, whole,
};

pub(crate) const ME: ServerId = ServerId(2);
const VALUE: usize = 200;
/// Served by the recovery master before.
pub(crate) const OTHER: TableId = TableId(9);
pub(crate) const OBJECTS: u64 = 100;

pub(crate) fn key(number: u64) -> Vec<u8> {
    format!("key {number}").into_bytes()
}

/// Replicas of the crashed master's log, oldest first, and the order to recover it. The last is the
/// head, longer than the end that was decided.
pub(crate) fn crashed() -> (Vec<Replica>, RecoveryOrder) {
    crashed_after(1)
}

/// Like [`crashed`], with each object written `times` times.
pub(crate) fn crashed_after(times: u32) -> (Vec<Replica>, RecoveryOrder) {
    crashed_with(80, SEGMENT * times, times).expect("the end is in the head")
}

/// Like [`crashed_after`], with memory for `segments` segments of `size` bytes, index included.
/// `None` if the last write did not go into the head that has the end.
pub(crate) fn crashed_with(
    segments: u64,
    size: u32,
    times: u32,
) -> Option<(Vec<Replica>, RecoveryOrder)> {
    crashed_with_values(segments, size, times, VALUE)
}

/// Like [`crashed_with`], with values of `len` bytes.
pub(crate) fn crashed_with_values(
    segments: u64,
    size: u32,
    times: u32,
    len: usize,
) -> Option<(Vec<Replica>, RecoveryOrder)> {
    let source = Store::new(config(OWNER, segments * u64::from(size), size)).unwrap();
    source.take_tablets(&[whole(TABLE)]).unwrap();
    let write = |number| put(&source, TABLE, &key(number), &vec![number as u8; len]) == Status::Ok;
    let write_durably = |number| {
        let attempts = (0..10).map(|_| make_durable(&source));
        let written = attempts.into_iter().any(|()| write(number));
        assert!(written, "{:?}", source.stats());
    };
    for _ in 0..times {
        (0..OBJECTS).for_each(write_durably);
    }
    make_durable(&source);
    let (segment, length) = {
        let writer = source.writer();
        let head = writer.log().head();
        (head, writer.log().info(head).unwrap().length)
    };
    let certificate = source.writer().log_mut().certify(segment, EPOCH).1;
    let end = LogEnd { segment, length, epoch: EPOCH, certificate };
    let stats = source.stats();
    let last =
        LastReport { reserved: stats.reserved, objects: stats.objects, unused: stats.unused };
    // Not durable everywhere: it does not count.
    let is_written = write(OBJECTS);
    if !is_written || source.writer().log().head() != segment {
        return None;
    }
    let copies = replicas_of(&source, OWNER);
    assert!(copies.len() > 4, "several segments");
    let order = RecoveryOrder {
        ended: ramkeep_wire::EndedClients::default(),
        master: OWNER,
        key: KEY,
        end,
        attempt: 1,
        tablets: vec![LostTablet { range: whole(TABLE), takeover: LogPosition::ZERO }],
        given_up: None,
        unused: 0,
        last: Some(last),
    };
    Some((copies, order))
}

impl Rig {
    /// A recovery master without tablets.
    pub(crate) fn recovering(backups: impl IntoIterator<Item = (u64, Backup)>) -> Self {
        Self::without_tablets(80, SEGMENT, backups)
    }

    fn without_tablets(
        segments: u64,
        segment_size: u32,
        backups: impl IntoIterator<Item = (u64, Backup)>,
    ) -> Self {
        let mut config = master_config(2);
        config.me = ME;
        config.memory = segments * u64::from(segment_size);
        config.settings.segment_size = segment_size;
        let backups = backups.into_iter().map(|(id, backup)| (ServerId(id), backup)).collect();
        Self { backups, now: Micros(1_000_000), ..Self::new(config) }
    }

    /// A rig whose recovery master has segments and objects of a usual size.
    pub(crate) fn roomy(backups: impl IntoIterator<Item = (u64, Backup)>) -> Self {
        Self::of_size(16, 2 << 20, backups)
    }

    /// A rig with little more free memory than the replay needs.
    pub(crate) fn tight(backups: impl IntoIterator<Item = (u64, Backup)>) -> Self {
        Self::with_room(10, backups)
    }

    /// An empty rig with `segments` segments of memory, index included.
    pub(crate) fn of_size(
        segments: u64,
        segment_size: u32,
        backups: impl IntoIterator<Item = (u64, Backup)>,
    ) -> Self {
        let rig = Self::without_tablets(segments, segment_size, backups);
        rig.store().take_tablets(&[whole(OTHER)]).unwrap();
        rig
    }

    /// A rig whose memory is full except for the given number of segments.
    pub(crate) fn with_room(
        segments: u64,
        backups: impl IntoIterator<Item = (u64, Backup)>,
    ) -> Self {
        let rig = Self::of_size(42, SEGMENT, backups);
        for number in 0.. {
            make_durable(rig.store());
            let stats = rig.store().stats();
            if stats.room < segments * u64::from(SEGMENT) {
                break;
            }
            assert_eq!(rig.write_other(&key(number), 700), Status::Ok);
        }
        rig
    }

    /// Writes what the recovery master serves itself.
    pub(crate) fn write_other(&self, key: &[u8], len: usize) -> Status {
        put(self.store(), OTHER, key, &vec![7; len])
    }

    /// The reason why the recovery fails.
    pub(crate) fn fail(&mut self, order: &RecoveryOrder) -> String {
        match self.recover(order) {
            OrderReply::CannotRecover(why) | OrderReply::CannotProve { why, .. } => why,
            other => panic!("it was not refused: {other:?}"),
        }
    }

    /// Where its log ends.
    pub(crate) fn appended(&self) -> LogPosition {
        self.store().writer().log().appended_position()
    }

    /// Recovers, takes the tablets, and finds all objects that count.
    pub(crate) fn succeed(&mut self, order: &RecoveryOrder) {
        let reply = self.recover(order);
        let OrderReply::Recovered(positions) = reply else {
            panic!("it was not recovered: {reply:?}");
        };
        assert_eq!(self.store().take_tablets(&[whole(TABLE)]), Ok(positions));
        for number in 0..=OBJECTS {
            let value = value_of(self.store(), &key(number));
            let expected = (number < OBJECTS).then(|| vec![number as u8; VALUE]);
            assert_eq!(value, expected, "object {number}");
        }
    }

    /// The damaged replicas that the recovery found.
    pub(crate) fn bad(&self) -> BTreeSet<(ServerId, SegmentId)> {
        let bad = self.master.recoveries().damaged_replicas();
        bad.into_iter().map(|bad| (bad.backup, bad.segment)).collect()
    }
}

/// A certificate for a forged claim.
pub(crate) fn forged(copy: &Replica, contents: Vec<u8>) -> Replica {
    let key = CertificateKey([9; 32]);
    let (mut replica, _) = copy.clone();
    replica.length = contents.len() as u32;
    replica.certificate = certify(&key, &claim_of(&replica), &contents);
    (replica, contents)
}
