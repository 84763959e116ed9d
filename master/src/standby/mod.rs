//! The protocol between masters and their standbys (`docs/design/standbys.md`).
//!
//! ```text
//!  while the master lives   it sends listings of its segments        appointing.rs
//!                           the standby takes them                   followed.rs
//!                           and indexes its own replicas             store/follower.rs
//!  after its crash          the standby adopts those replicas        store/replay/failover.rs
//!                           serves from them                         state/adoption/
//!                           and copies them into its own log         store/absorber.rs
//! ```
//!
//! # Limits
//! - One thread copies, and one move at a time relieves a standby. Snapshots may therefore wait
//!   longer than a scattered recovery of a large master takes.
//! - A table can exceed its quota by about the size of the replayed segments until the copying
//!   ends.
//! - An adopted segment without an intact replica blocks its keys, the ranges that reach them,
//!   snapshots and balancing, until an operator accepts the loss.
//! - A new standby needs a replica of every segment. These are relocated at the pace of healing.
//! - After a failover, the first write to each adopted key appends its old object too.

mod appointing;
mod followed;
mod repair;

pub(crate) use appointing::{Appointer, LogOutline};
pub(crate) use followed::FollowedMasters;
pub(crate) use repair::{FetchedRepair, Repair};
