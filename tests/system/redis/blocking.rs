//! Commands that wait for an element.

use std::thread;

use rustix::process::Signal;

use super::support::{
    blocked, cluster, cluster_with_front, cluster_without_failover, connect, front, info,
};
use crate::harness::{await_that, send, suspend};

#[test]
fn each_blocking_command_is_woken_from_another_front() {
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    let mut redis = connect(&other.member.address);
    for (command, change, reply) in [
        ("BLPOP none k 0", "RPUSH k a b", "[k a]"),
        ("BRPOP k k 0", "SET k text; RPUSH l a b; RENAME l k", "[k b]"),
        ("BLMOVE k l LEFT RIGHT 0", "MULTI; RPUSH k a; DEL k; EXEC; RPUSH k b", "b"),
        ("BRPOPLPUSH k l 0", "FLUSHALL; EVAL redis.call('RPUSH','k','a') 0", "a"),
        ("BLMPOP 0 1 k RIGHT COUNT 2", "RPUSH k a b c", "[k [c b]]"),
        ("BZPOPMIN k 0", "ZADD k 1 a 2 b", "[k a 1]"),
        ("BZPOPMAX k 0", "ZADD k 1 a 2 b", "[k b 2]"),
        ("BZMPOP 0 2 none k MIN", "ZADD k 1 a", "[k [[a 1]]]"),
        ("XREAD BLOCK 0 STREAMS k $", "XADD k 1 a b", "[[k [[1-0 [a b]]]]]"),
    ] {
        let mut waiter = blocked(&address, command);
        redis.ask(change);
        assert_eq!(waiter.reply(), reply, "{command}");
        redis.ask("DEL k l");
    }
    assert_eq!(redis.ask("BLPOP k 0.05; MULTI; BLPOP k 0; EXEC"), "nil; +OK; +QUEUED; [nil]");
    redis.refuses("BLPOP k -1", "timeout is negative");
}

#[test]
fn clients_are_served_in_order_and_those_that_have_left_get_nothing() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let [mut gone, mut first, mut second, mut third] =
        [(); 4].map(|()| blocked(&address, "BLPOP k 0"));
    gone.begin(&format!("SET behind {}", "x".repeat(300_000)));
    drop(gone);
    await_that("the front notices", || info(&mut redis, "blocked_clients") == 3);
    redis.ask("RPUSH k a b");
    assert_eq!([first.reply(), second.reply()], ["[k a]", "[k b]"]);
    assert_eq!(redis.ask("CLIENT KILL TYPE normal; RPUSH k c").split("; ").last(), Some(":1"));
    assert_eq!(third.reply(), "closed");
    assert_eq!(redis.ask("BLPOP k 0"), "[k c]");
}

#[test]
fn an_element_goes_back_if_its_client_leaves_during_the_commit() {
    // The master's lease must outlast the stop of a backup, or the pop would wait before its commit.
    let (cluster, address) = cluster_with_front("--servers 3 --suspect-after 30s --lease 10s");
    let mut redis = connect(&address);
    redis.ask("RPUSH k a b c");
    let master = cluster.owners_of("db0")[0];
    let logged = || {
        let status = cluster.json(&["status", "--server", &master.address]);
        status["master"]["cleaning"]["written"].as_u64().unwrap()
    };
    // Without one of the key's backups, the read succeeds and the commit waits.
    for server in cluster.of_role("server").into_iter().filter(|server| server.pid != master.pid) {
        suspend(server.pid);
        let before = logged();
        let mut leaving = connect(&address);
        leaving.begin("BLMPOP 0 1 k LEFT COUNT 2");
        await_that("the master has logged the pop", || logged() > before);
        drop(leaving);
        redis.ask("CLIENT ID");
        send(server.pid, Signal::CONT);
        await_that("the pop has ended", || !redis.ask("CLIENT LIST").contains("cmd=blmpop"));
        assert_eq!(redis.ask("LRANGE k 0 -1"), "[a b c]");
    }
}

#[test]
#[ignore = "long"]
fn a_front_that_stops_loses_no_element() {
    let (cluster, address) = cluster();
    let stopping = front(&cluster, &[]);
    let mut redis = connect(&address);
    let workers = [(); 8].map(|()| {
        let mut worker = blocked(&stopping.member.address, "BLPOP k 0");
        worker.send("BLPOP k 0\r\n".repeat(600).as_bytes());
        thread::spawn(move || Vec::from_iter(std::iter::from_fn(|| worker.receive()?.2.pop())))
    });
    for job in 0..600 {
        redis.ask(&format!("RPUSH k {job:03}"));
        if job == 300 {
            send(stopping.member.pid, Signal::TERM);
        }
    }
    let mut all = workers.map(|worker| worker.join().unwrap()).concat();
    all.extend(redis.call(&["LRANGE", "k", "0", "-1"]).2);
    all.sort_unstable();
    assert!(all.iter().map(|job| job.1.parse::<u32>().unwrap()).eq(0..600), "{}", all.len());
}

#[test]
#[ignore = "long"]
fn only_a_pop_outlasts_its_deadline() {
    let (cluster, address) = cluster_without_failover();
    let hurried = front(&cluster, &["--deadline", "1s"]);
    let mut redis = connect(&address);
    let [mut popper, mut sharing, mut queued] = [(); 3].map(|()| connect(&hurried.member.address));
    redis.ask("RPUSH k a");
    // Unless the stopped server is the key's master, the read succeeds and the commit waits.
    let has_outlasted = cluster.of_role("server").iter().cycle().take(6).any(|server| {
        for client in [&mut popper, &mut sharing, &mut queued] {
            await_that("the list is readable", || client.ask("LINDEX k 0") == "a");
        }
        suspend(server.pid);
        suspend(hurried.member.pid);
        popper.begin("BLPOP k 0");
        sharing.begin("RPUSH k shared");
        send(hurried.member.pid, Signal::CONT);
        let shared = sharing.reply();
        queued.refuses("RPUSH k queued", "TRYAGAIN");
        send(server.pid, Signal::CONT);
        let popped = popper.reply();
        let list = redis.ask("LRANGE k 0 -1");
        assert!(!list.contains("queued"), "{list}");
        assert!(!list.contains("shared") || shared.contains("may or may not"), "{shared}");
        popped == "[k a]"
    });
    assert!(has_outlasted);
}
