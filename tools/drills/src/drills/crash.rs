//! `drill crash`: servers are killed under a verified workload; their standbys take over, or
//! other masters share the recovery.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use ramkeep_client::{Client, PollMode};
use ramkeep_command_runtime::{Failure, Size, StandbyFrom, units};
use ramkeep_wire::limits::MAX_TABLES;

use crate::harness::background::{Background, RepeatCounts, repeat};
use crate::harness::counts::ms;
use crate::harness::down::Down;
use crate::harness::faults::{DrillFault, FaultBatch, FaultOutcome};
use crate::harness::fill::{ClusterMemory, parse_share};
use crate::harness::flags::{CommonFlags, Rounds};
use crate::harness::healing::latency_impact;
use crate::harness::puts::Puts;
use crate::harness::report::{Facts, Report, facts};
use crate::harness::testbed::{DrillSetup, MIN_MEMORY, Round, Testbed};
use crate::harness::values::sizes;
use crate::harness::workload::{Amount, KeyGroup, RECOVERY_DEADLINE, TABLE};

/// Masters get memory for this many seconds of writes.
const WRITE_SECONDS: u64 = 120;
/// Longest random wait before a kill, in milliseconds.
const MAX_KILL_DELAY_MS: u64 = 500;
/// The second kill spares the first victim's standby in one of this many rounds.
const SPARE_STANDBY_ONE_IN: u64 = 4;
/// Bounds the random delay before a standby is killed: one millisecond per this many bytes of the
/// master. The standby copies more slowly, so the kill interrupts it.
const COPIED_PER_MS: u64 = 1 << 20;
/// Pause between two clients of one loop. It is about the start time of a process, so a loop causes
/// the load of `ramkeep put` in a shell loop.
const CHURN_INTERVAL: Duration = Duration::from_millis(20);

/// The end of the `--help` text.
const AFTER_HELP: &str = "\
The drill waits until a victim's standby is ready, if the victim has enough data for one. JSON: takeovers and \
scattered (crashes that went each way), copy_ms (from the end of the outage until the standby has copied the data, \
including its wait for a restart), standbys_killed_copying.

If the survivors are too few for all copies, as among three servers, a victim restarts after the outage. JSON: \
whole_ms (from the last kill until all data has its copies), or not_whole (what stays missing for lack of room). \
Both are absent if tablets stay down.

When all is recovered, some values are written to each tablet that is served. JSON: puts, puts_failed, \
tablets_unserved. Tablets may stay down if the live data of the killed servers does not fit into the memory \
of the others, and `status` says that they are stuck, and why: tablets_down counts those, \
tablets_unexplained the ones without a reason.";

/// The kind of process to kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Victims {
    /// Processes with a master and a backup
    Server,
    /// Processes that run only a backup
    Backup,
}

/// How a victim is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum VictimSignal {
    /// SIGKILL: its connections close
    Kill,
    /// SIGTERM: it tells the cluster that it leaves
    Term,
    /// SIGSTOP: it falls silent
    Stop,
}

impl VictimSignal {
    fn fault(self, at: usize) -> DrillFault {
        match self {
            Self::Kill => DrillFault::Server(at),
            Self::Term => DrillFault::Terminate(at),
            Self::Stop => DrillFault::Hang(at),
        }
    }
}

/// A process that the drill kills.
#[derive(Clone, Copy, Debug)]
struct Victim {
    /// Its index among the cluster's servers.
    at: usize,
    id: u64,
    /// Whether this is the previous victim's standby, which is killed while it copies.
    is_standby: bool,
}

