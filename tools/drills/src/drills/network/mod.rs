//! `drill network`: delays, narrows and partly cuts links, and checks that work goes on meanwhile.
//!
//! # Invariants
//! 1. Each case has a new cluster. After a failed case the others still run.
//! 2. Host 0 has the clients. Host N has the Nth server, and coordinator N if there is one.
//! 3. A lasting cut heals only when all work has resumed, or when the case has failed.

mod stalls;
mod trial;

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum, value_parser};
use ramkeep_cluster::ClusterDirectory;
use ramkeep_command_runtime::network::{LinkShape, NamespaceNetwork};
use ramkeep_command_runtime::{Failure, units};
use ramkeep_wire::Role;

use crate::harness::counts::ms;
use crate::harness::flags::CommonFlags;
use crate::harness::report::{Report, Series, facts};
use crate::harness::testbed::{DrillSetup, Round, Testbed};
use stalls::Stalls;
use trial::NetworkTrial;

/// Masters get memory for this many seconds of writes, beyond `--for`.
const WRITE_SECONDS: u64 = 120;

/// What is wrong with the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum NetworkCase {
    /// All links have --round-trip, and the victim is drained
    Delay,
    /// All links carry only --mbit, and the victim is drained
    Narrow,
    /// What other machines send to the victim's port is dropped, while its own connections work
    Firewall,
    /// The victim's machine hears only the leader's machine
    LeaderOnly,
    /// Nothing passes between the victim's machine and that of one other server
    BadLink,
    /// The victim's link is down for 1.5s in every 8s
    Flapping,
}

/// Flags of `drill network`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("size", |arg| arg.default_value("16MiB")))]
#[command(after_help = "\
Needs root, iproute2 and /dev/net/tun. Each server has a machine, which is a network namespace, and the first \
machines also have the coordinators. Nothing of that is left behind. Without the permission to make namespaces \
the drill does nothing, says why (JSON: skipped) and exits with 0. JSON: each (the cases, with taken_out: the \
servers that were declared crashed; stalls: how often operations waited for 500ms or more; unavailable_ms: all \
stalls together, or the longest one if the link flaps), cases_late (unavailable for longer than --within), \
needless_crashes (any on slow links, or more than one for a cut), cuts_unnamed (the leader named no failing \
link), refills (flaps after which the victim got tablets although it had crashed twice).")]
pub struct NetworkDrillArgs {
    /// What is wrong with the network; each case has a new cluster
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "CASES",
        default_value = "delay,narrow,firewall,leader-only,bad-link,flapping"
    )]
    case: Vec<NetworkCase>,
    /// How long each case lasts at least
    #[arg(long = "for", default_value = "8s", value_name = "TIME", value_parser = units::duration)]
    time: Duration,
    /// Fail if any keys are unavailable for longer than this
    #[arg(long, default_value = "5s", value_name = "TIME", value_parser = units::duration)]
    within: Duration,
    /// The round trip between two machines in the case delay
    #[arg(long, default_value = "20ms", value_name = "TIME", value_parser = units::duration)]
    round_trip: Duration,
    /// Megabits a second on each machine's link in the case narrow
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    mbit: u32,
    /// How often the link goes down in the case flapping
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..=100))]
    flaps: u32,
    /// The number of the server that is cut off or drained [default: the last one without the leader]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u32).range(1..))]
    victim: Option<u32>,
    #[command(flatten)]
    common: CommonFlags,
}

impl NetworkDrillArgs {
    /// Runs all cases.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        self.check()?;
        let mut network = match NamespaceNetwork::make(1 + self.common.cluster.servers as usize) {
            Err(Failure::Failed(_, why)) => return Ok(Report::skipped("network", &why)),
            made => made?,
        };
        let mut series = Series::new(round.global);
        for &case in &self.case {
            let value = case.to_possible_value().expect("no case is hidden");
            let name = value.get_name();
            round.timeline.print(format_args!("--case {name}"));
            round.timeline.begin_picture();
            let outcome = Box::pin(self.run_one(case, &mut network, round)).await;
            if matches!(outcome, Err(Failure::Usage(_))) {
                return outcome;
            }
            round.timeline.print(series.add(facts! { case: name }, &outcome));
        }
        Ok(series.end("network"))
    }

    fn check(&self) -> Result<(), Failure> {
        let cluster = self.common.cluster;
        cluster.check_survivors(1)?;
        if cluster.servers < cluster.coordinators {
            return Err(Failure::usage(format_args!(
                "--servers: expected {} or more, so that each coordinator has a machine",
                cluster.coordinators
            )));
        }
        if self.victim > Some(cluster.servers) {
            return Err(Failure::usage(format!("--victim: expected 1 to {}", cluster.servers)));
        }
        Ok(())
    }

    async fn run_one(
        &self,
        case: NetworkCase,
        network: &mut NamespaceNetwork,
        round: Round<'_>,
    ) -> Result<Report, Failure> {
        network.shape(LinkShape {
            round_trip: if case == NetworkCase::Delay { self.round_trip } else { Duration::ZERO },
            mbit: (case == NetworkCase::Narrow).then_some(self.mbit),
        })?;
        // Keeps the certificates.
        let root = ClusterDirectory::open(None, 0)?;
        let mut testbed = Testbed::begin("network", round, self.setup(network, &root)?).await?;
        // A machine without a link to the leader's looks dead, so no link would be named.
        let last = self.common.cluster.servers;
        let is_leader = testbed.cluster.leader().await?.status.leader.0 == last;
        let victim = self.victim.unwrap_or(last - u32::from(is_leader)) as usize;
        let began = Instant::now();
        let mut trial = NetworkTrial { args: self, network, testbed: &mut testbed, victim };
        let has_resumed = trial.run(case).await;
        network.heal()?;
        let has_resumed = has_resumed?;

        // Afterwards no operation is under way, so the samples have every wait.
        let tally = testbed.read_back().await?;
        let stalls = Stalls::of(&testbed.workload.shared.samples.between(began, Instant::now()));
        let unavailable = match case {
            NetworkCase::Flapping => stalls.longest,
            _ => stalls.longest.max(stalls.total),
        };
        testbed.report.add(facts! {
            unavailable_ms: ms(unavailable),
            stalls: stalls.count,
            median_ms: ms(stalls.median),
        });
        let is_late = !has_resumed || unavailable > self.within;
        testbed.report.check(facts! { cases_late: u64::from(is_late) });
        testbed.end(tally)
    }

    fn setup(
        &self,
        network: &NamespaceNetwork,
        root: &ClusterDirectory,
    ) -> Result<DrillSetup, Failure> {
        let mut setup =
            self.common.setup(WRITE_SECONDS + self.time.as_secs(), self.common.size.0)?;
        // Balancing must not give keys back to a server that cannot serve them.
        setup.keeps_balancing = true;
        setup.certify(root, Role::Operator)?;
        let hosts = (1..=setup.cluster.coordinators).chain(1..=setup.cluster.servers);
        setup.hosts = hosts.map(|host| network.host(host as usize)).collect();
        setup.clients.namespace = Some(network.namespace(0).clone());
        Ok(setup)
    }
}
