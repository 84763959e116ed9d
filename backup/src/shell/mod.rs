//! The part of a backup with files, locks and envelopes.

mod directory;
mod disk_threads;
mod prefaulter;
mod service;

pub use directory::{OpenError, boot_id, geometry, superblock};
pub use prefaulter::Stock;
pub use service::{BackupService, SealError};
