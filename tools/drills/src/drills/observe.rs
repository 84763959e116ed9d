//! `drill observe`: runs the verified workload on an existing cluster, while its operator causes faults.
//!
//! # Invariants
//! 1. The drill changes nothing but its own table, whose name is random.
//! 2. It drops that table however it ends, or says that the table is left.
//! 3. It does not pass unless it has read every key back.

use std::cmp::Reverse;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_client::Error;
use ramkeep_command_runtime::{
    ConnectArgs, Failure, Global, Printer, Size, StopSignals, svg, units,
};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::harness::counts::ms;
use crate::harness::down::Down;
use crate::harness::outages::ObservedOutage;
use crate::harness::picture::{self, Mark, Part, Scene};
use crate::harness::report::{Report, facts};
use crate::harness::text::listed;
use crate::harness::timeline::Timeline;
use crate::harness::workload::{
    AllowedLoss, ClusterAccess, DataSet, KeyGroup, VerifiedWorkload, WorkloadState, read_back,
};
use crate::not_passed;

/// How often the drill checks which keys get answers.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);
/// The picture labels this many of the longest outages.
const MAX_DRAWN_OUTAGES: usize = 8;

/// Flags of `drill observe`.
#[derive(Clone, Debug, Args)]
pub struct ObserveArgs {
    /// How long to observe. Ctrl-C ends it sooner, with the report
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Data to load into a table of the drill's own, in values of 1,000 bytes
    #[arg(long, default_value = "16MiB", env = "RAMKEEP_OBSERVE_SIZE")]
    size: Size,
    /// Fail if an outage lasts longer than this
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    within: Option<Duration>,
    /// Draw throughput, latency and the outages into this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl ObserveArgs {
    /// Runs the drill, and prints its report. Without a cluster, it fails as any command does.
    pub(crate) async fn run(&self, global: &Global) -> Result<(), Failure> {
        let output = Printer::new(global.json);
        svg::check_path(self.svg.as_deref())?;
        let client = self.connect.client().await?;
        output.warn_if_unoptimised("drill");
        let table = format!("drill-observe-{:016x}", getrandom::u64()?);
        let mut signals = StopSignals::listen()?;
        let observed = self.observe(&table, &mut signals, global).await.map_err(not_passed);
        match client.drop_table(&table).await {
            Ok(()) | Err(Error::TableNotFound | Error::Denied) => {}
            Err(error) => {
                let advice = format!("remove it with `ramkeep table drop {table}`");
                output
                    .warn("table_left", &format!("the drill's table is left ({error}); {advice}"));
            }
        }
        observed
    }

    async fn observe(
        &self,
        table: &str,
        signals: &mut StopSignals,
        global: &Global,
    ) -> Result<(), Failure> {
        let output = Printer::new(global.json);
        let access = ClusterAccess {
            addresses: self.connect.addresses(),
            credentials: self.connect.credentials.clone(),
            namespace: None,
        };
        let data = DataSet { first_table: table.to_owned(), ..DataSet::of(self.size.0) };
        let start = VerifiedWorkload::start(&access, &data, self.connect.deadline);
        let mut workload = unless_stopped(signals, start).await?;
        let shared = workload.shared.clone();
        let began = Instant::now();
        let timeline = Timeline::new(global);
        let servers = Vec::from_iter(shared.groups.iter().map(|group| group.owner.0));
        let observing = format!("observing table {table} on servers {}", listed(&servers));
        output
            .progress("observing", &format!("{observing} for {} s: cause the fault", self.seconds));
        tokio::select! {
            () = sleep(Duration::from_secs(self.seconds)) => {}
            () = signals.recv() => {}
            () = watch(&shared, timeline) => {}
        }
        timeline.print("waiting for the last operations, then reading all keys back");
        unless_stopped(signals, workload.finish()).await?;
        let time = began..Instant::now();
        let verified = unless_stopped(signals, verify(&access, &shared)).await;
        if let Err(failure) = &verified {
            output.warn("not_verified", &format!("a loss may be unnoticed: {failure}"));
        }
        let mut report = Report::new("observe");
        report.add(facts! { table: table, servers: servers, objects: shared.objects() });
        self.report_outages(&shared.outages.all(), began, timeline, &mut report);
        shared.tally(|_| true).report(&mut report);
        report.check(facts! { read_back_failed: u8::from(verified.is_err()) });
        let verdict = report.end("", global);
        verdict.and(self.svg.as_ref().map_or(Ok(()), |path| draw(&shared, time, path, output)))
    }