/// Flags of `drill crash`.
#[derive(Clone, Debug, Args)]
#[command(mut_arg("size", |arg| arg.default_value("256MiB").help("Data of each master")))]
#[command(after_help = AFTER_HELP)]
pub struct CrashArgs {
    /// Processes to kill in a round, each after the recovery of the previous one. In most rounds, the
    /// second is the standby that is still copying the data of the first
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=8))]
    kills: u32,
    /// Kill them together
    #[arg(long)]
    at_once: bool,
    /// Turn standbys off, so that other masters share the replay of the whole log. This also holds
    /// with --during-recovery, --coordinator and --partition-size
    #[arg(long)]
    scattered: bool,
    /// The signal that a victim gets
    #[arg(long, value_enum, default_value_t = VictimSignal::Kill)]
    signal: VictimSignal,
    /// Kill each process during the recovery of the previous one
    #[arg(long, conflicts_with = "at_once")]
    during_recovery: bool,
    /// Kill the leading coordinator during the first recovery
    #[arg(long)]
    coordinator: bool,
    /// The kind of process to kill. With `backup` the drill starts --kills + 1 extra backups
    #[arg(long, value_enum, default_value_t = Victims::Server)]
    role: Victims,
    #[command(flatten)]
    pub(crate) rounds: Rounds,
    /// How long the workload runs before the first kill
    #[arg(long, default_value = "2s", value_parser = units::duration)]
    steady: Duration,
    /// Bytes of a loaded value: N or MIN..MAX
    #[arg(long, default_value = "1000", value_name = "MIN..MAX", value_parser = sizes)]
    value_size: RangeInclusive<usize>,
    /// Instead of --size, load until this share of the masters' memory is used. JSON: fits (the
    /// survivors have room for the victims' live data), fullest_before and fullest_after (share
    /// used on the fullest master), memory_before and memory_after (per master)
    #[arg(long, value_name = "SHARE", conflicts_with = "size", value_parser = parse_share)]
    fill: Option<f64>,
    /// Spread the data over this many tables: half in the first table, half in every tenth of the
    /// others. The rest stay empty
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=MAX_TABLES as i64))]
    tables: u32,
    /// A crashed master gets one recovery master for each such amount of its data [default: for each
    /// 256MiB or million objects, as far as the machines have cores]
    #[arg(long, value_name = "SIZE")]
    partition_size: Option<Size>,
    /// How servers wait for requests: adaptive, always, never. With never, all CPU time is work
    #[arg(long, default_value_t = PollMode::Adaptive)]
    poll: PollMode,
    /// Run N loops during the drill that connect, write once and disconnect. JSON: churn_clients
    /// (all such clients), churn_failed (those that could not write)
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1_024))]
    client_churn: u32,
    /// After each kill, wait until every segment has all its copies again, and compare the latency during
    /// that time with the normal latency. Always on with --role backup
    #[arg(long)]
    heal: bool,
    /// Fail if keys are unavailable for longer than this
    #[arg(long, value_name = "TIME", env = "RAMKEEP_CRASH_WITHIN", value_parser = units::duration)]
    within: Option<Duration>,
    #[command(flatten)]
    common: CommonFlags,
}

impl CrashArgs {
    /// Runs the drill.
    pub(crate) async fn run(&self, round: Round<'_>) -> Result<Report, Failure> {
        self.check()?;
        let mut testbed = Testbed::begin("crash", round, self.setup()?).await?;
        let churn = self.churn(&testbed);
        let baseline = Instant::now();
        tokio::time::sleep(self.steady).await;
        let mut victims = self.victims(&mut testbed);
        self.prepare(&mut testbed, &mut victims).await?;
        let before = ClusterMemory::of(&testbed.cluster.leader().await?.status);
        let fits = before.holds(&victims.iter().map(|victim| victim.id).collect::<Vec<_>>());

        let recovery = self.kill(&mut testbed, &victims, fits).await?;
        let mut facts = recovery.facts();
        let owned = match self.role {
            Victims::Server => {
                testbed.workload.shared.bytes / u64::from(self.common.cluster.servers)
            }
            Victims::Backup => 0,
        };
        facts.extend(facts! {
            kills: recovery.crashes.len(),
            bytes_recovered: owned * u64::from(self.kills),
        });
        testbed.report.add(facts);
        if self.role == Victims::Server {
            testbed.report.add(recovery_kinds(&recovery));
        }
        if let (Some(healing), Some(first)) = (recovery.healing, recovery.crashes.first()) {
            let samples = &testbed.workload.shared.samples;
            let impact = latency_impact(samples, baseline..first.killed, healing.0..healing.1);
            testbed.report.add(facts! { healing: impact });
        }
        self.check_tablets(&mut testbed, &before, fits).await?;
        if let Some(mut churn) = churn {
            let clients = churn.finish().await?;
            testbed.report.add(facts! { churn_clients: clients.done });
            testbed.report.check(facts! { churn_failed: clients.failed });
        }
        let tally = testbed.read_back().await?;
        // Failures are expected on tablets that stay down for lack of memory.
        let is_excused = |group: &KeyGroup| {
            !fits && !testbed.down.is_empty() && testbed.cluster.gone.contains(&group.owner.0)
        };
        let excused = testbed.workload.shared.tally(is_excused);
        let stays_down = !testbed.down.is_empty();
        let mut report = testbed.end(tally.excuse(excused.failed, excused.uncertain))?;
        report.limit_outage(self.within);
        if self.within.is_some() {
            report.check(facts! { outage_unended: u8::from(stays_down) });
        }
        Ok(report)
    }

