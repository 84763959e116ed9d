//! What of a transaction waits for the backups' disks.

use std::time::Duration;

use ramkeep_master::store::Store;
use ramkeep_wire::data::{Op, Status};
use ramkeep_wire::transaction::{
    Change, Decision, Intent, Prepare, Priority, RecordKind, Shrinks, write_peer,
};
use ramkeep_wire::{ClientId, KeyHash, RpcId, TableId};

use super::transactions::participant;
use crate::rig::{Ask, Connection, ask, caller, make_durable, store};

const CLIENT: u64 = 1;

/// A master whose backups have disks, and a client of it.
struct OnDisks {
    store: Store,
    client: Connection,
}

impl OnDisks {
    fn new() -> Self {
        let store = store(true, 4_096, 8);
        make_durable(&store);
        store.durability().enable_disk_sync();
        Self { store, client: caller(ClientId(CLIENT), 0, 1) }
    }

    /// Sends an operation, and returns whether it is answered once the log is durable.
    fn is_answered_unsynced(&mut self, ask: Ask<'_>) -> bool {
        let id = self.client.send(&self.store, &[ask])[0];
        make_durable(&self.store);
        self.client.release(&self.store);
        self.client.replies().contains_key(&id)
    }

    fn prepare(&mut self, peer_count: u64) -> bool {
        let mut peers = Vec::new();
        (0..peer_count).for_each(|hash| write_peer(&mut peers, TableId(2), KeyHash(hash)));
        let mut item = Vec::new();
        Priority::default().write(&mut item);
        let intent = Intent { change: Change::Write, index: 0, peers: &peers, value: b"new" };
        intent.write(&mut item);
        self.is_answered_unsynced(ask(Op::Prepare, b"k", &item))
    }

    fn commit(&mut self) -> bool {
        // A decision is no call.
        self.client.rpc = RpcId(0);
        let record = participant(CLIENT, b"k").key(RecordKind::Lock);
        self.is_answered_unsynced(ask(Op::Decide, &record, &[Decision::Commit as u8]))
    }

    /// The disks sync what is awaited. Returns the statuses of the replies that leave then.
    fn sync(&mut self) -> Vec<Status> {
        let awaited = self.store.durability().awaited_sync();
        self.store.durability().set_synced(awaited.unwrap());
        self.client.release(&self.store);
        let replies = self.client.replies();
        replies.values().map(|reply| reply.status).collect()
    }
}

#[test]
fn the_yes_of_a_key_with_peers_waits_for_the_disks_and_holds_up_no_write() {
    let mut master = OnDisks::new();
    assert!(!master.prepare(1));
    assert!(master.is_answered_unsynced(ask(Op::Write, b"other", b"")));
    master.client.rpc = RpcId(1);
    assert!(!master.prepare(1), "a repeated prepare waits too");
    assert_eq!(master.sync(), [Status::Ok; 2]);
}

#[test]
fn the_receipt_of_a_commit_waits_for_the_disks_also_after_its_lock_has_ended() {
    let mut master = OnDisks::new();
    master.prepare(1);
    master.sync();
    assert!(!master.commit());
    assert!(!master.commit());
    assert_eq!(master.sync(), [Status::Ok; 2]);
}

#[test]
fn a_commit_of_one_key_waits_for_no_disk() {
    let mut master = OnDisks::new();
    assert!(master.prepare(0));
    assert!(master.commit());
    assert_eq!(master.store.durability().awaited_sync(), None);
}

#[test]
fn a_vote_is_confirmed_only_when_it_is_synced() {
    let mut master = OnDisks::new();
    let asked = [participant(CLIENT, b"k")];
    let veto = master.store.votes(&asked).at;
    make_durable(&master.store);
    assert!(master.store.votes(&asked).durable < veto);
    master.sync();
    assert_eq!(master.store.votes(&asked).durable, veto);
}

#[test]
fn a_fast_commit_is_confirmed_only_if_its_lock_is_there_and_synced() {
    let record = participant(CLIENT, b"k").key(RecordKind::Lock);
    let confirm = || ask(Op::Decide, &record, &[Decision::Confirm as u8]);
    let mut master = OnDisks::new();
    master.prepare(1);
    master.client.rpc = RpcId(0);
    assert!(!master.is_answered_unsynced(confirm()));
    assert_eq!(master.sync(), [Status::Ok; 2]);

    let OnDisks { store: without_lock, mut client } = OnDisks::new();
    client.rpc = RpcId(0);
    assert_eq!(client.call_durably(&without_lock, confirm()).status, Status::Rejected);
}

#[test]
fn the_lock_of_a_fast_commit_is_answered_at_once_and_its_sync_is_requested() {
    let mut peers = Vec::new();
    write_peer(&mut peers, TableId(2), KeyHash(0));
    let prepare = Prepare {
        priority: Priority::default(),
        shrinks: Shrinks::default(),
        commits: false,
        is_fast: true,
        is_add: false,
        grace_period: Duration::ZERO,
        intent: Intent { change: Change::Write, index: 0, peers: &peers, value: b"new" },
    };
    let mut item = Vec::new();
    prepare.write(&mut item);
    let mut master = OnDisks::new();
    assert!(master.is_answered_unsynced(ask(Op::Prepare, b"k", &item)));
    assert_eq!(
        master.store.durability().awaited_sync(),
        Some(master.store.durability().position())
    );
}

planted::caught! {
    ramkeep_master::mutants::CONFIRM_LOST_LOCK =>
        a_fast_commit_is_confirmed_only_if_its_lock_is_there_and_synced,
    ramkeep_master::mutants::VOTE_BEFORE_SYNC => the_yes_of_a_key_with_peers_waits_for_the_disks_and_holds_up_no_write,
    ramkeep_master::mutants::RECEIPT_BEFORE_SYNC => the_receipt_of_a_commit_waits_for_the_disks_also_after_its_lock_has_ended,
    ramkeep_master::mutants::CONFIRM_BEFORE_SYNC => a_vote_is_confirmed_only_when_it_is_synced,
}
