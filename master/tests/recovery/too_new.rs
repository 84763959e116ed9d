//! A segment that a newer version wrote ends the attempt. No replica of it counts as damaged.

use ramkeep_wire::checksum::crc32c;
use ramkeep_wire::entry::{DigestItem, NewEntry};
use ramkeep_wire::order::{OrderReply, RecoveryOrder};

use super::crash::crashed;
use crate::rig::{Backup, Replica, Rig, append_entry, certify, claim_of};

fn append(copy: &mut Replica, entry: &NewEntry<'_>, order: &RecoveryOrder) {
    let (replica, bytes) = copy;
    append_entry(bytes, entry);
    replica.length = bytes.len() as u32;
    replica.certificate = certify(&order.key, &claim_of(replica), bytes);
}

/// A crashed master's log whose segment number `at` has an entry of the unknown type 40.
fn with_unknown_entry(at: usize) -> (Vec<Replica>, RecoveryOrder) {
    let (mut copies, mut order) = crashed();
    let fields = [40, 0, 0, 0, 0, 0, 0, 0];
    let unknown = [&crc32c(&fields).to_le_bytes()[..], &fields].concat();
    append(&mut copies[at], &NewEntry::Verbatim(&unknown), &order);
    let item = |(replica, _): &Replica| DigestItem {
        segment: replica.segment,
        length: replica.length,
        certificate: replica.certificate,
    };
    let digest: Vec<_> = copies.iter().map(item).collect();
    let head = copies.last_mut().unwrap();
    append(head, &NewEntry::Digest(&digest), &order);
    order.end.length = head.0.length;
    order.end.certificate = head.0.certificate;
    (copies, order)
}

#[test]
fn a_segment_of_a_newer_version_is_neither_damaged_nor_skipped() {
    let count = crashed().0.len();
    for (at, is_aborted) in [(0, false), (0, true), (count - 1, false)] {
        let (copies, mut order) = with_unknown_entry(at);
        let segment = copies[at].0.segment;
        order.given_up = is_aborted.then(|| vec![segment]);
        let backups = || [2, 3].map(|id| (id, Backup::with(&copies)));
        // The second measures the log before it replays.
        for mut rig in [Rig::recovering(backups()), Rig::tight(backups())] {
            let reply = rig.recover(&order);
            let OrderReply::CannotRecover(why) = &reply else {
                panic!("{reply:?}");
            };
            let named = format!("segment {segment} is intact, but a newer version");
            assert!(why.starts_with(&named), "{why}");
            assert!(why.ends_with("upgrade this server"), "{why}");
            assert!(rig.bad().is_empty(), "{:?}", rig.bad());
        }
    }
}

planted::caught! {
    ramkeep_wire::mutants::TOO_NEW_IS_DAMAGE => a_segment_of_a_newer_version_is_neither_damaged_nor_skipped,
}
