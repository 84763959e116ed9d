//! The libraries of scripts have the functions and the results of Redis.

use super::support::{cluster, connect, redis};

/// Scripts and their replies.
const CASES: &[(&str, &str)] = &[
    ("return loadstring('return 0.1 + 0.2 .. ..., #KEYS')('x')", "0.3x"),
    ("return loadstring('return redis.call(...)')('ECHO', 'a')", "a"),
    (
        "local parts = {2, '40 + ', 'return '} return load(function() return table.remove(parts) end)()",
        ":42",
    ),
    (
        "local code, why = loadstring('x x', '=mine') return {type(code), why:sub(1, 7)}",
        "[nil mine:1:]",
    ),
    ("return select(2, pcall(loadstring('error([[a]])', 'b'))) == '[string \"b\"]:1: a'", ":1"),
    ("return {type((load(function() return {} end))), (pcall(load, 'return 1'))}", "[nil nil]"),
    (
        "for version = 1, 27 do assert(not loadstring(string.char(version) .. 'LuaQ\\0\\1')) end return 1",
        ":1",
    ),
    (
        "local text = ('x'):rep(1e6) local used = collectgarbage('count') text = nil return \
         {collectgarbage(), used - collectgarbage('count') > 900}",
        "[:0 :1]",
    ),
    (
        "return {type(collectgarbage('step')), collectgarbage('restart'), (pcall(collectgarbage, 'x'))}",
        "[boolean :0 nil]",
    ),
    (
        "return {redis.acl_check_cmd('SET', 'a', 1), redis.call('EXISTS', 'a'), redis.breakpoint()}",
        "[:1 :0 nil]",
    ),
    (
        "return select(2, pcall(redis.acl_check_cmd, 'none'))",
        "ERR Invalid command passed to redis.acl_check_cmd()",
    ),
    (
        "local one = cmsgpack.unpack_one return {{one('abc')}, {one('abc', 2)}, {one('abc', 3)}, (pcall(one, \
         'abc', 4))}",
        "[[:1 :97] [:-1 :99] [:-1] nil]",
    ),
    (
        "local some = cmsgpack.unpack_limit return {{some('abc', 2)}, {some('ab', 0)}, {some('ab', 0, 1)}, \
         (pcall(some, 'a', -1))}",
        "[[:2 :97 :98] [:97 :98] [:1] nil]",
    ),
    (
        "local step = coroutine.wrap(function(a) return redis.call('ECHO', \
         coroutine.yield(redis.call('ECHO', a))) end) return {step('a'), step('b'), (pcall(step))}",
        "[a b nil]",
    ),
    (
        "local function count() local n = 0 for at = 1, 1e5 do n = n + 1 end coroutine.yield(n) end for n in \
         coroutine.wrap(count) do return n + coroutine.wrap(count)() end",
        ":200000",
    ),
    (
        "local thread = coroutine.create(function() error('a', 0) end) return {{coroutine.resume(thread)}, \
         {coroutine.resume(thread)}}",
        "[[nil a] [nil cannot resume dead coroutine]]",
    ),
    (
        "local meta = {} local own = setmetatable({}, meta) meta.__concat = function(a, b) return \
         type(a) .. type(b) end return {own .. 1, 1 .. own}",
        "[tablenumber numbertable]",
    ),
    ("local function f() return 1, 2 end return {f() .. f(), not loadstring('a .. b')}", "[11 :1]"),
    ("return {type(coroutine.running()), (pcall(coroutine.yield, {'PING'}, 1))}", "[nil nil]"),
    (
        "local json = cjson.new() json.encode_number_precision(3) return {json.encode({1 / 3, 999, 12345}), \
         cjson.encode(12345)}",
        "[[0.333,999,1.23e+04] 12345]",
    ),
    (
        "local json = cjson.new() return {{json.encode_sparse_array(true)}, json.encode({[20] = 1}) == \
         '{\"20\":1}'}",
        "[[:1 :2 :10] :1]",
    ),
    (
        "local json = cjson.new() return {json.encode_invalid_numbers('on'), json.encode({-1 / 0, 0 / 0}), \
         json.encode_invalid_numbers('null'), json.encode(1 / 0)}",
        "[:1 [-inf,nan] null null]",
    ),
    (
        "local json = cjson.new() json.encode_max_depth(1) json.decode_max_depth(1) return \
         {json.encode(json.decode('[1]')), pcall(json.encode, {{}}), (pcall(json.decode, '[[]]'))}",
        "[[1] nil nil]",
    ),
    (
        "local json = cjson.new() json.decode_invalid_numbers(false) return {json.decode('-10'), \
         pcall(json.decode, '0x1'), (pcall(json.decode, 'nan'))}",
        "[:-10 nil nil]",
    ),
];

