//! The planted faults that need fronts.

use ramkeep_resp::mutants as resp;

use super::{Mutant, Options, SEEDS, options, run};

/// Each with words of its finding, and the seed at which the search begins.
pub(crate) const OF_FRONTS: &[(Mutant, &str, u64)] = &[
    (resp::COLLECT_USED, "damaged", 0),
    (resp::RENAME_UNREGISTERED, "damaged", 17),
    (resp::BOUND_UNREGISTERED, "no owner", 7),
    (resp::CACHE_IGNORES_STAMPS, "damaged", 0),
    (resp::LATE_PART_UNCHECKED, "damaged", 0),
    (resp::WATCH_UNCHECKED, "counter", 8),
    (resp::PIPELINES_UNORDERED, "out of order", 2),
    (resp::EVERY_READ_SETTLED, "out of order", 0),
];

/// The same for those that need clients that wait.
pub(crate) const OF_WAITS: &[(Mutant, &str, u64)] = &[
    (ramkeep_master::mutants::WAIT_MISSES_REMOVAL, "missed its wake-up", 17),
    (ramkeep_client::mutants::RENEW_ANY_VERSION, "two holders", 0),
    (resp::SUBSCRIBE_WITHOUT_READ, "is missing", 1),
    (resp::NO_PUT_BACK, "are lost", 3),
    (resp::TURN_NOT_PASSED, "missed its wake-up", 8),
    (resp::POP_ENDS_AT_DEADLINE, "open outcome", 3),
];

#[test]
fn seeds_catch_the_faults_of_fronts() {
    catch_all(OF_FRONTS, false);
}

#[test]
fn seeds_catch_the_faults_of_waits() {
    catch_all(OF_WAITS, true);
}

fn catch_all(faults: &[(Mutant, &str, u64)], waits: bool) {
    for &(mutant, words, first) in faults {
        let findings = |seed, mutant| {
            let options = Options { fronts: true, waits, ..options(seed, mutant) };
            run(options).findings.concat()
        };
        let mut seeds = first..first + SEEDS;
        let seed = seeds.find(|seed| findings(*seed, Some(mutant)).contains(words));
        println!("{}: seed {seed:?}", mutant.0);
        let seed = seed.unwrap_or_else(|| panic!("{mutant:?} is not caught"));
        assert_eq!(findings(seed, None), "", "seed {seed}");
    }
}
