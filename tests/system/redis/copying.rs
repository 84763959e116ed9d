//! `ramkeep resp copy`.

use std::io::BufReader;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ramkeep_cluster::RedisPlan;
use serde_json::Value;

use super::support::{Connection, cluster, connect, encode, objects, redis};
use crate::harness::{Cluster, await_that, run};
use crate::ports::reserved_address;

#[test]
#[ignore = "needs redis-server"]
fn a_redis_is_copied_whole_and_what_cannot_be_is_named() {
    let (cluster, address) = cluster();
    let (_redis, source) = redis(&["--requirepass", "p@ss word"]);
    let mut ours = connect(&address);
    let mut theirs = connect(&source);
    theirs.call(&["AUTH", "p@ss word"]);
    theirs.eval(
        "for at = 1, 1000 do
            redis.call('SET', 'string' .. at, '\\255' .. at)
            for _, key in ipairs(at <= 3 and {'small', 'large'} or {'large'}) do
                redis.call('RPUSH', key .. 'list', at) redis.call('SADD', key .. 'set', at)
                redis.call('HSET', key .. 'hash', at, at) redis.call('ZADD', key .. 'zset', at / 4, at)
            end
        end
        redis.call('SET', 'huge', string.rep('x', 2e7)) redis.call('RPUSH', 'hugelist', 'a', string.rep('x', 2e7))",
    );
    theirs.ask("EXPIRE string1 1000; EXPIRE largeset 1000; SELECT 5; SET other 5; SELECT 0");
    ours.ask("SET string2 mine; SET smalllist mine");
    let url = format!("redis://:p%40ss%20word@{source}");
    let done = cluster.run(&["resp", "copy", &url, "--json"]);
    let report: Value = serde_json::from_str(&done.stdout()).unwrap();
    assert_eq!([&report["copied"], &report["kept"], &report["failed"]], [1_007, 2, 2], "{done:?}");
    assert!(
        done.code() == 5
            && ["key huge ", "key hugelist "].iter().all(|words| done.stderr().contains(words)),
        "{done:?}"
    );
    assert_eq!(
        ours.ask("MGET string2 smalllist; KEYS ramkeep*; EXISTS hugelist"),
        "[mine mine]; []; :0"
    );

    theirs.ask("DEL huge hugelist; RPOP largelist");
    assert_eq!(cluster.json(&["resp", "copy", &format!("{url}/0"), "--replace"])["copied"], 1_008);
    for size in ["small", "large"] {
        let all = format!(
            "LRANGE {size}list 0 -1; SORT {size}set; HLEN {size}hash; HGET {size}hash 3; ZRANGE {size}zset 0 -1 WITHSCORES"
        );
        assert_eq!(ours.ask(&all), theirs.ask(&all));
    }
    let all = "DBSIZE; MGET string2 string1000; TTL largehash; TTL string2; PERSIST string1; PERSIST largeset; SELECT 5; GET other";
    assert_eq!(ours.ask(all), theirs.ask(all));
    ours.ask("FLUSHALL");
    await_that("nothing is left of the copies", || objects(&cluster, "db0") == 0);

    cluster
        .run(&["resp", "copy", &format!("redis://:wrong@{source}")])
        .assert_failed(5, "WRONGPASS");
    cluster
        .run(&["resp", "copy", &format!("redis://{address}")])
        .assert_failed(5, "a front of Ramkeep");
    run(&["resp", "copy", &source]).assert_failed(2, "expected the URL as redis://");
}

/// The keys that were copied, kept and not copied.
fn counts(cluster: &Cluster, arguments: &[&str]) -> ([u64; 3], String) {
    let done = cluster.run(&[&["resp", "copy", "--json"], arguments].concat());
    let report: Value =
        serde_json::from_str(&done.stdout()).unwrap_or_else(|_| panic!("{}", done.stderr()));
    let counts = ["copied", "kept", "failed"].map(|name| report[name].as_u64().unwrap());
    assert_eq!(done.code(), if counts[2] == 0 { 0 } else { 5 }, "{done:?}");
    (counts, done.stderr())
}

/// The command that a message advises in backticks, and that begins with `start`.
#[track_caller]
fn advice(message: &str, start: &str) -> String {
    let mut quoted = message.split('`').skip(1).step_by(2);
    quoted.find(|command| command.starts_with(start)).expect(message).to_owned()
}

