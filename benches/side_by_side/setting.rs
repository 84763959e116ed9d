//! The settings of one phase of the comparison.

use ramkeep_benches::process::Cores;

use crate::echo::EchoSizes;
use crate::engine::Wait;

/// The settings with which all systems start.
#[derive(Clone, Copy)]
pub(crate) struct Setting {
    /// Where processes run.
    pub(crate) cores: Cores,
    /// The echo's sizes.
    pub(crate) sizes: EchoSizes,
    /// Copies beside the server's own.
    pub(crate) replicas: usize,
    /// How the client waits.
    pub(crate) wait: Wait,
}
