//! `drill power`: machines lose their power under load, reboot, and keep only what was synced.
//!
//! # Invariants
//! 1. The seed determines a round's story. Consecutive seeds take the variants of a kind in turn.
//! 2. The power goes only after every master has cleaned, and the accounts were filled longer ago
//!    than a sync may wait.

mod accounts;
mod outage;
mod restart;

use std::time::Duration;

use clap::{Args, ValueEnum};
use paxos::rng::SplitMix;
use ramkeep_command_runtime::{Failure, Size, units};
use ramkeep_time_text::format_duration;
use ramkeep_wire::coordinator::ClusterStatus;
use ramkeep_wire::disk::{DiskLimit, DiskReport};

use crate::harness::flags::Rounds;
use crate::harness::report::{Report, Series, facts, table};
use crate::harness::site::{Site, SiteFlags, SiteSetup, watchers};
use crate::harness::testbed::Round;
use crate::harness::values::within;
use crate::harness::workload::{AllowedLoss, VerifiedWorkload};
use accounts::AccountLoad;
use outage::Warning;

/// The default of a server's `--sync-every`.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// One round in this many kills a server first, and one sudden failure in this many spares machines.
const ONE_IN: u64 = 3;
/// Longest time from the decision that a server has crashed to the outage.
const MAX_OUTAGE_DELAY: Duration = Duration::from_millis(100);
/// Polling interval for the cleaners' statistics.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for every master to clean a segment.
const CLEANING_TIMEOUT: Duration = Duration::from_secs(300);
/// The longest `--stagger`. A server must be in service 20 s after its start.
const MAX_STAGGER: Duration = Duration::from_secs(15);
/// The columns of the table.
const COLUMNS: [&str; 9] = [
    "kind",
    "seed",
    "story",
    "acknowledged_writes",
    "lost_in_window",
    "oldest_lost_ms",
    "wrong_accounts",
    "damaged_collections",
    "passed",
];

/// How the power goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum PowerKind {
    /// After SIGTERM, SIGPWR or `ramkeep shutdown`, in turn
    Orderly,
    /// When the time of --battery is over after SIGPWR, with slow disks
    Battery,
    /// Without warning. In turn a command accepts the loss, a setting does, or --sync-every is 0
    Sudden,
}

/// Flags of `drill power`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("rounds", |arg| arg.help("How many rounds of each kind, each in a fresh cluster")))]
#[command(after_help = "\
Needs root, util-linux and mkfs.ext4. Each process gets a boot id and a loop device of its own, and \
nothing of that is left behind. The kernel logs write errors of these devices. JSON: each (the rounds, \
with kind, seed and story), oldest_lost_ms (the largest age of a write that a sudden failure has lost), \
lost_writes (those that were promised), holes (lost although a later write of their master survived). \
Beside plain writes, a client transfers amounts between counters, and a front between the fields of 16 large \
hashes. These must be 0 too: lost_transfers, wrong_accounts, accounts_total_off_by, damaged_collections, \
lost_hash_changes, wrong_fields, fields_total_off_by, failed_account_changes, miscounted_transfers, idle_workloads.")]
pub struct PowerArgs {
    /// How the power goes
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "KINDS",
        default_value = "orderly,battery,sudden"
    )]
    kind: Vec<PowerKind>,
    /// How long the battery lasts
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = units::duration)]
    battery: Duration,
    /// What each server's disk writes in a second, in the rounds on battery. Below 8MiB, the bytes
    /// in flight can exceed the budget of a short battery
    #[arg(long, default_value = "8MiB", value_name = "SIZE")]
    disk_rate: Size,
    /// The processes start at random moments within this time after the reboot; at most 15s
    #[arg(long, default_value = "4s", value_name = "TIME", value_parser = units::duration)]
    stagger: Duration,
    /// Let the transfers use fast commits, of which a sudden failure may lose the latest
    #[arg(long)]
    fast_commits: bool,
    #[command(flatten)]
    rounds: Rounds,
    #[command(flatten)]
    site: SiteFlags,
}

/// Who accepts the loss of the last writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acceptor {
    /// No write may be lost, and no acceptance may be needed.
    Nobody,
    Command,
    Setting,
}

