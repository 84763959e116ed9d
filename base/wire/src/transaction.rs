//! Transactions: the requests of clients, the records that masters log, and the votes that they
//! exchange (`docs/design/transactions.md`).
//!
//! If a client dies during its commit, the masters of its keys must find each other to end it. A
//! list of all keys in every lock would take quadratic space. So one key, the *primary*, names all
//! others as its *peers*, and they name only the primary. With three keys and the first rpc id 40:
//!
//! ```text
//!  index         rpc id   peers
//!  0 (primary)   40       1, 2
//!  1             41       0
//!  2             42       0
//! ```
//!
//! A lock and a commit record are objects of the table's [shadow](TableId::shadow). They have the
//! hash of the key that they are about, so they are cleaned, replayed and moved like its object.
//! ```text
//!  record key  hash u64 | kind u8 | client u64 | first rpc u64 | index u16
//!  lock        seen u64 | deadline u64 | growth u32 | counter u8 | key_len u16 | key | intent
//!  commit      the peers of its lock
//!  intent      change u8 | index u16 | peers u16 | peers * (table u32 | hash u64) | value
//!  priority    ticket u64 | age in microseconds u32
//!  prepare     priority | [flags u8, if its highest bit is set] | [grace in microseconds u32] | intent
//!  watch       priority | hold in microseconds u32 | mode u4 (high bits) | purpose u4
//! ```

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::bytes::Reader;
use crate::limits::{
    COMMIT_WINDOW_KEYS, MAX_GROUP, MAX_KEY, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_KEYS, MAX_VALUE,
};
use crate::{ClientId, KeyHash, LogPosition, RpcId, TableId, Version, WallTime};

const PARTICIPANT_LEN: usize = 12;
/// Bytes of peers that fit beside the longest value. Further peers reduce the space for the value.
const PEERS_BESIDE_VALUE: usize = COMMIT_WINDOW_KEYS * PARTICIPANT_LEN;
/// The maximum bytes of a prepare or a lock besides the key and the longest value.
pub const MAX_INTENT_HEADER: usize = 64 + PEERS_BESIDE_VALUE;
/// The longest value of a lock.
pub const MAX_LOCK: usize = MAX_INTENT_HEADER + MAX_KEY + MAX_VALUE;
const _: () = assert!(MAX_LOCK + 1_024 <= MAX_GROUP);
const _: () = assert!(MAX_TRANSACTION_KEYS - 1 <= u16::MAX as usize);
// With more keys than a window, the shortest value leaves room for all peers.
const _: () = assert!(
    MAX_TRANSACTION_KEYS * PARTICIPANT_LEN + MAX_TRANSACTION_BYTES / COMMIT_WINDOW_KEYS < MAX_VALUE
);

/// One commit. The prepare of its participant `n` has the rpc id `first + n`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransactionId {
    pub client: ClientId,
    /// The rpc id of the first prepare.
    pub first: RpcId,
}

/// A key of a transaction, with enough information to find its master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Participant {
    /// The key's table.
    pub table: TableId,
    pub hash: KeyHash,
    pub transaction: TransactionId,
    /// The key's position in the transaction. 0 is the primary.
    pub index: u16,
}

impl Participant {
    /// The rpc id of its prepare.
    #[must_use]
    pub fn rpc(&self) -> RpcId {
        RpcId(self.transaction.first.0.saturating_add(self.index.into()))
    }

    /// The key of one of its records.
    #[must_use]
    pub fn key(&self, kind: RecordKind) -> RecordKey {
        let mut key = [0; 27];
        key[..8].copy_from_slice(&self.hash.0.to_le_bytes());
        key[8] = kind as u8;
        key[9..17].copy_from_slice(&self.transaction.client.0.to_le_bytes());
        key[17..25].copy_from_slice(&self.transaction.first.0.to_le_bytes());
        key[25..].copy_from_slice(&self.index.to_le_bytes());
        key
    }

    /// The participant and the kind of the record with this key. `table` may be the shadow.
    #[must_use]
    pub fn of_key(table: TableId, key: &[u8]) -> Option<(Self, RecordKind)> {
        let mut reader = Reader(key);
        let hash = KeyHash(reader.u64().ok()?);
        let kind = match reader.u8().ok()? {
            1 => RecordKind::Lock,
            2 => RecordKind::Commit,
            _ => return None,
        };
        let participant = Self {
            table: table.base(),
            hash,
            transaction: TransactionId {
                client: ClientId(reader.u64().ok()?),
                first: RpcId(reader.u64().ok()?),
            },
            index: reader.u16().ok()?,
        };
        reader.is_empty().then_some((participant, kind))
    }

