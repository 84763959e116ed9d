//! Refuses a cluster that runs below [`ProtocolVersion::OLDEST`], before it gets a request that changes anything.
//!
//! A coordinator of the latest release speaks a version that this build speaks too, but its cluster may not have
//! finished the upgrade to it. The welcome does not show that. A coordinator names the cluster version before its
//! first answer, so the handshake with such a coordinator takes one more round trip:
//!
//! ```text
//! Proof, Request::Counters   ->
//!                            <- Answer::ClusterVersion(17)      refused
//!                            <- Answer::ClusterVersion(18)      open
//! ```
//!
//! A coordinator of this build needs no such question, because it never leads a cluster below that version.

use ramkeep_wire::coordinator::{Answer, Request, Response};
use ramkeep_wire::envelope::Kind;
use ramkeep_wire::hello::Refusal;
use ramkeep_wire::{ClusterId, ProtocolVersion};

use super::refusal::{HelloError, append, refuse};
use super::states::Agreed;

/// Whether the connecting side, which speaks `ours`, must ask. A coordinator does not ask: its peer may only be
/// behind, and needs this connection to catch up. `coordinator/src/core/opening.rs` has the rule for coordinators.
pub(super) fn is_in_question(agreed: &Agreed, ours: ProtocolVersion) -> bool {
    planted::hook!(HELLO_ANY_CLUSTER_VERSION => return false);
    agreed.version < ours
        && agreed.peer.as_coordinator().is_some()
        && agreed.local.as_coordinator().is_none()
        && agreed.cluster != ClusterId::default()
}

/// Appends a request that every role may send, that followers answer too, and that changes nothing.
pub(super) fn ask(agreed: &Agreed, out: &mut Vec<u8>) {
    append(out, Kind::CoordinatorRequest, agreed.local, agreed.peer, &Request::Counters);
}

/// Checks the coordinator's first message. A cluster of the first release has no version to name.
pub(super) fn check(first: &Response) -> Result<(), HelloError> {
    match first.answer {
        Answer::ClusterVersion(version) if version >= ProtocolVersion::OLDEST => Ok(()),
        _ => refuse(Refusal::OldCluster),
    }
}
