//! The coordinator's answers and refusals.

use serde::{Deserialize, Serialize};

use super::{
    ClusterStatus, Domain, FailureReport, GroupCounters, Headroom, ListChanges, LossRecord,
    MappedTable, PowerLoss, ServerList, Settings, TabletMap,
};
use crate::access::Rights;
use crate::attempts::HeldAttempt;
use crate::certificate::CertificateKey;
use crate::checkup::{CheckupDetails, CheckupReport};
use crate::clients::EndedClients;
use crate::copies::{CopyCount, Redundancy};
use crate::ids::MoveId;
use crate::ids::{Ballot, ClusterId, ServerId, TableId};
use crate::indexes::Indexes;
use crate::lease::{ClientLease, Secrets};
use crate::moves::MovesReport;
use crate::placement::Placement;
use crate::version::ProtocolVersion;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// What [`Answer::with_whole_list`] makes of `EnlistedWithDomains`. No coordinator sends it.
    Enlisted {
        /// The new identity.
        server: ServerId,
        cluster: ClusterId,
        /// The key that verifies the new master's replicas. The server keeps it secret (rule `certify-every-segment`).
        key: CertificateKey,
        secrets: Secrets,
        /// The cluster's constants.
        settings: Settings,
        list: ServerList,
    },
    /// To `Heartbeat`, if the server has the newest list that it may know.
    Heard {
        /// Set only by [`Answer::with_whole_list`].
        list: Option<ServerList>,
        /// To a master without backups (k = 0): the master lease, microseconds (rule `leases-allow-for-drift`). The
        /// master counts it from when it sent the report, the coordinator from when it came. 0:
        /// none.
        lease_us: u32,
        /// The requested page of ended client leases, or the first page after the last.
        ended: EndedClients,
        /// The reported attempts whose tablets will never be taken over.
        over: Vec<HeldAttempt>,
    },
    /// To `RecordEpoch`: recorded; acknowledgements may go on.
    EpochRecorded,
    /// To `Suspect`, `RenewClientLease`, `CloseClientLease`, `HoldCrashes` and, once it is decided,
    /// `ReplaceCoordinator`, `AcceptLoss`, `Block`, `RaiseVersion`, `RenameTables`, `SetDomain`,
    /// `SetDraining`, `SetBalancing`, `BalanceOnce`, `SetIndex` and `SetDirectory`. Also to
    /// `SilentPeers`, `Standbys`, `Leaving` and `Recheck`.
    Noted,
    /// To `OpenClientLease`.
    ClientLease {
        lease: ClientLease,
        /// The lease's duration without renewal, in microseconds.
        lease_us: u64,
    },
    /// To `CreateTable`.
    Table(MappedTable),
    /// To `DropTable`, and to `ReplaceTables` if that has waited for a drop; otherwise it gets `Noted`.
    Dropped,
    /// To `Map`: `None` when the requester has the newest.
    Map(Option<TabletMap>),
    /// To `Servers`: `None` when the requester has the newest.
    Servers(Option<ServerList>),
    /// To `Status`.
    Status(Box<ClusterStatus>),
    /// To `Counters`.
    Counters(GroupCounters),
    /// To `ChangeAccess`: the effective rights of the scope now.
    Rights(Rights),
    Refused(Refused),
    /// The cluster version, which any coordinator sends unsolicited. It comes
    /// before the first answer on a connection, and before any answer that is given after a raise.
    ClusterVersion(ProtocolVersion),
    /// To `PowerLosses`.
    PowerLosses(Vec<PowerLoss>),
    /// To `Enlist`.
    EnlistedWithDomains {
        /// As in `Enlisted`.
        server: ServerId,
        /// As in `Enlisted`.
        cluster: ClusterId,
        /// As in `Enlisted`.
        key: CertificateKey,
        /// As in `Enlisted`.
        secrets: Secrets,
        /// As in `Enlisted`.
        settings: Settings,
        /// The whole server list.
        changes: ListChanges,
    },
    /// To `Heartbeat`, if the server list is newer than the one reported.
    HeardWithChanges {
        /// The changes since the reported list.
        changes: ListChanges,
        /// As in `Heard`.
        lease_us: u32,
        /// As in `Heard`.
        ended: EndedClients,
        /// As in `Heard`.
        over: Vec<HeldAttempt>,
    },
    /// To `Domains`: the live servers, by id.
    Domains(Vec<(ServerId, Domain)>),
    /// To `BeginMove`.
    MoveBegun(MoveId),
    /// To `Moves`.
    Moves(MovesReport),
    /// To `Indexes`.
    Indexes(Indexes),
    /// To `Copies`: the live masters that have counted their copies, by id.
    Copies(Vec<(ServerId, CopyCount)>),
    /// To `Failures`.
    Failures(FailureReport),
    /// To `Redundancy`.
    Redundancy(Redundancy),
    /// To `Together`: their names.
    Together(Vec<String>),
    /// To `EnlistAfter`: a rescue has lost that decision, so the server must keep its directory as it is.
    Diverged,
    /// To `Checkups`.
    Checkups(CheckupReport),
    /// To `Placements`, by id.
    Placements(Vec<(TableId, Placement)>),
    /// To `Checkups`, if there are details and the caller can read them.
    DetailedCheckups(CheckupReport, CheckupDetails),
    /// To `Checkups`, if several servers are absent and the caller can read their list.
    CheckupsWithAbsent {
        report: CheckupReport,
        details: CheckupDetails,
        also_absent: Vec<ServerId>,
    },
    /// To `PowerLosses`, if one of the logs was written at a cluster version whose commits did not wait for the disks,
    /// and the caller can read that.
    PowerLossesMayTear {
        losses: Vec<PowerLoss>,
        /// The cluster version at which the directories were opened.
        opened: ProtocolVersion,
    },
    /// To `Successor`: `None` if the table still exists, or it or its successor was dropped.
    Successor(Option<TableId>),
    /// To `Headroom`: `None` while the leader cannot tell, as during a recovery.
    Headroom(Option<Headroom>),
    /// To `LossRecords`, by master.
    LossRecords(Vec<LossRecord>),
    /// To `Directories`, by server. Of very many, only those of the newest servers are listed.
    Directories(Vec<(ServerId, String)>),
}

