//! The blocking client in tasks, and with short limits.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use ramkeep_client::Error;
use ramkeep_testkit::Cluster;

use crate::transactions::LONG_DEADLINE;

#[test]
fn locks_work_in_a_task_whose_cooperative_budget_runs_out() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let table = cluster.blocking_client().with_deadline(LONG_DEADLINE).create_table("t")?;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (done, result) = mpsc::channel();
    runtime.spawn(async move {
        done.send((0..150).try_for_each(|_| table.lock("k", LONG_DEADLINE)?.release().map(drop)))
    });
    let result = result.recv_timeout(LONG_DEADLINE);
    runtime.shutdown_background();
    result.expect("the task hangs")
}

/// Asks a watch again and again, without ever waiting in it.
fn poll<T>(mut next_within: impl FnMut(Duration) -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(item) = next_within(Duration::ZERO) {
            return item;
        }
        assert!(began.elapsed() < LONG_DEADLINE, "no item comes");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_limit_of_zero_discards_no_work() -> Result<(), Error> {
    let cluster = Cluster::start_blocking()?;
    let table = cluster.blocking_client().with_deadline(LONG_DEADLINE).create_table("t")?;
    let mut key = table.watch("k");
    let mut leader = table.election("k").watch_leader();
    let mut group = table.group("g").watch();
    assert_eq!(poll(|time| key.next_within(time))?, None);
    assert_eq!(poll(|time| leader.next_within(time))?, None);
    assert_eq!(poll(|time| group.next_within(time))?, []);
    table.write("k", "v")?;
    let _member = table.group("g").join("v", LONG_DEADLINE)?;
    assert_eq!(poll(|time| key.next_within(time))?.unwrap().value, "v");
    assert_eq!(poll(|time| leader.next_within(time))?.unwrap().value, "v");
    assert_eq!(poll(|time| group.next_within(time))?[0].value, "v");
    Ok(())
}
