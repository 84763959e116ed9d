//! The store of a standby (`docs/design/standbys.md`).
//!
//! While another master lives, a [`Follower`] indexes this server's replicas of its log. After its
//! crash, a replay turns that index into an [`Adoption`], whose objects this store serves beside its own.
//! The [`Absorber`] then copies them into this store's log.

mod absorber;
mod adoption;
mod copying;
#[cfg(feature = "inspect")]
mod flipping;
mod follower;
mod remainder;
mod replicas;

pub(super) use absorber::Absorber;
pub(crate) use adoption::DamagedSegment;
pub use adoption::EndedAdoption;
pub(super) use adoption::{Adoption, Adoptions};
pub(super) use copying::AdoptedObject;
pub use follower::{FollowedLog, Follower};
pub use replicas::{DamagedLoan, LentReplica};

/// How a step of a standby's background work went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyStep {
    /// It has indexed replicas. There is more to do.
    Followed,
    /// It has copied adopted objects, which are to be replicated. There is more to do.
    Absorbed {
        /// Whether ranges wait for the end of the copying.
        hurries: bool,
    },
    /// The copying waits for backups, a move or a repair.
    Waits,
    /// There is nothing to do.
    Rests,
}
