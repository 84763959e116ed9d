//! The client against a cluster in this process that redirects, hesitates, hangs up and dies.

use std::time::Duration;

use ramkeep_client::blocking::BlockingClient;
use ramkeep_client::{Client, Error, PollMode, Table};
use ramkeep_wire::ServerId;
use ramkeep_wire::data::Status;

use crate::common::{Cluster, Fault};

const MAYBE_APPLIED: Error = Error::Timeout { maybe_applied: true };
/// The error of a call says how far it got, so a busy machine needs the time to get that far.
const SHORT_DEADLINE: Duration = Duration::from_millis(500);

async fn table(cluster: &Cluster) -> Table {
    let client = cluster.client().await;
    client.create_table("t").await.unwrap()
}

#[tokio::test]
async fn hesitation_and_redirects_are_not_seen_by_callers() {
    let cluster = Cluster::start(2);
    let table = table(&cluster).await;
    cluster.inject(&[
        Fault::Respond(Status::RetryLater),
        Fault::Respond(Status::WrongServer),
        Fault::Respond(Status::RetryLater),
    ]);
    let version = table.write(b"k", b"v").await.unwrap();
    assert_eq!(cluster.pending_faults(), 0);
    cluster.move_all_to(ServerId(2));
    assert_eq!(table.read(b"k").await.unwrap().unwrap().version, version);
    cluster.move_all_to(ServerId(1));
    let keys: Vec<_> = (0..500_u32).map(u32::to_le_bytes).collect();
    assert_eq!(table.multi_read(&keys).await.unwrap().len(), 500);
}

#[tokio::test]
async fn tablets_move_to_a_server_that_was_not_known() {
    let mut cluster = Cluster::start(1);
    let table = table(&cluster).await;
    table.write(b"k", b"v").await.unwrap();
    cluster.add_server(ServerId(7));
    cluster.move_all_to(ServerId(7));
    assert!(table.read(b"k").await.unwrap().is_some());
}

#[tokio::test]
async fn a_mutation_on_a_broken_connection_is_applied_once() {
    let cluster = Cluster::start(1);
    let table = table(&cluster).await;
    cluster.inject(&[Fault::ApplyAndDisconnect]);
    assert_eq!(table.increment(b"n", 1).await, Ok(1), "it was applied before");
    cluster.inject(&[Fault::Disconnect, Fault::Disconnect, Fault::ApplyAndDisconnect]);
    assert_eq!(table.increment(b"n", 1).await, Ok(2));
    assert_eq!(table.increment(b"n", 0).await, Ok(2));
}

#[tokio::test]
async fn a_server_that_stopped_between_two_operations_does_not_spoil_the_next() {
    let mut cluster = Cluster::start(1);
    let table = table(&cluster).await;
    table.write(b"k", b"v").await.unwrap();
    cluster.stop(1).await;
    cluster.add_server(ServerId(2));
    cluster.move_all_to(ServerId(2));
    assert!(table.read(b"k").await.unwrap().is_some());
    assert!(table.write(b"k", b"w").await.is_ok());
}

#[tokio::test]
async fn a_malformed_answer_ends_the_connection_and_not_the_client() {
    let cluster = Cluster::start(1);
    let table = table(&cluster).await;
    cluster.inject(&[Fault::Garbage]);
    assert!(table.write(b"k", b"v").await.is_ok());
    assert!(table.read(b"k").await.unwrap().is_some());
}

#[tokio::test]
async fn the_deadline_ends_an_unanswered_operation() {
    let cluster = Cluster::start(1);
    let long_deadline = table(&cluster).await;
    // A call that is still connecting at its deadline was never sent.
    long_deadline.write(b"k", b"v").await.unwrap();
    let short_deadline = long_deadline.with_deadline(SHORT_DEADLINE);
    cluster.inject(&[Fault::Silence, Fault::Silence]);
    assert_eq!(short_deadline.write(b"k", b"v").await, Err(MAYBE_APPLIED));
    let not = Error::Timeout { maybe_applied: false };
    assert_eq!(short_deadline.read(b"k").await, Err(not));
    assert!(long_deadline.write(b"k", b"v").await.is_ok());
}

#[tokio::test]
async fn operations_given_up_do_not_disturb_others() {
    let cluster = Cluster::start(1);
    let table = table(&cluster).await;
    // What is given up before there is a connection is never sent.
    table.write(b"k", b"v").await.unwrap();
    for n in 0..20_u32 {
        cluster.inject(&[Fault::Silence]);
        let given_up = tokio::time::timeout(Duration::from_millis(1), table.read(b"a")).await;
        assert!(given_up.is_err());
        table.write(b"k", n.to_le_bytes()).await.unwrap();
        let found = table.read(b"k").await.unwrap().unwrap();
        assert_eq!(found.value[..], n.to_le_bytes());
    }
}

#[tokio::test]
async fn the_error_names_the_address_of_an_unreachable_coordinator() {
    let builder = Client::builder().deadline(SHORT_DEADLINE);
    let nobody = "127.0.0.1:1";
    let error = builder.coordinators([nobody]).connect().await;
    match error.unwrap_err() {
        Error::Unavailable { reason } => assert!(reason.contains(nobody), "{reason}"),
        other => panic!("{other}"),
    }
    for wrong in [&[][..], &[nobody; 100], &["no address"]] {
        let error = Client::connect(wrong.iter().copied()).await.unwrap_err();
        assert!(matches!(error, Error::Config(_)), "{error}");
    }
}

