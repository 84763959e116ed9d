//! The Prometheus metrics of a whole cluster. Those of one process are in [`scrape`].
//!
//! # Invariants
//! 1. Every metric of a whole cluster is a gauge: a new leader starts with empty soft state, so any
//!    value can fall.
//! 2. An unreported value is omitted, never shown as 0.

mod registry;
pub mod scrape;

use std::fmt;

use prometheus_client::registry::Unit;
use ramkeep_wire::coordinator::{
    BackupStats, ClusterStatus, Headroom, MasterStats, ServerReport, ServerState, TabletState,
};
use ramkeep_wire::disk::DiskReport;
use ramkeep_wire::report::ProcessReport;
use ramkeep_wire::{Ballot, ServerId};

use self::registry::{Labels, Metrics, label};
use crate::adoptions::adopted;
use crate::availability::Availability;
use crate::disks::{self, disk_state, limit_flag};
use crate::figures::frames_bound;
use crate::headroom::limit_name;
use crate::health::{Concern, Evidence, Health, evaluate};
use crate::json::{server_state, shortage_kind, tablet_state};
use crate::promise::Losses;
use crate::recoveries::ACCEPT_POWER_LOSS;
use crate::standbys::{Failover, StandbyStatus};
use crate::{ClusterView, Process};

/// The states of a server, in lifecycle order.
const SERVER_STATES: [ServerState; 3] =
    [ServerState::Joining, ServerState::Up, ServerState::Crashed];
const TABLET_STATES: [TabletState; 5] = [
    TabletState::Assigning,
    TabletState::Normal,
    TabletState::Down,
    TabletState::Recovering,
    TabletState::Dropping,
];

/// A metric's name, its help, and how it is read from a server's statistics.
type MetricSpec<Stats> = (&'static str, &'static str, fn(Stats) -> u64);

#[rustfmt::skip]
const MASTER_BYTES: [MetricSpec<MasterStats>; 14] = [
    ("memory_limit", "Memory that the master may use", |m| m.memory),
    ("memory_used", "Segments and index in use", |m| m.used),
    ("memory_live", "Live entries", |m| m.live),
    ("memory_free", "Unused memory", |m| m.free()),
    ("memory_reclaimable", "Memory that cleaning could free", |m| m.reclaimable()),
    ("memory_reserved", "Memory kept free for tombstones", |m| m.reserved),
    ("memory_recovery_headroom", "Data that the master can take in a recovery", |m| m.room),
    ("tombstones", "Live tombstones", |m| m.tombstones),
    ("results", "Results of mutations that clients may still ask for", |m| m.results),
    ("index", "Memory of the index", |m| m.index),
    ("payload", "Keys and values of the live objects", |m| m.payload),
    ("log_written", "Appended to the log since the master started", |m| m.cleaning.written),
    ("log_relocated", "Copied by the cleaner since the master started", |m| m.cleaning.relocated),
    ("log_emptied", "Emptied by the cleaner since the master started", |m| m.cleaning.emptied),
];
#[rustfmt::skip]
const MASTER_COUNTS: [MetricSpec<MasterStats>; 5] = [
    ("objects", "Live objects", |m| m.objects),
    ("segments", "Segments of the log", |m| m.segments.into()),
    ("segments_under_replicated", "Segments that lack a replica, or one in another failure domain", |m| m.under_replicated.into()),
    ("segments_corrupt", "Segments whose memory is not what was written", |m| m.rotten.into()),
    ("cleaner_waits", "Times that a writer was paused or refused for the cleaner", |m| m.cleaning.waits),
];
#[rustfmt::skip]
const BACKUP_COUNTS: [MetricSpec<BackupStats>; 5] = [
    ("disk_full", "1 if the file system has no room for more frames", |b| b.lacks_room.into()),
    ("frames", "Frames that the backup has", |b| b.frames.into()),
    ("frames_used", "Frames that hold a replica", |b| b.used.into()),
    ("frames_inherited", "Frames with a replica from before a restart", |b| b.inherited.into()),
    ("frames_damaged", "Frames found torn or damaged when they were opened", |b| b.damaged.into()),
];

/// A [`MetricSpec`] for a backup's disk.
type DiskMetricSpec = (&'static str, &'static str, fn(&DiskReport) -> u64);

