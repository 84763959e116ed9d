//! A client's connection to a store.

use std::collections::BTreeMap;

use ramkeep_master::store::{DataSession, MasterLease, Store, WallClock};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{self, Attributes, Item, Op, RejectRules, ResponseItem, Status};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::{ClientId, ClientLease, LeaseSecret, Party, RpcId, Version, WallTime};

use super::{MASTER, TABLE, make_durable};

/// An answer as a client gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) status: Status,
    pub(crate) version: Version,
    pub(crate) value: Vec<u8>,
}

impl Reply {
    pub(crate) fn new(status: Status, version: u64, value: &[u8]) -> Self {
        Self { status, version: Version(version), value: value.to_vec() }
    }
}

/// A connection to a store.
pub(crate) struct Connection {
    pub(crate) session: DataSession,
    pub(crate) out: Vec<u8>,
    /// The client, its ack id, and the rpc id of the next item.
    pub(crate) client: ClientId,
    pub(crate) ack: RpcId,
    pub(crate) rpc: RpcId,
    pub(crate) next_id: u32,
    /// The name in the client's certificate.
    pub(crate) user: Option<&'static str>,
    /// What the wall clock of the store shows.
    pub(crate) wall: WallTime,
    /// The attributes of the next item.
    pub(crate) gives: Attributes,
    /// The attributes of the last answer.
    pub(crate) told: Attributes,
}

impl Default for Connection {
    fn default() -> Self {
        Self {
            session: DataSession::new(None),
            out: Vec::new(),
            client: ClientId(0),
            ack: RpcId(0),
            rpc: RpcId(0),
            next_id: 0,
            user: None,
            wall: WallTime::default(),
            gives: Attributes::default(),
            told: Attributes::default(),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Ask<'a> {
    pub(crate) op: Op,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) rules: RejectRules,
}

pub(crate) fn ask<'a>(op: Op, key: &'a [u8], value: &'a [u8]) -> Ask<'a> {
    Ask { op, key, value, rules: RejectRules::default() }
}

impl Connection {
    fn lease(&self) -> ClientLease {
        match self.client {
            ClientId(0) => ClientLease::NONE,
            client => LeaseSecret::default().lease_of(client, self.user),
        }
    }

