//! The common parts of all drills: a cluster, a verified workload and a report.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use paxos::rng::SplitMix;
use ramkeep_cluster::{Cluster, ClusterDirectory, Planned};
use ramkeep_command_runtime::cluster::plan::{Host, plan_cluster};
use ramkeep_command_runtime::{Failure, Global, Printer, Size, UpArgs, authority, machine, svg};
use ramkeep_wire::Role;
use ramkeep_wire::coordinator::{ServerReport, ServerState};

use super::counts::{Tally, ms};
use super::down::Down;
use super::flags::CommonFlags;
use super::picture;
use super::ports::free_ports;
use super::report::{Report, facts};
use super::timeline::Timeline;
use super::workload::{
    AllowedLoss, Amount, ClusterAccess, DEFAULT_DEADLINE, DataSet, RECOVERY_DEADLINE,
    VerifiedWorkload, read_back,
};

/// Maximum bytes of log per byte of loaded data, including keys and headers.
const LOAD_AMPLIFICATION: u64 = 2;
/// The least bytes of an object's header, key and completion in the log.
const ENTRY_OVERHEAD: u64 = 60;
/// The least bytes of an object in the indexes of its master and its standby.
const INDEX_BYTES: u64 = 24;
/// Bytes of log that the workload writes to one master in a second, at most.
const WRITES_PER_SECOND: u64 = 256 << 10;
/// The room for objects is at least this share of a master's memory.
const MIN_ROOM_SHARE: f64 = 0.5;
/// Minimum memory of a master.
pub(crate) const MIN_MEMORY: u64 = 128 << 20;

/// One round of a drill.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round<'a> {
    pub(crate) global: &'a Global,
    pub(crate) timeline: Timeline,
    /// The seed of the drill's random choices.
    pub(crate) seed: u64,
}

/// The configuration of a drill's cluster and workload.
#[derive(Debug)]
pub(crate) struct DrillSetup {
    pub(crate) cluster: UpArgs,
    pub(crate) data: DataSet,
    /// How long an operation may wait.
    deadline: Duration,
    kills_masters: bool,
    /// The last process is ended before data is loaded, to join later.
    pub(crate) sets_one_aside: bool,
    /// Further servers that are planned, but not started.
    pub(crate) spares: u32,
    /// Balancing stays as a new cluster has it. Otherwise it is turned off, so that each key stays
    /// with its first owner until a fault.
    pub(crate) keeps_balancing: bool,
    /// The binary that the processes begin with. `None` for that of the drill.
    pub(crate) program: Option<PathBuf>,
    /// Where the processes run; without any, on loopback.
    pub(crate) hosts: Vec<Host>,
    /// The failure domains, to which the servers are dealt in turn. Without any, all are in one.
    pub(crate) domains: Vec<String>,
    /// The `--instances` of each server.
    pub(crate) instances: u32,
    /// The namespace and the credentials of the clients.
    pub(crate) clients: ClusterAccess,
    svg: Option<PathBuf>,
}

impl DrillSetup {
    /// Refuses data that cannot fit. It counts only the load, so a drill that could pass is not refused.
    fn check_memory(&self, frames: &Path) -> Result<(), Failure> {
        let UpArgs { servers, memory, settings, .. } = &self.cluster;
        let masters = Size(memory.0.saturating_mul((*servers).into()));
        let data = Size(match self.data.amount {
            Amount::Bytes(bytes) => bytes,
            Amount::Fill(share) => (masters.0 as f64 * share) as u64,
            Amount::Room(share) => (masters.0 as f64 * share * MIN_ROOM_SHARE) as u64,
        });
        if data > masters {
            return Err(Failure::usage(format_args!(
                "the drill loads {data}, but its masters have {masters}: lower --size, or raise --memory"
            )));
        }
        let copies = if machine::is_in_memory(frames) { settings.replicas.into() } else { 0 };
        // A share of the memory includes the headers and the index already.
        let objects = match self.data.amount {
            Amount::Bytes(bytes) => bytes / (*self.data.sizes.end() as u64).max(1),
            Amount::Fill(_) | Amount::Room(_) => 0,
        };
        let logs = data.0.saturating_add(objects.saturating_mul(ENTRY_OVERHEAD));
        let indexes = objects.saturating_mul(INDEX_BYTES);
        let stored = logs.saturating_mul(1 + copies).saturating_add(indexes);
        // The frames of a killed server and the copies of its log stay until their successors are whole.
        let repaired = stored / u64::from(*servers).max(1) * u64::from(self.kills_masters);
        let needed = Size(stored.saturating_add(repaired));
        match machine::available_memory() {
            Some(available) if needed > available => Err(Failure::usage(format_args!(
                "the drill needs more than {needed} of memory, but {available} are available: \
                 lower --size, --memory or --servers"
            ))),
            _ => Ok(()),
        }
    }

