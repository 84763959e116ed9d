//! Ramkeep's bytes and their meaning: ids, log entries, segments, certificates and messages.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! Pure: no IO, no clock, no entropy, no unsafe. Every role depends on this crate and on no
//! other role; they meet here. Stored layouts are drawn in `docs/format.md`, and those of messages
//! in their modules. Golden files pin both.
#![forbid(unsafe_code)]

pub mod access;
pub mod attempts;
mod backoff;
pub mod backup;
pub mod bytes;
pub mod certificate;
pub mod checkup;
pub mod clients;
pub mod commit;
pub mod coordinator;
pub mod copies;
pub mod data;
pub mod directory;
pub mod directory_check;
pub mod disk;
pub mod entry;
pub mod envelope;
pub mod eviction;
pub mod extract;
pub mod hash;
pub mod hello;
pub mod ids;
pub mod indexes;
pub mod inspect;
pub mod large;
pub mod last_copy;
pub mod lease;
pub mod limits;
pub mod memory;
pub mod mirror;
pub mod moves;
pub mod mutants;
mod named;
pub mod order;
mod pace;
pub mod placement;
pub mod plural;
pub mod postcards;
pub mod quota;
pub mod ram;
mod random;
pub mod redis_keys;
pub mod replicate;
pub mod report;
pub mod segment;
pub mod snapshot;
pub mod standby;
pub mod stop;
pub mod time;
pub mod transaction;
pub mod version;
mod window;

pub use attempts::{AttemptId, HeldAttempt};
pub use backoff::Backoff;
pub use certificate::{Certificate, CertificateKey, SegmentKind};
pub use clients::{EndedClients, EndedRound, KnownEnded};
pub use hash::{HashSeed, KeyHash, KeyHasher, Spot};
pub use ids::*;
pub use lease::{ClientLease, LeaseSeal, LeaseSecret, Secrets};
pub use pace::TransferPace;
pub use ramkeep_checksum as checksum;
pub use random::SplitMix64;
pub use time::{Micros, WallTime};
pub use version::ProtocolVersion;
pub use window::TransferWindow;
