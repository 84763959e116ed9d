//! `drill pause`: pauses a server until it is declared crashed, then resumes it. The server must no
//! longer answer as the owner of its tablets.

use std::time::{Duration, Instant};

use clap::Args;
use ramkeep_cluster::Cluster;
use ramkeep_command_runtime::Failure;
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{ClusterStatus, ServerState};
use rustix::process::Signal;

use crate::harness::counts::ms;
use crate::harness::down::Down;
use crate::harness::flags::CommonFlags;
use crate::harness::healing::newest_list;
use crate::harness::replacement::until_settled;
use crate::harness::report::{Report, facts};
use crate::harness::stale_client::StaleClient;
use crate::harness::testbed::{Round, Testbed};
use crate::harness::workload::KeyGroup;

/// Masters get memory for this many seconds of writes.
const WRITE_SECONDS: u64 = 120;
/// Pairs of requests that wait for the paused server.
const REQUEST_PAIRS: u32 = 20;
/// How long the resumed server gets further requests.
const REQUEST_DURATION: Duration = Duration::from_secs(2);
/// Pause between these requests.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// Flags of `drill pause`.
#[derive(Clone, Debug, Args)]
pub struct PauseArgs {
    /// How long the server stays stopped after it is fenced
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(..=86_400))]
    seconds: u64,
    #[command(flatten)]
    common: CommonFlags,
}

impl PauseArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let setup = self.common.setup(WRITE_SECONDS + self.seconds, self.common.size.0)?;
        let mut testbed = Testbed::begin("pause", round, setup).await?;
        let timeline = testbed.timeline;
        let victim = ServerId(testbed.cluster.servers[0].announcement.id);
        let elsewhere = |group: &KeyGroup| group.owner != victim;
        let mut old = stale_client(&testbed, victim).await?;

        let known = newest_list(&testbed.cluster.leader().await?.status);
        let stopped = Instant::now();
        testbed.cluster.servers[0].signal(Signal::STOP)?;
        timeline.record(stopped, format_args!("server {victim} stopped"));
        testbed.cluster.until_crashed(victim.0).await?;
        let detected = stopped.elapsed();
        timeline.record(Instant::now(), "declared crashed");
        until_fenced(&testbed.cluster, known).await?;
        let what = "fenced: every backup refuses its writes, and its leases have run out";
        timeline.record(Instant::now(), what);
        (0..REQUEST_PAIRS).for_each(|_| old.send());
        tokio::time::sleep(Duration::from_secs(self.seconds)).await;
        testbed.workload.progress(elsewhere).await?;

        testbed.cluster.servers[0].signal(Signal::CONT)?;
        let waiting = 2 * REQUEST_PAIRS;
        let what = format!("woken: {waiting} requests of a stale client wait for the server");
        timeline.record(Instant::now(), what);
        let answers = keep_sending(&mut old).await;
        let back = wait_for_reenlistment(&testbed.cluster, victim).await?;
        timeline.record(Instant::now(), format_args!("back as server {back}"));
        testbed.cluster.gone.insert(victim.0);
        let gone = &testbed.cluster.gone;
        let is_served = |status: &_| Down::of(status, gone).is_empty();
        let status = testbed.cluster.until("others have its tablets", is_served).await?;
        let down = Down::of(&status, gone).count();
        until_settled(&testbed.cluster, format!("server {back}"), known).await?;
        testbed.record_repair(stopped);
        testbed.workload.progress(|_| true).await?;

        let tally = testbed.read_back().await?;
        let others = testbed.workload.shared.tally(elsewhere);
        let own = testbed.workload.shared.tally(|group| !elsewhere(group));
        testbed.report.add(facts! {
            server: victim.0,
            came_back_as: back.0,
            detect_ms: ms(detected),
            unavailable_ms: ms(others.slowest_read.max(others.slowest_write)),
            failed_on_its_tablets: own.failed,
            tablets_down: down,
        });
        testbed.report.check(facts! { answers_after_fence: answers });
        // A write that the stopped server held may or may not have been applied.
        testbed.end(tally.excuse(own.uncertain, own.uncertain))
    }
}

async fn stale_client(testbed: &Testbed, victim: ServerId) -> Result<StaleClient, Failure> {
    let shared = &testbed.workload.shared;
    let own = shared.of(victim.0);
    let own =
        own.ok_or_else(|| Failure::new("the server to pause owns no key; load more with --size"))?;
    let address = testbed.cluster.servers[0].address();
    let probe = own.probes.first().map_or("", String::as_str);
    StaleClient::connect(&address, victim, shared.table(), probe).await
}

/// Waits until every live server has a list newer than `known`, then for one master lease.
async fn until_fenced(cluster: &Cluster, known: u64) -> Result<(), Failure> {
    let is_known = |status: &ClusterStatus| {
        let live_servers = status.servers.iter();
        let mut live_servers =
            live_servers.filter(|server| server.entry.state != ServerState::Crashed);
        live_servers
            .all(|server| server.heartbeat.as_ref().is_some_and(|report| report.list.0 > known))
    };
    let status = cluster.until("every living server knows of the crash", is_known).await?;
    tokio::time::sleep(Duration::from_micros(status.settings.lease_us.into())).await;
    Ok(())
}

/// Keeps sending requests to the resumed server. Counts all that it answered as an owner.
async fn keep_sending(old: &mut StaleClient) -> u64 {
    let until = Instant::now() + REQUEST_DURATION;
    while Instant::now() < until {
        old.send();
        old.send_on_new_connection();
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
    old.served(REQUEST_DURATION).await
}

/// Waits until the resumed process has enlisted again, and returns its new id.
async fn wait_for_reenlistment(cluster: &Cluster, victim: ServerId) -> Result<ServerId, Failure> {
    let address = cluster.servers[0].address();
    let successor = |status: &ClusterStatus| {
        let mut servers = status.servers.iter().map(|server| &server.entry);
        let found = servers.find(|entry| {
            entry.server != victim
                && entry.state == ServerState::Up
                && entry.addresses.first() == Some(&address)
        });
        found.map(|entry| entry.server)
    };
    let what = "the woken process comes back as another server";
    let status = cluster.until(what, |status| successor(status).is_some());
    successor(&status.await?).ok_or_else(|| Failure::new("the server did not come back"))
}