    /// Gives certificates to the processes, and one with this role to the clients, so that they can
    /// run on separate hosts. `root` keeps the files.
    pub(crate) fn certify(&mut self, root: &ClusterDirectory, role: Role) -> Result<(), Failure> {
        let (authority, own) = make_certificates(root, role)?;
        self.cluster.authority = Some(authority);
        self.clients.credentials.certificate = Some(own);
        Ok(())
    }
}

/// Makes an authority and a certificate for the drill's clients, and returns their directories.
pub(crate) fn make_certificates(
    root: &ClusterDirectory,
    role: Role,
) -> Result<(PathBuf, PathBuf), Failure> {
    let secrets = root.directory("secrets")?;
    let authority = secrets.join("authority");
    let own = secrets.join("client");
    authority::make_authority(&authority)?;
    authority::certify(&authority, role, "client", 1, &own)?;
    Ok((authority, own))
}

impl CommonFlags {
    /// A setup in which each master has memory for `seconds` of writes, and for `taken_over` bytes
    /// from crashed masters. `taken_over` is 0 if no master is killed.
    pub(crate) fn setup(&self, seconds: u64, taken_over: u64) -> Result<DrillSetup, Failure> {
        if self.cluster.coordinators < 3 {
            return Err(Failure::usage(
                "--coordinators: a drill needs 3 or 5, so that one can be lost",
            ));
        }
        let loaded = self.size.0 * LOAD_AMPLIFICATION / u64::from(self.cluster.servers.max(1));
        let usual = MIN_MEMORY + loaded + seconds * WRITES_PER_SECOND + taken_over;
        let mut cluster = UpArgs {
            coordinators: self.cluster.coordinators,
            servers: self.cluster.servers,
            ..UpArgs::default()
        };
        cluster.settings.replicas = self.cluster.replicas;
        cluster.settings.suspicion = self.cluster.suspicion;
        cluster.memory = self.memory.unwrap_or(Size(usual));
        cluster.resources.prefault = self.cluster.prefault;
        Ok(DrillSetup {
            cluster,
            data: DataSet::of(self.size.0),
            deadline: match taken_over {
                0 => DEFAULT_DEADLINE,
                _ => RECOVERY_DEADLINE,
            },
            kills_masters: taken_over > 0,
            sets_one_aside: false,
            spares: 0,
            keeps_balancing: false,
            program: None,
            hosts: Vec::new(),
            domains: Vec::new(),
            instances: 1,
            clients: ClusterAccess::default(),
            svg: self.svg.clone(),
        })
    }
}

/// A running drill.
pub(crate) struct Testbed {
    pub(crate) cluster: Cluster,
    /// The servers that a drill may start later.
    pub(crate) spares: Vec<Planned>,
    pub(crate) workload: VerifiedWorkload,
    pub(crate) timeline: Timeline,
    pub(crate) random: SplitMix,
    pub(crate) report: Report,
    /// The tablets that are down after the last fault.
    pub(crate) down: Down,
    /// The longest time from a fault until the cluster was whole.
    longest_repair: Option<Duration>,
    /// How clients reach the cluster.
    pub(crate) access: ClusterAccess,
    svg: Option<PathBuf>,
}

