//! The store: log, index and tablets of a master, and the operations on them.
//!
//! Readers hold a guard and take no lock. Every change goes through the [`Writer`], and each
//! mutation has a file in `ops/`. Each operation needs an [`Owned`], and each reply needs a
//! [`Durable`].
//!
//! Each feature keeps its state private to its own module. `engine/` composes the features, and
//! only it sees the fields of [`Store`] and [`Writer`].

mod absorber;
mod cleaner;
mod engine;
mod eviction;
mod expiry;
mod follower;
mod ops;
mod ranges;
mod read;
mod replay;
mod session;

pub use crate::lease::MasterLease;
pub use crate::log::{
    AppendError, Appended, CleanerSteps, Durability, Durable, Log, LogConfig, LogError,
    SegmentInfo, Visibility,
};
pub use crate::state::{
    DamagedLoan, EndedAdoption, ExpiryStep, LentReplica, MAX_CLIENTS, MAX_SAVED, MAX_SMALL_TABLE,
    MutationAnswer, NotTaken, Overlap, Owned, OwnedTablet, ReplayError, ReplayId, Tablets,
    WallClock, WorkBudget,
};
pub use absorber::StandbyStep;
pub use cleaner::Cleaned;
pub use engine::{Gate, Store, StoreConfig, StoreError, Writer};
pub(crate) use engine::{take_one_by_one, uncopied, uncopied_at};
pub use follower::{FollowedLog, Follower};
pub use read::ReadAnswer;
pub use replay::{FinishedReplay, Replay, ReplayStep};
pub(crate) use replay::{IndexGrowth, ReplayLead};
pub use session::{DataSession, DirectReplies, MAX_SCANS, OperationBatch, TurnReport};