    /// The participants in `peers`: all others for the primary, and else the primary.
    pub fn peers(self, peers: &[u8]) -> impl Iterator<Item = Self> {
        // Indexes are not stored: the primary's peers count from 1, and any other key's peer is 0.
        let indexed =
            (u16::from(self.index == 0)..=u16::MAX).zip(peers.as_chunks::<PARTICIPANT_LEN>().0);
        indexed.filter_map(move |(index, peer)| {
            let mut reader = Reader(peer);
            let table = TableId(reader.u32().ok()?);
            let hash = KeyHash(reader.u64().ok()?);
            Some(Self { table, hash, index, ..self })
        })
    }
}

/// Appends one peer to the peers of an [`Intent`].
pub fn write_peer(peers: &mut Vec<u8>, table: TableId, hash: KeyHash) {
    peers.extend_from_slice(&table.0.to_le_bytes());
    peers.extend_from_slice(&hash.0.to_le_bytes());
}

pub type RecordKey = [u8; 27];

/// The kind of record that a master keeps for a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum RecordKind {
    /// The participant has voted yes, and waits for the decision.
    Lock = 1,
    /// The participant has committed, and a peer may still request its vote.
    Commit = 2,
}

/// The change that a transaction makes to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Change {
    /// Nothing. Several transactions may hold such a lock.
    Read = 0,
    /// Sets value and deadline.
    Write = 1,
    /// Sets the value.
    WriteKeepingTtl = 2,
    /// Removes the object.
    Remove = 3,
}

impl Change {
    #[must_use]
    pub fn from_code(code: u8) -> Option<Self> {
        [Self::Read, Self::Write, Self::WriteKeepingTtl, Self::Remove]
            .get(usize::from(code))
            .copied()
    }

    /// Whether it gives the key a new object.
    #[must_use]
    pub fn writes(self) -> bool {
        matches!(self, Self::Write | Self::WriteKeepingTtl)
    }
}

/// The change that a prepare requests, with its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intent<'a> {
    pub change: Change,
    /// The key's position in the transaction. 0 is the primary.
    pub index: u16,
    /// The encoded participants that this key knows, which [`Participant::peers`] reads.
    pub peers: &'a [u8],
    /// The new value.
    pub value: &'a [u8],
}

impl<'a> Intent<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        out.push(self.change as u8);
        out.extend_from_slice(&self.index.to_le_bytes());
        out.extend_from_slice(&((self.peers.len() / PARTICIPANT_LEN) as u16).to_le_bytes());
        out.extend_from_slice(self.peers);
        out.extend_from_slice(self.value);
    }

    /// Reads an intent that fills all of `reader`.
    #[must_use]
    pub fn read(mut reader: Reader<'a>) -> Option<Self> {
        let change = Change::from_code(reader.u8().ok()?)?;
        let index = reader.u16().ok()?;
        let count = usize::from(reader.u16().ok()?);
        let peers = reader.take(count * PARTICIPANT_LEN).ok()?;
        // Every key but the primary has exactly one peer, and only a write has a value.
        let fits = peers.len() + reader.0.len() <= PEERS_BESIDE_VALUE + MAX_VALUE
            && (index == 0 || count == 1)
            && reader.0.len() <= MAX_VALUE * usize::from(change.writes());
        fits.then_some(Self { change, index, peers, value: reader.0 })
    }
}

/// The value of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock<'a> {
    /// The version of the key's object when it was locked; 0 if there was none.
    pub seen: Version,
    /// The deadline of the new object.
    pub expiry: Option<WallTime>,
    /// The bytes that it holds of the table's quota.
    pub growth: u32,
    /// Whether the new value is a counter.
    pub counter: bool,
    /// The locked key.
    pub key: &'a [u8],
    /// The change to apply on commit.
    pub intent: Intent<'a>,
}

impl<'a> Lock<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.seen.0.to_le_bytes());
        // 0 stands for no deadline.
        out.extend_from_slice(&self.expiry.map_or(0, |at| at.0.max(1)).to_le_bytes());
        out.extend_from_slice(&self.growth.to_le_bytes());
        out.push(self.counter.into());
        out.extend_from_slice(&(self.key.len() as u16).to_le_bytes());
        out.extend_from_slice(self.key);
        self.intent.write(out);
    }

    #[must_use]
    pub fn read(value: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(value);
        let seen = Version(reader.u64().ok()?);
        let deadline = reader.u64().ok()?;
        let growth = reader.u32().ok()?;
        let counter = reader.u8().ok()? != 0;
        let key_len = reader.u16().ok()?;
        let lock = Self {
            seen,
            expiry: (deadline != 0).then_some(WallTime(deadline)),
            growth,
            counter,
            key: reader.take(key_len.into()).ok()?,
            intent: Intent::read(reader)?,
        };
        let fits = key_len > 0 && (!counter || lock.intent.value.len() == size_of::<i64>());
        fits.then_some(lock)
    }
}

