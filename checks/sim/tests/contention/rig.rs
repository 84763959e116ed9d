//! One client and one master, in virtual time. A round trip takes [`STEP`].

use std::time::Duration;

use ramkeep_client::session::{ClientSession, Target};
use ramkeep_master::store::{DataSession, MasterLease, Store, StoreConfig, WallClock};
use ramkeep_rpc::Identity;
use ramkeep_wire::certificate::CertificateKey;
use ramkeep_wire::coordinator::{
    Answer, MappedTable, Request, Response, Tablet, TabletMap, TabletOwner, TabletState,
};
use ramkeep_wire::envelope::{self, Envelope, Header, Kind};
use ramkeep_wire::order::TabletGrant;
use ramkeep_wire::{
    Ballot, ClientId, ClusterId, KeyHash, LeaseSecret, LogPosition, MapVersion, Micros, Party,
    PeerId, ProtocolVersion, Secrets, SegmentId, ServerId, TableId, WallTime, postcards,
};

pub(crate) const TABLE: TableId = TableId(1);
const STEP: Duration = Duration::from_millis(1);
const CLUSTER: ClusterId = ClusterId([1; 16]);
const MASTER: ServerId = ServerId(1);
const WHOLE: TabletGrant = TabletGrant { table: TABLE, first: KeyHash(0), last: KeyHash(u64::MAX) };

pub(crate) struct Rig {
    pub(crate) session: ClientSession<()>,
    pub(crate) store: Store,
    pub(crate) now: Micros,
    /// The number of tasks that have begun.
    pub(crate) tasks: u64,
    connection: DataSession,
    /// The number of that connection in the client.
    number: u64,
}

fn map() -> TabletMap {
    let tablet = Tablet {
        table: TABLE,
        first: WHOLE.first,
        last: WHOLE.last,
        owner: MASTER,
        takeover: LogPosition::ZERO,
        state: TabletState::Normal,
    };
    TabletMap {
        version: MapVersion(1),
        tables: vec![MappedTable { table: TABLE, name: "t".to_owned(), tablets: vec![tablet] }],
        owners: vec![TabletOwner { server: MASTER, addresses: vec!["s:1".to_owned()], name: None }],
        ..TabletMap::default()
    }
}

fn respond(correlation: u64, answer: Answer, out: &mut Vec<u8>) {
    let ballot = Ballot { round: 1, peer: PeerId(1) };
    let header = Header::new(Kind::CoordinatorResponse, correlation, Party::NONE, Party::NONE);
    let start = envelope::begin(out, header);
    out.extend(postcards::encode(&Response::new(ballot, answer)));
    envelope::seal(out, start);
}

fn envelopes(mut bytes: &[u8]) -> impl Iterator<Item = Envelope<'_>> {
    std::iter::from_fn(move || {
        let (envelope, len) = envelope::parse(bytes).unwrap()?;
        bytes = &bytes[len..];
        Some(envelope)
    })
}

impl Rig {
    /// A cluster without backups, whose client has its map.
    pub(crate) fn new() -> Self {
        Self::with_key(None)
    }

    /// The same with backups, which are a round trip away from the master.
    pub(crate) fn replicated() -> Self {
        Self::with_key(Some(CertificateKey([5; 32])))
    }

    fn with_key(key: Option<CertificateKey>) -> Self {
        let config = StoreConfig {
            cluster: CLUSTER,
            secrets: Secrets::default(),
            master: MASTER,
            key,
            memory: 32 << 20,
            segment_size: 2 << 20,
            first_segment: SegmentId(1),
        };
        let mut rig = Self {
            session: ClientSession::new(Identity::new(None), vec!["c:1".to_owned()], [0; 16]),
            store: Store::new(config).unwrap(),
            now: Micros(1_000_000),
            connection: DataSession::new(None),
            tasks: 0,
            number: 0,
        };
        rig.store.take_tablets(&[WHOLE]).unwrap();
        (0..3).for_each(|_| rig.step());
        rig
    }

    pub(crate) fn wall(&self) -> WallTime {
        WallTime(self.now.0)
    }

    /// Sends what the client has, and delivers the answers.
    pub(crate) fn step(&mut self) {
        self.session.handle_tick(self.now);
        self.store.tick_waits(self.now);
        let mut answers = Vec::new();
        if self.connection.has_pending_replies() {
            answers.push((Target::Server(MASTER), self.number, self.replicate()));
        }
        while let Some((target, connection)) = self.session.next_send(self.now) {
            let mut sent = Vec::new();
            self.session.fill(self.now, target, &mut sent, usize::MAX);
            let mut out = Vec::new();
            envelopes(&sent).for_each(|envelope| self.serve(target, &envelope, &mut out));
            answers.push((target, connection.number, out));
        }
        while self.connection.has_ended_waits() {
            answers.push((Target::Server(MASTER), self.number, self.answer_waits()));
        }
        while let Some(request) = self.session.poll_connect() {
            if let Target::Server(_) = request.target {
                self.number = request.number;
            }
            self.session.connected(request.target, request.number, (), CLUSTER);
        }
        self.now = self.now + STEP;
        for (from, number, bytes) in answers {
            for envelope in envelopes(&bytes) {
                self.session.receive(self.now, from, number, &envelope).unwrap();
            }
        }
    }

    /// The backups acknowledge what the last step has appended. Returns the replies that waited for it.
    fn replicate(&mut self) -> Vec<u8> {
        let mut writer = self.store.writer();
        let log = writer.log_mut();
        let head = log.head();
        let length = log.info(head).unwrap().length;
        log.set_durable(head, length);
        drop(writer);
        let wall = self.wall();
        let mut out = Vec::new();
        self.connection.release(&self.store, WallClock(&|| wall), || MasterLease::Held, &mut out);
        out
    }

    fn answer_waits(&mut self) -> Vec<u8> {
        let wall = self.wall();
        let clock = || wall;
        let mut out = Vec::new();
        let mut batch = self.connection.begin(&self.store, WallClock(&clock), &mut out);
        batch.answer_waits();
        batch.end(|| MasterLease::Held);
        out
    }

    fn serve(&mut self, target: Target, request: &Envelope<'_>, out: &mut Vec<u8>) {
        if let Target::Server(_) = target {
            let wall = self.wall();
            let clock = || wall;
            let mut batch = self.connection.begin(&self.store, WallClock(&clock), out);
            batch.run_envelope(&request.header, request.payload).unwrap();
            return batch.end(|| MasterLease::Held);
        }
        let answer = match postcards::decode(request.payload).unwrap() {
            Request::Map { .. } => Answer::Map(Some(map())),
            _ => Answer::ClientLease {
                lease: LeaseSecret::default().lease_of(ClientId(1), None),
                lease_us: 600_000_000,
            },
        };
        respond(0, Answer::ClusterVersion(ProtocolVersion::NEWEST), out);
        respond(request.header.correlation, answer, out);
    }
}
