//! The table of commands. `docs/redis.md` has one that is made from it.

use super::KeyEffect::{Moves, Reads, Removes, Replaces, Writes};
use super::sorted_sets::{self, algebra, ranges};
use super::{
    Command, Keys, Runner, expiry, hashes, keys, lcs, lists, members, server, sets, sort, strings,
};

const NONE: Keys = Keys::None;
const ONE: Keys = Keys::Until(1, 1);
const TWO: Keys = Keys::Until(2, 1);
const ALL: Keys = Keys::Until(-1, 1);
const PAIRS: Keys = Keys::Until(-1, 2);
const COUNTED: Keys = Keys::Counted(1);
const STORED: Keys = Keys::Counted(2);
const SCRIPT: Keys = Keys::OfScript;

/// Rows of: effect, keys, who runs them, and their names with their arities.
macro_rules! commands {
    (@runner (session)) => { Runner::Session };
    (@runner (script)) => { Runner::Script };
    (@runner ($run:path)) => { Runner::Data($run) };
    ($($effect:ident $keys:ident $runner:tt $($name:ident $arity:literal),+;)+) => {
        &[$($(Command {
            name: stringify!($name),
            arity: $arity,
            effect: $effect,
            keys: $keys,
            runner: commands!(@runner $runner),
        },)+)+]
    };
}

const STRINGS: &[Command] = commands! {
    Reads ONE (strings::get) get 2;
    Replaces ONE (strings::set) set -3;
    Replaces ONE (strings::setex) setex 4, psetex 4;
    Writes ONE (strings::msetnx) setnx 3;
    Writes ONE (strings::getset) getset 3;
    Removes ONE (strings::getset) getdel 2;
    Writes ONE (strings::getex) getex -2;
    Reads ALL (strings::mget) mget -2;
    Replaces PAIRS (strings::mset) mset -3;
    Writes PAIRS (strings::msetnx) msetnx -3;
    Writes ONE (strings::append) append 3;
    Reads ONE (strings::strlen) strlen 2;
    Reads ONE (strings::getrange) getrange 4, substr 4;
    Writes ONE (strings::setrange) setrange 4;
    Writes ONE (strings::incr) incr 2, decr 2, incrby 3, decrby 3;
    Writes ONE (strings::incrbyfloat) incrbyfloat 3;
    Reads TWO (lcs::lcs) lcs -3;
};

const KEYS: &[Command] = commands! {
    Removes ALL (keys::del) del -2, unlink -2;
    Reads ALL (keys::exists) exists -2, touch -2;
    Reads ONE (keys::kind) type 2;
    Writes TWO (keys::rename) rename 3, renamenx 3;
    Writes TWO (keys::copy) copy -3;
    Writes ONE (keys::move_key) move 3;
    Reads NONE (keys::object) object -2;
    Writes ONE (expiry::expire) expire -3, pexpire -3, expireat -3, pexpireat -3;
    Reads ONE (expiry::ttl) ttl 2, pttl 2, expiretime 2, pexpiretime 2;
    Writes ONE (expiry::persist) persist 2;
    Writes ONE (sort::sort) sort -2;
    Reads ONE (sort::sort) sort_ro -2;
    Reads NONE (keys::keys) keys 2;
    Reads NONE (keys::scan) scan -2;
    Reads NONE (keys::randomkey) randomkey 1;
    Reads NONE (keys::dbsize) dbsize 1;
    Writes NONE (keys::flush) flushdb -1, flushall -1;
};

const HASHES: &[Command] = commands! {
    Writes ONE (hashes::hset) hset -4, hmset -4, hsetnx 4;
    Reads ONE (hashes::hget) hget 3, hmget -3, hstrlen 3;
    Reads ONE (hashes::hgetall) hgetall 2, hkeys 2, hvals 2;
    Writes ONE (hashes::hincrby) hincrby 4;
    Writes ONE (hashes::hincrbyfloat) hincrbyfloat 4;
    Removes ONE (members::remove) hdel -3;
    Reads ONE (members::has) hexists 3;
    Reads ONE (members::len) hlen 2;
    Reads ONE (members::random) hrandfield -2;
    Reads ONE (members::scan) hscan -3;
};

const LISTS: &[Command] = commands! {
    Writes ONE (lists::push) lpush -3, rpush -3, lpushx -3, rpushx -3;
    Removes ONE (lists::pop) lpop -2, rpop -2;
    Removes COUNTED (lists::lmpop) lmpop -4;
    Moves TWO (lists::lmove) lmove 5, rpoplpush 3;
    Reads ONE (members::len) llen 2;
    Reads ONE (lists::lrange) lrange 4;
    Reads ONE (lists::lindex) lindex 3;
    Reads ONE (lists::lpos) lpos -3;
    Writes ONE (lists::lset) lset 4;
    Removes ONE (lists::ltrim) ltrim 4;
    Writes ONE (lists::linsert) linsert 5;
    Removes ONE (lists::lrem) lrem 4;
};

