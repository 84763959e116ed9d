//! From samples to the table: medians over the rounds, and the ratios between the systems.

use ramkeep_benches::{by_key, median};
use ramkeep_wire::coordinator::GroupCounters;
use serde::Serialize;

use crate::disk::DiskCost;
use crate::engine::CommandSample;

/// One system with this many commands outstanding; all figures are medians over the rounds.
#[derive(Clone, Debug, Serialize)]
struct CommandsRow {
    system: &'static str,
    outstanding: u16,
    rounds: usize,
    commands_per_s: f64,
    p50_us: f64,
    p99_us: f64,
    /// Processor time of the client per command, microseconds.
    client_cpu_us: f64,
    /// Processor time of all servers together per command, microseconds.
    server_cpu_us: f64,
    /// Of the leader's log, by its own count.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_log: Option<LeaderLog>,
}

/// What the leader's log did.
#[derive(Clone, Copy, Debug, Serialize)]
struct LeaderLog {
    /// Commands that one sync of the log carried.
    commands_per_sync: f64,
    /// Mean, microseconds.
    sync_us: f64,
}

/// Ramkeep's figures over etcd's at the same number of commands outstanding.
#[derive(Clone, Copy, Debug, Serialize)]
struct Ratio {
    outstanding: u16,
    commands_per_s: f64,
    p50: f64,
}

/// All that was measured.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct CommandsReport {
    members: u8,
    disk: DiskCost,
    rows: Vec<CommandsRow>,
    ratios: Vec<Ratio>,
    /// What each coordinator counted in the whole run.
    counters: Vec<GroupCounters>,
}

impl CommandsReport {
    /// Medians of the samples; rows are in the order of concurrency, then of systems.
    pub(crate) fn new(
        members: u8,
        disk: &[DiskCost],
        samples: &[CommandSample],
        counters: Vec<GroupCounters>,
    ) -> Self {
        let mut groups = by_key(samples, |sample| (sample.outstanding, sample.system));
        groups.sort_by_key(|(key, _)| *key);
        let rows = groups.into_iter();
        let rows: Vec<CommandsRow> = rows
            .map(|((outstanding, system), samples)| CommandsRow::new(outstanding, system, &samples))
            .collect();
        let ratios: Vec<Ratio> = rows.iter().filter_map(|row| ratio(row, &rows)).collect();
        Self { members, disk: DiskCost::median(disk), rows, ratios, counters }
    }

    /// Prints the tables for a person.
    pub(crate) fn print(&self) {
        self.disk.written_before.print("written before");
        self.disk.reserved_only.print("reserved only ");
        println!(
            "\noutstanding          commands/s    p50 us    p99 us  client us  server us  cmd/sync  sync us"
        );
        self.rows.iter().for_each(CommandsRow::print);
        if !self.ratios.is_empty() {
            println!("\nRamkeep over etcd   commands/s       p50");
        }
        for ratio in &self.ratios {
            let outstanding = ratio.outstanding;
            let commands = ratio.commands_per_s;
            let p50 = ratio.p50;
            println!("{outstanding:>11} {commands:>18.2}{p50:>10.2}");
        }
        self.print_counters();
    }

    /// What the coordinators did for a batch of commands, each by its own count.
    fn print_counters(&self) {
        let leads = self.counters.iter().max_by_key(|counters| counters.slots);
        let Some(leader) = leads.filter(|leader| leader.slots > 0) else {
            return;
        };
        let batches = leader.slots as f64;
        let per_batch = leader.commands as f64 / batches;
        println!("\n{batches} batches, {per_batch:.1} commands each; for a batch:");
        for (id, one) in (1..).zip(&self.counters) {
            println!(
                "  coordinator {id}: {:.3} accepts sent, {:.3} sent again, {:.3} taken, {:.3} syncs",
                one.accepts_sent as f64 / batches,
                one.accepts_resent as f64 / batches,
                one.accepts_taken as f64 / batches,
                one.syncs as f64 / batches,
            );
        }
    }
}

