//! The client inside a program that does other things too. These tests count events, not times.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::task::Poll;
use std::time::{Duration, Instant};

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::limits::{MAX_PENDING, MAX_PENDING_BYTES};
use ramkeep_client::{Client, Error, PollMode, Table};
use ramkeep_wire::limits::MAX_VALUE;
use tokio::runtime::Builder;
use tokio::task::{JoinSet, yield_now};

use crate::common::{Cluster, Fault};

/// Long enough for any machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const NOT_SENT: Error = Error::Timeout { maybe_applied: false };

/// A table whose client has its map, its lease and its connection.
async fn table(cluster: &Cluster, mode: PollMode) -> Table {
    let builder = Client::builder().coordinators([&cluster.coordinator]);
    let client = builder.poll_mode(mode).deadline(TIMEOUT).connect().await;
    let table = client.unwrap().create_table("t").await.unwrap();
    table.write("k", "v").await.unwrap();
    cluster.envelopes();
    table
}

/// Polls a future once, and leaves it resting.
async fn begun<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    let polled = poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await;
    assert!(polled.is_pending());
    future
}

#[tokio::test]
async fn a_call_needs_no_timer_to_end_beside_a_future_that_rests() {
    let cluster = Cluster::start(1);
    let table = table(&cluster, PollMode::Always).await;
    let other = BlockingClient::connect([&cluster.coordinator]).unwrap();
    let observer = other.open_table("t").unwrap();
    let _ = tokio::join!(table.read("a"), table.read("b"));
    let unpolled = begun(table.read("k")).await;
    let mut write = begun(table.write("other", "v")).await;
    yield_now().await;
    // The runtime stands still until the server has answered.
    let start = Instant::now();
    while observer.read("other").unwrap().is_none() {
        assert!(start.elapsed() < TIMEOUT / 4, "the write was not sent");
    }
    observer.read("other").unwrap();
    for _ in 0..4 {
        yield_now().await;
    }
    let polled = poll_fn(|cx| Poll::Ready(write.as_mut().poll(cx))).await;
    assert!(matches!(polled, Poll::Ready(Ok(_))), "{polled:?}");
    assert!(unpolled.await.unwrap().is_some());
}

#[tokio::test]
async fn futures_that_rest_keep_no_bytes_from_others() {
    let cluster = Cluster::start(1);
    let table = table(&cluster, PollMode::Adaptive).await;
    let value = vec![7; MAX_VALUE];
    let mut unpolled = Vec::new();
    // A third begins, a third gets room later, and a third waits behind those.
    for _ in 0..3 * MAX_PENDING_BYTES / MAX_VALUE {
        unpolled.push(begun(table.write("k", &value)).await);
    }
    table.write("k", &value).await.unwrap();
    for write in unpolled {
        write.await.unwrap();
    }
}

#[tokio::test]
async fn futures_that_rest_keep_no_slots_from_others() {
    let cluster = Cluster::start(1);
    let table = table(&cluster, PollMode::Adaptive).await;
    cluster.inject(&[Fault::Silence]);
    let long_deadline = table.with_deadline(2 * TIMEOUT);
    let _never_answered = begun(long_deadline.read("k")).await;
    let keys = vec!["k"; 4_096];
    let mut unpolled = Vec::new();
    for _ in 0..MAX_PENDING / keys.len() {
        unpolled.push(begun(table.multi_read(&keys)).await);
    }
    table.write("other", "v").await.unwrap();
    unpolled.truncate(unpolled.len() / 2);
    for reads in unpolled {
        let found = reads.await.unwrap();
        assert_eq!(found.iter().flatten().count(), keys.len());
    }
}

/// The most reads that a loop made after a timer of its runtime was due, and before it fired.
async fn reads_past_a_timer(table: Table) -> usize {
    let mut most = 0;
    for _ in 0..20 {
        let due = Instant::now() + Duration::from_millis(5);
        let fired = Arc::new(AtomicBool::new(false));
        let flag = fired.clone();
        tokio::spawn(async move {
            tokio::time::sleep_until(due.into()).await;
            flag.store(true, SeqCst);
        });
        let mut late = 0;
        while !fired.load(SeqCst) {
            // Timers are rounded up to milliseconds.
            late += usize::from(Instant::now() > due + Duration::from_millis(1));
            table.read("k").await.unwrap();
            // The program's own work, during which the server gets the core.
            std::thread::sleep(Duration::from_micros(300));
        }
        most = most.max(late);
    }
    most
}

