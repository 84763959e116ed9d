//! The stories of the safety rules for the end of the log, one test each. M's heads are S1 and S2; A, B, C, D are backups.

use ramkeep_wire::certificate::Certificate;
use ramkeep_wire::disk::SyncMark;
use ramkeep_wire::entry::NewEntry;

use super::*;
use log::{Log, Replica, Segment};
use ramkeep_wire::CertificateKey;

mod adopted;
#[path = "../../../../../tests/core/world/log.rs"]
#[allow(unreachable_pub, reason = "a module of a test")]
mod log;
mod losses;

const CLUSTER: ClusterId = ClusterId([1; 16]);
const M: ServerId = ServerId(1);
const A: ServerId = ServerId(2);
const B: ServerId = ServerId(3);
const C: ServerId = ServerId(4);
const D: ServerId = ServerId(5);
const KEY: CertificateKey = CertificateKey([7; 32]);
const BOOT: BootId = BootId([1; 16]);
const S0: u64 = 5;
const S1: u64 = 6;
const S2: u64 = 7;

/// M's log.
const LOG: Log = Log { cluster: CLUSTER, master: M, key: KEY, boot: BOOT };

/// The active mark, which says that the previous head was closed on all its backups.
fn active(previous: u64) -> NewEntry<'static> {
    NewEntry::Active(SegmentId(previous))
}

/// A replica with its bytes.
#[derive(Clone)]
struct Stored {
    held: HeldReplica,
    bytes: Vec<u8>,
}

impl Stored {
    fn new(by: ServerId, replica: Replica) -> Self {
        let (replica, bytes) = replica;
        let held = HeldReplica { by, boot: BOOT, replica };
        Self { held, bytes }
    }

    /// Marks the replica as inherited across a restart of its backup, with or without a reboot.
    fn inherited(mut self, rebooted: bool) -> Self {
        self.held.replica.inherited = true;
        if rebooted {
            self.held.boot = BootId([2; 16]);
        }
        self
    }

    fn damaged(mut self) -> Self {
        let last = self.bytes.len() - 1;
        self.bytes[last] ^= 1;
        self
    }
}

/// An open replica that lacks the last entries.
fn open_at(segment: &Segment, by: ServerId, epoch: u32, lacks: usize) -> Stored {
    Stored::new(by, segment.open(epoch, lacks))
}

fn closed_at(segment: &Segment, by: ServerId) -> Stored {
    Stored::new(by, segment.closed())
}

fn loss(dead: &[ServerId], segments: &[u64], tail: bool) -> Loss {
    Loss {
        dead: dead.to_vec(),
        segments: segments.iter().copied().map(SegmentId).collect(),
        tail: tail.then_some(LogPosition::ZERO),
    }
}

fn dead() -> CrashedLog {
    CrashedLog {
        replicas: 2,
        cluster: CLUSTER,
        master: M,
        keys: KEY.into(),
        floor: None,
        epochs: BTreeMap::new(),
        accepted: None,
        decided: None,
        is_partly_recovered: false,
    }
}

fn recorded(segment: u64, epoch: u32) -> CrashedLog {
    CrashedLog {
        replicas: 2,
        epochs: BTreeMap::from([(SegmentId(segment), ReplicationEpoch(epoch))]),
        ..dead()
    }
}

/// Runs a search with these crashed backups and suspect segments. Returns its result, the backups
/// whose heads were read, and the backups whose suspect replicas were verified.
fn search_with(
    dead: &CrashedLog,
    stored: &[Stored],
    gone: &[ServerId],
    suspects: &[u64],
) -> (Result<FoundEnd, UnknownEnd>, [Vec<ServerId>; 2]) {
    let suspects: Vec<_> = suspects.iter().copied().map(SegmentId).collect();
    let inventory: Vec<HeldReplica> = stored.iter().map(|stored| stored.held).collect();
    let gone = CrashedBackups {
        held: BTreeMap::new(),
        backups: gone.to_vec(),
        ..CrashedBackups::default()
    };
    let mut finder = EndFinder::default();
    finder.suspects.add(&suspects);
    let [mut read, mut verified] = [Vec::new(), Vec::new()];
    for _ in 0..20 {
        let bytes = |held| {
            let mut stored = stored.iter();
            &stored.find(|stored| stored.held == held).unwrap().bytes
        };
        match finder.step(dead, &inventory, &gone) {
            FinderStep::Found(found) => return (Ok(found), [read, verified]),
            FinderStep::Stuck(stuck) => return (Err(stuck), [read, verified]),
            FinderStep::Read(held) => {
                finder.read(dead, &held, bytes(held));
                read.push(held.by);
            }
            FinderStep::Verify(held) => {
                assert!(!suspects.is_empty(), "nothing is suspected: {held:?}");
                finder.verify(dead, &held, bytes(held));
                verified.push(held.by);
            }
        }
    }
    panic!("no end of reading");
}