impl CommandsRow {
    fn new(outstanding: u16, system: &'static str, samples: &[&CommandSample]) -> Self {
        let over =
            |figure: &dyn Fn(&CommandSample) -> f64| median(samples.iter().map(|s| figure(s)));
        let commands = |s: &CommandSample| s.commands as f64;
        let log = |s: &&CommandSample| {
            let syncs = s.syncs.filter(|syncs| syncs.count > 0.0)?;
            Some((commands(s) / syncs.count, syncs.seconds * 1e6 / syncs.count))
        };
        let logs: Vec<(f64, f64)> = samples.iter().filter_map(log).collect();
        Self {
            system,
            outstanding,
            rounds: samples.len(),
            commands_per_s: over(&|s| commands(s) / s.elapsed.as_secs_f64()),
            p50_us: over(&|s| s.percentiles[0] as f64 / 1e3),
            p99_us: over(&|s| s.percentiles[1] as f64 / 1e3),
            client_cpu_us: over(&|s| s.client_cpu.as_secs_f64() * 1e6 / commands(s)),
            server_cpu_us: over(&|s| s.server_cpu.as_secs_f64() * 1e6 / commands(s)),
            leader_log: (!logs.is_empty()).then(|| LeaderLog {
                commands_per_sync: median(logs.iter().map(|log| log.0)),
                sync_us: median(logs.iter().map(|log| log.1)),
            }),
        }
    }

    fn print(&self) {
        let [per_sync, sync] = self.leader_log.map_or(["-".into(), "-".into()], |log| {
            [format!("{:.1}", log.commands_per_sync), format!("{:.0}", log.sync_us)]
        });
        println!(
            "{:>11} {:<8}{:>11.0}{:>10.0}{:>10.0}{:>11.1}{:>11.1}{per_sync:>10}{sync:>9}",
            self.outstanding,
            self.system,
            self.commands_per_s,
            self.p50_us,
            self.p99_us,
            self.client_cpu_us,
            self.server_cpu_us,
        );
    }
}

/// The ratio of a Ramkeep row to the matching etcd row.
fn ratio(ours: &CommandsRow, rows: &[CommandsRow]) -> Option<Ratio> {
    let is_theirs =
        |row: &&CommandsRow| (row.system, row.outstanding) == ("etcd", ours.outstanding);
    let theirs = rows.iter().find(is_theirs)?;
    (ours.system == "ramkeep").then(|| Ratio {
        outstanding: ours.outstanding,
        commands_per_s: ours.commands_per_s / theirs.commands_per_s,
        p50: ours.p50_us / theirs.p50_us,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::disk::SyncCost;
    use crate::engine::Syncs;

    fn sample(system: &'static str, outstanding: u16, commands: u64, p50: u64) -> CommandSample {
        let second = Duration::from_secs(1);
        CommandSample {
            system,
            outstanding,
            commands,
            elapsed: second,
            percentiles: [p50 * 1_000; 2],
            client_cpu: second / 2,
            server_cpu: second,
            syncs: (system == "etcd")
                .then_some(Syncs { count: commands as f64 / 10.0, seconds: 0.5 }),
        }
    }

    #[test]
    fn ratios_are_of_medians_at_equal_concurrency() {
        let cost = SyncCost { p50_us: 1.0, p99_us: 1.0, per_s: 1.0 };
        let disk = DiskCost { written_before: cost, reserved_only: cost };
        let samples = [
            sample("ramkeep", 16, 30_000, 60),
            sample("ramkeep", 16, 10, 60),
            sample("ramkeep", 16, 40_000, 60),
            sample("etcd", 16, 10_000, 100),
            sample("ramkeep", 1, 2_000, 80),
            sample("etcd", 1, 1_000, 100),
        ];
        let report = CommandsReport::new(3, &[disk], &samples, Vec::new());
        let ratios: Vec<_> =
            report.ratios.iter().map(|r| (r.outstanding, r.commands_per_s, r.p50)).collect();
        assert_eq!(ratios, [(1, 2.0, 0.8), (16, 3.0, 0.6)]);
        let log = report.rows[0].leader_log.unwrap();
        assert!(
            (log.commands_per_sync - 10.0).abs() < 1e-9 && (log.sync_us - 5_000.0).abs() < 1e-6
        );
    }
}
