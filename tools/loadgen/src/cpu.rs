//! Measures the CPU time of the benchmark, and of the store's processes on this machine.

use std::ops::Range;
use std::time::Duration;

use ramkeep_cluster::{ChildProcess, Cluster, cpu_time};
use ramkeep_command_runtime::Failure;
use rustix::time::ClockId;

use crate::clock;

/// The ids of a store's processes.
#[derive(Debug)]
pub(crate) struct StoreProcesses {
    servers: Vec<u32>,
    coordinators: Vec<u32>,
}

impl StoreProcesses {
    /// The processes of a temporary cluster, and the servers that `--server-pids` has `named`.
    pub(crate) fn new(cluster: Option<&Cluster>, named: &[u32]) -> Result<Self, Failure> {
        for pid in named {
            cpu_time(&[*pid]).map_err(|error| {
                Failure::usage(format_args!("--server-pids: cannot watch process {pid}: {error}"))
            })?;
        }
        let mut all = Self { servers: named.to_vec(), coordinators: Vec::new() };
        if let Some(cluster) = cluster {
            all.servers.extend(cluster.servers.iter().filter_map(ChildProcess::pid));
            all.coordinators.extend(cluster.coordinators.iter().filter_map(ChildProcess::pid));
        }
        Ok(all)
    }

    /// Waits until `time` is over. Returns the cores that each group of processes has used in it.
    pub(crate) async fn busy_cores(&self, time: &Range<Duration>) -> Vec<(String, f64)> {
        let own_time = || vec![Some(clock::read_clock(ClockId::ProcessCPUTime))];
        let times = |pids: &[u32]| Vec::from_iter(pids.iter().map(|pid| cpu_time(&[*pid]).ok()));
        let (own, servers, coordinators) = tokio::join!(
            cores_during(time, own_time),
            cores_during(time, || times(&self.servers)),
            cores_during(time, || times(&self.coordinators)),
        );
        let sum = |cores: &[f64]| (!cores.is_empty()).then(|| cores.iter().sum());
        let groups = [
            ("bench", sum(&own)),
            ("servers", sum(&servers)),
            ("busiest_server", servers.iter().copied().reduce(f64::max)),
            ("coordinators", sum(&coordinators)),
        ];
        groups.into_iter().filter_map(|(who, cores)| Some((who.to_owned(), cores?))).collect()
    }
}

/// The cores that each process has used. Empty if one has ended, because the sum would be too low.
async fn cores_during(
    time: &Range<Duration>,
    cpu_times: impl Fn() -> Vec<Option<Duration>>,
) -> Vec<f64> {
    tokio::time::sleep(time.start.saturating_sub(clock::now())).await;
    let before = cpu_times();
    tokio::time::sleep(time.end.saturating_sub(clock::now())).await;
    let cores = before.into_iter().zip(cpu_times()).map(|(before, after)| {
        Some(after?.checked_sub(before?)?.div_duration_f64(time.end - time.start))
    });
    cores.collect::<Option<_>>().unwrap_or_default()
}
