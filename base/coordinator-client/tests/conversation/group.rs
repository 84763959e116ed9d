//! The leader's member list replaces the known coordinators (rule `announce-coordinators`).

use std::time::Duration;

use ramkeep_coordinator_client::Sequencing;
use ramkeep_wire::coordinator::GroupFacts;

use super::bench::{Bench, SECOND, map, map_after, not_leader};

fn facts(generation: u32, coordinators: &[&str]) -> Option<GroupFacts> {
    let coordinators = coordinators.iter().map(|&address| address.to_owned()).collect();
    Some(GroupFacts { generation, coordinators })
}

/// Asks for the map, and attaches these facts to the answer.
fn told(bench: &mut Bench, told: Option<GroupFacts>) {
    bench.facts = told;
    let owner = bench.ask(map_after(0));
    let (peer, correlation, _) = bench.asked().pop().unwrap();
    bench.answer_at(peer, correlation, 1, map(1));
    assert!(bench.result(owner).is_some());
}

/// The leader `c:0` dies after the other two were replaced.
#[test]
fn a_client_that_talked_to_one_coordinator_finds_the_replacements_of_the_others() {
    let mut bench = Bench::new(3, Sequencing::AsGiven);
    told(&mut bench, facts(0, &["c:0", "c:1", "c:2"]));
    told(&mut bench, facts(1, &["c:0", "d", "c:2"]));
    told(&mut bench, facts(2, &["c:0", "d", "e"]));
    bench.ask_within(map_after(1), 60 * SECOND);
    let mut asked = Vec::new();
    while asked.len() < 4 {
        for (peer, ..) in bench.asked() {
            asked.push(bench.conversation.peers().address(peer).unwrap().clone());
            bench.break_link(peer);
        }
        let next = bench.conversation.next_timeout();
        bench.pass(next.map_or(SECOND, |next| next.since(bench.now)));
    }
    asked[1..3].sort();
    assert_eq!(asked[..3], ["c:0", "d", "e"]);
}

#[test]
fn what_is_known_is_replaced_and_does_not_grow() {
    let mut bench = Bench::new(1, Sequencing::AsGiven);
    for generation in 0..200 {
        let others = [generation, generation + 1].map(|n| format!("x:{n}"));
        told(&mut bench, facts(generation, &["c:0", &others[0], &others[1]]));
    }
    let known = (0..1_000).filter_map(|n| bench.conversation.peers().address(n));
    assert_eq!(known.count(), 3);
}

#[test]
fn an_earlier_generation_replaces_nothing() {
    let mut bench = Bench::new(1, Sequencing::AsGiven);
    told(&mut bench, facts(5, &["c:0", "d"]));
    told(&mut bench, facts(4, &["c:0", "b"]));
    bench.ask(map_after(1));
    bench.asked();
    bench.break_link(0);
    let (peer, ..) = bench.asked().remove(0);
    assert_eq!(bench.conversation.peers().address(peer).unwrap(), "d");
}

#[test]
fn addresses_of_the_start_are_tried_again_once_no_member_answers() {
    let mut bench = Bench::new(2, Sequencing::AsGiven);
    told(&mut bench, facts(1, &["c:0", "d"]));
    bench.ask_within(map_after(1), 60 * SECOND);
    let mut asked = Vec::new();
    for _ in 0..200 {
        for (peer, correlation, _) in bench.asked() {
            let address = bench.conversation.peers().address(peer).unwrap().clone();
            match address.as_str() {
                // While any member answers, even as a follower, no other address is tried.
                "d" if asked.len() < 6 => {
                    bench.answer_at(peer, correlation, 0, not_leader(None, &[]));
                }
                _ => bench.break_link(peer),
            }
            asked.push(address);
        }
        bench.pass(Duration::from_millis(1));
    }
    let first = asked.iter().position(|address| address == "c:1");
    assert!(first.is_some_and(|at| at >= 6), "{asked:?}");
}

#[test]
fn what_is_said_with_an_answer_that_comes_too_late_counts() {
    let mut bench = Bench::new(1, Sequencing::AsGiven);
    told(&mut bench, None);
    bench.facts = facts(3, &["c:0", "d"]);
    bench.answer_at(0, 999, 1, map(1));
    bench.ask(map_after(1));
    bench.asked();
    bench.break_link(0);
    let (peer, ..) = bench.asked().remove(0);
    assert_eq!(bench.conversation.peers().address(peer).unwrap(), "d");
}

planted::caught! {
    ramkeep_coordinator_client::mutants::ONLY_LEARN_COORDINATORS => what_is_known_is_replaced_and_does_not_grow,
}
