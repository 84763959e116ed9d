//! Rare orders of cleaning and indexing, with logs that are written entry by entry.

use std::sync::Arc;

use ramkeep_master::mutants;
use ramkeep_master::store::{FollowedLog, Follower, LentReplica};
use ramkeep_wire::certificate::Claim;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::entry::{DigestItem, NewEntry, Object, SegmentHeader, Tombstone};
use ramkeep_wire::segment::OwnedSegment;
use ramkeep_wire::{LogPosition, SegmentId, SegmentKind, Version};

use crate::rig::{
    CLUSTER, CrashedLog, KEY, MASTER, SEGMENT, TABLE, all_is_durable, append_entry, certify, empty,
    lost, plain, whole,
};

planted::caught! {
    mutants::FOLLOW_PAST_GAP => a_late_survivor_revives_no_object,
    mutants::DROP_BEFORE_SURVIVORS => a_late_survivor_revives_no_object,
    mutants::TAIL_FORGETS_REPLACES => an_overwrite_in_the_tail_buries_an_adopted_object,
}

/// A closed segment of the master.
struct Written {
    claim: Claim,
    contents: Vec<u8>,
    replica: LentReplica,
}

impl Written {
    fn new(id: u64, kind: SegmentKind, entries: &[NewEntry<'_>]) -> Self {
        let segment = SegmentId(id);
        let header =
            SegmentHeader { kind, cluster: CLUSTER, master: MASTER, segment, size: SEGMENT };
        let mut contents = Vec::new();
        for entry in [NewEntry::SegmentHeader(header)].iter().chain(entries) {
            append_entry(&mut contents, entry);
        }
        let claim = Claim::closed(CLUSTER, MASTER, segment, kind, contents.len() as u32);
        let certificate = certify(&KEY, &claim, &contents);
        let replica = LentReplica::new(certificate, Arc::new(contents.clone()));
        Self { claim, contents, replica }
    }

    fn head(id: u64, entry: NewEntry<'_>) -> Self {
        Self::new(id, SegmentKind::Head, &[entry])
    }

    fn survivor(id: u64, entry: NewEntry<'_>) -> Self {
        Self::new(id, SegmentKind::Survivor, &[entry])
    }
}

fn object(version: u64, replaces: Option<u64>) -> NewEntry<'static> {
    NewEntry::Object(Object {
        table: TABLE,
        version: Version(version),
        expiry: None,
        counter: false,
        replaces: replaces.map(SegmentId),
        key: b"x",
        value: b"value",
    })
}

fn tombstone(version: u64, segment: u64) -> NewEntry<'static> {
    let version = Version(version);
    NewEntry::Tombstone(Tombstone { table: TABLE, version, segment: SegmentId(segment), key: b"x" })
}

/// Lists segments, some of which the standby's backup lacks. The follower then does what it can.
fn list(follower: &mut Follower, lent: &[&Written], lacking: &[&Written]) {
    let lent = lent.iter().map(|written| (written.claim.segment, Some(written.replica.clone())));
    follower.follow(FollowedLog {
        segments: lent.chain(lacking.iter().map(|written| (written.claim.segment, None))).collect(),
        tablets: vec![lost(whole(TABLE), LogPosition::ZERO)],
        ..FollowedLog::default()
    });
    while follower.step().unwrap() {}
}

/// The log of a master that crashes with these closed segments.
fn crash(closed: &[&Written]) -> CrashedLog {
    let end = Written::head(1_025, NewEntry::SafeVersion(Version(3)));
    let item = |written: &&Written| DigestItem {
        segment: written.claim.segment,
        length: written.claim.length,
        certificate: written.replica.certificate,
    };
    let verify = |Written { claim, contents, replica }: &Written| {
        OwnedSegment::verify(*claim, replica.certificate, contents.clone(), &KEY.into()).unwrap()
    };
    let segments = closed.iter().copied().chain([&end]).map(verify).collect();
    CrashedLog::of_segments(segments, closed.iter().map(item).collect())
}

/// The cleaner copies x, which is then removed, written and removed again. The segments of its second
/// life are freed before the standby has the survivor.
#[test]
fn a_late_survivor_revives_no_object() {
    let source = Written::head(1, object(1, None));
    let survivor = Written::survivor(2, object(1, None));
    let removal = Written::head(65, tombstone(1, 2));
    let second_life = [Written::head(129, object(2, None)), Written::head(193, tombstone(2, 129))];
    for is_lent_in_time in [true, false] {
        let standby = empty(45);
        let mut follower = Follower::new(&standby, MASTER).unwrap();
        list(&mut follower, &[&source, &removal, &second_life[0], &second_life[1]], &[]);
        list(&mut follower, &[&removal], &[&survivor]);
        if is_lent_in_time {
            list(&mut follower, &[&survivor, &removal], &[]);
        }
        assert!(crash(&[&survivor, &removal]).take_over(&standby, follower).unwrap().is_some());
        assert_eq!(plain(&standby, Op::Read, b"x", b"").status, Status::Absent);
    }
}

/// The index forgets x when its overwrite is relocated into the tail. The standby then removes x, and
/// cleans that tombstone away.
#[test]
fn an_overwrite_in_the_tail_buries_an_adopted_object() {
    let first = Written::head(1, object(1, None));
    let source = Written::head(65, object(2, Some(1)));
    let survivor = Written::survivor(66, object(2, Some(1)));
    let standby = empty(45);
    let mut follower = Follower::new(&standby, MASTER).unwrap();
    list(&mut follower, &[&first, &source], &[]);
    list(&mut follower, &[&first], &[&survivor]);
    let crashed = crash(&[&first, &survivor]);
    let takeover = crashed.take_over(&standby, follower).unwrap().unwrap();
    assert_eq!(plain(&standby, Op::Remove, b"x", b"").version, Version(2));
    for step in 0..200 {
        if step < 4 {
            standby.writer().close_head();
        }
        all_is_durable(&standby);
        let _ = standby.clean(Some(1_000));
    }
    let next = crashed.recover_both(&standby, takeover);
    assert_eq!(plain(&next, Op::Read, b"x", b"").status, Status::Absent);
}