/// Scripts whose results an optimisation of Luau's compiler would change, and their replies.
const UNOPTIMISED_CASES: &[(&str, &str)] = &[
    // The fields of a table that seems constant.
    (
        "local t={x=1} local m=setmetatable({},{__index=function(_,k) k.x=2 end}) local _=m[t] return t.x",
        ":2",
    ),
    (
        "local t={x=1} local m=setmetatable({},{__add=function(_,k) k.x=2 end}) local _=m+t return t.x",
        ":2",
    ),
    // One closure for all runs of an expression.
    (
        "local all = {} for at = 1, 2 do all[at] = function() end end return tostring(all[1] == all[2])",
        "false",
    ),
    // Powers with a constant exponent.
    (
        "for at = 1, 1000 do local x = 1.1 + at / 7 assert(x ^ 3 == math.pow(x, 3)) end return 1",
        ":1",
    ),
    ("return tostring((-math.huge) ^ 0.5)", "inf"),
    // Locals that are written early, or read late.
    ("local a, b = 1, 0 local function f() return a end a, b = 2, f() return {a, b}", "[:2 :1]"),
    (
        "local t, x = {}, 1 local function f() x = 9 return 5 end t.a, t.b = x, f() return {t.a, t.b}",
        "[:1 :5]",
    ),
    (
        "local a, b, get = 1 pcall(function() local c = 1 get = function() return c end c, b = 2, error() end) return get()",
        ":1",
    ),
    (
        "local a, b, c a, b, c = 0.1 + 0.2 .. '', unpack({redis.call('ECHO', 'x'), 3}) return {a, b, c}",
        "[0.3 x :3]",
    ),
    // A `(` that begins a statement, behind an expression that the front turns into a call.
    ("local a, b a, b = 1, 2\n(type)(a) return 0.1 + 0.2 .. b", "0.32"),
    ("local a, b a, b = 1, 2 (type)(a) a = a .. 'x' (type)(a) return {a, b}", "[1x :2]"),
];

/// Lists the public globals and their fields.
const NAMES: &str = "local names = {} for name, value in pairs(_G) do \
    for field in pairs(type(value) == 'table' and value or {}) do \
    if field:sub(1, 1) ~= '_' then names[#names + 1] = name .. '.' .. field end end end return names";

fn check_cases(address: &str) {
    let mut client = connect(address);
    for (script, reply) in CASES {
        assert_eq!(client.eval(script), *reply, "{script}");
    }
    // Lua 5.1 compiles no chain of 200 operands.
    for operands in [2, 130, 190] {
        let chain = vec!["x"; operands].join(" .. ");
        let script = format!("local x = 0.1 + 0.2 return {chain}");
        assert_eq!(client.eval(&script), "0.3".repeat(operands));
    }
    for (script, reply) in UNOPTIMISED_CASES {
        // To Luau, these comments are orders to optimise.
        for comment in ["", "--!optimize 2\n", "--!native\n"] {
            let script = format!("{comment}{script}");
            assert_eq!(client.eval(&script), *reply, "{script}");
            let loaded = client.call(&["EVAL", "return loadstring(ARGV[1])()", "0", &script]);
            assert_eq!(loaded.to_string(), *reply, "{script}");
        }
    }
}

#[test]
fn scripts_load_text_run_coroutines_and_configure_their_codecs() {
    let (_cluster, address) = cluster();
    check_cases(&address);
    // Near Luau's limit on registers, a script gives the right result or is refused.
    let mut client = connect(&address);
    let mut cannot_adapt = 0;
    for operands in 245..260 {
        let chain = vec!["x"; operands].join(" .. ");
        let reply = client.eval(&format!("local x = 0.1 + 0.2 x = {chain} return x"));
        let is_refused = reply.starts_with("-ERR Error compiling") && reply.contains("registers");
        assert!(is_refused || reply == "0.3".repeat(operands), "{operands}: {reply}");
        cannot_adapt += usize::from(reply.contains("as Ramkeep adapts it"));
    }
    assert!(cannot_adapt > 0);
}

#[test]
#[ignore = "needs redis-server"]
fn redis_gives_the_same_results_and_has_no_further_names() {
    let (_cluster, ours) = cluster();
    let (_redis, theirs) = redis(&[]);
    check_cases(&theirs);
    let [ours, mut theirs] =
        [ours, theirs].map(|address| connect(&address).call(&["EVAL", NAMES, "0"]).2);
    assert!(theirs.len() > 100);
    theirs.retain(|name| !ours.contains(name));
    assert_eq!(theirs, []);
}
