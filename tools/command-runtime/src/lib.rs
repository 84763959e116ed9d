//! Code shared by the commands, the drills and the load generator: failures, output, common flags,
//! connecting to or starting a cluster, and an emulated network.
//!
//! This crate is internal to Ramkeep: any release may change it.
#![forbid(unsafe_code)]
// These macros panic when their output fails. See `output` and `spool`.
#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod authority;
pub mod chart;
pub mod cluster;
mod columns;
pub mod connect;
pub mod coordinators;
mod credentials;
mod diagnosis;
mod disk;
pub mod dropping;
pub mod exits;
mod failure;
mod global;
pub mod machine;
pub mod network;
pub mod output;
pub mod panics;
mod relay;
pub mod runtime;
pub mod save;
pub mod servers;
pub mod shortages;
mod signals;
pub mod sizing;
pub mod spool;
pub mod survey;
pub mod svg;
pub mod units;

pub use cluster::args::UpArgs;
pub use cluster::settings::{
    ClusterSettingArgs, DEFAULT_REPLICAS, ResourceArgs, StandbyFrom, SuspicionArgs,
    default_min_replicas,
};
pub use columns::Columns;
pub use connect::ConnectArgs;
pub use coordinators::CoordinatorClient;
pub use credentials::CredentialArgs;
pub use disk::DiskArgs;
pub use failure::{Failure, FailureKind};
pub use global::{Global, LogFormat};
pub use output::{Printer, one_line};
pub use relay::{GroupSignals, RelayedSignals, exit_by_sigint};
pub use signals::{StopSignal, StopSignals};
pub use units::{Size, SizeOrAuto};

/// Whether this is a release build. Not every crate can tell, since some never have debug assertions.
pub const IS_OPTIMISED: bool = !cfg!(debug_assertions);
