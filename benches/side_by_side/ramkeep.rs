//! Ramkeep's side: a cluster of real processes, and data envelopes on a plain socket.
//!
//! The client here is the same bare engine that drives the others, not `ramkeep-client`: one
//! envelope per batch, built and checked with the wire crate. Writes carry no rpc id, as the other
//! systems have nothing like it.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use ramkeep_benches::cluster::BenchCluster;
use ramkeep_benches::process::{connect, resident};
use ramkeep_benches::{BenchResult, System};
use ramkeep_cluster::blocking::eventually;
use ramkeep_rpc::{Handshake, Identity, Opened, Proved};
use ramkeep_wire::bytes::Reader;
use ramkeep_wire::data::{self, Attributes, Item, RejectRules, ResponseItem, Status};
use ramkeep_wire::envelope::{self, Header, Kind};
use ramkeep_wire::limits::MAX_HELLO;
use ramkeep_wire::{ClientLease, Party, RpcId, ServerId, TableId};
use serde::Deserialize as _;

use crate::engine::{ProtocolConnection, Wait};
use crate::protocol::{MeasuredOp, ParsedReply, Protocol, RequestBatch, unexpected};
use crate::setting::Setting;
use crate::workload::{KeysInFlight, check, key, value};

/// Memory of the server: room for everything that the write tests append. All of it is made
/// resident before anything is measured, as the others' memory is by their first writes: Ramkeep's
/// log moves on to fresh memory with every write.
const MEMORY: u64 = 2 << 30;

/// A running cluster with one master and a table in it.
pub(crate) struct Ramkeep {
    cluster: BenchCluster,
    identity: Identity,
    server: Party,
    address: SocketAddr,
    table: TableId,
    wait: Wait,
}

impl Ramkeep {
    /// Starts one server and, as backups, as many further processes as there are replicas.
    pub(crate) fn start(setting: Setting) -> BenchResult<Self> {
        let replicas = setting.replicas;
        let flags = format!(
            "--coordinators 1 --servers 1 --backups {replicas} --replicas {replicas} --memory {MEMORY} --prefault"
        );
        let cluster = BenchCluster::start(setting.cores, &flags)?;
        let server = cluster.pids("server")[0];
        eventually("the server's memory to be resident", || {
            resident(server).ok().filter(|bytes| *bytes >= MEMORY)
        })?;
        let table = cluster.run("table create side_by_side")?;
        let status = cluster.run("status")?;
        let mut servers = status["servers"].as_array().into_iter().flatten();
        let master = servers
            .find(|server| server["roles"][0] == "master")
            .ok_or("the cluster has no master")?;
        let mut addresses = master["addresses"].as_array().into_iter().flatten();
        let address = addresses.find_map(|address| address.as_str()?.parse().ok());
        // Servers accept only clients that know the cluster id. A coordinator provides it.
        let identity = Identity::new(None);
        let (_, coordinator) = open(cluster.coordinators[0].parse()?, Party::NONE, &identity)?;
        identity.join(coordinator.cluster);
        Ok(Self {
            cluster,
            identity,
            server: Party::server(ServerId::deserialize(&master["id"])?),
            address: address.ok_or("the master has no address of loopback")?,
            table: TableId::deserialize(&table["id"])?,
            wait: setting.wait,
        })
    }
}

impl System for Ramkeep {
    type Connection = ProtocolConnection;

    fn name(&self) -> &'static str {
        "ramkeep"
    }

    fn pids(&self) -> Vec<u32> {
        [self.cluster.pids("server"), self.cluster.pids("backup")].concat()
    }

    fn connect(&self) -> BenchResult<ProtocolConnection> {
        let (stream, _) = open(self.address, self.server, &self.identity)?;
        let data = DataProtocol {
            server: self.server,
            table: self.table,
        };
        ProtocolConnection::new(stream, Box::new(data), self.wait)
    }
}

