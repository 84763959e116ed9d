//! `bench --redis` against a Redis Cluster.

use super::support::{connect, redis};
use crate::harness::{CommandOutput, await_that, run};
use crate::ports::reserved_address;

/// The first key of a benchmark.
const KEY: &str = "user0000000000000000";

fn bench(address: &str, flags: &str) -> CommandOutput {
    let load = "bench --json --keys 20 --warm-up 0s --seconds 1";
    run(&Vec::from_iter(format!("{load} --redis redis://{address} {flags}").split_whitespace()))
}

#[test]
#[ignore = "needs redis-server"]
fn a_benchmark_follows_the_slots_and_redirects_of_a_redis_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let [(_first, one, _), (_second, other, bus)] = ["0 8191", "8192 16383"].map(|slots| {
        let bus = reserved_address().port();
        let file = folder.path().join(bus.to_string()).display().to_string();
        let flags =
            format!("--cluster-enabled yes --cluster-port {bus} --cluster-config-file {file}");
        let (process, address) = redis(&Vec::from_iter(flags.split(' ')));
        assert_eq!(connect(&address).ask(&format!("CLUSTER ADDSLOTSRANGE {slots}")), "+OK");
        (process, address, bus)
    });
    connect(&one).ask(&format!("CLUSTER MEET {} {bus}", other.replace(':', " ")));
    let both_say = |command: &str, words: &str| {
        [&one, &other].map(|node| connect(node).ask(command).contains(words))
    };
    await_that("both serve", || both_say("CLUSTER INFO", "cluster_state:ok") == [true; 2]);

    assert_eq!(bench(&one, "").json()["store"]["primaries"], 2);
    assert_eq!(both_say("INFO keyspace", "db0"), [true; 2]);
    assert_eq!(both_say("INFO errorstats", "MOVED"), [false; 2]);
    bench(&one, "--transaction-keys 2").assert_failed(2, "across slots");

    // This user cannot ask for the slots.
    assert_eq!(both_say("ACL SETUSER plain on >secret ~* +get +set", "+OK"), [true; 2]);
    assert_eq!(bench(&format!("plain:secret@{one}"), "").json()["errors"], 0);
    assert_eq!(both_say("INFO errorstats", "MOVED"), [true, false]);

    // The owner of a migrating slot answers with ASK for a key that it lacks.
    let is_first = connect(&one).ask(&format!("EXISTS {KEY}")) == ":1";
    let nodes = if is_first { [&one, &other] } else { [&other, &one] };
    let [mut source, mut target] = nodes.map(|node| connect(node));
    let slot = source.ask(&format!("CLUSTER KEYSLOT {KEY}")).replace(':', "");
    let import = format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.ask("CLUSTER MYID"));
    let migrate = format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.ask("CLUSTER MYID"));
    assert_eq!(target.ask(&import), "+OK");
    assert_eq!(source.ask(&format!("DEL {KEY}; {migrate}")), ":1; +OK");
    assert_eq!(bench(&one, "--workload mixed --transaction-keys 1").json()["errors"], 0);
    assert_eq!(target.ask(&format!("CLUSTER COUNTKEYSINSLOT {slot}")), ":1");
}
