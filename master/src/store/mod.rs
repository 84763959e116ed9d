//! The store: log, index and tablets of a master, and the operations on them.
//!
//! Readers hold a guard and take no lock. Every change goes through the [`Writer`], and each
//! mutation has a file in `ops/`. Each operation needs an [`Owned`], and each reply needs a
//! [`Durable`].
//!
//! A feature's folder has its state, and the methods that it adds to [`Store`] and [`Writer`].

mod answer;
mod calls;
mod cleaner;
mod cut;
pub mod durability;
mod entries;
mod eviction;
mod expiry;
mod indexes;
pub mod log;
mod moves;
mod ops;
mod ownership;
mod read;
mod removals;
pub mod replay;
mod room;
mod session;
mod standby;
#[allow(clippy::module_inception, reason = "a private module, re-exported")]
mod store;
mod sweep;
pub mod tablets;
mod transactions;
mod waits;
mod work;
mod writer;

pub use crate::lease::MasterLease;
pub use answer::{MutationAnswer, Shown};
pub use calls::{MAX_CLIENTS, MAX_SAVED};
pub use cleaner::Cleaned;
pub use durability::{Durability, Durable};
pub use expiry::{ExpiryStep, WallClock};
pub use log::{AppendError, Appended, CleanerSteps, Log, LogConfig, LogError, SegmentInfo};
pub(crate) use moves::{Handover, MAX_BEHIND, PART_BYTES, Shedding, put_entry};
pub(crate) use ownership::take_one_by_one;
pub use read::ReadAnswer;
pub(crate) use replay::IndexGrowth;
pub use replay::{FinishedReplay, Replay, ReplayError, ReplayId, ReplayStep};
pub use session::{DataSession, DirectReplies, MAX_SCANS, OperationBatch};
pub(crate) use standby::DamagedSegment;
pub use standby::{DamagedLoan, EndedAdoption, FollowedLog, Follower, LentReplica, StandbyStep};
pub use store::{Gate, Store, StoreConfig, StoreError};
pub use tablets::{NotTaken, Overlap, Owned, OwnedTablet, Tablets};
pub use work::WorkBudget;
pub use writer::Writer;
