//! The servers that the tests talk to.

use std::process::Command;
use std::sync::Arc;

use ramkeep_cluster::RedisPlan;
use ramkeep_cluster::blocking::Supervised;

pub(crate) use super::client::{Connection, Value, connect, dial, encode};
use crate::harness::{Apart, Cluster, SharedCluster, await_that};
use crate::ports::reserved_address;

/// The deadline of further fronts. Beside other tests, an unoptimised front can exceed the default one.
const DEADLINE: &str = "25s";
/// A script that never ends, for `Connection::ask`.
pub(crate) const ENDLESS: &str = "EVAL while(true)do\tend 0; ";

/// A small cluster, and the address of its front.
pub(crate) fn cluster() -> (Cluster, String) {
    cluster_with_front("--servers 3")
}

/// The same as [`cluster`], for tests whose keys, scripts and channels no other test uses.
pub(crate) fn shared_cluster() -> (Arc<Cluster>, String) {
    static CLUSTER: SharedCluster = SharedCluster::new();
    let cluster = CLUSTER.get_or_start(|| cluster().0);
    let address = cluster.of_role("resp")[0].address.clone();
    (cluster, address)
}

/// A small cluster that does not replace a stopped server, and the address of its front.
pub(crate) fn cluster_without_failover() -> (Cluster, String) {
    cluster_with_front("--servers 3 --suspect-after 30s")
}

/// A cluster with one coordinator and these further flags, and the address of its front.
pub(crate) fn cluster_with_front(flags: &str) -> (Cluster, String) {
    let flags = format!("--resp --coordinators 1 --poll never {flags}");
    let cluster = Cluster::start(&Vec::from_iter(flags.split(' ')));
    let address = cluster.of_role("resp")[0].address.clone();
    (cluster, address)
}

/// A further front.
pub(crate) fn front(cluster: &Cluster, flags: &[&str]) -> Apart {
    let usual = ["resp", "--listen", "127.0.0.1:0", "--coordinators", &cluster.coordinators];
    let deadline = if flags.contains(&"--deadline") { &[][..] } else { &["--deadline", DEADLINE] };
    Apart::start(&[&usual, deadline, flags].concat())
}

/// The objects of a table, parts of collections too.
pub(crate) fn objects(cluster: &Cluster, table: &str) -> usize {
    let done = cluster.run(&["scan", table, "--json"]);
    assert_eq!(done.code(), 0, "{done:?}");
    done.stdout().lines().count()
}

/// A `redis-server` without files, and its address.
pub(crate) fn redis(flags: &[&str]) -> (Supervised, String) {
    let address = reserved_address();
    let process = RedisPlan::server(address).arguments(flags).start(Command::new("redis-server"));
    (process.unwrap(), address.to_string())
}

/// A number of `INFO`.
pub(crate) fn info(redis: &mut Connection, name: &str) -> usize {
    let text = redis.ask("INFO");
    let (_, rest) = text.split_once(&format!("\\n{name}:")).unwrap();
    rest.split('\\').next().unwrap().parse().unwrap()
}

/// A connection whose command has blocked.
pub(crate) fn blocked(address: &str, command: &str) -> Connection {
    let mut redis = connect(address);
    let look = format!("CLIENT LIST ID {}", &redis.ask("CLIENT ID")[1..]);
    redis.begin(command);
    await_that("the command blocks", || connect(address).ask(&look).contains("flags=b"));
    redis
}
