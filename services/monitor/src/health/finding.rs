//! The findings of health checks, with their kinds and severities.

use std::fmt;

use ramkeep_wire::ServerId;

/// One problem. It prints as its text, followed by a colon and its remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Its kind, which also names its [check](Concern::check).
    pub concern: Concern,
    pub severity: Severity,
    pub text: String,
    /// The recommended action, unless the text names it or waiting is enough.
    pub remedy: Option<String>,
    /// If the data is at risk, a short sentence for `top` and the dashboard. Findings may share it.
    pub risk: Option<String>,
    /// The server on whose machine the fault lies.
    pub server: Option<ServerId>,
    /// The server whose directory the remedy would give up.
    pub(super) gives_up_directory: Option<ServerId>,
    /// If a lack of servers causes the finding, its short form for `doctor`. See [`super::brief`].
    pub(super) effect: Option<String>,
    /// The kinds of findings that say the same, so that `doctor` omits this one beside any of them.
    pub(super) repeats: &'static [Concern],
}

impl Finding {
    pub(super) fn new(concern: Concern, severity: Severity, text: impl Into<String>) -> Self {
        Self {
            concern,
            severity,
            text: text.into(),
            remedy: None,
            risk: None,
            server: None,
            gives_up_directory: None,
            effect: None,
            repeats: &[],
        }
    }

    pub(super) fn remedy(self, remedy: &str) -> Self {
        Self { remedy: Some(remedy.to_owned()), ..self }
    }

    pub(super) fn of_server(self, server: ServerId) -> Self {
        Self { server: Some(server), ..self }
    }

    pub(super) fn giving_up_directory_of(self, server: Option<ServerId>) -> Self {
        Self { gives_up_directory: server, ..self }
    }

    pub(super) fn effect(self, text: impl Into<String>) -> Self {
        Self { effect: Some(text.into()), ..self }
    }

    pub(super) fn repeating(self, repeats: &'static [Concern]) -> Self {
        Self { repeats, ..self }
    }

