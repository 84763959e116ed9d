//! What one client can take of a front: memory, time, and the keys of others.

use std::io::Write;
use std::net::Shutdown;

use ramkeep_server::shell::memory_of;

use super::support::{ENDLESS, cluster, connect, encode, front, info, shared_cluster};
use crate::harness::{Apart, Cluster, await_that};

const MIB: usize = 1 << 20;

/// The most memory that a front has had.
fn peak(front: &Apart) -> usize {
    memory_of(front.member.pid.unsigned_abs(), "VmHWM").unwrap() as usize
}

/// Code that exceeds a limit which Redis lacks, and words of the error.
const BEYOND_LIMITS: [(&str, &str); 17] = [
    ("redis.pcall('SET', ('k'):rep(7e4), 1)", "a key has at most 65535 bytes"),
    ("redis.pcall('SETRANGE', 'long', 2e7, 1)", "maximum allowed size"),
    ("redis.pcall('ZADD', 'long', 1, ('m'):rep(2e7))", "a member, or the name of a field"),
    ("redis.pcall('SET', 'long', ('v'):rep(7e7))", "67108864 bytes"),
    ("redis.pcall('GEOADD', 'places', 1, 2, 'a')", "does not support geospatial"),
    ("redis.pcall('DUMP', 'a')", "does not support serialized"),
    ("cjson.encode(nested(200))", "at most 100 levels"),
    ("cmsgpack.pack(nested(200))", "at most 100 levels"),
    ("cjson.decode((' '):rep(2e7))", "a text to decode has at most"),
    ("cjson.decode_max_depth(2000) cjson.decode(('['):rep(1500))", "1000 levels in JSON"),
    ("cmsgpack.unpack(('\\145'):rep(200))", "100 in MessagePack"),
    ("loadstring((' '):rep(2e6))", "a script has at most 1048576 bytes"),
    ("string.rep('x', 1e9)", "see --script-memory"),
    ("string.find(('a'):rep(1e6), '[' .. ('b'):rep(1e4) .. ']')", "4294967296 steps"),
    ("string.find(('a'):rep(1e3), ('a?'):rep(1e3))", "too complex"),
    ("local function down(n) return n == 0 or down(n - 1) end down(1e5)", "stack overflow"),
    ("return setmetatable({}, {__index = function() redis.pcall('PING') end}).a", "metamethod"),
];

#[test]
#[ignore = "long"]
fn a_limit_undoes_its_script_however_the_script_catches_errors() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    redis.ask("RPUSH limited job");
    let start = "redis.call('LPOP', 'limited') \
        local function nested(n) return n == 0 and 1 or {nested(n - 1)} end";
    let mut assert_undone = |code: &str, limit: &str| {
        let reply = redis.eval(&format!("{start} {code}"));
        assert!(reply.starts_with("-ERR") && reply.contains(limit), "{code}: {reply}");
        assert_eq!(redis.ask("LLEN limited"), ":1", "{code}");
    };
    for (code, limit) in BEYOND_LIMITS {
        for catcher in
            ["(#)()", "pcall(#)", "xpcall(#, type)", "coroutine.resume(coroutine.create(#))"]
        {
            let call = catcher.replace('#', &format!("function() {code} end"));
            assert_undone(&format!("local _ = {call} return 1"), limit);
        }
    }
    assert_undone("return nested(200)", "at most 100 levels");
    assert_undone("xpcall(error, function() redis.call('PING') end)", "an error handler");
    assert_undone("load(function() return ('x'):rep(1e9) end)", "see --script-memory");
}

#[test]
fn a_limit_of_a_script_or_of_the_connection_undoes_its_multi() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    redis.ask("RPUSH limited-multi job");
    let long = "a".repeat(MIB + 1);
    for (command, limit) in [
        ("EVAL pcall(string.rep,'x',1e9) 0".to_owned(), "see --script-memory"),
        ("EVAL redis.pcall('SETRANGE','long',2e7,1) 0".to_owned(), "maximum allowed size"),
        (format!("EVAL {long} 0"), "a script has at most"),
        (format!("SCRIPT LOAD {long}"), "a script has at most"),
        (format!("CLIENT SETNAME {long}"), "a client's name has at most"),
        (format!("SUBSCRIBE {long}"), "the name of a channel has at most"),
    ] {
        redis.refuses(&format!("MULTI; LPOP limited-multi; {command}; EXEC"), limit);
        assert_eq!(redis.ask("LLEN limited-multi"), ":1", "{limit}");
    }
}

