//! Operations that set, keep or renew a time to live, `update`, and the restore.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Client, Error, NewValue, Object, Reject, RestoredObject, Version};

use crate::harness::Cluster;

const HOUR: Duration = Duration::from_secs(3_600);
/// A deadline that an overloaded machine keeps.
const LONG_DEADLINE: Duration = Duration::from_secs(60);

/// The hours that an object has left, rounded up.
fn hours(object: &Object) -> Option<u64> {
    object.ttl.map(|ttl| ttl.as_secs().div_ceil(3_600))
}

/// The decimal text after that of `old`.
fn next(old: Option<&Object>) -> String {
    let number = old.map_or(0, |old| str::from_utf8(&old.value).unwrap().parse().unwrap());
    (number + 1u64).to_string()
}

#[test]
#[ignore = "long"]
fn the_command_line_sets_keeps_and_renews_a_time_to_live() {
    let cluster = Cluster::start(&["--coordinators", "1"]);
    let run = |line: &str| cluster.run(&line.split(' ').collect::<Vec<_>>());
    let hours =
        |key| cluster.json(&["ttl", "t", key])["ttl_ms"].as_u64().map(|ms| ms.div_ceil(3_600_000));
    run("table create t");
    assert_eq!(run("incr t n 2 --ttl 1h").stdout(), "2\n");
    assert_eq!(run("incr t n -5 --ttl 9h").stdout(), "-3\n");
    assert_eq!(hours("n"), Some(1));
    assert_eq!(run("get t n --touch 2h").stdout(), "-3");
    assert_eq!(hours("n"), Some(2));
    run("get t k --touch 2h").assert_failed(1, "has no key k");

    run("put t k a --ttl 3h");
    run("put t k b --keep-ttl --if-absent").assert_failed(3, "at version 1");
    run("put t k b --keep-ttl --ttl 1h").assert_failed(2, "cannot be used with");
    assert_eq!(run("put t k b --keep-ttl --if-version 1").stdout(), "version 2\n");
    run("expire t k 5h --if-version 1").assert_failed(3, "at version 2");
    assert_eq!(hours("k"), Some(3));
    assert_eq!(run("expire t k 5h --if-version 2").stdout(), "version 3\n");
    assert_eq!(hours("k"), Some(5));
    let touched = run("get t k --touch 1s --json").json();
    assert!(touched["value"] == "b" && touched["version"] == 4 && touched["ttl_ms"] == 1_000);
    run("expire t nope 5h --if-version 1").assert_failed(3, "no such object");
}

#[test]
fn the_blocking_client_renews_updates_and_restores() {
    let cluster = Cluster::start(&["--coordinators", "1"]);
    let client = BlockingClient::connect(&cluster.addresses).unwrap();
    let table = client.with_deadline(LONG_DEADLINE).create_table("t").unwrap();
    let read = |key| table.read(key).unwrap().unwrap();

    assert_eq!(table.update("k", |_| None::<&str>), Ok(None));
    assert_eq!(table.update("k", |old| Some(next(old))), Ok(Some(Version(1))));
    let renew = |version| table.expire_with("k", HOUR, Reject::unless_version(Version(version)));
    assert_eq!(renew(1), Ok(Some(Version(2))));
    let version = Some(Version(2));
    assert_eq!(renew(1), Err(Error::Rejected { version }));
    assert_eq!(table.write_keeping_ttl("k", "7"), Ok(Version(3)));
    assert_eq!(table.update("k", |old| Some(next(old))), Ok(Some(Version(4))));
    assert_eq!(table.update("k", |_| None::<&str>), Ok(None));
    assert_eq!((&read("k").value[..], hours(&read("k"))), (&b"8"[..], Some(1)));
    assert_eq!(hours(&table.touch("k", 2 * HOUR).unwrap().unwrap()), Some(2));

    assert_eq!(table.increment_for("n", 3, HOUR), Ok(3));
    assert_eq!(table.update("n", |_| Some("12345678")), Err(Error::IsACounter));
    let reset = table.put_keeping_ttl("n", NewValue::Counter(0), Reject::absent());
    assert_eq!(reset, Ok(Version(2)));
    assert_eq!((read("n").counter(), hours(&read("n"))), (Some(0), Some(1)));

    let object = |version| RestoredObject::new(NewValue::Counter(5), Version(version));
    let expiring = object(40).expiring_at(SystemTime::now() + 3 * HOUR);
    let items = [("a", expiring), ("b", object(0)), ("c", object(u64::MAX))];
    let invalid = || Err(Error::InvalidVersion);
    assert_eq!(table.multi_restore(&items), [Ok(Version(40)), invalid(), invalid()]);
    assert_eq!((read("a").counter(), hours(&read("a"))), (Some(5), Some(3)));
    let version = Some(Version(40));
    assert_eq!(table.multi_restore(&items[..1]), [Err(Error::Rejected { version })]);

    // An update that loses every attempt ends by its deadline.
    let hasty = table.with_deadline(Duration::from_millis(300));
    let lost = hasty.update("k", |_| table.write("k", "other").ok().map(|_| "mine"));
    assert!(matches!(lost, Err(Error::Timeout { .. })), "{lost:?}");
    assert_eq!(read("k").value, "other");
}

#[tokio::test]
#[ignore = "long"]
async fn contended_updates_increments_and_touches_count_once_when_their_server_is_killed() {
    const CALLERS: u64 = 16;
    let cluster = Cluster::start(&["--servers", "4", "--replicas", "2", "--coordinators", "1"]);
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let table = client.with_deadline(LONG_DEADLINE).create_spread_table("t").await.unwrap();
    // Each kind has eight keys, so that the server that dies has some of them.
    let keys = |round: u64| ["text", "sum", "session"].map(|kind| format!("{kind} {}", round % 8));
    for [text, _, session] in (0..8).map(keys) {
        table.write_for(text, "0", HOUR).await.unwrap();
        table.write(session, "value").await.unwrap();
    }
    let rounds = Arc::new(AtomicU64::new(0));
    let killed = Arc::new(AtomicBool::new(false));
    let caller = |_| {
        let table = table.clone();
        let rounds = rounds.clone();
        let killed = killed.clone();
        tokio::spawn(async move {
            let mut left = 8;
            while left > 0 {
                let [text, sum, session] = keys(rounds.fetch_add(1, Ordering::Relaxed));
                table.update(text, |old| Some(next(old))).await.unwrap();
                table.increment_for(sum, 1, HOUR).await.unwrap();
                let touched = table.touch(session, HOUR).await.unwrap();
                assert_eq!(touched.unwrap().value, "value");
                left -= u64::from(killed.load(Ordering::Relaxed));
            }
        })
    };
    let callers: Vec<_> = (0..CALLERS).map(caller).collect();
    while rounds.load(Ordering::Relaxed) < 8 * CALLERS && !callers[0].is_finished() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    cluster.of_role("server")[0].kill();
    killed.store(true, Ordering::Relaxed);
    for caller in callers {
        caller.await.unwrap();
    }
    for number in 0..8 {
        let count = (rounds.load(Ordering::Relaxed) - number).div_ceil(8);
        let found = table.multi_read(&keys(number)).await.unwrap();
        let found: Vec<Object> = found.into_iter().flatten().collect();
        assert_eq!(found[0].value, count.to_string());
        assert_eq!(found[1].counter(), Some(count as i64));
        assert_eq!(found[2].version, Version(1 + count));
        assert!(found.iter().all(|object| hours(object) == Some(1)));
    }
}
