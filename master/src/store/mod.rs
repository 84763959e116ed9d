//! The store: joins the log, the index and the features' state, and runs operations on them.
//!
//! Readers hold a guard and take no lock. Every change goes through the [`Writer`]. Each operation needs an
//! [`Owned`], and each reply needs a [`Durable`].
//!
//! ```text
//!  for clients         in the background     for another master's data
//!  session/            cleaner/              absorber.rs
//!  ops/, ranges/       eviction/             replay/
//!  read.rs             expiry.rs             follower.rs
//!  -------------------------------------------------------------------
//!  engine/             `Store` and `Writer`
//! ```
//!
//! The engine calls nothing above the line. It only keeps the progress of the cleaner and of the absorber.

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
pub use session::{
    DataSession, DirectReplies, MAX_DEFERRAL, MAX_SCANS, OperationBatch, TurnReport,
};
