//! `drill cut`: cuts and heals links between processes, and measures how soon work resumes.

mod pinger;
mod sides;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use ramkeep_cluster::ClusterDirectory;
use ramkeep_cluster::watch::WAIT_TIMEOUT;
use ramkeep_command_runtime::network::{HostPair, NamespaceNetwork};
use ramkeep_command_runtime::{Failure, units};
use ramkeep_wire::Role;
use serde_json::{Value, json};

use crate::harness::background::{Background, RepeatCounts};
use crate::harness::counts::ms;
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Report, facts, table};
use crate::harness::testbed::{DrillSetup, Round, Testbed};
use pinger::{POLL_INTERVAL, Pinger};
use sides::CutSide;

/// Pause before the next cut, after all work has resumed.
const COOLDOWN: Duration = Duration::from_secs(2);
/// Masters get memory for this many extra seconds of writes per cut, and once more for loading.
const WRITE_SECONDS: u64 = 60;

/// Which link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CutLink {
    /// Between the clients and one server
    Client,
    /// Between two servers
    Server,
    /// Between the leading coordinator and all other hosts
    Coordinator,
}

/// The direction of a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CutDirection {
    /// Nothing gets through
    Both,
    /// Drop only packets from the client, the first server or the coordinator
    Out,
    /// Drop only packets to the client, the first server or the coordinator
    In,
}

/// Flags of `drill cut`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("servers", |arg| arg.default_value("3")))]
#[command(mut_arg("size", |arg| arg.default_value("16MiB")))]
#[command(after_help = "\
Needs root and iproute2: each process runs in a network namespace that the drill makes, and nothing of \
that is left behind. Without that permission the drill does nothing, says why (JSON: skipped) and exits \
with 0. With as many servers as a write needs, the default, a cut between two servers \
blocks both; with more servers the wait is shorter. JSON: cuts (of each: first_packet_ms after it healed; \
sides, each with first_ms and all_ms from that packet until one operation and one of every task was \
answered; failed_meanwhile), goes_on_ms (the longest all_ms), sides_stuck (did not go on in a minute), \
sides_late (later than --within).")]
pub struct CutArgs {
    /// Which links are cut, one after the other
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "LINKS",
        default_value = "client,server,coordinator"
    )]
    link: Vec<CutLink>,
    /// In which direction each is cut
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "WAYS",
        default_value = "both,out,in"
    )]
    way: Vec<CutDirection>,
    /// How long each cut lasts
    #[arg(long = "for", value_delimiter = ',', value_name = "TIMES", default_value = "3s,40s",
          value_parser = units::duration)]
    times: Vec<Duration>,
    /// Fail if work resumes later than this after the first packet passes again [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = units::duration)]
    within: Option<Duration>,
    #[command(flatten)]
    common: CommonFlags,
}

/// One cut.
#[derive(Clone, Copy, Debug)]
struct Cut {
    link: CutLink,
    way: CutDirection,
    time: Duration,
}

/// The links that a cut breaks, and the activities that must resume afterwards.
struct Damage {
    directions: Vec<HostPair>,
    /// Servers whose keys the cut affects.
    servers: Vec<u64>,
    sides: Vec<CutSide>,
    /// The background loops of `sides`.
    beside: Vec<Background<RepeatCounts>>,
}

impl CutArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        let hosts = 1 + self.common.cluster.coordinators + self.common.cluster.servers;
        let mut network = match NamespaceNetwork::make(hosts as usize) {
            Err(Failure::Failed(_, why)) => return Ok(Report::skipped("cut", &why)),
            made => made?,
        };
        // Keeps the certificates.
        let root = ClusterDirectory::open(None, 0)?;
        let setup = self.setup(&network, &root)?;
        let mut testbed = Testbed::begin("cut", round, setup).await?;
        let mut cuts = Vec::new();
        for cut in self.cuts() {
            cuts.push(cut.run(&mut network, &mut testbed).await?);
            tokio::time::sleep(COOLDOWN).await;
        }
        let sides = cuts.iter().filter_map(|cut| cut["sides"].as_array());
        let sides: Vec<&Value> = sides.flatten().collect();
        let text = table(&sides, ["cut", "name", "first_ms", "all_ms"]);
        testbed.timeline.print(format_args!("went on:\n{}", text.trim_end()));
        let resumed = sides.iter().filter_map(|side| side["all_ms"].as_f64());
        let resumed: Vec<f64> = resumed.collect();
        let within = self.within.map_or(f64::MAX, ms);
        let sum = |name: &str| cuts.iter().filter_map(|cut| cut[name].as_u64()).sum();
        let failed = sum("failed_meanwhile");
        let uncertain = sum("uncertain_meanwhile");
        let commands_failed: u64 = sum("commands_failed");
        testbed.report.check(facts! {
            sides_stuck: sides.len() - resumed.len(),
            sides_late: resumed.iter().filter(|all| **all > within).count(),
            metadata_failed: commands_failed,
        });
        testbed.report.add(facts! {
            goes_on_ms: resumed.into_iter().reduce(f64::max),
            cuts: cuts,
        });
        let tally = testbed.read_back().await?;
        testbed.end(tally.excuse(failed, uncertain))
    }

    /// All combinations of link, direction and duration.
    fn cuts(&self) -> Vec<Cut> {
        let mut cuts = Vec::new();
        for &time in &self.times {
            for &link in &self.link {
                cuts.extend(self.way.iter().map(|&way| Cut { link, way, time }));
            }
        }
        cuts
    }

    /// Gives each process, and the clients, a separate host and a certificate.
    fn setup(
        &self,
        network: &NamespaceNetwork,
        root: &ClusterDirectory,
    ) -> Result<DrillSetup, Failure> {
        let cuts = self.cuts();
        let lengths: u64 = cuts.iter().map(|cut| cut.time.as_secs()).sum();
        let seconds = lengths + WRITE_SECONDS * (1 + cuts.len() as u64);
        let mut setup = self.common.setup(seconds, 0)?;
        setup.certify(root, Role::Client)?;
        setup.hosts = (1..network.hosts()).map(|host| network.host(host)).collect();
        setup.clients.namespace = Some(network.namespace(0).clone());
        Ok(setup)
    }
}

