//! The links and servers that fail, as the leader reports them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Domain;
use crate::ids::ServerId;

/// The maximum number of peers that a server probes: those with the next ids. Each takes a
/// connection.
pub const MAX_PROBED: usize = 32;
/// The time without an answered probe after which a server reports a peer.
pub const PEER_SILENT_AFTER: Duration = Duration::from_millis(500);
/// The maximum number of failing links in a report.
pub const MAX_NAMED_LINKS: usize = 64;

/// The failures in a cluster that this leader knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureReport {
    /// The links between running processes that fail; at most [`MAX_NAMED_LINKS`].
    pub links: Vec<FailingLink>,
    /// Why the leader does not take out the servers that fail.
    pub obstacle: Option<String>,
    /// The servers that stay joining until their links, disks and clocks are checked.
    pub probation: Vec<ServerId>,
    /// The servers to which balancing moves nothing, because they keep failing.
    pub backed_off: Vec<BackedOffServer>,
    /// The crashed servers that are still listed, with their failure domains.
    pub crashed: Vec<(ServerId, Domain)>,
}

/// A link on which one process gets no answers from a server whose heartbeats reach the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingLink {
    /// The server that sends the requests. `None` stands for the leader.
    pub from: Option<ServerId>,
    /// The server that does not answer.
    pub to: ServerId,
    /// The duration of the failure, in microseconds.
    pub for_us: u64,
}

/// A live server whose predecessors have failed one after another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackedOffServer {
    pub server: ServerId,
    /// How many servers at its address have failed.
    pub failures: u32,
    /// The time until balancing uses the server again.
    pub left_us: u64,
}
