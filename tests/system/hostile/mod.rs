//! Attacks on the ports of a real cluster: invalid envelopes, invalid messages, and clients that
//! ask for much and read nothing. A process must refuse or close, keep its memory bounded, and
//! serve the next peer.

mod forwarders;
mod lying_coordinator;
mod ram_bound;

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use ramkeep_server::shell::memory_of;
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::coordinator::{Answer, Refused, Request, Response};
use ramkeep_wire::data::{self, Attributes, Item, Op, RejectRules, ResponseItem};
use ramkeep_wire::envelope::{self, HEADER_LEN, Header, Kind, PROTOCOL_VERSION};
use ramkeep_wire::hello::{Hello, Proof, Refusal, Welcome};
use ramkeep_wire::limits::{MAX_HELLO, MAX_PAYLOAD, MAX_UNSENT, MAX_VALUE};
use ramkeep_wire::{
    ClientId, ClientLease, ClusterId, LeaseSeal, Party, PeerId, RpcId, ServerId, TableId, postcards,
};

use crate::harness::{Cluster, Member, await_that, is_gone};

/// A process that neither answers nor closes within this is a finding. It gives a handshake 2 s.
const ANSWER: Duration = Duration::from_secs(10);
/// The growth of a process's memory that an attack may cause.
const GROWTH: u64 = 96 << 20;
/// Connections that are open at the same time.
const CROWD: usize = 24;

/// Clients that ask for much and read nothing.
const STALLED: usize = 400;
/// The memory that all these clients may cost, on top of 1.2 times `--memory`: see
/// docs/security.md.
const FOR_UNREAD: u64 = 256 << 20;

/// Kinds that a peer sends.
const KINDS: [Kind; 17] = [
    Kind::Hello,
    Kind::Welcome,
    Kind::Proof,
    Kind::Refusal,
    Kind::DataRequest,
    Kind::DataResponse,
    Kind::Replicate,
    Kind::ReplicateAck,
    Kind::BackupRequest,
    Kind::BackupResponse,
    Kind::CoordinatorRequest,
    Kind::CoordinatorResponse,
    Kind::Order,
    Kind::OrderReply,
    Kind::StatusRequest,
    Kind::StatusResponse,
    Kind::Group,
];

fn noise(random: &mut fastrand::Rng, len: usize) -> Vec<u8> {
    (0..len).map(|_| random.u8(..)).collect()
}

/// A cluster with a large object `big` in table `t`, and each process's memory before the attack.
struct Target {
    cluster: Cluster,
    resident: Vec<u64>,
}

impl Target {
    fn start() -> Self {
        let cluster = Cluster::start(&["--servers", "2", "--backups", "1", "--min-replicas", "2"]);
        cluster.create_spread_table("t");
        let put = cluster.run_with(&["put", "t", "big", "-"], &vec![b'x'; MAX_VALUE]);
        assert_eq!(put.code(), 0, "{put:?}");
        let resident = cluster.members.iter().map(resident).collect();
        Self { cluster, resident }
    }

    /// Asserts that every process is alive and within its memory, and that the cluster serves.
    fn assert_unharmed(&self, after: &str) {
        for (member, before) in self.cluster.members.iter().zip(&self.resident) {
            assert!(
                !is_gone(member.pid),
                "{after}: {member:?} is gone; {:?}",
                self.cluster.next_event()
            );
            let now = resident(member);
            assert!(now < before + GROWTH, "{after}: {member:?} grew from {before} to {now}");
        }
        let put = self.cluster.json(&["put", "t", "after", after]);
        assert!(put["version"].as_u64().is_some(), "{put}");
        assert_eq!(self.cluster.json(&["get", "t", "after"])["value"], after);
    }

    fn members(&self) -> &[Member] {
        &self.cluster.members
    }
}

/// The resident memory of a process, in bytes.
fn resident(member: &Member) -> u64 {
    memory_of(member.pid.unsigned_abs(), "VmRSS").unwrap()
}

fn connect(member: &Member) -> TcpStream {
    let stream = TcpStream::connect(&member.address).unwrap();
    stream.set_read_timeout(Some(ANSWER)).unwrap();
    stream.set_write_timeout(Some(ANSWER)).unwrap();
    stream
}

fn enveloped(kind: Kind, to: Party, from: Party, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    // A hello names its version in the place of the correlation.
    let correlation =
        if kind == Kind::Hello { ramkeep_wire::ProtocolVersion::NEWEST.0.into() } else { 7 };
    envelope::append(&mut out, Header::new(kind, correlation, to, from), payload);
    out
}

