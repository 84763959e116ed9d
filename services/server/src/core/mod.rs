//! The server role: it joins the cluster, sends heartbeats, executes orders, maintains connections to other
//! servers, and ends when it is declared crashed.
//!
//! The core does no IO. Its inputs are envelopes, connection events and the time, and the outputs are
//! [`ServerOutput`]s. After any input the caller drains [`ServerCore::poll_output`], then checks
//! [`ServerCore::next_timeout`]. Data requests and replication bypass the core: workers share the
//! [`DataPlane`], and the backup answers by itself ([`ramkeep_backup::Backup::answer`]).
//!
//! # Invariants
//! 1. A server never changes its id, and does nothing after it is declared crashed (rule
//!    `new-process-new-id`).
//! 2. The server refuses an order whose ballot is below the highest that it knows, because that order comes
//!    from a replaced leader. This also holds for a server without a master.
//! 3. The backup fences all crashed servers in a server list before this server confirms that list to the
//!    leader (rule `fence-before-listing`).
//! 4. Events of a replaced connection are ignored. They are recognised by their connection's number, which is
//!    never reused.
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
