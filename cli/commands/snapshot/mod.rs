//! `ramkeep snapshot`: creates, lists, verifies, restores and prunes snapshots.

mod create;
mod list;
mod prune;
mod restore;
mod verify;

use std::ffi::OsString;

use clap::{Args, Subcommand};
use ramkeep_command_runtime::runtime::block_on;
use ramkeep_command_runtime::{Failure, Printer};
use ramkeep_snapshot::shell::Location;
use ramkeep_transfer::snapshots::failure;

use self::create::CreateArgs;
use self::prune::PruneArgs;
use self::restore::RestoreArgs;
use self::verify::VerifyArgs;

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum SnapshotArgs {
    /// Save all tables as they are at one instant, while the cluster serves
    ///
    /// Segments that the cluster's previous snapshot in this location has are not copied again.
    Create(CreateArgs),
    /// Show the snapshots in a location, and what unfinished commands have left there
    List(LocationArgs),
    /// Read every byte of the snapshots, and name each file that is damaged or missing
    Verify(VerifyArgs),
    /// Make tables from a snapshot, in this or any other cluster
    ///
    /// The tables are filled under other names, and are renamed when all are complete. If the
    /// command is interrupted, run it again.
    Restore(RestoreArgs),
    /// Remove old snapshots, and the files that no other snapshot needs
    Prune(PruneArgs),
}

/// The argument that names the location of the snapshots.
#[derive(Clone, Debug, Args)]
pub(crate) struct LocationArgs {
    /// A directory, or s3://BUCKET/PREFIX with the AWS_* variables
    #[arg(value_name = "DIR|URL")]
    place: OsString,
}

impl LocationArgs {
    fn open(&self) -> Result<Location, Failure> {
        Location::open(&self.place).map_err(failure)
    }
}

pub(crate) fn run(args: &SnapshotArgs, output: Printer) -> Result<(), Failure> {
    match args {
        SnapshotArgs::Create(args) => block_on(args.run(output)),
        SnapshotArgs::List(location) => block_on(list::run(location, output)),
        SnapshotArgs::Verify(args) => block_on(args.run(output)),
        SnapshotArgs::Restore(args) => block_on(args.run(output)),
        SnapshotArgs::Prune(args) => block_on(args.run(output)),
    }
}
