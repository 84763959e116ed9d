//! Pub/sub across fronts.

use std::thread;

use rustix::process::Signal;

use super::support::{Connection, cluster, connect, front, redis};
use crate::harness::{Cluster, await_that, send, suspend};

fn subscribed(address: &str) -> Connection {
    let mut redis = connect(address);
    assert_eq!(redis.ask("SUBSCRIBE news"), "[subscribe news :1]");
    redis
}

#[test]
#[ignore = "needs redis-server"]
fn subscribers_and_publishers_get_the_replies_of_redis() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let (_redis, theirs) = redis(&[]);
    let converse = |addresses: [&String; 2], seed: u64| {
        let [mut subscriber, mut publisher] = addresses.map(|address| connect(address));
        let mut random = fastrand::Rng::with_seed(seed);
        let mut pick = |all: &'static str| random.choice(Vec::from_iter(all.split('|'))).unwrap();
        subscriber.ask(&format!("HELLO {}", 2 + seed % 2));
        let mut heard = Vec::new();
        for _ in 0..150 {
            subscriber.begin(pick("SUBSCRIBE a|SUBSCRIBE ab b|PSUBSCRIBE a*|SSUBSCRIBE a|UNSUBSCRIBE a b|UNSUBSCRIBE ab|PUNSUBSCRIBE|SUNSUBSCRIBE|GET a|PING"));
            subscriber.begin("PING end");
            heard.extend(std::iter::from_fn(|| {
                subscriber.receive().filter(|message| !message.to_string().contains("end"))
            }));
            let question = pick(
                "PUBLISH a 1|PUBLISH ab 2|SPUBLISH a 3|PUBSUB NUMSUB a b|PUBSUB NUMPAT|PUBSUB CHANNELS b*|PUBSUB SHARDCHANNELS|PUBSUB SHARDNUMSUB a",
            );
            publisher.begin(question);
            let reply = publisher.receive().unwrap();
            if question.contains("PUBLISH") {
                heard.extend((0..reply.1.parse().unwrap()).map(|_| subscriber.receive().unwrap()));
            }
            heard.push(reply);
        }
        subscriber.ask("RESET");
        let counts = "PUBSUB CHANNELS; PUBSUB SHARDCHANNELS; PUBSUB NUMPAT";
        await_that("no subscription is left", || publisher.ask(counts) == "[]; []; :0");
        heard
    };
    for seed in 0..4 {
        let ours = converse([&address, &other.member.address], seed);
        let mut both = ours.into_iter().zip(converse([&theirs; 2], seed));
        assert_eq!(both.find(|(ours, theirs)| ours != theirs), None, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn subscribers_of_two_fronts_see_one_order_of_what_has_committed_while_servers_die() {
    let cluster = Cluster::start(&["--coordinators", "1", "--servers", "5", "--poll", "never"]);
    let fronts = [(); 2].map(|()| front(&cluster, &["--deadline", "25s"]));
    let addresses = fronts.each_ref().map(|front| &front.member.address);
    let subscribers = addresses.map(|address| subscribed(address));
    let aborted = connect(addresses[0]).ask("WATCH n; SET n 0; MULTI; PUBLISH news never; EXEC");
    assert!(aborted.ends_with("nil"), "{aborted}");
    thread::scope(|scope| {
        for (address, (server, kills_at)) in
            addresses.into_iter().zip(cluster.of_role("server").into_iter().zip([30, 150]))
        {
            scope.spawn(move || {
                let mut redis = connect(address);
                for round in 0..200 {
                    let reply = redis.eval("return redis.call('PUBLISH', 'news', ('%090d'):format(redis.call('INCR', 'n')))");
                    assert!(reply.starts_with(':'), "{reply}");
                    if round == kills_at {
                        server.kill();
                    }
                }
            });
        }
    });
    for mut subscriber in subscribers {
        (1..=400).for_each(|number| {
            assert_eq!(subscriber.reply(), format!("[message news {number:090}]"));
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_subscriber_or_a_front_that_falls_behind_is_closed_and_skips_nothing() {
    let cluster = Cluster::start_with(
        128 << 20,
        &["--coordinators", "1", "--servers", "3", "--poll", "never"],
    );
    let [running, paused] = [(); 2].map(|()| front(&cluster, &[]));
    let late = [&running, &paused].map(|front| subscribed(&front.member.address));
    let mut redis = connect(&running.member.address);
    suspend(paused.member.pid);
    for number in 0..50 {
        assert_eq!(
            redis.call(&["PUBLISH", "news", &format!("{number:02}").repeat(500_000)]).0,
            ':'
        );
    }
    send(paused.member.pid, Signal::CONT);
    for mut subscriber in late {
        let got = Vec::from_iter(std::iter::from_fn(|| {
            subscriber.receive()?.2[2].1[..2].parse::<usize>().ok()
        }));
        assert!(got.len() < 50 && got.iter().copied().eq(0..got.len()), "{got:?}");
    }
    await_that("both are gone", || redis.ask("PUBSUB NUMSUB news") == "[news :0]");
}

#[test]
#[ignore = "long"]
fn a_broadcast_is_in_memory_once_and_reaches_a_subscriber_that_is_blocked() {
    let (cluster, address) = cluster();
    let small = front(&cluster, &["--work-memory", "64MiB"]);
    let mut all = Vec::from_iter((0..40).map(|_| subscribed(&small.member.address)));
    all[0].ask("RESET; HELLO 3; SUBSCRIBE news");
    all[0].begin("BLPOP jobs 0");
    let mut redis = connect(&address);
    let long = "0123456789".repeat(200_000);
    assert_eq!(redis.ask(&format!("PUBLISH news {long}; PUBLISH news short")), ":40; :40");
    for subscriber in &mut all {
        assert!(subscriber.receive().unwrap().2[2].1 == long);
        assert_eq!(subscriber.reply(), "[message news short]");
    }
    redis.ask("RPUSH jobs a");
    assert_eq!(all[0].reply(), "[jobs a]");
}
