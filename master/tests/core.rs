//! The core between server list, connections and replication.

use ramkeep_master::store::MasterLease;
use ramkeep_wire::coordinator::Request;
use ramkeep_wire::coordinator::ServerState::{Crashed, Up};
use ramkeep_wire::data::Status;
use ramkeep_wire::limits::MAX_CLIENTS_PER_PAGE;
use ramkeep_wire::replicate::{ReplicateAck, ReplicateStatus};
use ramkeep_wire::{ClientId, EndedClients, Micros, ReplicationEpoch, SegmentId, ServerId};

use crate::rig::{Rig, heard, master_config, send_list};

const HEAD: SegmentId = SegmentId(1);

fn ack(status: ReplicateStatus, lease_us: u32) -> ReplicateAck {
    let epoch = ReplicationEpoch(1);
    ReplicateAck { segment: HEAD, epoch, length: 0, status, flags: 0, lease_us }
}

#[test]
fn a_backup_declared_crashed_is_not_used_however_late_its_connection_comes() {
    let mut rig = Rig::new(master_config(2));
    send_list(&rig.master, 1, &[(1, Up), (2, Up), (3, Up), (4, Up)]);
    send_list(&rig.master, 2, &[(1, Up), (2, Up), (3, Up), (4, Crashed)]);
    rig.master.link_up(ServerId(2));
    rig.master.link_up(ServerId(4));
    assert_eq!(rig.receivers_at(Micros(1)), [ServerId(2)]);
    rig.master.link_up(ServerId(3));
    assert_eq!(rig.receivers_at(Micros(1)), [ServerId(3)]);
}

#[test]
fn a_backup_that_the_cluster_has_forgotten_has_crashed() {
    let mut rig = Rig::with_backups(2, 2);
    rig.receivers_at(Micros(1));
    assert_eq!(rig.master.backups_of(HEAD).len(), 2);
    send_list(&rig.master, 2, &[(1, Up), (3, Up)]);
    assert_eq!(rig.master.backups_of(HEAD), [ServerId(3)]);
    rig.receivers_at(Micros(1));
    assert_eq!(rig.master.backups_of(HEAD), [ServerId(3)]);
}

#[test]
fn an_acknowledgement_of_a_replaced_connection_is_not_heard() {
    let mut rig = Rig::with_backups(2, 2);
    rig.receivers_at(Micros(1));
    let fenced = ack(ReplicateStatus::Fenced, 0);
    rig.master.handle_ack_if(Micros(2), ServerId(2), &fenced, || false);
    assert_eq!(rig.master.backups_of(HEAD).len(), 2);
    rig.master.handle_ack_if(Micros(2), ServerId(2), &fenced, || true);
    assert_eq!(rig.master.backups_of(HEAD), [ServerId(3)]);
    assert!(!rig.master.is_fenced(), "only the coordinators end a master");
}

#[test]
fn a_head_without_a_frame_is_full_memory_and_one_without_a_backup_is_not() {
    let mut rig = Rig::with_backups(1, 1);
    let backup = ServerId(2);
    rig.receivers_at(Micros(1));
    let full = ReplicateAck { epoch: ReplicationEpoch(0), ..ack(ReplicateStatus::NoFrame, 0) };
    rig.master.handle_ack(Micros(2), backup, &full);
    let refusal = |rig: &mut Rig, now| {
        rig.receivers_at(Micros(now));
        rig.master.store().write_refusal()
    };
    assert_eq!(refusal(&mut rig, 3), None);
    assert_eq!(refusal(&mut rig, 3_000_000), Some(Status::OutOfMemory));
    rig.master.link_down(backup);
    assert_eq!(refusal(&mut rig, 3_000_001), Some(Status::NotEnoughBackups));
}

