//! `ramkeep drill`: breaks a cluster of real processes on purpose, under a workload that checks
//! every answer.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! A drill starts a cluster and a workload (`testbed`), injects faults (`faults`), and adds its
//! findings to a report (`report`).
//!
//! # Invariants
//! 1. Times are measured and shown. They fail a drill only by a limit that a flag holds.
//! 2. Every key has one writer, so that what a read may return is known (`record`).
//! 3. No process of a drill outlives it.
//! 4. Each round has a new cluster, so rounds are independent. The round's seed determines the
//!    drill's random choices.
//!
//! # What the drills leave out
//! - `crash` with `--during-recovery`, `--coordinator` or `--partition-size` turns standbys off,
//!   and so does `corrupt`.
//! - Only `machine`, `network`, `rolling`, `scale`, `upgrade` and `bank --together` leave balancing
//!   on. The table of the verified workload is spread in all drills, so that each fault hits keys.
//! - `power` and `disk` use ext4 on loop devices, which have no cache of their own to lose. The
//!   kernel logs write errors for these devices.
//! - `expiry` assumes that nobody sets the clock meanwhile.
#![forbid(unsafe_code)]
// These macros panic when their output fails. See `output` and `spool` in `ramkeep-command-runtime`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod drills;
mod harness;

use clap::Subcommand;
use ramkeep_command_runtime::{Failure, FailureKind, Global, runtime};

use crate::drills::{
    all, bank, churn, clients, cold, coordinator, corrupt, crash, cut, disk, expiry, load, machine,
    network, observe, outage, pause, power, rejoin, rolling, scale, upgrade,
};
use crate::harness::report::Report;
use crate::harness::testbed::Round;
use crate::harness::timeline::Timeline;

/// What to break.
#[derive(Clone, Debug, Subcommand)]
pub enum DrillArgs {
    /// Kill servers, and check that standbys or other masters take over without loss
    Crash(crash::CrashArgs),
    /// Kill, hang, switch off and restart whole machines of a well-filled cluster, each in turn
    Machine(machine::MachineArgs),
    /// Damage a server's replicas, kill it, and check that recovery uses only intact ones
    Corrupt(corrupt::CorruptArgs),
    /// Kill all processes at once, and check the restart from frames and journals
    Cold(cold::ColdArgs),
    /// Cut the power of machines, in order or without warning, and check what a reboot keeps
    Power(power::PowerArgs),
    /// Make a server's disk full, slow, failing or frozen, and check that work goes on
    Disk(disk::DiskDrillArgs),
    /// Kill the leading coordinator, again and again, while tables are made and dropped
    Coordinator(coordinator::CoordinatorDrillArgs),
    /// Stop a server beyond its lease, and wake it when it is fenced
    Pause(pause::PauseArgs),
    /// Kill all coordinators for a long time while clients read and write
    Outage(outage::OutageArgs),
    /// Erase a coordinator's disk, and check that it rejoins safely
    Rejoin(rejoin::RejoinArgs),
    /// Keep every core busy, and check that no live process is declared crashed
    Load(load::LoadDrillArgs),
    /// Overwrite, remove and drop for a long time while memory is nearly full
    Churn(churn::ChurnArgs),
    /// Keep thousands of clients connected while one server joins and another is recovered
    Clients(clients::ClientsArgs),
    /// Cut links between processes, and check that work resumes when the links heal
    Cut(cut::CutArgs),
    /// Delay, narrow and partly cut links, and check that work goes on while that lasts
    Network(network::NetworkDrillArgs),
    /// Kill servers while objects expire, and check that none returns and none goes early
    Expiry(expiry::ExpiryDrillArgs),
    /// Replace every process of an older release, go back, replace again, and finish the upgrade
    Upgrade(upgrade::UpgradeDrillArgs),
    /// Restart every process in turn, draining each server first, and check that clients go on
    Rolling(rolling::RollingArgs),
    /// Add servers and remove others, and check that the masters become even while clients go on
    Scale(scale::ScaleArgs),
    /// Transfer amounts by transactions while servers and clients are killed and tablets move
    Bank(bank::BankArgs),
    /// Run the checked load on an existing cluster while you cause a fault, and report outages and losses
    Observe(observe::ObserveArgs),
    /// A client process of `drill bank`
    #[command(hide = true)]
    Teller(bank::teller::TellerArgs),
    /// Run the crash, corrupt and cold drills several times, and print one table
    All(all::AllArgs),
}

/// Runs a drill to its end, or until a signal.
pub fn run(args: &DrillArgs, global: &Global) -> Result<(), Failure> {
    if let DrillArgs::Observe(args) = args {
        // It handles signals itself, because it must remove its table.
        return runtime::block_on(args.run(global));
    }
    let drill = async { args.run(global).await.map_err(not_passed) };
    runtime::block_on_until_stopped("the drill", drill)
}

/// A drill that fails has not passed, whatever stopped it.
fn not_passed(failure: Failure) -> Failure {
    match failure {
        Failure::Failed(_, message) => FailureKind::NotPassed.with_message(message),
        other => other,
    }
}

impl DrillArgs {
    async fn run(&self, global: &Global) -> Result<(), Failure> {
        // A seed that a person can type.
        let random = u64::from(getrandom::u32()?);
        let mut round = Round { global, timeline: Timeline::new(global), seed: random };
        let (Self::Crash(crash::CrashArgs { rounds, .. })
        | Self::Corrupt(corrupt::CorruptArgs { rounds, .. })) = self
        else {
            return self.round(round).await?.end("", global);
        };
        let count = rounds.rounds;
        let first = rounds.seed.map_or(random, u64::from);
        let mut reports = Vec::new();
        for number in 1..=count {
            let seed = first + u64::from(number) - 1;
            round.seed = seed;
            let what = format!("round {number} of {count}, seed {seed}");
            round.timeline.print(what);
            let report = self.round(round).await.map_err(|failure| {
                failure.within(format_args!("round {number}, which --seed {seed} repeats"))
            })?;
            if count > 1 {
                round.timeline.print(report.text_of_round(global.verbose));
            }
            reports.push(report);
        }
        let (report, table) = Report::of_rounds(first, &reports);
        report.end(&table, global)
    }

    async fn round(&self, round: Round<'_>) -> Result<Report, Failure> {
        match self {
            Self::Crash(args) => args.run(round).await,
            Self::Machine(args) => args.run(round).await,
            Self::Corrupt(args) => args.run(round).await,
            Self::Cold(args) => args.run(round).await,
            Self::Power(args) => args.run(round).await,
            Self::Disk(args) => args.run(round).await,
            Self::Coordinator(args) => args.run(round).await,
            Self::Pause(args) => args.run(round).await,
            Self::Outage(args) => args.run(round).await,
            Self::Rejoin(args) => args.run(round).await,
            Self::Load(args) => args.run(round).await,
            Self::Churn(args) => args.run(round).await,
            Self::Clients(args) => args.run(round).await,
            Self::Cut(args) => args.run(round).await,
            Self::Network(args) => args.run(round).await,
            Self::Expiry(args) => args.run(round).await,
            Self::Upgrade(args) => args.run(round).await,
            Self::Rolling(args) => args.run(round).await,
            Self::Scale(args) => args.run(round).await,
            Self::Bank(args) => args.run(round).await,
            Self::Teller(args) => args.run().await.map(|()| Report::new("teller")),
            Self::Observe(_) => unreachable!("it has no rounds, and `run` has handled it"),
            Self::All(args) => args.run(round).await,
        }
    }
}
