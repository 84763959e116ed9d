//! One machine fails and returns.

use std::time::{Duration, Instant};

use clap::ValueEnum;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_cluster::{ChildProcess, Cluster, ClusterDirectory};
use ramkeep_command_runtime::Failure;
use ramkeep_monitor::adoptions::adopted;
use ramkeep_monitor::health::{Evidence, Expectations, evaluate};
use ramkeep_wire::ListVersion;
use ramkeep_wire::coordinator::{ClusterStatus, ServerState};
use ramkeep_wire::plural;
use rustix::process::Signal;

use crate::harness::binary::DrillBinary;
use crate::harness::counts::ms;
use crate::harness::down::Down;
use crate::harness::fill::ClusterMemory;
use crate::harness::healing::newest_list;
use crate::harness::report::{Facts, facts};
use crate::harness::testbed::Testbed;

/// Polling interval for the status.
const POLL_INTERVAL: Duration = Duration::from_millis(30);
/// Minimum rate of copies and moves, in bytes per second. It extends timeouts in proportion to the data.
const MIN_COPY_RATE: u64 = 1 << 20;

/// How a machine fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum MachineFault {
    /// Its processes are killed, and start again later
    Kill,
    /// Its processes fall silent, and continue later
    Hang,
    /// Its processes fall silent, and start again later. Their frames are gone, as in tmpfs
    Off,
    /// Its processes get SIGTERM, and start again at once. No snapshot is taken
    Restart,
    /// The processes of all machines are killed, and start again at once
    Cold,
    /// Its port, a link, a disk or its clock fails, each in a fresh cluster. Needs root, iproute2,
    /// util-linux, mkfs.ext4 and faketime
    Sick,
}

impl MachineFault {
    fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Hang => "hang",
            Self::Sick => "sick",
            Self::Off => "off",
            Self::Restart => "restart",
            Self::Cold => "cold",
        }
    }

    fn signal(self) -> Signal {
        match self {
            Self::Sick => unreachable!("a sickness has a drill of its own"),
            Self::Kill | Self::Cold => Signal::KILL,
            Self::Hang | Self::Off => Signal::STOP,
            Self::Restart => Signal::TERM,
        }
    }
}

/// A turn of the drill.
pub(super) struct MachineLoss {
    /// The index of the machine.
    pub(super) machine: usize,
    pub(super) machines: usize,
    /// The servers of each process.
    pub(super) instances: usize,
    pub(super) fault: MachineFault,
}

impl MachineLoss {
    /// Causes the loss, and waits until the cluster is whole and even again.
    pub(super) async fn play(&self, testbed: &mut Testbed) -> Result<Facts, Failure> {
        let number = self.machine + 1;
        let before = testbed.cluster.leader().await?.status;
        let servers = self.server_ids(&mut testbed.cluster, &before);
        for server in &servers {
            testbed.until_standby(*server).await?;
        }
        let had_leader = testbed.cluster.leader().await?.status.leader.0 as usize == number;

        let failed = Instant::now();
        self.processes(&mut testbed.cluster)
            .try_for_each(|process| process.signal(self.fault.signal()))?;
        testbed.cluster.gone.extend(&servers);
        if self.fault == MachineFault::Cold {
            testbed.cluster.gone.extend(before.servers.iter().map(|it| it.entry.server.0));
            testbed.cluster.kill_everything().await?;
            testbed.cluster.restart_everything().await?;
        }
        testbed.timeline.record(failed, format_args!("{} of machine {number}", self.fault.name()));
        let served = until(testbed, |status| {
            let down = Down::of(status, &testbed.cluster.gone);
            (!down.is_empty()).then(|| {
                format!(
                    "{} down: {}",
                    plural::count_with(down.count(), "tablet is", "tablets are"),
                    down.reasons()
                )
            })
        })
        .await?;
        testbed.workload.progress(|_| true).await?;
        let outage = longest_outage(testbed, failed);
        let resumed = Instant::now();

        let snapshot = match self.fault {
            MachineFault::Restart | MachineFault::Cold => None,
            _ => Some(take_snapshot(testbed).await?),
        };
        let returned = Instant::now();
        self.bring_back(&mut testbed.cluster).await?;
        testbed.timeline.record(returned, format_args!("machine {number} returns"));
        until_whole(testbed, &before, self.instances).await?;
        let whole = returned.elapsed();
        until(testbed, |status| {
            (ClusterMemory::of(status).uneven() > 0).then(|| "the masters are not even".to_owned())
        })
        .await?;
        Ok(facts! {
            machine: number,
            fault: self.fault.name(),
            had_leader: had_leader,
            takeovers: adopted(&served).count(),
            outage_ms: ms(outage),
            snapshot_ms: snapshot.map(ms),
            whole_ms: ms(whole),
            later_stall_ms: ms(longest_outage(testbed, resumed)),
        })
    }

