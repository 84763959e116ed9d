//! A cluster in which each process has a machine of its own, with a disk and a power supply.
//!
//! Machines and processes have the same numbers: the coordinators come first, then the servers.

mod machine;
pub(crate) mod watchers;

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::Args;
use ramkeep_cluster::{ChildProcess, Cluster, ClusterDirectory, Planned};
use ramkeep_command_runtime::cluster::plan::{Host, plan_cluster};
use ramkeep_command_runtime::{Failure, Global, Printer, Size, SuspicionArgs, UpArgs};
use rustix::process::Signal;
use tokio::task::JoinSet;

use super::ports::free_ports;
use super::workload::ClusterAccess;
pub(crate) use machine::DrillMachine;

/// Bytes of a disk beyond three times an even share of the copies. Only used blocks take memory.
const SPARE_DISK: u64 = 1 << 30;

/// The `--backup-wait` of `ramkeep coordinator`.
const DEFAULT_BACKUP_WAIT: Duration = Duration::from_secs(2);

/// Flags of the drills with disks.
#[derive(Clone, Debug, Args)]
pub(crate) struct SiteFlags {
    /// Processes with a master and a backup each
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(4..=32))]
    pub(crate) servers: u32,
    /// Data to load, in values of 200 to 32,000 bytes
    #[arg(long, default_value = "4MiB")]
    pub(crate) size: Size,
    /// Memory of each master
    #[arg(long, default_value = "32MiB")]
    pub(crate) memory: Size,
    /// Memory of each backup for replicas that are on its disk [default: no limit]
    #[arg(long, value_name = "SIZE")]
    pub(crate) replica_memory: Option<Size>,
    #[command(flatten)]
    pub(crate) suspicion: SuspicionArgs,
}

/// Additional settings of one round.
#[derive(Clone, Debug, Default)]
pub(crate) struct SiteSetup {
    pub(crate) coordinator_flags: Vec<String>,
    pub(crate) server_flags: Vec<String>,
    /// Bytes that each server's disk writes in a second, until the first reboot.
    pub(crate) disk_rate: Option<u64>,
    /// The hosts of the processes. Without any, they use the loopback.
    pub(crate) hosts: Vec<Host>,
    /// The directories of the authority and of the clients' certificate, which hosts need.
    pub(crate) certificates: Option<(PathBuf, PathBuf)>,
    /// Environment variables as `NAME=VALUE`, each with the number of its process.
    pub(crate) variables: Vec<(usize, String)>,
    /// Whether balancing stays on, and `--backup-wait` is that of `coordinator` instead of `up`.
    pub(crate) has_default_settings: bool,
}

/// The running cluster and its machines.
pub(crate) struct Site {
    /// The machines. They are dropped first, because a process cannot exit while its disk is
    /// frozen.
    pub(crate) machines: Vec<DrillMachine>,
    pub(crate) cluster: Cluster,
    pub(crate) access: ClusterAccess,
}

impl Site {
    /// Fails with advice unless this process can make machines.
    pub(crate) fn check_possible() -> Result<(), Failure> {
        let root = ClusterDirectory::open(None, 0)?;
        let mut planned = Planned {
            program: None,
            arguments: Vec::new(),
            directory: root.directory("trial")?,
            namespace: None,
            longest_seal: Duration::ZERO,
        };
        let made = DrillMachine::make(&mut planned, SPARE_DISK).map(drop);
        let needs = "this drill needs root, loop devices, util-linux and mkfs.ext4";
        made.map_err(|failure| failure.within(needs))
    }

