//! Lua: its sandbox and its limits. `differential` compares what it computes with Redis.

use std::thread;

use super::support::{cluster, connect, encode, front, shared_cluster};

#[test]
#[ignore = "long"]
fn a_script_that_overruns_changes_nothing() {
    let (cluster, _) = cluster();
    let strict = front(&cluster, &["--script-time", "300ms", "--deadline", "30s"]);
    let small =
        front(&cluster, &["--script-time", "20s", "--script-memory", "4MiB", "--deadline", "30s"]);
    for (front, flag, script) in [
        (&strict, "time", "while true do end"),
        (&strict, "time", "while true do pcall(function() while true do end end) end"),
        (&strict, "time", "string.find(string.rep('a', 50), string.rep('a*', 50) .. 'b')"),
        (&strict, "time", "table.sort({3, 2, 1}, function() while true do end end)"),
        (&strict, "time", "while true do redis.call('INCR', 'changed') end"),
        (&strict, "time", "loadstring('while true do end')()"),
        (&strict, "time", "while true do loadstring('return 1') collectgarbage() end"),
        (&strict, "time", "while true do redis.acl_check_cmd('GET', 'a') end"),
        (&strict, "time", "coroutine.resume(coroutine.create(function() while true do end end))"),
        (&strict, "time", "for _ in coroutine.wrap(function() while true do end end) do end"),
        (&small, "memory", "loadstring('return string.rep(1, 1e9)')()"),
        (&small, "memory", "coroutine.wrap(function() return string.rep(1, 1e9) end)()"),
        (
            &small,
            "memory",
            "local all = {} for at = 1, 1e9 do all[at] = loadstring('return [[' .. ('x'):rep(1e5) .. at .. ']]') end",
        ),
        (&small, "memory", "return string.rep('x', 1e9)"),
        (&small, "memory", "local all = {} for at = 1, 1e9 do all[at] = {at} end"),
        (
            &small,
            "memory",
            "local text = string.rep('x', 1e5) for at = 1, 1e9 do redis.call('SET', at, text) end",
        ),
        (&small, "memory", "cjson.decode('[' .. string.rep('[],', 3e5) .. '1]')"),
    ] {
        let mut redis = connect(&front.member.address);
        let reply = redis.eval(&format!("redis.call('SET', 'changed', 1) {script}"));
        assert!(
            reply.contains("has changed nothing") && reply.ends_with(flag),
            "{script}: {reply}"
        );
        assert_eq!([redis.ask("DBSIZE"), redis.eval("return 1")], [":0", ":1"]);
    }
}

#[test]
fn a_script_that_overruns_keeps_the_changes_of_its_neighbours() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    let changes = "redis.call('INCR','n');redis.call('INCR','n');redis.call('LPOP','list')";
    let overruns = format!("EVAL {changes};redis.call('SET','new',1);string.rep('x',1e9) 0");
    let replies = redis.ask(&format!("RPUSH list a b; EVAL {changes} 0; {overruns}; INCR n"));
    assert!(replies.contains("has changed nothing"), "{replies}");
    assert_eq!(redis.ask("GET n; LRANGE list 0 -1; EXISTS new"), "3; [b]; :0");
}

#[test]
fn scripts_with_numbered_keys_see_what_those_keys_hold() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    redis.ask("MSET job:4 40 job:7 70");
    let add = "EVAL return(redis.call('INCR','job:'..redis.call('INCR',KEYS[1]))) 1 id";
    let pipeline = [add, add, add, add, "SET job:5 50", add, add, add];
    assert_eq!(redis.ask(&pipeline.join("; ")), ":1; :1; :1; :41; +OK; :51; :1; :71");
}

#[test]
fn a_script_reaches_neither_the_system_nor_later_scripts() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    for name in "os io require loadfile dofile debug getfenv setfenv print newproxy".split(' ') {
        let reply = redis.eval(&format!("return {name}"));
        assert!(reply.contains(&format!("nonexistent global variable '{name}'")), "{reply}");
    }
    let draws = [(); 2].map(|()| {
        redis.eval("math.randomseed(7)");
        redis.eval("return math.random(1e9)")
    });
    assert_ne!(draws[0], draws[1]);
    assert_eq!(redis.eval("cjson.encode_number_precision(1) return cjson.encode(0.123)"), "0.1");
    assert_eq!(redis.eval("return cjson.encode(0.123)"), "0.123");
    for script in [
        "left = 1",
        "redis.call = nil",
        "rawset(_G, 'left', 1)",
        "string.rep = nil",
        "getmetatable('').__index = {}",
        "getmetatable(_G).__index = nil",
        "setmetatable(_G, nil)",
        "cjson.null = 1",
        "coroutine.yield = nil",
        "loadstring('left = 1')()",
    ] {
        let reply = redis.eval(script);
        assert!(reply.contains("readonly table"), "{script}: {reply}");
    }
}

