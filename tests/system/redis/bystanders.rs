//! A connection waits for another, or fails with it, only if they share a key.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use ramkeep_client::Client;

use super::support::{cluster, cluster_with_front, connect, encode, front};
use crate::harness::{Cluster, suspend};
use crate::support::StopOnDrop;

fn pipeline(commands: impl Iterator<Item = String>) -> String {
    Vec::from_iter(commands).join("; ")
}

#[test]
#[ignore = "long"]
fn the_producers_of_a_full_queue_are_refused_and_its_consumer_is_served() {
    let (cluster, address) = cluster();
    let mut consumer = connect(&address);
    let push = format!("RPUSH queue {}", "x".repeat(200));
    consumer.ask(&push);
    cluster.json(&["table", "quota", "db0", "1MiB"]);
    let pushes = pipeline(std::iter::repeat_n(push, 250));
    while !consumer.ask(&pushes).contains("-OOM") {}
    let before: usize = consumer.ask("LLEN queue")[1..].parse().unwrap();
    let pushed: usize = thread::scope(|scope| {
        let producers = [(); 20].map(|()| scope.spawn(|| connect(&address).ask(&pushes)));
        (0..5).for_each(|_| assert_eq!(consumer.ask("LPOP queue").len(), 200));
        let counts = producers.map(|producer| {
            let replies = producer.join().unwrap();
            let pushed = replies.split("; ").filter(|reply| reply.starts_with(':')).count();
            assert_eq!(pushed + replies.matches("-OOM").count(), 250, "{replies}");
            pushed
        });
        counts.iter().sum()
    });
    assert_eq!(consumer.ask("LLEN queue"), format!(":{}", before + pushed - 5));
}

#[test]
fn a_refusal_spreads_to_no_command_that_fits() {
    let (cluster, address) = cluster();
    let mut redis = connect(&address);
    let large = "x".repeat(6_000);
    redis.ask("SET a 1");
    cluster.json(&["table", "quota", "db0", "10000"]);
    let commands = "FLUSHDB; SET a #; PING; SET b #; SET c #; SET d 1; SET a #; EXISTS c; COPY c g; RPUSH q #; RPUSH q #; RPUSHX q #; RPUSH q 1; DEL a; SET e #; SET f #";
    let commands = commands.replace('#', &large);
    let one_by_one = pipeline(commands.split("; ").map(|command| redis.ask(command)));
    assert_eq!(one_by_one.matches("-OOM").count(), 5);
    assert_eq!(redis.ask(&commands), one_by_one);
}

/// Ten keys of database 0 on this server.
#[tokio::main(flavor = "current_thread")]
async fn keys_on(cluster: &Cluster, server: u64, prefix: &str) -> Vec<String> {
    let client = Client::connect(&cluster.addresses).await.unwrap();
    let table =
        client.tablet_map().await.unwrap().into_iter().find(|table| table.name == "db0").unwrap();
    let is_there = |key: &String| {
        let hash = client.key_hasher().hash(table.table, key.as_bytes());
        table
            .tablets
            .iter()
            .any(|tablet| tablet.owner.0 == server && (tablet.first..=tablet.last).contains(&hash))
    };
    (0..).map(|number| format!("{prefix}{number}")).filter(is_there).take(10).collect()
}

#[test]
#[ignore = "long"]
fn a_bystander_works_beside_pipelines_that_are_refused_conflict_close_or_wait_for_a_dead_master() {
    let (cluster, _) = cluster_with_front("--servers 3 --replicas 0 --suspect-after 60s");
    cluster.create_spread_table("db0");
    cluster.json(&["balance", "off"]);
    cluster.json(&["table", "quota", "db0", "100000"]);
    let front = front(&cluster, &["--deadline", "3s"]);
    let address = &front.member.address;
    let hot = [1, 3].map(|server| keys_on(&cluster, server, "hot")).concat();
    let private = [1, 2].map(|server| keys_on(&cluster, server, "private")).concat();
    let increments = |keys: &[String]| pipeline(keys.iter().map(|key| format!("INCR {key}")));
    let master = cluster.of_role("server").into_iter().find(|server| server.id == 3).unwrap();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        scope.spawn(|| {
            let mut redis = connect(address);
            for round in (1..).take_while(|_| !is_over.load(Relaxed)) {
                let sums = pipeline(private.iter().map(|_| format!(":{round}")));
                assert_eq!(redis.ask(&increments(&private)), sums);
                thread::sleep(std::time::Duration::from_millis(5));
            }
        });
        let rivals = [0, 1, 2, 3].map(|first| {
            let commands = increments(&hot[first..]);
            let is_over = &is_over;
            scope.spawn(move || {
                let mut redis = connect(address);
                while !redis.ask(&commands).contains('-') && !is_over.load(Relaxed) {}
            })
        });
        for _ in 0..3 {
            let too_large = format!("{}; SET large {}", increments(&hot), "x".repeat(100_001));
            connect(address).refuses(&too_large, "OOM");
            connect(address)
                .send(&Vec::from_iter(hot.iter().flat_map(|key| encode(&["INCR", key]))));
        }
        suspend(master.pid);
        rivals.into_iter().for_each(|rival| rival.join().unwrap());
    });
    master.kill();
}
