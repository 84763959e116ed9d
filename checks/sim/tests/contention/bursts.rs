//! Transactions that arrive at a fixed rate. A burst meets one write of the key that they all read.

use std::task::Poll;
use std::time::Duration;

use super::rig::Rig;
use super::{Body, LONG, Task};

/// The transactions that arrive in each round trip. A queue could pass only one.
const RATE: usize = 4;
const BURST: usize = 1_000;

const WRITER: Body =
    Body { reads: &[], takes: Duration::ZERO, changes: &[("tenant", Some("changed"))] };

/// Runs `steps` round trips. Returns how often the bodies of the transactions that have ended ran.
fn arrive(rig: &mut Rig, tasks: &mut Vec<Task>, body: Body, steps: usize) -> Vec<u32> {
    let mut runs = Vec::new();
    for _ in 0..steps {
        tasks.extend((0..RATE).map(|_| Task::new(rig, body, LONG)));
        tasks.retain_mut(|task| match task.poll(rig, task.number << 52) {
            Poll::Pending => true,
            Poll::Ready(ended) => {
                runs.push(ended.map(|()| task.runs).unwrap());
                false
            }
        });
        rig.step();
    }
    runs
}

fn recovers_from_a_burst(changes: &'static [(&'static str, Option<&'static str>)]) {
    let body = Body { reads: &["tenant"], takes: Duration::ZERO, changes };
    let mut rig = Rig::new();
    // The burst is slow, so that one conflict makes it reserve its keys.
    let stalled = Body { takes: Duration::from_millis(30), ..body };
    let mut tasks = Vec::from_iter((0..BURST).map(|_| Task::new(&mut rig, stalled, LONG)));
    arrive(&mut rig, &mut tasks, body, 10);
    tasks.push(Task::new(&mut rig, WRITER, LONG));
    let runs = arrive(&mut rig, &mut tasks, body, 100);
    assert!(runs.iter().filter(|runs| **runs > 1).count() >= BURST, "the burst has not ended");
    let runs = arrive(&mut rig, &mut tasks, body, 50);
    assert_eq!(runs, [1; 50 * RATE]);
}

#[test]
fn readers_of_one_key_recover_from_its_write() {
    recovers_from_a_burst(&[("own", Some("receipt"))]);
}

#[test]
fn readers_that_all_overwrite_another_key_recover_too() {
    recovers_from_a_burst(&[("last seen", Some("now"))]);
}

#[test]
fn a_writer_gets_its_turn_among_slow_readers() {
    let mut rig = Rig::new();
    let takes = Duration::from_millis(30);
    let reader = Body { reads: &["tenant"], takes, changes: &[("own", Some("receipt"))] };
    let mut tasks = Vec::new();
    for _ in 0..5 {
        arrive(&mut rig, &mut tasks, reader, 20);
        let mut writer = Task::new(&mut rig, Body { reads: &["tenant"], ..WRITER }, LONG);
        let ended = (0..80).find_map(|_| {
            arrive(&mut rig, &mut tasks, reader, 1);
            let Poll::Ready(ended) = writer.poll(&mut rig, 0) else { return None };
            Some(ended)
        });
        assert_eq!(ended, Some(Ok(())));
    }
}

planted::caught! {
    ramkeep_master::mutants::READERS_EXCLUDE_READERS => readers_of_one_key_recover_from_its_write,
}
