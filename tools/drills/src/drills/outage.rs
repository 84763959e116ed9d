//! `drill outage`: kills all coordinators for a long time. Reads and writes must continue. After
//! the restart, enlisting, creating tables and replacing backups must work again.

use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_client::Client;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::Failure;
use ramkeep_wire::coordinator::{ClusterStatus, ServerReport, ServerState};

use crate::harness::counts::ms;
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Facts, Report, facts};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::workload::TABLE;

/// Backups beside the servers: two are killed in the end, one is started then.
const BACKUPS: u32 = 3;
/// The number of progress lines in the timeline.
const REPORTS: u32 = 10;
/// Extra seconds for loading and for the end of the drill.
const EXTRA_SECONDS: u64 = 60;

/// Flags of `drill outage`.
#[derive(Clone, Debug, Args)]
pub struct OutageArgs {
    /// How long no coordinator runs
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    #[command(flatten)]
    common: CommonFlags,
}

impl OutageArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let mut setup = self.common.setup(self.seconds + EXTRA_SECONDS, 0)?;
        setup.cluster.backups = BACKUPS;
        setup.sets_one_aside = true;
        let mut testbed = Testbed::begin("outage", round, setup).await?;
        let client = testbed.access.connect().await?;

        let timeline = testbed.timeline;
        timeline.record(Instant::now(), "no coordinator: all are killed");
        for coordinator in &mut testbed.cluster.coordinators {
            coordinator.kill().await?;
        }
        for _ in 0..REPORTS {
            tokio::time::sleep(Duration::from_secs(self.seconds) / REPORTS).await;
            let tally = testbed.workload.shared.tally(|_| true);
            let done = tally.operations;
            let failed = tally.failed;
            timeline.print(format_args!("{done} operations, {failed} failed"));
        }
        testbed.workload.progress(|_| true).await?;
        let resumed = resume(&mut testbed, &client).await?;
        testbed.report.add(facts! { seconds: self.seconds });
        testbed.report.add(resumed);
        testbed.finish().await
    }
}

/// Starts the coordinators, and measures how long things take to work again.
async fn resume(testbed: &mut Testbed, client: &Client) -> Result<Facts, Failure> {
    let cluster = &mut testbed.cluster;
    let began = Instant::now();
    let Some(mut spare) = cluster.servers.pop() else {
        return Err(Failure::new("no backup was set aside"));
    };
    let enlisting = tokio::spawn(async move {
        spare.restart().await?;
        Ok::<_, Failure>((spare, began.elapsed()))
    });
    let waiting_client = client.with_deadline(WAIT_TIMEOUT);
    let creating = tokio::spawn(async move {
        waiting_client.create_table("after the outage").await?;
        Ok::<_, Failure>(began.elapsed())
    });
    cluster.restart_dead_coordinators().await?;
    let leader = cluster.leader().await?.at.duration_since(began);
    testbed.timeline.record(Instant::now(), "coordinators started");
    let (spare, enlisted) = enlisting.await??;
    let created = creating.await??;
    let changed = lose_backups(testbed, client).await?;
    testbed.cluster.servers.push(spare);
    let gone = &testbed.cluster.gone;
    let is_up = |server: &ServerReport| {
        server.entry.state == ServerState::Up || gone.contains(&server.entry.server.0)
    };
    let all_up = |status: &ClusterStatus| status.servers.iter().all(is_up);
    testbed.cluster.until("every other server is up", all_up).await?;
    Ok(facts! {
        leader_ms: ms(leader),
        enlist_ms: ms(enlisted),
        create_ms: ms(created),
        epoch_change_ms: ms(changed),
    })
}

/// Kills the backups one after the other. Returns the longest time from a kill until every server
/// had acknowledged a new write.
async fn lose_backups(testbed: &mut Testbed, client: &Client) -> Result<Duration, Failure> {
    let table = client.open_table(TABLE).await?;
    let mut longest = Duration::ZERO;
    for at in 0..testbed.cluster.servers.len() {
        if !testbed.cluster.servers[at].is_backup() {
            continue;
        }
        let killed = Instant::now();
        let id = testbed.cluster.kill_server(at).await?;
        testbed.timeline.record(killed, format_args!("backup {id} killed"));
        for probe in testbed.workload.shared.groups.iter().filter_map(|group| group.probes.first())
        {
            table.write(probe, b"after the outage").await?;
        }
        longest = longest.max(killed.elapsed());
        testbed.timeline.print("every server accepts writes again");
        testbed.cluster.until_crashed(id).await?;
    }
    Ok(longest)
}