/// Runs a search over these replicas. Returns its result, and the backups that were read.
fn search(dead: &CrashedLog, stored: &[Stored]) -> (Result<FoundEnd, String>, Vec<ServerId>) {
    let (found, [read, _]) = search_with(dead, stored, &[], &[]);
    (found.map_err(|stuck| stuck.why), read)
}

fn end(dead: &CrashedLog, stored: &[Stored]) -> Result<(u64, u32), String> {
    let (found, _) = search(dead, stored);
    found.map(|found| (found.end.segment.0, found.end.length))
}

fn is(stored: &Stored) -> Result<(u64, u32), String> {
    let replica = &stored.held.replica;
    Ok((replica.segment.0, replica.length))
}

/// S0, closed; S1 with some entries after it; S2 after that.
fn log() -> (Segment, Segment, Segment) {
    let s0 = LOG.segment(S0, &[]).with(3);
    let s1 = LOG.segment(S1, &[&s0]).and(&active(S0)).with(3);
    let s2 = LOG.segment(S2, &[&s0, &s1]);
    (s0, s1, s2)
}

#[test]
fn the_longest_replica_of_the_head_is_the_end() {
    let (s0, s1, _) = log();
    let long = open_at(&s1, B, 1, 0);
    let stored = [open_at(&s1, A, 1, 2), long.clone(), closed_at(&s0, A)];
    let (found, read) = search(&dead(), &stored);
    let found = found.unwrap();
    assert_eq!(found.end.certificate, long.held.replica.certificate);
    assert_eq!(found.end.epoch, ReplicationEpoch(1));
    assert_eq!(found.bytes as usize, long.bytes.len() + s0.bytes.len());
    assert_eq!(read, [B], "one head is read once");
}

#[test]
fn an_old_shorter_valid_copy_takes_nothing_away() {
    // A brought back what it had before the last entries were acknowledged.
    let (s0, s1, s2) = log();
    let old = open_at(&s1, A, 1, 3);
    let honest = open_at(&s1, B, 1, 0);
    assert_eq!(end(&dead(), &[old.clone(), honest.clone(), closed_at(&s0, A)]), is(&honest));
    // B has closed it meanwhile: so it ends as it was closed, and the next head was not active.
    let closed = closed_at(&s1, B);
    let stored = [old.clone(), closed.clone(), open_at(&s2, C, 1, 0), closed_at(&s0, A)];
    let (found, _) = search(&dead(), &stored);
    let found = found.unwrap();
    assert_eq!(found.end.certificate, closed.held.replica.certificate);
    assert!(found.end.is_closed());
    // A damaged replica is ignored, even if it is the longest.
    let bad = closed.damaged();
    assert_eq!(end(&dead(), &[old.clone(), bad, closed_at(&s0, A)]), is(&old));
}

#[test]
fn a_decided_end_stays_while_somebody_holds_it_and_a_shorter_one_is_a_loss() {
    let (s0, s1, _) = log();
    let long = open_at(&s1, A, 1, 0);
    let short = open_at(&s1, B, 1, 2);
    let all = [long.clone(), short.clone(), closed_at(&s0, B)];
    let (found, _) = search(&dead(), &all);
    let end_of = |found: Result<FoundEnd, String>| found.unwrap().end;
    let decided = |end| CrashedLog { decided: Some(end), ..dead() };
    let first = end_of(found);
    assert_eq!(first.length, long.held.replica.length);
    assert_eq!(end_of(search(&decided(first), &all).0), first);
    let why = search(&decided(first), &all[1..]).0.unwrap_err();
    assert!(why.contains("only a shorter log is left"), "{why}");
    let second = end_of(search(&dead(), &all[1..]).0);
    assert_eq!(second.length, short.held.replica.length);
    // The absent backup returns with a longer replica. The decided end stays.
    assert_eq!(end_of(search(&decided(second), &all).0), second);
    assert!(search(&decided(first), &all[2..]).0.is_err());
}

