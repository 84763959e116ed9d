//! Each attempt has a unique id, even when commands are repeated.

use ramkeep_wire::{AttemptId, HeldAttempt};

use super::recoveries::{accept, crashed};
use super::*;

/// An attempt as its recovery master reports it; `at` where its replay began, once it is finished.
fn held(master: ServerId, attempt: u32, at: Option<u64>) -> HeldAttempt {
    HeldAttempt { id: AttemptId { master, attempt }, takeover: at.map(LogPosition) }
}

fn needs(state: &State, by: ServerId, held: &HeldAttempt) -> bool {
    state.recoveries().needs_attempt(by, held, state.tables())
}

#[test]
fn a_try_is_wanted_until_what_it_replayed_is_taken() {
    let (mut state, dead, [b, c], table) = crashed();
    let low = range(table, 0, 99);
    let high = range(table, 100, u64::MAX);
    decide(&mut state, &plan(dead, 7, &[(&[low], b), (&[high], c)]));
    for at in [None, Some(500)] {
        assert!(needs(&state, b, &held(dead, 1, at)), "{at:?}");
        assert!(!needs(&state, c, &held(dead, 1, at)), "of another");
    }
    decide(&mut state, &recovered(dead, 1, b, &[(low, 500)]));
    assert!(needs(&state, b, &held(dead, 1, Some(500))), "it is given");
    assert!(!needs(&state, b, &held(dead, 1, Some(400))));
    let took = Command::TabletsTaken { owner: b, taken: vec![(low, LogPosition(900))] };
    decide(&mut state, &took);
    assert!(!needs(&state, b, &held(dead, 1, Some(500))), "it is taken");
    assert!(needs(&state, c, &held(dead, 2, None)), "the other goes on");
}

#[test]
fn a_try_that_nobody_will_take_over_is_wanted_no_more() {
    let whole = |table| range(table, 0, u64::MAX);
    type Ends = fn(ServerId, [ServerId; 2]) -> Command;
    let ends: [(&str, Ends); 3] = [
        ("its plan is given up", |dead, _| Command::GiveUpPlan { master: dead, end: end(7) }),
        ("a loss is accepted", |dead, _| accept(dead, &[], &[4], false)),
        ("another has it", |dead, [_, c]| Command::AssignRecovery {
            master: dead,
            attempt: 1,
            by: c,
        }),
    ];
    for at in [None, Some(500)] {
        for (why, ended) in ends {
            let (mut state, dead, others @ [b, _], table) = crashed();
            decide(&mut state, &plan(dead, 7, &[(&[whole(table)], b)]));
            decide(&mut state, &ended(dead, others));
            assert!(!needs(&state, b, &held(dead, 1, at)), "{why}");
        }
        let (mut state, dead, [b, _], table) = crashed();
        decide(&mut state, &plan(dead, 7, &[(&[whole(table)], b)]));
        decide(&mut state, &Command::ForceDrop(table));
        assert!(!needs(&state, b, &held(dead, 1, at)), "the table is dropped");
    }
}

#[test]
fn a_loss_that_is_accepted_once_more_gives_up_no_plan_that_was_made_with_it() {
    let (mut state, dead, [b, _], table) = crashed();
    let whole = range(table, 0, u64::MAX);
    let acceptance = accept(dead, &[], &[4], false);
    decide(&mut state, &acceptance);
    decide(&mut state, &plan(dead, 7, &[(&[whole], b)]));
    let before = state.to_bytes();
    decide(&mut state, &acceptance);
    assert_eq!(state.to_bytes(), before, "the try goes on");
    // What is lost since is another loss.
    decide(&mut state, &accept(dead, &[], &[4, 5], false));
    assert!(state.recoveries().by_master(dead).is_none());
}

planted::caught! {
    ramkeep_coordinator::mutants::UNWANTED_TRIES_STAY => a_try_that_nobody_will_take_over_is_wanted_no_more,
    ramkeep_coordinator::mutants::DECIDED_TRIES_ARE_OVER => a_try_is_wanted_until_what_it_replayed_is_taken,
}
