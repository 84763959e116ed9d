//! Simulated processes: each drives one role's core as its shell would.

pub mod admin;
mod cleaning;
pub mod client;
pub mod coordinator;
mod frame_disk;
mod front;
mod liar;
pub mod server;
mod sessions;
mod snapshots;
mod standing_by;
mod stopping;

use ramkeep_wire::Micros;

use crate::context::Context;
use crate::network::NetEvent;
use crate::strangers::StrangerNode;

pub use admin::AdminNode;
pub use client::ClientNode;
pub use coordinator::CoordinatorNode;
pub use frame_disk::{DiskTrouble, FrameDisk};
pub use front::{FrontClockError, FrontConfig, FrontNode, SimHost};
pub use liar::{Liar, Lie};
pub use server::{ServerNode, ServerPaces};
pub use snapshots::{SnapshotNode, SnapshotOrder, SnapshotOutcome};

/// A simulated process.
#[derive(Debug)]
pub enum SimNode {
    Coordinator(Box<CoordinatorNode>),
    /// A server: a master, a backup or both.
    Server(Box<ServerNode>),
    /// A client with its workload.
    Client(Box<ClientNode>),
    /// An admin, which creates and drops tables.
    Admin(Box<AdminNode>),
    /// A front with its Redis clients.
    Front(Box<FrontNode>),
    /// An operator who takes snapshots.
    Snapshots(Box<SnapshotNode>),
    /// A process from outside the cluster.
    Stranger(Box<StrangerNode>),
}

impl SimNode {
    /// The process begins.
    pub fn start(&mut self, context: &mut Context<'_>) {
        match self {
            Self::Coordinator(node) => node.start(context),
            Self::Server(node) => node.start(context),
            Self::Client(node) => node.drive(context),
            Self::Admin(node) => node.drive(context),
            Self::Front(node) => node.drive(context),
            Self::Snapshots(_) => {}
            Self::Stranger(node) => node.start(context),
        }
    }

    /// Handles a network event.
    pub fn net(&mut self, context: &mut Context<'_>, event: &NetEvent) {
        match self {
            Self::Coordinator(node) => node.net(context, event),
            Self::Server(node) => node.net(context, event),
            Self::Client(node) => node.net(context, event),
            Self::Admin(node) => node.net(context, event),
            Self::Front(node) => node.net(context, event),
            Self::Snapshots(node) => node.net(context, event),
            Self::Stranger(node) => node.net(context, event),
        }
    }

    /// Handles the expiry of the timer.
    pub fn timer(&mut self, context: &mut Context<'_>) {
        match self {
            Self::Coordinator(node) => node.timer(context),
            Self::Server(node) => node.timer(context),
            Self::Client(node) => node.timer(context),
            Self::Admin(node) => node.timer(context),
            Self::Front(node) => node.timer(context),
            Self::Snapshots(node) => node.timer(context),
            Self::Stranger(node) => node.timer(context),
        }
    }

    /// When the timer is due, by the process's own clock.
    #[must_use]
    pub fn next_timeout(&self) -> Option<Micros> {
        match self {
            Self::Coordinator(node) => node.next_timeout(),
            Self::Server(node) => node.next_timeout(),
            Self::Client(node) => node.next_timeout(),
            Self::Admin(node) => node.next_timeout(),
            Self::Front(node) => node.next_timeout(),
            Self::Snapshots(node) => node.next_timeout(),
            Self::Stranger(node) => node.next_timeout(),
        }
    }
}