/// The workload that ends before the outage. Commits and cleaning both make the backups sync early, so
/// each workload can hide what the other would lose.
#[derive(Clone, Copy, Debug)]
enum IdleWorkload {
    PlainWrites,
    Accounts,
}

/// The scenario of one round.
#[derive(Debug)]
struct PowerScenario {
    name: &'static str,
    warning: Warning,
    acceptor: Acceptor,
    idle_workload: Option<IdleWorkload>,
    setup: SiteSetup,
}

impl PowerArgs {
    /// Runs all rounds.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        if self.stagger > MAX_STAGGER {
            let max = format_duration(MAX_STAGGER);
            return Err(Failure::usage(format_args!("--stagger: at most {max}")));
        }
        if self.disk_rate.0 == 0 {
            return Err(Failure::usage("--disk-rate: must be more than 0"));
        }
        Site::check_possible()?;
        let first = self.rounds.seed.map_or(round.seed, u64::from);
        let mut series = Series::new(round.global);
        for &kind in &self.kind {
            for seed in first..first + u64::from(self.rounds.rounds) {
                let story = self.story(kind, seed);
                let kind = format!("{kind:?}").to_lowercase();
                let name = story.name;
                let timeline = round.timeline;
                timeline.print(format_args!("--kind {kind} --seed {seed}: {name}"));
                let outcome = Box::pin(self.run_one(&story, Round { seed, ..round })).await;
                let names = facts! { kind: kind, seed: seed, story: name };
                timeline.print(series.add(names, &outcome));
            }
        }
        let text = table(series.each(), COLUMNS);
        round.timeline.print(format_args!("all rounds:\n{}", text.trim_end()));
        let ages = series.each().iter();
        let ages = ages.filter_map(|round| round["oldest_lost_ms"].as_f64());
        let oldest = ages.fold(0.0, f64::max);
        let mut report = series.end("power");
        report.add(facts! { seed: first, oldest_lost_ms: oldest });
        Ok(report)
    }

    fn story(&self, kind: PowerKind, seed: u64) -> PowerScenario {
        use Acceptor::{Command, Nobody, Setting};
        let mut setup = SiteSetup::default();
        let (name, warning, acceptor) = match (kind, seed % 3) {
            (PowerKind::Orderly, 0) => ("SIGTERM", Warning::Term, Nobody),
            (PowerKind::Orderly, 1) => ("SIGPWR", Warning::Power, Nobody),
            (PowerKind::Orderly, _) => ("shutdown", Warning::Shutdown, Nobody),
            (PowerKind::Battery, _) => {
                let battery = format!("--battery={}", format_duration(self.battery));
                setup.server_flags = vec![battery, "--sync-every=1h".to_owned()];
                setup.disk_rate = Some(self.disk_rate.0);
                ("SIGPWR", Warning::Battery(self.battery), Nobody)
            }
            (PowerKind::Sudden, 0) => ("accepted by command", Warning::None, Command),
            (PowerKind::Sudden, 1) => {
                setup.coordinator_flags = vec!["--accept-power-loss".to_owned()];
                ("accepted by setting", Warning::None, Setting)
            }
            (PowerKind::Sudden, _) => {
                setup.server_flags = vec!["--sync-every=0".to_owned()];
                ("every write synced", Warning::None, Nobody)
            }
        };
        let idle_workload = match (kind, seed % 4) {
            (PowerKind::Sudden, 0 | 1) => Some(IdleWorkload::PlainWrites),
            (_, 3) => Some(IdleWorkload::Accounts),
            _ => None,
        };
        PowerScenario { name, warning, acceptor, idle_workload, setup }
    }

    async fn run_one(&self, story: &PowerScenario, round: Round<'_>) -> Result<Report, Failure> {
        let timeline = round.timeline;
        let mut random = SplitMix(round.seed);
        let mut report = Report::new("power");
        let mut site = Site::start(&self.site, &story.setup, round.global).await?;
        let mut accounts = AccountLoad::start(&site.access, round.seed, self.fast_commits).await?;
        let synced = tokio::time::Instant::now() + 2 * SYNC_INTERVAL;
        let mut load =
            VerifiedWorkload::flood(&site.access, self.site.size.0, random.draw()).await?;
        let disks = story.setup.disk_rate.map(|_| watchers::disks(&site.access));
        timeline.print("cluster ready, workload runs");
        until_cleaned(&site, &mut report).await?;
        tokio::time::sleep_until(synced).await;
        if let Some(idle_workload) = story.idle_workload {
            match idle_workload {
                IdleWorkload::PlainWrites => load.finish().await?,
                IdleWorkload::Accounts => accounts.finish().await?,
            }
            timeline.print("one of the two workloads has ended");
            tokio::time::sleep(2 * SYNC_INTERVAL).await;
        }
        tokio::time::sleep(within(SYNC_INTERVAL, &mut random)).await;
        if let Some(mut disks) = disks {
            report_budgets(&disks.finish().await?, &mut report);
        }
        if random.below(ONE_IN) == 0 {
            let victim = random.below(site.cluster.servers.len() as u64) as usize;
            let id = site.cluster.kill_server(victim).await?;
            site.cluster.until_crashed(id).await?;
            tokio::time::sleep(within(MAX_OUTAGE_DELAY, &mut random)).await;
            timeline.print(format_args!("server {id} has crashed"));
            report.add(facts! { victims: [id] });
        }

        let outage = story.warning.run(&mut site, &mut random, &mut report);
        let outage = outage.await?;
        load.finish().await?;
        accounts.finish().await?;
        for &at in &outage.machines {
            site.machines[at].reboot()?;
        }
        let count = outage.machines.len();
        let all = site.machines.len();
        timeline.print(format_args!("{count} of {all} machines have rebooted"));
        site.restart_stopped(|| within(self.stagger, &mut random)).await?;
        timeline.print("all processes run");
        let back = restart::until_served(&site).await?;
        back.report(story.acceptor, outage.cut, &mut report);
        let excuse = AllowedLoss {
            began: outage.began,
            cut: outage.cut,
            window: (story.acceptor != Acceptor::Nobody && back.accepted > 0)
                .then_some(SYNC_INTERVAL),
            kept_until: back.kept_until,
        };
        report.add(facts! { machines_rebooted: count });
        load.check(&site.access, &excuse, &mut report).await?;
        accounts.check(&site.access, &excuse, &mut report).await?;
        Ok(report)
    }
}