#[test]
fn an_open_head_is_the_end_while_the_next_is_not_active() {
    // S2 is open on all its backups, but S1 is not closed on A.
    let (s0, s1, s2) = log();
    let open = open_at(&s1, A, 1, 0);
    let stored = [
        open.clone(),
        closed_at(&s1, B),
        open_at(&s2, C, 1, 0),
        open_at(&s2, D, 1, 0),
        closed_at(&s0, A),
    ];
    assert_eq!(end(&dead(), &stored), is(&open));
}

#[test]
fn a_head_is_the_end_once_the_one_before_is_closed_everywhere() {
    let (s0, s1, s2) = log();
    let open = open_at(&s2, C, 1, 0);
    let stored = [closed_at(&s1, A), closed_at(&s1, B), open.clone(), closed_at(&s0, A)];
    assert_eq!(end(&dead(), &stored), is(&open));
}

#[test]
fn an_active_head_beats_every_older_open_one() {
    // One stale frame of S1 must not cut the log off at S1.
    let (s0, s1, s2) = log();
    let s2 = s2.and(&active(S1)).with(5);
    let open = open_at(&s2, C, 1, 0);
    let stored = [open_at(&s1, A, 1, 2), closed_at(&s1, B), open.clone(), closed_at(&s0, B)];
    assert_eq!(end(&dead(), &stored), is(&open));
}

#[test]
fn an_open_head_before_a_closed_one_is_stale_also_during_a_roll_over() {
    // A has acknowledged the close of S0 without storing it, and S2 has no active mark yet.
    let (s0, s1, s2) = log();
    let open = open_at(&s2, C, 1, 0);
    let stored = [open_at(&s0, A, 1, 1), closed_at(&s0, B), closed_at(&s1, B), open.clone()];
    assert_eq!(end(&dead(), &stored), is(&open));
}

#[test]
fn one_replica_with_the_active_mark_is_enough() {
    let (s0, s1, s2) = log();
    let s2 = s2.and(&active(S1));
    let marked = open_at(&s2, D, 1, 0);
    let stored = [
        open_at(&s1, A, 1, 2),
        closed_at(&s1, B),
        open_at(&s2, C, 1, 1),
        marked.clone(),
        closed_at(&s0, B),
    ];
    assert_eq!(end(&dead(), &stored), is(&marked));
}

#[test]
fn a_segment_of_the_digest_must_be_there_closed_as_named() {
    // Every other segment needs a closed replica with the length and certificate that the digest names.
    let (s0, s1, s2) = log();
    let s2 = s2.and(&active(S1)).with(1);
    let head = open_at(&s2, C, 1, 0);
    let shorter = LOG.segment(S1, &[&s0]).and(&active(S0)).with(2);
    let other = LOG.segment(S1, &[&s0]).and(&active(S0)).with(2).and(&active(S0));
    for wrong in [open_at(&s1, A, 1, 0), closed_at(&shorter, A), closed_at(&other, A)] {
        let stored = [head.clone(), wrong, closed_at(&s0, A)];
        let why = end(&dead(), &stored).unwrap_err();
        assert!(why.contains("segment 6") && why.contains("missing"), "{why}");
        assert!(why.contains("server 2 has a different copy"), "{why}");
    }
    let stored = [head.clone(), closed_at(&s1, D), closed_at(&s0, A)];
    assert_eq!(end(&dead(), &stored), is(&head));
}

#[test]
fn a_missing_segment_is_named_with_who_may_have_it() {
    let (_, s1, _) = log();
    let head = open_at(&s1, A, 1, 0);
    let mut finder = EndFinder::default();
    finder.read(&dead(), &head.held, &head.bytes);
    let mut gone =
        CrashedBackups { held: BTreeMap::new(), backups: vec![D], ..CrashedBackups::default() };
    let FinderStep::Stuck(UnknownEnd { why, .. }) = finder.step(&dead(), &[head.held], &gone)
    else {
        panic!("found");
    };
    assert!(why.contains("segment 5") && why.ends_with("a copy: server 5"), "{why}");
    gone.held.insert(SegmentId(S0), C);
    let FinderStep::Stuck(UnknownEnd { why, .. }) = finder.step(&dead(), &[head.held], &gone)
    else {
        panic!("found");
    };
    assert!(why.contains("server 4, which crashed, held it"), "{why}");
}

