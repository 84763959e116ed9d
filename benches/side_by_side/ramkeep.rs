//! Ramkeep's side: a cluster of real processes, and data envelopes on a plain socket.
//!
//! The client here is the same bare engine that drives the others, not `ramkeep-client`: one
//! envelope per batch, built and checked with the wire crate. Each connection is one client. As with
//! the library, it holds a client lease, its writes have rpc ids, and its requests acknowledge them.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::rc::Rc;
use std::time::Duration;

use ramkeep_benches::BenchResult;
use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::connect;
use ramkeep_rpc::{Handshake, Identity, Opened, PeerPrincipal};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{self, Attributes, Item, RejectRules, ResponseItem, Status};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::limits::MAX_HELLO;
use ramkeep_wire::{ClientLease, Party, RpcId, ServerId, TableId};
use serde::Deserialize as _;

use crate::engine::moved;
use crate::lease::{HeldLease, LeaseSource, OpenCalls};
use crate::protocol::{MeasuredOp, ParsedReply, Protocol, RequestBatch, unexpected};
use crate::setting::{Contender, ContenderKind, Setting};
use crate::workload::{KEY_BYTES, KeysInFlight, key};

/// Starts one server with a table and, as backups, as many further processes as there are replicas.
///
/// Each of `more_flags` for `up` follows a space.
pub(crate) fn start(
    name: &'static str,
    command: Option<&str>,
    more_flags: &str,
    setting: Setting,
) -> BenchResult<Contender> {
    let replicas = setting.replicas;
    let memory = setting.memory;
    let flags = format!(
        "--coordinators 1 --servers 1 --backups {replicas} --replicas {replicas} \
         --memory {memory}{more_flags}"
    );
    let cluster = BenchCluster::start_from(command, setting.cores, &flags)?;
    let table = cluster.run("table create side_by_side")?;
    let status = cluster.run("status")?;
    let mut servers = status["servers"].as_array().into_iter().flatten();
    let master =
        servers.find(|server| server["roles"][0] == "master").ok_or("the cluster has no master")?;
    let mut addresses = master["addresses"].as_array().into_iter().flatten();
    let address = addresses.find_map(|address| address.as_str()?.parse().ok());
    // Servers accept only clients that know the cluster id. A coordinator provides it.
    let identity = Identity::new(None);
    let (_, coordinator) = open(cluster.up.coordinators[0].parse()?, Party::NONE, &identity)?;
    identity.join(coordinator.cluster);
    let address = address.ok_or("the master has no address of loopback")?;
    let server = Party::server(ServerId::deserialize(&master["id"])?);
    let table = TableId::deserialize(&table["id"])?;
    let leases = Rc::new(LeaseSource::new(&cluster.up.coordinators[0])?);
    Ok(Contender {
        name,
        kind: ContenderKind::Ramkeep,
        pids: [cluster.pids("server"), cluster.pids("backup")].concat(),
        rest: Duration::ZERO,
        open: Box::new(move || {
            let held = HeldLease::open(&leases)?;
            let (stream, _) = open(address, server, &identity)?;
            let mut data = DataProtocol::new(server, table, held.lease, setting.value_bytes);
            data._held = Some(held);
            Ok((stream, Box::new(data)))
        }),
        _processes: Box::new(cluster),
    })
}

/// Connects, and performs the handshake of a cluster without a key.
fn open(address: SocketAddr, to: Party, identity: &Identity) -> BenchResult<(TcpStream, Opened)> {
    let mut stream = connect(address)?;
    let mut out = Vec::new();
    let mut chunk = [0; MAX_HELLO];
    // Without a key the nonce does not matter.
    let mut handshake = Handshake::connect(identity, PeerPrincipal::Trusted, to, [0; 16], &mut out);
    loop {
        stream.write_all(&out)?;
        out.clear();
        let count = moved(stream.read(&mut chunk))?;
        if let Some(opened) = handshake.handle(&chunk[..count], &mut out)? {
            stream.write_all(&out)?;
            return Ok((stream, opened));
        }
    }
}

/// Data envelopes: a batch is one request; its items are answered in any order.
struct DataProtocol {
    server: Party,
    table: TableId,
    /// Each write puts its key at the front.
    value: Vec<u8>,
    put_off: u64,
    lease: ClientLease,
    calls: OpenCalls,
    /// Closes the lease when the connection ends.
    _held: Option<HeldLease>,
}

impl DataProtocol {
    fn new(server: Party, table: TableId, lease: ClientLease, value_bytes: usize) -> Self {
        Self {
            server,
            table,
            value: vec![b'.'; value_bytes],
            put_off: 0,
            lease,
            calls: OpenCalls::default(),
            _held: None,
        }
    }
}

