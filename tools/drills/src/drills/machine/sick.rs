//! `drill machine --faults sick`: one machine falls sick under load, in each way once. The others must
//! go on, `status` and `doctor` must say why, and the cluster must not call itself whole until the repair. Then it must
//! become whole by itself, and ride out the loss of another machine.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use ramkeep_cluster::{ChildProcess, ClusterDirectory, command};
use ramkeep_command_runtime::network::NamespaceNetwork;
use ramkeep_command_runtime::{Failure, Size};
use ramkeep_wire::Role;
use ramkeep_wire::checkup::{BAD_PATH_TIME, TAKE_OUT_TIME};
use tokio::time::{sleep, timeout};

use super::{COORDINATORS, MachineArgs};
use crate::harness::counts::ms;
use crate::harness::report::{Report, Series, facts};
use crate::harness::site::{Site, SiteFlags, SiteSetup, watchers};
use crate::harness::testbed::{Round, make_certificates};
use crate::harness::workload::{AllowedLoss, VerifiedWorkload};

/// The objects with a time to live, which must all outlast the case.
const EXPIRING_KEYS: usize = 300;
const TIME_TO_LIVE: Duration = Duration::from_secs(3_600);
/// How long a fault lasts after `status` has named it. A server that flaps would do so in this time.
const HOLD: Duration = Duration::from_secs(7);
/// How long `status` may take to name a fault. A full disk matters only when its frames are used up.
const NAMING_TIMEOUT: Duration = Duration::from_secs(60);
/// The largest packet that passes a wrong MTU.
const SMALL_PACKET: usize = 1_450;
/// How long a new client may take. It may try the sick coordinator first.
const NEW_CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sickness {
    ClosedPort,
    ReturnsBehindClosedPort,
    BadLink,
    FullDisk,
    FailedDisk,
    FrozenDisk,
    HungJournal,
    FailedJournal,
    ClockJumps,
    ReturnsWithWrongClock,
    LargePackets(Seat),
    ClockBeforeCertificates(Seat),
    LeaderReachesNoServer,
    FollowersApart,
    FullJournal,
}

/// The coordinator on the sick machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seat {
    Leader,
    Follower,
}

impl Sickness {
    /// `None` if the sickness may strike any machine.
    fn seat(self) -> Option<Seat> {
        match self {
            Self::LargePackets(seat) | Self::ClockBeforeCertificates(seat) => Some(seat),
            Self::LeaderReachesNoServer => Some(Seat::Leader),
            // A server without a link to the leader's machine looks dead, and not sick.
            Self::BadLink | Self::FollowersApart => Some(Seat::Follower),
            _ => None,
        }
    }

    /// How soon the other machines must go on.
    fn time_limit(self) -> Duration {
        use Sickness::{ClockBeforeCertificates, LargePackets, LeaderReachesNoServer};
        match self {
            LargePackets(_) | ClockBeforeCertificates(_) | LeaderReachesNoServer => BAD_PATH_TIME,
            _ => TAKE_OUT_TIME,
        }
    }

    fn is_of_clock(self) -> bool {
        use Sickness::{ClockBeforeCertificates, ClockJumps, ReturnsWithWrongClock};
        matches!(self, ClockJumps | ReturnsWithWrongClock | ClockBeforeCertificates(_))
    }
}

/// Each sickness with its name, and with what `status` and `doctor` must say of it. Bars separate alternatives.
const CASES: [(Sickness, &str, &str); 17] = [
    (Sickness::ClosedPort, "closed-port", "cannot reach"),
    (Sickness::ReturnsBehindClosedPort, "returns-behind-closed-port", "cannot reach"),
    (Sickness::BadLink, "bad-link", "cannot reach"),
    (Sickness::FullDisk, "full-disk", "is full"),
    (Sickness::FailedDisk, "failed-disk", "has failed"),
    (Sickness::FrozenDisk, "frozen-disk", "not whole"),
    // After an election, it cannot store its promise to the new leader, and so may not answer.
    (Sickness::HungJournal, "hung-journal", "has stored nothing|is silent|does not answer"),
    (Sickness::FailedJournal, "failed-journal", "is silent|does not answer"),
    (Sickness::ClockJumps, "clock-jumps", "s ahead of"),
    (Sickness::ReturnsWithWrongClock, "returns-with-wrong-clock", "s ahead of"),
    (Sickness::LargePackets(Seat::Follower), "large-packets", "wrong mtu"),
    (Sickness::LargePackets(Seat::Leader), "large-packets-at-leader", "wrong mtu"),
    (
        Sickness::ClockBeforeCertificates(Seat::Follower),
        "clock-before-certificates",
        "clock is wrong",
    ),
    (
        Sickness::ClockBeforeCertificates(Seat::Leader),
        "clock-before-certificates-at-leader",
        "clock is wrong",
    ),
    (Sickness::LeaderReachesNoServer, "leader-reaches-no-server", "cannot reach"),
    (Sickness::FollowersApart, "followers-apart", "cannot work with coordinator"),
    (Sickness::FullJournal, "full-journal", "is full"),
];

