//! Runs one case of `drill network` against a cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ramkeep_cluster::Announcement;
use ramkeep_cluster::watch::{WAIT_TIMEOUT, state};
use ramkeep_command_runtime::network::{HostPair, NamespaceNetwork};
use ramkeep_command_runtime::{CoordinatorClient, Failure};
use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::{Answer, ClusterStatus, Request, ServerState};
use tokio::time::sleep;

use super::{NetworkCase, NetworkDrillArgs};
use crate::harness::binary::DrillBinary;
use crate::harness::counts::ms;
use crate::harness::report::facts;
use crate::harness::testbed::Testbed;
use crate::harness::workload::{KeyGroup, TABLE};

/// How long a flapping link is down.
const FLAP_DOWN: Duration = Duration::from_millis(1_500);
/// How long it is up between two flaps.
const FLAP_UP: Duration = Duration::from_millis(6_500);
/// After this many crashes, a flapping server must stay without tablets.
const REPEATED_CRASHES: usize = 2;
/// Operations that each task must complete at the end of a case. They reach all parts of its keys.
const FINAL_OPERATIONS: u64 = 20;
/// Polling interval for the workload and the status.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running case.
pub(super) struct NetworkTrial<'a> {
    pub(super) args: &'a NetworkDrillArgs,
    pub(super) network: &'a mut NamespaceNetwork,
    pub(super) testbed: &'a mut Testbed,
    /// The host of the server that is cut off or drained.
    pub(super) victim: usize,
}

