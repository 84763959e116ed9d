//! `drill disk`: one server's disk goes bad under load. The cluster must lose that disk and nothing
//! else, and `status` must say so. A frozen file system stops its server, which is then recovered.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use paxos::rng::SplitMix;
use ramkeep_cluster::{command, watch};
use ramkeep_command_runtime::{Failure, units};
use ramkeep_wire::coordinator::ServerState;

use crate::harness::counts::ms;
use crate::harness::flags::Rounds;
use crate::harness::report::{Report, Series, facts};
use crate::harness::site::{Site, SiteFlags, SiteSetup, watchers};
use crate::harness::testbed::Round;
use crate::harness::workload::{AllowedLoss, VerifiedWorkload};

/// Bytes that a slow disk writes in a second.
const SLOW_RATE: u64 = 64 << 10;
/// Polling interval for the status.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for `status` to warn about the disk.
const WARNING_TIMEOUT: Duration = Duration::from_secs(30);

/// What happens to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BadDisk {
    /// Another file takes all free space
    Full,
    /// It writes 64KiB a second
    Slow,
    /// The device fails every write
    Failing,
    /// The file system shuts down, as it does after errors. Needs xfs_io
    Shutdown,
    /// The file system is frozen, so every write waits. That may cost the server too
    Frozen,
}

/// Flags of `drill disk`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("rounds", |arg| arg.help("How many rounds of each kind, each in a fresh cluster")))]
#[command(after_help = "\
Needs root, util-linux and mkfs.ext4. Each process gets a loop device of its own, and nothing of that is \
left behind. JSON: each (the rounds, with kind, seed, slowest_write_ms, and status: its warning about the \
disk), disks_unnoticed (status had no such warning), servers_crashed (without a frozen one).")]
pub struct DiskDrillArgs {
    /// What happens to the disk
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "KINDS",
        default_value = "full,slow,failing,shutdown,frozen"
    )]
    kind: Vec<BadDisk>,
    /// How long the workload goes on after `status` has named the disk
    #[arg(long = "for", default_value = "5s", value_name = "TIME", value_parser = units::duration)]
    time: Duration,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    site: SiteFlags,
}

impl DiskDrillArgs {
    /// Runs all rounds.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        Site::check_possible()?;
        let first = self.rounds.seed.map_or(round.seed, u64::from);
        let mut series = Series::new(round.global);
        for &kind in &self.kind {
            for seed in first..first + u64::from(self.rounds.rounds) {
                let name = format!("{kind:?}").to_lowercase();
                let timeline = round.timeline;
                timeline.print(format_args!("--kind {name} --seed {seed}"));
                let outcome = Box::pin(self.run_one(kind, Round { seed, ..round })).await;
                timeline.print(series.add(facts! { kind: name, seed: seed }, &outcome));
            }
        }
        Ok(series.end("disk"))
    }

    async fn run_one(&self, kind: BadDisk, round: Round<'_>) -> Result<Report, Failure> {
        let mut random = SplitMix(round.seed);
        let mut site = Site::start(&self.site, &SiteSetup::default(), round.global).await?;
        let mut load =
            VerifiedWorkload::flood(&site.access, self.site.size.0, random.draw()).await?;
        load.wait_for_writes().await?;
        let mut crashes = watchers::new_crashes(&site.access).await;
        let victim = site.first_server() + random.below(site.cluster.servers.len() as u64) as usize;
        let id = site.process(victim).announcement.id;
        let pid = site.process(victim).pid();
        let machine = &mut site.machines[victim];
        match kind {
            BadDisk::Full => machine.fill_disk()?,
            BadDisk::Slow => machine.throttle(SLOW_RATE, pid)?,
            BadDisk::Failing => machine.cut_off_disk()?,
            BadDisk::Shutdown => machine.shut_down_disk()?,
            BadDisk::Frozen => machine.freeze_disk()?,
        }
        let start = Instant::now();
        let before = load.tally().acknowledged_writes;
        round.timeline.print(format_args!("the disk of server {id} is bad"));
        let may_crash = kind == BadDisk::Frozen;
        let warning = until_warned(&site, id, may_crash).await?;
        let noticed = start.elapsed();
        tokio::time::sleep(self.time).await;
        load.wait_for_writes().await?;

        let mut report = Report::new("disk");
        let meanwhile = load.tally().acknowledged_writes - before;
        load.finish().await?;
        report.add(facts! { victims: [id], status: warning });
        report.add(facts! {
            noticed_ms: warning.as_ref().map(|_| ms(noticed)),
            writes_meanwhile: meanwhile,
        });
        // Every master must still take a write of each of its keys.
        let excuse = AllowedLoss::none();
        load.check(&site.access, &excuse, &mut report).await?;
        let mut crashed = crashes.finish().await?;
        report.add(facts! { victim_crashed: crashed.contains(&id) });
        crashed.retain(|server| !(may_crash && *server == id));
        report.check(facts! {
            disks_unnoticed: u64::from(warning.is_none()),
            servers_crashed: crashed.len(),
        });
        Ok(report)
    }
}

/// The line in which `status` warns of a server's disk, as soon as there is one. The crash of a
/// server that `may_crash` counts as a warning.
async fn until_warned(
    site: &Site,
    server: u64,
    may_crash: bool,
) -> Result<Option<String>, Failure> {
    let start = Instant::now();
    let name = format!("server {server}");
    // The warning about the copies on that server mentions its disk too, but not what is wrong with it.
    let subjects = [format!("the disk of {name} "), format!("the --data of {name} ")];
    while start.elapsed() < WARNING_TIMEOUT {
        let mut status = command(None)?;
        status.args(["status", "--coordinators", &site.access.addresses.join(",")]);
        let printed = status.output().await?.stdout;
        let printed = String::from_utf8_lossy(&printed);
        let is_about = |line: &&str| {
            line.starts_with("warning:") && subjects.iter().any(|subject| line.contains(subject))
        };
        if let Some(line) = printed.lines().find(is_about) {
            return Ok(Some(line.to_owned()));
        }
        let state = watch::state(&site.cluster.leader().await?.status, server);
        if may_crash && state == Some(ServerState::Crashed) {
            return Ok(Some(format!("{name} has crashed")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}
