//! Decides how much RAM each process takes, and derives its settings from that (`docs/sizing.md`).
//!
//! | file | job |
//! |---|---|
//! | `shares.rs` | divides a machine or a cgroup among a server, a coordinator, a front and the system |
//! | `budget.rs` | chooses a server's RAM from its flags, its directory and its share |
//! | `record.rs` | keeps that RAM in the directory |
//! | `shape.rs` | derives `--memory` and `--frames` from the RAM |
//! | `bound.rs` | adds up the RAM that the kernel cannot take back from a process |

mod bound;
mod budget;
mod record;
mod shape;
mod shares;

pub use bound::coordinator_bound;
pub use budget::{Budget, SizeRequest};
pub use shape::{FRAMES_PER_SEGMENT, ServerShape, ServerSizes};
pub use shares::{RamSupply, ShareClaim};
