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

#[test]
fn seeds_catch_the_faults_of_fronts() {
    for &(mutant, words, first) in OF_FRONTS {
        let findings = |seed, mutant| {
            let options = Options { fronts: true, ..options(seed, mutant) };
            run(options).findings.concat()
        };
        let mut seeds = first..first + SEEDS;
        let seed = seeds.find(|seed| findings(*seed, Some(mutant)).contains(words));
        println!("{}: seed {seed:?}", mutant.0);
        let seed = seed.unwrap_or_else(|| panic!("{mutant:?} is not caught"));
        assert_eq!(findings(seed, None), "", "seed {seed}");
    }
}