    /// Boots the machines, and waits until the cluster is in service.
    pub(crate) async fn start(
        flags: &SiteFlags,
        setup: &SiteSetup,
        global: &Global,
    ) -> Result<Self, Failure> {
        let mut up = UpArgs { servers: flags.servers, port: free_ports()?, ..UpArgs::default() };
        up.memory = flags.memory;
        up.settings.suspicion = flags.suspicion;
        let mut access = ClusterAccess::default();
        (up.authority, access.credentials.certificate) = setup.certificates.clone().unzip();
        if setup.has_default_settings {
            up.settings.backup_wait = DEFAULT_BACKUP_WAIT;
        }
        let mut plan = plan_cluster(&up, global, &setup.hosts)?;
        Printer::new(global.json).warn_if_unoptimised("drill");
        let mut machines = Vec::new();
        for planned in &mut plan.coordinators {
            let more = setup.coordinator_flags.iter();
            planned.arguments.extend(more.map(Into::into));
            machines.push(DrillMachine::make(planned, SPARE_DISK)?);
        }
        let bytes = SPARE_DISK + 3 * u64::from(up.settings.replicas) * up.memory.0;
        for planned in &mut plan.servers {
            let more = setup.server_flags.iter();
            planned.arguments.extend(more.map(Into::into));
            let replica_memory = flags.replica_memory.map(|size| size.0.to_string());
            planned.optional("--replica-memory", replica_memory);
            let mut machine = DrillMachine::make(planned, bytes)?;
            if let Some(rate) = setup.disk_rate {
                machine.throttle(rate, None)?;
            }
            machines.push(machine);
        }
        for (process, variable) in &setup.variables {
            let mut all = plan.coordinators.iter_mut().chain(&mut plan.servers);
            // The program is `env`, whose first argument names the process.
            all.nth(*process).expect("it is planned").arguments.insert(1, variable.into());
        }
        let cluster = Cluster::start(plan, |_| {}).await?;
        if !setup.has_default_settings {
            cluster.stop_balancing().await?;
        }
        access.addresses.clone_from(&cluster.addresses);
        Ok(Self { machines, cluster, access })
    }

    /// The number of the first server's machine.
    pub(crate) fn first_server(&self) -> usize {
        self.cluster.coordinators.len()
    }

    /// The process of a machine.
    pub(crate) fn process(&mut self, machine: usize) -> &mut ChildProcess {
        match machine.checked_sub(self.first_server()) {
            Some(server) => &mut self.cluster.servers[server],
            None => &mut self.cluster.coordinators[machine],
        }
    }

    /// The machines whose processes run.
    pub(crate) fn running(&mut self) -> Vec<usize> {
        let all = 0..self.machines.len();
        all.filter(|at| self.process(*at).ended().is_none()).collect()
    }

    /// Cuts the power of these machines at once, and returns the time just before that.
    pub(crate) async fn cut_power(&mut self, machines: &[usize]) -> Result<SystemTime, Failure> {
        for &at in machines {
            self.machines[at].write_canary()?;
        }
        let mut running = self.running();
        running.retain(|at| machines.contains(at));
        let cut = SystemTime::now();
        // The processes go first, because a machine without power sees no error of its disk.
        for &at in &running {
            self.process(at).signal(Signal::KILL)?;
        }
        for &at in machines {
            self.machines[at].cut_off_disk()?;
        }
        for &at in machines {
            self.machines[at].unthrottle()?;
            self.process(at).kill().await?;
        }
        Ok(cut)
    }

    /// Starts each process that is down, after the pause that `pause` draws for it.
    pub(crate) async fn restart_stopped(
        &mut self,
        mut pause: impl FnMut() -> Duration,
    ) -> Result<(), Failure> {
        let first_server = self.first_server();
        let cluster = &mut self.cluster;
        let all = cluster.coordinators.drain(..);
        let mut starting = JoinSet::new();
        for (at, mut process) in all.chain(cluster.servers.drain(..)).enumerate() {
            let pause = process.ended().map(|_| pause());
            if pause.is_some() && at >= first_server {
                cluster.gone.insert(process.announcement.id);
            }
            starting.spawn(async move {
                let Some(pause) = pause else {
                    return (at, process, Ok(()));
                };
                tokio::time::sleep(pause).await;
                let started = process.restart().await;
                (at, process, started)
            });
        }
        let mut all = starting.join_all().await;
        all.sort_unstable_by_key(|(at, ..)| *at);
        let mut outcome = Ok(());
        for (at, process, started) in all {
            if at < first_server {
                cluster.coordinators.push(process);
            } else {
                cluster.servers.push(process);
            }
            outcome = outcome.and(started);
        }
        Ok(outcome?)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for process in self.cluster.coordinators.iter().chain(&self.cluster.servers) {
            // This fails only if the process has already exited.
            let _ = process.signal(Signal::KILL);
        }
    }
}
