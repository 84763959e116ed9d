//! `ramkeep snapshot`: creates, lists, verifies and restores snapshots.

use clap::Subcommand;
use ramkeep_cli_support::{Failure, Printer};

/// What to do with snapshots.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotArgs {}

/// Runs the subcommand.
pub(crate) fn run(args: &SnapshotArgs, _output: Printer) -> Result<(), Failure> {
    match *args {}
}