    fn setup(&self) -> Result<DrillSetup, Failure> {
        let servers = u64::from(self.common.cluster.servers);
        let kills = u64::from(self.kills);
        let left = match self.role {
            Victims::Server => servers - kills,
            Victims::Backup => servers,
        };
        // Room for what survivors take over, and for entries that are dead by then.
        let taken_over = self.common.size.0 * servers / left * 3 / 2;
        let mut setup = self.common.setup(WRITE_SECONDS, taken_over)?;
        if self.role == Victims::Backup {
            setup.cluster.backups = self.kills + 1;
        }
        setup.cluster.settings.partition_size = self.partition_size;
        if self.is_scattered() {
            setup.cluster.resources.standby_from = StandbyFrom(None);
        }
        setup.cluster.resources.poll = self.poll;
        setup.data.sizes = self.value_size.clone();
        setup.data.tables = self.tables;
        setup.data.amount = Amount::Bytes(self.common.size.0 * servers);
        if let Some(share) = self.fill {
            setup.data.amount = Amount::Fill(share);
            setup.cluster.memory = self.common.memory.unwrap_or(Size(MIN_MEMORY));
        }
        Ok(setup)
    }

    /// Whether standbys are off. A takeover has one partition, and ends too soon to be disturbed.
    fn is_scattered(&self) -> bool {
        self.scattered || self.during_recovery || self.coordinator || self.partition_size.is_some()
    }

    /// Starts loops of short-lived clients, each with its own lease.
    fn churn(&self, testbed: &Testbed) -> Option<Background<RepeatCounts>> {
        let addresses = testbed.cluster.addresses.clone();
        let connect_and_write = move |number| {
            let builder = Client::builder().coordinators(addresses.clone());
            let builder = builder.poll_mode(PollMode::Never);
            async move {
                let client = builder.deadline(RECOVERY_DEADLINE).connect().await?;
                let table = client.open_table(TABLE).await?;
                table.write(format!("churn {number}"), b"was here").await?;
                Ok(())
            }
        };
        (self.client_churn > 0)
            .then(|| repeat(self.client_churn, CHURN_INTERVAL, connect_and_write))
    }

    /// Chooses the victims, in the order of the kills.
    fn victims(&self, testbed: &mut Testbed) -> Vec<Victim> {
        let wanted = self.role == Victims::Backup;
        let all = testbed.cluster.servers.iter().enumerate();
        let mut all: Vec<Victim> = all
            .filter(|(_, server)| server.is_backup() == wanted)
            .map(|(at, server)| Victim { at, id: server.announcement.id, is_standby: false })
            .collect();
        let mut victims = Vec::new();
        while victims.len() < self.kills as usize && !all.is_empty() {
            let at = testbed.random.below(all.len() as u64) as usize;
            victims.push(all.swap_remove(at));
        }
        victims
    }

    /// Waits for the standbys of the first victims. Often makes that standby the second victim.
    async fn prepare(&self, testbed: &mut Testbed, victims: &mut [Victim]) -> Result<(), Failure> {
        if self.role == Victims::Backup {
            return Ok(());
        }
        if self.at_once {
            for victim in victims {
                testbed.until_standby(victim.id).await?;
            }
            return Ok(());
        }
        let standby = testbed.until_standby(victims[0].id).await?;
        let mut servers = testbed.cluster.servers.iter();
        let at = servers.position(|server| Some(server.announcement.id) == standby);
        if let (Some(at), Some(id)) = (at, standby)
            && victims.len() > 1
            && testbed.random.below(SPARE_STANDBY_ONE_IN) > 0
        {
            let place = victims.iter().position(|victim| victim.id == id).unwrap_or(1);
            victims.swap(1, place);
            victims[1] = Victim { at, id, is_standby: true };
        }
        Ok(())
    }

