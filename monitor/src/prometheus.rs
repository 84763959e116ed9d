//! A cluster's figures as text that Prometheus reads (OpenMetrics).
//!
//! # Invariants
//! 1. Every metric is a gauge: a new leader starts with empty soft state, so any value can fall.
//! 2. A figure that nobody has reported is left out, never shown as 0.

use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use ramkeep_wire::coordinator::{
    BackupStats, ClusterStatus, MasterStats, ServerReport, ServerState, TabletState,
};
use ramkeep_wire::report::ProcessReport;
use ramkeep_wire::{Ballot, ProtocolVersion};

use crate::Process;
use crate::figures::frames_bound;
use crate::json::{server_state, shortage_kind, tablet_state};

const PREFIX: &str = "ramkeep";
/// In the order of a server's and of a tablet's life.
const SERVER_STATES: [ServerState; 3] =
    [ServerState::Joining, ServerState::Up, ServerState::Crashed];
const TABLET_STATES: [TabletState; 5] = [
    TabletState::Assigning,
    TabletState::Normal,
    TabletState::Down,
    TabletState::Recovering,
    TabletState::Dropping,
];

type Labels = Vec<(&'static str, String)>;

/// All metrics of the cluster. `certificates` has each holder with an expiry in Unix time, the
/// earliest first.
pub fn status(
    status: &ClusterStatus,
    ballot: Ballot,
    certificates: &[(&str, u64)],
    (version, processes): (ProtocolVersion, &[Process]),
) -> Result<String, fmt::Error> {
    let mut metrics = Metrics(Registry::with_prefix(PREFIX));
    metrics.coordinators(status, ballot);
    metrics.servers(status);
    metrics.masters(status);
    metrics.backups(status);
    metrics.health(status);
    metrics.tablets(status);
    metrics.recoveries(status);
    metrics.certificates(certificates);
    metrics.processes(version, processes);
    let mut text = String::new();
    encode(&mut text, &metrics.0)?;
    Ok(text)
}

/// A registered metric with labels.
struct LabelledGauge {
    family: Family<Labels, Gauge<f64, AtomicU64>>,
    /// Converts a reported value into the metric's unit.
    divisor: f64,
}

impl LabelledGauge {
    fn set(self, values: impl IntoIterator<Item = (Labels, u64)>) {
        for (labels, value) in values {
            let gauge = self.family.get_or_create(&labels);
            gauge.set(value as f64 / self.divisor);
        }
    }
}

struct Metrics(Registry);

impl Metrics {
    fn gauge(&mut self, name: &str, help: &str, unit: Option<Unit>, divisor: f64) -> LabelledGauge {
        let family = Family::default();
        match unit {
            Some(unit) => self.0.register_with_unit(name, help, unit, family.clone()),
            None => self.0.register(name, help, family.clone()),
        }
        LabelledGauge { family, divisor }
    }

    fn count(&mut self, name: &str, help: &str) -> LabelledGauge {
        self.gauge(name, help, None, 1.0)
    }

    fn bytes(&mut self, name: &str, help: &str) -> LabelledGauge {
        self.gauge(name, help, Some(Unit::Bytes), 1.0)
    }

    /// A duration. Its values are set in microseconds.
    fn seconds(&mut self, name: &str, help: &str) -> LabelledGauge {
        self.gauge(name, help, Some(Unit::Seconds), 1e6)
    }

    /// A metric without labels.
    fn single(&mut self, name: &str, help: &str, value: u64) {
        let gauge = Gauge::<f64, AtomicU64>::default();
        gauge.set(value as f64);
        self.0.register(name, help, gauge);
    }

    fn coordinators(&mut self, status: &ClusterStatus, ballot: Ballot) {
        let each = || status.coordinators.iter();
        let of = |peer: u32| label("coordinator", &peer);
        self.count("coordinator_leads", "1 for the coordinator that leads")
            .set(each().map(|one| (of(one.peer.0), (one.peer == status.leader).into())));
        self.count("coordinator_member", "1 for a coordinator that votes")
            .set(each().map(|one| (of(one.peer.0), one.member.into())));
        let help = "Time since the leader heard from the coordinator";
        self.seconds("coordinator_silent", help)
            .set(each().filter_map(|one| Some((of(one.peer.0), one.silent_us?))));
        self.single("ballot_round", "Grows with each new leader", ballot.round);
        self.single("decided_slot", "Last slot that is decided", status.decided);
    }

    fn processes(&mut self, version: ProtocolVersion, processes: &[Process]) {
        let of = |one: &Process| vec![("role", one.role.to_owned()), ("id", one.id.to_string())];
        let each = |figure: fn(&ProcessReport) -> u64| {
            let reported = processes.iter();
            reported.filter_map(move |one| Some((of(one), figure(one.report.as_ref()?))))
        };
        let help = "Rises when an upgrade is finished";
        self.single("cluster_version", help, version.0.into());
        let versions = processes.iter();
        self.count("process_version", "Newest version that the process speaks")
            .set(versions.filter_map(|one| Some((of(one), one.version?.0.into()))));
        let help = "Log lines that the process could not write, since its start";
        self.count("process_dropped_lines", help)
            .set(each(|one| one.dropped_lines));
        self.count(
            "process_dropped_audit_lines",
            "Those of them that belong to the audit",
        )
        .set(each(|one| one.dropped_audit_lines));
        let help = "1 if the data directory of the process was removed or replaced";
        self.count("process_lost_files", help)
            .set(each(|one| one.has_lost_files.into()));
    }

    fn servers(&mut self, status: &ClusterStatus) {
        let by_state = SERVER_STATES.map(|state| {
            let servers = status.servers.iter().filter(|one| one.entry.state == state);
            (label("state", &server_state(state)), servers.count() as u64)
        });
        self.count("servers", "Servers by state").set(by_state);
        let help = "1 for a server that is in service, 0 for one that joins";
        let is_up = |one: &ServerReport| Some((one.entry.state == ServerState::Up).into());
        self.count("server_up", help).set(living(status, is_up));
    }

    fn masters(&mut self, status: &ClusterStatus) {
        let each = |figure: fn(MasterStats) -> u64| {
            living(status, move |one| {
                one.heartbeat.as_ref()?.master.map(figure)
            })
        };
        self.bytes("memory_limit", "Memory that the master may use")
            .set(each(|one| one.memory));
        self.bytes("memory_used", "Segments and index in use")
            .set(each(|one| one.used));
        self.bytes("memory_live", "Live entries")
            .set(each(|one| one.live));
        self.bytes("memory_free", "Unused memory")
            .set(each(|one| one.free()));
        self.bytes("memory_reclaimable", "What cleaning could give back")
            .set(each(|one| one.reclaimable()));
        self.bytes("tombstones", "Live tombstones")
            .set(each(|one| one.tombstones));
        self.bytes("results", "Results that clients may still ask for")
            .set(each(|one| one.results));
        self.bytes("memory_reserved", "Kept free for tombstones")
            .set(each(|one| one.reserved));
        self.bytes(
            "memory_room",
            "What a recovery could add to the master's memory",
        )
        .set(each(|one| one.room));
        self.bytes("index", "Memory of the index")
            .set(each(|one| one.index));
        self.bytes("payload", "Keys and values of the objects alive")
            .set(each(|one| one.payload));
        self.count("objects", "Objects alive")
            .set(each(|one| one.objects));
        self.count("segments", "Segments of the log")
            .set(each(|one| one.segments.into()));
        self.count("segments_under_replicated", "Segments that lack a replica")
            .set(each(|one| one.under_replicated.into()));
        self.bytes(
            "log_written",
            "Appended by clients and recoveries since the master began",
        )
        .set(each(|one| one.cleaning.written));
        self.bytes(
            "log_relocated",
            "Copied by the cleaner since the master began",
        )
        .set(each(|one| one.cleaning.relocated));
        self.bytes(
            "log_emptied",
            "Segments that the cleaner emptied since the master began",
        )
        .set(each(|one| one.cleaning.emptied));
        self.count(
            "cleaner_waits",
            "Times that a mutation was told to wait for the cleaner",
        )
        .set(each(|one| one.cleaning.waits));
        self.seconds(
            "cleaner_waited",
            "Time that mutations waited for the cleaner",
        )
        .set(each(|one| one.cleaning.waited_us));
        self.count(
            "segments_rotten",
            "Segments whose memory is not what was written",
        )
        .set(each(|one| one.rotten.into()));
    }

    fn backups(&mut self, status: &ClusterStatus) {
        let each = |figure: fn(BackupStats) -> u32| {
            living(status, move |one| {
                Some(figure(one.heartbeat.as_ref()?.backup?).into())
            })
        };
        self.count("frames", "Frames that the backup has")
            .set(each(|one| one.frames));
        self.count("frames_used", "Frames that hold a replica")
            .set(each(|one| one.used));
        self.count(
            "frames_inherited",
            "Frames with a replica from before a restart",
        )
        .set(each(|one| one.inherited));
        self.count(
            "frames_damaged",
            "Frames found torn or damaged when they were opened",
        )
        .set(each(|one| one.damaged));
        let help = "Frames needed to replicate all memory of all masters";
        self.single("frames_bound", help, frames_bound(status));
    }

    fn health(&mut self, status: &ClusterStatus) {
        self.bytes("resident", "Resident memory of the process")
            .set(living(status, |one| Some(one.heartbeat.as_ref()?.resident)));
        let damaged = status.servers.iter().filter_map(|one| {
            let server = one.entry.server;
            let own = status.damaged.iter().filter(|found| found.backup == server);
            let count = own.count() as u64;
            let shown = one.entry.state != ServerState::Crashed || count > 0;
            shown.then(|| (label("server", &server), count))
        });
        let help = "Damaged replicas on this server reported to this leader, replaced or not";
        self.count("damaged_replicas", help).set(damaged);
    }

    fn certificates(&mut self, certificates: &[(&str, u64)]) {
        let help = "When the first certificate of this holder expires, in Unix time";
        // Of several values with one label, the last one stays.
        let all = certificates.iter().copied().rev();
        self.gauge(
            "certificate_expiry_timestamp",
            help,
            Some(Unit::Seconds),
            1.0,
        )
        .set(all.map(|(holder, at)| (label("holder", &holder), at)));
    }

    fn tablets(&mut self, status: &ClusterStatus) {
        self.single("tables", "Tables", status.tables as u64);
        let by_state = TABLET_STATES.map(|state| {
            let count = status.count_tablets(|one| one == state);
            (label("state", &tablet_state(state)), count as u64)
        });
        self.count("tablets", "Tablets by state").set(by_state);
    }

    fn recoveries(&mut self, status: &ClusterStatus) {
        let under_way = || status.recoveries.iter();
        let of = |master: u64| label("master", &master);
        self.single(
            "recoveries",
            "Recoveries under way",
            under_way().count() as u64,
        );
        self.single(
            "recoveries_stuck",
            "Recoveries that can't go on without something that is missing",
            under_way().filter(|one| one.stuck).count() as u64,
        );
        let help = "What is lacking (when=\"now\"), or would be should a server die, by kind";
        let short = status.shortages.iter().map(|short| {
            let when = if short.is_now { "now" } else { "should_it_die" };
            let labels = vec![
                ("kind", shortage_kind(short.kind).to_owned()),
                ("server", short.server.to_string()),
                ("when", when.to_owned()),
            ];
            (labels, 1)
        });
        self.count("shortage", help).set(short);
        self.seconds("recovery_under_way", "Age of the recovery")
            .set(under_way().map(|one| (of(one.master.0), one.since_us)));
        let help = "From the decision that the master crashed to its last tablet's new owner";
        let recovered = status.recovered.iter();
        self.seconds("recovery_took", help)
            .set(recovered.filter_map(|one| Some((of(one.master.0), one.moments.committed_us?))));
        self.single(
            "losses_accepted",
            "Losses that operators have accepted",
            status.losses.len() as u64,
        );
    }
}

/// A figure of each server that has not crashed and has reported it.
fn living(
    status: &ClusterStatus,
    figure: impl Fn(&ServerReport) -> Option<u64>,
) -> impl Iterator<Item = (Labels, u64)> {
    status
        .servers
        .iter()
        .filter(|one| one.entry.state != ServerState::Crashed)
        .filter_map(move |one| Some((label("server", &one.entry.server), figure(one)?)))
}

fn label(name: &'static str, value: &impl fmt::Display) -> Labels {
    vec![(name, value.to_string())]
}