const SETS: &[Command] = commands! {
    Writes ONE (sets::sadd) sadd -3;
    Removes ONE (members::remove) srem -3;
    Removes ONE (sets::spop) spop -2;
    Moves TWO (sets::smove) smove 4;
    Reads ONE (members::has) sismember 3;
    Reads ONE (sets::smismember) smismember -3;
    Reads ONE (sets::smembers) smembers 2;
    Reads ONE (members::len) scard 2;
    Reads ONE (members::random) srandmember -2;
    Reads ONE (members::scan) sscan -3;
    Reads ALL (sets::combine) sunion -2, sinter -2, sdiff -2;
    Writes ALL (sets::store) sunionstore -3, sinterstore -3, sdiffstore -3;
    Reads COUNTED (sets::sintercard) sintercard -3;
};

const SORTED_SETS: &[Command] = commands! {
    Writes ONE (sorted_sets::zadd) zadd -4, zincrby 4;
    Removes ONE (sorted_sets::zrem) zrem -3;
    Reads ONE (sorted_sets::zscore) zscore 3, zmscore -3;
    Reads ONE (sorted_sets::zrank) zrank -3, zrevrank -3;
    Removes ONE (sorted_sets::zpop) zpopmin -2, zpopmax -2;
    Removes COUNTED (sorted_sets::zmpop) zmpop -4;
    Reads ONE (members::len) zcard 2;
    Reads ONE (members::random) zrandmember -2;
    Reads ONE (members::scan) zscan -3;
    Reads ONE (ranges::zcount) zcount 4, zlexcount 4;
    Reads ONE (ranges::zrange) zrange -4, zrevrange -4, zrangebyscore -4, zrevrangebyscore -4;
    Reads ONE (ranges::zrange) zrangebylex -4, zrevrangebylex -4;
    Writes TWO (ranges::zrange) zrangestore -5;
    Removes ONE (ranges::zremrange) zremrangebyrank 4, zremrangebyscore 4, zremrangebylex 4;
    Reads COUNTED (algebra::combine) zunion -3, zinter -3, zdiff -3;
    Writes STORED (algebra::combine) zunionstore -4, zinterstore -4, zdiffstore -4;
    Reads COUNTED (algebra::zintercard) zintercard -3;
};

const TRANSACTIONS: &[Command] = commands! {
    Reads NONE (session) multi 1, exec 1, discard 1, unwatch 1;
    Reads ALL (session) watch -2;
    Writes SCRIPT (script) eval -3, evalsha -3;
    Reads SCRIPT (script) eval_ro -3, evalsha_ro -3;
    Reads NONE (session) script -2;
};

const CONNECTION: &[Command] = commands! {
    Reads NONE (server::ping) ping -1, echo 2;
    Reads NONE (server::select) select 2;
    Reads NONE (server::time) time 1;
    Reads NONE (session) hello -1, auth -2, quit -1, reset 1, client -2, command -1, config -2, info -1;
    Reads NONE (session) wait 3, readonly 1, readwrite 1, function -2;
};

/// All commands, by the names of their groups.
pub const GROUPS: &[(&str, &[Command])] = &[
    ("strings", STRINGS),
    ("keys", KEYS),
    ("hashes", HASHES),
    ("lists", LISTS),
    ("sets", SETS),
    ("sorted sets", SORTED_SETS),
    ("transactions and scripts", TRANSACTIONS),
    ("connection and server", CONNECTION),
];

/// The other commands of Redis 7, by the names of their groups.
pub const UNSUPPORTED: &[(&str, &str)] = &[
    ("blocking commands", "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin"),
    (
        "pub/sub",
        "psubscribe publish pubsub punsubscribe spublish ssubscribe subscribe sunsubscribe unsubscribe",
    ),
    (
        "streams",
        "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange \
        xsetid xtrim",
    ),
    ("bitmaps", "bitcount bitfield bitfield_ro bitop bitpos getbit setbit"),
    ("HyperLogLog", "pfadd pfcount pfdebug pfmerge pfselftest"),
    (
        "geospatial indexes",
        "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember \
        georadiusbymember_ro geosearch geosearchstore",
    ),
    ("functions", "fcall fcall_ro"),
    ("serialized values", "dump migrate restore"),
    (
        "the administration of Redis",
        "acl asking bgrewriteaof bgsave cluster debug failover lastsave latency lolwut \
        memory module monitor psync replconf replicaof role save shutdown slaveof slowlog swapdb sync waitaof",
    ),
];
