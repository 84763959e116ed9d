//! The kinds of faults.

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A connection breaks.
    Sever,
    /// Two processes can't reach each other, one way or both.
    Cut,
    /// A process can't reach some of the others.
    Isolate,
    /// A link is slow.
    Slow,
    /// A backup is killed and started again with its frames.
    KillBackup,
    /// A backup is killed in the middle of a store.
    KillStoring,
    /// A backup's machine loses power and with it the frames, or gets old pages back.
    PowerLoss,
    /// A coordinator is killed and started again.
    KillCoordinator,
    /// The coordinator that leads is killed and started again.
    KillLeader,
    /// A backup is paused.
    PauseBackup,
    /// A master is paused.
    PauseMaster,
    /// A coordinator is paused.
    PauseCoordinator,
    /// A coordinator can't reach some of the others.
    CutCoordinator,
    /// A coordinator's disk is slow.
    SlowDisk,
    /// A coordinator is killed and its disk is lost.
    WipeCoordinator,
    /// All coordinators are killed, paused, or cut off from each other.
    LoseGroup,
    /// Every process that only holds replicas is killed in the middle of a store.
    KillAllBackups,
    /// A master can't reach the coordinator long enough to be declared crashed.
    LoseMaster,
    /// A server with a master is killed or loses power, and is started again.
    KillMaster,
    /// Every server and every coordinator is killed at once.
    KillEverything,
    /// Bits of a backup's frames flip.
    DamageFrames,
    /// Frames of a backup are as they were earlier in the same boot of its machine.
    OldPages,
    /// A master dies, and all copies of its segments but one each are damaged.
    SpoilReplicas,
    /// One end of a connection is gone, and the other is not told for a time.
    HalfOpen,
    /// A listener's backlog is full: new connections get no answer.
    FullBacklog,
    /// Processes from outside the cluster connect and violate the protocol.
    Strangers,
    /// A stranger listens at a dead server's address. It poses as a server of another cluster, or
    /// as an earlier server of this one.
    TakenAddress,
    /// A server is killed, and its directory of frames started at another address, an empty one at
    /// its own.
    MovedDirectory,
    /// A coordinator is lost with its machine, and another at a new address takes its place.
    ReplaceCoordinator,
    /// A backup is killed and comes back with its whole directory as it was earlier in the same
    /// boot.
    RolledBack,
    /// A backup lies from then on.
    Lies,
    /// A process is replaced by one of the newest release.
    Upgrade,
    /// A process is replaced by one of the oldest release.
    GoBack,
    /// All processes of a host are killed, hang or lose power, mostly for seconds.
    LoseHost,
    /// An operator sets the minimum of replicas.
    SetMinimum,
}

/// The faults that a seed may enable. The order decides the random draws.
pub(super) const ALL: [Fault; 23] = [
    Fault::Sever,
    Fault::Cut,
    Fault::Isolate,
    Fault::Slow,
    Fault::KillBackup,
    Fault::KillStoring,
    Fault::PowerLoss,
    Fault::KillCoordinator,
    Fault::KillLeader,
    Fault::CutCoordinator,
    Fault::SlowDisk,
    Fault::WipeCoordinator,
    Fault::LoseGroup,
    Fault::PauseBackup,
    Fault::PauseMaster,
    Fault::PauseCoordinator,
    Fault::KillAllBackups,
    Fault::LoseMaster,
    Fault::KillMaster,
    Fault::KillEverything,
    Fault::DamageFrames,
    Fault::OldPages,
    Fault::SpoilReplicas,
];

pub(super) const COORDINATOR_FAULTS: &[Fault] = &[
    Fault::KillCoordinator,
    Fault::KillLeader,
    Fault::PauseCoordinator,
    Fault::CutCoordinator,
    Fault::SlowDisk,
    Fault::WipeCoordinator,
    Fault::LoseGroup,
];

/// The role of the process that is killed at a crash point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VictimRole {
    /// The coordinator that leads.
    Leader,
    /// The master that replays or cleans, or one of a move.
    Master,
    /// A server that only holds replicas.
    Backup,
}

impl VictimRole {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Leader, Self::Master, Self::Backup];
}
