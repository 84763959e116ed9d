//! Watches, locks and elections, in the library and on the command line.

use std::thread;
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable, BlockingWatch};
use ramkeep_client::{Bytes, Error};
use ramkeep_cluster::blocking::{Supervised, WAIT_TIMEOUT, is_gone};
use ramkeep_wire::limits::MAX_WAIT_TIME;
use rustix::process::Signal;

use crate::harness::{Cluster, await_that, binary, send, suspend};

pub(super) const LONG: Duration = Duration::from_secs(600);

pub(super) fn with_table(servers: &str) -> (Cluster, BlockingTable) {
    add_table(Cluster::start(&["--coordinators", "1", "--servers", servers, "--poll", "never"]))
}

pub(super) fn add_table(cluster: Cluster) -> (Cluster, BlockingTable) {
    let client = BlockingClient::connect(cluster.coordinators.split(',')).unwrap();
    let table = client.with_deadline(WAIT_TIMEOUT).create_spread_table("t").unwrap();
    (cluster, table)
}

pub(super) fn next(watch: &mut BlockingWatch) -> String {
    let state = watch.next_within(WAIT_TIMEOUT).unwrap().unwrap();
    state.map_or("absent".to_owned(), |object| object.value.escape_ascii().to_string())
}

pub(super) fn start(cluster: &Cluster, arguments: &[&str]) -> Supervised {
    Supervised::start(binary().against(&cluster.coordinators).command().args(arguments)).unwrap()
}

pub(super) fn await_waiters(table: &BlockingTable, count: usize) {
    let queued =
        || table.scan().filter(|entry| entry.as_ref().unwrap().0.starts_with(b"k\0waiter")).count();
    await_that("the waiters are queued", || queued() == count);
}

#[test]
fn a_watch_sees_writes_removal_expiry_eviction_and_the_end_of_its_table() {
    let (cluster, table) = with_table("3");
    let printing = start(&cluster, &["watch", "t", "k"]);
    let mut watch = table.watch("k");
    assert_eq!([next(&mut watch), printing.line().unwrap()], ["absent"; 2]);
    assert_eq!(watch.next_within(Duration::from_millis(1_500)), None);
    let evict = || {
        cluster.json(&["table", "evict", "t", "all"]);
        cluster.json(&["table", "quota", "t", "1"]);
    };
    let ends: [&dyn Fn(); 3] = [
        &|| drop(cluster.json(&["rm", "t", "k"])),
        &|| drop(cluster.json(&["expire", "t", "k", "200ms"])),
        &evict,
    ];
    for end in ends {
        let version = table.write("k", "a\nb").unwrap();
        assert_eq!(next(&mut watch), "a\\nb");
        assert_eq!(printing.line().unwrap(), format!("{version}\ta\\nb"));
        end();
        await_that("the command sees the end", || printing.line().unwrap() == "absent");
        assert_eq!(next(&mut watch), "absent");
    }
    cluster.json(&["table", "drop", "t"]);
    assert_eq!(Vec::from_iter(watch), [Err(Error::TableNotFound)]);
}

#[test]
#[ignore = "long"]
fn watches_go_on_through_a_kill_a_hang_and_a_drain() {
    let (cluster, table) = with_table("6");
    let servers = cluster.of_role("server");
    let faults: [&dyn Fn(); 3] = [
        &|| drop(cluster.json(&["drain", &servers[0].id.to_string()])),
        &|| servers[1].kill(),
        &|| suspend(servers[2].pid),
    ];
    let mut watches = Vec::from_iter((0..40).map(|key| table.watch([key])));
    watches.iter_mut().for_each(|watch| assert_eq!(next(watch), "absent"));
    for (fault, value) in faults.into_iter().zip(["moved", "killed", "hung"]) {
        thread::scope(|scope| {
            for watch in &mut watches {
                scope.spawn(move || assert_eq!(next(watch), value));
            }
            cluster.json(&["status"]);
            fault();
            assert!((0..40).all(|key| table.write([key], value).is_ok()));
        });
    }
    servers[2].kill();
}

#[test]
fn leaders_follow_each_other_in_the_order_in_which_they_came_and_leave_nothing() {
    let (cluster, table) = with_table("3");
    let election = table.election("k");
    let first = election.campaign("first", LONG).unwrap();
    assert!(table.try_lock("k", LONG).unwrap().is_none());
    let leader = election.watch_leader().next_within(WAIT_TIMEOUT).unwrap().unwrap();
    assert_eq!(leader.unwrap().value, "first");
    let lead = || {
        let guard = election.campaign("next", LONG).unwrap();
        let token = guard.token();
        assert!(guard.release().unwrap());
        token
    };
    let tokens = thread::scope(|scope| {
        let all = [1, 2, 3, 4, 5].map(|count| {
            let waiter = scope.spawn(lead);
            await_waiters(&table, count);
            waiter
        });
        drop(first);
        all.map(|waiter| waiter.join().unwrap())
    });
    assert!(tokens.is_sorted_by(|token, next| token < next), "{tokens:?}");
    assert_eq!(cluster.run(&["scan", "t"]).stdout(), "");
    assert!(matches!(table.lock("k", Duration::ZERO), Err(Error::Config(_))));
}