    pub(super) fn risk(self, sentence: String) -> Self {
        Self { risk: Some(sentence), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}: {remedy}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A step of normal work, or the effect of another finding. `ramkeep doctor` omits it.
    Detail,
    /// Information that changes no result.
    Note,
    /// A condition that may be intended or transient.
    Warning,
    /// A condition that costs data or availability, or will.
    Problem,
}

/// The kinds of findings. Those that put data at risk come first, the most urgent at the top.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    /// A crashed master is being recovered.
    Recovery,
    /// A recovery cannot go on.
    StuckRecovery,
    /// A process cannot reach a server that runs.
    FailingLink,
    /// Servers are unfit, and the leader cannot take them out.
    LastingCut,
    /// The leader has taken out a server, which has not come back.
    TakenOut,
    /// A standby that has taken over cannot go on copying.
    StuckAdoption,
    /// A standby has taken over, and is copying the data.
    Adoption,
    /// A master has the only copy of a part of its log.
    LastCopy,
    /// So few servers run that writes get fewer copies.
    Degraded,
    /// Segments lack a copy.
    LackingCopies,
    /// Segments are corrupt in their master's memory.
    CorruptMemory,
    /// The data survives fewer losses than its servers allow.
    MisplacedCopies,
    /// All copies of a segment share a failure domain, although there are others.
    CopiesInOneDomain,
    /// Memory, frames or backups are short.
    Shortage,
    /// Memory, frames or backups would be short after a crash.
    ShortageAfterCrash,
    /// The same, in a cluster that never had enough servers to lose one.
    ShortageByDesign,
    /// A coordinator answers, but stores no decisions.
    HungJournal,
    /// The disk of a coordinator has no room for its journal to grow.
    FullJournal,
    /// The majority of the coordinators depends on one of three or more machines.
    CrowdedCoordinators,
    /// A member of the group does not follow the leader.
    LaggingCoordinator,
    /// A process that the leader lists does not answer.
    NoAnswer,
    /// A server has crashed, and no other has taken its place.
    DeadServer,
    /// A coordinator that is no member does not answer. The cluster does not depend on it.
    AbsentLearner,
    /// A coordinator that is no member runs.
    IdleLearner,
    /// A disk is slow or has failed.
    BadDisk,
    /// A disk or a link has not been tried with success since the caller began to wait.
    Unproven,
    /// A server's clock differs from those of the others.
    StrayClock,
    /// A process has lost its data directory.
    LostFiles,
    /// A master is up, but does not serve its tablets.
    Unserved,
    /// A master has too few backups for writes.
    ReadOnly,
    /// A member of the group seems to be down.
    SilentCoordinator,
    /// A coordinator has not confirmed the latest decisions.
    CatchingUp,
    /// The group has one member, or its majority depends on one of two machines.
    SingleCoordinator,
    /// A process answers, but gives no report.
    NoReport,
    /// A process has dropped lines of its log.
    DroppedLines,
    /// A process speaks a newer version than the cluster.
    UnfinishedUpgrade,
    /// A server stays joining until its links, its disk and its clock are checked.
    Probation,
    /// Balancing avoids a server that keeps failing.
    FlappingServer,
    /// No server with a master is up.
    NoMaster,
    /// More or fewer servers are up than the caller expects.
    ServerCount,
    /// A server is joining, or has no current report.
    UnconfirmedServer,
    /// A server's stop, or another change of the server list, has not taken full effect.
    UnsettledServer,
    /// Tablets have lost their master.
    TabletsDown,
    /// Tablets are being assigned or dropped.
    TabletsChanging,
    /// The cluster keeps no replicas.
    SingleCopy,
    /// A large master has no ready standby.
    NoStandby,
    /// A process may open too few files.
    FewFiles,
    /// A machine has cores for several servers, and runs one.
    IdleCores,
    /// Full servers would not fit into their machine or cgroup.
    Overcommitted,
    /// A master has little room left.
    NearlyFull,
    /// The cluster is empty, and would hold more with segments of another size.
    SegmentSize,
    /// A sorted index waits for memory.
    WaitingIndex,
    /// Replicas are in tmpfs.
    ReplicasInMemory,
    /// A backup's file system has no room for more replicas.
    FullDisk,
    /// A backup's file system has no room for all its frames.
    SmallDisk,
    /// Masters wait for a disk.
    LimitingDisk,
    /// A clock differs from the caller's.
    WrongClock,
    /// There are fewer failure domains than copies.
    FewDomains,
    /// All servers are in one failure domain.
    SingleDomain,
    /// The masters are uneven, or moves are held up.
    Imbalance,
    /// A certificate expires soon, or has expired.
    ExpiringCertificate,
    /// The cluster does not authenticate its peers.
    Insecure,
    /// A restore has left a table.
    Leftover,
}