fn hello(to: Party, from: Party, cluster: ClusterId) -> Vec<u8> {
    let hello = Hello { cluster, from, to, nonce: [9; 16] };
    enveloped(Kind::Hello, to, from, &postcards::encode(&hello))
}

/// The next envelope, whole.
fn receive(stream: &mut TcpStream) -> (Kind, Vec<u8>) {
    let mut answer = vec![0; HEADER_LEN];
    stream.read_exact(&mut answer).unwrap();
    let header = envelope::parse_header(&answer).unwrap().unwrap();
    answer.resize(HEADER_LEN + header.len as usize, 0);
    stream.read_exact(&mut answer[HEADER_LEN..]).unwrap();
    (header.kind, answer.split_off(HEADER_LEN))
}

/// Learns a process's cluster by a hello without one. A server names it in its refusal.
fn cluster_of(member: &Member) -> ClusterId {
    let mut stream = connect(member);
    let nobody = hello(member.party(), Party::NONE, ClusterId::default());
    stream.write_all(&nobody).unwrap();
    match receive(&mut stream) {
        (Kind::Welcome, welcome) => postcards::decode::<Welcome>(&welcome).unwrap().cluster,
        (_, refusal) => match postcards::decode(&refusal).unwrap() {
            Refusal::Cluster(cluster) => cluster,
            other => panic!("{other}"),
        },
    }
}

/// A connection after a successful handshake.
fn greeted(member: &Member, from: Party) -> TcpStream {
    let cluster = cluster_of(member);
    let mut stream = connect(member);
    let to = member.party();
    stream.write_all(&hello(to, from, cluster)).unwrap();
    let (kind, welcome) = receive(&mut stream);
    assert_eq!(kind, Kind::Welcome);
    let welcome: Welcome = postcards::decode(&welcome).unwrap();
    assert_eq!(welcome.party, to);
    let proof = postcards::encode(&Proof { mac: [0; 32] });
    stream.write_all(&enveloped(Kind::Proof, to, from, &proof)).unwrap();
    stream
}

/// Sends bytes, says that no more will come, and reads to the end. What was the last refusal?
fn send(mut stream: TcpStream, bytes: &[u8]) -> Option<Refusal> {
    // It may have refused by now, and read no more.
    drop(stream.write_all(bytes));
    drop(stream.shutdown(Shutdown::Write));
    last_refusal(&read_to_end(&mut stream))
}

/// Reads until the peer closes, which it must.
fn read_to_end(stream: &mut TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    let begun = Instant::now();
    match stream.read_to_end(&mut received) {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::ConnectionReset => {}
        Err(error) => panic!("neither an answer nor an end in {:?}: {error}", begun.elapsed()),
    }
    received
}

/// Everything received must be envelopes.
fn last_refusal(mut received: &[u8]) -> Option<Refusal> {
    let mut last = None;
    while let Some((envelope, len)) = envelope::parse(received).unwrap() {
        last = match envelope.header.kind {
            Kind::Refusal => Some(postcards::decode(envelope.payload).unwrap()),
            _ => None,
        };
        received = &received[len..];
    }
    last
}

fn assert_malformed(refusal: &Option<Refusal>, what: &str) {
    assert!(matches!(refusal, Some(Refusal::Malformed(_))), "{what}: {refusal:?}");
}

/// A malformed message of a forbidden kind may be refused for either reason.
fn assert_nonsense(refusal: &Option<Refusal>, kind: Kind, from: Party, what: &str) {
    let may_send = kind.may_come_from(from.role());
    if may_send || !matches!(refusal, Some(Refusal::Role(_))) {
        assert_malformed(refusal, what);
    }
}

