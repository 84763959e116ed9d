//! What the clients of fronts want, and the Redis commands for it.
//!
//! Database 0 has two queues, a bank, counters, marks, pairs of strings and expiring fields.
//! Database 1 has long values, and *albums*: collections that are replaced, shrunk, renamed and removed as a whole.
//! Database 2 has ballast.
//!
//! # Invariants
//! 1. Whatever a command adds to a collection or sets a string to has the command's number. So a checker
//!    knows where it is from.

use bytes::Bytes;
use ramkeep_resp::protocol::Request;

use super::fields::FieldIntent;

/// The accounts of the bank: first fields of a hash, then scores, then strings.
pub const ACCOUNTS: u64 = 24;
const FIRST_SCORE: u64 = 12;
const FIRST_STRING: u64 = 20;
/// The counters. The first are strings, and the others fields of one hash.
pub const COUNTERS: u64 = 16;
const STRING_COUNTERS: u64 = 2;
/// The albums: two of each kind.
pub const ALBUMS: u64 = 2 * ALBUM_KINDS;
/// The number of an album modulo this gives its kind.
pub const ALBUM_KINDS: u64 = 4;
/// No album has more elements.
pub const MAX_ALBUM: u64 = 24;
/// The database of the albums.
pub const ALBUM_DB: u8 = 1;
/// Keys of ballast, which together fill a small master.
pub const BALLAST: u64 = 240;
const BALLAST_BYTES: usize = 1_000;
/// The different marks. A HyperLogLog counts so few exactly.
const MARKS: usize = 50;
/// The database of the ballast.
pub const BALLAST_DB: u8 = 2;
/// With nodes of this size, a long value is cut into pieces that fit any segment.
pub const SMALL_NODE: usize = 160;
/// The words of a long value. Each is the number of its command, in eight digits.
pub const LONG_WORDS: usize = 820;
/// Those that a patch overwrites. They lie in three pieces.
pub const PATCHED_WORDS: std::ops::Range<usize> = 90..210;

/// The type of an album.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlbumKind {
    List,
    Hash,
    SortedSet,
    /// A set. It shrinks by any members; the others shrink by their last.
    Set,
}

impl AlbumKind {
    /// The type of the album with this number.
    #[must_use]
    pub fn of(album: u64) -> Self {
        [Self::List, Self::Hash, Self::SortedSet, Self::Set][(album % ALBUM_KINDS) as usize]
    }
}

/// What a client reads at one instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// The second queue and then the first, so the oldest element comes first.
    Queues,
    /// The transfers that were made, and then the balances.
    Bank,
    Counters,
    Album(u64),
    /// The number of marks, as a set, a bitmap and a HyperLogLog count them.
    Marks,
    /// A long string, and a long value of a field.
    LongValues,
}

impl Section {
    /// All of them.
    pub fn all() -> impl Iterator<Item = Self> {
        let albums = (0..ALBUMS).map(Self::Album);
        [Self::Queues, Self::Bank, Self::Counters, Self::Marks, Self::LongValues]
            .into_iter()
            .chain(albums)
    }
}

/// Money that goes from one account to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BankTransfer {
    /// The account that pays.
    pub from: u64,
    /// The account that receives.
    pub to: u64,
    /// How much.
    pub amount: i64,
    /// Whether it is a script. Otherwise it is a `MULTI`.
    pub is_script: bool,
}

/// A command, or all commands of a `MULTI`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Appends this many elements to the first queue.
    Push(u64),
    /// Takes up to this many elements from the front of a queue.
    Pop(u64, u64),
    /// Moves the front of the first queue to the end of the second.
    Move,
    /// Changes two balances, and notes the transfer in a set.
    Transfer(BankTransfer),
    /// Adds 1 to a counter.
    Add(u64),
    /// Reads a counter.
    Count(u64),
    /// Sets a watched counter to one more than it had.
    Swap(u64, i64),
    /// Sets the first or the second string of the pair.
    SetSide(u8),
    /// Reads one of them.
    GetSide(u8),
    /// Replaces an album with one of this many elements.
    Fill(u64, u64),
    /// Keeps this many elements of an album. A set loses that many.
    Shrink(u64, u64),
    /// Removes an album.
    Remove(u64),
    /// Lets an album expire after this many milliseconds.
    Expire(u64, u64),
    /// Renames an album to the other one of its kind.
    Rename(u64),
    /// Copies it there.
    Copy(u64),
    /// Removes all albums.
    Flush,
    /// Writes a key of ballast.
    Burden(u64),
    /// Removes one.
    Relieve(u64),
    /// Asks whether one exists.
    Weigh(u64),
    /// Adds the command's number to the marks.
    Mark,
    /// Replaces the long string.
    SetLong,
    /// Overwrites its [`PATCHED_WORDS`].
    PatchLong,
    /// Replaces the long field.
    SetLongField,
    /// Reads a section.
    Look(Section),
    /// Uses a hash with expiring fields.
    Fields(u64, FieldIntent),
}

