//! The planted faults that seeds must catch.
//!
//! A change to the product may move a fault to a later seed. The search then takes longer, and
//! `--nocapture` shows the seed to list here.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use ramkeep_resp::mutants as resp;
use sim::run::{Options, run};

use super::{Mutant, coordinator, master, snapshot};

/// The number of seeds that a search tries.
const SEEDS: u64 = 300;

/// A fault, words that its finding must contain, and the seed at which the search begins.
type SeedFault = (Mutant, &'static str, u64);

/// Faults that need no switch, and for which any finding counts.
const PLAIN_FAULTS: &[SeedFault] = &[
    (master::ACK_EARLY, "", 0),
    (master::SHOW_NOT_DURABLE, "", 9),
    (master::LOSE_TOMBSTONE, "", 0),
    (master::REUSE_VERSION, "", 0),
    (master::SKIP_EPOCH_RECORD, "", 9),
    (master::ONE_ACK_IS_ENOUGH, "", 3),
    (coordinator::ANSWER_BEFORE_SYNC, "", 13),
    (coordinator::ANSWER_WITHOUT_LEASE, "", 0),
    (master::CLOSE_BEFORE_OPEN, "", 24),
    (master::COMPLETIONS_NOT_REPLAYED, "", 9),
    (coordinator::FREED_EARLY, "", 9),
    (master::REPLAY_LEAVES_NO_TOMBSTONE, "", 2),
];

const EXPIRY_FAULTS: &[SeedFault] = &[
    (master::REPLAY_FORGETS_EXPIRY, "after its deadline", 1),
    (master::CLEANER_FORGETS_EXPIRY, "after its deadline", 0),
    (master::EXPIRE_UNLOGGED, "seen again", 22),
];

const TRANSACTION_FAULTS: &[SeedFault] = &[
    (master::READ_IGNORES_LOCK, "transactions: ", 2),
    (master::WRITE_IGNORES_LOCK, "transactions: ", 5),
    (master::SCAN_IGNORES_LOCKS, "transactions: ", 0),
    (master::READS_TAKE_NO_LOCK, "transactions: ", 30),
    (master::COMMIT_LEAVES_NO_RECORD, "transactions: ", 38),
    (ramkeep_client::mutants::SKIP_VALIDATION, "transactions: ", 0),
    (snapshot::READER_IGNORES_LOCKS, "transactions: ", 2),
];

const FRONT_FAULTS: &[SeedFault] = &[
    (resp::COLLECT_USED, "damaged", 0),
    (resp::RENAME_UNREGISTERED, "damaged", 34),
    (resp::BOUND_UNREGISTERED, "no owner", 25),
    (resp::CACHE_IGNORES_STAMPS, "damaged", 0),
    (resp::LATE_PART_UNCHECKED, "damaged", 4),
    (resp::WATCH_UNCHECKED, "counter", 8),
    (resp::WATCH_IGNORES_FIELDS, "watched hash", 2),
    (resp::FIELDS_FOLLOW_FRONT, "expired early", 0),
    (resp::FIELD_EXPIRY_UNRECORDED, "has returned", 0),
    (resp::PIPELINES_UNORDERED, "out of order", 9),
    (resp::EVERY_READ_SETTLED, "out of order", 31),
];

const WAIT_FAULTS: &[SeedFault] = &[
    (master::WAIT_MISSES_REMOVAL, "missed its wake-up", 17),
    (ramkeep_client::mutants::RENEW_ANY_VERSION, "two holders", 0),
    (resp::SUBSCRIBE_WITHOUT_READ, "is missing", 3),
    (resp::NO_PUT_BACK, "are lost", 3),
    (resp::TURN_NOT_PASSED, "missed its wake-up", 12),
    (resp::POP_ENDS_AT_DEADLINE, "open outcome", 88),
];

/// Whether a table of this file lists the fault.
pub(crate) fn is_listed(mutant: Mutant) -> bool {
    let all = [PLAIN_FAULTS, EXPIRY_FAULTS, TRANSACTION_FAULTS, FRONT_FAULTS, WAIT_FAULTS];
    all.into_iter().flatten().any(|(listed, ..)| *listed == mutant)
}

/// Searches from the seed of `first` on, and returns the options under which the fault is caught.
pub(crate) fn search(mutant: Mutant, words: &str, first: Options) -> Options {
    let catches = |&seed: &u64| {
        let report = run(Options { seed, mutant: Some(mutant), ..first });
        report.findings.iter().any(|finding| finding.contains(words))
    };
    let seed = (first.seed..first.seed + SEEDS).find(catches);
    let seed = seed.unwrap_or_else(|| panic!("{mutant:?} is not caught"));
    println!("{}: seed {seed}", mutant.0);
    Options { seed, ..first }
}

/// Asserts that a run has no finding without a fault. Faults that share a seed share this run.
pub(crate) fn assert_clean(options: Options) {
    static CHECKED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let is_new = CHECKED.lock().insert(format!("{options:?}"));
    if is_new {
        assert_eq!(run(options).findings, Vec::<String>::new(), "{options:?}");
    }
}

fn catch_all(faults: &[SeedFault], options: fn(u64) -> Options) {
    for &(mutant, words, first) in faults {
        assert_clean(search(mutant, words, options(first)));
    }
}

#[test]
fn seeds_alone_catch_what_loses_or_shows_too_much() {
    catch_all(PLAIN_FAULTS, Options::of);
}

#[test]
fn seeds_catch_the_faults_of_expiry() {
    catch_all(EXPIRY_FAULTS, Options::of);
}

#[test]
fn seeds_catch_a_transaction_that_the_power_tears() {
    let first = Options { transactions: true, power: true, ..Options::of(0) };
    search(master::VOTE_BEFORE_SYNC, "transactions: ", first);
}

#[test]
fn seeds_catch_the_faults_of_transactions() {
    for &(mutant, words, first) in TRANSACTION_FAULTS {
        let snapshots = mutant == snapshot::READER_IGNORES_LOCKS;
        search(mutant, words, Options { transactions: true, snapshots, ..Options::of(first) });
    }
}

#[test]
fn seeds_catch_the_faults_of_fronts() {
    catch_all(FRONT_FAULTS, |seed| Options { fronts: true, ..Options::of(seed) });
}

#[test]
fn seeds_catch_the_faults_of_waits() {
    catch_all(WAIT_FAULTS, |seed| Options { fronts: true, waits: true, ..Options::of(seed) });
}
