//! Evaluates a cluster's health, and encodes its status as JSON and as metrics for Prometheus.
//!
//! This crate is internal to Ramkeep: any release may change it.
//!
//! It does no IO and knows nothing of the command line, so a server can use it too.
#![forbid(unsafe_code)]

pub mod adoptions;
pub mod availability;
pub mod dashboard;
pub mod disks;
pub mod domains;
pub mod failures;
pub mod figures;
mod front;
pub mod headroom;
pub mod health;
pub mod indexes;
pub mod json;
pub mod last_copies;
pub mod losses;
pub mod outage;
mod process;
pub mod prometheus;
pub mod promise;
pub mod recoveries;
pub mod repair;
pub mod shell_words;
pub mod standbys;
pub mod table_sizes;
pub mod traffic;
pub mod verdict;
mod view;
pub mod ways_out;
pub mod work_left;

pub use front::FrontReport;
pub use process::Process;
pub use view::ClusterView;