/// Plays each sickness in a fresh cluster.
pub(super) async fn run(args: &MachineArgs, round: Round<'_>) -> Result<Report, Failure> {
    Site::check_possible()?;
    let faketime = faketime_library().await?;
    let mut network = NamespaceNetwork::make(args.machines as usize)?;
    let mut series = Series::new(round.global);
    for (sickness, name, told) in CASES {
        round.timeline.print(format_args!("{name}"));
        let outcome = Box::pin(async {
            let mut case = SickCase::start(args, sickness, &mut network, &faketime, round).await?;
            case.play(args, told, round.seed).await
        });
        let outcome = outcome.await;
        network.heal()?;
        round.timeline.print(series.add(facts! { sickness: name }, &outcome));
    }
    Ok(series.end("machine"))
}

/// The library that gives one process another wall clock. Linux has no namespace for that clock.
async fn faketime_library() -> Result<String, Failure> {
    let mut wrapper = tokio::process::Command::new("faketime");
    let printed = wrapper.args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output().await;
    let printed =
        printed.map_err(|error| Failure::new(error).within("this drill needs faketime"))?;
    Ok(String::from_utf8_lossy(&printed.stdout).trim().to_owned())
}

/// A cluster in which host `n` has coordinator `n` and server `n`, counted from 0.
struct SickCase<'a> {
    sickness: Sickness,
    site: Site,
    network: &'a mut NamespaceNetwork,
    victim: usize,
    /// The other end of a bad link, and the host that is lost in the end.
    other: usize,
    /// The file with the offset of the victim's wall clock.
    clock: PathBuf,
    /// Keeps that file and the certificates.
    _root: ClusterDirectory,
}

