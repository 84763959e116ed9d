//! Turns the flags of `up` into a plan that `ramkeep-cluster` starts.

pub(crate) mod args;
pub(crate) mod plan;

use crate::failure::Failure;

impl From<ramkeep_cluster::ClusterError> for Failure {
    fn from(error: ramkeep_cluster::ClusterError) -> Self {
        // A child gets its flags from this command, so its wrong usage is this command's.
        match error.to_string() {
            message if message.contains("(exit code 2)") => Self::usage(message),
            message => Self::new(message),
        }
    }
}
