//! The store: log, index and tablets of a master, and the operations on them.
//!
//! Readers hold a guard and take no lock. Every change goes through the [`Writer`], and each
//! mutation has a file in `ops/`. Each operation needs an [`Owned`], and each reply needs a
//! [`Durable`].
//!
//! Each feature keeps its state private to its own module. `engine/` composes the features, and
//! only it sees the fields of [`Store`] and [`Writer`].

mod answer;
mod calls;
mod cleaner;
mod departures;
pub mod durability;
mod engine;
mod entries;
mod eviction;
mod expiry;
mod indexes;
pub mod log;
pub(crate) mod moves;
mod ops;
mod orphans;
mod read;
mod removals;
pub mod replay;
mod room;
mod session;
mod small_tables;
mod standby;
mod sweep;
pub mod tablets;
mod transactions;
mod waits;
mod work;

pub use crate::lease::MasterLease;
pub use answer::{MutationAnswer, Visibility};
pub use calls::{MAX_CLIENTS, MAX_SAVED};
pub use cleaner::Cleaned;
pub use durability::{Durability, Durable};
pub(crate) use engine::take_one_by_one;
pub use engine::{Gate, Store, StoreConfig, StoreError, Writer};
pub use expiry::{ExpiryStep, WallClock};
pub use log::{AppendError, Appended, CleanerSteps, Log, LogConfig, LogError, SegmentInfo};
pub(crate) use moves::{Handover, MAX_BACKLOG, PART_BYTES, put_entry};
pub use read::ReadAnswer;
pub(crate) use replay::IndexGrowth;
pub use replay::{FinishedReplay, Replay, ReplayError, ReplayId, ReplayStep};
pub use session::{DataSession, DirectReplies, MAX_SCANS, OperationBatch};
pub use small_tables::MAX_SMALL_TABLE;
pub(crate) use standby::DamagedSegment;
pub use standby::{DamagedLoan, EndedAdoption, FollowedLog, Follower, LentReplica, StandbyStep};
pub use tablets::{NotTaken, Overlap, Owned, OwnedTablet, Tablets};
pub use work::WorkBudget;