    /// Kills the victims as the flags say. Stops early if tablets stay down.
    async fn kill(
        &self,
        testbed: &mut Testbed,
        victims: &[Victim],
        fits: bool,
    ) -> Result<FaultOutcome, Failure> {
        let together = if self.at_once || self.during_recovery { victims.len() } else { 1 };
        let mut batches = victims.chunks(together).peekable();
        let mut all = FaultOutcome::default();
        let mut killed_copying = 0;
        while let Some(batch) = batches.next() {
            let is_first = all.crashes.is_empty();
            self.await_moment(testbed, batch[0], is_first).await?;
            killed_copying += u64::from(batch[0].is_standby && testbed.is_copying().await?);
            let leaves_copying = batches.peek().is_some_and(|next| next[0].is_standby);
            let mut faults = FaultBatch {
                at_once: batch.iter().map(|victim| self.signal.fault(victim.at)).collect(),
                heal: (self.heal && !leaves_copying) || self.role == Victims::Backup,
                may_stay_down: !fits,
                leaves_copying,
                leaves_repair: batches.peek().is_some(),
                ..FaultBatch::default()
            };
            if self.during_recovery {
                faults.while_recovering = faults.at_once.split_off(1);
            }
            if self.coordinator && is_first {
                faults.while_recovering.push(DrillFault::Leader);
            }
            let recovery = testbed.inject(faults).await?;
            for victim in batch {
                testbed.end_victim(victim.at).await?;
            }
            all.crashes.extend(recovery.crashes);
            all.healing = all.healing.or(recovery.healing);
            if !testbed.down.is_empty() {
                break;
            }
        }
        testbed.report.add(facts! { standbys_killed_copying: killed_copying });
        Ok(all)
    }

    /// Waits for a random moment at which to kill this victim.
    async fn await_moment(
        &self,
        testbed: &mut Testbed,
        victim: Victim,
        is_first: bool,
    ) -> Result<(), Failure> {
        let mut moments = MAX_KILL_DELAY_MS;
        if victim.is_standby {
            let owned = testbed.workload.shared.bytes / u64::from(self.common.cluster.servers);
            moments = owned.div_ceil(COPIED_PER_MS).max(1);
        } else if !is_first && self.role == Victims::Server {
            testbed.until_standby(victim.id).await?;
        }
        let wait = testbed.random.draw() % moments;
        tokio::time::sleep(Duration::from_millis(wait)).await;
        Ok(())
    }

    /// Writes to every tablet that is served, and reports which are not, and how full memory is.
    async fn check_tablets(
        &self,
        testbed: &mut Testbed,
        before: &ClusterMemory,
        fits: bool,
    ) -> Result<(), Failure> {
        let puts = Puts::everywhere(&testbed.access).await?;
        let status = testbed.cluster.leader().await?.status;
        let down = Down::of(&status, &testbed.cluster.gone);
        let excused = if fits { 0 } else { down.count() };
        testbed.report.add(facts! { puts: puts.wanted, tablets_down: excused });
        testbed.report.check(facts! {
            puts_failed: puts.failed,
            tablets_unserved: down.count() - excused,
            tablets_unexplained: if fits { 0 } else { down.unexplained() },
        });
        testbed.down = down;
        if self.fill.is_some() {
            let after = ClusterMemory::of(&status);
            testbed.report.add(facts! {
                fits: fits,
                fullest_before: before.fullest(),
                fullest_after: after.fullest(),
                memory_before: before.json(),
                memory_after: after.json(),
            });
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Failure> {
        let replicas = u32::from(self.common.cluster.replicas);
        if self.role == Victims::Backup {
            if self.coordinator || self.during_recovery {
                return Err(Failure::usage(
                    "--role backup: there is no recovery for --coordinator or --during-recovery",
                ));
            }
            if self.common.cluster.servers < replicas {
                return Err(Failure::usage(format_args!(
                    "--servers: {replicas} replicas need as many servers, so that enough backups are left"
                )));
            }
        } else {
            self.common.cluster.check_survivors(self.kills)?;
        }
        if self.kills > replicas {
            return Err(Failure::usage(
                "--kills: expected at most --replicas; more kills could lose data",
            ));
        }
        Ok(())
    }
}

/// Counts the takeovers and the scattered recoveries.
fn recovery_kinds(outcome: &FaultOutcome) -> Facts {
    let takeovers = outcome.crashes.iter().filter(|crash| crash.is_takeover).count();
    let copying = outcome.crashes.iter().filter_map(|crash| crash.copying).max();
    facts! {
        takeovers: takeovers,
        scattered: outcome.crashes.len() - takeovers,
        copy_ms: ms(copying.unwrap_or_default()),
    }
}