#[test]
#[ignore = "needs redis-server"]
fn a_redis_that_still_loads_is_refused() {
    let (cluster, _) = cluster();
    let folder = tempfile::tempdir().unwrap();
    let files = format!("--dir {} --rdbcompression no", folder.path().display());
    let (saver, source) = redis(&Vec::from_iter(files.split(' ')));
    connect(&source).eval("for at = 1, 100 do redis.call('SET', at, string.rep('v', 2000)) end");
    assert_eq!(connect(&source).ask("SAVE"), "+OK");
    drop(saver);
    let slow =
        format!("{files} --key-load-delay 400000 --loading-process-events-interval-bytes 1024");
    for (flags, why) in
        [(&[][..], "is still loading"), (&["--rename-command", "INFO", ""], "LOADING")]
    {
        let (_loader, source) = redis(&[&Vec::from_iter(slow.split(' ')), flags].concat());
        for path in ["", "/0"] {
            cluster
                .run(&["resp", "copy", &format!("redis://{source}{path}")])
                .assert_failed(5, why);
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_replica_is_copied_only_while_it_is_in_sync() {
    let (cluster, _) = cluster();
    let (first, master) = redis(&["--requirepass", "secret"]);
    connect(&master).ask("AUTH secret; SET a 1");
    let (host, port) = master.split_once(':').unwrap();
    let (_second, replica) = redis(&["--replicaof", host, port]);
    let mut theirs = connect(&replica);
    theirs.ask("ACL SETUSER reader on >secret ~* +@read");
    let url = format!("redis://{replica}");
    let reader = format!("redis://reader:secret@{replica}/0");
    let copy = |url: &str| cluster.run(&["resp", "copy", url]);
    copy(&url).assert_failed(
        5,
        &format!("not in sync with its master; copy from that master at {master}"),
    );
    copy(&reader).assert_failed(5, "as a user who may run INFO");

    theirs.ask("CONFIG SET masterauth secret; ACL SETUSER reader +info");
    await_that("it has synced", || theirs.ask("INFO").contains("master_link_status:up"));
    assert_eq!(counts(&cluster, &[&reader]).0, [1, 0, 0]);

    drop(first);
    await_that("it has lost its master", || theirs.ask("INFO").contains("master_link_status:down"));
    assert_eq!(theirs.ask(&advice(&copy(&url).stderr(), "REPLICAOF")), "+OK");
    assert_eq!(counts(&cluster, &[&url]).0, [0, 1, 0]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_copy_names_what_it_leaves_behind_and_its_advice_works() {
    let (cluster, address) = cluster();
    let (_redis, source) = redis(&[]);
    let [mut ours, mut theirs] = [&address, &source].map(|address| connect(address));
    let url = format!("redis://{source}");
    theirs.ask("SELECT 3; SET a 1");
    let (found, warnings) = counts(&cluster, &[&url]);
    assert!(found == [1, 0, 0] && !warnings.contains("left_behind"), "{found:?}: {warnings}");

    theirs.ask(
        "CONFIG SET maxmemory 100000000 maxmemory-policy volatile-ttl notify-keyspace-events Elx",
    );
    theirs.ask("ACL SETUSER billing on");
    theirs.call(&[
        "FUNCTION",
        "LOAD",
        "#!lua name=shop\nredis.register_function('buy', function() end)",
    ]);
    let (_, warnings) = counts(&cluster, &[&url]);
    for named in
        ["policy volatile-ttl", "functions are not copied: shop;", "users are not copied: billing;"]
    {
        assert!(warnings.contains(named), "{warnings}");
    }
    for command in ["CONFIG SET maxmemory-policy", "CONFIG SET notify-keyspace-events"] {
        assert_eq!(ours.ask(&advice(&warnings, command)), "+OK");
    }
    cluster.json(&Vec::from_iter(advice(&warnings, "ramkeep table quota").split(' ').skip(1)));
    let settings = "[maxmemory 100000000 maxmemory-policy volatile-lru notify-keyspace-events xE]";
    ours.ask("SELECT 3");
    await_that("the front has the settings", || {
        ours.ask("CONFIG GET maxmemory* notify*") == settings
    });
}

/// A Redis with 128 keys of 10 kB, which evicts seven keys between any two `INFO`s.
fn evicting_redis(request: &[&str]) -> Vec<u8> {
    static EVICTED: AtomicU64 = AtomicU64::new(1_000);
    let bulk = |text: String| format!("${}\r\n{text}\r\n", text.len()).into();
    match request {
        ["INFO"] => {
            let evicted = EVICTED.fetch_add(7, Ordering::Relaxed);
            bulk(format!("role:master\r\nevicted_keys:{evicted}\r\n# Keyspace\r\ndb0:keys=128\r\n"))
        }
        ["SCAN", ..] => {
            let keys = Vec::from_iter((0..128).map(|key| key.to_string()));
            [b"*2\r\n$1\r\n0\r\n".into(), encode(&keys)].concat()
        }
        ["TYPE", _] => b"+string\r\n".into(),
        ["PTTL", _] => b":-1\r\n".into(),
        ["GET", _] => bulk("v".repeat(10_000)),
        _ => b"-ERR unknown command\r\n".into(),
    }
}

#[test]
#[ignore = "long"]
fn a_copy_counts_the_keys_that_either_side_evicts_meanwhile() {
    let (cluster, address) = cluster();
    let url = mock(evicting_redis);
    cluster.json(&["table", "create", "db0"]);
    cluster.json(&["table", "evict", "db0", "all"]);
    cluster.json(&["table", "quota", "db0", "500KiB"]);
    let done = cluster.run(&["resp", "copy", &url, "--json"]);
    let evicted = done.json()["evicted"].as_u64().unwrap() - 7;
    assert!((1..128).contains(&evicted), "{done:?}");
    for warning in ["Redis has evicted 7 keys", &format!("the cluster has evicted {evicted} keys")]
    {
        assert!(done.stderr().contains(warning), "{done:?}");
    }

    cluster.json(&["table", "quota", "db0", "none"]);
    assert_eq!(cluster.json(&["resp", "copy", &url])["evicted"], 7);
    assert_eq!(connect(&address).ask("DBSIZE"), ":128");
}

/// Serves the replies of `answer` on loopback, and returns its URL.
fn mock(answer: fn(&[&str]) -> Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut client = Connection(BufReader::new(stream.unwrap()));
            while let Some(request) = client.receive() {
                client.send(&answer(&Vec::from_iter(request.2.iter().map(|word| &*word.1))));
            }
        }
    });
    url
}

/// A Redis 7.4 without `INFO`. The fields named `brief` expire, and those named `late` just have.
/// The key `ending` expires during its copy, and `removed` is removed after its first piece.
fn redis_7_4(request: &[&str]) -> Vec<u8> {
    let page = |cursor: &str, words: &[&str]| {
        [format!("*2\r\n$1\r\n{cursor}\r\n").into_bytes(), encode(words)].concat()
    };
    static IS_REMOVED: AtomicBool = AtomicBool::new(false);
    let keys = ["lasting", "small", "large", "emptied", "ending", "removed"];
    match request {
        ["SCAN", ..] => page("0", &keys),
        ["TYPE", "removed"] if IS_REMOVED.swap(false, Ordering::Relaxed) => b"+none\r\n".into(),
        ["TYPE", _] => b"+hash\r\n".into(),
        ["PTTL", "ending"] => b":0\r\n".into(),
        ["PTTL", _] => b":-1\r\n".into(),
        ["HLEN", "large" | "removed"] => b":1000\r\n".into(),
        ["HLEN", _] => b":2\r\n".into(),
        ["HGETALL", "small"] => encode(&["a", "1", "brief", "2"]),
        ["HGETALL", "emptied"] => encode(&["late", "2"]),
        ["HGETALL", _] => encode(&["a", "1", "late", "2"]),
        ["HSCAN", _, "0", ..] => page("1", &["a", "1"]),
        ["HSCAN", "large", ..] => page("0", &["brief", "2"]),
        ["HSCAN", ..] => {
            IS_REMOVED.store(true, Ordering::Relaxed);
            page("0", &[])
        }
        ["HTTL" | "HPTTL", _, "FIELDS", count, fields @ ..] => {
            let ttls = fields.iter().map(|field| match *field {
                "brief" => ":60000\r\n",
                "late" => ":-2\r\n",
                _ => ":-1\r\n",
            });
            format!("*{count}\r\n{}", String::from_iter(ttls)).into()
        }
        ["EXISTS", ..] => b":0\r\n".into(),
        ["SELECT", _] => b"-ERR DB index is out of range\r\n".into(),
        _ => b"-ERR unknown command\r\n".into(),
    }
}

#[test]
fn fields_that_expire_keep_their_times_and_keys_that_end_meanwhile_are_no_failures() {
    let (cluster, address) = cluster();
    let mut ours = connect(&address);
    let url = mock(redis_7_4);
    let (found, warnings) = counts(&cluster, &[&url]);
    assert_eq!(found, [3, 0, 0], "{warnings}");
    assert_eq!(ours.ask("DBSIZE; HGETALL lasting; HLEN large"), ":3; [a 1]; :2");
    let persist = "HPERSIST small FIELDS 2 a brief; HPERSIST large FIELDS 2 a brief";
    assert_eq!(ours.ask(persist), "[:-1 :1]; [:-1 :1]");
    assert_eq!(counts(&cluster, &[&url, "--persist-fields", "--replace"]).0, [4, 0, 0]);
    assert_eq!(ours.ask(persist), "[:-1 :-1]; [:-1 :-1]");
    let replies = ours.ask("HGET small brief; HGET large brief; EXISTS ending removed");
    assert_eq!(replies, "2; 2; :0");
}

#[test]
#[ignore = "needs redis-server"]
fn databases_are_found_without_info_and_chosen_by_the_url() {
    let (cluster, address) = cluster();
    let (_redis, source) = redis(&["--rename-command", "INFO", "", "--databases", "20"]);
    let mut ours = connect(&address);
    let mut theirs = connect(&source);
    theirs.ask("SET a 0; SELECT 2; SET a 2; SELECT 15; HSET a b 15; SELECT 18; SET a 18");
    let url = format!("redis://{source}");
    let copy = |url: &str| cluster.run(&["resp", "copy", url]);
    let swap = advice(&copy(&url).stderr(), "SWAPDB");
    copy(&format!("{url}/1?db=2")).assert_failed(2, "two databases");
    copy(&format!("{url}?db=two")).assert_failed(2, "must be 0 to 15");
    let (found, warnings) = counts(&cluster, &[&format!("{url}?timeout=5&db=2")]);
    assert_eq!(found, [1, 0, 0]);
    assert!(warnings.contains("parameters are ignored"), "{warnings}");
    assert_eq!(ours.ask("GET a; SELECT 2; GET a"), "nil; +OK; 2");

    theirs.ask("SELECT 15; MOVE a 14; ACL SETUSER reader on >secret ~* +@read");
    assert_eq!(theirs.ask(&swap), "+OK");
    let (found, warnings) = counts(&cluster, &[&url]);
    assert_eq!(found, [3, 1, 0]);
    assert!(
        warnings.contains("the source refuses INFO, so the copy cannot name all"),
        "{warnings}"
    );
    assert_eq!(ours.ask("SELECT 14; HGET a b; SELECT 15; GET a"), "+OK; 15; +OK; 18");
    let reader = format!("{url}?username=reader&password=secret");
    copy(&reader).assert_failed(5, "name the database in the URL");
    assert_eq!(counts(&cluster, &[&format!("{reader}&db=0")]).0, [0, 1, 0]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_sentinel_is_refused_with_the_address_of_its_master() {
    let (cluster, _) = cluster();
    let (_master, master) = redis(&[]);
    let folder = tempfile::tempdir().unwrap();
    let address = reserved_address();
    let settings = format!("sentinel monitor shop {} 1", master.replace(':', " "));
    let plan = RedisPlan::sentinel(address, folder.path(), &settings).unwrap();
    let _sentinel = plan.start(Command::new("redis-server")).unwrap();
    let done = cluster.run(&["resp", "copy", &format!("redis://{address}")]);
    done.assert_failed(5, "is a Sentinel");
    done.assert_failed(5, &format!("shop is at {master}"));
}

#[test]
#[ignore = "needs redis-server"]
fn a_redis_cluster_is_copied_from_all_its_masters() {
    let (cluster, address) = cluster();
    let folder = tempfile::tempdir().unwrap();
    let [(first, one, _), (second, other, bus)] = ["0 8191", "8192 16383"].map(|slots| {
        let bus = reserved_address().port();
        let file = folder.path().join(bus.to_string()).display().to_string();
        let flags =
            format!("--cluster-enabled yes --cluster-port {bus} --cluster-config-file {file}");
        let (process, address) = redis(&Vec::from_iter(flags.split(' ')));
        let added = connect(&address).ask(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
        assert_eq!(added, "+OK");
        (process, address, bus)
    });
    connect(&one).ask(&format!("CLUSTER MEET {} {bus}", other.replace(':', " ")));
    // The keys have the slots 3300 and 15495.
    await_that("both serve", || {
        connect(&one).ask("HSET b c 1").starts_with(':') && connect(&other).ask("SET a 2") == "+OK"
    });
    let url = format!("redis://{one}");
    assert_eq!(counts(&cluster, &[&url, "--only-this-node"]).0, [1, 0, 0]);
    assert_eq!(counts(&cluster, &[&url]).0, [1, 1, 0]);
    assert_eq!(connect(&address).ask("HGET b c; GET a"), "1; 2");

    connect(&one).ask("ACL SETUSER reader on >secret ~* +@read");
    let limited = cluster.run(&["resp", "copy", &format!("redis://reader:secret@{one}/0")]);
    limited.assert_failed(5, "refuses to name the others");
    let alone = [&format!("redis://reader:secret@{one}/0"), "--only-this-node"];
    assert_eq!(counts(&cluster, &alone).0, [0, 1, 0]);
    drop(second);
    connect(&one).ask("CONFIG SET cluster-node-timeout 100");
    await_that("the cluster is down", || connect(&one).ask("HLEN b").contains("CLUSTERDOWN"));
    let partial = cluster.run(&["resp", "copy", &url]);
    partial.assert_failed(5, &format!("cannot connect to {other}"));
    assert_eq!(connect(&one).ask(&advice(&partial.stderr(), "CONFIG SET")), "+OK");
    assert_eq!(counts(&cluster, &[&url, "--only-this-node", "--replace"]).0, [1, 0, 0]);
    drop(first);
}

/// Makes `NAME.crt` and `NAME.key` in the way that most guides show.
fn self_signed(folder: &Path, name: &str) -> [String; 2] {
    let [certificate, key] = ["crt", "key"].map(|end| format!("{}/{name}.{end}", folder.display()));
    let mut command = Command::new("openssl");
    command.args(["req", "-x509", "-newkey", "rsa:2048", "-noenc"]);
    command.args(["-subj", "/CN=redis", "-out", &certificate, "-keyout", &key]);
    assert!(command.output().unwrap().status.success());
    [certificate, key]
}

#[test]
#[ignore = "needs redis-server"]
fn a_self_signed_source_is_trusted_and_shown_a_certificate() {
    copy_from_self_signed_source("TLSv1.3");
}

#[test]
#[ignore = "needs redis-server"]
fn a_source_may_speak_only_tls_1_2() {
    copy_from_self_signed_source("TLSv1.2");
}

fn copy_from_self_signed_source(protocol: &str) {
    let (cluster, address) = cluster();
    let folder = tempfile::tempdir().unwrap();
    let [theirs, their_key] = self_signed(folder.path(), "server");
    let [ours, our_key] = self_signed(folder.path(), "client");
    let port = reserved_address().port();
    let flags = format!(
        "--tls-port {port} --tls-cert-file {theirs} --tls-key-file {their_key} \
         --tls-ca-cert-file {ours} --tls-protocols {protocol}"
    );
    let (_redis, source) = redis(&Vec::from_iter(flags.split(' ')));
    connect(&source).ask("SET a 1");
    let url = format!("rediss://127.0.0.1:{port}");
    let trusting = |file| cluster.run(&["resp", "copy", &url, "--source-authority", file]);
    trusting(&ours).assert_failed(5, "its own certificate, as --source-authority");
    trusting(&theirs).assert_failed(5, "--source-certificate");
    trusting(&our_key).assert_failed(5, "client.key: expected a certificate");
    let flags = format!(
        "{url} --source-authority {theirs} --source-certificate {ours} --source-key {our_key}"
    );
    assert_eq!(counts(&cluster, &Vec::from_iter(flags.split(' '))).0, [1, 0, 0]);
    assert_eq!(connect(&address).ask("GET a"), "1");
}