    /// Sends the operations in one envelope; returns their ids.
    pub(crate) fn send(&mut self, store: &Store, asks: &[Ask<'_>]) -> Vec<u32> {
        self.send_under(store, MasterLease::Held, asks)
    }

    pub(crate) fn send_under(
        &mut self,
        store: &Store,
        lease: MasterLease,
        asks: &[Ask<'_>],
    ) -> Vec<u32> {
        let (payload, ids) = self.request(asks);
        // A large value takes its checksum from the envelope, as in a server.
        let mut bytes = Vec::new();
        let start = envelope::begin(&mut bytes, header());
        bytes.extend(payload);
        envelope::seal(&mut bytes, start);
        let wall = WallClock(&|| self.wall);
        let mut batch = self.session.begin(store, wall, &mut self.out);
        batch.set_verified(&bytes);
        batch.run_envelope(&header(), &bytes[envelope::HEADER_LEN..]).unwrap();
        batch.end(|| lease);
        ids
    }

    /// The payload of a request, and the ids of its items.
    pub(crate) fn request(&mut self, asks: &[Ask<'_>]) -> (Vec<u8>, Vec<u32>) {
        let mut payload = Vec::new();
        let start = data::begin_request(&mut payload, self.lease(), self.ack);
        let mut ids = Vec::new();
        for ask in asks {
            let Ask { op, key, value, rules } = *ask;
            let id = self.next_id;
            self.next_id += 1;
            Item {
                op,
                id,
                table: TABLE,
                rpc: self.rpc,
                rules,
                key,
                value,
                attributes: std::mem::take(&mut self.gives),
            }
            .write(&mut payload);
            if self.client != ClientId(0) {
                self.rpc.0 += 1;
            }
            ids.push(id);
        }
        data::set_count(&mut payload, start, asks.len() as u32);
        (payload, ids)
    }

    pub(crate) fn release(&mut self, store: &Store) {
        let wall = WallClock(&|| self.wall);
        while self.session.release(store, wall, || MasterLease::Held, &mut self.out) {}
    }

    /// All answers that have come, by item.
    pub(crate) fn replies(&mut self) -> BTreeMap<u32, Reply> {
        let mut replies = BTreeMap::new();
        let mut rest = &self.out[..];
        while let Some((envelope, len)) = envelope::parse(rest).unwrap() {
            assert_eq!(envelope.header.kind, Kind::DataResponse);
            assert_eq!(envelope.header.correlation, header().correlation);
            assert_eq!(envelope.header.to, header().from);
            let mut reader = Reader(envelope.payload);
            while let Some(item) = ResponseItem::read(&mut reader).unwrap() {
                self.told = item.attributes;
                let ResponseItem { status, version, value, .. } = item;
                let reply = Reply { status, version, value: value.to_vec() };
                assert!(replies.insert(item.id, reply).is_none(), "item answered twice");
            }
            rest = &rest[len..];
        }
        assert!(rest.is_empty(), "output ends inside an envelope");
        self.out.clear();
        replies
    }

    /// One operation and its answer, which must come at once.
    pub(crate) fn call(&mut self, store: &Store, ask: Ask<'_>) -> Reply {
        self.try_call(store, ask).expect("answered at once")
    }

    /// One operation and its answer, which must come once the log is durable.
    pub(crate) fn call_durably(&mut self, store: &Store, ask: Ask<'_>) -> Reply {
        let id = self.send(store, &[ask])[0];
        make_durable(store);
        self.release(store);
        self.replies().remove(&id).expect("all is durable")
    }

    /// One operation and its answer, if it comes at once.
    pub(crate) fn try_call(&mut self, store: &Store, ask: Ask<'_>) -> Option<Reply> {
        let id = self.send(store, &[ask])[0];
        self.replies().remove(&id)
    }

    pub(crate) fn write(&mut self, store: &Store, key: &[u8], value: &[u8]) -> Option<Reply> {
        self.try_call(store, ask(Op::Write, key, value))
    }

    pub(crate) fn read(&mut self, store: &Store, key: &[u8]) -> Option<Reply> {
        self.try_call(store, ask(Op::Read, key, b""))
    }

    pub(crate) fn remove(&mut self, store: &Store, key: &[u8]) -> Option<Reply> {
        self.try_call(store, ask(Op::Remove, key, b""))
    }
}

pub(crate) fn header() -> Header {
    Header::new(Kind::DataRequest, 77, Party::server(MASTER), Party::client(ClientId(9)))
}

/// Runs an operation to its end, while the backups answer.
pub(crate) fn call(store: &Store, client: &mut Connection, ask: Ask<'_>) -> Reply {
    call_or_park(store, client, ask).unwrap()
}

/// The same, but `None` if the master parks the operation.
pub(crate) fn call_or_park(store: &Store, client: &mut Connection, ask: Ask<'_>) -> Option<Reply> {
    let id = client.send(store, &[ask])[0];
    while client.session.has_pending_replies() {
        make_durable(store);
        client.release(store);
    }
    client.replies().remove(&id)
}

pub(crate) fn plain(store: &Store, op: Op, key: &[u8], value: &[u8]) -> Reply {
    call(store, &mut Connection::default(), ask(op, key, value))
}

/// A connection of a client on which its call `rpc` is sent next.
pub(crate) fn caller(client: ClientId, ack: u64, rpc: u64) -> Connection {
    Connection { client, ack: RpcId(ack), rpc: RpcId(rpc), ..Connection::default() }
}

pub(crate) fn call_of(client: ClientId, store: &Store, ack: u64, rpc: u64, ask: Ask<'_>) -> Reply {
    caller(client, ack, rpc).call_durably(store, ask)
}
