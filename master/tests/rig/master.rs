//! A master between fake backups. The test is the leader and the clock.

use std::collections::BTreeMap;

use ramkeep_master::core::{Master, MasterConfig, Sink};
use ramkeep_master::store::Store;
use ramkeep_wire::backup::ReplicaInfo;
use ramkeep_wire::coordinator::{
    Answer, Request, Response, Roles, ServerEntry, ServerList, ServerState, Settings,
};
use ramkeep_wire::order::{Order, OrderCommand};
use ramkeep_wire::replicate::{Replicate, ReplicateAck};
use ramkeep_wire::{Ballot, EndedClients, ListVersion, Micros, Secrets, SegmentId, ServerId};

use super::{Backup, CLUSTER, KEY, Replays, Replica};

/// The master whose log the backups hold: the rig's own, or the crashed one that it recovers.
pub(crate) const OWNER: ServerId = ServerId(1);

pub(crate) struct Rig {
    pub(crate) master: Master,
    pub(crate) now: Micros,
    pub(crate) backups: BTreeMap<ServerId, Backup>,
    /// The replicas that the master has freed, in order.
    pub(crate) freed: Vec<(ServerId, SegmentId)>,
    pub(crate) replays: Replays,
}

impl Rig {
    /// A master that knows of no other server.
    pub(crate) fn new(config: MasterConfig) -> Self {
        Self {
            master: Master::new(config).unwrap(),
            now: Micros(1),
            backups: BTreeMap::new(),
            freed: Vec::new(),
            replays: Replays::default(),
        }
    }

    /// A master that is connected to `count` backups, with the ids 2, 3 and so on.
    pub(crate) fn with_backups(replicas: u8, count: u64) -> Self {
        let rig = Self::new(master_config(replicas));
        send_list(&rig.master, 1, &Vec::from_iter((1..2 + count).map(|id| (id, ServerState::Up))));
        (2..2 + count).for_each(|id| rig.master.link_up(ServerId(id)));
        rig
    }

    pub(crate) fn store(&self) -> &Store {
        self.master.store()
    }

    pub(crate) fn grant_lease(&mut self) {
        let asked = Request::Heartbeat(self.master.heartbeat());
        let response = heard(60_000_000, EndedClients::default());
        self.master.handle_answer(self.now, self.now, &asked, Some(&response));
        self.drive_replication();
    }

    pub(crate) fn pass(&mut self, time: std::time::Duration) {
        self.now = self.now + time;
        self.master.handle_tick(self.now);
    }

    /// Delivers what the master sends. Returns the acknowledgements, which the master has not seen.
    fn drive_replication(&mut self) -> Vec<(ServerId, ReplicateAck)> {
        let mut links = Links { backups: &mut self.backups, freed: &mut self.freed, acks: vec![] };
        self.master.certify_and_send(self.now, &mut links);
        links.acks
    }

    /// The backups to which the master replicates at `now`. The test acknowledges for them.
    pub(crate) fn receivers_at(&mut self, now: Micros) -> Vec<ServerId> {
        self.now = now;
        self.drive_replication().into_iter().map(|(backup, _)| backup).collect()
    }

    /// Replicates until nothing moves.
    pub(crate) fn replicate(&mut self) {
        loop {
            self.now.0 += 100;
            let acks = self.drive_replication();
            if acks.is_empty() {
                return;
            }
            for (from, ack) in acks {
                self.master.handle_ack(self.now, from, &ack);
            }
        }
    }

    pub(crate) fn replicas(&mut self, backup: ServerId) -> &mut BTreeMap<SegmentId, Replica> {
        &mut self.backups.get_mut(&backup).unwrap().replicas
    }

    /// All closed replicas, each with its backup.
    pub(crate) fn closed(&self) -> impl Iterator<Item = (ServerId, ReplicaInfo)> {
        let backups = self.backups.iter();
        let all = backups.flat_map(|(by, held)| held.replicas.values().map(|copy| (*by, copy.0)));
        all.filter(|(_, info)| info.closed)
    }
}

struct Links<'a> {
    backups: &'a mut BTreeMap<ServerId, Backup>,
    freed: &'a mut Vec<(ServerId, SegmentId)>,
    acks: Vec<(ServerId, ReplicateAck)>,
}

impl Sink for Links<'_> {
    fn keep(&mut self, _: ServerId, _: Vec<SegmentId>) {}

    fn replicate(&mut self, to: ServerId, message: &Replicate<'_>) {
        self.acks.push((to, self.backups.entry(to).or_default().receive(message)));
    }

    fn free(&mut self, to: ServerId, segments: Vec<SegmentId>) {
        for segment in segments {
            self.backups.entry(to).or_default().replicas.remove(&segment);
            self.freed.push((to, segment));
        }
    }
}

pub(crate) fn master_config(replicas: u8) -> MasterConfig {
    let settings = Settings {
        replicas,
        lease_us: 200_000,
        backup_wait_us: 2_000_000,
        heartbeat_us: 100_000,
        suspect_us: 500_000,
        segment_size: 1 << 20,
    };
    MasterConfig {
        me: OWNER,
        cluster: CLUSTER,
        secrets: Secrets::default(),
        key: KEY,
        settings,
        memory: 64 << 20,
        seed: 1,
    }
}

pub(crate) fn server_list(version: u64, servers: &[(u64, ServerState)]) -> ServerList {
    let entry = |(id, state): &(u64, ServerState)| ServerEntry {
        server: ServerId(*id),
        roles: Roles::BOTH,
        addresses: vec![format!("127.0.0.1:{id}")],
        state: *state,
        replaces: None,
        recovered: false,
        name: None,
    };
    ServerList {
        version: ListVersion(version),
        servers: servers.iter().map(entry).collect(),
        ..ServerList::default()
    }
}

pub(crate) fn send_list(master: &Master, version: u64, servers: &[(u64, ServerState)]) {
    let command = OrderCommand::UpdateServers(server_list(version, servers));
    master.handle_order(Order { ballot: Ballot::default(), command });
}

/// The leader's answer to a heartbeat.
pub(crate) fn heard(lease_us: u32, ended: EndedClients) -> Response {
    let answer = Answer::Heard { list: None, lease_us, ended, over: Vec::new() };
    Response::new(Ballot::default(), answer)
}