#[tokio::test]
async fn one_coordinator_that_lives_is_enough() {
    let cluster = Cluster::start(1);
    let coordinators = ["127.0.0.1:1", "not an address", &cluster.coordinator];
    let client = Client::connect(coordinators).await.unwrap();
    let table = client.create_table("t").await.unwrap();
    table.write(b"k", b"v").await.unwrap();
}

#[tokio::test]
async fn reads_and_writes_go_on_without_a_coordinator() {
    let mut cluster = Cluster::start(1);
    let table = table(&cluster).await;
    table.write(b"k", b"v").await.unwrap();
    cluster.stop(0).await;
    for n in 0..100_u32 {
        table.write(b"k", n.to_le_bytes()).await.unwrap();
    }
    cluster.inject(&[Fault::Disconnect]);
    assert!(table.read(b"k").await.unwrap().is_some(), "connects again");
}

#[tokio::test]
async fn requests_wait_for_a_leader_until_the_deadline() {
    let cluster = Cluster::start(1);
    let client = cluster.client().await;
    cluster.depose_coordinator(true);
    let short_deadline = client.with_deadline(SHORT_DEADLINE);
    // It was not sent: it has no client lease, which only a leader gives.
    let error = short_deadline.create_table("t").await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    let long_deadline = client.create_table("t");
    cluster.depose_coordinator(false);
    assert!(long_deadline.await.is_ok());
}

fn current_thread() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap()
}

#[test]
fn a_client_outlives_the_runtime_that_connected_it() {
    let cluster = Cluster::start(1);
    let table = current_thread().block_on(table(&cluster));
    assert_eq!(current_thread().block_on(table.increment("n", 1)), Ok(1));
}

#[test]
fn a_client_works_while_the_runtime_that_connected_it_is_idle() {
    let cluster = Cluster::start(1);
    let home = current_thread();
    let client = home.block_on(cluster.client());
    // A handle drives neither the tasks nor the timers of its runtime.
    assert_eq!(home.handle().block_on(client.tables()), Ok(Vec::new()));
    let table = home.block_on(client.create_table("t")).unwrap();
    assert_eq!(current_thread().block_on(table.increment("n", 1)), Ok(1));
    let found = home.block_on(table.multi_read(&[&b"n"[..], b"longer"]));
    assert!(matches!(found.unwrap()[..], [Some(_), None]));
}

#[test]
fn a_call_ends_at_its_deadline_while_the_runtime_that_connected_it_is_idle() {
    let cluster = Cluster::start(1);
    let home = current_thread();
    let table = home.block_on(table(&cluster));
    home.block_on(table.write("k", "v")).unwrap();
    cluster.inject(&[Fault::Silence, Fault::Silence]);
    let short_deadline = table.with_deadline(SHORT_DEADLINE);
    assert_eq!(current_thread().block_on(short_deadline.write("k", "w")), Err(MAYBE_APPLIED));
}

#[test]
fn a_client_is_usable_from_another_runtime() {
    let cluster = Cluster::start(1);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let table = runtime.block_on(table(&cluster));
    let other = tokio::runtime::Builder::new_current_thread().build().unwrap();
    other.block_on(async {
        table.write(b"k", b"v").await.unwrap();
        assert!(table.read(b"k").await.unwrap().is_some());
    });
}

#[test]
fn a_blocking_client_needs_no_runtime() {
    let cluster = Cluster::start(2);
    let client = BlockingClient::connect([&cluster.coordinator]).unwrap();
    let table = client.create_table("t").unwrap();
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(|| (0..25).for_each(|_| assert!(table.increment("n", 1).is_ok())));
        }
    });
    assert_eq!(table.increment("n", 0), Ok(100));
    assert!(table.multi_write(&[("k", "v")])[0].is_ok());
    assert_eq!(table.scan().map(Result::unwrap).count(), 2);
    cluster.inject(&[Fault::Silence]);
    let short_deadline = table.with_deadline(SHORT_DEADLINE);
    assert!(matches!(short_deadline.remove("k"), Err(Error::Timeout { .. })));
}

#[tokio::test]
async fn a_blocking_client_works_on_the_runtime_that_it_blocks() {
    let cluster = Cluster::start(1);
    let client = BlockingClient::connect([&cluster.coordinator]).unwrap();
    assert_eq!(client.create_table("t").unwrap().read("k"), Ok(None));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_blocking_client_works_on_the_worker_that_it_blocks() {
    let cluster = Cluster::start(1);
    let coordinator = cluster.coordinator.clone();
    let task = tokio::spawn(async move {
        let client = BlockingClient::connect([coordinator]).unwrap();
        let table = client.create_table("t").unwrap();
        (1..=100).for_each(|sum| assert_eq!(table.increment("n", 1), Ok(sum)));
    });
    task.await.unwrap();
}

#[tokio::test]
async fn callers_that_sleep_get_their_retries_and_deadlines() {
    let cluster = Cluster::start(1);
    let builder = Client::builder().coordinators([&cluster.coordinator]);
    let client = builder.poll_mode(PollMode::Never).connect().await.unwrap();
    let table = client.create_table("t").await.unwrap();
    cluster.inject(&[Fault::Respond(Status::RetryLater), Fault::ApplyAndDisconnect]);
    assert_eq!(table.increment("n", 1).await, Ok(1));
    cluster.inject(&[Fault::Silence]);
    let short_deadline = table.with_deadline(SHORT_DEADLINE);
    assert_eq!(short_deadline.increment("n", 1).await, Err(MAYBE_APPLIED));
}
