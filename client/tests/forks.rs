//! A forked child, and the client that it inherits.
#![allow(clippy::unwrap_used, reason = "a failed step of a test is its failure")]

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ramkeep_client::blocking::{BlockingClient, BlockingTable};
use ramkeep_client::{Builder, Client, Error, Transport};
use ramkeep_memory::run_forked;
use ramkeep_testkit::Cluster;

/// A deadline that an overloaded machine keeps.
const LONG_DEADLINE: Duration = Duration::from_secs(60);
const TRANSPORTS: [Transport; 2] = [Transport::Tcp, Transport::Shm];

fn builder(cluster: &Cluster, transport: Transport) -> Builder {
    let builder = Client::builder().coordinators(cluster.coordinators());
    builder.transport(transport).deadline(LONG_DEADLINE)
}

fn in_child(child: impl FnOnce()) {
    assert_eq!(run_forked(120, child), Some(0));
}

fn keys() -> Vec<[u8; 1]> {
    Vec::from_iter((0..32).map(|key| [key]))
}

/// Writes to every master, and checks that each write counts and that no connection has broken.
fn assert_unharmed(client: &BlockingClient, table: &BlockingTable) {
    for key in keys() {
        table.write(key, "parent").unwrap();
        assert_eq!(table.read(key).unwrap().unwrap().value, "parent");
    }
    assert_eq!(client.counters().resends, 0);
}

fn is_refused<T>(result: Result<T, Error>) -> bool {
    result.is_err_and(|error| error == Error::Forked)
}

#[test]
fn an_inherited_client_fails_at_once_and_leaves_the_parent_unharmed() -> Result<(), Error> {
    assert!(Error::Forked.to_string().contains("connect again after a fork"));
    let cluster = Cluster::start_blocking()?;
    for transport in TRANSPORTS {
        let client = BlockingClient::connect_with(builder(&cluster, transport))?;
        let table = client.create_ordered_table("t")?;
        assert_unharmed(&client, &table);
        let mut open = client.transaction();
        open.read(&table, [0])?;
        open.write(&table, "child", "v");
        let mut inherited = Some((client, table, open));
        in_child(|| {
            let (client, table, mut open) = inherited.take().unwrap();
            assert!(is_refused(table.write("child", "v")));
            assert!(is_refused(table.read([0])));
            assert!(is_refused(table.multi_read(&keys())));
            assert!(table.multi_remove(&keys()).into_iter().all(is_refused));
            assert!(is_refused(table.update("child", |_| Some("v"))));
            assert_eq!(Vec::from_iter(table.scan().take(2)), [Err(Error::Forked)]);
            assert!(is_refused(table.sample("k").next().unwrap()));
            assert!(is_refused(table.prefix("").next().unwrap()));
            assert!(is_refused(table.indexes()));
            assert!(is_refused(open.read(&table, [0])));
            assert!(is_refused(open.commit()));
            assert!(is_refused(client.transact(|tx| tx.increment(&table, "child", 1))));
            assert!(is_refused(client.open_table("t")));
            assert!(is_refused(client.status()));
            assert!(is_refused(client.drop_table("t")));
            assert_eq!(client.counters().retries, 0);
        });
        let (client, table, _) = inherited.unwrap();
        assert_eq!(table.read("child")?, None);
        assert_unharmed(&client, &table);
    }
    Ok(())
}

#[test]
fn a_child_drops_the_runtime_and_the_calls_that_it_has_inherited_and_connects_anew() {
    let cluster = Cluster::start_blocking().unwrap();
    for transport in TRANSPORTS {
        let new_runtime =
            || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let runtime = new_runtime();
        let client = runtime.block_on(builder(&cluster, transport).connect()).unwrap();
        let table = runtime.block_on(client.create_table("t")).unwrap();
        let read_all = async || table.multi_read(&keys()).await.unwrap();
        runtime.block_on(read_all());
        let mut call = Box::pin(client.tables());
        let mut context = Context::from_waker(Waker::noop());
        assert!(call.as_mut().poll(&mut context).is_pending());
        let mut inherited = Some((runtime, call));
        in_child(|| {
            let (runtime, mut call) = inherited.take().unwrap();
            assert_eq!(call.as_mut().poll(&mut context), Poll::Ready(Err(Error::Forked)));
            let polled = pin!(table.increment("n", 1)).poll(&mut context);
            assert_eq!(polled, Poll::Ready(Err(Error::Forked)));
            drop((call, runtime));
            new_runtime().block_on(async {
                let own = builder(&cluster, transport).connect().await.unwrap();
                own.open_table("t").await.unwrap().write("child", "own").await.unwrap();
            });
        });
        let (runtime, call) = inherited.unwrap();
        assert_eq!(runtime.block_on(call).unwrap().len(), 1);
        runtime.block_on(read_all());
        assert!(runtime.block_on(table.remove("child")).unwrap().is_some());
        assert_eq!(client.counters().resends, 0);
    }
}

#[test]
fn a_child_sends_no_write() {
    let cluster = Cluster::start_blocking().unwrap();
    let client = BlockingClient::connect_with(builder(&cluster, Transport::Tcp)).unwrap();
    let table = client.create_table("t").unwrap();
    assert_unharmed(&client, &table);
    let write = || assert!(is_refused(table.write([0], "child")));
    assert_eq!(run_forked(5, write), Some(0));
    assert_unharmed(&client, &table);
}

planted::planting_test! {
    #[allow(unused_attributes, reason = "an optimised build ignores it for a second reason")]
    #[ignore = "long"]
    fn a_child_that_uses_its_parents_client_is_caught() {
        assert!(ramkeep_client::mutants::CHILD_USES_CLIENT.breaks(a_child_sends_no_write));
    }
}
