//! The store: log, index and tablets of a master, and the operations on them.
//!
//! Readers hold a guard and take no lock. Every change goes through the [`Writer`], and each
//! mutation has a file in `ops/`. Each operation needs an [`Owned`], and each reply needs a
//! [`Durable`].

mod account;
mod answer;
mod calls;
mod cleaner;
mod completions;
mod counts;
mod cut;
mod deadlines;
pub mod durability;
mod entries;
mod expiry;
mod indexes;
pub mod log;
mod merge;
mod need;
mod ops;
mod outflow;
mod outflow_state;
mod peer;
mod quotas;
mod read;
mod removals;
pub mod replay;
mod replies;
mod samples;
mod scan;
mod session;
mod shares;
mod shedding;
#[allow(clippy::module_inception, reason = "a private module, re-exported")]
mod store;
mod sweep;
mod sweep_state;
pub mod tablets;
mod transactions;
mod work;
mod writer;

pub use crate::lease::MasterLease;
pub use answer::{MutationAnswer, Shown};
pub use cleaner::Cleaned;
pub use completions::{MAX_CLIENTS, MAX_SAVED};
pub use deadlines::WallClock;
pub use durability::{Durability, Durable};
pub use expiry::ExpiryStep;
pub use log::{AppendError, Appended, CleanerSteps, Log, LogConfig, LogError, SegmentInfo};
pub(crate) use outflow::{Handover, PART_BYTES, put_entry};
pub(crate) use outflow_state::MAX_BEHIND;
pub use read::ReadAnswer;
pub(crate) use replay::IndexGrowth;
pub use replay::{Finished, Replay, ReplayError, ReplayId, ReplayStep};
pub use replies::DirectReplies;
pub use scan::MAX_SCANS;
pub use session::{DataSession, OperationBatch};
pub(crate) use shedding::Shedding;
pub use store::{Gate, Store, StoreConfig, StoreError};
pub use tablets::{NotTaken, Overlap, Owned, OwnedTablet, Tablets};
pub use work::WorkBudget;
pub use writer::Writer;
