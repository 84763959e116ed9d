//! The command table. The table in `docs/redis.md` is generated from it.
//!
//! A row reads as follows. As in Redis, the arity counts the name too, and -3 means at least 3.
//!
//! ```text
//!  name  arity  effect    keys     runner          optional field
//!  set   -3     Replaces  ONE   => strings::set(), native: Write;
//! ```

use super::bitfields::FieldAccess;
use super::blocking::BlockingForm::{LeftPop, ListMove, ManyPops, RightPop, ScorePop, StreamWait};
use super::combining::Combination::{Difference, Intersection, Union};
use super::expiry::TimeUnit::{Millis, Seconds, UnixMillis, UnixSeconds};
use super::keys::Existing::{Keep, Overwrite};
use super::keys::FlushScope::{Every, Selected};
use super::lists::ListEnd::{Left, Right};
use super::lists::PushCondition::{Always, IfExists};
use super::name::CommandName;
use super::row::DatabaseUse::{Flushes, ListsChannels, Publishes, ReachesFurther, Selects, Walks};
use super::row::NativeForm::{Increment, Read, ReadMany, Remove, Write, WriteExpiring};
use super::row::{Command, KeyEffect, Keys, Runner, ScriptSource, SessionCommand};
use super::sort::SortAccess::{MayStore, ReadOnly};
use super::sorted_sets::Destination::{ToKey, ToReply};
use super::sorted_sets::ScoreOrder::{HighestFirst, LowestFirst};
use super::sorted_sets::ranges::RangeBy::{Name, Rank, Score};
use super::sorted_sets::ranges::RangeForm::{Fixed, General};
use super::sorted_sets::{self, algebra, ranges};
use super::streams::{self, claims, groups, inspection, reads};
use super::strings::Sign::{Minus, Plus};
use super::{
    bitfields, bitmaps, blocking, channels, expiry, field_expiry, hashes, hyperloglog, keys, lcs,
    lists, members, server, sets, sort, strings,
};
use crate::data::KeyType::{Hash, List, Set, SortedSet, Stream};
use crate::data::TopicKind::{Channel, Glob, Shard};

const NONE: Keys = Keys::None;
const ONE: Keys = Keys::Until(1, 1);
const TWO: Keys = Keys::Until(2, 1);
const ALL: Keys = Keys::Until(-1, 1);
const PAIRS: Keys = Keys::Until(-1, 2);
const COUNTED: Keys = Keys::Counted(1);
const STORED: Keys = Keys::Counted(2);
const SCRIPT: Keys = Keys::OfScript;
const LATER: Keys = Keys::AfterFirst;
const TIMED: Keys = Keys::Until(-2, 1);
const SECOND: Keys = Keys::Second;
const READ: Keys = Keys::OfStreams;
const SORT: Keys = Keys::OfSort;

/// Makes a [`Runner`]. A function on data gets the keyspace and the request's arguments, and then
/// the values that its row gives it.
macro_rules! runner {
    (session($($command:tt)+)) => { Runner::Session(SessionCommand::$($command)+) };
    (script($source:ident)) => { Runner::Script(ScriptSource::$source) };
    ($module:ident::$function:ident($($value:expr),*)) => {
        Runner::Data(|keyspace, args| $module::$function(keyspace, args, $($value),*))
    };
}

/// Makes a [`Command`] of each row `name arity effect keys => runner;`. One of the optional fields
/// `native`, `database`, `blocks` and `adds_to` may follow the runner.
macro_rules! commands {
    ($(
        $name:ident $arity:literal $effect:ident $keys:ident
            => $($runner:ident)::+ ($($values:tt)*) $(, $field:ident: $value:expr)?;
    )+) => {
        &[$(Command {
            $($field: Some($value),)?
            ..Command {
                name: CommandName::new(stringify!($name)),
                arity: $arity,
                effect: KeyEffect::$effect,
                keys: $keys,
                runner: runner!($($runner)::+ ($($values)*)),
                native: None,
                database: None,
                blocks: None,
                adds_to: None,
            }
        },)+]
    };
}