#[test]
#[ignore = "long"]
fn a_peer_with_a_wrong_hello_is_told_so_and_closed() {
    let target = Target::start();
    let random = &mut fastrand::Rng::with_seed(0x5eed);
    for member in target.members() {
        let to = member.party();
        let nobody = Party::NONE;
        let good = hello(to, nobody, cluster_of(member));
        for _ in 0..20 {
            let len = random.usize(4..3_004);
            let mut bytes = noise(random, len);
            // Avoid the first byte of TLS, which is refused for lack of a key.
            bytes[0] |= 0x80;
            assert_malformed(&send(connect(member), &bytes), "noise");
        }
        for cut in 0..good.len() {
            assert_eq!(send(connect(member), &good[..cut]), None, "cut at {cut}");
        }
        for at in (0..good.len()).step_by(3).filter(|at| !(4..6).contains(at)) {
            let mut bytes = good.clone();
            bytes[at] ^= 0x41;
            let refusal = send(connect(member), &bytes);
            // A longer length makes it wait for more.
            let waits = (8..12).contains(&at) && refusal.is_none();
            assert!(waits || matches!(refusal, Some(Refusal::Malformed(_))), "{at}: {refusal:?}");
        }
        let mut other = good.clone();
        other[4] ^= 0x40;
        let refusal = send(connect(member), &other);
        assert_eq!(refusal, Some(Refusal::Version(PROTOCOL_VERSION)));
        let tls = b"\x16\x03\x01\x02\x00\x01";
        assert_eq!(send(connect(member), tls), Some(Refusal::Key), "there is none");
        for request in ["GET / HTTP/1.1\r\n\r\n", "*1\r\n$4\r\nPING\r\n"] {
            assert_malformed(&send(connect(member), request.as_bytes()), request);
        }
        let long = enveloped(Kind::Hello, to, nobody, &vec![0; MAX_HELLO]);
        assert_malformed(&send(connect(member), &long), "a long hello");
        let mut oversized = good.clone();
        oversized[8..12].copy_from_slice(&(MAX_PAYLOAD as u32 + 1).to_le_bytes());
        assert_malformed(&send(connect(member), &oversized), "an oversized hello");
        let stranger = hello(to, nobody, ClusterId([0xee; 16]));
        assert!(matches!(send(connect(member), &stranger), Some(Refusal::Cluster(_))));
        let astray = hello(Party::server(ServerId(4_711)), nobody, cluster_of(member));
        assert_eq!(send(connect(member), &astray), Some(Refusal::Party(to)));
        for kind in KINDS.into_iter().filter(|kind| !matches!(kind, Kind::Hello | Kind::Refusal)) {
            let rude = enveloped(kind, to, nobody, b"no hello before");
            assert_malformed(&send(connect(member), &rude), "no hello");
        }
        let mut keyed = hello(to, nobody, cluster_of(member));
        keyed.extend(enveloped(
            Kind::Proof,
            to,
            nobody,
            &postcards::encode(&Proof { mac: [1; 32] }),
        ));
        assert_eq!(send(connect(member), &keyed), Some(Refusal::Key));
    }
    target.assert_unharmed("strangers");
}

