//! Runs seeds: `paxos-fuzz --seeds 0..20000 [--jobs 2]`, `paxos-fuzz --seed 7 --trace`.
#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use paxos_fuzz::{Bounds, Counts, FailedCheck, explore, run};

type Total = Mutex<(Counts, Vec<(u64, FailedCheck)>)>;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let value = |name: &str| {
        let at = arguments.iter().position(|argument| argument == name)?;
        arguments.get(at + 1).cloned()
    };
    let trace = arguments.iter().any(|argument| argument == "--trace");
    #[cfg(feature = "mutants")]
    if arguments.iter().any(|argument| argument == "--mutants") {
        return all_mutants();
    }
    #[cfg(feature = "mutants")]
    if let Some(name) = value("--mutant") {
        let all = paxos::mutants::Mutant::ALL;
        let Some(mutant) = all.into_iter().find(|mutant| format!("{mutant:?}") == name) else {
            eprintln!("--mutant takes one of {all:?}");
            return ExitCode::from(2);
        };
        paxos::mutants::plant(Some(mutant));
        // A planted fault is of one thread.
        if let Some((low, high)) = value("--seeds").as_deref().and_then(range) {
            let total = Total::default();
            let begun = Instant::now();
            worker(&AtomicU64::new(low), high, &total);
            return report(low, high, begun, total);
        }
    }
    if arguments.iter().any(|argument| argument == "--exhaustive") {
        return exhaustive();
    }
    if let Some(seed) = value("--seed").and_then(|seed| seed.parse().ok()) {
        return one(seed, trace);
    }
    let seeds = value("--seeds").unwrap_or_else(|| "0..2000".to_owned());
    let Some((low, high)) = range(&seeds) else {
        eprintln!("--seeds takes a range such as 0..2000, not {seeds}");
        return ExitCode::from(2);
    };
    let jobs = value("--jobs")
        .and_then(|jobs| jobs.parse().ok())
        .unwrap_or(1);
    many(low, high, jobs)
}

/// Runs 400 seeds with each fault, in a process of its own: some make the code panic.
#[cfg(feature = "mutants")]
fn all_mutants() -> ExitCode {
    let Ok(program) = std::env::current_exe() else {
        return ExitCode::FAILURE;
    };
    let mut missed = 0;
    for mutant in paxos::mutants::Mutant::ALL {
        let name = format!("{mutant:?}");
        let mut child = std::process::Command::new(&program);
        child.args(["--mutant", &name, "--seeds", "0..400"]);
        let Ok(output) = child.output() else {
            return ExitCode::FAILURE;
        };
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let first = text.lines().find(|line| line.starts_with("seed "));
        missed += u32::from(first.is_none() && output.status.success());
        let none = if output.status.success() {
            "nothing in 400 seeds"
        } else {
            "a panic"
        };
        println!("{name}: {}", first.unwrap_or(none));
    }
    println!("{missed} not caught by seeds; those have a scenario in tests/mutants.rs");
    ExitCode::SUCCESS
}

/// All states of small worlds of three peers, one after the other.
fn exhaustive() -> ExitCode {
    const MOST: usize = 400_000;
    let worlds = [
        ("one leads", bounds([1, 0, 0], 0, 0, 0)),
        ("one leads, a command", bounds([1, 0, 0], 1, 0, 0)),
        ("two want to lead", bounds([1, 1, 0], 0, 0, 0)),
        ("one leads, a crash", bounds([1, 0, 0], 0, 1, 0)),
        ("two want to lead, a command", bounds([1, 1, 0], 1, 0, 0)),
        (
            "two want to lead, two messages come twice",
            bounds([1, 1, 0], 0, 0, 2),
        ),
        ("two want to lead, a crash", bounds([1, 1, 0], 0, 1, 0)),
        ("all of it", bounds([2, 1, 1], 1, 1, 1)),
    ];
    let begun = Instant::now();
    let mut code = ExitCode::SUCCESS;
    for (name, bounds) in worlds {
        let explored = explore(bounds, MOST);
        let all = if explored.complete {
            "all"
        } else {
            "the first"
        };
        println!(
            "{name}: {all} {} states, {} of them with a decision; {} steps; depth {}; {:.1} s",
            explored.states,
            explored.deciding,
            explored.steps,
            explored.depth,
            begun.elapsed().as_secs_f64()
        );
        if let Some((what, way)) = explored.broken {
            println!("BROKEN: {what}");
            for step in way {
                println!("    {step}");
            }
            code = ExitCode::FAILURE;
        }
    }
    code
}

fn bounds(timeouts: [u8; 3], commands: u8, crashes: u8, doubles: u8) -> Bounds {
    Bounds {
        timeouts,
        commands,
        crashes,
        doubles,
        slow_disks: crashes > 0,
    }
}

fn one(seed: u64, trace: bool) -> ExitCode {
    let outcome = run(seed, trace);
    print_counts(&outcome.counts);
    match outcome.finding {
        None => ExitCode::SUCCESS,
        Some(finding) => {
            println!("seed {seed}: {finding}");
            ExitCode::FAILURE
        }
    }
}

fn many(low: u64, high: u64, jobs: usize) -> ExitCode {
    let next = AtomicU64::new(low);
    let total = Total::default();
    let begun = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| worker(&next, high, &total));
        }
    });
    report(low, high, begun, total)
}

fn range(text: &str) -> Option<(u64, u64)> {
    let (low, high) = text.split_once("..")?;
    Some((low.parse().ok()?, high.parse().ok()?))
}

fn report(low: u64, high: u64, begun: Instant, total: Total) -> ExitCode {
    let seconds = begun.elapsed().as_secs_f64();
    let Ok((counts, mut findings)) = total.into_inner() else {
        return ExitCode::FAILURE;
    };
    findings.sort_by_key(|(seed, _)| *seed);
    print_counts(&counts);
    let seeds = high.saturating_sub(low);
    println!(
        "{seeds} seeds in {seconds:.1} s, {:.0} a second; {} findings",
        seeds as f64 / seconds,
        findings.len()
    );
    for (seed, finding) in &findings {
        println!("seed {seed}: {finding}");
    }
    ExitCode::from(u8::from(!findings.is_empty()))
}

fn worker(next: &AtomicU64, high: u64, total: &Total) {
    let (mut counts, mut findings) = (Counts::default(), Vec::new());
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= high {
            break;
        }
        let outcome = run(seed, false);
        counts.add(&outcome.counts);
        findings.extend(outcome.finding.map(|finding| (seed, finding)));
    }
    if let Ok(mut total) = total.lock() {
        total.0.add(&counts);
        total.1.extend(findings);
    }
}

fn print_counts(counts: &Counts) {
    for (name, count) in counts.named() {
        println!("{:>16} {count}", name.replace('_', " "));
    }
}