#[rustfmt::skip]
const DISK_BYTES: [DiskMetricSpec; 4] = [
    ("disk_unwritten", "Replicas that are not synced", |d| d.unwritten),
    ("disk_budget", "What the disk writes within --battery", |d| d.budget),
    ("disk_written", "Replicas synced since the server started", |d| d.written),
    ("replicas_resident", "Replicas in RAM", |d| d.resident),
];
#[rustfmt::skip]
const DISK_COUNTS: [DiskMetricSpec; 3] = [
    ("disk_in_memory", "1 if the frames are in tmpfs and outlive no reboot", |d| d.is_in_memory.into()),
    ("disk_rate_bytes_per_second", "Measured speed of the disk", |d| d.rate),
    ("disk_syncs", "Syncs since the server started", |d| d.syncs),
];

/// All metrics of the cluster. `certificates` has each holder with an expiry in Unix time, the
/// earliest first.
pub fn status(
    view: &ClusterView,
    processes: &[Process],
    certificates: &[(&str, u64)],
) -> Result<String, fmt::Error> {
    let status = &view.status;
    let mut metrics = Metrics::of_cluster();
    metrics.cluster(view, processes);
    let live_servers =
        || status.servers.iter().filter(|server| server.entry.state != ServerState::Crashed);
    let reports = || {
        live_servers().filter_map(|server| Some((server.entry.server, server.heartbeat.as_ref()?)))
    };
    metrics
        .masters(&Vec::from_iter(reports().filter_map(|(id, report)| Some((id, report.master?)))));
    metrics
        .backups(&Vec::from_iter(reports().filter_map(|(id, report)| Some((id, report.backup?)))));
    metrics.disks(processes);
    metrics.failovers(view, processes);
    metrics.adopted(processes);
    metrics.certificates(certificates);
    metrics.processes(processes);
    metrics.text()
}

impl Metrics {
    /// Adds the metrics that only the leader has. A silent one among `processes` serves no tablets.
    fn cluster(&mut self, view: &ClusterView, processes: &[Process]) {
        let ClusterView { status, version, power_losses, domains, .. } = view;
        self.coordinators(status, view.ballot);
        self.servers(status);
        self.server_stats(status);
        self.tablets(status, &Availability::of_view(view, processes));
        let health = evaluate(&Evidence::of_view(view, &[]));
        self.recoveries(status, &health);
        self.single("whole", "1 while the cluster is whole", health.readiness().is_ok().into());
        self.shortages(status);
        view.headroom.into_iter().for_each(|headroom| self.headroom(headroom));
        let help = "Frames needed to replicate all memory of all masters";
        self.single("frames_required", help, frames_bound(status));
        let help = "1 while so few servers run that writes get fewer copies, or fail";
        self.single("degraded", help, view.is_degraded().into());
        let help = "Rises when an upgrade is finished";
        self.single("cluster_version", help, version.0.into());
        let help = format!("Recoveries that wait for `{ACCEPT_POWER_LOSS}`");
        self.single("power_losses", &help, power_losses.len() as u64);
        let help = "Failure domains with a living server";
        self.single("domains", help, domains.servers.len() as u64);
        if domains.promise.is_known() {
            let Losses { servers, domains } = domains.promise.survived;
            let help = "Whole domains that may be lost at once";
            self.single("domain_losses_survived", help, domains as u64);
            let help = "Servers that may be lost at once";
            self.single("server_losses_survived", help, servers as u64);
        }
    }

    fn coordinators(&mut self, status: &ClusterStatus, ballot: Ballot) {
        let each = || status.coordinators.iter();
        let of = |peer: u32| label("coordinator", &peer);
        self.count("coordinator_leads", "1 for the leader")
            .set(each().map(|report| (of(report.peer.0), (report.peer == status.leader).into())));
        self.count("coordinator_member", "1 for a coordinator that votes")
            .set(each().map(|report| (of(report.peer.0), report.member.into())));
        let help = "Time since the leader heard from the coordinator; infinite if it never did";
        let silent = self.seconds("coordinator_silent", help);
        for unheard in
            each().filter(|report| report.silent_us.is_none() && report.peer != status.leader)
        {
            silent.set_one(&of(unheard.peer.0), f64::INFINITY);
        }
        silent.set(each().filter_map(|report| Some((of(report.peer.0), report.silent_us?))));
        self.single("ballot_round", "Grows with each new leader", ballot.round);
        self.single("decided_slot", "Last slot that is decided", status.decided);
    }

