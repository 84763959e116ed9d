//! Checks the file limits, memory, cores and clocks of the processes' machines.

use std::collections::BTreeMap;
use std::time::Duration;

use ramkeep_wire::WallTime;
use ramkeep_wire::checkup::CheckupReport;
use ramkeep_wire::report::MachineReport;

use super::finding::{Concern, Finding, Severity};
use super::thresholds::{CORES_PER_SERVER, MAX_CLOCK_OFFSET};
use crate::Process;

/// One process's view of its machine.
pub struct Machine {
    process: String,
    is_server: bool,
    report: MachineReport,
    /// Lower and upper bound of its clock's lead over the local clock, in microseconds.
    ahead: [i64; 2],
}

impl Machine {
    /// Extracts a process's machine report. `asked` has the local time before and after the
    /// request.
    pub fn of(process: &Process, asked: [WallTime; 2]) -> Option<Self> {
        let report = process.report.as_ref()?.machine.clone()?;
        Some(Self {
            process: process.to_string(),
            is_server: process.role == "server",
            // The clock was read between the two local times, so the later gives the lower bound.
            ahead: [asked[1], asked[0]]
                .map(|here| report.now_us.wrapping_sub(here.0).cast_signed()),
            report,
        })
    }
}

pub(super) fn limits(machines: &[Machine]) -> Vec<Finding> {
    let short = machines
        .iter()
        .filter(|machine| machine.report.files_allowed < machine.report.files_needed);
    let findings = short.map(|Machine { process, report, .. }| {
        let allowed = report.files_allowed;
        let needed = report.files_needed;
        let text = format!(
            "{process} may open {allowed} files, and all its connections would need {needed}"
        );
        Finding::new(Concern::FewFiles, Severity::Warning, text)
            .remedy("raise its hard limit (LimitNOFILE, ulimit -Hn), and restart it")
    });
    findings.collect()
}

/// Finds overcommitted memory. Processes that share a limit are summed.
pub(super) fn memory(machines: &[Machine]) -> Vec<Finding> {
    let mut sharing = BTreeMap::<_, Vec<&Machine>>::new();
    for machine in machines.iter().filter(|machine| machine.report.memory_needed > 0) {
        let cgroups = machine.report.cgroups.iter().map(|(inode, limit)| (Some(*inode), *limit));
        for limit in cgroups.chain(machine.report.memory_installed.map(|limit| (None, limit))) {
            sharing.entry((machine.report.boot.0, limit)).or_default().push(machine);
        }
    }
    let findings = sharing.into_iter().filter_map(|((_, (cgroup, limit)), all)| {
        let needed =
            all.iter().fold(0, |sum, machine| machine.report.memory_needed.saturating_add(sum));
        let whose = if cgroup.is_some() { "cgroup allows" } else { "machine has" };
        let who = match all.len() - 1 {
            0 => all[0].process.clone(),
            others => format!("{} with {others} more beside it", all[0].process),
        };
        let text = format!(
            "{who} can take {}MiB of RAM, but the {whose} {}MiB, so the system may stall or kill \
             a process",
            needed.div_ceil(1 << 20),
            limit >> 20
        );
        // No setting lowers the bound of a coordinator.
        let remedy = if all.iter().any(|machine| machine.is_server) {
            "give the servers a lower --ram (or --memory, if you set that), keep \
             --data out of tmpfs, or provide more RAM"
        } else {
            "provide more RAM"
        };
        (needed > limit)
            .then(|| Finding::new(Concern::Overcommitted, Severity::Problem, text).remedy(remedy))
    });
    findings.collect()
}

/// Finds the machines that have cores for several masters, and run one. Only masters report cores.
pub(super) fn idle_cores(machines: &[Machine]) -> Vec<Finding> {
    let mut masters = BTreeMap::<_, Vec<&Machine>>::new();
    for machine in machines.iter().filter(|machine| machine.report.cores > 0) {
        masters.entry(machine.report.boot.0).or_default().push(machine);
    }
    let findings = masters.into_values().filter_map(|all| {
        let [Machine { process, report, .. }] = all[..] else { return None };
        let cores = report.cores;
        let text = format!(
            "{process} is alone on {cores} cores, but only one core at a time can write its log"
        );
        (cores >= 2 * CORES_PER_SERVER).then(|| {
            Finding::new(Concern::IdleCores, Severity::Note, text)
                .remedy("start it with --instances auto")
        })
    });
    findings.collect()
}

