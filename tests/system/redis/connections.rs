//! The protocol's edges, the limits of a connection, and the life of a front.

use std::io::{Read, Write};

use rustix::process::Signal;

use super::support::{cluster, connect, dial, encode, front};
use crate::harness::{Apart, await_that, run};
use crate::ports::reserved_address;

#[test]
fn clients_shake_hands_in_both_protocols_and_inline() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let hello = redis.call(&["HELLO", "3", "AUTH", "default", "any", "SETNAME", "me"]);
    assert!(hello.0 == '%' && hello.to_string().contains("version 7.0.0 proto :3"), "{hello}");
    let replies = redis.ask("CLIENT SETINFO LIB-NAME mine; CLIENT GETNAME; GET none; ZINCRBY z 1.5 a; COMMAND DOCS; READONLY");
    assert_eq!(replies, "+OK; me; _; ,1.5; []; +OK");
    redis.refuses("CLIENT MAINT_NOTIFICATIONS ON", "unknown subcommand");
    assert!(
        redis.ask("INFO").contains("loading:0")
            && redis.ask("COMMAND INFO mset").starts_with("[[mset :-3 [+write] :1 :-1 :2")
    );
    assert_eq!(redis.ask("RESET; GET none"), "+RESET; nil");
    redis.send(b"set \"a b\" 'c'\nGET \"a b\"\r\nQUIT\r\nSET after 1\r\n");
    assert_eq!(
        Vec::from_iter(std::iter::from_fn(|| redis.receive()).map(|reply| reply.1)),
        ["OK", "c", "OK"]
    );
    assert_eq!(connect(&address).ask("EXISTS after"), ":0");
}

#[test]
fn what_is_too_large_nested_or_foreign_ends_its_connection_with_the_reason() {
    let (_cluster, address) = cluster();
    for (bytes, why) in [
        (&b"*2\r\n$3\r\nGET\r\n$99999999\r\n"[..], "a request has at most 67108864 bytes"),
        (b"*99999999\r\n", "a request has at most 2097152 words"),
        (b"*1\r\n*1\r\n", "expected '$', got '*'"),
        (&[b'x'; 100_000], "too big inline request"),
        (b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET posted 1\r\n", "unknown command 'POST'"),
    ] {
        let mut redis = connect(&address);
        redis.send(&[b"PING\r\n", bytes].concat());
        let replies = Vec::from_iter(std::iter::from_fn(|| redis.receive()));
        assert!(
            replies.len() == 2 && replies[1].0 == '-' && replies[1].1.contains(why),
            "{replies:?}"
        );
    }
    assert_eq!(connect(&address).ask("EXISTS posted"), ":0");
}

#[test]
#[ignore = "slow"]
fn a_client_may_send_a_long_pipeline_before_it_reads() {
    let (cluster, _) = cluster();
    let small = front(&cluster, &["--work-memory", "64MiB"]);
    let mut redis = connect(&small.member.address);
    let value = "v".repeat(100_000);
    redis.send(&encode(&["ECHO", &value]).repeat(200));
    assert!((0..200).all(|_| redis.receive().unwrap().1.len() == value.len()));

    // The requests alone are more than the sockets hold.
    let key = "k".repeat(150);
    redis.call(&["SET", &key, &value[..2_000]]);
    redis.send(&encode(&["GET", &key]).repeat(100_000));
    let expected = &encode(&[&value[..2_000]])[4..];
    let mut reply = expected.to_vec();
    for _ in 0..100_000 {
        redis.0.read_exact(&mut reply).unwrap();
        assert_eq!(reply, expected);
    }
}

#[test]
#[ignore = "long"]
fn large_replies_end_a_shared_transaction_and_too_large_ones_fail_theirs() {
    let (_cluster, address) = cluster();
    let mut one = connect(&address);
    let mut two = connect(&address);
    one.call(&["SET", "large", &"v".repeat(1 << 20)]);
    let pair = [encode(&["GET", "large"]), encode(&["INCR", "count"])].concat();
    one.send(&pair.repeat(20));
    two.send(&pair.repeat(20));
    let mut counts = Vec::new();
    for redis in [&mut one, &mut two] {
        let replies = Vec::from_iter((0..40).map(|_| redis.receive().unwrap().1));
        assert!(replies.iter().step_by(2).all(|reply| reply.len() == 1 << 20));
        counts.extend(replies[1..].iter().step_by(2).map(|reply| reply.parse::<u32>().unwrap()));
        assert!(counts[counts.len() - 20..].is_sorted());
    }
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=40));
    one.refuses(
        &format!("MULTI; INCR count; {}EXEC", "GET large; ".repeat(600)),
        "answers at most 536870912 bytes",
    );
    assert_eq!(one.ask("GET count"), "40");
}

