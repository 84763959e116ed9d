//! Orders from the leading coordinator to a server. Every order carries the ballot; a server
//! refuses an order with a lower ballot than it has seen. Orders are resent until they are
//! confirmed, so they must be idempotent.

use serde::{Deserialize, Serialize};

use crate::attempts::AttemptId;
use crate::certificate::{Certificate, CertificateKey};
use crate::checkup::{Checkup, Vitals};
use crate::clients::EndedClients;
use crate::coordinator::{BackupStats, ListChanges, MasterStats, ServerList};
use crate::copies::CopyCount;
use crate::hash::KeyHash;
use crate::ids::{
    Ballot, ListVersion, LogPosition, MapVersion, ReplicationEpoch, SegmentId, ServerId, TableId,
    Version,
};
use crate::mirror::{MirrorPart, MirrorProgress};
use crate::moves::Move;
use crate::placement::{GrowthLimits, MasterLoad};
use crate::standby::{Absorbing, AdoptedLog};

/// A tablet that a master is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TabletGrant {
    pub table: TableId,
    /// First hash.
    pub first: KeyHash,
    /// Last hash, inclusive.
    pub last: KeyHash,
}

impl TabletGrant {
    /// The parts of this range before and after `other`, which overlaps it.
    pub fn without(self, other: &Self) -> impl Iterator<Item = Self> + use<> {
        let before = (self.first < other.first).then(|| (self.first, KeyHash(other.first.0 - 1)));
        let after = (other.last < self.last).then(|| (KeyHash(other.last.0 + 1), self.last));
        let ends = before.into_iter().chain(after);
        ends.map(move |(first, last)| Self { first, last, ..self })
    }
}

/// Where a crashed master's log ends: decided once, before anything of it is replayed (rule `plan-before-replay`).
/// Any replica of the segment that is at least as long has these bytes at its front.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    /// The last head that recovery uses. Its digest names every other segment.
    pub segment: SegmentId,
    /// The bytes of that head that recovery uses.
    pub length: u32,
    /// The replication epoch that the certificate names. 0: the segment is closed, since one of its
    /// backups had closed it already, or since an operator has given up what came after.
    pub epoch: ReplicationEpoch,
    /// The certificate of those bytes, for an open head or a closed segment.
    pub certificate: Certificate,
}

impl LogEnd {
    /// Nothing is left of the log, and an operator has accepted that.
    pub const NOTHING: Self = Self {
        segment: SegmentId(0),
        length: 0,
        epoch: ReplicationEpoch(0),
        certificate: Certificate::NONE,
    };

    /// Whether the log ends with a closed segment.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.epoch == ReplicationEpoch(0)
    }
}

/// A tablet that is to be recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostTablet {
    /// The tablet.
    pub range: TabletGrant,
    /// The crashed owner's log position when it took the tablet over. Earlier entries for the
    /// tablet are ignored (rule `ignore-entries-before-takeover`).
    pub takeover: LogPosition,
}

/// A tablet that this server has recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredTablet {
    /// The tablet.
    pub range: TabletGrant,
    /// This server's log position when the tablet's replay began.
    pub takeover: LogPosition,
}

/// One partition of a crashed master's tablets, for one recovery master. All of it but
/// [`ended`](Self::ended) and [`last`](Self::last) is the same whenever an
/// order names the same [`AttemptId`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryOrder {
    /// The crashed master.
    pub master: ServerId,
    /// The key that verifies its segments. Only its recovery masters get it (rule `certify-every-segment`).
    pub key: CertificateKey,
    /// Where the log ends.
    pub end: LogEnd,
    /// Grows each time a partition is assigned.
    pub attempt: u32,
    /// The tablets to recover.
    pub tablets: Vec<LostTablet>,
    /// If an operator has accepted a loss: the segments that may be missing. What came after the
    /// end may be lost, too.
    pub given_up: Option<Vec<SegmentId>>,
    /// One page of ended client leases; each order carries the next. The crashed master may have
    /// dropped these clients' completions, so their calls must not run again. An attempt therefore
    /// finishes only after a whole round of pages. A new page does not restart the attempt.
    pub ended: EndedClients,
    /// The crashed master's last report, if the leader has it. A change does not restart the
    /// attempt.
    pub last: Option<LastReport>,
    /// Always 0. It keeps its place on the wire, where it is the length of an empty list.
    pub unused: u8,
}