#[test]
#[ignore = "slow"]
fn no_command_takes_a_front_beyond_its_memory() {
    let (cluster, _) = cluster();
    let small = front(&cluster, &["--work-memory", "64MiB", "--deadline", "30s"]);
    let mut redis = connect(&small.member.address);
    let members = String::from_iter((0..2_000).map(|at| format!(" {at}")));
    redis.ask(&format!("SADD set{members}"));
    let before = peak(&small);

    let union = redis.call(&[&["SUNION"][..], &["set"; 5_000]].concat());
    assert_eq!(union.2.len(), 2_000);
    let ranges = (0..400).map(|at| format!("SETRANGE k{at} 1048000 x; "));
    let calls = "for at = 1, 400 do redis.call('SETRANGE', at, 1048000, 'x') end";
    for commands in [
        format!("SORT_RO set{}", " GET #".repeat(5_000)),
        format!("MULTI; {}EXEC", String::from_iter(ranges)),
    ] {
        redis.refuses(&commands, "33554432 bytes of memory");
    }
    assert!(redis.eval(calls).contains("half of --work-memory"));
    redis.refuses(
        &format!("MULTI; SET changed 1; {}EXEC", "COMMAND; ".repeat(3_000)),
        "at most 67108864 bytes; nothing was changed",
    );
    for reply in ["ok", "err"] {
        let script = format!("return {{{reply}=string.rep('x', 2e6)}}");
        redis.send(&encode(&["EVAL", &script, "1", "set"]).repeat(100));
        assert!((0..100).all(|_| redis.receive().unwrap().1.len() == 2_000_000));
    }

    assert_eq!(redis.ask("DBSIZE"), ":1");
    assert!(info(&mut redis, "ramkeep_work_memory") < MIB);
    let grown = peak(&small) - before;
    assert!(grown < 160 * MIB, "{grown}");
}

#[test]
#[ignore = "slow"]
fn all_connections_together_stay_within_the_memory_and_small_commands_go_on() {
    let (cluster, _) = cluster();
    let small = front(&cluster, &["--work-memory", "32MiB"]);
    let mut redis = connect(&small.member.address);
    redis.call(&["SET", "large", &"v".repeat(MIB)]);
    let before = peak(&small);

    // Some read none of their replies, and some never end their request.
    let mut request = encode(&["ECHO", &"v".repeat(12 * MIB)]);
    request.pop();
    let hoarded = [encode(&["GET", "large"]).repeat(30), request];
    let hoarders = Vec::from_iter(hoarded.iter().cycle().take(20).map(|bytes| {
        let mut hoarder = connect(&small.member.address);
        // The front may close the connection before it has read all.
        let _ = hoarder.0.get_mut().write_all(bytes);
        hoarder
    }));
    assert_eq!(redis.ask("RPUSH list a; LPOP list"), ":1; a");
    await_that("the hoarders have lost their memory", || {
        info(&mut redis, "ramkeep_work_memory") <= 16 * MIB
    });
    let grown = peak(&small) - before;
    assert!(grown < 128 * MIB, "{grown}");
    drop(hoarders);
    await_that("all memory is free", || info(&mut redis, "ramkeep_work_memory") < MIB);
    assert_eq!(redis.call(&["GET", "large"]).1.len(), MIB);
}

#[test]
#[ignore = "long"]
fn an_unordered_pipeline_waits_while_its_large_replies_are_unread() {
    let flags = ["--coordinators", "1", "--servers", "1", "--replicas", "0"];
    let cluster = Cluster::start_with(256 << 20, &flags);
    let unordered = front(&cluster, &["--unordered-pipelines", "--deadline", "30s"]);
    let mut redis = connect(&unordered.member.address);
    let value = "v".repeat(MIB);
    let keys = Vec::from_iter((0..100).map(|at| at.to_string()));
    for key in &keys {
        assert_eq!(redis.call(&["SET", key, &value]).1, "OK");
    }
    let mut deaf = connect(&unordered.member.address);
    let gets = keys.iter().flat_map(|key| encode(&["GET", key]));
    deaf.send(&Vec::from_iter(gets.chain(encode(&["SET", "last", "1"]))));
    await_that("its replies pile up", || {
        let listed = redis.ask("CLIENT LIST");
        let mut unread = listed.split(' ').filter_map(|field| field.strip_prefix("omem="));
        unread.any(|bytes| bytes.parse::<usize>().unwrap() > 64 * MIB)
    });
    assert_eq!(redis.ask("EXISTS last"), ":0");
}

#[test]
#[ignore = "long"]
fn the_long_strings_of_an_unordered_pipeline_are_charged_together() {
    let flags = ["--coordinators", "1", "--servers", "1", "--replicas", "0"];
    let cluster = Cluster::start_with(128 << 20, &flags);
    let unordered = front(&cluster, &["--unordered-pipelines", "--work-memory", "32MiB"]);
    let mut redis = connect(&unordered.member.address);
    let keys = Vec::from_iter((0..16).map(|at| at.to_string()));
    for key in &keys {
        assert_eq!(
            redis.ask(&format!("SETRANGE {key} {} x", 2 * MIB)),
            format!(":{}", 2 * MIB + 1)
        );
    }
    redis.send(&Vec::from_iter(keys.iter().flat_map(|key| encode(&["GET", key]))));
    let replies = Vec::from_iter(keys.iter().map(|_| redis.receive().unwrap()));
    assert_eq!(replies[0].0, '$');
    assert!(replies[15].1.contains("used up its --work-memory"), "{}", replies[15].1.len());
}

