//! The coordinator's adapter to `paxos`: proposes commands and decodes the decided ones.
//!
//! # Invariants
//! 1. Every peer sees a command at the same position in the same slot. Only the proposing peer gets
//!    the command's origin.
//! 2. Every origin comes back once: with its decided command, or as lost.
//! 3. Requests fill at most half of the Paxos queue, so that the leader's own proposals still fit.

use std::collections::BTreeMap;

use paxos::{Node, ProposeError, RestoreError, Setup, Stored};
use ramkeep_wire::{Ballot, Micros, PeerId, ProtocolVersion, postcards};

use crate::command::Command;
use crate::limits::{MAX_COMMAND, MAX_PROPOSALS, MAX_PROPOSED_BYTES};

/// A decision that this build can't read. Its checksums match, so a newer build made it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a newer version of ramkeep decided slot {slot} ({why}). {UPGRADE_ADVICE}")]
pub struct Unreadable {
    pub slot: u64,
    pub why: String,
}

/// The advice in errors about data of a newer build.
pub(crate) const UPGRADE_ADVICE: &str =
    "Nothing is damaged: start the newer version with this directory";

/// Turns proposed commands into decided ones. `T` says where a command came from.
#[derive(Debug)]
pub struct Consensus<T> {
    node: Node,
    origins: BTreeMap<u64, (T, usize)>,
    /// Total size of the undecided commands.
    bytes: usize,
    next: u64,
}

/// Converts a time to its `paxos` type.
#[must_use]
pub fn time(now: Micros) -> paxos::Time {
    paxos::Time(now.0)
}

/// Converts a peer id to its `paxos` type.
#[must_use]
pub fn peer(peer: PeerId) -> paxos::PeerId {
    paxos::PeerId(peer.0)
}

/// Converts a ballot from its `paxos` type.
pub(crate) fn ballot(ballot: paxos::Ballot) -> Ballot {
    Ballot { round: ballot.round, peer: PeerId(ballot.peer.0) }
}

/// Decodes a command of `slot` as a build that speaks nothing after `newest`.
pub(crate) fn read(
    slot: u64,
    bytes: &[u8],
    newest: ProtocolVersion,
) -> Result<Command, Unreadable> {
    let why = match postcards::decode::<Command>(bytes) {
        Ok(command) if command.since() <= newest => return Ok(command),
        Ok(command) => format!("it is of cluster version {}", command.since()),
        Err(_) => "its command is unknown here".to_owned(),
    };
    Err(Unreadable { slot, why })
}

impl<T> Consensus<T> {
    /// Restores a peer from its stored image and records.
    ///
    /// # Errors
    /// When the stored data is inconsistent.
    pub fn new(now: Micros, setup: Setup, stored: Stored) -> Result<Self, RestoreError> {
        Ok(Self {
            node: Node::new(time(now), setup, stored)?,
            origins: BTreeMap::new(),
            bytes: 0,
            next: 1,
        })
    }

    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The Paxos node, for passing inputs and polling actions.
    pub fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    /// The ballot under which this peer leads, if it does.
    #[must_use]
    pub fn leads(&self) -> Option<Ballot> {
        self.node.leads().map(ballot)
    }

    /// The expiry of the leader lease. Until then this leader may answer from its state.
    #[must_use]
    pub fn lease_until(&self) -> Micros {
        self.node.lease_until().map_or(Micros(0), |until| Micros(until.0))
    }

    /// Whether another command may be proposed on a request.
    #[must_use]
    pub fn accepts_requests(&self) -> bool {
        self.origins.len() < MAX_PROPOSALS && self.bytes < MAX_PROPOSED_BYTES
    }

    /// Proposes a command. Returns the origin if this peer does not lead or its queue is full.
    ///
    /// # Panics
    /// When the command is longer than `MAX_COMMAND`. The caller must check the sizes of its
    /// fields.
    pub fn propose(&mut self, now: Micros, command: &Command, origin: T) -> Result<(), T> {
        let bytes = postcards::encode(command);
        let len = bytes.len();
        assert!(len <= MAX_COMMAND, "a command of {len} bytes");
        let token = self.next;
        self.next += 1;
        self.origins.insert(token, (origin, len));
        self.bytes += len;
        match self.node.propose(time(now), bytes.into(), token) {
            Ok(()) => Ok(()),
            Err(ProposeError::NotLeader(_) | ProposeError::Full | ProposeError::TooLong) => {
                self.take_origin(token).map_or(Ok(()), Err)
            }
        }
    }

    /// Removes and returns the origin of a proposal that was decided or lost.
    pub fn take_origin(&mut self, token: u64) -> Option<T> {
        let (origin, len) = self.origins.remove(&token)?;
        self.bytes -= len;
        Some(origin)
    }

    /// Decodes the commands of a decided slot. Commands that this peer proposed get their origins.
    ///
    /// # Errors
    /// When a newer build proposed a command that this build can't read. The peer must stop.
    pub fn decode(
        &mut self,
        slot: u64,
        commands: &[impl AsRef<[u8]>],
        tokens: Vec<u64>,
        newest: ProtocolVersion,
    ) -> Result<Vec<(Command, Option<T>)>, Unreadable> {
        let mut tokens = tokens.into_iter();
        let mut decoded = Vec::with_capacity(commands.len());
        for bytes in commands {
            let command = read(slot, bytes.as_ref(), newest)?;
            // Only the proposer has tokens, one for each command and in the same order.
            let origin = tokens.next().and_then(|token| self.take_origin(token));
            decoded.push((command, origin));
        }
        Ok(decoded)
    }
}

const _: () = assert!(MAX_COMMAND <= paxos::limits::MAX_COMMAND);
// Servers accept every jump of a ballot that the group accepts.
const _: () = assert!(ramkeep_wire::limits::MAX_JUMP == paxos::limits::MAX_JUMP);
const _: () = assert!(MAX_PROPOSALS * 2 <= paxos::limits::MAX_WAITING);
const _: () = assert!(MAX_PROPOSED_BYTES * 2 <= paxos::limits::MAX_WAITING_BYTES);
