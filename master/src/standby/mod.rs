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

mod appointing;
mod followed;
mod repair;

pub(crate) use appointing::{Appointer, LogOutline};
pub(crate) use followed::FollowedMasters;
pub(crate) use repair::{FetchedRepair, Repair};