const STRINGS: &[Command] = commands! {
    get          2 Reads    ONE   => strings::get(), native: Read;
    set         -3 Replaces ONE   => strings::set(), native: Write;
    setex        4 Replaces ONE   => strings::setex(Seconds), native: WriteExpiring(Seconds);
    psetex       4 Replaces ONE   => strings::setex(Millis), native: WriteExpiring(Millis);
    setnx        3 Writes   ONE   => strings::msetnx();
    getset       3 Writes   ONE   => strings::getset();
    getdel       2 Removes  ONE   => strings::getdel();
    getex       -2 Writes   ONE   => strings::getex();
    mget        -2 Reads    ALL   => strings::mget(), native: ReadMany;
    mset        -3 Replaces PAIRS => strings::mset();
    msetnx      -3 Writes   PAIRS => strings::msetnx();
    append       3 Writes   ONE   => strings::append();
    strlen       2 Reads    ONE   => strings::strlen();
    getrange     4 Reads    ONE   => strings::getrange();
    substr       4 Reads    ONE   => strings::getrange();
    setrange     4 Writes   ONE   => strings::setrange();
    incr         2 Writes   ONE   => strings::incr(Plus), native: Increment(Plus);
    decr         2 Writes   ONE   => strings::incr(Minus), native: Increment(Minus);
    incrby       3 Writes   ONE   => strings::incr(Plus), native: Increment(Plus);
    decrby       3 Writes   ONE   => strings::incr(Minus), native: Increment(Minus);
    incrbyfloat  3 Writes   ONE   => strings::incrbyfloat();
    lcs         -3 Reads    TWO   => lcs::lcs();
};

const BITMAPS: &[Command] = commands! {
    getbit       3 Reads  ONE   => bitmaps::getbit();
    setbit       4 Writes ONE   => bitmaps::setbit();
    bitcount    -2 Reads  ONE   => bitmaps::bitcount();
    bitpos      -3 Reads  ONE   => bitmaps::bitpos();
    bitop       -4 Writes LATER => bitmaps::bitop();
    bitfield    -2 Writes ONE   => bitfields::bitfield(FieldAccess::Any);
    bitfield_ro -2 Reads  ONE   => bitfields::bitfield(FieldAccess::OnlyGet);
};

const HYPERLOGLOG: &[Command] = commands! {
    pfadd   -2 Writes ONE => hyperloglog::pfadd();
    pfcount -2 Reads  ALL => hyperloglog::pfcount();
    pfmerge -2 Writes ALL => hyperloglog::pfmerge();
};

const KEYS: &[Command] = commands! {
    del         -2 Removes ALL    => keys::del(), native: Remove;
    unlink      -2 Removes ALL    => keys::del(), native: Remove;
    exists      -2 Reads   ALL    => keys::exists();
    touch       -2 Reads   ALL    => keys::exists();
    type         2 Reads   ONE    => keys::kind();
    rename       3 Writes  TWO    => keys::rename(Overwrite);
    renamenx     3 Writes  TWO    => keys::rename(Keep);
    copy        -3 Writes  TWO    => keys::copy();
    move         3 Writes  ONE    => keys::move_key(), database: ReachesFurther;
    object      -2 Reads   SECOND => keys::object();
    memory      -2 Reads   SECOND => keys::memory();
    expire      -3 Writes  ONE    => expiry::expire(Seconds);
    pexpire     -3 Writes  ONE    => expiry::expire(Millis);
    expireat    -3 Writes  ONE    => expiry::expire(UnixSeconds);
    pexpireat   -3 Writes  ONE    => expiry::expire(UnixMillis);
    ttl          2 Reads   ONE    => expiry::ttl(Seconds);
    pttl         2 Reads   ONE    => expiry::ttl(Millis);
    expiretime   2 Reads   ONE    => expiry::ttl(UnixSeconds);
    pexpiretime  2 Reads   ONE    => expiry::ttl(UnixMillis);
    persist      2 Writes  ONE    => expiry::persist();
    sort        -2 Writes  SORT   => sort::sort(MayStore), database: ReachesFurther;
    sort_ro     -2 Reads   ONE    => sort::sort(ReadOnly);
    keys         2 Reads   NONE   => keys::keys(), database: Walks;
    scan        -2 Reads   NONE   => keys::scan();
    randomkey    1 Reads   NONE   => keys::randomkey(), database: Walks;
    dbsize       1 Reads   NONE   => keys::dbsize(), database: Walks;
    flushdb     -1 Writes  NONE   => keys::flush(Selected), database: Flushes(Selected);
    flushall    -1 Writes  NONE   => keys::flush(Every), database: Flushes(Every);
};

