//! The requests for standbys: a log with adopted segments, and a lease that is returned.

use ramkeep_wire::backup::{BackupRequest, BackupResponse};
use ramkeep_wire::replicate::flags;
use ramkeep_wire::*;

use crate::common::*;

const STANDBY: ServerId = ServerId(6);
const RECOVERY_MASTER: ServerId = ServerId(7);
/// A time at which all leases have ended.
const LATER: Micros = Micros(100_000_000);

/// The master has two closed segments and an open one. Its standby has a head.
fn with_two_logs() -> Memory {
    let mut backup = backup(8);
    for (master, id, how) in [
        (MASTER, 1, CLOSE),
        (MASTER, 2, CLOSE),
        (MASTER, 3, MORE),
        (STANDBY, 1, MORE | flags::LEASE),
    ] {
        send(&mut backup, Segment::new(master, id).grow(100), 0, OPEN | how);
    }
    backup
}

fn listed(backup: &mut Memory, now: Micros, after: Option<SegmentId>) -> Option<Vec<SegmentId>> {
    let request = BackupRequest::InventoryWith { master: STANDBY, adopted: MASTER, after };
    let answer = backup.handle_request(now, Party::server(RECOVERY_MASTER), request);
    let BackupResponse::Inventory(page) = answer.response else {
        return None;
    };
    assert!(page.iter().all(|replica| replica.master == STANDBY));
    Some(page.iter().map(|replica| replica.segment).collect())
}

#[test]
fn closed_adopted_replicas_follow_the_own_ones_once_both_masters_are_fenced() {
    let mut backup = with_two_logs();
    backup.fence(STANDBY);
    assert_eq!(listed(&mut backup, LATER, None), None);
    backup.fence(MASTER);
    let all = [SegmentId(1), SegmentId(1).adopted(), SegmentId(2).adopted()];
    assert_eq!(listed(&mut backup, LATER, None).unwrap(), all);
    for (at, after) in all.into_iter().enumerate() {
        assert_eq!(listed(&mut backup, LATER, Some(after)).unwrap(), all[at + 1..]);
    }
}

#[test]
fn an_adopted_id_fetches_the_bytes_of_the_earlier_master() {
    let mut backup = with_two_logs();
    backup.fence(STANDBY);
    backup.fence(MASTER);
    for (segment, writer) in [(SEGMENT, STANDBY), (SEGMENT.adopted(), MASTER)] {
        let fetch = BackupRequest::Fetch { master: STANDBY, segment, offset: 0, length: SIZE };
        let from = Party::server(RECOVERY_MASTER);
        let answer = backup.handle_request(LATER, from, fetch.with_adopted(Some(MASTER)));
        assert!(matches!(answer.response, BackupResponse::Bytes { replica, .. }
            if replica.master == STANDBY && replica.segment == segment));
        assert_eq!(answer.bytes.to_vec(), Segment::new(writer, 1).grow(100).bytes);
    }
}

#[test]
fn only_its_own_master_returns_a_lease() {
    let mut backup = with_two_logs();
    backup.fence(STANDBY);
    backup.fence(MASTER);
    let returned = |master| BackupRequest::ReturnLease { master };
    assert_eq!(ask(&mut backup, MASTER, returned(MASTER)), BackupResponse::Done);
    assert!(matches!(ask(&mut backup, MASTER, returned(STANDBY)), BackupResponse::Refused(_)));
    assert_eq!(listed(&mut backup, NOW, None), None);
    assert_eq!(ask(&mut backup, STANDBY, returned(STANDBY)), BackupResponse::Done);
    assert!(listed(&mut backup, NOW, None).is_some());
}