impl NetworkTrial<'_> {
    /// Runs the case, and leaves its cut in place. Returns whether all tasks make progress.
    pub(super) async fn run(&mut self, case: NetworkCase) -> Result<bool, Failure> {
        let leader = self.status().await?.leader.0 as usize;
        let began = Instant::now();
        match case {
            NetworkCase::Delay | NetworkCase::Narrow => self.drain().await?,
            NetworkCase::Firewall => {
                let address: SocketAddr = self.server().address.parse().map_err(Failure::new)?;
                self.network.block_port(&self.inbound(|_| true), address.port())?;
                self.record(&format!("firewall: blocks {address}"));
            }
            NetworkCase::LeaderOnly => {
                self.network.cut(&self.inbound(|host| host != leader))?;
                self.record(&format!("cut: machine {} hears only machine {leader}", self.victim));
            }
            NetworkCase::BadLink => {
                let [peer, victim] = self.inbound(|host| host != 0 && host != leader)[0];
                self.network.cut(&[[peer, victim], [victim, peer]])?;
                self.record(&format!("cut: between machines {peer} and {victim}"));
            }
            NetworkCase::Flapping => self.flap().await?,
        }
        sleep(self.args.time.saturating_sub(began.elapsed())).await;
        let has_resumed = self.all_tasks_progress().await;
        self.record(if has_resumed { "all keys take writes" } else { "some keys take no writes" });
        let is_cut = !matches!(case, NetworkCase::Delay | NetworkCase::Narrow);
        if is_cut && case != NetworkCase::Flapping {
            let is_named = self.is_cut_named().await?;
            self.testbed.report.check(facts! { cuts_unnamed: u64::from(!is_named) });
        }
        self.count_crashes(usize::from(is_cut)).await?;
        Ok(has_resumed)
    }

    /// Drains the victim, so that bulk data shares the links with the workload.
    async fn drain(&mut self) -> Result<(), Failure> {
        let server = ServerId(self.server().id);
        let coordinators = self.connect()?;
        let began = Instant::now();
        self.record(&format!("drain: server {server}"));
        let cluster = self.args.common.cluster;
        if cluster.servers > u32::from(cluster.replicas) + 1 {
            coordinators.ask(&Request::SetDraining { server, drains: true }).await?;
        } else {
            // The others need its backup, so only its tablets can leave.
            coordinators.ask(&Request::SetBalancing(false)).await?;
            let servers = &self.testbed.cluster.servers;
            let to = servers[self.victim % servers.len()].announcement.id.to_string();
            DrillBinary::OWN.json(&self.testbed.access, &["move", TABLE, "--to", &to]).await?;
        }
        while has_tablets(&self.status().await?, server) {
            if began.elapsed() > WAIT_TIMEOUT {
                return Err(Failure::new(format!("a drain has not ended after {WAIT_TIMEOUT:?}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        self.record("tablets moved");
        self.testbed.report.add(facts! { moved_ms: ms(began.elapsed()) });
        Ok(())
    }

    /// Takes the victim's link down and up again, and counts how often the victim is refilled.
    async fn flap(&mut self) -> Result<(), Failure> {
        let inbound = self.inbound(|_| true).into_iter();
        let both_ways = Vec::from_iter(inbound.flat_map(|[from, to]| [[from, to], [to, from]]));
        let mut ids = BTreeSet::from([ServerId(self.server().id)]);
        let mut refills = 0;
        for _ in 0..self.args.flaps {
            self.network.cut(&both_ways)?;
            self.record("down");
            sleep(FLAP_DOWN).await;
            self.network.heal()?;
            self.record("up");
            sleep(FLAP_UP).await;
            let status = self.status().await?;
            ids.extend(self.victim_ids(&status));
            let is_filled = ids.last().is_some_and(|newest| has_tablets(&status, *newest));
            refills += u64::from(is_filled && ids.len() > REPEATED_CRASHES);
        }
        self.testbed.report.add(facts! { flaps: self.args.flaps, returns: ids.len() - 1 });
        self.testbed.report.check(facts! { refills: refills });
        Ok(())
    }

    /// Waits until every writer and reader has done more work. Gives up when the slowest task has
    /// done nothing for `--within`.
    async fn all_tasks_progress(&self) -> bool {
        let done = || self.testbed.workload.shared.groups.iter().flat_map(KeyGroup::done);
        let before = Vec::from_iter(done());
        for step in 1..=FINAL_OPERATIONS {
            let began = Instant::now();
            while done().zip(&before).any(|(now, before)| now < before + step) {
                if began.elapsed() > self.args.within {
                    return false;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        true
    }

    /// Waits up to `--within` until the leader names a failing link of the victim.
    async fn is_cut_named(&self) -> Result<bool, Failure> {
        let coordinators = self.connect()?;
        let began = Instant::now();
        while began.elapsed() < self.args.within {
            let ids = self.victim_ids(&self.status().await?);
            if let Answer::Failures(report) = coordinators.ask(&Request::Failures).await?.answer {
                let ends = report.links.iter().flat_map(|link| [link.from, Some(link.to)]);
                if ends.flatten().any(|end| ids.contains(&end)) {
                    return Ok(true);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// Reports which of the first servers were declared crashed. More than `allowed` fail the case.
    async fn count_crashes(&mut self, allowed: usize) -> Result<(), Failure> {
        let status = self.status().await?;
        let victim = self.server().id;
        let ids = self.testbed.cluster.servers.iter().map(|server| server.announcement.id);
        let gone = Vec::from_iter(ids.filter(|id| state(&status, *id) != Some(ServerState::Up)));
        self.testbed.report.add(facts! { victims: [victim], taken_out: gone });
        self.testbed.report.check(facts! { needless_crashes: gone.len().saturating_sub(allowed) });
        self.testbed.cluster.gone.extend(gone);
        Ok(())
    }

    /// The directions from the wanted other hosts to the victim.
    fn inbound(&self, wanted: impl Fn(usize) -> bool) -> Vec<HostPair> {
        let hosts = (0..self.network.hosts()).filter(|host| *host != self.victim && wanted(*host));
        hosts.map(|host| [host, self.victim]).collect()
    }

    /// The victim, as it first announced itself.
    fn server(&self) -> &Announcement {
        &self.testbed.cluster.servers[self.victim - 1].announcement
    }

    /// The servers at the victim's address. The victim has a new id after each crash.
    fn victim_ids(&self, status: &ClusterStatus) -> Vec<ServerId> {
        let entries = status.servers.iter().map(|server| &server.entry);
        let own = entries.filter(|entry| entry.addresses.contains(&self.server().address));
        own.map(|entry| entry.server).collect()
    }

    fn connect(&self) -> Result<CoordinatorClient, Failure> {
        let access = &self.testbed.access;
        let identity = access.credentials.identity()?;
        CoordinatorClient::new(&access.addresses, identity)
    }

    async fn status(&self) -> Result<ClusterStatus, Failure> {
        Ok(self.testbed.cluster.leader().await?.status)
    }

    fn record(&self, what: &str) {
        self.testbed.timeline.record(Instant::now(), what);
    }
}

fn has_tablets(status: &ClusterStatus, server: ServerId) -> bool {
    status.tablets.iter().any(|some| some.owner == server && some.count > 0)
}