/// The request for a line of words.
#[must_use]
pub fn request(line: &str) -> Request {
    let word = |word: &str| Bytes::copy_from_slice(word.as_bytes());
    line.split(' ').map(word).collect()
}

fn joined(numbers: std::ops::Range<u64>, word: impl Fn(u64) -> String) -> String {
    Vec::from_iter(numbers.map(word)).join(" ")
}

#[must_use]
pub fn counter_key(counter: u64) -> String {
    match counter < STRING_COUNTERS {
        true => format!("counter{counter}"),
        false => "counters".to_owned(),
    }
}

/// A command on a counter, with its names for a string and for a hash.
fn on_counter(counter: u64, of_string: &str, of_hash: &str) -> String {
    let key = counter_key(counter);
    match counter < STRING_COUNTERS {
        true => format!("{of_string} {key}"),
        false => format!("{of_hash} {key} {counter}"),
    }
}

fn credit(account: u64, amount: i64) -> String {
    match account {
        ..FIRST_SCORE => format!("HINCRBY balances {account} {amount}"),
        FIRST_SCORE..FIRST_STRING => format!("ZINCRBY scores {amount} {account}"),
        _ => format!("INCRBY balance{account} {amount}"),
    }
}

fn fill(album: u64, len: u64, number: usize) -> String {
    let all =
        |before: fn(u64) -> String| joined(0..len, |at| format!("{}{number}.{at}", before(at)));
    match AlbumKind::of(album) {
        AlbumKind::List => format!("RPUSH album{album} {}", all(|_| String::new())),
        AlbumKind::Hash => format!("HSET album{album} {}", all(|at| format!("{at} "))),
        AlbumKind::SortedSet => format!("ZADD album{album} {}", all(|at| format!("{at} "))),
        AlbumKind::Set => format!("SADD album{album} {}", all(|_| String::new())),
    }
}

fn shrink(album: u64, count: u64) -> String {
    match AlbumKind::of(album) {
        AlbumKind::List => format!("LTRIM album{album} 0 {}", count - 1),
        AlbumKind::Hash => {
            let fields = joined(count..MAX_ALBUM + 1, |at| at.to_string());
            format!("HDEL album{album} {fields}")
        }
        AlbumKind::SortedSet => format!("ZREMRANGEBYSCORE album{album} {count} +inf"),
        AlbumKind::Set => format!("SPOP album{album} {count}"),
    }
}

fn look(section: Section) -> Vec<String> {
    let plain = |number: u64| number.to_string();
    match section {
        Section::Queues => vec!["LRANGE queue1 0 -1".into(), "LRANGE queue0 0 -1".into()],
        Section::Bank => vec![
            "SMEMBERS transfers".into(),
            format!("HMGET balances {}", joined(0..FIRST_SCORE, plain)),
            format!("ZMSCORE scores {}", joined(FIRST_SCORE..FIRST_STRING, plain)),
            format!("MGET {}", joined(FIRST_STRING..ACCOUNTS, |at| format!("balance{at}"))),
        ],
        Section::Counters => vec![
            format!("MGET {}", joined(0..STRING_COUNTERS, counter_key)),
            format!("HMGET counters {}", joined(STRING_COUNTERS..COUNTERS, plain)),
        ],
        Section::Marks => ["SCARD marks", "BITCOUNT bits", "PFCOUNT sketch"].map(Into::into).into(),
        Section::LongValues => vec!["GET long".into(), "HGET fields long".into()],
        Section::Album(album) => vec![match AlbumKind::of(album) {
            AlbumKind::List => format!("LRANGE album{album} 0 -1"),
            AlbumKind::Hash => format!("HVALS album{album}"),
            AlbumKind::SortedSet => format!("ZRANGE album{album} 0 -1"),
            AlbumKind::Set => format!("SMEMBERS album{album}"),
        }],
    }
}

