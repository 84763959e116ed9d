//! A server that does as it is told.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use ramkeep_rpc::{Batch, Identity, Peer, PollMode, Router, Serving, Session, Wake, WorkerPool};
use ramkeep_wire::backup::{BackupRequest, BackupResponse, ReplicaInfo};
use ramkeep_wire::certificate::{Certificate, SegmentKind};
use ramkeep_wire::coordinator::{Answer, Enlist, Heartbeat, Request, ServerState};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::{
    Ballot, BootId, LogPosition, Micros, Party, ReplicationEpoch, SegmentId, ServerId, postcards,
};

use super::machines::Caller;

/// The orders that the server got, shared by all its sessions.
#[derive(Clone, Default)]
pub struct Orders {
    /// Of the last order.
    pub ballot: Arc<Mutex<Ballot>>,
    pub probes: Arc<AtomicU64>,
}

impl Session for Orders {
    fn handle_batch(
        &mut self,
        _now: Micros,
        batch: &mut Batch<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        for envelope in batch.by_ref() {
            if envelope.header.kind == Kind::BackupRequest {
                show(&envelope.header, envelope.payload, out);
                continue;
            }
            let order: Order = postcards::decode(envelope.payload).unwrap();
            *self.ballot.lock() = order.ballot;
            let reply = match order.command {
                OrderCommand::TakeTablets(grants) => {
                    OrderReply::Taken(grants.iter().map(|_| Some(LogPosition(9))).collect())
                }
                OrderCommand::TakeRecovered(recovered) => OrderReply::Taken(
                    recovered.iter().map(|tablet| Some(tablet.takeover)).collect(),
                ),
                OrderCommand::Checkup(checkup) => crate::healthy_vitals(&checkup),
                OrderCommand::Probe => {
                    self.probes.fetch_add(1, Ordering::Relaxed);
                    OrderReply::Done
                }
                OrderCommand::CloseTablets { tablets, .. } => {
                    OrderReply::Prepared(tablets.iter().map(|tablet| tablet.range).collect())
                }
                OrderCommand::DropTables(_)
                | OrderCommand::DiscardTables(_)
                | OrderCommand::UpdateServers(_)
                | OrderCommand::ChangeServers(_) => OrderReply::Done,
                OrderCommand::Recover(_)
                | OrderCommand::RecoverEstimated(..)
                | OrderCommand::Move(_)
                | OrderCommand::Offer { .. }
                | OrderCommand::OfferHot { .. }
                | OrderCommand::Unused1
                | OrderCommand::LimitGrowth(_)
                | OrderCommand::ReportLoad
                | OrderCommand::CountCopies
                | OrderCommand::TakeOver(..)
                | OrderCommand::RecoverWith(..)
                | OrderCommand::Absorb(_)
                | OrderCommand::Merge(_)
                | OrderCommand::Unused2
                | OrderCommand::Unused3
                | OrderCommand::Unused4
                | OrderCommand::ReserveVersions { .. }
                | OrderCommand::WeighMemory(_)
                | OrderCommand::OfferExcept { .. }
                | OrderCommand::Mirror(_)
                | OrderCommand::OfferAdopted => OrderReply::NotReady,
            };
            let header = envelope.header.reply(Kind::OrderReply);
            envelope::append(out, header, &postcards::encode(&reply));
        }
        Ok(())
    }
}

/// Reports a replica for any master, from before a reboot of its machine.
fn show(header: &Header, payload: &[u8], out: &mut Vec<u8>) {
    let BackupRequest::Inventory { master, .. } = postcards::decode(payload).unwrap() else {
        panic!("asked for the bytes of a replica that proves nothing");
    };
    let replica = ReplicaInfo {
        master,
        segment: SegmentId(1),
        kind: SegmentKind::Head,
        epoch: ReplicationEpoch(1),
        length: 1,
        closed: false,
        certificate: Certificate::NONE,
        boot: BootId([9; 16]),
        inherited: true,
    };
    let response = BackupResponse::Inventory(vec![replica]);
    let header = header.reply(Kind::BackupResponse);
    envelope::append(out, header, &postcards::encode(&response));
}

pub struct Server {
    identity: Identity,
    pub orders: Orders,
    pub serving: Serving,
    _pool: WorkerPool,
}

impl Server {
    pub fn start() -> Self {
        let identity = Identity::new(None);
        let pool = WorkerPool::start(1, PollMode::Never).unwrap();
        let orders = Orders::default();
        let shared = orders.clone();
        let open = move |_: &Peer, _: Wake| -> Box<dyn Session> { Box::new(shared.clone()) };
        let router = Router::new().route(&[Kind::Order, Kind::BackupRequest], Arc::new(open));
        let any = "127.0.0.1:0".parse().unwrap();
        let serving = pool.serve(&any, &identity, router).unwrap();
        Self { identity, orders, serving, _pool: pool }
    }

    /// Enlists and reports as ready.
    pub async fn join(&self, caller: &mut Caller, nonce: u8) -> ServerId {
        let address = self.serving.address().to_string();
        let request = Request::Enlist(Enlist::server([nonce; 16], address));
        let answer = caller.ask(&request).await.answer;
        let Answer::EnlistedWithDomains { server, cluster, .. } = answer else {
            panic!("{answer:?}");
        };
        self.identity.join(cluster);
        self.identity.set_party(Party::server(server));
        for _ in 0..1_000 {
            let answer = beat(caller, server).await;
            let Answer::HeardWithChanges { changes, .. } = answer else { continue };
            if changes
                .servers
                .iter()
                .any(|(it, _)| it.server == server && it.state == ServerState::Up)
            {
                return server;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        panic!("{server:?} is not up");
    }
}

/// A server reports.
pub async fn beat(caller: &mut Caller, server: ServerId) -> Answer {
    let report = Request::Heartbeat(Heartbeat::of(server));
    caller.ask(&report).await.answer
}