    fn report_outages(
        &self,
        outages: &[ObservedOutage],
        began: Instant,
        timeline: Timeline,
        report: &mut Report,
    ) {
        let mut each = Vec::new();
        for outage in outages {
            let at = outage.from.duration_since(began);
            let length = outage.length();
            let servers = Vec::from_iter(&outage.first_owners);
            timeline.print(format_args!(
                "outage of {length:.1?} at {at:.1?}, on keys that servers {} had at the start",
                listed(&servers)
            ));
            each.push(json!({ "at_ms": ms(at), "unavailable_ms": ms(length), "servers": servers }));
        }
        let longest = outages.iter().map(ObservedOutage::length).max().unwrap_or_default();
        report.add(facts! { outages: Value::Array(each), unavailable_ms: ms(longest) });
        report.limit_outage(self.within);
    }
}

async fn unless_stopped<T>(
    signals: &mut StopSignals,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        done = work => done,
        () = signals.recv() => Err(Failure::new("the drill was stopped")),
    }
}

/// Prints a line whenever operations on a server's keys stop or resume. It never returns.
async fn watch(shared: &WorkloadState, timeline: Timeline) {
    let writes = |group: &KeyGroup| group.counts.tally().acknowledged_writes;
    let mut were_stalled = Vec::new();
    loop {
        let before: Vec<u64> = shared.groups.iter().map(writes).collect();
        sleep(WATCH_INTERVAL).await;
        let groups = shared.groups.iter().zip(before);
        let stalled = groups.filter(|(group, before)| writes(group) == *before);
        let stalled: Vec<u64> = stalled.map(|(group, _)| group.owner.0).collect();
        match stalled.is_empty() {
            _ if stalled == were_stalled => {}
            true => timeline.print("writes succeed again"),
            false => {
                timeline.print(format_args!(
                    "writes stall on the keys of servers {}",
                    listed(&stalled)
                ));
            }
        }
        were_stalled = stalled;
    }
}

/// Reads all keys back. It ends at the first failure, because each further batch would time out too.
async fn verify(access: &ClusterAccess, shared: &WorkloadState) -> Result<usize, Failure> {
    let failed = || shared.tally(|_| true).failed;
    let before = failed();
    let first_failure = async {
        while failed() == before {
            sleep(WATCH_INTERVAL).await;
        }
    };
    let client = access.connect().await?;
    let may = AllowedLoss::none();
    let down = Down::default();
    let read = tokio::select! {
        read = read_back(&client, shared, &down, &may) => Some(read?.objects),
        () = first_failure => None,
    };
    read.filter(|_| failed() == before).ok_or_else(|| Failure::new("some keys cannot be read"))
}

fn draw(
    shared: &WorkloadState,
    mut time: Range<Instant>,
    path: &Path,
    output: Printer,
) -> Result<(), Failure> {
    if let Some(full_at) = shared.samples.full_at() {
        time.end = full_at;
        let seconds = (time.end - time.start).as_secs();
        output.warn("picture_cut", &format!("the picture shows only the first {seconds} s"));
    }
    let mut outages = shared.outages.all();
    outages.retain(|outage| outage.from < time.end && outage.to > time.start);
    outages.iter_mut().for_each(|outage| outage.from = outage.from.max(time.start));
    outages.sort_by_key(|outage| Reverse(outage.length()));
    outages.truncate(MAX_DRAWN_OUTAGES);
    outages.sort_by_key(|outage| outage.from);
    let mut marks = vec![Mark { at: time.start, name: "start".to_owned() }];
    marks.extend(outages.iter().map(|outage| Mark { at: outage.from, name: "outage".to_owned() }));
    let part = |outage: &ObservedOutage| Part { name: "outage", from: outage.from, to: outage.to };
    let scene = Scene {
        title: "observe",
        marks: &marks,
        parts: &outages.iter().map(part).collect::<Vec<_>>(),
        samples: &shared.samples.between(time.start, time.end),
        affected: &[],
        bytes: &[],
    };
    picture::save_interval(&scene, time, path)
}
