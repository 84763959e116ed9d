//! The server role: it joins the cluster, sends heartbeats, executes orders, maintains connections
//! to other servers, and ends when it is declared crashed.
//!
//! Pure: the inputs are envelopes, connection events and the time, and the outputs are
//! [`ServerOutput`]s. After any input the caller drains [`ServerCore::poll_output`], then checks
//! [`ServerCore::next_timeout`]. Data requests and replication bypass the core: workers share the
//! [`DataPlane`], and the backup answers by itself ([`ramkeep_backup::Backup::answer`]).
//!
//! # Invariants
//! 1. A server never changes its id, and does nothing after it is declared crashed (rule `new-process-new-id`).
//! 2. Orders below the highest known ballot are refused, with or without a master.
//! 3. The backup fences the crashed servers of a list before this server confirms the list
//!    (rule `fence-before-listing`).
//! 4. Events of a replaced connection are ignored: connection numbers are never reused.
//! 5. Lock order: this core, then the backup, then the master.

mod adaptive_timeout;
mod clients;
mod cluster_time;
mod data;
mod enlisted;
mod fetching;
mod inquiry;
mod interface;
mod joining;
mod links;
mod mirror;
mod orders;
mod paths;
mod plane;
mod prober;
mod probes;
mod pulls;
mod resolver;
mod server;
mod silence;
mod standby;
mod stopping;
mod surveys;
mod traffic;

pub use cluster_time::ClusterTime;
pub use data::DataConnection;
pub use interface::{
    AssumedSettings, CONTROL_KINDS, DATA_KINDS, OutboundPurpose, RECONNECT_DELAY, SCRUB_INTERVAL,
    STANDBY_FROM, ServerConfig, ServerEnd, ServerOutput,
};
pub use links::{BackupLink, BackupLinks, LinkCarrier, LinkTable};
pub use mirror::MirrorWrite;
pub use plane::DataPlane;
pub use prober::{ProbeStep, Prober};
pub use server::ServerCore;
pub use stopping::{LastHoldings, SaveError};
