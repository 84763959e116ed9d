//! The machines of a benchmark, and the cluster that runs on them.
//!
//! # Invariants
//! 1. This program and the fronts run on the host [`CLIENTS`].
//! 2. Host N has server N, and coordinator N.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use ramkeep_client::{Client, PollMode};
use ramkeep_cluster::{Cluster, ClusterDirectory};
use ramkeep_command_runtime::cluster::plan::{Host, plan_cluster, plan_front};
use ramkeep_command_runtime::network::{LinkShape, NamespaceNetwork};
use ramkeep_command_runtime::{Global, UpArgs, authority};
use ramkeep_wire::Role;

use crate::BenchResult;
use crate::cluster::program;

/// The host of the clients and the fronts.
pub const CLIENTS: usize = 0;
/// The hosts of the servers.
pub const SERVERS: RangeInclusive<usize> = 1..=3;

/// The network, and the certificates of its machines.
pub struct EmulatedRegion {
    pub network: NamespaceNetwork,
    files: PathBuf,
    _directory: ClusterDirectory,
}

impl EmulatedRegion {
    pub fn make() -> BenchResult<Self> {
        let network = NamespaceNetwork::make(SERVERS.end() + 1)?;
        network.namespace(CLIENTS).enter()?;
        let directory = ClusterDirectory::open(None, 0)?;
        let files = directory.directory("files")?;
        let issuer = files.join("authority");
        authority::make_authority(&issuer)?;
        authority::certify(&issuer, Role::Operator, "bench", 1, &files.join("bench"))?;
        Ok(Self { network, files, _directory: directory })
    }

    /// Fits a cluster to these machines. Returns the hosts of its processes.
    pub fn place(&self, up: &mut UpArgs) -> Vec<Host> {
        up.servers = SERVERS.count() as u32;
        up.coordinators = up.servers;
        up.authority = Some(self.files.join("authority"));
        SERVERS.chain(SERVERS).map(|host| self.network.host(host)).collect()
    }

    /// The directory of an operator's certificate.
    pub fn certificate(&self) -> PathBuf {
        self.files.join("bench")
    }

    /// Starts a new cluster without balancing, on links of this shape.
    pub async fn start(&mut self, shape: LinkShape, fronts: usize) -> BenchResult<Cluster> {
        self.network.shape(shape)?;
        let mut up = UpArgs { port: 0, ..UpArgs::default() };
        let hosts = self.place(&mut up);
        let global = Global::default();
        let mut plan = plan_cluster(&up, &global, &hosts)?;
        for _ in 0..fronts {
            plan_front(&up, &global, 0, &mut plan)?;
        }
        for process in plan.coordinators.iter_mut().chain(&mut plan.servers).chain(&mut plan.fronts)
        {
            process.program = Some(program()?);
        }
        let cluster = Cluster::start(plan, |_| {}).await?;
        cluster.stop_balancing().await?;
        Ok(cluster)
    }

    /// A client that leaves the cores to the cluster while it waits.
    pub async fn connect(&self, cluster: &Cluster) -> BenchResult<Client> {
        let builder = Client::builder().coordinators(cluster.addresses.clone());
        let builder = builder.certificate(self.certificate()).poll_mode(PollMode::Never);
        Ok(builder.connect().await?)
    }
}