#[test]
fn a_replica_of_an_epoch_below_the_recorded_one_does_not_count() {
    // A was replaced by C in epoch 2, and lacks the writes that were acknowledged since.
    let (s0, s1, _) = log();
    let stored =
        [open_at(&s1, A, 1, 3), open_at(&s1, B, 2, 0), open_at(&s1, C, 2, 1), closed_at(&s0, B)];
    assert_eq!(end(&recorded(S1, 2), &stored), is(&stored[1]));
    // A change that was not recorded before M died: both sets have all that was acknowledged.
    assert_eq!(end(&recorded(S1, 1), &stored[1..]), is(&stored[1]));
    // The epoch takes precedence over the length.
    let longer = [open_at(&s1, A, 1, 0), open_at(&s1, C, 2, 1), closed_at(&s0, B)];
    assert_eq!(end(&recorded(S1, 2), &longer), is(&longer[1]));
    let (found, _) = search(&recorded(S1, 2), &stored[..1]);
    assert!(found.unwrap_err().contains("outdated"));
}

#[test]
fn an_open_replica_below_the_floor_does_not_count() {
    // The coordinators keep no epochs below the recovery floor, so the floor alone must exclude this replica.
    let (s0, s1, s2) = log();
    let dead = CrashedLog { floor: Some((SegmentId(S2), ReplicationEpoch(1))), ..dead() };
    let open = open_at(&s2, C, 1, 0);
    let stored = [open_at(&s1, A, 1, 0), closed_at(&s1, B), open.clone(), closed_at(&s0, B)];
    assert_eq!(end(&dead, &stored), is(&open));
    let higher = CrashedLog { floor: Some((SegmentId(S2), ReplicationEpoch(2))), ..dead };
    assert!(end(&higher, &stored).is_err());
}

#[test]
fn what_was_written_before_a_reboot_is_no_evidence_for_the_end() {
    // After a reboot, the disk may return pages that are older than the acknowledged writes.
    let (s0, s1, _) = log();
    let stale = open_at(&s1, A, 1, 3).inherited(true);
    let open = open_at(&s1, B, 1, 0);
    // A closed replica is verified against the digest.
    let old = closed_at(&s0, A).inherited(true);
    let stored = [stale.clone(), open.clone(), old.clone()];
    assert_eq!(end(&dead(), &stored), is(&open));
    let why = end(&dead(), &[stale.clone(), old.clone()]).unwrap_err();
    assert!(why.contains("restart of its machine"), "{why}");
    // Only the process restarted, and the frames stayed in memory, so nothing is stale.
    let kept = open_at(&s1, A, 1, 1).inherited(false);
    assert_eq!(end(&dead(), &[kept.clone(), old]), is(&kept));
}

#[test]
fn a_replica_whose_certificate_does_not_fit_is_set_aside() {
    // If a replica fails verification, the next one is read.
    let (s0, s1, _) = log();
    let bad = open_at(&s1, A, 1, 0).damaged();
    let good = open_at(&s1, B, 1, 2);
    let stored = [bad, good.clone(), closed_at(&s0, B)];
    let (found, read) = search(&dead(), &stored);
    assert_eq!(found.unwrap().end.length as usize, good.bytes.len());
    assert_eq!(read, [A, B]);
    // With another master's key, or for another cluster, none of it fits.
    let other = CrashedLog { keys: CertificateKey([8; 32]).into(), ..dead() };
    assert!(end(&other, &stored).is_err());
}