#[test]
fn timers_fire_beside_a_loop_of_reads() {
    let cluster = Cluster::start(1);
    for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let runtime = builder.worker_threads(1).enable_all().build().unwrap();
        let table = runtime.block_on(table(&cluster, PollMode::Always));
        let late = runtime.block_on(runtime.spawn(reads_past_a_timer(table)));
        let late = late.unwrap();
        assert!(late <= 3, "{late} reads held a timer up");
    }
}

#[tokio::test]
async fn operations_that_a_deadline_cuts_off_are_not_sent_and_say_so() {
    let cluster = Cluster::start(1);
    let table = table(&cluster, PollMode::Adaptive).await;
    let items: Vec<_> = (0..1_000_000_u32).map(|n| (n.to_le_bytes(), "v")).collect();
    let short_deadline = table.with_deadline(Duration::from_millis(50));
    let results = short_deadline.multi_write(&items).await;
    assert_eq!(results.len(), items.len());
    // The server answers this read after all that came before it.
    table.read("k").await.unwrap();
    let received = cluster.envelopes().iter().sum::<usize>() - 1;
    let unsent = results.iter().filter(|result| **result == Err(NOT_SENT));
    assert_eq!(received, items.len() - unsent.count());
    assert!(received < items.len() / 2, "{received} were sent");

    let late = table.with_deadline(Duration::ZERO);
    assert_eq!(late.increment("n", 1).await, Err(NOT_SENT));
    assert_eq!(table.read("n").await, Ok(None));
}

#[tokio::test]
async fn a_large_write_gets_its_turn_among_many_small_ones() {
    const TASKS: usize = 10_000;
    let cluster = Cluster::start(1);
    let table = table(&cluster, PollMode::Adaptive).await;
    let written = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let table = table.clone();
        let written = written.clone();
        tasks.spawn(async move {
            while written.load(SeqCst) < 4 * TASKS {
                table.write("small", &[1; 10_000]).await.unwrap();
                written.fetch_add(1, SeqCst);
            }
        });
    }
    while written.load(SeqCst) == 0 {
        yield_now().await;
    }
    let before = written.load(SeqCst);
    table.write("large", vec![2; MAX_VALUE]).await.unwrap();
    let passed = written.load(SeqCst) - before;
    assert!(passed <= 2 * TASKS, "{passed} writes went first");
}

#[test]
fn a_runtime_that_is_only_busy_keeps_its_connections() {
    let cluster = Cluster::start(1);
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build().unwrap();
    let table = runtime.block_on(table(&cluster, PollMode::Never));
    let connections = cluster.connections();
    let (started, start) = std::sync::mpsc::channel();
    runtime.spawn(async move {
        started.send(()).unwrap();
        std::thread::sleep(Duration::from_millis(500));
    });
    start.recv().unwrap();
    assert!(runtime.block_on(table.read("k")).unwrap().is_some());
    assert_eq!(cluster.connections(), connections);
}

#[tokio::test]
async fn calls_fail_at_once_when_another_cluster_has_taken_the_addresses() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client().await.with_deadline(TIMEOUT);
    let table = client.create_table("t").await.unwrap();
    table.write("k", "v").await.unwrap();
    cluster.replace_by_another().await;
    let all = async {
        [
            table.read("k").await.unwrap_err(),
            table.write("k", "w").await.unwrap_err(),
            client.open_table("t").await.unwrap_err(),
            client.create_table("u").await.unwrap_err(),
            client.status().await.unwrap_err(),
        ]
    };
    for error in tokio::time::timeout(TIMEOUT / 4, all).await.unwrap() {
        assert!(error.to_string().contains("another cluster"), "{error}");
        assert!(!error.is_safe_to_repeat());
    }
}

#[tokio::test]
async fn the_error_says_that_a_servers_address_is_no_coordinator() {
    let cluster = Cluster::start(1);
    let builder = Client::builder().coordinators([cluster.address(1)]);
    let connect = tokio::time::timeout(TIMEOUT / 4, builder.deadline(TIMEOUT).connect());
    let error = connect.await.unwrap().unwrap_err().to_string();
    assert!(error.contains("a server, not a coordinator"), "{error}");
}