#[test]
#[ignore = "long"]
fn a_peer_that_sends_nonsense_after_its_hello_is_refused() {
    let target = Target::start();
    let random = &mut fastrand::Rng::with_seed(0xbad);
    for member in target.members() {
        let to = member.party();
        let froms = [
            Party::NONE,
            Party::client(ClientId(900)),
            Party::server(ServerId(900)),
            Party::coordinator(PeerId(900)),
        ];
        for from in froms {
            assert_malformed(&send(greeted(member, from), &noise(random, 500)), "noise");
            for kind in KINDS {
                for len in [0, 1, 19, 57, 600] {
                    let payload = noise(random, len);
                    send(greeted(member, from), &enveloped(kind, to, from, &payload));
                }
                let mut damaged = enveloped(kind, to, from, &noise(random, 64));
                damaged[HEADER_LEN + 5] ^= 1;
                let refused = send(greeted(member, from), &damaged);
                assert_nonsense(&refused, kind, from, "damaged");
                let mut oversized = enveloped(kind, to, from, b"short");
                oversized[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
                assert_malformed(&send(greeted(member, from), &oversized), "oversized");
                let cut = &enveloped(kind, to, from, &noise(random, 900))[..500];
                assert_eq!(send(greeted(member, from), cut), None, "cut short");
            }
            let other = Party::client(ClientId(901));
            let forged = enveloped(Kind::DataRequest, to, other, &noise(random, 40));
            let refused = send(greeted(member, from), &forged);
            assert_nonsense(&refused, Kind::DataRequest, from, "of another sender");
            let astray = Party::server(ServerId(4_711));
            let served = match member.role.as_str() {
                "coordinator" => Kind::CoordinatorRequest,
                _ => Kind::StatusRequest,
            };
            let astray = enveloped(served, astray, from, b"");
            assert_eq!(send(greeted(member, from), &astray), Some(Refusal::Party(to)));
        }
    }
    target.assert_unharmed("nonsense");
}

#[test]
#[ignore = "slow"]
fn a_crowd_that_says_half_of_everything_costs_bounded_memory() {
    let target = Target::start();
    let mut crowd = Vec::new();
    for member in target.members() {
        let from = Party::client(ClientId(900));
        let whole = enveloped(Kind::DataRequest, member.party(), from, &vec![0; MAX_PAYLOAD]);
        for _ in 0..CROWD {
            let mut stream = greeted(member, from);
            stream.write_all(&whole[..whole.len() - 1]).unwrap();
            crowd.push(stream);
            // Some peers never finish their hello; the handshake's deadline closes them.
            let mut silent = connect(member);
            silent.write_all(&whole[..7]).unwrap();
            crowd.push(silent);
        }
    }
    target.assert_unharmed("a waiting crowd");
    for (number, stream) in crowd.iter_mut().enumerate().filter(|(number, _)| number % 2 == 1) {
        assert_eq!(read_to_end(stream), b"", "connection {number} that never said hello");
    }
    drop(crowd);
    target.assert_unharmed("a crowd that has left");
}

/// The payload of the next envelope, which must be a response.
fn read_response(stream: &mut TcpStream) -> Vec<u8> {
    let (kind, payload) = receive(stream);
    assert_eq!(kind, Kind::DataResponse);
    payload
}

/// An envelope that asks for the large object `count` times.
fn greedy(to: Party, from: Party, table: TableId, count: u32) -> Vec<u8> {
    let mut out = Vec::new();
    let start = envelope::begin(&mut out, Header::new(Kind::DataRequest, 7, to, from));
    let items = data::begin_request(&mut out, ClientLease::NONE, RpcId(0));
    for id in 0..count {
        let key = &b"big"[..];
        let value = &b""[..];
        let rpc = RpcId(0);
        let rules = RejectRules::default();
        Item { op: Op::Read, id, table, rpc, rules, key, value, attributes: Attributes::NONE }
            .write(&mut out);
    }
    data::set_count(&mut out, items, count);
    envelope::seal(&mut out, start);
    out
}

/// An envelope that writes under a lease.
fn write_under(lease: ClientLease, to: Party, from: Party) -> Vec<u8> {
    let mut out = Vec::new();
    let start = envelope::begin(&mut out, Header::new(Kind::DataRequest, 7, to, from));
    let items = data::begin_request(&mut out, lease, RpcId(0));
    let item = Item {
        op: Op::Write,
        id: 0,
        table: TableId(1),
        rpc: RpcId(1),
        rules: RejectRules::default(),
        key: b"claimed",
        value: b"",
        attributes: Attributes::NONE,
    };
    item.write(&mut out);
    data::set_count(&mut out, items, 1);
    envelope::seal(&mut out, start);
    out
}

#[test]
fn nobody_acts_in_the_name_of_another_client() {
    let target = Target::start();
    let from = Party::client(ClientId(900));
    let server = target.cluster.of_role("server")[0];
    let to = server.party();
    // Client ids count up, so an attacker can guess both issued and future ones.
    for client in [1, 2, 3, 900, u64::MAX] {
        let seal = LeaseSeal(client);
        let client = ClientId(client);
        let claimed = ClientLease { client, seal };
        let refused = send(greeted(server, from), &write_under(claimed, to, from));
        assert_malformed(&refused, "a claimed lease");
        let coordinator = target.cluster.of_role("coordinator")[0];
        let close = Request::CloseClientLease { lease: claimed };
        let close = enveloped(
            Kind::CoordinatorRequest,
            coordinator.party(),
            from,
            &postcards::encode(&close),
        );
        let mut stream = greeted(coordinator, from);
        stream.write_all(&close).unwrap();
        let mut answers = std::iter::repeat_with(|| {
            let (kind, answer) = receive(&mut stream);
            assert_eq!(kind, Kind::CoordinatorResponse);
            postcards::decode::<Response>(&answer).unwrap().answer
        });
        // A coordinator names the cluster version unasked.
        let answer = answers.find(|answer| !matches!(answer, Answer::ClusterVersion(_))).unwrap();
        assert!(
            matches!(answer, Answer::Refused(Refused::Unknown | Refused::NotLeader { .. })),
            "{answer:?}"
        );
    }
    target.assert_unharmed("claims");
}

#[test]
#[ignore = "slow"]
fn a_client_that_asks_for_much_and_reads_nothing_keeps_nobody_waiting() {
    let target = Target::start();
    let from = Party::client(ClientId(900));
    let table = TableId(1);
    let mut greedy_ones = Vec::new();
    for member in target.cluster.of_role("server") {
        let to = member.party();
        for (envelopes, items) in [(64, 1), (16, 40)] {
            let mut stream = greeted(member, from);
            let request = greedy(to, from, table, items as u32).repeat(envelopes);
            stream.write_all(&request).unwrap();
            greedy_ones.push((stream, envelopes, items));
        }
    }
    target.assert_unharmed("the greedy");
    // A client that reads late gets an answer to every request, though not always the object.
    for (mut stream, envelopes, items) in greedy_ones {
        let mut answers = 0;
        let mut bytes = 0;
        while answers < envelopes * items {
            let payload = read_response(&mut stream);
            bytes += payload.len();
            let mut reader = Reader(&payload);
            while ResponseItem::read(&mut reader).unwrap().is_some() {
                answers += 1;
            }
        }
        assert_eq!(answers, envelopes * items);
        assert!(bytes < envelopes * (MAX_UNSENT + 2 * MAX_VALUE));
    }
    target.assert_unharmed("the greedy, served");
}

#[test]
#[ignore = "slow"]
fn many_clients_that_read_nothing_cost_little_more_than_a_few() {
    let target = Target::start();
    let from = Party::client(ClientId(900));
    let ask = |server: &Member, mut stream: TcpStream| {
        let request = greedy(server.party(), from, TableId(1), 1).repeat(16);
        stream.write_all(&request).unwrap();
        stream
    };
    let servers = target.cluster.of_role("server");
    let mut servers = servers.into_iter();
    let has_it =
        |server: &&Member| read_response(&mut ask(server, greeted(server, from))).len() > MAX_VALUE;
    let server = servers.find(has_it).unwrap();
    // The backup prepares frames whenever the machine is idle, and those stay resident.
    let without_frames = || memory_of(server.pid.unsigned_abs(), "RssAnon").unwrap();
    let before = without_frames();
    let descriptors = || std::fs::read_dir(format!("/proc/{}/fd", server.pid)).unwrap().count();
    let open_before = descriptors();
    // All ask at once, so that the server has every request before any client counts as stalled.
    let streams: Vec<_> = (0..STALLED).map(|_| greeted(server, from)).collect();
    let stalled: Vec<_> = streams.into_iter().map(|stream| ask(server, stream)).collect();
    let mut peak = 0;
    for stream in &stalled {
        // The server may fill the sockets of all the others first.
        stream.set_read_timeout(Some(12 * ANSWER)).unwrap();
        let answered = stream.peek(&mut [0]).map_err(|error| error.kind());
        assert_ne!(answered, Err(ErrorKind::WouldBlock), "neither answered nor closed");
        peak = peak.max(without_frames());
    }
    let most = crate::harness::MEMORY * 12 / 10 + FOR_UNREAD;
    assert!(peak < most, "from {before} to {peak}, over {most}");
    drop(stalled);
    await_that("their connections are closed", || descriptors() < open_before + CROWD);
    await_that("their memory comes back", || without_frames() < before + GROWTH / 2);
    target.assert_unharmed("many who read nothing");
}

#[test]
#[ignore = "long"]
fn requests_too_large_to_make_sense_do_not_fill_a_coordinator() {
    let target = Target::start();
    let coordinator = target.cluster.of_role("coordinator")[0];
    let from = Party::client(ClientId(900));
    let name = "n".repeat(MAX_PAYLOAD - 100);
    let request = postcards::encode(&Request::DropTable { name, once: None });
    let request = enveloped(Kind::CoordinatorRequest, coordinator.party(), from, &request);
    let askers: Vec<_> = (0..4)
        .map(|_| {
            let mut stream = greeted(coordinator, from);
            let request = request.clone();
            std::thread::spawn(move || {
                for _ in 0..32 {
                    stream.write_all(&request).unwrap();
                }
                stream
            })
        })
        .collect();
    let mut streams: Vec<_> = askers.into_iter().map(|asker| asker.join().unwrap()).collect();
    target.assert_unharmed("large requests");
    for stream in &mut streams {
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(last_refusal(&read_to_end(stream)), None);
    }
}