impl Protocol for DataProtocol {
    #[inline]
    fn encode(&mut self, batch: RequestBatch, asked: &KeysInFlight, out: &mut Vec<u8>) {
        let correlation = u64::from(batch.first);
        let header = Header::new(Kind::DataRequest, correlation, self.server, Party::NONE);
        let start = envelope::begin(out, header);
        let count_at = data::begin_request(out, self.lease, self.calls.ack());
        for id in batch.sequences() {
            let (n, writes) = asked.request(id);
            let key = key(n);
            let (op, rpc, value) = if writes {
                self.value[..KEY_BYTES].copy_from_slice(&key);
                (data::Op::Write, self.calls.begin(id), &self.value[..])
            } else {
                (data::Op::Read, RpcId(0), &[][..])
            };
            let rules = RejectRules::default();
            Item {
                op,
                id,
                table: self.table,
                rpc,
                rules,
                key: &key,
                value,
                attributes: Attributes::NONE,
            }
            .write(out);
        }
        data::set_count(out, count_at, batch.count);
        envelope::seal(out, start);
    }

    #[inline]
    fn reply(&mut self, _: MeasuredOp, input: &[u8], asked: &KeysInFlight) -> ParsedReply {
        let mut completed = 0;
        let Some((answer, bytes)) = envelope::parse(input)? else {
            return Ok(None);
        };
        if answer.header.kind != Kind::DataResponse {
            return Err(unexpected(answer.payload));
        }

        let mut reader = Reader(answer.payload);
        while let Some(item) = ResponseItem::read(&mut reader)? {
            let (n, writes) = asked.request(item.id);
            match (item.status, writes) {
                (Status::Ok, false) => asked.check(n, item.value)?,
                (Status::Ok, _) => {}
                (Status::RetryLater, _) => self.put_off += 1,
                (status, _) => return Err(format!("answered {status:?}").into()),
            }
            if writes {
                self.calls.finish(item.id);
            }
            completed += 1;
        }
        Ok(Some((bytes, completed)))
    }

    fn take_put_off(&mut self) -> u64 {
        std::mem::take(&mut self.put_off)
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::Version;

    use super::*;
    use crate::workload::VALUE_BYTES;
    use crate::workload::tests::{asked, value};

    fn protocol() -> DataProtocol {
        DataProtocol::new(Party(1), TableId(1), ClientLease::NONE, VALUE_BYTES)
    }

    fn answer(items: &[(u32, u32, Status)]) -> Vec<u8> {
        let mut out = Vec::new();
        let header = Header::new(Kind::DataResponse, 0, Party::NONE, Party(1));
        let start = envelope::begin(&mut out, header);
        for &(id, n, status) in items {
            let value = value(n);
            ResponseItem {
                id,
                status,
                version: Version(1),
                value: &value,
                attributes: Attributes::NONE,
            }
            .write(&mut out);
        }
        envelope::seal(&mut out, start);
        out
    }

    #[test]
    fn items_are_known_by_their_id_in_any_order_and_in_any_envelope() {
        let mut data = protocol();
        let asked = asked(&[5, 9]);
        let response = answer(&[(1, 9, Status::Ok), (0, 5, Status::Ok)]);
        let progress = data.parse(MeasuredOp::MultiGet, &response, &asked).unwrap();
        assert_eq!((progress.consumed, progress.completed), (response.len(), 2));
        let two = [answer(&[(1, 9, Status::Ok)]), answer(&[(0, 5, Status::Ok)])].concat();
        let cut = data.parse(MeasuredOp::Get, &two[..two.len() - 1], &asked).unwrap();
        assert_eq!(cut.completed, 1);
    }

    #[test]
    fn a_wrong_value_and_a_refusal_end_the_run() {
        let mut data = protocol();
        let asked = asked(&[5, 9]);
        let wrong = data.parse(MeasuredOp::Get, &answer(&[(0, 9, Status::Ok)]), &asked);
        assert!(wrong.unwrap_err().to_string().ends_with("key number 5"));
        let absent = data.parse(MeasuredOp::Get, &answer(&[(0, 5, Status::Absent)]), &asked);
        assert_eq!(absent.unwrap_err().to_string(), "answered Absent");
    }

    #[test]
    fn a_request_that_is_put_off_is_counted_once() {
        let mut data = protocol();
        let later = answer(&[(0, 5, Status::RetryLater)]);
        data.parse(MeasuredOp::Get, &later, &asked(&[5])).unwrap();
        assert_eq!([data.take_put_off(), data.take_put_off()], [1, 0]);
    }

    #[test]
    fn the_echo_has_the_sizes_of_a_read_and_of_a_write_with_its_rpc_id() {
        let mut data = protocol();
        let mut asked = asked(&[5, 9]);
        let mut out = Vec::new();
        let mut batch = RequestBatch { op: MeasuredOp::Get, first: 0, count: 2 };
        data.encode(batch, &asked, &mut out);
        let response = answer(&[(0, 5, Status::Ok), (1, 9, Status::Ok)]);
        assert_eq!(crate::echo::sizes(batch, VALUE_BYTES), (out.len(), response.len()));

        batch.op = MeasuredOp::Set;
        batch.sequences().for_each(|id| asked.put(id, 5, true));
        out.clear();
        data.encode(batch, &asked, &mut out);
        assert_eq!(crate::echo::sizes(batch, VALUE_BYTES).0, out.len());
        data.parse(MeasuredOp::Set, &response, &asked).unwrap();
        assert_eq!(data.calls.ack(), RpcId(2));
    }
}
