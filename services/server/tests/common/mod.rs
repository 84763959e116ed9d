//! A fake coordinator leader on real sockets, and a server that enlists with it.

#[path = "../../../../base/coordinator-client/tests/fake_leader.rs"]
mod fake_leader;

use std::sync::Arc;
use std::time::Duration;

use ramkeep_master::store::MasterLease;
use ramkeep_rpc::{Identity, PollMode, Serving, WorkerPool, clock};
use ramkeep_server::core::SCRUB_INTERVAL;
use ramkeep_server::shell::{ServerOptions, ServerShell};
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::{
    Answer, Request, Roles, ServerEntry, ServerList, ServerState, Settings, Symptom,
};
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::{
    Ballot, ClusterId, EndedClients, ListVersion, Party, PeerId, Secrets, ServerId,
};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

pub(crate) const CLUSTER: ClusterId = ClusterId([1; 16]);

/// What the leader was told.
pub(crate) type Suspicion = (ServerId, Symptom);

/// A master without backups, which the leader lets live for as long as a test takes.
pub(crate) fn settings(segment_size: u32) -> Settings {
    Settings {
        replicas: 0,
        lease_us: 200_000,
        backup_wait_us: 2_000_000,
        heartbeat_us: 100_000,
        suspect_us: 500_000,
        segment_size,
    }
}

pub(crate) fn entry(server: ServerId, state: ServerState, addresses: Vec<String>) -> ServerEntry {
    ServerEntry { addresses, ..crate::stage::entry(server.0, state) }
}

pub(crate) fn list(servers: Vec<ServerEntry>) -> ServerList {
    ServerList { version: ListVersion(1), servers, ..ServerList::default() }
}

/// The fake leader. It enlists every caller under the same server id.
#[derive(Clone)]
struct Leader {
    server: ServerId,
    settings: Settings,
    list: ServerList,
    told: UnboundedSender<Suspicion>,
}

impl Leader {
    fn answer(&self, request: Request) -> Answer {
        match request {
            Request::Enlist(_) => Answer::Enlisted {
                server: self.server,
                cluster: CLUSTER,
                key: CertificateKey([1; 32]),
                secrets: Secrets::default(),
                settings: self.settings.clone(),
                list: self.list.clone(),
            },
            Request::Heartbeat(report) | Request::HeartbeatWithAccount(report, _) => {
                assert_eq!(report.server, self.server);
                Answer::Heard {
                    list: None,
                    lease_us: u32::MAX,
                    ended: EndedClients::default(),
                    over: Vec::new(),
                }
            }
            Request::Suspect { server, by, symptom } => {
                assert_eq!(by, self.server);
                // The test may have dropped the receiver.
                let _ = self.told.send((server, symptom));
                Answer::Noted
            }
            other => panic!("{other:?}"),
        }
    }
}

/// A master on workers of its own, enlisted.
pub(crate) struct Running {
    pub(crate) shell: Arc<ServerShell>,
    pub(crate) serving: Serving,
    pub(crate) told: UnboundedReceiver<Suspicion>,
    _leader: Serving,
    _pool: WorkerPool,
}

impl Running {
    /// Enlists as `server`, with this server list.
    pub(crate) async fn start(
        server: ServerId,
        settings: Settings,
        list: ServerList,
        memory: u64,
        mode: PollMode,
    ) -> Self {
        let pool = WorkerPool::start(1, mode).unwrap();
        let (tell, told) = unbounded_channel();
        let leader = Leader { server, settings, list, told: tell };
        let router = fake_leader::router(Ballot::default(), move || {
            let leader = leader.clone();
            move |request| Some(leader.answer(request))
        });
        let party = Party::coordinator(PeerId(1));
        let identity = Identity::new(None).with_cluster(CLUSTER).with_party(party);
        let anywhere = "127.0.0.1:0".parse().unwrap();
        let leader = pool.serve(&anywhere, &identity, router).unwrap();
        let options = ServerOptions {
            assumed: Default::default(),
            domain: None,
            roles: Roles { master: true, backup: false },
            coordinators: vec![leader.address().to_string()],
            memory,
            prefault: false,
            scrub_every: SCRUB_INTERVAL,
            standby_from: None,
            planned_log: None,
        };
        let identity = Identity::new(None);
        let worker = pool.first_worker();
        let shell = ServerShell::new(options, None, identity.clone(), worker).unwrap();
        let serving = pool.serve(&anywhere, &identity, shell.router()).unwrap();
        let addresses = vec![serving.address().to_string()];
        pool.runtime().spawn(shell.clone().run(addresses));
        assert_eq!(shell.joined().await, server);
        let running = Self { shell, serving, told, _leader: leader, _pool: pool };
        running.serves().await;
        running
    }

    /// Waits for the first lease: until then data requests are sent elsewhere.
    async fn serves(&self) {
        let plane = self.shell.plane().unwrap();
        let master = plane.master();
        while master.lease(clock::now()) != MasterLease::Held
            || master.store().write_refusal().is_some()
        {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// What the master says to an order.
    pub(crate) fn order(&self, command: OrderCommand) -> OrderReply {
        let ballot = Ballot::default();
        let master = self.shell.plane().unwrap().master();
        master.handle_order(Order { ballot, command })
    }
}