impl Concern {
    /// The check that finds it.
    pub fn check(self) -> HealthCheck {
        match self {
            Self::LaggingCoordinator
            | Self::NoAnswer
            | Self::DeadServer
            | Self::AbsentLearner
            | Self::IdleLearner
            | Self::LostFiles
            | Self::SilentCoordinator
            | Self::CatchingUp
            | Self::SingleCoordinator
            | Self::NoReport
            | Self::DroppedLines
            | Self::UnfinishedUpgrade => HealthCheck::Processes,
            Self::FailingLink | Self::LastingCut | Self::Probation | Self::FlappingServer => {
                HealthCheck::Network
            }
            Self::Recovery
            | Self::StuckRecovery
            | Self::Unserved
            | Self::ReadOnly
            | Self::StuckAdoption
            | Self::Adoption
            | Self::NoStandby
            | Self::TakenOut
            | Self::LastCopy
            | Self::Degraded
            | Self::LackingCopies
            | Self::CorruptMemory
            | Self::NoMaster
            | Self::ServerCount
            | Self::UnconfirmedServer
            | Self::UnsettledServer
            | Self::TabletsDown
            | Self::TabletsChanging
            | Self::SingleCopy => HealthCheck::Copies,
            Self::FewFiles | Self::IdleCores => HealthCheck::Limits,
            Self::Overcommitted => HealthCheck::Memory,
            Self::Shortage
            | Self::ShortageAfterCrash
            | Self::ShortageByDesign
            | Self::NearlyFull
            | Self::SegmentSize
            | Self::WaitingIndex => HealthCheck::Room,
            Self::BadDisk
            | Self::Unproven
            | Self::HungJournal
            | Self::FullJournal
            | Self::SmallDisk
            | Self::ReplicasInMemory
            | Self::FullDisk
            | Self::LimitingDisk => HealthCheck::Disks,
            Self::WrongClock | Self::StrayClock => HealthCheck::Clocks,
            Self::MisplacedCopies
            | Self::CopiesInOneDomain
            | Self::FewDomains
            | Self::CrowdedCoordinators
            | Self::SingleDomain => HealthCheck::Domains,
            Self::Imbalance => HealthCheck::Balance,
            Self::ExpiringCertificate | Self::Insecure => HealthCheck::Certificates,
            Self::Leftover => HealthCheck::Restores,
        }
    }

    /// Whether `/readyz` fails. Normal work, such as making a table, must not fail a probe.
    pub(super) fn prevents_ready(self) -> bool {
        matches!(
            self,
            Self::LaggingCoordinator
                | Self::FailingLink
                | Self::Probation
                | Self::Recovery
                | Self::StuckRecovery
                | Self::Unserved
                | Self::ReadOnly
                | Self::TabletsDown
                | Self::UnconfirmedServer
                | Self::Adoption
                | Self::LackingCopies
                | Self::Shortage
                | Self::ShortageAfterCrash
                | Self::TakenOut
                | Self::Degraded
                | Self::CorruptMemory
                | Self::BadDisk
                | Self::FullDisk
                | Self::CopiesInOneDomain
                | Self::FullJournal
                | Self::CrowdedCoordinators
                | Self::HungJournal
                | Self::StrayClock
                | Self::LostFiles
        )
    }

    /// Whether the next process must not be stopped yet.
    pub(super) fn prevents_whole(self) -> bool {
        self.prevents_ready()
            || matches!(
                self,
                Self::NoAnswer
                    | Self::CatchingUp
                    | Self::Unproven
                    | Self::NoMaster
                    | Self::ServerCount
                    | Self::UnsettledServer
                    | Self::TabletsChanging
            )
    }
}

/// The groups in which the doctor reports findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthCheck {
    /// Whether all processes run well.
    Processes,
    /// Whether all data is served and replicated.
    Copies,
    /// The limits on open files.
    Limits,
    /// The memory of the machines.
    Memory,
    /// The free capacity of masters and backups.
    Room,
    /// The disks of the backups.
    Disks,
    /// The clocks of the machines.
    Clocks,
    /// How the copies are spread over failure domains.
    Domains,
    /// How the data is spread over the masters.
    Balance,
    /// How processes and clients authenticate.
    Certificates,
    /// Tables that restores have left behind.
    Restores,
    /// Whether the processes reach each other.
    Network,
}

impl HealthCheck {
    /// Each check with its name, in the doctor's order.
    pub const ALL: [(Self, &str); 12] = [
        (Self::Processes, "processes"),
        (Self::Copies, "copies"),
        (Self::Limits, "limits"),
        (Self::Memory, "memory"),
        (Self::Room, "room"),
        (Self::Disks, "disks"),
        (Self::Clocks, "clocks"),
        (Self::Domains, "domains"),
        (Self::Balance, "balance"),
        (Self::Certificates, "certificates"),
        (Self::Restores, "restores"),
        (Self::Network, "network"),
    ];
}