#[test]
fn nothing_is_answered_before_all_backups_have_granted() {
    let mut rig = Rig::with_backups(2, 2);
    assert_eq!(rig.receivers_at(Micros(1)).len(), 2);
    let granted = ack(ReplicateStatus::Done, 200_000);
    for backup in [2, 3] {
        assert_ne!(rig.master.lease(Micros(3)), MasterLease::Held);
        rig.master.handle_ack(Micros(3), ServerId(backup), &granted);
        rig.receivers_at(Micros(1));
    }
    // From when it was sent: at 1.
    assert_eq!(rig.master.lease(Micros(200_000)), MasterLease::Held);
    assert_eq!(rig.master.lease(Micros(200_001)), MasterLease::Lost);
    assert_eq!(rig.master.lease(Micros(400_001)), MasterLease::Gone);
}

#[test]
fn a_master_asks_for_one_page_of_ended_clients_after_the_other() {
    let rig = Rig::new(master_config(2));
    let many = 3 * MAX_CLIENTS_PER_PAGE as u64;
    let mut asked = Vec::new();
    for _ in 0..8 {
        let report = rig.master.heartbeat();
        let from = report.clients.expect("a master wants to know");
        asked.push(from.0);
        let living = (from.0.max(1)..=many).map(ClientId);
        let heard = heard(0, EndedClients::page(from, living, ClientId(many + 1)));
        let report = Request::Heartbeat(report);
        rig.master.handle_answer(Micros(1), Micros(1), &report, Some(&heard));
    }
    let page = MAX_CLIENTS_PER_PAGE as u64;
    let round = [0, page + 1, 2 * page + 1];
    assert_eq!(asked[..6], [round, round].concat());
    assert_eq!(asked[6..], round[..2]);
}

#[test]
fn without_backups_the_coordinator_grants_the_lease_from_when_it_was_asked() {
    let rig = Rig::new(master_config(0));
    let report = Request::Heartbeat(rig.master.heartbeat());
    assert_eq!(rig.master.lease(Micros(0)), MasterLease::Gone);
    let heard = heard(200_000, EndedClients::default());
    rig.master.handle_answer(Micros(150_000), Micros(100_000), &report, Some(&heard));
    assert_eq!(rig.master.lease(Micros(299_999)), MasterLease::Held);
    assert_eq!(rig.master.lease(Micros(300_000)), MasterLease::Lost);
    // Writes that come meanwhile are refused before they do anything.
    rig.master.handle_tick(Micros(300_000));
    assert!(rig.master.store().write_refusal().is_some());
    rig.master.handle_answer(Micros(320_000), Micros(310_000), &report, Some(&heard));
    assert_eq!(rig.master.lease(Micros(509_999)), MasterLease::Held);
    rig.master.handle_tick(Micros(320_000));
    assert!(rig.master.store().write_refusal().is_none());
}

#[test]
fn an_unused_lease_runs_out_and_the_next_reader_waits_for_a_new_one() {
    let mut rig = Rig::with_backups(1, 1);
    let granted = ack(ReplicateStatus::Done, 200_000);
    let renews = |rig: &mut Rig, now| {
        let receivers = rig.receivers_at(now);
        for to in &receivers {
            rig.master.handle_ack(now, *to, &granted);
        }
        !receivers.is_empty()
    };
    let renewals = (1..100).map(|tick| Micros(tick * 50_000)).filter(|now| {
        rig.master.handle_tick(*now);
        renews(&mut rig, *now)
    });
    // Each tick for two seconds, then once a second.
    assert_eq!(renewals.count(), 42);
    let now = Micros(5_000_000);
    assert_eq!(rig.master.lease(now), MasterLease::Lost);
    rig.master.resume(now);
    assert!(renews(&mut rig, now));
    assert_eq!(rig.master.lease(now), MasterLease::Lost);
    assert_eq!(rig.master.lease(Micros(5_200_000)), MasterLease::Gone);
    assert!(!renews(&mut rig, now));
    assert_eq!(rig.master.lease(now), MasterLease::Held);
}
