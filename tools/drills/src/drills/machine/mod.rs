//! `drill machine`: whole machines of a well-filled cluster fail in turn, under a verified workload.

mod loss;
mod sick;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use ramkeep_command_runtime::cluster::plan::Host;
use ramkeep_command_runtime::{DEFAULT_REPLICAS, Failure, Size, SuspicionArgs, units};

use self::loss::{MachineFault, MachineLoss};
use crate::harness::fill::parse_share;
use crate::harness::flags::{CommonFlags, DrillClusterFlags};
use crate::harness::picture;
use crate::harness::report::{Report, facts, line, named};
use crate::harness::testbed::{DrillSetup, Round, Testbed};
use crate::harness::workload::Amount;

/// The first machines run a coordinator each.
const COORDINATORS: u32 = 3;
/// A signal that stops a parent does not reach its children, so a machine with instances cannot hang.
const FAULTS_OF_INSTANCES: [MachineFault; 3] =
    [MachineFault::Kill, MachineFault::Restart, MachineFault::Cold];

/// The end of the `--help` text.
const AFTER_HELP: &str = "\
A machine is a failure domain of processes on this host. The first three have a coordinator. While a machine is \
away, the drill takes a snapshot. The next one fails when the cluster is whole and even again. Operations have the \
default deadline. JSON: unavailable_ms (the longest outage), and losses (for each: machine, fault, had_leader, \
takeovers, outage_ms, snapshot_ms, whole_ms from its return, and later_stall_ms). An outage or a stall below \
100 ms counts as 0.

With --faults sick, a machine has a network and disks of its own, and another one is lost once the cluster is \
whole again. The workload writes --fill of one master's memory, in values of 200 to 32,000 bytes, and --within is \
5s. JSON: each (with sickness, status, unavailable_ms and whole_ms), faults_unnamed, wrong_verdicts, \
expired_early and needless_crashes.";

/// Flags of `drill machine`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct MachineArgs {
    /// Machines of the cluster
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(3..=16))]
    machines: u32,
    /// Servers on each machine
    #[arg(long, value_name = "SERVERS", default_value_t = 1, value_parser = value_parser!(u32).range(1..=4))]
    servers_each: u32,
    /// Give each machine one process with this `--instances`. The faults are then kill, restart and cold
    #[arg(long, value_name = "N", env = "RAMKEEP_MACHINE_INSTANCES", conflicts_with_all = ["servers_each", "faults"], value_parser = value_parser!(u32).range(2..=4))]
    instances: Option<u32>,
    /// How the machines fail, in turn. Each machine and each of these faults gets a turn
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill,hang,off,restart")]
    faults: Vec<MachineFault>,
    /// Memory of each master
    #[arg(long, default_value = "256MiB")]
    memory: Size,
    /// Load objects until they take this share of the masters' usable memory
    #[arg(long, value_name = "SHARE", default_value = "0.5", value_parser = parse_share)]
    fill: f64,
    /// Bytes of a value
    #[arg(long, value_name = "BYTES", default_value_t = 1_000, value_parser = value_parser!(u32).range(32..=100_000))]
    value_size: u32,
    /// Fail if keys are unavailable for longer than this
    #[arg(long, value_name = "TIME", env = "RAMKEEP_MACHINE_WITHIN", value_parser = units::duration)]
    within: Option<Duration>,
    #[command(flatten)]
    suspicion: SuspicionArgs,
    /// Draw throughput, latency and what happened when into this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

impl MachineArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        if self.faults.contains(&MachineFault::Sick) {
            if self.faults.len() > 1 || self.servers_each > 1 || self.svg.is_some() {
                return Err(Failure::usage(
                    "--faults sick goes with no other fault, and with neither --servers-each nor --svg",
                ));
            }
            return sick::run(self, round).await;
        }
        let mut testbed = Testbed::begin("machine", round, self.setup()?).await?;
        let machines = self.machines as usize;
        round.timeline.title(format_args!("{machines} machines, {:.0} % full", self.fill * 100.0));
        tokio::time::sleep(picture::BEFORE).await;
        let faults = if self.instances.is_some() { &FAULTS_OF_INSTANCES } else { &self.faults[..] };
        let mut losses = Vec::new();
        for turn in 0..machines.max(faults.len()) {
            let loss = MachineLoss {
                machine: turn % machines,
                machines,
                instances: self.instances.unwrap_or(1) as usize,
                fault: faults[turn % faults.len()],
            };
            let facts = loss.play(&mut testbed).await?;
            round.timeline.print(line(&facts));
            losses.push(serde_json::Map::from_iter(named(facts)));
        }
        let longest =
            losses.iter().filter_map(|loss| loss["outage_ms"].as_f64()).fold(0.0, f64::max);
        testbed.report.add(facts! { unavailable_ms: longest, losses: losses });
        let mut report = testbed.finish().await?;
        report.limit_outage(self.within);
        Ok(report)
    }

    fn setup(&self) -> Result<DrillSetup, Failure> {
        let capacity = f64::from(self.machines - 1) / f64::from(self.machines);
        if self.fill >= capacity {
            return Err(Failure::usage(format_args!(
                "--fill: from {capacity:.2} on, the other machines have no room for the data of one; lower it, or raise --machines"
            )));
        }
        let cluster = DrillClusterFlags {
            coordinators: COORDINATORS,
            servers: self.machines * self.servers_each,
            replicas: DEFAULT_REPLICAS,
            suspicion: self.suspicion,
            prefault: false,
        };
        let common = CommonFlags {
            cluster,
            size: Size(0),
            memory: Some(Size(self.memory.0.saturating_mul(self.instances.unwrap_or(1).into()))),
            svg: self.svg.clone(),
        };
        let mut setup = common.setup(0, 0)?;
        let size = self.value_size as usize;
        setup.data.amount = Amount::Room(self.fill);
        setup.data.sizes = size..=size;
        setup.data.written = size;
        setup.keeps_balancing = true;
        if let Some(instances) = self.instances {
            setup.instances = instances;
            // Each machine has an address of its own, on which the ports of its instances count up.
            let host = |machine: u32| Host {
                ip: Ipv4Addr::new(127, 0, 0, 1 + machine as u8),
                namespace: None,
            };
            setup.hosts =
                (0..COORDINATORS).map(|_| host(0)).chain((1..=self.machines).map(host)).collect();
        }
        setup.domains = (1..=self.machines).map(|number| format!("machine-{number}")).collect();
        Ok(setup)
    }
}