#[test]
fn a_suspect_is_there_once_a_copy_of_it_is_proved_and_missing_when_none_is() {
    let (s5, s6, s7) = log();
    let rest = || [closed_at(&s6, B), open_at(&s7, B, 1, 0), open_at(&s7, C, 1, 0)];
    let with = |copies: [Stored; 2]| copies.into_iter().chain(rest()).collect::<Vec<_>>();
    let one_intact = with([closed_at(&s5, B).damaged(), closed_at(&s5, C)]);
    let (found, [_, verified]) = search_with(&dead(), &one_intact, &[], &[5]);
    assert!(found.is_ok() && verified.contains(&C), "{found:?} {verified:?}");
    let (found, [_, verified]) = search_with(&dead(), &one_intact, &[], &[]);
    assert!(found.is_ok() && verified.is_empty(), "nobody doubts it");
    let none = with([closed_at(&s5, B).damaged(), closed_at(&s5, C).damaged()]);
    let (found, [_, verified]) = search_with(&dead(), &none, &[], &[5]);
    let stuck = found.unwrap_err();
    assert_eq!(stuck.missing, Some(loss(&[], &[5], false)));
    assert!(stuck.why.contains("only damaged copies"), "{stuck:?}");
    assert_eq!(verified.len(), 2);
    // A segment that is given up is not read.
    let accepting = CrashedLog { accepted: Some(loss(&[], &[5], false)), ..dead() };
    let (found, [_, verified]) = search_with(&accepting, &none, &[], &[5]);
    assert!(found.is_ok() && verified.is_empty());
    // A further loss is added to the accepted one.
    let both = [closed_at(&s5, B).damaged(), closed_at(&s6, B).damaged(), open_at(&s7, C, 1, 0)];
    let (found, _) = search_with(&accepting, &both, &[], &[5, 6]);
    assert_eq!(found.unwrap_err().missing, Some(loss(&[], &[5, 6], false)));
}

#[test]
fn a_damaged_active_mark_is_not_believed() {
    let (s0, s1, s2) = log();
    let s2 = s2.and(&active(S1));
    let open = open_at(&s1, A, 1, 0);
    let forged = open_at(&s2, C, 1, 0).damaged();
    let stored = [open.clone(), forged, closed_at(&s0, A)];
    assert_eq!(end(&dead(), &stored), is(&open));
}

#[test]
fn a_head_without_its_digest_proves_nothing() {
    let (s0, s1, s2) = log();
    let header_alone = open_at(&s2, C, 1, 1);
    let stored = [closed_at(&s1, A), header_alone, closed_at(&s0, A)];
    assert!(end(&dead(), &stored).is_err());
}

#[test]
fn survivors_and_replicas_without_a_certificate_are_never_the_end() {
    let (s0, s1, _) = log();
    let head = open_at(&s1, A, 1, 0);
    let mut survivor = open_at(&s1, B, 1, 2);
    survivor.held.replica.kind = SegmentKind::Survivor;
    let mut in_progress = open_at(&s1, C, 1, 3);
    in_progress.held.replica.certificate = Certificate::NONE;
    let stored = [head.clone(), survivor, in_progress, closed_at(&s0, A)];
    assert_eq!(end(&dead(), &stored), is(&head));
}

planted::caught! {
    crate::mutants::NAME_WHAT_IS_NEW => a_suspect_is_there_once_a_copy_of_it_is_proved_and_missing_when_none_is,
    crate::mutants::END_IGNORES_EPOCH => a_replica_of_an_epoch_below_the_recorded_one_does_not_count,
    crate::mutants::END_IGNORES_FLOOR => an_open_replica_below_the_floor_does_not_count,
    crate::mutants::END_IGNORES_REBOOT => what_was_written_before_a_reboot_is_no_evidence_for_the_end,
    crate::mutants::END_AT_OVERTAKEN_HEAD => an_open_head_before_a_closed_one_is_stale_also_during_a_roll_over,
    crate::mutants::SHORTEST_END => an_old_shorter_valid_copy_takes_nothing_away,
    crate::mutants::MISSING_SEGMENT_IGNORED => a_segment_of_the_digest_must_be_there_closed_as_named,
}

/// A paused backup is replaced, and then receives and syncs old bytes. Its clock must not date the loss.
#[test]
fn a_replaced_backup_does_not_tell_until_when_writes_are_kept() {
    let (s0, s1, _) = log();
    let received = WallTime(5_000);
    let mut head = open_at(&s1, A, 0, 0).inherited(true);
    head.held.replica.boot = SyncMark { received, list: Default::default() }.to_boot();
    let stored = [closed_at(&s0, A), head];
    let kept_until = |dead: &CrashedLog| {
        let (found, _) = search_with(dead, &stored, &[], &[]);
        found.unwrap_err().power_cut.unwrap().kept_until
    };
    assert_eq!(kept_until(&dead()), Some(received));
    assert_eq!(kept_until(&recorded(S1, 1)), None);
}