/// Connects, and performs the handshake of a cluster without a key.
fn open(address: SocketAddr, to: Party, identity: &Identity) -> BenchResult<(TcpStream, Opened)> {
    let mut stream = connect(address)?;
    let (mut out, mut chunk) = (Vec::new(), [0; MAX_HELLO]);
    // Without a key the nonce does not matter.
    let mut handshake = Handshake::connect(identity, Proved::Trusted, to, [0; 16], &mut out);
    loop {
        stream.write_all(&out)?;
        out.clear();
        let count = stream.read(&mut chunk)?;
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
}

impl Protocol for DataProtocol {
    #[inline]
    fn encode(&mut self, batch: RequestBatch, asked: &KeysInFlight, out: &mut Vec<u8>) {
        let correlation = u64::from(batch.first);
        let header = Header::new(Kind::DataRequest, correlation, self.server, Party::NONE);
        let start = envelope::begin(out, header);
        let count_at = data::begin_request(out, ClientLease::NONE, RpcId(0));
        for id in batch.sequences() {
            let n = asked.key_number(id);
            let (key, value) = (key(n), value(n));
            let (op, value) = match batch.op {
                MeasuredOp::Get | MeasuredOp::MultiGet => (data::Op::Read, &[][..]),
                MeasuredOp::Set | MeasuredOp::DurableSet => (data::Op::Write, &value[..]),
            };
            let rules = RejectRules::default();
            Item {
                op,
                id,
                table: self.table,
                rpc: RpcId(0),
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
    fn reply(&mut self, op: MeasuredOp, input: &[u8], asked: &KeysInFlight) -> ParsedReply {
        let mut completed = 0;
        let reads = matches!(op, MeasuredOp::Get | MeasuredOp::MultiGet);
        let Some((answer, bytes)) = envelope::parse(input)? else {
            return Ok(None);
        };
        if answer.header.kind != Kind::DataResponse {
            return Err(unexpected(answer.payload));
        }

        let mut reader = Reader(answer.payload);
        while let Some(item) = ResponseItem::read(&mut reader)? {
            if item.status != Status::Ok {
                return Err(format!("answered {:?}", item.status).into());
            }
            if reads {
                check(asked.key_number(item.id), item.value)?;
            }
            completed += 1;
        }
        Ok(Some((bytes, completed)))
    }
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::Version;

    use super::*;
    use crate::echo::EchoSizes;

    const DATA: DataProtocol = DataProtocol {
        server: Party(1),
        table: TableId(1),
    };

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

    fn asked() -> KeysInFlight {
        let mut asked = KeysInFlight::new();
        asked.put(0, 5);
        asked.put(1, 9);
        asked
    }

    #[test]
    fn items_are_known_by_their_id_in_any_order_and_in_any_envelope() {
        let (mut data, asked) = (DATA, asked());
        let one = answer(&[(1, 9, Status::Ok), (0, 5, Status::Ok)]);
        let progress = data.parse(MeasuredOp::MultiGet, &one, &asked).unwrap();
        assert_eq!((progress.consumed, progress.completed), (one.len(), 2));
        let two = [answer(&[(1, 9, Status::Ok)]), answer(&[(0, 5, Status::Ok)])].concat();
        let cut = data
            .parse(MeasuredOp::Get, &two[..two.len() - 1], &asked)
            .unwrap();
        assert_eq!(cut.completed, 1);
    }

    #[test]
    fn a_wrong_value_and_a_refusal_end_the_run() {
        let (mut data, asked) = (DATA, asked());
        let wrong = data.parse(MeasuredOp::Get, &answer(&[(0, 9, Status::Ok)]), &asked);
        assert!(wrong.unwrap_err().to_string().ends_with("key number 5"));
        let absent = data.parse(MeasuredOp::Get, &answer(&[(0, 5, Status::Absent)]), &asked);
        assert_eq!(absent.unwrap_err().to_string(), "answered Absent");
    }

    #[test]
    fn the_echo_has_the_sizes_of_a_read() {
        let (mut data, asked, mut out) = (DATA, asked(), Vec::new());
        data.encode(
            RequestBatch {
                op: MeasuredOp::Get,
                first: 0,
                count: 1,
            },
            &asked,
            &mut out,
        );
        assert_eq!(out.len(), EchoSizes::REQUEST as usize);
        assert_eq!(
            answer(&[(0, 5, Status::Ok)]).len(),
            EchoSizes::RESPONSE as usize
        );
    }
}
