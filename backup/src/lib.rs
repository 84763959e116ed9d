//! The Ramkeep backup: frames that hold replicas.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! [`Backup`] is the pure core: replication messages and requests in, acknowledgements and answers
//! out, time as an argument. It keeps replicas in a [`FrameStore`]: [`MappedStore`] in servers,
//! [`MemoryStore`] in the simulator. [`layout`] draws the frame file.
#![forbid(unsafe_code)]

mod answer;
mod checkpoint;
mod core;
mod disk;
mod frames;
mod free_frames;
mod held;
pub mod layout;
mod mapped;
mod masters;
mod memory_store;
pub mod mutants;
mod replica;
mod replicas;
mod requests;
#[cfg(feature = "shell")]
pub mod shell;
mod simulated_disk;
mod simulated_loan;
mod spares;
mod storage;
mod store;

pub use crate::core::Backup;
pub use answer::KINDS;
pub use disk::{DiskOptions, REVIEW_INTERVAL, Review, ServerRam};
pub use frames::{Certified, FrameId, Frames, FramesError, InheritedFrames, ReplicaIdentity};
pub use held::BackupConnection;
pub use layout::Geometry;
pub use mapped::{MappedStore, Spare};
pub use memory_store::MemoryStore;
pub use requests::BackupAnswer;
pub use simulated_loan::{FailedPage, PageFailure};
pub use spares::{FrameDemand, SpareTarget};
pub use store::{Area, FrameStore};