impl<'a> SickCase<'a> {
    async fn start(
        args: &MachineArgs,
        sickness: Sickness,
        network: &'a mut NamespaceNetwork,
        faketime: &str,
        round: Round<'_>,
    ) -> Result<Self, Failure> {
        let first_three = COORDINATORS as usize;
        let mut victim = round.seed as usize % first_three;
        let root = ClusterDirectory::open(None, 0)?;
        let clocks = root.directory("clocks")?;
        let hosts = (0..COORDINATORS).chain(0..args.machines);
        let mut setup = SiteSetup {
            hosts: hosts.map(|host| network.host(host as usize)).collect(),
            certificates: Some(make_certificates(&root, Role::Operator)?),
            has_default_settings: true,
            ..SiteSetup::default()
        };
        // The leader is not known yet, so each machine that may have it gets a clock of its own.
        for host in (0..first_three).filter(|_| sickness.is_of_clock()) {
            let clock = clocks.join(host.to_string());
            std::fs::write(&clock, "+0")?;
            let variables = [
                format!("LD_PRELOAD={faketime}"),
                format!("FAKETIME_TIMESTAMP_FILE={}", clock.display()),
                "FAKETIME_CACHE_DURATION=1".to_owned(),
                "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            ];
            for process in [host, first_three + host] {
                setup.variables.extend(variables.clone().map(|variable| (process, variable)));
            }
        }
        let flags = SiteFlags {
            servers: args.machines,
            size: Size(0),
            memory: args.memory,
            replica_memory: None,
            suspicion: args.suspicion,
        };
        let site = Site::start(&flags, &setup, round.global).await?;
        if let Some(seat) = sickness.seat() {
            let leader = site.cluster.leader().await?.status.leader.0 as usize - 1;
            victim = (leader + usize::from(seat == Seat::Follower)) % first_three;
        }
        let clock = clocks.join(victim.to_string());
        let other = (victim + 1) % first_three;
        Ok(Self { sickness, site, network, victim, other, clock, _root: root })
    }

    async fn play(&mut self, args: &MachineArgs, told: &str, seed: u64) -> Result<Report, Failure> {
        self.unlink_faketime_files();
        let access = self.site.access.clone();
        let expiring = access.connect().await?.create_spread_table("expiring").await?;
        let keys = Vec::from_iter((0..EXPIRING_KEYS).map(|number| number.to_string()));
        for key in &keys {
            expiring.write_for(key, b"kept", TIME_TO_LIVE).await?;
        }
        let mut load =
            VerifiedWorkload::flood(&access, (args.memory.0 as f64 * args.fill) as u64, seed)
                .await?;
        load.wait_for_writes().await?;
        let mut crashes = watchers::new_crashes(&access).await;
        let victim_id = self.site.cluster.servers[self.victim].announcement.id;

        self.fall_sick().await?;
        let (warning, newcomer) =
            tokio::join!(self.watch_commands(told), self.try_new_client(&keys));
        let (warning, diagnosis) = warning?;
        load.wait_for_writes().await?;
        let is_whole_too_soon = self.wait_whole(args, "2s").await?.status.success();
        let crashed = crashes.finish().await?;

        let repaired = Instant::now();
        self.repair().await?;
        let waited = self.wait_whole(args, "2m").await?;
        if !waited.status.success() {
            return Err(Failure::new(String::from_utf8_lossy(&waited.stderr).trim()));
        }
        let whole_ms = ms(repaired.elapsed());
        self.site.cut_power(&[self.other, self.site.first_server() + self.other]).await?;
        let kept = expiring.multi_read(&keys).await?.iter().flatten().count();
        load.wait_for_writes().await?;

        load.finish().await?;
        let mut report = Report::new("machine");
        report.add(
            facts! { status: warning, doctor: diagnosis, unavailable_ms: ms(load.tally().slowest_write), whole_ms: whole_ms },
        );
        load.check(&access, &AllowedLoss::none(), &mut report).await?;
        // A frozen server looks dead. Three others can restore all copies, and `doctor` then has nothing to name.
        let may_have_healed = self.sickness == Sickness::FrozenDisk
            && args.machines > 3
            && crashed.contains(&victim_id);
        report.check(facts! {
            faults_unnamed: u64::from(warning.is_none() || (diagnosis.is_none() && !may_have_healed)),
            new_clients_failed: u64::from(newcomer.is_err()),
            wrong_verdicts: u64::from(is_whole_too_soon),
            expired_early: EXPIRING_KEYS - kept,
            // A server on a failed disk may enlist once more before it gives up.
            needless_crashes: crashed.len().saturating_sub(1 + usize::from(self.sickness == Sickness::FailedDisk)),
        });
        report.limit_outage(args.within.or(Some(self.sickness.time_limit())));
        Ok(report)
    }

    /// Waits until `status` names the fault, and for [`HOLD`] after that. Returns its line, and that of `doctor`.
    async fn watch_commands(
        &self,
        told: &str,
    ) -> Result<(Option<String>, Option<String>), Failure> {
        let warning = self.until_status_says(told).await?;
        sleep(HOLD).await;
        let printed = self.run_command(&["doctor"]).await?.stdout;
        Ok((warning, line_with(&String::from_utf8_lossy(&printed), told)))
    }

    /// Reads all keys on new connections, when the fault has lasted for as long as it may hold up clients.
    async fn try_new_client(&self, keys: &[String]) -> Result<(), Failure> {
        sleep(self.sickness.time_limit()).await;
        let read = async {
            let table = self.site.access.connect().await?.open_table("expiring").await?;
            Ok(table.multi_read(keys).await.map(drop)?)
        };
        timeout(NEW_CLIENT_TIMEOUT, read).await.map_err(Failure::new)?
    }

    /// Drops what these hosts send to the port of a process on the host `to`.
    fn block(&mut self, from: &[usize], to: usize, process: usize) -> Result<(), Failure> {
        let address = self.site.process(process).address().parse::<std::net::SocketAddr>();
        let inbound = Vec::from_iter(from.iter().map(|host| [*host, to]));
        self.network.block_port(&inbound, address.map_err(Failure::new)?.port())
    }

    async fn fall_sick(&mut self) -> Result<(), Failure> {
        let Self { victim, other, .. } = *self;
        let server = self.site.first_server() + victim;
        let returns = matches!(
            self.sickness,
            Sickness::ReturnsBehindClosedPort | Sickness::ReturnsWithWrongClock
        );
        if returns {
            let id = self.site.cluster.kill_server(victim).await?;
            self.site.cluster.until_crashed(id).await?;
            sleep(Duration::from_secs(2)).await;
        }
        let others = Vec::from_iter((0..self.network.hosts()).filter(|host| *host != victim));
        match self.sickness {
            Sickness::ClosedPort | Sickness::ReturnsBehindClosedPort => {
                self.block(&others, victim, server)?;
            }
            Sickness::LeaderReachesNoServer => {
                for host in others {
                    self.block(&[victim], host, self.site.first_server() + host)?;
                }
            }
            Sickness::FollowersApart => {
                self.block(&[victim], other, other)?;
                self.block(&[other], victim, victim)?;
            }
            Sickness::LargePackets(_) => self.network.drop_large_packets(victim, SMALL_PACKET)?,
            Sickness::ClockBeforeCertificates(_) => self.set_clock("-2d")?,
            Sickness::FullJournal => {
                self.site.machines[victim].fill_disk()?;
                self.site.process(victim).kill().await?;
                self.site.process(victim).restart().await?;
            }
            Sickness::BadLink => self.network.cut(&[[victim, other], [other, victim]])?,
            Sickness::FullDisk => self.site.machines[server].fill_disk()?,
            Sickness::FailedDisk => self.site.machines[server].cut_off_disk()?,
            Sickness::FrozenDisk => self.site.machines[server].freeze_disk()?,
            Sickness::HungJournal => self.site.machines[victim].freeze_disk()?,
            Sickness::FailedJournal => self.site.machines[victim].cut_off_disk()?,
            Sickness::ClockJumps | Sickness::ReturnsWithWrongClock => self.set_clock("+2h")?,
        }
        if returns {
            self.site.process(server).restart().await?;
            self.unlink_faketime_files();
        }
        Ok(())
    }

    async fn repair(&mut self) -> Result<(), Failure> {
        let server = self.site.first_server() + self.victim;
        match self.sickness {
            Sickness::ClosedPort
            | Sickness::ReturnsBehindClosedPort
            | Sickness::BadLink
            | Sickness::LargePackets(_)
            | Sickness::LeaderReachesNoServer
            | Sickness::FollowersApart => self.network.heal(),
            Sickness::FullDisk => Ok(self.site.machines[server].free_disk()?),
            Sickness::FullJournal => Ok(self.site.machines[self.victim].free_disk()?),
            Sickness::FailedDisk => self.reboot(server).await,
            Sickness::FrozenDisk => self.site.machines[server].thaw_disk(),
            Sickness::HungJournal => self.site.machines[self.victim].thaw_disk(),
            Sickness::FailedJournal => self.reboot(self.victim).await,
            Sickness::ClockJumps | Sickness::ReturnsWithWrongClock => Ok(self.set_clock("+0")?),
            // Its server has exited if it has tried to enlist again, and a service manager would start it.
            Sickness::ClockBeforeCertificates(_) => {
                self.set_clock("+0")?;
                self.site.restart_stopped(|| Duration::ZERO).await?;
                self.unlink_faketime_files();
                Ok(())
            }
        }
    }

    /// The library would leave these behind, because the processes are killed. It has them open already.
    fn unlink_faketime_files(&self) {
        let cluster = &self.site.cluster;
        for pid in cluster.coordinators.iter().chain(&cluster.servers).filter_map(ChildProcess::pid)
        {
            for name in ["faketime_shm", "sem.faketime_sem"] {
                let _ = std::fs::remove_file(format!("/dev/shm/{name}_{pid}"));
            }
        }
    }

    /// Replaces the file at once, because a process may read it at any time.
    fn set_clock(&self, offset: &str) -> std::io::Result<()> {
        let new = self.clock.with_extension("new");
        std::fs::write(&new, offset)?;
        std::fs::rename(new, &self.clock)
    }

    async fn reboot(&mut self, machine: usize) -> Result<(), Failure> {
        self.site.process(machine).kill().await?;
        self.site.machines[machine].reboot()?;
        Ok(self.site.process(machine).restart().await?)
    }

    /// The first line of `status` with this text, once that says that the cluster is not whole.
    async fn until_status_says(&self, text: &str) -> Result<Option<String>, Failure> {
        let began = Instant::now();
        while began.elapsed() < NAMING_TIMEOUT {
            let printed = self.run_command(&["status"]).await?.stdout;
            let printed = String::from_utf8_lossy(&printed);
            if let Some(line) = line_with(&printed, text).filter(|_| printed.contains("NOT whole"))
            {
                return Ok(Some(line));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    async fn wait_whole(&self, args: &MachineArgs, deadline: &str) -> Result<Output, Failure> {
        let servers = args.machines.to_string();
        self.run_command(&["status", "--wait-whole", "--servers", &servers, "--deadline", deadline])
            .await
    }

    /// Runs a command for its text, as an operator reads it.
    async fn run_command(&self, arguments: &[&str]) -> Result<Output, Failure> {
        let access = &self.site.access;
        let mut command = command(None)?;
        command.args(arguments).args(["--coordinators", &access.addresses.join(",")]);
        command.arg("--certificate").args(&access.credentials.certificate);
        Ok(command.stderr(Stdio::piped()).output().await?)
    }
}

/// The first line with one of the alternatives, which bars separate.
fn line_with(printed: &str, alternatives: &str) -> Option<String> {
    let matches =
        |line: &&str| alternatives.split('|').any(|text| line.to_lowercase().contains(text));
    printed.lines().find(matches).map(str::to_owned)
}
