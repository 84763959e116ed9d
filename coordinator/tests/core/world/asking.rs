//! Helpers that send requests to coordinators and obey their orders.

use ramkeep_rpc::PeerPrincipal;
use ramkeep_wire::coordinator::{
    Answer, ClusterStatus, Enlist, MappedTable, Once, RecoveryReport, Refused, Request, ServerState,
};
use ramkeep_wire::mirror::{DecisionId, MirrorProgress};
use ramkeep_wire::order::{Order, OrderCommand, OrderReply};
use ramkeep_wire::{ClientLease, LogPosition, Party, ServerId};

use super::*;

/// The timeout for a group's answer, in milliseconds.
const TIMEOUT: u64 = 100;

impl World {
    pub fn ask_from(&mut self, peer: u32, from: Party, request: Request) -> u64 {
        self.tokens += 1;
        let token = self.tokens;
        let version = ramkeep_wire::ProtocolVersion::NEWEST;
        self.input(peer, |core, now| {
            core.handle_request(now, from, &PeerPrincipal::Trusted, version, token, request);
        });
        token
    }

    pub fn ask_of(&mut self, peer: u32, request: Request) -> u64 {
        self.ask_from(peer, Party::NONE, request)
    }

    /// Asks the lone coordinator, or the leader.
    pub fn ask(&mut self, request: Request) -> u64 {
        let peer = self.speaker().expect("somebody leads");
        self.ask_of(peer, request)
    }

    /// What a process answers by now, if it does.
    pub fn given_by(&self, peer: u32, token: u64) -> Option<Answer> {
        let (response, until) = self.machines[&peer].answers.get(&token)?;
        assert!(until.is_none_or(|until| until > self.now), "it came late");
        Some(whole(response.answer.clone()))
    }

    pub fn given(&self, token: u64) -> Option<Answer> {
        self.given_by(self.speaker().expect("somebody leads"), token)
    }

    /// The answer: at once from a lone coordinator, eventually from a group's leader.
    pub fn answer(&mut self, request: Request) -> Answer {
        let peer = self.speaker().expect("somebody leads");
        let token = self.ask_of(peer, request);
        let timeout = if self.is_alone() { 0 } else { TIMEOUT };
        for _ in 0..timeout {
            if self.machines[&peer].answers.contains_key(&token) {
                break;
            }
            self.run(1);
        }
        let answer = self.machine(peer).answers.remove(&token);
        whole(answer.expect("answered in time").0.answer)
    }

    pub fn status(&mut self) -> ClusterStatus {
        match self.answer(Request::Status) {
            Answer::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    pub fn reports(&mut self) -> Vec<RecoveryReport> {
        self.status().recoveries
    }

    pub fn enlist(&mut self, nonce: u8) -> ServerId {
        match self.answer(enlist(nonce)) {
            Answer::Enlisted { server, .. } => server,
            other => panic!("{other:?}"),
        }
    }

    /// A server that is in service and stays.
    pub fn up(&mut self, nonce: u8) -> ServerId {
        let server = self.enlist(nonce);
        self.alive.insert(server);
        self.beat(server);
        if !self.is_alone() {
            self.run(10);
            self.beat(server);
            self.run(10);
        }
        assert_eq!(self.state_of(server), ServerState::Up);
        server
    }

    /// A server reports. Its first report only ends its probation, so it sends two.
    pub fn beat(&mut self, server: ServerId) -> Answer {
        if self.state().probation().contains(&server) {
            self.answer(Request::Heartbeat(self.report(server)));
        }
        let report = self.report(server);
        self.answer(Request::Heartbeat(report))
    }

    pub fn state_of(&self, server: ServerId) -> ServerState {
        self.state().servers().by_id(server).unwrap().state
    }

    pub fn lease(&mut self, nonce: u8) -> ClientLease {
        let open = Request::OpenClientLease { nonce: [nonce; 16] };
        match self.answer(open) {
            Answer::ClientLease { lease, .. } => lease,
            other => panic!("{other:?}"),
        }
    }

    /// The orders that `peer` gave since the last call; those of other kinds are forgotten.
    pub fn orders_of(
        &mut self,
        peer: u32,
        kind: fn(&OrderCommand) -> bool,
    ) -> Vec<(ServerId, Order)> {
        let mut orders = std::mem::take(&mut self.machine(peer).orders);
        orders.retain(|(_, order)| kind(&order.command));
        orders
    }

    pub fn reply(
        &mut self,
        peer: u32,
        server: ServerId,
        command: &OrderCommand,
        reply: OrderReply,
    ) {
        self.input(peer, |core, now| {
            core.handle_order_reply(now, server, command, reply);
        });
    }

    /// A server does as `peer` ordered.
    pub fn obey_one(&mut self, peer: u32, given: &(ServerId, Order)) {
        let (server, order) = given;
        self.reply(peer, *server, &order.command, done(&order.command));
    }

    /// Servers do what `peer` ordered of some kind; who was ordered what.
    pub fn obey(&mut self, peer: u32, kind: fn(&OrderCommand) -> bool) -> Vec<(ServerId, Order)> {
        let orders = self.orders_of(peer, kind);
        for order in &orders {
            self.obey_one(peer, order);
        }
        orders
    }
}

/// The reply of an obedient server.
pub fn done(command: &OrderCommand) -> OrderReply {
    match command {
        OrderCommand::TakeTablets(grants) => {
            OrderReply::Taken(grants.iter().map(|_| Some(LogPosition(42))).collect())
        }
        OrderCommand::TakeRecovered(recovered) => {
            OrderReply::Taken(recovered.iter().map(|tablet| Some(tablet.takeover)).collect())
        }
        OrderCommand::CloseTablets { tablets, .. } => {
            OrderReply::Prepared(tablets.iter().map(|tablet| tablet.range).collect())
        }
        OrderCommand::Checkup(checkup) => crate::healthy_vitals(checkup),
        OrderCommand::Mirror(part) => OrderReply::Mirrored(MirrorProgress {
            received: part.offset + part.bytes.len() as u64,
            saved: DecisionId { era: part.lineage.era, slot: part.through.unwrap_or(0) },
        }),
        _ => OrderReply::Done,
    }
}

pub fn enlistment(nonce: u8) -> Enlist {
    let address = format!("127.0.0.1:{}", 7_200 + u16::from(nonce));
    Enlist { frames: 8, memory: 1 << 26, name: None, ..Enlist::server([nonce; 16], address) }
}

pub fn enlist(nonce: u8) -> Request {
    Request::Enlist(enlistment(nonce))
}

pub fn create(name: &str, once: Option<Once>) -> Request {
    Request::CreateTable { name: name.into(), once }
}

pub fn drop_table(name: &str, once: Option<Once>) -> Request {
    Request::DropTable { name: name.into(), once }
}

pub fn table_of(answer: Option<Answer>) -> MappedTable {
    match answer {
        Some(Answer::Table(table)) => table,
        other => panic!("{other:?}"),
    }
}

pub fn is_not_leader(answer: Option<&Answer>) -> bool {
    matches!(answer, Some(Answer::Refused(Refused::NotLeader { .. })))
}

pub fn is_take(command: &OrderCommand) -> bool {
    matches!(command, OrderCommand::TakeTablets(_))
}

pub fn is_drop(command: &OrderCommand) -> bool {
    matches!(command, OrderCommand::DropTables(_))
}

/// The answer as a server without a list reads it.
fn whole(answer: Answer) -> Answer {
    answer.with_whole_list(&ramkeep_wire::coordinator::ServerList::default())
}
