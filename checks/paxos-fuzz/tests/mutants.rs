//! Each planted fault is caught, and by the check that is there for it.
#![cfg(feature = "mutants")]
// A test fails by panicking, in its helpers too.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

#[path = "../../../base/paxos/tests/lab/mod.rs"]
mod lab;

use std::sync::{LazyLock, Mutex};

use paxos::mutants;
use paxos_fuzz::{Check, hunt};
use planted::Mutant;

/// Seeds within which a fault shows.
const SEEDS: u64 = 4_000;

/// The check that catches a fault; none where no seed is likely to, and a scenario does.
fn caught_by(mutant: Mutant) -> Option<Check> {
    static FAULTS: LazyLock<toml::Table> = LazyLock::new(|| {
        std::fs::read_to_string("../../tests/faults.toml").unwrap().parse().unwrap()
    });
    FAULTS[mutant.0].get("check").map(|check| check.clone().try_into().unwrap())
}

#[test]
fn every_planted_fault_is_caught_by_its_check() {
    // Some faults make the code panic on the way.
    std::panic::set_hook(Box::new(|_| {}));
    let left = Mutex::new(mutants::ALL.to_vec());
    let missed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let Some(mutant) = left.lock().unwrap().pop() else {
                        return;
                    };
                    let Some(check) = caught_by(mutant) else {
                        continue;
                    };
                    match hunt(mutant, check, &[], 0..SEEDS) {
                        Some(seed) => println!("{mutant:?}: {check} in seed {seed}"),
                        None => missed.lock().unwrap().push((mutant, check)),
                    }
                }
            });
        }
    });
    let _ = std::panic::take_hook();
    assert_eq!(missed.into_inner().unwrap(), []);
}

#[test]
fn a_leader_without_promises_of_the_new_group_overrules_what_that_has_decided() {
    assert_eq!(caught_by(mutants::SKIP_PREPARE_OF_NEW_GROUP), None);
    let (decided, then) = planted::with(
        mutants::SKIP_PREPARE_OF_NEW_GROUP,
        lab::decided_in_the_new_group_before_another_leads,
    );
    assert_eq!(decided, ["x"]);
    assert_ne!(then, decided, "the fault shows");
}

#[test]
fn the_checks_of_effects_bite_where_those_of_steps_look_away() {
    const STEPS: &[Check] =
        &[Check::QuorumOnDisk, Check::PersistFirst, Check::PromiseKept, Check::LeaseExclusive];
    for (mutant, check) in [
        (mutants::READ_WITHOUT_LEASE, Check::StaleRead),
        (mutants::PROMISE_IN_GRANT, Check::StaleRead),
        (mutants::HALF_IS_ENOUGH, Check::Agreement),
        (mutants::FORGET_PROMISE, Check::Agreement),
        (mutants::COUNT_WIPED_MEMBER, Check::Agreement),
    ] {
        let seed = hunt(mutant, check, STEPS, 0..SEEDS);
        println!("{mutant:?}: {check} in seed {seed:?}");
        assert!(seed.is_some(), "{mutant:?}: {check}");
    }
}
