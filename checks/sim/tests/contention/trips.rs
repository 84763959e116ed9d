//! The round trips of transactions. A read takes one, and a replicated write two.

use std::task::Poll;
use std::time::Duration;

use super::rig::Rig;
use super::{Body, LONG, TRANSFER, Task, run};

/// What a front does for `HSET`, `LPUSH` or `EXPIRE`.
const UPDATE: Body = Body { reads: &["a"], takes: Duration::ZERO, changes: &[("a", Some("v"))] };
const THREE_WRITES: Body = Body {
    reads: &[],
    takes: Duration::ZERO,
    changes: &[("a", Some("v")), ("b", Some("v")), ("c", Some("v"))],
};
const REPEATS: usize = 10;

/// A cluster in which the client has its lease, and has just overwritten the keys.
fn warm() -> Rig {
    let mut rig = Rig::replicated();
    for _ in 0..2 {
        assert_eq!(run(&mut rig, THREE_WRITES, 0), Ok(1));
    }
    rig
}

/// The round trips of the first transactions of this many tasks, which each repeat `body` without a gap.
fn round_trips(rig: &mut Rig, body: Body, tasks: usize) -> Vec<u32> {
    let mut running = Vec::from_iter((0..tasks).map(|_| (Task::new(rig, body, LONG), 0)));
    let mut all = Vec::new();
    loop {
        for (number, (task, trips)) in (1_u64..).zip(&mut running) {
            while let Poll::Ready(ended) = task.poll(rig, number << 52) {
                assert_eq!(ended, Ok(()));
                all.push(std::mem::take(trips));
                *task = Task::new(rig, body, LONG);
            }
            *trips += 1;
        }
        if all.len() >= REPEATS {
            // A task that starves counts too.
            all.extend(running.iter().map(|(_, trips)| *trips).filter(|trips| *trips > 1));
            return all;
        }
        rig.step();
    }
}

#[test]
fn a_transaction_does_not_wait_for_the_decision_of_the_one_before_it() {
    for (body, trips) in [(UPDATE, 3), (TRANSFER, 3), (THREE_WRITES, 2)] {
        assert_eq!(round_trips(&mut warm(), body, 1), [trips; REPEATS]);
    }
}

#[test]
fn a_transaction_of_one_key_takes_no_lock() {
    let mut rig = Rig::replicated();
    assert_eq!(run(&mut rig, UPDATE, 0), Ok(1));
    assert!(rig.store.next_record().is_none());
    assert!(rig.session.next_send(rig.now).is_none(), "no decision follows");
}

#[test]
fn two_tasks_on_one_key_take_turns_of_five_round_trips() {
    let all = round_trips(&mut warm(), UPDATE, 2);
    assert_eq!(all.iter().max(), Some(&5), "{all:?}");
}