impl Answer {
    /// The lowest version that this build speaks, and that has this answer.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            Self::LossRecords(_) | Self::Directories(_) => ProtocolVersion::V20,
            _ => ProtocolVersion::OLDEST,
        }
    }

    /// Replaces the list changes in this answer by the whole server list, for a server that has the
    /// list `known`. Changes that do not apply are left out.
    #[must_use]
    pub fn with_whole_list(self, known: &ServerList) -> Self {
        match self {
            Self::EnlistedWithDomains { server, cluster, key, secrets, settings, changes } => {
                Self::Enlisted {
                    server,
                    cluster,
                    key,
                    secrets,
                    settings,
                    list: changes.applied_to(known).unwrap_or_default(),
                }
            }
            Self::HeardWithChanges { changes, lease_us, ended, over } => {
                Self::Heard { list: changes.applied_to(known), lease_us, ended, over }
            }
            other => other,
        }
    }
}

/// The coordinators, according to their leader. Replaces any earlier list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFacts {
    /// Grows with each change of the members.
    pub generation: u32,
    /// Where the members may be reached; at most
    /// [`MAX_COORDINATORS`](crate::limits::MAX_COORDINATORS).
    pub coordinators: Vec<String>,
}

/// An answer with the ballot under which it was given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// The leader's ballot.
    pub ballot: Ballot,
    pub answer: Answer,
    /// From a leader: the coordinators, unless it has sent the same list on this connection.
    pub group: Option<GroupFacts>,
}

impl Response {
    /// A response without `group`.
    #[must_use]
    pub fn new(ballot: Ballot, answer: Answer) -> Self {
        let group = None;
        Self { ballot, answer, group }
    }

    /// Sets `group`, the last field, in an encoded response.
    ///
    /// # Panics
    /// If the response has a `group` already.
    #[must_use]
    pub fn with_group(encoded: &[u8], facts: &GroupFacts) -> Vec<u8> {
        // Postcard puts no length around a struct, so its last field can be replaced by itself.
        let rest = encoded.strip_suffix(&crate::postcards::encode(&None::<GroupFacts>)[..]);
        let mut bytes = rest.expect("the response has no group yet").to_vec();
        bytes.extend(crate::postcards::encode(&Some(facts)));
        bytes
    }
}

/// Why the coordinator refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    #[error("this coordinator does not lead{}", because(why.as_deref()))]
    NotLeader {
        /// The leader's address, if known.
        leader: Option<String>,
        /// The addresses of all coordinators that this one knows.
        coordinators: Vec<String>,
        /// The cause and the remedy, if this coordinator knows that no leader can be elected.
        why: Option<String>,
    },
    #[error("no table of that name")]
    NoSuchTable,
    /// The table name is empty, is too long, or has control characters.
    #[error(
        "a table's name has 1 to {} bytes, and no control characters",
        crate::limits::MAX_TABLE_NAME
    )]
    TableName,
    /// A limit of the cluster is reached.
    #[error("limit reached: {0}")]
    Limit(String),
    /// No master is ready to own a tablet. Nothing was changed, and the sender repeats the request.
    #[error("no master is ready")]
    NoMaster,
    /// This ServerId was declared crashed: the process must stop, and may enlist under a new id.
    #[error("this server was declared crashed")]
    Crashed,
    #[error("the coordinator knows no such server, client lease or recovery")]
    Unknown,
    /// A replication epoch that is not higher than the recorded one.
    #[error("replication epoch is not above the recorded one")]
    Epoch,
    #[error("invalid request: {0}")]
    Invalid(String),
    /// A client lacks the right.
    #[error("client {user} may not {what}")]
    Denied {
        /// The client's name.
        user: String,
        /// The denied action.
        what: String,
    },
    /// The sender's role may not make this request.
    #[error("a {0} may not ask for that; it takes the certificate of another role")]
    Role(String),
    /// The name in the sender's certificate is not the one with which this server has enlisted.
    #[error(
        "server {server} has a certificate with the name {name:?}: a process that acts as this \
         server or uses its directory needs the same name"
    )]
    Named {
        server: ServerId,
        /// The name in its certificate; empty if it has none.
        name: String,
    },
    /// The sender has a copy of the directory of a server that still runs.
    #[error(
        "this server's directory is that of server {server}, which runs at {address}: two servers \
         cannot use copies of one directory. Stop that one first, or start this one with an empty \
         directory"
    )]
    Claimed {
        /// The running server.
        server: ServerId,
        address: String,
    },
    /// To `RaiseVersion`: these processes are too old, or silent.
    #[error("not every process is upgraded: {0}")]
    NotUpgraded(String),
    /// To `SetIndex`: the index to drop does not exist.
    #[error("no index of that name")]
    NoSuchIndex,
    /// To `SetIndex`: the name or the field is invalid, or the name is taken.
    #[error("{0}")]
    Index(String),
}

fn because(why: Option<&str>) -> String {
    why.map(|why| format!(": {why}")).unwrap_or_default()
}