impl BankTransfer {
    fn requests(self, number: usize) -> Vec<Request> {
        let lines = [
            credit(self.from, -self.amount),
            credit(self.to, self.amount),
            format!("SADD transfers {number}"),
        ];
        match self.is_script {
            true => vec![vec!["EVAL".into(), lines.join("\n").into(), "0".into()]],
            false => lines.iter().map(|line| request(line)).collect(),
        }
    }
}

impl Intent {
    /// The database that it needs.
    #[must_use]
    pub fn db(self) -> u8 {
        match self {
            Self::Fill(..)
            | Self::Shrink(..)
            | Self::Remove(_)
            | Self::Expire(..)
            | Self::Rename(_)
            | Self::Copy(_)
            | Self::Flush
            | Self::SetLong
            | Self::PatchLong
            | Self::SetLongField
            | Self::Look(Section::Album(_) | Section::LongValues) => ALBUM_DB,
            Self::Burden(_) | Self::Relieve(_) | Self::Weigh(_) => BALLAST_DB,
            _ => 0,
        }
    }

    /// Whether it needs no memory, so that a full master or a quota must not refuse it.
    #[must_use]
    pub fn needs_no_memory(self) -> bool {
        use Intent::{Count, Flush, GetSide, Look, Pop, Relieve, Remove, Shrink};
        matches!(
            self,
            Self::Fields(_, FieldIntent::List)
                | Pop(..)
                | Shrink(..)
                | Remove(_)
                | Flush
                | Relieve(_)
                | Count(_)
                | GetSide(_)
                | Look(_)
        )
    }

    /// Its requests, as the command with this number. Several make a `MULTI`.
    #[must_use]
    pub fn requests(self, number: usize) -> Vec<Request> {
        let other = |album: u64| (album + ALBUM_KINDS) % ALBUMS;
        let words = |count: usize| format!("{number:08}").repeat(count);
        let lines = match self {
            Self::Transfer(transfer) => return transfer.requests(number),
            Self::Fields(hash, intent) => return vec![intent.request(hash, number)],
            Self::Look(section) => look(section),
            Self::Fill(album, len) => vec![format!("DEL album{album}"), fill(album, len, number)],
            Self::Push(count) => {
                let elements = joined(0..count, |at| format!("{number}.{at}"));
                vec![format!("RPUSH queue0 {elements}")]
            }
            Self::Pop(queue, count) => vec![format!("LPOP queue{queue} {count}")],
            Self::Move => vec!["LMOVE queue0 queue1 LEFT RIGHT".into()],
            Self::Add(counter) => vec![on_counter(counter, "INCRBY", "HINCRBY") + " 1"],
            Self::Count(counter) => vec![on_counter(counter, "GET", "HGET")],
            Self::Swap(counter, new) => {
                vec![format!("{} {new}", on_counter(counter, "SET", "HSET"))]
            }
            Self::SetSide(side) => vec![format!("SET side{side} {number}")],
            Self::GetSide(side) => vec![format!("GET side{side}")],
            Self::Shrink(album, count) => vec![shrink(album, count)],
            Self::Remove(album) => vec![format!("DEL album{album}")],
            Self::Expire(album, after) => vec![format!("PEXPIRE album{album} {after}")],
            Self::Rename(album) => vec![format!("RENAME album{album} album{}", other(album))],
            Self::Copy(album) => vec![format!("COPY album{album} album{} REPLACE", other(album))],
            Self::Flush => vec!["FLUSHDB".into()],
            Self::Burden(key) => vec![format!("SET ballast{key} {}", "-".repeat(BALLAST_BYTES))],
            Self::Weigh(key) => vec![format!("EXISTS ballast{key}")],
            Self::Mark => {
                let mark = number % MARKS;
                vec![
                    format!("SADD marks {mark}"),
                    format!("BITFIELD bits SET u1 {mark} 1"),
                    format!("PFADD sketch {mark}"),
                ]
            }
            Self::SetLong => vec![format!("SET long {}", words(LONG_WORDS))],
            Self::PatchLong => vec![format!(
                "SETRANGE long {} {}",
                8 * PATCHED_WORDS.start,
                words(PATCHED_WORDS.len())
            )],
            Self::SetLongField => vec![format!("HSET fields long {}", words(LONG_WORDS))],
            Self::Relieve(key) => vec![format!("DEL ballast{key}")],
        };
        lines.iter().map(|line| request(line)).collect()
    }
}
