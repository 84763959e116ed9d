//! The end of a log that has adopted segments (rules `adopted-keeps-its-origin` and `keep-adopted-until-synced`).

use super::*;

planted::caught! {
    crate::mutants::PREFIX_BEFORE_ADOPTION => no_prefix_ends_before_an_adoption_whose_segments_are_missing,
}

const ADOPTED: SegmentId = SegmentId(SegmentId::ADOPTED.0 + 1);

/// The search result after a power failure. The last head names an adopted segment that no backup
/// lists, and the head before it is complete.
fn after_a_power_failure(dead: &CrashedLog) -> UnknownEnd {
    let first = LOG.segment(S1, &[]).with(1);
    let (ReplicaInfo { segment, length, certificate, .. }, _) = first.closed();
    let closed = DigestItem { segment, length, certificate };
    let own = DigestItem { segment: SegmentId(S2), length: 0, certificate: Certificate::NONE };
    let digest = [closed, own, DigestItem { segment: ADOPTED, ..closed }];
    let last = LOG.segment(S2, &[&first]).and(&active(S1)).and(&NewEntry::Digest(&digest));
    let stored = [closed_at(&first, A).inherited(true), open_at(&last, A, 1, 0).inherited(true)];
    let inventory = stored.each_ref().map(|replica| replica.held);
    let gone = CrashedBackups { has_rebooted: true, ..CrashedBackups::default() };
    let mut finder = EndFinder::default();
    loop {
        match finder.step(dead, &inventory, &gone) {
            FinderStep::Read(held) => {
                let replica = stored.iter().find(|replica| replica.held == held).unwrap();
                finder.read(dead, &held, &replica.bytes);
            }
            FinderStep::Stuck(stuck) => return stuck,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn no_prefix_ends_before_an_adoption_whose_segments_are_missing() {
    let keys = LogKeys { own: KEY, adopted: Some((D, CertificateKey([9; 32]))) };
    let stuck = after_a_power_failure(&CrashedLog { keys, ..dead() });
    assert_eq!(stuck.power_cut, None);
    assert_eq!(stuck.missing.unwrap().segments, [ADOPTED]);
}

#[test]
fn an_undecided_adoption_shortens_no_prefix() {
    let stuck = after_a_power_failure(&dead());
    assert!(stuck.power_cut.is_some());
    assert_eq!(stuck.missing.unwrap().tail.map(LogPosition::segment), Some(SegmentId(S2)));
}