fn page(address: &str, path: &str) -> String {
    let mut stream = dial(address);
    let mut page = String::new();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    stream.read_to_string(&mut page).unwrap();
    page
}

#[test]
#[ignore = "long"]
fn a_front_has_probes_and_the_metrics_of_the_manual_and_answers_before_it_stops() {
    let (cluster, _) = cluster();
    let http = reserved_address().to_string();
    let mut other: Apart = front(&cluster, &["--http", &http, "--script-time", "2s"]);
    await_that("it is ready", || page(&http, "/readyz").ends_with("ready\n"));
    let mut redis = connect(&other.member.address);
    redis.ask("SET a b; INCR a; LPOP a");
    let metrics = page(&http, "/metrics");
    for line in [
        "commands_total{command=\"incr\"} 1",
        "errors_total{code=\"WRONGTYPE\"} 1",
        "connections 1",
    ] {
        assert!(metrics.contains(&format!("\nramkeep_resp_{line}")), "{metrics}");
    }
    let exported = Vec::from_iter(
        metrics
            .lines()
            .filter_map(|line| line.strip_prefix("# TYPE ramkeep_resp_")?.split(' ').next()),
    );
    let listed = include_str!("../../../docs/redis.md")
        .split('`')
        .filter_map(|span| span.strip_prefix("resp_"));
    assert_eq!(exported, Vec::from_iter(listed));

    redis.send(&encode(&["EVAL", "while true do end", "0"]));
    assert_eq!(connect(&other.member.address).ask("GET a"), "b");
    other.process.end(Signal::TERM).unwrap();
    assert!(redis.receive().unwrap().1.contains("--script-time"));
    assert_eq!(other.process.child.wait().unwrap().code(), Some(0));
}

#[test]
#[ignore = "long"]
fn a_front_that_cannot_start_says_why() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap();
    let nowhere = reserved_address().to_string();
    let resp = ["resp", "--listen", &address.to_string(), "--coordinators", &nowhere];
    run(&[&resp[..], &["--passwords", "file"]].concat()).assert_failed(2, "--passwords needs TLS");
    let done = run(&[
        "up",
        "--port",
        "0",
        "--memory",
        "64MiB",
        "--resp-port",
        &address.port().to_string(),
    ]);
    assert!(
        done.code() == 5 && done.stderr().contains("choose another with --resp-port"),
        "{done:?}"
    );
}

#[test]
#[ignore = "long"]
fn a_finished_reply_waits_for_no_later_command() {
    let (cluster, _) = cluster();
    let front = front(&cluster, &["--script-time", "10m", "--deadline", "10m"]);
    let endless = encode(&["EVAL", "while true do end", "0"]);
    let slow = encode(&["EVAL", "for turn = 1, 3e6 do end return 1", "0"]);

    // The commands arrive together.
    let mut redis = connect(&front.member.address);
    redis.send(&[encode(&["PING"]), endless.clone()].concat());
    assert_eq!(redis.reply(), "+PONG");
    drop(redis);

    // The second arrives while the first runs, as from a client that multiplexes its connection.
    let mut redis = connect(&front.member.address);
    let look = format!("CLIENT LIST ID {}", &redis.ask("CLIENT ID")[1..]);
    redis.send(&slow);
    let mut other = connect(&front.member.address);
    await_that("the first has begun", || other.ask(&look).contains("cmd=eval"));
    redis.send(&endless);
    assert_eq!(redis.reply(), ":1");
}