const HASHES: &[Command] = commands! {
    hset         -4 Writes  ONE => hashes::hset(Overwrite), adds_to: Hash;
    hmset        -4 Writes  ONE => hashes::hmset(), adds_to: Hash;
    hsetnx        4 Writes  ONE => hashes::hset(Keep), adds_to: Hash;
    hget          3 Reads   ONE => hashes::hget();
    hmget        -3 Reads   ONE => hashes::hmget();
    hstrlen       3 Reads   ONE => hashes::hstrlen();
    hgetall       2 Reads   ONE => hashes::hgetall();
    hkeys         2 Reads   ONE => hashes::hkeys();
    hvals         2 Reads   ONE => hashes::hvals();
    hincrby       4 Writes  ONE => hashes::hincrby(), adds_to: Hash;
    hincrbyfloat  4 Writes  ONE => hashes::hincrbyfloat(), adds_to: Hash;
    hdel         -3 Removes ONE => members::remove(Hash);
    hexists       3 Reads   ONE => members::has(Hash);
    hlen          2 Reads   ONE => members::len(Hash);
    hrandfield   -2 Reads   ONE => members::random(Hash);
    hscan        -3 Reads   ONE => members::scan(Hash);
};

const FIELD_EXPIRY: &[Command] = commands! {
    hexpire      -6 Writes  ONE => field_expiry::hexpire(Seconds);
    hpexpire     -6 Writes  ONE => field_expiry::hexpire(Millis);
    hexpireat    -6 Writes  ONE => field_expiry::hexpire(UnixSeconds);
    hpexpireat   -6 Writes  ONE => field_expiry::hexpire(UnixMillis);
    httl         -5 Reads   ONE => field_expiry::httl(Seconds);
    hpttl        -5 Reads   ONE => field_expiry::httl(Millis);
    hexpiretime  -5 Reads   ONE => field_expiry::httl(UnixSeconds);
    hpexpiretime -5 Reads   ONE => field_expiry::httl(UnixMillis);
    hpersist     -5 Removes ONE => field_expiry::hpersist();
    hgetex       -5 Writes  ONE => field_expiry::hgetex();
    hsetex       -6 Writes  ONE => field_expiry::hsetex();
    hgetdel      -5 Removes ONE => field_expiry::hgetdel();
};

const LISTS: &[Command] = commands! {
    lpush     -3 Writes  ONE     => lists::push(Left, Always), adds_to: List;
    rpush     -3 Writes  ONE     => lists::push(Right, Always), adds_to: List;
    lpushx    -3 Writes  ONE     => lists::push(Left, IfExists), adds_to: List;
    rpushx    -3 Writes  ONE     => lists::push(Right, IfExists), adds_to: List;
    lpop      -2 Removes ONE     => lists::pop(Left);
    rpop      -2 Removes ONE     => lists::pop(Right);
    lmpop     -4 Removes COUNTED => lists::lmpop();
    lmove      5 Moves   TWO     => lists::lmove();
    rpoplpush  3 Moves   TWO     => lists::rpoplpush();
    llen       2 Reads   ONE     => members::len(List);
    lrange     4 Reads   ONE     => lists::lrange();
    lindex     3 Reads   ONE     => lists::lindex();
    lpos      -3 Reads   ONE     => lists::lpos();
    lset       4 Writes  ONE     => lists::lset();
    ltrim      4 Removes ONE     => lists::ltrim();
    linsert    5 Writes  ONE     => lists::linsert();
    lrem       4 Removes ONE     => lists::lrem();
};

const SETS: &[Command] = commands! {
    sadd        -3 Writes  ONE     => sets::sadd(), adds_to: Set;
    srem        -3 Removes ONE     => members::remove(Set);
    spop        -2 Removes ONE     => sets::spop();
    smove        4 Moves   TWO     => sets::smove();
    sismember    3 Reads   ONE     => members::has(Set);
    smismember  -3 Reads   ONE     => sets::smismember();
    smembers     2 Reads   ONE     => sets::smembers();
    scard        2 Reads   ONE     => members::len(Set);
    srandmember -2 Reads   ONE     => members::random(Set);
    sscan       -3 Reads   ONE     => members::scan(Set);
    sunion      -2 Reads   ALL     => sets::combine(Union);
    sinter      -2 Reads   ALL     => sets::combine(Intersection);
    sdiff       -2 Reads   ALL     => sets::combine(Difference);
    sunionstore -3 Writes  ALL     => sets::store(Union);
    sinterstore -3 Writes  ALL     => sets::store(Intersection);
    sdiffstore  -3 Writes  ALL     => sets::store(Difference);
    sintercard  -3 Reads   COUNTED => sets::sintercard();
};