#[test]
#[ignore = "slow"]
fn a_script_that_is_too_deep_or_calls_what_it_may_not_gets_an_error() {
    let (cluster, _) = cluster();
    let lenient_front = front(&cluster, &["--script-time", "25s", "--deadline", "30s"]);
    let mut redis = connect(&lenient_front.member.address);
    for (script, why) in [
        ("local all = {} all[1] = all return all", "at most 100 levels"),
        (
            "local all = {string.rep('x', 1e6)} for at = 1, 20 do all = {all, all} end return cmsgpack.pack(all)",
            "67108864 bytes",
        ),
        ("local all = {} all.own = all return cmsgpack.pack(all)", "at most 100 levels"),
        ("return cjson.decode(string.rep('[', 1e5))", "too many nested"),
        ("return cmsgpack.unpack(string.rep('\\145', 1e5))", "100 in MessagePack"),
        ("return cmsgpack.unpack('\\221\\255\\255\\255\\255')", "Missing bytes"),
        ("local function deep() return 1 + deep() end return deep()", "stack overflow"),
        ("return string.find(string.rep('a', 1e5), string.rep('a?', 1e5))", "too complex"),
        (
            "local all = {} for at = 1, 1e9 do all[at % 5000 + 1] = at if at % 5000 == 0 then redis.call('MGET', unpack(all)) end end",
            "may use 65536 keys",
        ),
        (
            "return setmetatable({}, {__index = function() return redis.call('PING') end}).a",
            "metamethod",
        ),
        ("local function deep() coroutine.wrap(deep)() end deep()", "stack overflow"),
        ("assert(loadstring(('('):rep(1e5)))", "recursion depth"),
        ("assert(load(function() return (' '):rep(1e4) end))", "at most 1048576 bytes"),
        ("string.dump(function() end)", "bytecode"),
        (&"(".repeat(100_000), "Error compiling script"),
        ("return redis.call('EVAL', 'return 1', 0)", "not allowed from script"),
        ("return redis.call('GEOPOS', 'a', 'b')", "does not support geospatial"),
        ("#!lua flags=no-writes\nreturn redis.call('SET', 'a', 1)", "read-only scripts"),
    ] {
        let reply = redis.eval(script);
        assert!(reply.starts_with("-ERR") && reply.contains(why), "{why}: {reply}");
    }
}

#[test]
fn decoders_read_floats_exactly_and_nested_values_whole() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    let misread = "local wrong = 0 for at = 1, 2000 do \
        local number = math.random() * 10 ^ (at % 40 - 20) \
        if cjson.decode(string.format('%.17g', number)) ~= number then wrong = wrong + 1 end \
        end return wrong";
    assert_eq!(redis.eval(misread), ":0");
    let text = r#"[{"a":[1,-2,0.5,true,"x\n\u0001"]},{"b":{"c":null}}]"#;
    let again = redis.eval(&format!("return cjson.encode(cjson.decode([=[{text}]=]))"));
    assert_eq!(again, text.as_bytes().escape_ascii().to_string());
    let packed = "local all = cmsgpack.unpack(cmsgpack.pack({1, {a = {'x', 2.5}}})) \
        return {all[1], all[2].a[1], tostring(all[2].a[2])}";
    assert_eq!(redis.eval(packed), "[:1 x 2.5]");
    assert!(redis.eval("cjson.decode('1 2')").contains("Expected the end"));
}

#[test]
#[ignore = "long"]
fn scripts_on_undeclared_keys_are_atomic_across_fronts() {
    const SCRIPT: &str = "local seen = tonumber(redis.call('GET', 'count') or 0) + 1 \
        redis.call('SET', 'count', seen) return redis.call('RPUSH', 'log', seen) - seen";
    let (cluster, address) = cluster();
    let other = front(&cluster, &[]);
    thread::scope(|scope| {
        for address in [&address, &other.member.address].repeat(3) {
            scope.spawn(move || {
                let mut redis = connect(address);
                (0..40).for_each(|_| assert_eq!(redis.eval(SCRIPT), ":0"));
            });
        }
    });
    assert_eq!(connect(&address).ask("GET count; LLEN log"), "240; :240");
}

#[test]
fn a_multi_may_load_the_script_that_it_runs() {
    let (_cluster, address) = shared_cluster();
    let mut redis = connect(&address);
    let sha = redis.eval("return redis.sha1hex('return(7)')");
    let replies = redis.ask(&format!("MULTI; SCRIPT LOAD return(7); EVALSHA {sha} 0; EXEC"));
    assert!(replies.ends_with(&format!("[{sha} :7]")), "{replies}");
}

#[test]
fn times_random_numbers_and_ids_do_not_repeat_in_a_shared_transaction() {
    const SCRIPT: &str = "local time = redis.call('TIME') \
        redis.call('SADD', 'numbers', math.random() .. math.random()) \
        redis.call('SADD', 'ids', redis.call('XADD', KEYS[1], '*', 'a', 'b')) \
        redis.call('SADD', 'drawn', redis.call('SRANDMEMBER', 'coin')) \
        return time[1] * 1e6 + time[2]";
    let (_cluster, address) = cluster();
    let mut redis = connect(&address);
    redis.ask("SADD coin heads tails");
    let calls = encode(&["EVAL", SCRIPT, "1", "stream"]).repeat(50);
    redis.send(&[&calls[..], b"MULTI\n", &calls, b"EXEC\n"].concat());
    let replies = Vec::from_iter((0..102).map(|_| redis.receive().unwrap()));
    let times = replies[..50].iter().chain(&replies[101].2);
    let times = Vec::from_iter(times.map(|time| time.1.parse::<u64>().unwrap()));
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
    assert_eq!(redis.ask("SCARD numbers; SCARD ids; SCARD drawn"), ":100; :100; :2");
    redis.ask("MULTI; TIME; TIME");
    let times = redis.call(&["EXEC"]).2;
    assert_ne!(times[0], times[1]);
}
