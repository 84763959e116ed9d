//! etcd: members on loopback, as the distribution's package has it, and a `Put` to the leader.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::pin::Pin;
use std::time::Duration;

use ramkeep_benches::process::{Cores, installed, spawn};
use ramkeep_benches::{BenchResult, System};
use ramkeep_cluster::blocking::{Supervised, eventually, free_address};
use tokio::runtime::Runtime;

use crate::engine::{CommandIssuer, ConsensusGroup, NewWorker, Syncs, fresh_bytes};
use crate::grpc::{GrpcChannel, Value, append_bytes, fields};

const PUT: &str = "/etcdserverpb.KV/Put";
/// How long the metrics page may take.
const METRICS_WITHIN: Duration = Duration::from_secs(5);

/// A running group.
pub(crate) struct Etcd<'r> {
    members: Vec<Supervised>,
    leader: SocketAddr,
    runtime: &'r Runtime,
}

impl<'r> Etcd<'r> {
    /// Starts the members, and waits until one leads. Addresses and names are set, everything else
    /// is as the defaults are.
    pub(crate) fn start(members: u8, runtime: &'r Runtime) -> BenchResult<Self> {
        let program = installed("etcd")?;
        let mut clients = Vec::new();
        let mut peers = Vec::new();
        for _ in 0..members {
            clients.push(free_address()?);
            peers.push(free_address()?);
        }
        let cluster = (1..).zip(&peers).map(|(id, at)| format!("m{id}=http://{at}"));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        let mut children = Vec::new();
        for ((id, at), peer) in (1..).zip(&clients).zip(&peers) {
            let args = format!(
                "--name m{id} --data-dir etcd-{id} --logger zap --log-outputs etcd-{id}.log \
                 --listen-client-urls http://{at} --advertise-client-urls http://{at} \
                 --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer} \
                 --initial-cluster {cluster} --initial-cluster-state new"
            );
            children.push(spawn(Cores::choose(false)?, &program, &args)?);
        }
        let leads = |at: &&SocketAddr| metrics(**at, ["etcd_server_is_leader"]).ok() == Some([1.0]);
        let leader = eventually("an etcd member to lead", || clients.iter().find(leads))?;
        Ok(Self { members: children, leader: *leader, runtime })
    }
}

impl System for Etcd<'_> {
    type Connection = NewWorker;

    fn name(&self) -> &'static str {
        "etcd"
    }

    fn pids(&self) -> Vec<u32> {
        self.members.iter().map(Supervised::pid).collect()
    }

    fn connect(&self) -> BenchResult<NewWorker> {
        let channel = self.runtime.block_on(GrpcChannel::connect(self.leader))?;
        Ok(Box::new(move || Box::new(Putter::new(channel.clone()))))
    }
}

impl ConsensusGroup for Etcd<'_> {
    fn syncs(&self) -> BenchResult<Option<Syncs>> {
        let [count, seconds] = metrics(
            self.leader,
            [
                "etcd_disk_wal_fsync_duration_seconds_count",
                "etcd_disk_wal_fsync_duration_seconds_sum",
            ],
        )?;
        Ok(Some(Syncs { count, seconds }))
    }
}

/// What a member has counted under these names.
fn metrics<const N: usize>(address: SocketAddr, names: [&str; N]) -> BenchResult<[f64; N]> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(METRICS_WITHIN))?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    let mut found = [0.0; N];
    for (number, name) in found.iter_mut().zip(names) {
        let line = page.lines().find_map(|line| line.strip_prefix(name));
        let line = line.ok_or_else(|| format!("etcd's metrics lack {name}"))?;
        *number = line.trim().parse()?;
    }
    Ok(found)
}

/// The revision in the header of a `PutResponse`.
fn revision(put: &[u8]) -> Option<u64> {
    let header = fields(put).find_map(|(field, value)| match value {
        Value::Bytes(header) if field == 1 => Some(header),
        _ => None,
    });
    fields(header?).find_map(|(field, value)| match value {
        Value::Number(revision) if field == 3 => Some(revision),
        _ => None,
    })
}

/// Puts one value after the other under a key of its own.
struct Putter {
    channel: GrpcChannel,
    key: [u8; 16],
    message: Vec<u8>,
    revision: u64,
}

impl Putter {
    fn new(channel: GrpcChannel) -> Self {
        Self { channel, key: fresh_bytes(), message: Vec::new(), revision: 0 }
    }

    async fn put(&mut self) -> BenchResult<()> {
        self.message.clear();
        append_bytes(&mut self.message, 1, &self.key);
        append_bytes(&mut self.message, 2, &fresh_bytes());
        let answer = self.channel.call(PUT, &self.message).await?;
        let revision = revision(&answer).ok_or("an answer to a put without a revision")?;
        if revision <= self.revision {
            return Err("a put whose revision is not new".into());
        }
        self.revision = revision;
        Ok(())
    }
}

impl CommandIssuer for Putter {
    fn command(&mut self) -> Pin<Box<dyn Future<Output = BenchResult<()>> + Send + '_>> {
        Box::pin(self.put())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_is_answered_with_its_revision() {
        // A header with cluster 1, member 2, revision 300, term 4.
        let message = [0x0a, 9, 0x08, 1, 0x10, 2, 0x18, 0xac, 0x02, 0x20, 4];
        assert_eq!(revision(&message), Some(300));
        assert_eq!(revision(&[]), None);
    }
}