/// Waits until every master has freed a segment.
async fn until_cleaned(site: &Site, report: &mut Report) -> Result<(), Failure> {
    let cleaning = |status: &ClusterStatus| -> Vec<_> {
        let servers = status.servers.iter();
        let masters = servers.filter_map(|server| server.heartbeat.as_ref()?.master);
        let owners = masters.filter(|master| master.objects > 0);
        owners.map(|master| master.cleaning).collect()
    };
    let wait = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let all = cleaning(&site.cluster.leader().await?.status);
            if !all.is_empty() && all.iter().all(|stats| stats.emptied > 0) {
                return Ok::<_, Failure>(all);
            }
        }
    };
    let all = tokio::time::timeout(CLEANING_TIMEOUT, wait).await;
    let all = all.map_err(|_| {
        Failure::new(format_args!(
            "waited {CLEANING_TIMEOUT:?} for every master to clean; lower --memory"
        ))
    })??;
    report.add(facts! {
        bytes_written: all.iter().map(|stats| stats.written).sum::<u64>(),
        bytes_relocated: all.iter().map(|stats| stats.relocated).sum::<u64>(),
    });
    Ok(())
}

/// Compares the backups' unwritten bytes with their budgets.
fn report_budgets(samples: &[DiskReport], report: &mut Report) {
    let fullest = samples.iter().max_by_key(|disk| disk.unwritten);
    let count =
        |wanted: fn(&DiskReport) -> bool| samples.iter().filter(|disk| wanted(disk)).count();
    report.add(facts! {
        disk_samples: samples.len(),
        samples_limited: count(|disk| disk.limited_by == Some(DiskLimit::Battery)),
        most_unwritten_bytes: fullest.map(|disk| disk.unwritten),
        budget_bytes: fullest.map(|disk| disk.budget),
    });
    report.check(facts! {
        samples_over_budget: count(|disk| disk.unwritten > disk.budget),
        disks_unreported: u64::from(samples.is_empty()),
    });
}
