//! `drill rejoin`: erases a coordinator's disk. The coordinator must not vote until it has rejoined
//! as a new incarnation. Afterwards the crash of any other member must lose no decided command.

use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_cluster::Cluster;
use ramkeep_command_runtime::Failure;

use crate::harness::counts::ms;
use crate::harness::flags::CommonFlags;
use crate::harness::metadata::Metadata;
use crate::harness::report::{Report, facts};
use crate::harness::testbed::{Round, Testbed};
use crate::harness::text::listed;
use crate::harness::workload::ClusterAccess;

/// Tables made before the disk is lost.
const TABLES: usize = 10;
/// How long the erased member runs with only a minority. Enough for many elections.
const MINORITY_DURATION: Duration = Duration::from_secs(3);
/// Masters get memory for this many seconds of writes.
const WRITE_SECONDS: u64 = 120;

/// Flags of `drill rejoin`.
#[derive(Clone, Debug, Args)]
pub struct RejoinArgs {
    #[command(flatten)]
    common: CommonFlags,
}

impl RejoinArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let setup = self.common.setup(WRITE_SECONDS, 0)?;
        let mut testbed = Testbed::begin("rejoin", round, setup).await?;
        let names: Vec<String> = (0..TABLES).map(|number| format!("kept {number}")).collect();
        let client = testbed.access.connect().await?;
        for name in &names {
            client.create_table(name).await?;
        }
        let metadata = Metadata::start(&testbed.access).await?;

        let (wiped, others) = roles(&testbed.cluster).await?;
        let voted = lose_disk(&mut testbed, wiped, &others).await?;
        let began = Instant::now();
        testbed.cluster.restart_dead_coordinators().await?;
        testbed.cluster.all_caught_up().await?;
        let rejoined = began.elapsed();
        let timeline = testbed.timeline;
        timeline.record(Instant::now(), "a member again: the others are back");
        let mut missing = 0;
        for other in &others {
            metadata.progress().await?;
            let lost =
                missing_without(&mut testbed.cluster, &testbed.access, *other, &names).await?;
            timeline.print(format_args!(
                "without coordinator {other} {lost} of {TABLES} tables are missing"
            ));
            missing += lost;
        }
        let mut expected = metadata.finish().await?;
        expected.lost += missing;
        testbed.report.add(facts! {
            member: wiped,
            rejoined_ms: ms(rejoined),
            tables: TABLES,
        });
        testbed.report.check(facts! { leaders_elected_by_it: voted });
        expected.report(&mut testbed.report);
        testbed.finish().await
    }
}

/// A follower, and the other members with the leader last.
async fn roles(cluster: &Cluster) -> Result<(u32, Vec<u32>), Failure> {
    let status = cluster.all_caught_up().await?;
    let members = status.coordinators.iter().map(|coordinator| coordinator.peer);
    let mut followers: Vec<u32> =
        members.filter(|peer| *peer != status.leader).map(|peer| peer.0).collect();
    let wiped = followers.remove(0);
    followers.push(status.leader.0);
    Ok((wiped, followers))
}

/// Erases a member, and restarts it with so few others that a majority would need its vote. Returns
/// 1 if a leader was elected, or else 0.
async fn lose_disk(testbed: &mut Testbed, wiped: u32, others: &[u32]) -> Result<u64, Failure> {
    let cluster = &mut testbed.cluster;
    let timeline = testbed.timeline;
    let quorum = cluster.coordinators.len() / 2 + 1;
    // The leader is killed too, so that an election is needed.
    for dead in [wiped].iter().chain(&others[quorum - 1..]) {
        cluster.coordinator(*dead)?.kill().await?;
    }
    let member = cluster.coordinator(wiped)?;
    let directory = member.directory();
    let emptied = std::fs::remove_dir_all(directory).and_then(|()| std::fs::create_dir(directory));
    emptied.map_err(|error| Failure::new(error).within(directory.display()))?;
    member.restart().await?;
    let alone = &others[..quorum - 1];
    timeline.record(
        Instant::now(),
        format_args!(
            "disk of {wiped} emptied: it is alone with {}, one vote short of a leader",
            listed(alone)
        ),
    );
    let led = cluster.leader_within(MINORITY_DURATION, None).await?;
    timeline.print(match &led {
        Some(led) => format!(
            "coordinator {} leads with the vote of the erased coordinator",
            led.status.leader
        ),
        None => format!("no leader for {MINORITY_DURATION:?}"),
    });
    Ok(u64::from(led.is_some()))
}

/// Kills a member, counts the missing tables, and restarts the member.
async fn missing_without(
    cluster: &mut Cluster,
    access: &ClusterAccess,
    member: u32,
    names: &[String],
) -> Result<u64, Failure> {
    cluster.coordinator(member)?.kill().await?;
    cluster.leader().await?;
    // A new client has no cached map, so it shows only what this leader has.
    let tables = access.connect().await?.tables().await?;
    let is_there = |name: &&String| tables.iter().any(|table| table.name == **name);
    let there = names.iter().filter(is_there).count();
    cluster.restart_dead_coordinators().await?;
    cluster.all_caught_up().await?;
    Ok((names.len() - there) as u64)
}
