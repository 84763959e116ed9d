//! Starts, kills, restarts and watches the real processes of a cluster on one machine.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! [`Cluster`] is the parent of the processes. `ramkeep up`, `ramkeep bench` and the drills use it.
//! Benchmarks and tests are separate programs: they run commands through [`Binary`], clusters
//! through [`Up`], and Redis or Valkey through [`RedisPlan`].
#![forbid(unsafe_code)]

mod binary;
pub mod blocking;
mod cgroup;
mod cluster;
mod cpu;
mod directory;
mod error;
mod event;
mod exits;
mod member;
mod namespace;
mod redis;
mod up;
pub mod watch;

pub use binary::{Binary, without_settings};
pub use cgroup::Cgroup;
pub use cluster::{Cluster, ClusterPlan};
pub use cpu::cpu_time;
pub use directory::ClusterDirectory;
pub use error::{ClusterError, PARENT_REPORTS};
pub use event::{Announcement, ClusterEvent, ProcessRole};
pub use exits::UnexpectedExit;
pub use member::{ChildProcess, Planned, command};
pub use namespace::Namespace;
pub use redis::RedisPlan;
pub use up::Up;