    /// The machine's coordinator, if it has one, and its servers.
    fn processes<'a>(
        &self,
        cluster: &'a mut Cluster,
    ) -> impl Iterator<Item = &'a mut ChildProcess> + use<'a> {
        let servers = cluster.servers.iter_mut().skip(self.machine).step_by(self.machines);
        cluster.coordinators.get_mut(self.machine).into_iter().chain(servers)
    }

    /// The ids of its servers. One that has hung continues under another id than it has announced.
    fn server_ids(&self, cluster: &mut Cluster, status: &ClusterStatus) -> Vec<u64> {
        let addresses = Vec::from_iter(self.processes(cluster).map(|process| process.address()));
        let up = status
            .servers
            .iter()
            .map(|report| &report.entry)
            .filter(|entry| entry.state == ServerState::Up);
        // Instances share the host of their process.
        let place = |address: &str| match self.instances {
            1 => address.to_owned(),
            _ => address.split(':').take(1).collect(),
        };
        up.filter(|entry| {
            entry.addresses.iter().any(|own| addresses.iter().any(|it| place(it) == place(own)))
        })
        .map(|entry| entry.server.0)
        .collect()
    }

    async fn bring_back(&self, cluster: &mut Cluster) -> Result<(), Failure> {
        if self.fault == MachineFault::Cold {
            return Ok(());
        } else if self.fault == MachineFault::Hang {
            return Ok(self
                .processes(cluster)
                .try_for_each(|process| process.signal(Signal::CONT))?);
        }
        for process in self.processes(cluster) {
            match self.fault {
                MachineFault::Restart => process.terminate().await,
                _ => process.kill().await?,
            }
        }
        if self.fault == MachineFault::Off {
            for server in cluster.servers.iter().skip(self.machine).step_by(self.machines) {
                let directory = server.directory();
                std::fs::remove_dir_all(directory)
                    .map_err(|error| Failure::new(error).within(directory.display()))?;
            }
        }
        for process in self.processes(cluster) {
            process.restart().await?;
        }
        Ok(())
    }
}

/// The longest outage that has ended since then.
fn longest_outage(testbed: &Testbed, since: Instant) -> Duration {
    let all = testbed.workload.shared.outages.all();
    all.iter()
        .filter(|outage| outage.to > since)
        .map(|outage| outage.length())
        .max()
        .unwrap_or_default()
}

/// Takes a snapshot and discards it. Returns how long that took.
async fn take_snapshot(testbed: &Testbed) -> Result<Duration, Failure> {
    let began = Instant::now();
    let root = ClusterDirectory::open(None, 2 * testbed.workload.shared.bytes)?;
    let store = root.directory("snapshots")?;
    DrillBinary::OWN
        .json(&testbed.access, &["snapshot", "create", &store.to_string_lossy()])
        .await?;
    Ok(began.elapsed())
}

/// Waits until all servers are up, and all data has its copies. `before` is a status from before the loss.
async fn until_whole(
    testbed: &Testbed,
    before: &ClusterStatus,
    instances: usize,
) -> Result<(), Failure> {
    let expected = Expectations {
        servers: Some(testbed.cluster.servers.len() * instances),
        stopped: &[],
        list: ListVersion(newest_list(before) + 1),
        slot: Some(testbed.cluster.all_caught_up().await?.decided),
        waited: None,
    };
    until(testbed, |status| evaluate(&Evidence::of_status(status, expected)).unhealed()).await?;
    testbed.timeline.record(Instant::now(), "whole");
    Ok(())
}

/// Polls the leader's status until nothing is `missing` in it.
async fn until(
    testbed: &Testbed,
    missing: impl Fn(&ClusterStatus) -> Option<String>,
) -> Result<ClusterStatus, Failure> {
    let began = Instant::now();
    let timeout = WAIT_TIMEOUT + Duration::from_secs(testbed.workload.shared.bytes / MIN_COPY_RATE);
    loop {
        let status = testbed.cluster.leader().await?.status;
        match missing(&status) {
            None => return Ok(status),
            Some(why) if began.elapsed() > timeout => {
                return Err(Failure::new(format_args!("after {timeout:?}, {why}")));
            }
            Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
