//! The load of a cluster between two samples.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ramkeep_command_runtime::survey::survey_servers;
use ramkeep_command_runtime::{Columns, ConnectArgs, CoordinatorClient, Failure, Size};
use ramkeep_monitor::headroom;
use ramkeep_monitor::traffic::Rates;
use ramkeep_monitor::verdict::{Level, Verdict, server_state, verdict};
use ramkeep_rpc::Identity;
use ramkeep_wire::coordinator::MasterStats;
use ramkeep_wire::plural;
use ramkeep_wire::report::TrafficReport;
use serde_json::{Value, json};

/// The column headings, in the syntax of [`Columns`].
const HEADINGS: [&str; 11] = [
    ">id",
    "state",
    ">live",
    ">full",
    ">busy",
    ">clients",
    ">reads/s",
    ">writes/s",
    ">refused/s",
    ">read p99",
    ">write p99",
];

pub(super) struct ServerLoad {
    id: u64,
    state: &'static str,
    pub(super) level: Level,
    memory: Option<MasterStats>,
    /// The bytes of its sorted indexes, which its `room` counts as free.
    sorted: u64,
    busy_percent: Option<u8>,
    connections: Option<u64>,
    /// `None` until the server has answered twice in a row.
    rates: Option<Rates>,
}

impl ServerLoad {
    /// Returns one cell for each of [`HEADINGS`].
    fn cells(&self) -> [String; 11] {
        let percent = |stats: MasterStats| {
            100 * (stats.live + self.sorted.min(stats.room)) / (stats.live + stats.room).max(1)
        };
        let rate = |of: fn(Rates) -> u64| self.rates.map(|rates| of(rates).to_string());
        let bound = |us: Option<u64>| us.map(|us| format!("<{:?}", Duration::from_micros(us)));
        [
            Some(self.id.to_string()),
            Some(self.state.to_owned()),
            self.memory.map(|stats| Size(stats.live).to_string()),
            self.memory.map(|stats| format!("{} %", percent(stats))),
            self.busy_percent.map(|percent| format!("{percent} %")),
            self.connections.map(|count| count.to_string()),
            rate(|rates| rates.reads),
            rate(|rates| rates.writes),
            rate(|rates| rates.refused),
            bound(self.rates.and_then(|rates| rates.read_p99_us)),
            bound(self.rates.and_then(|rates| rates.write_p99_us)),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }

    fn json(&self) -> Value {
        json!({
            "server": self.id,
            "state": self.state,
            "live_bytes": self.memory.map(|stats| stats.live),
            "room_bytes": self.memory.map(|stats| stats.room),
            "busy": self.busy_percent.map(headroom::ratio),
            "connections": self.connections,
            "reads_per_second": self.rates.map(|rates| rates.reads),
            "writes_per_second": self.rates.map(|rates| rates.writes),
            "refused_per_second": self.rates.map(|rates| rates.refused),
            "read_p99_us": self.rates.and_then(|rates| rates.read_p99_us),
            "write_p99_us": self.rates.and_then(|rates| rates.write_p99_us),
        })
    }
}

pub(super) struct ClusterLoad {
    pub(super) verdict: Verdict,
    pub(super) servers: Vec<ServerLoad>,
}

impl ClusterLoad {
    /// Reads and writes a second on the servers that have answered.
    pub(super) fn throughput(&self) -> u64 {
        let rates = self.servers.iter().filter_map(|server| server.rates);
        rates.map(|rates| rates.reads + rates.writes).sum()
    }

    pub(super) fn headline(&self) -> String {
        format!("Is the data safe? {}", self.verdict.title)
    }

    pub(super) fn columns(&self) -> Columns<11> {
        let mut columns = Columns::new(HEADINGS);
        self.servers.iter().for_each(|server| columns.row(server.cells()));
        columns
    }

    pub(super) fn text(&self) -> String {
        let columns = self.columns();
        let reasons =
            String::from_iter(self.verdict.reasons.iter().map(|reason| format!("{reason}\n")));
        let headline = self.headline();
        let throughput = self.throughput();
        format!(
            "{headline}\n{reasons}\n{columns}{} a second",
            plural::count(throughput, "operation")
        )
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "level": self.verdict.level.name(),
            "operations_per_second": self.throughput(),
            "servers": Vec::from_iter(self.servers.iter().map(ServerLoad::json)),
        })
    }
}

/// Polls the leader and all servers, and keeps the previous sample.
pub(super) struct Sampler {
    coordinators: CoordinatorClient,
    identity: Identity,
    last: (Instant, BTreeMap<u64, TrafficReport>),
}

impl Sampler {
    pub(super) fn new(args: &ConnectArgs) -> Result<Self, Failure> {
        Ok(Self {
            coordinators: CoordinatorClient::of(args)?,
            identity: args.credentials.identity()?,
            last: (Instant::now(), BTreeMap::new()),
        })
    }

    /// The load since the last call that succeeded.
    pub(super) async fn next(&mut self) -> Result<ClusterLoad, Failure> {
        let view = ramkeep_command_runtime::survey::view(&self.coordinators).await?;
        let now = Instant::now();
        let processes = survey_servers(&view.status, &self.identity).await;
        let reports =
            processes.iter().filter_map(|process| Some((process.id, process.traffic()?.clone())));
        let (then, earlier) = std::mem::replace(&mut self.last, (now, reports.collect()));
        let verdict = verdict(&view, &processes);
        let servers = view.shown_servers().map(|report| {
            let id = report.entry.server.0;
            let (state, level) = server_state(
                &view,
                &verdict.health,
                report,
                processes.iter().find(|process| process.id == id),
            );
            let traffic = self.last.1.get(&id);
            // A restarted server has a new id, so its totals are never compared with old ones.
            let both = earlier.get(&id).zip(traffic);
            ServerLoad {
                id,
                state,
                level,
                memory: report.heartbeat.as_ref().and_then(|heartbeat| heartbeat.master),
                sorted: traffic.map_or(0, |traffic| traffic.indexes.bytes),
                busy_percent: headroom::busy_percent(&processes, report.entry.server),
                connections: traffic.map(|traffic| traffic.connections),
                rates: both.map(|(old, new)| Rates::between(old, new, now - then)),
            }
        });
        Ok(ClusterLoad { servers: servers.collect(), verdict })
    }
}