#[test]
#[ignore = "long"]
fn a_command_keeps_its_lock_while_it_runs_and_is_stopped_when_that_is_lost() {
    let (cluster, table) = with_table("3");
    let script = "echo $RAMKEEP_FENCING_TOKEN; sleep 100 & echo $!; wait";
    let arguments = ["lock", "t", "k", "--ttl", "4s", "--", "sh", "-c", script];
    let holder = start(&cluster, &arguments);
    let [token, command] = [(); 2].map(|()| holder.line().unwrap().parse::<u64>().unwrap());
    await_that("the lock is renewed", || table.read("k").unwrap().unwrap().version.0 > token);
    let mut dying = start(&cluster, &arguments);
    await_waiters(&table, 1);
    dying.end(Signal::KILL).unwrap();
    suspend(holder.pid() as i32);

    let done =
        cluster.run(&["lock", "t", "k", "--", "sh", "-c", "echo $RAMKEEP_FENCING_TOKEN; exit 42"]);
    assert!(done.code() == 42 && done.stdout().trim().parse::<u64>().unwrap() > token, "{done:?}");
    send(holder.pid() as i32, Signal::CONT);
    await_that("the stale holder stops its command", || is_gone(command as i32));
    cluster.run(&["lock", "t", "k", "--", "/no/such/program"]).assert_failed(5, "cannot run");
    assert_eq!(cluster.run(&["scan", "t"]).stdout(), "");
}

#[test]
#[ignore = "long"]
fn a_waiter_outlasts_an_outage_and_a_stopped_holder_waits_for_its_children() {
    let (cluster, table) = with_table("3");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("cleaned").display().to_string();
    let lock = |flags: &str, script: &str| {
        let words = format!("lock t k {flags} -- sh -c");
        start(&cluster, &Vec::from_iter(words.split(' ').chain([script, &file])))
    };
    let holder = lock(
        "--ttl 10m",
        "(trap 'sleep 1; echo yes >$0; exit' TERM; echo holds; while :; do sleep 1; done); true",
    );
    assert_eq!(holder.line().unwrap(), "holds");
    let mut leaving = lock("--ttl 10m", "true");
    await_waiters(&table, 1);
    leaving.end(Signal::TERM).unwrap();
    await_waiters(&table, 0);

    let waiter = lock("--ttl 3s --deadline 2s", "cat $0");
    await_waiters(&table, 1);
    let all = [cluster.of_role("coordinator"), cluster.of_role("server")].concat();
    all.iter().for_each(|process| suspend(process.pid));
    assert!(table.with_deadline(Duration::from_secs(4)).read("k").is_err());
    all.iter().rev().for_each(|process| send(process.pid, Signal::CONT));
    send(holder.pid() as i32, Signal::TERM);
    assert_eq!(waiter.line().unwrap(), "yes");
}

#[test]
#[ignore = "long"]
fn a_watch_reports_an_outage_before_its_wait_would_end_and_then_the_unchanged_state() {
    let (cluster, table) = with_table("3");
    table.write("k", "same").unwrap();
    let table = table.with_deadline(Duration::from_secs(1));
    let mut states = table.watch("k");
    let mut leaders = table.election("k").watch_leader();
    let mut next_state = |time| Some(states.next_within(time)?.map(|state| state.unwrap().value));
    let mut next_leader = |time| Some(leaders.next_within(time)?.map(|state| state.unwrap().value));
    type NextValue<'a> = &'a mut dyn FnMut(Duration) -> Option<Result<Bytes, Error>>;
    let mut watches: [NextValue<'_>; 2] = [&mut next_state, &mut next_leader];
    let await_state = |next: &mut NextValue<'_>| {
        let mut items = std::iter::from_fn(|| next(WAIT_TIMEOUT));
        assert_eq!(items.find_map(Result::ok).unwrap(), "same");
    };
    let await_error = |next: &mut NextValue<'_>| {
        assert!(next(MAX_WAIT_TIME).unwrap().unwrap_err().is_safe_to_repeat());
    };
    let all = [cluster.of_role("coordinator"), cluster.of_role("server")].concat();
    watches.iter_mut().for_each(await_state);
    all.iter().for_each(|process| suspend(process.pid));
    watches.iter_mut().for_each(await_error);
    all.iter().rev().for_each(|process| send(process.pid, Signal::CONT));
    watches.iter_mut().for_each(await_state);
    drop(cluster);
    watches.iter_mut().for_each(await_error);
}

#[test]
#[ignore = "long"]
fn a_new_value_during_an_outage_is_uncertain_and_the_group_is_listed_again_after_it() {
    let (cluster, table) = with_table("3");
    let group = table.with_deadline(Duration::from_secs(5)).group("g");
    let member = group.join("old", Duration::from_secs(4)).unwrap();
    let mut watch = group.watch();
    assert_eq!(watch.next().unwrap().unwrap().len(), 1);
    let all = [cluster.of_role("coordinator"), cluster.of_role("server")].concat();
    all.iter().for_each(|process| suspend(process.pid));
    thread::scope(|scope| {
        scope.spawn(|| assert!(watch.next().unwrap().unwrap_err().is_safe_to_repeat()));
        assert_eq!(member.set_value("new"), Err(Error::Timeout { maybe_applied: true }));
    });
    assert_eq!(member.set_value("late"), Err(Error::LockLost));
    all.iter().rev().for_each(|process| send(process.pid, Signal::CONT));
    assert!(
        std::iter::from_fn(|| watch.next_within(WAIT_TIMEOUT)).any(|list| list == Ok(Vec::new()))
    );
}
