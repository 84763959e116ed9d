//! A few hundred seeds, a pinned one, and a small exhaustive search.

use paxos_fuzz::{Bounds, Counts, explore, run};

#[test]
fn three_hundred_seeds_hold_and_see_every_kind_of_fault() {
    let mut counts = Counts::default();
    for seed in 0..300 {
        let outcome = run(seed, false);
        assert_eq!(outcome.finding, None, "seed {seed}");
        counts.add(&outcome.counts);
    }
    for (name, count) in counts.named() {
        assert!(count > 0, "nothing of the kind: {name}");
    }
}

#[test]
fn a_replaced_member_stays_until_a_majority_knows_the_new_group() {
    let outcome = run(18, false);
    assert_eq!(outcome.finding, None);
    let counts = outcome.counts;
    // Exactly one replacement, so the operator waited for the member that it then stopped.
    let is_replaced = counts.replacements == 1 && counts.unsettled > 0 && counts.retirements == 1;
    assert!(is_replaced, "pin another seed: {counts:?}");
}

#[test]
fn the_same_seed_makes_the_same_run() {
    assert_eq!(run(7, false).counts, run(7, false).counts);
}

#[test]
fn all_states_of_one_leader_with_a_message_that_comes_twice_hold() {
    let bounds =
        Bounds { timeouts: [1, 0, 0], commands: 0, crashes: 0, doubles: 1, slow_disks: false };
    let explored = explore(bounds, 100_000);
    assert!(explored.complete && explored.deciding > 0, "{explored:?}");
    assert_eq!(explored.broken, None);
}
