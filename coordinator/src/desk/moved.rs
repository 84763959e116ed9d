//! Checks the old address of a coordinator that starts at a new one. If the coordinator still
//! answers there, this process has a copy of its directory and must not take part (SAFETY 30).
//!
//! # Invariants
//! 1. Until the check ends, the desk sends and receives nothing else.
//! 2. Only an answer from a coordinator with the same id and cluster proves a copy.

use std::time::Duration;

use ramkeep_rpc::wires::{WireEnd, WireId, WireOutput, WireRules, Wires};
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{Micros, Party, PeerId};

/// The id space of the wire.
const ROOM: u8 = 3;
/// Without an answer in this time, the original counts as gone.
const PATIENCE: Duration = Duration::from_secs(2);

/// The check whether this coordinator still runs at its old address.
#[derive(Debug)]
pub(super) struct MoveCheck {
    me: PeerId,
    address: String,
    wires: Wires<()>,
    until: Option<Micros>,
}

impl MoveCheck {
    /// A check of the old `address`.
    pub(super) fn from(me: PeerId, address: String) -> Self {
        let rules = WireRules {
            rest: PATIENCE,
            max_waiting: 0,
        };
        Self {
            me,
            address,
            wires: Wires::new(ROOM, rules),
            until: None,
        }
    }

    /// The old address.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// What must happen outside next.
    pub(super) fn poll_output(&mut self, now: Micros) -> Option<WireOutput> {
        if self.until.is_none() {
            self.until = Some(now + PATIENCE);
            let to = Party::coordinator(self.me);
            let addresses = [self.address.clone()];
            self.wires.ensure(now, &(), &addresses, to);
        }
        self.wires.poll_output()
    }

    /// The deadline for an answer.
    pub(super) fn until(&self) -> Option<Micros> {
        self.until
    }

    /// Whether the wire that came up leads to the original.
    pub(super) fn is_there(&mut self, wire: WireId, local: Party, peer: Party) -> bool {
        self.wires.handle_up(wire, local, peer).is_some()
    }

    /// Whether a wire's end shows that the original runs. `None`: the wire is not this check's.
    pub(super) fn ended(&mut self, now: Micros, wire: WireId, end: &WireEnd) -> Option<bool> {
        self.wires.handle_down(now, wire)?;
        // A process refuses like this only if it is the party that the hello asked for.
        Some(matches!(
            end,
            WireEnd::Refused(Refusal::Busy | Refusal::Stopping)
        ))
    }
}