/// Compares each clock with this machine's. A slow answer is no evidence of a wrong clock.
/// Clocks that the leader has found wrong have their finding already.
pub(super) fn clocks(machines: &[Machine], checkups: Option<&CheckupReport>) -> Vec<Finding> {
    let known = checkups.iter().flat_map(|report| &report.clocks);
    let known = Vec::from_iter(known.map(|(id, _)| format!("server {id}")));
    let others = machines.iter().filter(|machine| !known.contains(&machine.process));
    let findings = others.filter_map(|machine| {
        let (micros, side) = match machine.ahead {
            [least, _] if least > 0 => (least, "ahead of"),
            [_, most] => (most.min(0), "behind"),
        };
        let offset = Duration::from_micros(micros.unsigned_abs());
        let text = format!(
            "the clock of {} is {:.1} s {side} this machine's, and objects expire by the servers' \
             clocks",
            machine.process,
            offset.as_secs_f64()
        );
        (offset > MAX_CLOCK_OFFSET).then(|| {
            Finding::new(Concern::WrongClock, Severity::Problem, text)
                .remedy("run NTP on both machines")
        })
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use ramkeep_wire::BootId;

    use super::*;

    const GIB: u64 = 1 << 30;

    /// A server that needs 3 GiB, on a machine with 8 GiB.
    fn server(boot: u8, cgroups: &[(u64, u64)], ahead: [i64; 2]) -> Machine {
        let report = MachineReport {
            boot: BootId([boot; 16]),
            now_us: 0,
            files_allowed: 0,
            files_needed: 0,
            memory_needed: 3 * GIB,
            memory_installed: Some(8 * GIB),
            cgroups: cgroups.to_vec(),
            cores: 4 * u32::from(boot),
        };
        let process = "server 1".to_owned();
        Machine { process, is_server: true, report, ahead }
    }

    fn texts(findings: Vec<Finding>) -> Vec<String> {
        let first_clause = |finding: Finding| finding.text.split(", so").next().map(str::to_owned);
        findings.into_iter().filter_map(first_clause).collect()
    }

    #[test]
    fn only_servers_under_one_limit_are_summed() {
        let found = |all: &[(u8, u64)]| {
            let servers =
                all.iter().map(|(boot, inode)| server(*boot, &[(*inode, 4 * GIB)], [0, 0]));
            texts(memory(&Vec::from_iter(servers)))
        };
        assert_eq!(found(&[(1, 1), (1, 2), (2, 1)]), [""; 0]);
        let cgroup =
            "server 1 with 1 more beside it can take 6144MiB of RAM, but the cgroup allows 4096MiB";
        assert_eq!(found(&[(1, 1), (1, 1)]), [cgroup]);
        let machine =
            "server 1 with 2 more beside it can take 9216MiB of RAM, but the machine has 8192MiB";
        assert_eq!(found(&[(1, 1), (1, 2), (1, 3)]), [machine]);
    }

    #[test]
    fn a_lone_server_on_eight_cores_is_advised_to_have_instances() {
        let machines = [1, 2, 3, 3].map(|boot| server(boot, &[], [0, 0]));
        let advice = "server 1 is alone on 8 cores, but only one core at a time can write its log";
        assert_eq!(texts(idle_cores(&machines)), [advice]);
    }

    #[test]
    fn a_clock_is_wrong_only_beyond_the_time_of_the_question() {
        let found =
            |ahead| clocks(&[server(1, &[], ahead)], None).pop().map(|finding| finding.text);
        assert_eq!(found([-900_000, 900_000]), None);
        assert_eq!(found([400_000, 900_000]), None);
        assert!(found([2_000_000, 2_900_000]).is_some_and(|text| text.contains("2.0 s ahead")));
        assert!(found([-2_900_000, -2_000_000]).is_some_and(|text| text.contains("2.0 s behind")));
    }
}