impl RecoveryOrder {
    /// The id of this attempt.
    #[must_use]
    pub fn id(&self) -> AttemptId {
        AttemptId { master: self.master, attempt: self.attempt }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderCommand {
    /// Check that the server is alive.
    Probe,
    /// Serve these tablets from now on: of whatever tables, at most
    /// [`MAX_TABLETS_PER_ORDER`](crate::limits::MAX_TABLETS_PER_ORDER).
    TakeTablets(Vec<TabletGrant>),
    /// Serve nothing of these tables from now on: at most
    /// [`MAX_TABLETS_PER_ORDER`](crate::limits::MAX_TABLETS_PER_ORDER).
    DropTables(Vec<TableId>),
    /// The server list has changed.
    UpdateServers(ServerList),
    /// Replay these tablets of a crashed master. The leader repeats the order to poll for progress
    /// and to pass on updates. An attempt begins once, and fails once.
    Recover(RecoveryOrder),
    /// Serve these replayed tablets from now on; bounded as `TakeTablets`. The server refuses a
    /// tablet whose replay it no longer has, because serving it empty would lose data.
    TakeRecovered(Vec<RecoveredTablet>),
    /// [`OrderCommand::UpdateServers`] for a server whose list the leader knows.
    ChangeServers(ListChanges),
    /// To the source and the target of a move. The leader repeats the order to ask for progress.
    Move(Move),
    /// Propose ranges that take about `bytes` bytes of memory. Nothing changes.
    Offer {
        /// `u64::MAX` asks for all tablets, also the empty ones.
        bytes: u64,
        /// Whether a range may be a part of a tablet.
        may_split: bool,
    },
    /// Propose a range that is small and gets many operations. Nothing changes.
    OfferHot {
        /// The range's maximum share of this master's operations, in thousandths.
        per_mille: u16,
        /// The range's maximum size.
        bytes: u64,
    },
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused1,
    /// Merge adjacent tablets in these ranges, as far as the log allows.
    Merge(Vec<TabletGrant>),
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused2,
    /// [`OrderCommand::Recover`] with the partition's size, so the attempt need not measure the
    /// log.
    RecoverEstimated(RecoveryOrder, Estimate),
    /// Report the log's replica counts. Nothing changes.
    CountCopies,
    /// [`OrderCommand::Recover`] for a master that had adopted segments.
    RecoverWith(RecoveryOrder, Option<Estimate>, AdoptedLog),
    /// Report whether the log still needs the segments of this crashed master. Nothing changes.
    Absorb(ServerId),
    /// [`OrderCommand::Recover`] of all tablets, at the first attempt. Only then may a standby
    /// adopt segments.
    TakeOver(RecoveryOrder, Option<Estimate>),
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused3,
    /// Propose the ranges that are adopted. Nothing changes.
    OfferAdopted,
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused4,
    /// [`OrderCommand::Offer`] without the ranges of some tables.
    OfferExcept {
        /// The bytes of the ranges.
        bytes: u64,
        /// Whether the ranges may be parts of tablets.
        may_split: bool,
        /// The tables that stay.
        kept: Vec<TableId>,
    },
    /// Keep these bytes of the coordinators' journal.
    Mirror(MirrorPart),
    /// Report on links, disk and clock.
    Checkup(Checkup),
    /// Report the number, the time and the tables of the operations served.
    ReportLoad,
    /// Follow these limits until the next such order. One that slows inserts must be repeated.
    LimitGrowth(GrowthLimits),
    /// Estimate the memory that these tables take, as the [account](crate::memory::MemoryAccount) counts it.
    /// Nothing changes.
    WeighMemory(Vec<TableId>),
    /// Refuse new locks in the tables of these tablets, which are to be dropped; bounded as `TakeTablets`. The leader
    /// repeats the order until the tablets have no locks or commit records.
    CloseTablets {
        /// The takeover is zero for a new tablet that the master may not have taken yet.
        tablets: Vec<RecoveredTablet>,
        /// The version of the tablet map that has these tablets.
        map: MapVersion,
    },
    /// [`OrderCommand::DropTables`] without waiting for locks and commit records.
    DiscardTables(Vec<TableId>),
    /// Give no later write to these restored tablets a lower version than the one beside it; bounded as `TakeTablets`.
    /// The leader repeats the order until that is on the disks.
    ReserveVersions {
        tablets: Vec<(TabletGrant, Version)>,
        /// The version of the tablet map that has these tablets.
        map: MapVersion,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The leader's ballot.
    pub ballot: Ballot,
    pub command: OrderCommand,
}

/// The server's answer to an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderReply {
    /// The order is carried out, now or earlier.
    Done,
    /// To `TakeTablets` and `TakeRecovered`: the takeover position of each tablet, in the order of
    /// the grants. `None` marks a tablet that cannot be taken; the others are taken.
    Taken(Vec<Option<LogPosition>>),
    /// The order cannot be carried out yet. The coordinator retries.
    NotReady,
    /// A higher ballot was seen.
    StaleBallot(Ballot),
    /// To `Recover`: under way.
    Recovering {
        /// Segments replayed.
        segments: u32,
        /// Segments in all; 0 while that is not known.
        of: u32,
        /// Bytes replayed.
        bytes: u64,
    },
    /// To `Recover`: replayed, and durable on all backups. Gives the log position at which each
    /// tablet's replay began, in order. The tablets are taken over at these positions.
    Recovered(Vec<LogPosition>),
    /// To `Recover`: it cannot be done here, or not with the available backups. An attempt that has
    /// begun stays failed; another one may succeed.
    CannotRecover(String),
    /// To `Recover`: no available replica of these segments matches the log's digest. All other
    /// segments were verified. The attempt has failed.
    CannotProve {
        /// In order, as many of them as can be given up: at most
        /// [`MAX_GIVEN_UP`](crate::limits::MAX_GIVEN_UP).
        segments: Vec<SegmentId>,
        /// An explanation for the operator.
        why: String,
    },
    /// To `Recover`: the log's live data does not fit in memory. Nothing was appended; the attempt
    /// has failed.
    NoRoom {
        /// Bytes needed in log and index.
        needs: u64,
        /// Bytes available.
        room: u64,
    },
    /// To `Move`: in progress, with the bytes that have arrived. After a commit: the source still
    /// sweeps.
    Moving(u64),
    /// To `Move`: the target has everything, on disks too. It will not fail any more.
    Moved {
        /// The target's log position when the move began.
        takeover: LogPosition,
        /// Bytes that have arrived.
        bytes: u64,
    },
    /// To `Move`: it should be aborted, for this reason.
    CannotMove(String),
    /// To `Offer`, `OfferHot` and `OfferAdopted`.
    Offered(Vec<TabletGrant>),
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused1,
    /// To `Merge`.
    Merged {
        /// The master's tablets in these ranges, with their takeovers.
        tablets: Vec<RecoveredTablet>,
        /// The master's log position at the merge.
        at: LogPosition,
    },
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused2,
    /// To `CountCopies`.
    Copies(CopyCount),
    /// To `Recover`: as `Recovered`, but this master's log needs segments of the crashed master.
    Adopted(Vec<LogPosition>),
    /// To `Absorb`: the log still needs them. Otherwise the answer is `Done`.
    Absorbing(Absorbing),
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused3,
    /// Nobody sends this. It keeps the numbers of the later variants.
    Unused4,
    /// To `Mirror`.
    Mirrored(MirrorProgress),
    /// To `Mirror`: the server has acted on a decision that the leader's lineage has lost, and stops.
    Diverged,
    /// To `Checkup`.
    Vitals(Vitals),
    /// To `ReportLoad`.
    Load(MasterLoad),
    /// To `Checkup`, if real work does not get through to these peers, each with the reason.
    VitalsWithFaults(Box<Vitals>, Vec<(ServerId, String)>),
    /// The same, with or without faults, from a backup whose directory is lost.
    VitalsWithoutDirectory(Box<Vitals>, Vec<(ServerId, String)>),
    /// To `WeighMemory`.
    WeighedMemory {
        /// The bytes of each table.
        tables: Vec<u64>,
        /// What all objects took at that time. A heartbeat with another figure outdates the answer.
        taken: u64,
    },
    /// To `CloseTablets`: the tablets that have no lock or commit record, and will get none. To `ReserveVersions`: the
    /// tablets whose reservation is synced.
    Prepared(Vec<TabletGrant>),
    /// To `DropTables` and `DiscardTables`, from cluster version 20 on: as `Done`, with the master's safe version.
    Dropped(Version),
}

/// The last statistics of a crashed master's log, from at most a few hundred milliseconds before
/// the crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastReport {
    /// Bytes of the tombstones that its objects may need.
    pub reserved: u64,
    pub objects: u64,
    /// Bytes that may be unused at the ends of segments that hold them.
    pub unused: u64,
}

/// A partition's share of the live data in its crashed master's last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// Bytes of memory, with the index and a margin.
    pub bytes: u64,
    pub objects: u64,
}

/// A server's answer to a status request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerStatus {
    pub server: ServerId,
    /// The version of its server list.
    pub list: ListVersion,
    /// Its master's figures.
    pub master: Option<MasterStats>,
    /// Its backup's figures.
    pub backup: Option<BackupStats>,
    /// The number of tablets that it serves.
    pub tablets: usize,
    /// The bytes of keys and values that it has of the table in the request, if that names one.
    pub table_bytes: Option<u64>,
}