const SORTED_SETS: &[Command] = commands! {
    zadd             -4 Writes  ONE     => sorted_sets::zadd(), adds_to: SortedSet;
    zincrby           4 Writes  ONE     => sorted_sets::zincrby(), adds_to: SortedSet;
    zrem             -3 Removes ONE     => sorted_sets::zrem();
    zscore            3 Reads   ONE     => sorted_sets::zscore();
    zmscore          -3 Reads   ONE     => sorted_sets::zmscore();
    zrank            -3 Reads   ONE     => sorted_sets::zrank(LowestFirst);
    zrevrank         -3 Reads   ONE     => sorted_sets::zrank(HighestFirst);
    zpopmin          -2 Removes ONE     => sorted_sets::zpop(LowestFirst);
    zpopmax          -2 Removes ONE     => sorted_sets::zpop(HighestFirst);
    zmpop            -4 Removes COUNTED => sorted_sets::zmpop();
    zcard             2 Reads   ONE     => members::len(SortedSet);
    zrandmember      -2 Reads   ONE     => members::random(SortedSet);
    zscan            -3 Reads   ONE     => members::scan(SortedSet);
    zcount            4 Reads   ONE     => ranges::zcount(Score);
    zlexcount         4 Reads   ONE     => ranges::zcount(Name);
    zrange           -4 Reads   ONE     => ranges::zrange(General, ToReply);
    zrevrange        -4 Reads   ONE     => ranges::zrange(Fixed(Rank, HighestFirst), ToReply);
    zrangebyscore    -4 Reads   ONE     => ranges::zrange(Fixed(Score, LowestFirst), ToReply);
    zrevrangebyscore -4 Reads   ONE     => ranges::zrange(Fixed(Score, HighestFirst), ToReply);
    zrangebylex      -4 Reads   ONE     => ranges::zrange(Fixed(Name, LowestFirst), ToReply);
    zrevrangebylex   -4 Reads   ONE     => ranges::zrange(Fixed(Name, HighestFirst), ToReply);
    zrangestore      -5 Writes  TWO     => ranges::zrange(General, ToKey);
    zremrangebyrank   4 Removes ONE     => ranges::zremrange(Rank);
    zremrangebyscore  4 Removes ONE     => ranges::zremrange(Score);
    zremrangebylex    4 Removes ONE     => ranges::zremrange(Name);
    zunion           -3 Reads   COUNTED => algebra::combine(Union, ToReply);
    zinter           -3 Reads   COUNTED => algebra::combine(Intersection, ToReply);
    zdiff            -3 Reads   COUNTED => algebra::combine(Difference, ToReply);
    zunionstore      -4 Writes  STORED  => algebra::combine(Union, ToKey);
    zinterstore      -4 Writes  STORED  => algebra::combine(Intersection, ToKey);
    zdiffstore       -4 Writes  STORED  => algebra::combine(Difference, ToKey);
    zintercard       -3 Reads   COUNTED => algebra::zintercard();
};

const BLOCKING: &[Command] = commands! {
    blpop      -3 Removes TIMED  => blocking::bpop(Left), blocks: LeftPop;
    brpop      -3 Removes TIMED  => blocking::bpop(Right), blocks: RightPop;
    blmove      6 Moves   TWO    => blocking::bmove(lists::lmove), blocks: ListMove;
    brpoplpush  4 Moves   TWO    => blocking::bmove(lists::rpoplpush), blocks: ListMove;
    blmpop     -5 Removes SCRIPT => blocking::bmpop(lists::lmpop), blocks: ManyPops(List);
    bzpopmin   -3 Removes TIMED  => blocking::bzpop(LowestFirst), blocks: ScorePop;
    bzpopmax   -3 Removes TIMED  => blocking::bzpop(HighestFirst), blocks: ScorePop;
    bzmpop     -5 Removes SCRIPT => blocking::bmpop(sorted_sets::zmpop), blocks: ManyPops(SortedSet);
};