impl Testbed {
    /// Starts the cluster, loads the data, and lets the workload run.
    pub(crate) async fn begin(
        drill: &'static str,
        round: Round<'_>,
        mut setup: DrillSetup,
    ) -> Result<Self, Failure> {
        let timeline = round.timeline;
        svg::check_path(setup.svg.as_deref())?;
        setup.cluster.port = free_ports()?;
        setup.cluster.servers += setup.spares;
        let mut plan = plan_cluster(&setup.cluster, round.global, &setup.hosts)?;
        setup.check_memory(&plan.servers[0].directory)?;
        Printer::new(round.global.json).warn_if_unoptimised("drill");
        for planned in plan.coordinators.iter_mut().chain(&mut plan.servers) {
            planned.program.clone_from(&setup.program);
        }
        for (server, domain) in plan.servers.iter_mut().zip(setup.domains.iter().cycle()) {
            server.flag("--domain", domain);
        }
        for server in plan.servers.iter_mut().filter(|_| setup.instances > 1) {
            server.flag("--instances", setup.instances.to_string());
        }
        let starting = plan.servers.len() - setup.spares as usize;
        let spares = plan.servers.split_off(starting);
        let mut cluster = Cluster::start(plan, |_| {}).await?;
        // Only the first instance of each has announced itself so far.
        let all = starting * setup.instances as usize;
        let is_up = |server: &&ServerReport| server.entry.state == ServerState::Up;
        cluster
            .until("all servers are up", |it| it.servers.iter().filter(is_up).count() >= all)
            .await?;
        if !setup.keeps_balancing {
            cluster.stop_balancing().await?;
        }
        if setup.sets_one_aside {
            cluster.set_aside_last().await?;
        }
        timeline.print("cluster ready");
        let access = ClusterAccess { addresses: cluster.addresses.clone(), ..setup.clients };
        let workload = VerifiedWorkload::start(&access, &setup.data, setup.deadline).await?;
        let bytes = workload.shared.bytes;
        timeline.print(format_args!("{} loaded, workload runs", Size(bytes)));
        let mut report = Report::new(drill);
        report.add(facts! { objects: workload.shared.objects(), bytes: bytes });
        Ok(Self {
            cluster,
            spares,
            workload,
            timeline,
            random: SplitMix(round.seed),
            report,
            down: Down::default(),
            longest_repair: None,
            access,
            svg: setup.svg,
        })
    }

    /// Records that the cluster has become whole after the fault at `since`.
    pub(crate) fn record_repair(&mut self, since: Instant) {
        self.longest_repair = self.longest_repair.max(Some(since.elapsed()));
    }

    /// Stops the workload, reads back every served key, and returns the tally of all keys.
    pub(crate) async fn read_back(&mut self) -> Result<Tally, Failure> {
        if self.svg.is_some() {
            // The picture also shows some time after the last event.
            tokio::time::sleep(picture::AFTER).await;
        }
        self.workload.finish().await?;
        let client = self.access.connect().await?;
        if !self.down.is_empty() {
            self.down.locate(&client.tablet_map().await?);
        }
        let shared = &self.workload.shared;
        let read = read_back(&client, shared, &self.down, &AllowedLoss::none()).await?.objects;
        self.timeline.print(format_args!("{read} objects read back"));
        Ok(shared.tally(|_| true))
    }

    /// Reads back all keys and completes the report, in a drill that excuses no failure.
    pub(crate) async fn finish(mut self) -> Result<Report, Failure> {
        let tally = self.read_back().await?;
        self.end(tally)
    }

    /// Completes the report with the workload's tally.
    pub(crate) fn end(mut self, tally: Tally) -> Result<Report, Failure> {
        tally.report(&mut self.report);
        if let Some(repair) = self.longest_repair {
            self.report.add(facts! { whole_ms: ms(repair) });
        }
        if self.report.get("unavailable_ms").is_none() {
            let slowest = tally.slowest_read.max(tally.slowest_write);
            self.report.add(facts! { unavailable_ms: ms(slowest) });
        }
        if self.report.get("tablets_unserved").is_none() {
            let unserved = self.down.count();
            self.report.check(facts! { tablets_unserved: unserved });
        }
        if let Some(path) = &self.svg {
            let outage_ms = self.report.ms("unavailable_ms");
            let gone = &self.cluster.gone;
            let affected = |group: &super::workload::KeyGroup| gone.contains(&group.owner.0);
            self.timeline.draw(
                path,
                self.report.drill,
                outage_ms,
                &self.workload.shared,
                affected,
            )?;
        }
        Ok(self.report)
    }
}
