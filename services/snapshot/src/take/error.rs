//! Why a snapshot was not taken.

use ramkeep_wire::ServerId;
use ramkeep_wire::coordinator::TabletState;
use ramkeep_wire::snapshot::SnapshotRefusal;

use super::reader::ReadError;

/// The reason why one attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// The coordinators gave no map or server list.
    #[error("{0}")]
    Coordinators(String),
    /// A tablet is not served.
    #[error("table {table:?} has a tablet that is not served ({}); see `ramkeep status`", why_not_served(*state))]
    NotServed {
        /// The table's name.
        table: String,
        state: TabletState,
    },
    /// The map or the server list is not the same after the pause as before it.
    #[error("tables, servers or rights changed during the pause of writes")]
    Changed,
    /// A master does not answer, or its answer makes no sense.
    #[error("no answer from server {server}: {why}")]
    Unreachable { server: ServerId, why: String },
    /// A master does not take part.
    #[error("server {server}: {refusal}")]
    Refused { server: ServerId, refusal: SnapshotRefusal },
    /// A master's cut does not become durable, or it lacks its lease.
    #[error("server {0} waits for its backups or its lease; see `ramkeep status`")]
    NotDurable(ServerId),
}

/// Why there is no snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TakeError {
    /// A server refuses the role of this process.
    #[error("server {0} gives snapshots only to operators: use an operator's certificate")]
    Denied(ServerId),
    /// All attempts to cut have failed.
    #[error("cannot cut the logs at one instant (tries: {tries}): {last}")]
    NoCut {
        tries: u32,
        /// The reason why the last attempt failed.
        last: Obstacle,
    },
    /// A master was lost, or gave up, before all its segments were fetched.
    #[error("the snapshot is incomplete, so take it again: {0}")]
    Interrupted(Obstacle),
    /// A master's memory is corrupt.
    #[error(
        "the memory of server {server} is corrupt ({error}); \
         take the snapshot again when the server has repaired the segment from a backup"
    )]
    Corrupt { server: ServerId, error: ReadError },
    /// The caller has called [`Taker::cancel`](super::Taker::cancel).
    #[error("the snapshot was cancelled")]
    Cancelled,
}

fn why_not_served(state: TabletState) -> &'static str {
    match state {
        TabletState::Assigning => "its master has not taken it yet",
        TabletState::Normal => "no cause is known",
        TabletState::Down => "its master has crashed",
        TabletState::Dropping => "it is being dropped",
        TabletState::Recovering => "it is being recovered",
    }
}