const STREAMS: &[Command] = commands! {
    xadd       -5 Writes  ONE    => streams::xadd(), adds_to: Stream;
    xtrim      -4 Removes ONE    => streams::xtrim();
    xdel       -3 Removes ONE    => streams::xdel();
    xlen        2 Reads   ONE    => streams::xlen();
    xrange     -4 Reads   ONE    => streams::xrange(LowestFirst);
    xrevrange  -4 Reads   ONE    => streams::xrange(HighestFirst);
    xsetid     -3 Writes  ONE    => streams::xsetid();
    xread      -4 Reads   READ   => reads::xread(), blocks: StreamWait;
    xreadgroup -7 Moves   READ   => reads::xreadgroup(), blocks: StreamWait;
    xgroup     -2 Writes  SECOND => groups::xgroup();
    xack       -4 Removes ONE    => groups::xack();
    xclaim     -6 Moves   ONE    => claims::xclaim();
    xautoclaim -6 Moves   ONE    => claims::xautoclaim();
    xpending   -3 Reads   ONE    => inspection::xpending();
    xinfo      -2 Reads   SECOND => inspection::xinfo();
};

const PUB_SUB: &[Command] = commands! {
    publish       3 Writes NONE => channels::publish(Channel), database: Publishes;
    spublish      3 Writes NONE => channels::publish(Shard), database: Publishes;
    pubsub       -2 Reads  NONE => channels::pubsub(), database: ListsChannels;
    subscribe    -2 Reads  NONE => session(Subscribe(Channel));
    psubscribe   -2 Reads  NONE => session(Subscribe(Glob));
    ssubscribe   -2 Reads  NONE => session(Subscribe(Shard));
    unsubscribe  -1 Reads  NONE => session(Unsubscribe(Channel));
    punsubscribe -1 Reads  NONE => session(Unsubscribe(Glob));
    sunsubscribe -1 Reads  NONE => session(Unsubscribe(Shard));
};

const TRANSACTIONS: &[Command] = commands! {
    multi       1 Reads  NONE   => session(Multi);
    exec        1 Reads  NONE   => session(Exec);
    discard     1 Reads  NONE   => session(Discard);
    unwatch     1 Reads  NONE   => session(Unwatch);
    watch      -2 Reads  ALL    => session(Watch);
    eval       -3 Writes SCRIPT => script(Text);
    evalsha    -3 Writes SCRIPT => script(Digest);
    eval_ro    -3 Reads  SCRIPT => script(Text);
    evalsha_ro -3 Reads  SCRIPT => script(Digest);
    script     -2 Reads  NONE   => session(Scripts);
};

const CONNECTION: &[Command] = commands! {
    ping      -1 Reads NONE => server::ping();
    echo       2 Reads NONE => server::ping();
    select     2 Reads NONE => server::select(), database: Selects;
    time       1 Reads NONE => server::time();
    hello     -1 Reads NONE => session(Hello);
    auth      -2 Reads NONE => session(Auth);
    quit      -1 Reads NONE => session(Quit);
    reset      1 Reads NONE => session(Reset);
    client    -2 Reads NONE => session(Client);
    command   -1 Reads NONE => session(Commands);
    config    -2 Reads NONE => session(Config);
    info      -1 Reads NONE => session(Info);
    wait       3 Reads NONE => session(Wait);
    readonly   1 Reads NONE => session(NoOp);
    readwrite  1 Reads NONE => session(NoOp);
    function  -2 Reads NONE => session(Functions);
};

/// All commands, by the names of their groups.
pub const GROUPS: &[(&str, &[Command])] = &[
    ("strings", STRINGS),
    ("keys", KEYS),
    ("hashes", HASHES),
    ("times to live of hash fields", FIELD_EXPIRY),
    ("lists", LISTS),
    ("sets", SETS),
    ("sorted sets", SORTED_SETS),
    ("blocking commands", BLOCKING),
    ("streams", STREAMS),
    ("pub/sub", PUB_SUB),
    ("bitmaps", BITMAPS),
    ("HyperLogLog", HYPERLOGLOG),
    ("transactions and scripts", TRANSACTIONS),
    ("connection and server", CONNECTION),
];

/// The other commands of Redis 7, by the names of their groups.
pub const UNSUPPORTED: &[(&str, &str)] = &[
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
        module monitor pfdebug pfselftest psync replconf replicaof role save shutdown slaveof slowlog \
        swapdb sync waitaof",
    ),
];
