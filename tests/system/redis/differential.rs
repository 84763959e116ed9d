//! The front and `redis-server` give the same replies. `REDIS_SEEDS=A..B` chooses the seeds.

use ramkeep_cluster::Up;
use ramkeep_resp::commands;

use super::generator::{DrawnCommand, Generator};
use super::script_generator::script;
use super::support::{Connection, Value, cluster, connect, encode, redis};

const ROUNDS: usize = 150;
const SCRIPTS_PER_SEED: u64 = 250;

pub(super) fn seeds() -> std::ops::Range<u64> {
    let seeds = std::env::var("REDIS_SEEDS").unwrap_or_else(|_| "0..24".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}

/// All collections keep the invariants of their trees.
pub(super) fn assert_balanced(up: &Up, context: &str) {
    let output = up.binary.run(&["resp", "check", "--table", "db0", "--json"], b"").unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let summary: serde_json::Value = printed.lines().last().unwrap().parse().unwrap();
    assert!(summary["damaged"] == 0 && summary["unbalanced"] == 0, "{context}: {printed}");
}

/// Sorts a reply whose order is free.
fn settled(mut reply: Value, command: &DrawnCommand) -> Value {
    if command.is_unordered {
        let mut items = Vec::from_iter(
            reply.2.chunks(if command.words[0] == "hgetall" { 2 } else { 1 }).map(<[_]>::to_vec),
        );
        items.sort_unstable();
        reply.2 = items.concat();
    }
    reply
}

pub(super) fn replies(of: &mut Connection, all: &[DrawnCommand], is_multi: bool) -> Vec<Value> {
    let requests = Vec::from_iter(all.iter().map(|request| encode(&request.words))).concat();
    if !is_multi {
        of.send(&requests);
        return all.iter().map(|request| settled(of.receive().unwrap(), request)).collect();
    }
    of.send(&[encode(&["MULTI"]), requests, encode(&["EXEC"])].concat());
    let mut queued = Vec::from_iter((0..all.len() + 2).map(|_| of.receive().unwrap()));
    match queued.pop().unwrap() {
        Value('*', _, done) => {
            done.into_iter().zip(all).map(|(reply, request)| settled(reply, request)).collect()
        }
        refused => queued.into_iter().skip(1).chain([refused]).collect(),
    }
}

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    let (cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    let mut differences = Vec::new();
    'seeds: for seed in seeds() {
        let mut both = [&ours, &theirs].map(|address| connect(address));
        let mut generator = Generator::new(seed);
        both.iter_mut().for_each(|connection| {
            drop(connection.ask(&format!("FLUSHALL; HELLO {}", 2 + seed / 4 % 2)));
        });
        for round in 0..ROUNDS {
            let count = generator.random.choice([1, 1, 1, 3, 8, 20]).unwrap();
            let all = Vec::from_iter((0..count).map(|_| generator.command()));
            let is_multi = generator.random.u8(..4) == 0;
            let [ours, theirs] =
                both.each_mut().map(|connection| replies(connection, &all, is_multi));
            if let Some(at) =
                (0..ours.len().max(theirs.len())).find(|at| ours.get(*at) != theirs.get(*at))
            {
                let [ours, theirs] = [ours, theirs].map(|all| {
                    all.get(at).map(|reply| format!("{}{reply}", reply.0)).unwrap_or_default()
                });
                let request =
                    all.get(at).map(|request| request.words.join(" ")).unwrap_or_default();
                differences.push(format!("seed {seed}, round {round}: {request:.150}\n  ours  {ours:.200}\n  Redis {theirs:.200}"));
                continue 'seeds;
            }
        }
        assert_balanced(&cluster.up, &format!("seed {seed}"));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

const SCRIPTS: &[&str] = &[
    "return {1, 2.9, -2.9, 'text', true, false, {3, {ok = 'fine'}}, nil, 4}",
    "return {KEYS[1], #KEYS, #ARGV, ARGV[1] + 1, unpack(ARGV)}",
    "return {tostring(10 / 2), 10 / 4 .. '', string.format('%d %5.2f %s', 7, 1.5, 'x'), tostring(1700000000123), 7 % -3}",
    "return {redis.call('SET', KEYS[1], 10 / 2), redis.call('GET', KEYS[1]), redis.call('GET', 'none') == false}",
    "redis.call('HSET', 'hash', 'a', 1) redis.call('ZADD', 'scores', 1.5, 'a') \
     return {redis.call('HGETALL', 'hash'), redis.call('ZRANGE', 'scores', 0, -1, 'WITHSCORES')}",
    "redis.setresp(3) return {redis.call('HGETALL', 'hash'), redis.call('ZSCORE', 'scores', 'a'), true, {set = {a = true}}}",
    "redis.call('SET', 'stays', 1)\nredis.call('INCR', 'hash')",
    "return {redis.call('GET', 'stays'), redis.pcall('INCR', 'hash').err, select(2, pcall(redis.call, 'INCR', 'hash'))}",
    "return redis.error_reply('MINE it has failed')",
    "return {redis.status_reply('FINE'), redis.error_reply('alone'), redis.sha1hex('')}",
    "\n\nerror('boom')",
    "error({err = 'MINE boom'})",
    "return unknown",
    "return redis.call('nothing')",
    "return redis.call('GET')",
    "return redis.call('GET', {})",
    "return redis.call()",
    "redis.call('SELECT', 1) redis.call('SET', 'elsewhere', 1)",
    "return redis.call('EXISTS', 'elsewhere')",
    "return cjson.encode({1, 'a/\\n\"\\1\\200', {b = cjson.null}, {}, 1 / 3, true, 1e15, {[1] = 1, [3] = 3}})",
    r#"local all = cjson.decode('{"a": [1.5, null, "\\u00e9"]}').a return {all[1] * 2, all[2] == cjson.null, all[3]}"#,
    "return cmsgpack.pack({1, -200, 70000, 1.5, 0.1, 'text', {a = true}, {}}, 2 ^ 40)",
    "return {cmsgpack.unpack(cmsgpack.pack({1, {'\\255'}}, 'more'))}",
    "return {bit.band(255, -2), bit.bor(2 ^ 31, 1), bit.bxor(5, 3, 1), bit.bnot(0), bit.lshift(1, 33), bit.rshift(-1, 28), bit.tohex(255, -4)}",
    "return {string.match('a:12', '(%a):(%d+)'), table.getn({1, 2}), math.pow(2, 5), table.concat({1, 2}, ','), (('x'):rep(2))}",
    "return 'id=' .. cjson.decode('1234567890123456789')",
    "return tostring(cjson.null)",
    "return tostring(0.1 + 0.2)",
    "return tostring(cjson.decode('947.3216453826163') == tonumber('947.3216453826163'))",
    "return type(cjson.decode('[NaN, Infinity]')[2])",
    "local t = {} for i = 1, 9000 do t[i] = 0 end return tostring((pcall(unpack, t)))",
    "math.randomseed(1798362782123) local a = math.random(1e6) math.randomseed(1798362783100) return tostring(a == math.random(1e6))",
    "local function f(...) return #arg end return f(1, 2)",
    "return (string.gsub('a.b', '%.', '%-'))",
    "return #struct.pack('dLc0', 1, 1, 'x')",
    "return type(redis.call('INFO', 'server'))",
    "return bit.tobit(2.7)",
    "return string.sub('hello', 2, 1e12)",
    "return {big_number = '123'}",
    "local n table.foreach({'visited'}, function(_, key) n = redis.call('INCR', key) end) return n",
    "return {verbatim_string = {format = 'md', string = 'text'}}",
    "local all = {} for at = 1, 8000 do all[at] = at end return {(pcall(unpack, all, 1, 7997)), (pcall(unpack, all, 1, 7998)), (pcall(unpack, all))}",
    "local own = setmetatable({}, {__concat = function(a, b) return type(a) .. type(b) end}) return {own .. 1, 1 .. own, 'a' .. own .. own}",
    "return {0 / 0 .. '', tostring(-1 / 0), 1 / 0, -0 * 1, 2 ^ 63, _VERSION}",
    "return cjson.decode('[\"\\200\\\\ud83d\\\\ude00\", 0x10, +1, 01, 1., -inf]')",
];

#[test]
#[ignore = "needs redis-server"]
fn scripts_get_the_replies_of_redis() {
    let (_cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    let mut both = [&ours, &theirs].map(|address| connect(address));
    let mut differences = Vec::new();
    for (protocol, script) in ["2", "3"]
        .into_iter()
        .flat_map(|protocol| SCRIPTS.iter().map(move |script| (protocol, script)))
    {
        let [ours, theirs] = both.each_mut().map(|connection| {
            connection.call(&["HELLO", protocol]);
            let sha = connection.call(&["SCRIPT", "LOAD", script]).1;
            connection.call(&["EVALSHA", &sha, "1", "key", "41", "b"])
        });
        differences.extend(
            (ours != theirs).then(|| format!("{script}\n  ours  {ours}\n  Redis {theirs}")),
        );
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "needs redis-server"]
fn generated_scripts_get_the_replies_of_redis() {
    let (_cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    let mut both = [&ours, &theirs].map(|address| connect(address));
    let all = SCRIPTS_PER_SEED * seeds().start..SCRIPTS_PER_SEED * seeds().end;
    let mut values = 0;
    let differences = all.clone().map(script).filter_map(|script| {
        let [ours, theirs] =
            both.each_mut().map(|connection| connection.call(&["EVAL", &script, "0", "41"]));
        values += usize::from(theirs.0 == '*');
        (ours != theirs).then(|| format!("{script}\n  ours  {ours}\n  Redis {theirs}"))
    });
    let differences = Vec::from_iter(differences.take(20));
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(values > all.count() * 3 / 4, "only {values} scripts have run to their end");
}

const FIRST_LINES: &[&str] = &[
    "#!lua\n",
    "#!lua\r\n",
    "#!lua flags=\n",
    "#!lua flags=no-writes\n",
    "#!lua  \tflags=no-writes\r\n",
    "#!lua 'flags=no-writes'\n",
    "#!lua flags=\"no-writes\"\n",
    "#!lua flags=no-writes flags=allow-oom\n",
    "#!lua flags=allow-stale,no-writes\n",
    "#!lua flags=allow-oom,allow-stale,no-cluster,allow-cross-slot-keys\n",
    "#!lua flags=nowrites\n",
    "#!lua flags=NO-WRITES\n",
    "#!lua flags=no-writes,\n",
    "#!lua flags=no-writes-at-all\n",
    "#!lua flags\n",
    "#!lua no-writes\n",
    "#!lua FLAGS=no-writes\n",
    "#!lua name=library\n",
    "#!lua 'flags\n",
    "#!lua\0\n",
    "#!lua ",
    "#!LUA\n",
    "#! lua\n",
    "#!\n",
    "#!python\n",
    "-- no-writes\n",
];

#[test]
#[ignore = "needs redis-server"]
fn the_first_line_of_a_script_means_what_it_means_to_redis() {
    let (_cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    let mut both = [&ours, &theirs].map(|address| connect(address));
    for line in FIRST_LINES {
        for body in ["return 1", "return redis.call('INCR', 'a')"] {
            let script = &*format!("{line}{body}");
            let [ours, theirs] = both.each_mut().map(|redis| {
                let loaded = redis.call(&["SCRIPT", "LOAD", script]);
                let calls = [["EVAL", script], ["EVAL_RO", script]].into_iter();
                let calls = calls.chain([["EVALSHA", &loaded.1], ["EVALSHA_RO", &loaded.1]]);
                let calls = calls.take(if loaded.0 == '$' { 4 } else { 2 });
                let replies =
                    Vec::from_iter(calls.map(|[name, text]| redis.call(&[name, text, "0"])));
                (loaded, replies, redis.ask("GET a"))
            });
            assert_eq!((&ours.0, &ours.2), (&theirs.0, &theirs.2), "{script:?}");
            for (ours, theirs) in ours.1.iter().zip(&theirs.1) {
                // Released fronts run such a script up to its first write, so this one must too.
                if !theirs.1.contains("with write flag using *_ro command") {
                    assert_eq!(ours, theirs, "{script:?}");
                } else if body.contains("INCR") {
                    assert!(ours.1.contains("read-only scripts"), "{script:?}: {ours:?}");
                } else {
                    assert_eq!((ours.0, &*ours.1), (':', "1"), "{script:?}");
                }
            }
        }
    }
}

/// Requests whose keys depend on a subcommand or on options, and two without a command.
const KEYED_REQUESTS: &str = "sort a store d|sort a STORE d store e|sort a by store store d|\
    sort a get store d|sort a limit 0 1 alpha desc get # store d|sort a store|sort_ro a store d|\
    object encoding a|object freq a|object help|memory usage a|memory usage a samples 1|memory stats|\
    xinfo stream a full|xinfo groups a|xinfo consumers a g|xinfo help|xgroup create a g $ mkstream|\
    xgroup setid a g 0|xgroup destroy a g|xgroup createconsumer a g c|xgroup delconsumer a g c|\
    xgroup help|xread streams a 0|xread count 1 block 0 streams a streams 0 0|\
    xreadgroup group streams c noack streams a b > >|client list|config get a|script load a|\
    pubsub numsub a|function flush|command count|nothing a|";

#[test]
#[ignore = "needs redis-server"]
fn every_command_names_the_keys_that_redis_names() {
    let (_cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    let mut both = [&ours, &theirs].map(|address| connect(address));
    let mut ask = |request: &str| both.each_mut().map(|redis| redis.ask(request.trim_end()));
    let mut requests = Vec::from_iter(KEYED_REQUESTS.split('|').map(str::to_owned));
    for name in commands::all().map(|command| command.name) {
        // Redis 7.0 lacks the commands on times to live of fields. Their key comes first.
        if ask(&format!("COMMAND INFO {name}"))[1] == "[nil]" {
            assert_eq!(ask(&format!("COMMAND GETKEYS {name} a 9 FIELDS 1 f"))[0], "[a]");
            continue;
        }
        // Each argument is another number, so any of them can count keys.
        for first in -1..3 {
            for count in 1..10 {
                let words =
                    String::from_iter((first..first + count).map(|word| format!(" {word}")));
                requests.push(format!("{name}{words}"));
            }
        }
    }
    let mut named = 0;
    let mut differences = Vec::new();
    for request in requests {
        let [ours, theirs] = ask(&format!("COMMAND GETKEYS {request}"));
        named += usize::from(theirs.starts_with('['));
        // A number is no subcommand. Later versions than 7.0 take `PFMERGE` without a source, and
        // `ZRANK` with an option.
        let words = Vec::from_iter(request.split(' '));
        let has_number = request.ends_with(|last: char| last.is_ascii_digit());
        let is_exempt = (has_number && theirs.contains("Invalid command"))
            || matches!(words[..], ["pfmerge", _] | ["zrank" | "zrevrank", _, _, _, ..]);
        if ours != theirs && !is_exempt {
            differences.push(format!("{request}\n  ours  {ours}\n  Redis {theirs}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(named > 2_000, "{named}");
}