/// A transaction's priority among those that contend for the same keys. The oldest goes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Priority {
    /// See [`Priority::ticket`]. It is the same in all attempts. 0: the transaction has reserved
    /// nothing.
    pub ticket: u64,
    /// The time since its first attempt began.
    pub age: Duration,
}

fn write_micros(out: &mut Vec<u8>, time: Duration) {
    let micros = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
    out.extend_from_slice(&micros.to_le_bytes());
}

/// The random bits of a ticket.
const TICKET_BITS: u32 = 12;

impl Priority {
    /// The ticket of a transaction that began at this time of its client's clock.
    #[must_use]
    pub fn ticket(began: WallTime, random: u64) -> u64 {
        // The time is in the high bits, so older tickets are lower. 0 would mean no ticket.
        (began.0 << TICKET_BITS | random >> (64 - TICKET_BITS)).max(1)
    }

    /// The time in its ticket.
    #[must_use]
    pub fn began(&self) -> Option<WallTime> {
        (self.ticket != 0).then_some(WallTime(self.ticket >> TICKET_BITS))
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.ticket.to_le_bytes());
        write_micros(out, self.age);
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self {
            ticket: reader.u64().ok()?,
            age: Duration::from_micros(reader.u32().ok()?.into()),
        })
    }
}

/// Estimates the memory of `objects` objects, whose keys and values have `payload` bytes together.
/// Clients and masters use it to decide whether a transaction adds data.
#[must_use]
pub const fn weight(objects: u64, payload: u64) -> u64 {
    /// The longest header of an entry, and a slot in the hash index.
    const OBJECT_OVERHEAD: u64 = 48;
    objects * OBJECT_OVERHEAD + payload
}

/// A client's claim that a whole transaction adds no data. A master sees only a part and cannot
/// verify the claim, so it admits only a bounded amount on that basis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shrinks {
    /// All its changes together add no data.
    pub memory: bool,
    /// Its changes in the table of this key add no data.
    pub table: bool,
}

/// The flags of a prepare. The first byte of an intent never has the highest bit.
const HAS_FLAGS: u8 = 0x80;
const SHRINKS_MEMORY: u8 = 1;
const SHRINKS_TABLE: u8 = 2;
const COMMITS: u8 = 4;
const HAS_GRACE_PERIOD: u8 = 8;
const FAST: u8 = 16;
const ADDS: u8 = 32;

/// The value in the answer to a prepare that votes yes before its lock is synced. A
/// [`Decision::Confirm`] must follow.
pub const UNSYNCED_VOTE: &[u8] = &[1];

/// The value of a prepare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prepare<'a> {
    pub priority: Priority,
    /// Whether the transaction adds no data.
    pub shrinks: Shrinks,
    /// Whether the master applies the change at once, without a lock or a decision. Only a change
    /// without peers may ask for that, and `shrinks` does not count for it.
    pub commits: bool,
    /// Whether the master may answer with an [`UNSYNCED_VOTE`].
    pub is_fast: bool,
    /// Whether the intent's value is an [`Addition`](crate::data::Addition). The master computes the sum,
    /// and treats the prepare as one that writes this counter.
    pub is_add: bool,
    /// How much longer than usual the master waits before it ends the transaction by itself.
    pub grace_period: Duration,
    pub intent: Intent<'a>,
}

impl<'a> Prepare<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        self.priority.write(out);
        // The byte of flags is left out if none is set.
        if self.flags() != 0 {
            out.push(HAS_FLAGS | self.flags());
        }
        if !self.grace_period.is_zero() {
            write_micros(out, self.grace_period);
        }
        self.intent.write(out);
    }

    #[must_use]
    pub fn read(value: &'a [u8]) -> Option<Self> {
        let mut reader = Reader(value);
        let priority = Priority::read(&mut reader)?;
        // A byte with an unknown flag is left unread, and then fails as the change of the intent.
        let bits = match reader.0.first()?
            & !(SHRINKS_MEMORY | SHRINKS_TABLE | COMMITS | HAS_GRACE_PERIOD | FAST | ADDS)
        {
            HAS_FLAGS => reader.u8().ok()?,
            _ => 0,
        };
        let shrinks =
            Shrinks { memory: bits & SHRINKS_MEMORY != 0, table: bits & SHRINKS_TABLE != 0 };
        let commits = bits & COMMITS != 0;
        let grace_period = if bits & HAS_GRACE_PERIOD != 0 { reader.u32().ok()? } else { 0 };
        let grace_period = Duration::from_micros(grace_period.into());
        let intent = Intent::read(reader)?;
        let may_commit = intent.peers.is_empty() && intent.change != Change::Read;
        let is_add = bits & ADDS != 0;
        let may_add = intent.change == Change::WriteKeepingTtl;
        ((may_commit || !commits) && (may_add || !is_add)).then_some(Self {
            priority,
            shrinks,
            commits,
            is_fast: bits & FAST != 0,
            is_add,
            grace_period,
            intent,
        })
    }

    fn flags(&self) -> u8 {
        let memory = u8::from(self.shrinks.memory) * SHRINKS_MEMORY;
        let table = u8::from(self.shrinks.table) * SHRINKS_TABLE;
        let commits = u8::from(self.commits) * COMMITS;
        let grace_period = u8::from(!self.grace_period.is_zero()) * HAS_GRACE_PERIOD;
        let fast = u8::from(self.is_fast) * FAST;
        let adds = u8::from(self.is_add) * ADDS;
        memory | table | commits | grace_period | fast | adds
    }
}

