//! Clients that close their connections without waiting for the replies.

use std::net::Shutdown;
use std::thread;
use std::time::Duration;

use rustix::process::Signal;

use super::support::{
    Connection, blocked, cluster, cluster_without_failover, connect, info, redis,
};
use crate::harness::{await_that, send, suspend};

/// A connection that the front has accepted.
fn admitted(address: &str) -> Connection {
    let mut client = connect(address);
    assert_eq!(client.ask("PING"), "+PONG");
    client
}

fn half_close(client: &Connection) {
    client.0.get_ref().shutdown(Shutdown::Write).unwrap();
}

fn remaining_replies(mut client: Connection) -> String {
    Vec::from_iter(std::iter::from_fn(|| Some(client.receive()?.to_string()))).join("; ")
}

#[test]
#[ignore = "long"]
fn whole_commands_run_after_a_close_or_a_reset() {
    let (cluster, address) = cluster();
    let front = cluster.of_role("resp")[0].pid;
    let mut redis = connect(&address);
    let mut subscriber = connect(&address);
    subscriber.ask("SUBSCRIBE news");
    redis.call(&["SET", "large", &"v".repeat(200_000)]);
    for resets in [false, true] {
        for (commands, count, tail) in [
            ("INCR n\n", 1, ""),
            ("INCR n\n", 4_000, "INCR n"),
            ("INCR n\n", 750, "QUIT\nINCR n\n"),
            ("MULTI\nINCR n\nEXEC\n", 10, "MULTI\nINCR n\n"),
            ("EVAL \"redis.call('INCR', 'n')\" 0\nPING\n", 10, "*1\r\n*1\r\n"),
            ("GET large\nPING\nINCR n\n", 10, "BLPOP none 0\nINCR n\n"),
        ] {
            let mut client = admitted(&address);
            if resets {
                // A close with an unread reply is a reset.
                client.begin("PING");
                client.0.get_ref().peek(&mut [0]).unwrap();
            }
            suspend(front);
            client.send(format!("{}PUBLISH news done\n{tail}", commands.repeat(count)).as_bytes());
            drop(client);
            send(front, Signal::CONT);
            await_that("the connection has ended", || info(&mut redis, "connected_clients") == 2);
            assert_eq!(redis.ask("GETDEL n"), count.to_string(), "{commands} {resets}");
            assert_eq!(subscriber.reply(), "[message news done]");
        }
    }
}

#[test]
#[ignore = "long"]
fn waiting_for_a_slow_cluster_is_not_endless_work() {
    let (cluster, address) = cluster_without_failover();
    let mut client = admitted(&address);
    client.ask("SET n 0");
    let mut observer = admitted(&address);
    let servers = cluster.of_role("server");
    servers.iter().for_each(|server| suspend(server.pid));
    client.send(b"EVAL \"return redis.call('INCRBY', 'n', redis.call('DBSIZE'))\" 1 n\nKEYS *\n");
    half_close(&client);
    await_that("the script waits", || observer.ask("CLIENT LIST").contains("cmd=eval"));
    // The slowness of the cluster. It outlasts the time for which a script works without its client.
    thread::sleep(Duration::from_millis(800));
    servers.iter().for_each(|server| send(server.pid, Signal::CONT));
    assert_eq!(remaining_replies(client), ":1; [n]");
}

#[test]
#[ignore = "long"]
fn the_commands_around_an_endless_script_run() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let commands = "INCR n\nEVAL \"redis.call('DEL', 'n') while true do end\" 0\nPING\n";
    admitted(&address).send(commands.repeat(20).as_bytes());
    await_that("the connection has ended", || info(&mut redis, "connected_clients") == 1);
    assert_eq!(redis.ask("GET n"), "20");
}

fn check_half_closed_pops(address: &str) {
    let mut redis = connect(address);
    redis.ask("RPUSH k a b c");
    let mut client = connect(address);
    client.send(b"BLPOP k 0\nINCR n\nBRPOPLPUSH k l 0\nBLPOP k 0\nBLPOP k 0\nINCR n\n");
    half_close(&client);
    assert_eq!(remaining_replies(client), "[k a]; :1; c; [k b]");
    let waiter = blocked(address, "BLPOP k 0");
    half_close(&waiter);
    assert_eq!(remaining_replies(waiter), "");
    assert_eq!(redis.ask("GET n; RPUSH k d; LLEN k"), "1; :1; :1");
}

#[test]
fn a_half_closed_client_pops_what_is_there_and_waits_for_nothing() {
    let (_cluster, address) = cluster();
    check_half_closed_pops(&address);
}

#[test]
#[ignore = "needs redis-server"]
fn redis_treats_a_half_closed_client_in_the_same_way() {
    let (_redis, address) = redis(&[]);
    check_half_closed_pops(&address);
}
