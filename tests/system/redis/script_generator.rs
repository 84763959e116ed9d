//! Seeded random expressions of Lua, over numbers, strings and the libraries. In a pattern, `$N` stands for
//! a number, `$S` for a string, `$V` for either, `$I` for an index, `$P` for a pattern and `$T` for a table.

use fastrand::Rng;

const NUMBERS: &str = "0 | 1 | 2 | 7 | (-3) | 255 | 0.1 | 0.5 | 2.5 | 2.7 | (-1.5) | 1e-5 | 947.3216453826163 | 1e14 |
    1e15 | 1e100 | 2147483648 | 4294967301 | 1798362782123 | 1798362782123456 | 1234567890123456789 | 0x7f";
const STRINGS: &str = r#"'' | 'a' | 'hello' | 'a.b' | 'Key:12:x' | ' 12 ' | '0x1F' | '1e3' | '1.50' | 'a,b,,c' |
    '(a(b))' | '\200\n"/' | '\x41\z' | [[a..b]] | '50%' | ARGV[1]"#;
const INDEXES: &str = "0 | 1 | 1 | 2 | 3 | 9 | (-1) | (-2) | 2.7 | '2'";
const PATTERNS: &str =
    "'' | '.' | '%.' | '%d+' | '(%a)(%a)' | '^.' | '.$' | '[^,]*' | '()' | '%b()' | 'l-' |
    '%f[%w]%w+' | '(%d)%1' | '%s*' | 1";

const MADE_NUMBERS: &str = "($N + $N) | ($N - $N) | ($N * $N) | ($N / 3) | ($N % 7) | ($N % -0.3) | (2 ^ $I) | (#$S) |
    math.floor($N) | math.ceil($N) | math.sqrt(math.abs($N)) | math.max($N, $N) | math.fmod($N, 5) |
    math.log(math.abs($N) + 1, 2) | math.log10(math.abs($N) + 1) | (math.modf($N)) | (math.frexp($N)) |
    (tonumber($V) or 5) | (tonumber($S, 16) or 5) | string.len($V) | (string.byte($V, $I) or 0) |
    (string.find($V, $P, $I) or 0) | (string.find($V, $V, 1, true) or 0) | bit.tobit($N) | bit.band($N, $N) |
    bit.bxor($N, $N, $I) | bit.bnot($N) | bit.lshift($N, $I) | bit.arshift($N, $N) | bit.ror($N, $I) | bit.bswap($N) |
    (math.randomseed($N) or math.random()) | (math.randomseed($N) or math.random($I, 1e6) + math.random(9)) |
    cjson.decode($N) | cmsgpack.unpack(cmsgpack.pack($N)) | (struct.unpack('>i3', struct.pack('d', $N), 2)) |
    (struct.unpack('f', struct.pack('f', $N % 1e9))) | struct.size('!4 b d h x c3 l') | table.maxn($T) |
    (function(...) return arg.n + #arg end)($V, $V) | select('#', unpack($T, $I, $I))";
const MADE_STRINGS: &str = "($V .. $V) | ($V .. $N + 1 .. $V) | ($S..$V) | tostring($N) | string.sub($V, $I, $I) |
    string.sub($V, 2, 1e12) | string.rep($V, $I) | string.upper($V) | ($S):reverse() | (string.match($V, $P, $I) or '') .. '' |
    string.format('%s %5.2f%% %-8s', $V, $N, $V) | string.format('%d %x %g', $N, $I, $N) | string.format('%q', $V) |
    (string.gsub($V, $P, '%-%0%%')) | (string.gsub($V, $P, $N, $I)) | (string.gsub($V, $P, {a = $N, l = false})) |
    table.concat({string.gsub($V, $P, function(a, b) return b and $N or redis.call('ECHO', a) .. '!' end)}) |
    table.concat($T, $V) | table.concat($T, ',', $I, $I) | bit.tohex($N, $I) | cjson.encode($T) | cjson.encode({a = $V}) |
    cjson.encode(cjson.decode($S)) | cjson.decode(cjson.encode($S)) | redis.sha1hex($V) | redis.call('ECHO', $V) |
    redis.sha1hex(cmsgpack.pack($T, $V)) | redis.sha1hex(struct.pack('>Hd<!4bi2sLc0', $N, $N, $I, $N, $V, $N, $V)) |
    (struct.unpack('Bc0', struct.pack('Bs', $I, $V))) | (table.foreachi($T, function(_, v) return redis.call('ECHO', v) end) or '')";
const MADE_TABLES: &str = "{} | {$V} | {$V, $V, $V} | {string.byte($V, 1, -1)} | {string.find($V, $P)} | {unpack($T)} |
    cjson.decode(cjson.encode($T)) | (function(t) table.insert(t, 1, $V) table.remove(t) return t end)($T) |
    (function(t) table.sort(t, function(a, b) return a % 3 < b % 3 end) return t end)({string.byte($V .. $V, 1, -1)}) |
    (function(t) for one in string.gmatch($V, $P) do t[#t + 1] = one end return t end)({})";

fn expression(random: &mut Rng, kind: u8, depth: u32) -> String {
    let is_plain = depth == 0 || random.u8(..4) == 0;
    let choices = match kind {
        b'V' => {
            let kind = if random.bool() { b'N' } else { b'S' };
            return expression(random, kind, depth);
        }
        b'I' => INDEXES,
        b'P' => PATTERNS,
        b'T' => MADE_TABLES,
        b'N' if is_plain => NUMBERS,
        b'N' => MADE_NUMBERS,
        _ if is_plain => STRINGS,
        _ => MADE_STRINGS,
    };
    let mut rest = random.choice(Vec::from_iter(choices.split('|'))).unwrap().trim();
    let mut text = String::new();
    while let Some((before, after)) = rest.split_once('$').filter(|_| kind != b'P') {
        text += before;
        text += &expression(random, after.as_bytes()[0], depth.saturating_sub(1));
        rest = &after[1..];
    }
    format!("({text}{rest})")
}

/// A script that returns a value and its text, or only says that it has failed.
pub(crate) fn script(seed: u64) -> String {
    let value = expression(&mut Rng::with_seed(seed), b'V', 1 + seed as u32 % 3);
    format!("local ok, v = pcall(function() return {value} end) return ok and {{v, tostring(v)}}")
}
