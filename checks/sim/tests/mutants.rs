//! The simulator catches each planted fault as `tests/faults.toml` says.
//!
//! A change to the product may move a fault to a later seed. The search then takes longer, and
//! `--nocapture` shows the seed to list. `safety.rs` shows that each scenario passes without a fault.
#![cfg(feature = "mutants")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::{BTreeMap, BTreeSet};

use planted::Mutant;
use sim::run::{Options, run};
use sim::scenarios::{ALL, Scenario};
use sim::trace::Lines;

/// The number of seeds that a search tries.
const SEEDS: u64 = 300;

/// The simulator's part of an entry in the list.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Catchers {
    scenarios: Vec<String>,
    seed: Option<u64>,
    switches: Vec<String>,
    finding: String,
}

fn faults() -> impl Iterator<Item = (Mutant, Catchers)> {
    let list = std::fs::read_to_string("../../tests/faults.toml").unwrap();
    let mut list: BTreeMap<String, Catchers> = toml::from_str(&list).unwrap();
    sim::mutants().into_iter().map(move |mutant| (mutant, list.remove(mutant.0).unwrap()))
}

/// A failed assertion of a core counts too.
fn catches(scenario: &Scenario, mutant: Mutant) -> bool {
    let played = std::panic::catch_unwind(|| scenario.play(Some(mutant), Lines::No));
    !matches!(played, Ok(Ok(_)))
}

#[test]
fn scenarios_catch_their_faults() {
    let mut missed = Vec::new();
    for (mutant, catchers) in faults() {
        for name in catchers.scenarios {
            let scenario = ALL.iter().find(|scenario| scenario.name == name);
            if !catches(scenario.unwrap_or_else(|| panic!("no scenario is called {name}")), mutant)
            {
                let other = ALL.iter().find(|other| catches(other, mutant)).map(|other| other.name);
                missed.push(format!("{name} misses {}; it is caught by {other:?}", mutant.0));
            }
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

fn options(seed: u64, switches: &[String]) -> Options {
    let mut options = Options::of(seed);
    for switch in switches {
        match switch.as_str() {
            "crowd" => options.crowd = true,
            "drawn" => options = options.with_drawn_switches(),
            "fronts" => options.fronts = true,
            "moves" => options.moves = true,
            "standbys" => options.standbys = true,
            "power" => options.power = true,
            "restores" => options.restores = true,
            "snapshots" => options.snapshots = true,
            "transactions" => options.transactions = true,
            "waits" => options.waits = true,
            _ => panic!("this test does not know the switch {switch}"),
        }
    }
    options
}

/// Searches a seed for each fault whose runs have fronts, or for each other one.
fn search_seeds(fronts: bool) {
    let mut clean = BTreeSet::new();
    for (mutant, Catchers { seed, switches, finding, .. }) in faults() {
        let first = seed.map(|seed| options(seed, &switches));
        let Some(first) = first.filter(|first| first.fronts == fronts) else { continue };
        let seed = (first.seed..first.seed + SEEDS).find(|&seed| {
            let report = run(Options { seed, mutant: Some(mutant), ..first });
            report.findings.iter().any(|found| found.contains(&finding))
        });
        let seed = seed.unwrap_or_else(|| panic!("{mutant:?} is not caught"));
        println!("{}: seed {seed}", mutant.0);
        if clean.insert((seed, switches)) {
            let findings = run(Options { seed, ..first }).findings;
            assert!(findings.is_empty(), "seed {seed} fails without {mutant:?}: {findings:?}");
        }
    }
    assert!(!clean.is_empty(), "the list has no seeds");
}

#[test]
fn seeds_with_fronts_catch_their_faults() {
    search_seeds(true);
}

#[test]
fn other_seeds_catch_their_faults() {
    search_seeds(false);
}
