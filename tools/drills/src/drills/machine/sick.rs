//! `drill machine --faults sick`: one machine falls sick under load, in each way once. The others must
//! go on, `status` must say why, and the cluster must not call itself whole until the repair. Then it must
//! become whole by itself, and ride out the loss of another machine.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant, SystemTime};

use ramkeep_cluster::{ClusterDirectory, command};
use ramkeep_command_runtime::network::NamespaceNetwork;
use ramkeep_command_runtime::{Failure, Size};
use ramkeep_wire::Role;
use ramkeep_wire::checkup::TAKE_OUT_TIME;
use tokio::time::sleep;

use super::{COORDINATORS, MachineArgs};
use crate::harness::counts::ms;
use crate::harness::ledger::{AllowedLoss, LedgerLoad};
use crate::harness::report::{Report, Series, facts};
use crate::harness::site::{Site, SiteFlags, SiteSetup, watchers};
use crate::harness::testbed::{Round, make_certificates};

/// The objects with a time to live, which must all outlast the case.
const EXPIRING_KEYS: usize = 300;
const TIME_TO_LIVE: Duration = Duration::from_secs(3_600);
/// How long a fault lasts after `status` has named it. A server that flaps would do so in this time.
const HOLD: Duration = Duration::from_secs(7);
/// How long `status` may take to name a fault. A full disk matters only when its frames are used up.
const NAMING_TIMEOUT: Duration = Duration::from_secs(60);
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
}

/// Each sickness with its name, and with what `status` must say of it. Bars separate alternatives.
const CASES: [(Sickness, &str, &str); 10] = [
    (Sickness::ClosedPort, "closed-port", "cannot reach"),
    (Sickness::ReturnsBehindClosedPort, "returns-behind-closed-port", "cannot reach"),
    (Sickness::BadLink, "bad-link", "cannot reach"),
    (Sickness::FullDisk, "full-disk", "is full"),
    (Sickness::FailedDisk, "failed-disk", "has failed"),
    (Sickness::FrozenDisk, "frozen-disk", "not whole"),
    // After an election, it cannot store its promise to the new leader, and so may not answer.
    (Sickness::HungJournal, "hung-journal", "has stored nothing|is silent"),
    (Sickness::FailedJournal, "failed-journal", "is silent"),
    (Sickness::ClockJumps, "clock-jumps", "s ahead of"),
    (Sickness::ReturnsWithWrongClock, "returns-with-wrong-clock", "s ahead of"),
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
        let clock = root.directory("clock")?.join("offset");
        std::fs::write(&clock, "+0")?;
        let hosts = (0..COORDINATORS).chain(0..args.machines);
        let mut setup = SiteSetup {
            hosts: hosts.map(|host| network.host(host as usize)).collect(),
            certificates: Some(make_certificates(&root, Role::Operator)?),
            has_default_settings: true,
            ..SiteSetup::default()
        };
        if matches!(sickness, Sickness::ClockJumps | Sickness::ReturnsWithWrongClock) {
            let variables = [
                format!("LD_PRELOAD={faketime}"),
                format!("FAKETIME_TIMESTAMP_FILE={}", clock.display()),
                "FAKETIME_CACHE_DURATION=1".to_owned(),
                "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            ];
            setup.server_variables = variables.map(|variable| (victim, variable)).to_vec();
        }
        let flags = SiteFlags {
            servers: args.machines,
            size: Size(0),
            memory: args.memory,
            replica_memory: None,
            suspicion: args.suspicion,
        };
        let site = Site::start(&flags, &setup, round.global).await?;
        // A server without a link to the leader's machine looks dead, and not sick.
        if sickness == Sickness::BadLink {
            victim = site.cluster.leader().await?.status.leader.0 as usize % first_three;
        }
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
        let load =
            LedgerLoad::start(&access, (args.memory.0 as f64 * args.fill) as u64, seed).await?;
        load.wait_for_progress().await?;
        let mut crashes = watchers::new_crashes(&access).await;

        self.fall_sick().await?;
        let warning = self.until_status_says(told).await?;
        sleep(HOLD).await;
        load.wait_for_progress().await?;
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
        load.wait_for_progress().await?;

        let ledger = load.finish(SystemTime::now()).await?;
        let mut report = Report::new("machine");
        report.add(
            facts! { status: warning, unavailable_ms: ms(ledger.slowest()), whole_ms: whole_ms },
        );
        ledger.check(&access, &AllowedLoss::none(), &mut report).await?;
        report.check(facts! {
            faults_unnamed: u64::from(warning.is_none()),
            wrong_verdicts: u64::from(is_whole_too_soon),
            expired_early: EXPIRING_KEYS - kept,
            // A server on a failed disk may enlist once more before it gives up.
            needless_crashes: crashed.len().saturating_sub(1 + usize::from(self.sickness == Sickness::FailedDisk)),
        });
        report.limit_outage(args.within.or(Some(TAKE_OUT_TIME)));
        Ok(report)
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
        match self.sickness {
            Sickness::ClosedPort | Sickness::ReturnsBehindClosedPort => {
                let address = self.site.process(server).address().parse::<std::net::SocketAddr>();
                let others = (0..self.network.hosts()).filter(|host| *host != victim);
                let inbound = Vec::from_iter(others.map(|host| [host, victim]));
                self.network.block_port(&inbound, address.map_err(Failure::new)?.port())?;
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
            Sickness::ClosedPort | Sickness::ReturnsBehindClosedPort | Sickness::BadLink => {
                self.network.heal()
            }
            Sickness::FullDisk => Ok(self.site.machines[server].free_disk()?),
            Sickness::FailedDisk => self.reboot(server).await,
            Sickness::FrozenDisk => self.site.machines[server].thaw_disk(),
            Sickness::HungJournal => self.site.machines[self.victim].thaw_disk(),
            Sickness::FailedJournal => self.reboot(self.victim).await,
            Sickness::ClockJumps | Sickness::ReturnsWithWrongClock => Ok(self.set_clock("+0")?),
        }
    }

    /// The library would leave these behind, because the server is killed. It has them open already.
    fn unlink_faketime_files(&self) {
        let Some(pid) = self.site.cluster.servers[self.victim].pid() else { return };
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = std::fs::remove_file(format!("/dev/shm/{name}_{pid}"));
        }
    }

    /// Replaces the file at once, because the server may read it at any time.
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
            let printed = self.status(&[]).await?.stdout;
            let printed = String::from_utf8_lossy(&printed);
            let line = printed
                .lines()
                .find(|line| text.split('|').any(|it| line.to_lowercase().contains(it)));
            if let Some(line) = line.filter(|_| printed.contains("NOT whole")) {
                return Ok(Some(line.to_owned()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    async fn wait_whole(&self, args: &MachineArgs, deadline: &str) -> Result<Output, Failure> {
        let servers = args.machines.to_string();
        self.status(&["--wait-whole", "--servers", &servers, "--deadline", deadline]).await
    }

    async fn status(&self, flags: &[&str]) -> Result<Output, Failure> {
        let access = &self.site.access;
        let mut status = command(None)?;
        status.args(["status", "--coordinators", &access.addresses.join(",")]).args(flags);
        status.arg("--certificate").args(&access.credentials.certificate);
        Ok(status.stderr(Stdio::piped()).output().await?)
    }
}