    fn processes(&mut self, processes: &[Process]) {
        let of = |process: &Process| {
            vec![("role", process.role.to_owned()), ("id", process.id.to_string())]
        };
        let each = |extract: fn(&ProcessReport) -> u64| {
            let reported = processes.iter();
            reported
                .filter_map(move |process| Some((of(process), extract(process.report.as_ref()?))))
        };
        let versions = processes.iter();
        self.count("process_version", "Newest version that the process speaks")
            .set(versions.filter_map(|process| Some((of(process), process.version?.0.into()))));
        let help = "Log lines that the process could not write, since its start";
        self.count("process_dropped_lines", help).set(each(|report| report.dropped_lines));
        let help = "Audit lines that the process could not write, since its start";
        self.count("process_dropped_audit_lines", help)
            .set(each(|report| report.dropped_audit_lines));
        let help = "1 if the data directory of the process was removed or replaced";
        self.count("process_lost_files", help).set(each(|report| report.has_lost_files.into()));
        let cpu = |process: &Process| Some((of(process), process.report.as_ref()?.load?.cpu_us));
        self.seconds("process_cpu", "CPU time of the process since its start")
            .set(processes.iter().filter_map(cpu));
        let busy = |it: &Process| Some((label("server", &it.id), it.busy_percent()?.into()));
        let help =
            "Share of the last second that the master's busiest worker has spent on requests";
        self.gauge("busy_ratio", help, None, 100.0).set(processes.iter().filter_map(busy));
    }

    fn servers(&mut self, status: &ClusterStatus) {
        let by_state = SERVER_STATES.map(|state| {
            let servers = status.servers.iter().filter(|server| server.entry.state == state);
            (label("state", &server_state(state)), servers.count() as u64)
        });
        self.count("servers", "Servers by state").set(by_state);
        let help = "1 for a server that is in service, 0 for one that joins";
        let is_up = |server: &ServerReport| Some((server.entry.state == ServerState::Up).into());
        self.count("server_up", help).set(live_servers(status, is_up));
    }

    fn masters(&mut self, masters: &[(ServerId, MasterStats)]) {
        let each = |extract: fn(MasterStats) -> u64| {
            masters.iter().map(move |(id, stats)| (label("server", id), extract(*stats)))
        };
        for (name, help, extract) in MASTER_BYTES {
            self.bytes(name, help).set(each(extract));
        }
        for (name, help, extract) in MASTER_COUNTS {
            self.count(name, help).set(each(extract));
        }
        let help = "Time in which writers were paused or refused for the cleaner";
        self.seconds("cleaner_waited", help).set(each(|stats| stats.cleaning.waited_us));
    }

    /// Adds the predicted failovers of the masters among `processes`.
    fn failovers(&mut self, view: &ClusterView, processes: &[Process]) {
        let mut all = Failover::of_view(view, processes);
        all.retain(|failover| failover.standby != StandbyStatus::Unknown);
        let of = |failover: &Failover| label("server", &failover.master);
        self.count("standby_ready", "1 if a standby would take over from this master")
            .set(all.iter().map(|failover| (of(failover), failover.is_ready().into())));
        let help = "For how long the master's keys would be unavailable after a kill, by a model";
        self.seconds("expected_outage", help).set(
            all.iter()
                .filter_map(|failover| Some((of(failover), failover.outage?.as_micros() as u64))),
        );
    }

    fn adopted(&mut self, processes: &[Process]) {
        let left = processes.iter().filter_map(|process| {
            let adopted = process.traffic()?.failover.adopted;
            Some((label("server", &process.id), adopted.map_or(0, |(_, progress)| progress.left)))
        });
        let help = "Data of a crashed master that this master has taken over, and not copied yet";
        self.bytes("adopted_left", help).set(left);
    }

    fn backups(&mut self, backups: &[(ServerId, BackupStats)]) {
        for (name, help, extract) in BACKUP_COUNTS {
            let each = backups.iter().map(|(id, stats)| (label("server", id), extract(*stats)));
            self.count(name, help).set(each);
        }
    }

    fn disks(&mut self, processes: &[Process]) {
        let all = || {
            let reported = processes.iter();
            reported.filter_map(|process| Some((label("server", &process.id), process.disk()?)))
        };
        let each =
            |extract: fn(&DiskReport) -> u64| all().map(move |(of, disk)| (of, extract(disk)));
        for (name, help, extract) in DISK_BYTES {
            self.bytes(name, help).set(each(extract));
        }
        for (name, help, extract) in DISK_COUNTS {
            self.count(name, help).set(each(extract));
        }
        self.seconds("disk_lag", "Age of the oldest write that is not synced")
            .set(each(|disk| disk.lag_us));
        let mut states = Vec::new();
        let mut limits = Vec::new();
        for (of, disk) in all() {
            let with = |name, value: &str| [of.clone(), label(name, &value)].concat();
            states.extend(disks::STATES.map(|state| {
                let is_set = disk.state == state;
                (with("state", disk_state(state)), is_set.into())
            }));
            limits.extend(disks::LIMITS.map(|limit| {
                let is_set = disk.limited_by == Some(limit);
                (with("by", limit_flag(limit)), is_set.into())
            }));
        }
        self.count("disk_state", "1 for the state that the disk is in").set(states);
        let help = "1 for the setting that has slowed masters down in the last seconds";
        self.count("disk_limited", help).set(limits);
    }