impl Cut {
    /// Cuts, waits, heals, and waits until all activities resume. Returns the report of this cut.
    async fn run(
        self,
        network: &mut NamespaceNetwork,
        testbed: &mut Testbed,
    ) -> Result<Value, Failure> {
        let damage = self.damage(network, testbed).await?;
        let mut sides = damage.sides;
        let shared = &testbed.workload.shared;
        let tally = || shared.tally(|group| damage.servers.contains(&group.owner.0));
        let before = tally();
        let pinger = Pinger::new(network, damage.directions[0])?;
        pinger.until_through().await?;
        let what = format!("cut {}", self.name());
        testbed.timeline.record(Instant::now(), what);
        network.cut(&damage.directions)?;
        self.last(&pinger).await?;

        sides.iter_mut().for_each(CutSide::begin);
        let healed = Instant::now();
        network.heal()?;
        testbed.timeline.record(healed, "healed");
        let passed = pinger.until_through().await?;
        while passed.elapsed() < WAIT_TIMEOUT && sides.iter().any(|side| side.all.is_none()) {
            sides.iter_mut().for_each(CutSide::update);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let after = tally();
        let mut commands_failed = 0;
        for mut task in damage.beside {
            commands_failed += task.finish().await?.failed;
        }
        let sides = sides.iter().map(|side| {
            let after = |at: Option<Instant>| at.map(|at| ms(at.duration_since(passed)));
            json!({
                "cut": self.name(),
                "name": side.name,
                "first_ms": after(side.first),
                "all_ms": after(side.all),
            })
        });
        Ok(json!({
            "cut": self.name(),
            "seconds": self.time.as_secs_f64(),
            "first_packet_ms": ms(passed.duration_since(healed)),
            "sides": sides.collect::<Vec<_>>(),
            "failed_meanwhile": after.failed - before.failed,
            "uncertain_meanwhile": after.uncertain - before.uncertain,
            "commands_failed": commands_failed,
        }))
    }

    /// Waits as long as the cut lasts. Nothing may get through.
    async fn last(self, pinger: &Pinger) -> Result<(), Failure> {
        let until = Instant::now() + self.time;
        // Let packets arrive that were sent before the cut.
        tokio::time::sleep(POLL_INTERVAL).await;
        pinger.ping();
        tokio::time::sleep(POLL_INTERVAL).await;
        while Instant::now() < until {
            if pinger.ping() {
                return Err(Failure::new("a packet gets through a link that is cut"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn damage(
        self,
        network: &NamespaceNetwork,
        testbed: &Testbed,
    ) -> Result<Damage, Failure> {
        let cluster = &testbed.cluster;
        let shared = &testbed.workload.shared;
        let first_server = 1 + cluster.coordinators.len();
        let servers = match self.link {
            CutLink::Client => 1,
            CutLink::Server => 2,
            CutLink::Coordinator => 0,
        };
        let servers = cluster.servers.iter().take(servers);
        let servers: Vec<u64> = servers.map(|server| server.announcement.id).collect();
        let sides = servers.iter().map(|id| CutSide::tasks(shared, *id));
        let mut sides: Vec<CutSide> = sides.collect::<Result<_, _>>()?;
        let mut beside = Vec::new();
        let (host, peers) = match self.link {
            CutLink::Client => (0, vec![first_server]),
            CutLink::Server => (first_server, vec![first_server + 1]),
            CutLink::Coordinator => {
                let leader = u64::from(cluster.leader().await?.status.leader.0);
                let mut members = cluster.coordinators.iter();
                let index = members.position(|coordinator| coordinator.announcement.id == leader);
                let host = 1 + index.unwrap_or_default();
                for (side, running) in
                    [sides::commands(&testbed.access), sides::coordinator(&testbed.access, leader)?]
                {
                    sides.push(side);
                    beside.push(running);
                }
                let all = 0..network.hosts();
                (host, all.filter(|other| *other != host).collect())
            }
        };
        Ok(Damage { directions: self.directions(host, &peers), servers, sides, beside })
    }

    fn directions(self, host: usize, peers: &[usize]) -> Vec<HostPair> {
        let mut directions = Vec::new();
        for &peer in peers {
            match self.way {
                CutDirection::Both => directions.extend([[host, peer], [peer, host]]),
                CutDirection::Out => directions.push([host, peer]),
                CutDirection::In => directions.push([peer, host]),
            }
        }
        directions
    }

    fn name(self) -> String {
        let link = match self.link {
            CutLink::Client => "clients from a server",
            CutLink::Server => "a server from another",
            CutLink::Coordinator => "the leader from all",
        };
        let time = ramkeep_time_text::format_duration(self.time);
        let way = match self.way {
            CutDirection::Both => "both ways",
            CutDirection::Out => "what it sends",
            CutDirection::In => "what it is sent",
        };
        format!("{link}, {way}, {time}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_one_way_cut_drops_one_direction_of_each_link() {
        let cut = |way| Cut { link: CutLink::Server, way, time: Duration::from_secs(3) };
        let directions = |way| cut(way).directions(1, &[2, 3]);
        assert_eq!(directions(CutDirection::Out), [[1, 2], [1, 3]]);
        assert_eq!(directions(CutDirection::In), [[2, 1], [3, 1]]);
        assert_eq!(directions(CutDirection::Both).len(), 4);
    }
}