/// Why a transaction watches a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum WatchPurpose {
    /// The answer has the object.
    #[default]
    Read = 0,
    /// The answer has no value, and the reservation ends.
    Validate = 1,
    /// The answer has the value's length as a `u32`, instead of the value.
    Measure = 2,
    /// The answer has [`ReadDates`](crate::data::ReadDates) before the value.
    Date = 3,
    /// The answer has the object even if it is locked, and eviction does not count that as a use.
    Peek = 4,
    /// The answer is the master's wall clock, as a `u64` of microseconds since 1970. The key only selects
    /// the master.
    Clock = 5,
}

/// How a transaction uses a key. That decides with whom it can share the key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum UseMode {
    /// It reads and changes the key, or locks it for a change.
    #[default]
    Exclusive = 0,
    /// It only reads the key.
    Shared = 1,
    /// It changes the key in one step, and has not read it. An add is such a change.
    Blind = 2,
}

impl UseMode {
    pub const ALL: [Self; 3] = [Self::Exclusive, Self::Shared, Self::Blind];

    /// Whether one of two such transactions must go before the other.
    #[must_use]
    pub fn excludes(self, other: Self) -> bool {
        self != other || self == Self::Exclusive
    }
}

/// The value of a watch: a read that a transaction can validate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watch {
    /// With a ticket, the read waits for its turn and reserves the key.
    pub priority: Priority,
    /// The duration of the reservation.
    pub hold: Duration,
    /// The mode of the reservation. Below cluster version 20 it must be exclusive, because masters
    /// would take the watch for a validation.
    pub mode: UseMode,
    /// Selects the contents of the answer.
    pub purpose: WatchPurpose,
}

impl Watch {
    /// Encodes a watch that reserves nothing.
    #[must_use]
    pub const fn unreserved(purpose: WatchPurpose) -> [u8; 17] {
        let mut bytes = [0; 17];
        bytes[16] = purpose as u8;
        bytes
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        self.priority.write(out);
        write_micros(out, self.hold);
        out.push((self.mode as u8) << 4 | self.purpose as u8);
    }

    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        let mut reader = Reader(value);
        let priority = Priority::read(&mut reader)?;
        let hold = Duration::from_micros(reader.u32().ok()?.into());
        let codes = reader.u8().ok()?;
        let watch = Self {
            priority,
            hold,
            mode: *UseMode::ALL.get(usize::from(codes >> 4))?,
            purpose: match codes & 0xf {
                0 => WatchPurpose::Read,
                2 => WatchPurpose::Measure,
                3 => WatchPurpose::Date,
                4 => WatchPurpose::Peek,
                5 => WatchPurpose::Clock,
                _ => WatchPurpose::Validate,
            },
        };
        reader.is_empty().then_some(watch)
    }
}

/// The value of a decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Decision {
    /// All have voted yes: apply the change, and unlock.
    Commit = 1,
    /// One has voted no: unlock.
    Abort = 2,
    /// No peer is locked: drop the commit record.
    Forget = 3,
    /// All have voted yes: answer when the lock is synced, and reject if it is gone.
    Confirm = 4,
}

impl Decision {
    #[must_use]
    pub fn read(value: &[u8]) -> Option<Self> {
        let all = [Self::Commit, Self::Abort, Self::Forget, Self::Confirm];
        all.into_iter().find(|decision| value == [*decision as u8])
    }
}

/// The state of a participant on its master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Vote {
    /// The participant has voted yes, and knows no decision.
    Locked,
    /// The participant has committed.
    Committed,
    /// The participant has no record, and will never be locked.
    Gone,
    /// This master does not serve it.
    Elsewhere,
}

/// The answer to a list of participants, which one master sends to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Votes {
    /// The votes, in the order of the list. `None`: retry.
    pub votes: Vec<Option<Vote>>,
    /// The votes count once this master's log is durable up to here.
    pub at: LogPosition,
    /// The log is durable up to here.
    pub durable: LogPosition,
}
