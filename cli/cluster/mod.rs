//! Turns the flags of `up` into a plan that `ramkeep-cluster` starts.

pub(crate) mod args;
pub(crate) mod plan;

use crate::failure::Failure;

impl From<ramkeep_cluster::ClusterError> for Failure {
    fn from(error: ramkeep_cluster::ClusterError) -> Self {
        Self::new(error)
    }
}
