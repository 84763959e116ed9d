//! The part of a backup with files, locks and envelopes.

mod directory;
mod disk_threads;
mod prefaulter;
mod service;

pub use directory::{OpenError, geometry, remove_unused_frames, superblock};
pub use prefaulter::Stock;
pub use ramkeep_rpc::platform::boot_id;
pub use service::{BackupService, SealError};
