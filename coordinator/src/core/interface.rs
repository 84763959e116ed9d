//! The core's configuration and outputs.

use paxos::limits::Timing;
use paxos::{Record, RestoreError, Snapshot};
use ramkeep_wire::backup::BackupRequest;
use ramkeep_wire::coordinator::{Response, Settings};
use ramkeep_wire::order::Order;
use ramkeep_wire::{MapVersion, Micros, PeerId, ProtocolVersion, ServerId};

#[cfg(doc)]
use super::Coordinator;
use super::opening::Unopenable;
use crate::consensus::{UPGRADE_ADVICE, Unreadable};

#[derive(Clone, Debug)]
pub struct Config {
    pub peer: PeerId,
    /// The random id of this peer's directory.
    pub incarnation: [u8; 16],
    /// Where clients, servers and the other coordinators reach it.
    pub address: String,
    /// The founders of the group, including this peer. For a joining peer: the current members.
    pub peers: Vec<(PeerId, String)>,
    /// The cluster's settings, used only if this start creates the cluster.
    pub settings: Settings,
    /// The timeouts of the Paxos group.
    pub timing: Timing,
    /// Whether this start may make a cluster: if its disk is empty, and so are those of all its
    /// peers.
    pub founds: bool,
    /// The newest protocol version of this peer. Only tests emulate the latest release.
    pub newest: ProtocolVersion,
    /// 32 random bytes, fresh for this start.
    pub entropy: [u8; 32],
}

/// The default settings of a cluster.
#[must_use]
pub fn default_settings() -> Settings {
    Settings {
        replicas: 2,
        lease_us: 200_000,
        backup_wait_us: 2_000_000,
        heartbeat_us: 100_000,
        suspect_us: 500_000,
        segment_size: u32::try_from(ramkeep_wire::limits::SEGMENT_SIZE)
            .expect("a segment's size fits u32"),
    }
}

/// A durable write. Jobs must be done in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskJob {
    /// The job's sequence number, which grows.
    pub seq: u64,
    /// If set, replaces the last image and all records.
    pub snapshot: Option<Snapshot>,
    /// Appended to the journal. With an image, they start a new journal.
    pub records: Vec<Record>,
}

/// An action that the caller must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoreOutput {
    /// Write this to disk durably and in order, then call [`Coordinator::handle_persisted`].
    Persist(DiskJob),
    /// Send a message to another coordinator. May be lost.
    Send {
        /// The receiver's possible addresses, the likeliest first. Empty if none is known.
        addresses: Vec<String>,
        /// The message, which names its receiver.
        message: paxos::Envelope,
    },
    /// Answer the request that came with `token`, if the caller is still connected.
    Reply {
        /// As given to [`Coordinator::handle_request`].
        token: u64,
        response: Response,
        /// The answer's deadline. Read the clock before sending; after the deadline, send
        /// [`Coordinator::not_leader`] instead. `None`: no deadline.
        until: Option<Micros>,
    },
    /// Like `Reply`, with the current [`Coordinator::map_response`]. The map is large and often
    /// requested, so encode it once for each [`Coordinator::map_stamp`].
    ReplyMap {
        /// As given to [`Coordinator::handle_request`].
        token: u64,
        /// The version that the caller has.
        known: MapVersion,
        /// The answer's deadline, with the same meaning as in `Reply`.
        until: Option<Micros>,
    },
    /// Send an order, which may be lost. Pass its reply to [`Coordinator::handle_order_reply`]. If
    /// the queue is full, call [`Coordinator::handle_queue_full`].
    Order { server: ServerId, addresses: Vec<String>, order: Order },
    /// Send a request to a backup. Pass the answer, or its loss, to
    /// [`Coordinator::handle_backup_answer`].
    Ask { server: ServerId, addresses: Vec<String>, token: u64, request: BackupRequest },
    /// Find out whether a process of an earlier release runs at these addresses, and call
    /// [`Coordinator::handle_server_probed`].
    Probe { server: ServerId, addresses: Vec<String> },
    /// Another coordinator has replaced this one: the process exits.
    Removed,
    /// This build can't read a decision: the process ends.
    Stop(Unreadable),
    /// This build does not run the cluster: the process ends.
    Unopenable(Unopenable),
}

/// Why a coordinator can't be restored from its journal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    /// The image or a record is unreadable although its checksum matches: a newer build wrote
    /// it.
    #[error("a newer version of ramkeep wrote {what} ({why}). {UPGRADE_ADVICE}")]
    Unreadable { what: String, why: String },
    /// The stored records are inconsistent.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// Only an earlier release can continue the stored state.
    #[error(transparent)]
    Unopenable(#[from] Unopenable),
}