#[test]
#[ignore = "slow"]
fn one_deadline_covers_all_of_a_multi_and_of_a_script() {
    let (cluster, address) = cluster();
    connect(&address).ask("RPUSH list a");
    let hurried = front(&cluster, &["--deadline", "2s", "--script-time", "200ms"]);
    let lenient_front = front(&cluster, &["--deadline", "2s", "--script-time", "100s"]);
    let short_scripts = "EVAL for\tat=1,1e5\tdo\tend 0; ".repeat(20_000);
    for (front, scripts) in [(&hurried, &*short_scripts), (&lenient_front, ENDLESS)] {
        let mut redis = connect(&front.member.address);
        redis.refuses(
            &format!("MULTI; RPUSH list b; {scripts}EXEC"),
            "--deadline of 2s; nothing was changed",
        );
    }
    let mut redis = connect(&lenient_front.member.address);
    for script in [
        "while true do redis.call('DBSIZE') end",
        "string.find(string.rep('a', 50), string.rep('a*', 50) .. 'b')",
        "string.find(string.rep('a', 1e7), string.rep('a', 2e6) .. 'b')",
        "local long, all = string.rep('a', 1e7), {} local two = {long .. 1, long .. 2} \
         for at = 1, 1e5 do all[at] = two[at % 2 + 1] end table.sort(all)",
        "local emptied, all = {}, {} for at = 1, 1e5 do emptied[-at] = 1 end table.clear(emptied) \
         for at = 1, 1e6 do all[at] = emptied end return cmsgpack.pack(all)",
    ] {
        let reply = redis.eval(script);
        assert!(reply.contains("--deadline of 2s"), "{script}: {reply}");
    }
    for script in [
        "string.match(string.rep('a', 1e7), '[' .. string.rep('b', 1e6) .. 'a]*')",
        "table.move({}, 1, 2e9, 2)",
    ] {
        assert!(redis.eval(script).contains("4294967296 steps"), "{script}");
    }
    let found =
        "local part = string.rep('a.', 5e4) return {string.find('xy' .. part, part, 1, true)}";
    assert_eq!(redis.eval(found), "[:3 :100002]");
    assert_eq!(connect(&address).ask("LLEN list"), ":1");
}

#[test]
#[ignore = "slow"]
fn a_script_without_loops_and_calls_ends_with_its_time() {
    let (cluster, _) = cluster();
    let front = front(&cluster, &["--script-time", "200ms"]);
    let mut redis = connect(&front.member.address);
    for statement in ["c = a < b ", "c = a + 1 ", "c = tonumber(a) "] {
        let strings = "local a = string.rep('0', 2e7) local b, c = a .. 1";
        // Run to its end, it would outlast the deadline. Compiling it must not count.
        let script = format!("{strings} {}", statement.repeat(10_000));
        assert_eq!(redis.call(&["SCRIPT", "LOAD", &script]).0, '$');
        let reply = redis.eval(&script);
        assert!(reply.contains("see --script-time"), "{statement}: {reply}");
        let loaded = redis.call(&["EVAL", "loadstring(ARGV[1])()", "0", &script]).1;
        assert!(loaded.contains("see --script-time"), "{statement}: {loaded}");
    }
}

#[test]
#[ignore = "slow"]
fn endless_scripts_block_no_other_and_end_with_their_clients() {
    let (cluster, _) = cluster();
    let lenient_front = front(&cluster, &["--deadline", "100s", "--script-time", "100s"]);
    let mut redis = connect(&lenient_front.member.address);
    redis.ask("SET a 1");
    let scripts = ["while true do redis.call('DBSIZE') end", "while true do end"];
    let looping = [scripts[0]; 16].into_iter().chain([scripts[1]; 2]);
    let loopers = Vec::from_iter(looping.map(|script| {
        let mut looper = connect(&lenient_front.member.address);
        looper.ask("PING");
        looper.send(&encode(&["EVAL", script, "0"]).repeat(50));
        looper
    }));
    assert_eq!(redis.eval("return redis.call('INCR', 'a')"), ":2");
    drop(loopers);
    await_that("their work has ended", || info(&mut redis, "connected_clients") == 1);

    // A client that has only closed its own side gets its replies.
    redis.send(&encode(&["EVAL", "return redis.call('INCR', 'a')", "0"]));
    redis.send(&encode(&["EVAL", scripts[1], "0"]));
    redis.0.get_ref().shutdown(Shutdown::Write).unwrap();
    assert_eq!(redis.receive().unwrap().1, "3");
    assert!(redis.receive().unwrap().1.contains("has closed its side"));
}

#[test]
#[ignore = "slow"]
fn a_long_pattern_is_read_once_and_a_costly_one_is_refused() {
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    let long = "a".repeat(60_000);
    let keys = String::from_iter((0..200).map(|at| format!(" key-number-{at} v")));
    redis.ask(&format!("MSET{keys} {long} v; SADD set {long}"));
    let class = format!("*-[{}7]", "x".repeat(MIB));
    assert_eq!(redis.ask(&format!("KEYS {class}")), "[key-number-7]");
    let costly = format!("*{}b", &long[..30_000]);
    for command in ["KEYS", "SSCAN set 0 MATCH"] {
        redis.refuses(&format!("{command} {costly}"), "a pattern may take");
    }
}