    fn shortages(&mut self, status: &ClusterStatus) {
        let each = status.shortages.iter().map(|short| {
            let when = if short.is_now { "now" } else { "after_crash" };
            let labels = vec![
                ("kind", shortage_kind(short.kind).to_owned()),
                ("server", short.server.to_string()),
                ("when", when.to_owned()),
            ];
            (labels, 1)
        });
        let help = "1 for a resource that is short now, or would be after a crash of the server";
        self.count("resource_shortage", help).set(each);
    }

    fn headroom(&mut self, headroom: Headroom) {
        let help = "Further keys and values that fit while a machine may still be lost";
        self.single("headroom_bytes", help, headroom.bytes);
        let help = "The masters' memory that they take, with their headers and indexes";
        self.single("headroom_memory_bytes", help, headroom.memory);
        if let Some(objects) = headroom.objects {
            self.single("headroom_objects", "The same in objects like today's", objects);
        }
        self.count("headroom_limit", "1 for the resource that runs out first")
            .set([(label("resource", &limit_name(headroom.limit)), 1)]);
    }

    fn server_stats(&mut self, status: &ClusterStatus) {
        self.bytes("resident", "Resident memory of the process")
            .set(live_servers(status, |server| Some(server.heartbeat.as_ref()?.resident)));
        let damaged = status.servers.iter().filter_map(|report| {
            let server = report.entry.server;
            let own = status.damaged.iter().filter(|found| found.backup == server);
            let count = own.count() as u64;
            let shown = report.entry.state != ServerState::Crashed || count > 0;
            shown.then(|| (label("server", &server), count))
        });
        let help = "Damaged replicas on this server reported to this leader, replaced or not";
        self.count("damaged_replicas", help).set(damaged);
    }

    fn certificates(&mut self, certificates: &[(&str, u64)]) {
        let help = "When the first certificate of this holder expires, in Unix time";
        // If several values have the same label, the last one wins.
        let all = certificates.iter().copied().rev();
        let name = "certificate_expiry_timestamp";
        self.gauge(name, help, Some(&Unit::Seconds), 1.0)
            .set(all.map(|(holder, at)| (label("holder", &holder), at)));
    }

    fn tablets(&mut self, status: &ClusterStatus, availability: &Availability) {
        self.single("tables", "Tables", status.tables as u64);
        let by_state = TABLET_STATES.map(|state| {
            let count = availability.count(status, |actual| actual == state);
            (label("state", &tablet_state(state)), count as u64)
        });
        self.count("tablets", "Tablets by state; only normal ones are served").set(by_state);
    }

    fn recoveries(&mut self, status: &ClusterStatus, health: &Health) {
        let under_way = || status.recoveries.iter();
        let of = |master: u64| label("master", &master);
        self.single("recoveries", "Recoveries under way", under_way().count() as u64);
        self.single(
            "recoveries_stuck",
            "Recoveries that can't go on without something that is missing",
            health.about(Concern::StuckRecovery).count() as u64,
        );
        let help = "Takeovers under this leader whose standbys have not copied the data yet";
        self.single("adoptions", help, adopted(status).count() as u64);
        self.seconds("recovery_age", "Time since an unfinished recovery began")
            .set(under_way().map(|report| (of(report.master.0), report.since_us)));
        let help = "Time from declaring the master crashed until its last tablet had a new owner";
        let recovered = status.recovered.iter();
        self.seconds("recovery_duration", help).set(
            recovered
                .filter_map(|report| Some((of(report.master.0), report.moments.committed_us?))),
        );
        self.single(
            "losses_accepted",
            "Accepted losses that the coordinators remember",
            status.losses.len() as u64,
        );
    }
}

/// Extracts a value from each live server that has reported it.
fn live_servers(
    status: &ClusterStatus,
    extract: impl Fn(&ServerReport) -> Option<u64>,
) -> impl Iterator<Item = (Labels, u64)> {
    status
        .servers
        .iter()
        .filter(|server| server.entry.state != ServerState::Crashed)
        .filter_map(move |server| Some((label("server", &server.entry.server), extract(server)?)))
}
